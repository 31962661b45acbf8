"""View selection: which further photos should show a corner, and which of them check it best."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import numpy as np
from scipy.sparse import csr_array
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.depth.completion.options import CompletionOptions

# Photos that are nearer than this share of their shortest baseline are from one place, as in a hover.
_SAME_PLACE = 0.25
# What a further photo is still worth to a point, after each one that it has got.
_NEED_LEFT = 0.3


def label_places(flight: Flight) -> dict[str, int]:
    """The number of the place of each paired frame."""
    shortest_m: dict[str, float] = {}
    for pair in flight.pairs.values():
        step_m = flight.refined_poses[pair.src].centre - flight.refined_poses[pair.ref].centre
        for name in (pair.ref, pair.src):
            shortest_m[name] = min(shortest_m.get(name, np.inf), float(np.linalg.norm(step_m)))
    centres = np.reshape([flight.refined_poses[name].centre for name in shortest_m], (-1, 3))
    reach_m = _SAME_PLACE * np.array([*shortest_m.values()])
    tree = cKDTree(centres)
    place = np.full(len(centres), -1)
    for frame in np.argsort(reach_m, kind="stable"):
        if place[frame] < 0:
            near = np.array(tree.query_ball_point(centres[frame], reach_m[frame]))
            place[near[place[near] < 0]] = frame
    return dict(zip(shortest_m, place.tolist(), strict=True))


def list_candidates(
    flight: Flight, usable: Collection[str], places: Mapping[str, int], options: CompletionOptions
) -> dict[str, list[str]]:
    """For each usable frame, the nearest ones whose covariance with it is known; one of each other place."""
    names = sorted(usable)
    errors = flight.pose_covariances
    frames = np.array([errors.index[name] for name in names])
    centres = np.array([flight.refined_poses[name].centre for name in names])
    axes = np.array([flight.refined_poses[name].rotation[:, 2] for name in names])
    place = np.array([places[name] for name in names])
    candidates = {}
    one, other = np.divmod(errors.pair_keys, len(errors.index))
    is_stored = csr_array((np.ones(len(one), np.bool_), (one, other)), shape=(len(errors.index),) * 2)
    is_known = csr_array((is_stored + is_stored.T)[frames][:, frames]).sorted_indices()
    for ref, name in enumerate(names):
        rows = is_known.indices[is_known.indptr[ref] : is_known.indptr[ref + 1]]
        alignment = axes[rows] @ axes[ref]
        is_useful = (place[rows] != place[ref]) & (alignment > 0.0)
        # Of a turn on the spot, the photo that looks the same way.
        rows = rows[is_useful][np.argsort(-alignment[is_useful], kind="stable")]
        rows = rows[np.unique(place[rows], return_index=True)[1]]
        distance_m = np.linalg.norm(centres[rows] - centres[ref], axis=1)
        nearest = rows[np.argsort(distance_m, kind="stable")[: options.candidates]]
        candidates[name] = [names[row] for row in nearest]
    return candidates


def choose_views(
    points_m: Floats, paired_m: Floats, centres_m: Floats, is_open: Bools, options: CompletionOptions
) -> Bools:
    """(c, n) in which of c photos to seek each of n points. All coordinates have their origin at the ref camera.

    `paired_m` (n, 3) is the src camera of each point's best pair, and `centres_m` (c, 3) are the further cameras.
    `is_open` (c, n) says which of them have the point in view, and have not measured it.
    """
    photo, point = np.nonzero(is_open)
    ref_ray, ref_range_m = _normalise(points_m)
    paired_ray, _ = _normalise(points_m - paired_m)
    paired_direction, paired_rad = _normalise(paired_ray - ref_ray)
    ray, range_m = _normalise(points_m.take(point, 0) - centres_m.take(photo, 0))
    direction, parallax_rad = _normalise(ray - ref_ray.take(point, 0))

    best_rad = np.minimum(paired_rad, options.best_parallax_rad)[point]
    zoom = np.abs(np.log(range_m / ref_range_m[point]))
    is_useful = parallax_rad > options.least_parallax * best_rad
    along_pair = np.einsum("ni,ni->n", direction, paired_direction.take(point, 0))
    cost = np.abs(np.log(parallax_rad / best_rad)) + zoom + options.same_direction * along_pair**2

    costs = np.full(is_open.shape, np.inf)
    costs[photo, point] = np.where(is_useful, cost, np.inf)
    costs[~_choose_photos(costs, options)] = np.inf
    limit = np.sort(costs, axis=0)[: options.tries][-1]
    return np.asarray(np.isfinite(costs) & (costs <= limit))


def _choose_photos(costs: Floats, options: CompletionOptions) -> Bools:
    """(c,) the few photos that serve the points best, by greedy set cover."""
    benefit = np.exp(-costs)
    need = np.ones(costs.shape[1])
    is_chosen = np.zeros(len(costs), np.bool_)
    for _ in range(options.photos):
        best = np.argmax(np.where(is_chosen, -1.0, benefit @ need))
        is_chosen[best] = True
        need[benefit[best] > 0.0] *= _NEED_LEFT
    return is_chosen


def _normalise(vectors: Floats) -> tuple[Floats, Floats]:
    length = np.sqrt(np.einsum("ni,ni->n", vectors, vectors)) + 1e-30
    return vectors / length[:, None], length
