"""Coarse poses of linked photos: their shape, placed by the log, and straightened by its positions if these are good.

Small errors of the links add up along a strip, and only pairs of photos may connect two strips. Positions hold both.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import cross, skew, vector_from_rotation
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.orientation.global_positioning import FreeNetwork, position_cameras
from epitransfer.pipeline.ingest.orientation.graph_averaging import ROBUST_SCALE, average_differences
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.placement import LEAST_SHARE, fit_placement, place_poses
from epitransfer.pipeline.ingest.orientation.rotation_averaging import LINK_SIGMA_RAD, average_relative_rotations
from epitransfer.pipeline.ingest.orientation.vertical import NOTHING_STATED, Statements, VerticalClues, level_directions
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, link_ends
from epitransfer.pipeline.refine.nested_dissection import elimination_order
from epitransfer.pipeline.refine.sparse_cholesky import LinearSystem

# The distance of the scene in a model without a unit. Lengths then read as percent of it.
FREE_DISTANCE = 100.0
_TILT_SIGMA_RAD = np.radians(15.0)
# Sigma of the length of a baseline in the shape, as a share.
_LENGTH_SIGMA = 0.2
# The robust scale starts at `_WIDEST` sigmas, and halves with each step.
_WIDEST = 20.0
# A false link in the shape turns many photos, and they need many steps to return.
_MOST_STEPS = 40
# A logged baseline contradicts a link if it is off by `_OFF_SHARE` of its length plus `BLUNDER_SIGMAS` of a position.
_OFF_SHARE = 0.6
# A position is misplaced if it is off by more sigmas.
MISPLACED_SIGMAS = 8.0
# A bent shape makes the positions seem noisy, so their noise is measured again after each of these rounds.
_ROUNDS = 3


@dataclass(frozen=True, slots=True)
class CoarsePoses:
    """Poses of the n photos of a connected part, good to a few degrees."""

    poses: CameraPose
    fitting: Bools  # (m,) links that agree with them
    misplaced: Bools  # (n,) photos whose logged position is missing, or too poor to hold them
    n_contradicting: int  # Number of links that contradict the logged positions
    distance_m: float = FREE_DISTANCE  # Of the scene
    noise_m: float = np.inf  # Of the other positions


def fit_coarse_poses(
    links: Sequence[Link],
    logged: CameraPose,
    sigma_m: float,
    options: OrientationOptions = ALL_RULES,
    stated: Statements = NOTHING_STATED,
    *,
    logged_lengths: bool = False,
    run: Map = map,
) -> CoarsePoses:
    """Fits a connected part. Its links count the photos from 0; logged rotations and positions may be NaN.

    `sigma_m` is that of a logged position against its neighbours. With `logged_lengths`, the baselines have their
    lengths from the log, and not from the points that they share.
    """
    ends = link_ends(links)
    rotations = average_relative_rotations(links, options)
    shape = position_cameras(links, rotations, options, logged.centre if logged_lengths else None, run)
    fit = place_poses(shape.poses, logged, links, sigma_m, stated)
    placed = fit.enu_from_model
    if not fit.scale_sigma < options.largest_scale_sigma:
        placed = replace(place_poses(shape.poses, logged, links, None, stated).enu_from_model, scale=FREE_DISTANCE)
    everywhere = np.ones(len(logged.centre), np.bool_)
    free = CoarsePoses(placed.poses(shape.poses), shape.fitting, everywhere, 0, placed.scale)
    baseline, votes = np.diff(logged.centre[ends], axis=1)[:, 0], shape.votes
    if not np.any(known := np.isfinite(baseline).all(axis=1)):
        return free
    # What repeats gives false links with few matches, and these may be the most. So only strong ones judge the log.
    strong = known & (votes >= np.quantile(votes[known], 0.25, weights=votes[known], method="inverted_cdf"))
    clues = VerticalClues.of(shape.poses, logged.rotation, links, stated)
    graph, held, distance_m = _PoseGraph.start(links, shape, logged, strong, sigma_m, clues)
    errors, noise_m, least_m = np.zeros(len(links)), np.inf, max(sigma_m, LEAST_SHARE * distance_m)
    for _ in range(_ROUNDS if distance_m > 0.0 else 0):
        # From how far the positions are beside the directions of the links; this does not depend on their lengths.
        beside_m = np.linalg.norm(cross(baseline, graph.ways(held)), axis=1)
        before_m, noise_m = noise_m, max(least_m, 0.5 * float(np.median(beside_m[strong])))
        if noise_m > 0.7 * before_m:
            break
        held, errors = graph.solve(held, noise_m)
    length_m = np.linalg.norm(baseline, axis=1)
    excess_m = np.linalg.norm(baseline - length_m[:, None] * graph.ways(held), axis=1) - _OFF_SHARE * length_m
    contradicting = round(len(links) * float(np.mean(excess_m[strong] > BLUNDER_SIGMAS * sigma_m)))
    fitting = errors < options.false_link_sigmas
    # Positions may overrule a few links, but not many that agree with each other.
    is_torn = options.suggests_other_flight(contradicting / len(links)) and np.any(strong & shape.fitting & ~fitting)
    if is_torn or fit.is_tilt_open or not noise_m < options.loose_share * distance_m:
        return replace(free, n_contradicting=contradicting)
    misplaced = ~(np.linalg.norm(held.centre - logged.centre, axis=1) < MISPLACED_SIGMAS * noise_m)
    return CoarsePoses(held, fitting, misplaced, contradicting, distance_m, noise_m)


def _rotate(rotations: Floats, vectors: Floats) -> Floats:
    return np.einsum("nij,nj->ni", rotations, vectors)


@dataclass(frozen=True, slots=True)
class _PoseGraph:
    """The m links of n photos, and their log."""

    ends: Ints  # (m, 2) ref and src
    ref_from_src: Floats  # (m, 3, 3)
    direction: Floats  # (m, 3)
    sigma_rad: Floats  # (m,) of the direction
    length_m: Floats  # (m,) in the shape
    votes: Floats  # (m,)
    logged: CameraPose

    @classmethod
    def start(
        cls,
        links: Sequence[Link],
        shape: FreeNetwork,
        logged: CameraPose,
        strong: Bools,
        sigma_m: float,
        clues: VerticalClues,
    ) -> tuple[_PoseGraph, CameraPose, float]:
        """The graph, rotations to start from, and the distance of the scene in m.

        They come from the baselines of the `strong` (m,) links, since one false link may fold the shape.
        """
        relative, direction, spread = (
            np.array([getattr(link, name) for link in links]) for name in ("ref_from_src", "direction", "spread")
        )
        ends = link_ends(links)
        ours = (shape.length[:, None] * _rotate(shape.poses.rotation[ends[:, 0]], direction))[strong]
        theirs = np.diff(logged.centre[ends[strong]], axis=1)[:, 0]
        placed = fit_placement(np.vstack([ours, -ours]), np.vstack([theirs, -theirs]), sigma_m, clues).enu_from_model
        sigma_rad = LINK_SIGMA_RAD * np.hypot(1.0, 3.0 * LEAST_SPREAD / np.maximum(spread, 1e-4))
        graph = cls(ends, relative, direction, sigma_rad, placed.scale * shape.length, shape.votes, logged)
        return graph, placed.poses(shape.poses), placed.scale

    def ways(self, poses: CameraPose) -> Floats:
        """(m, 3) directions of the links in ENU."""
        return _rotate(poses.rotation[self.ends[:, 0]], self.direction)

    def solve(self, poses: CameraPose, sigma_m: float) -> tuple[CameraPose, Floats]:
        """The poses, and the error (m,) of each link in sigmas. Only the rotations of `poses` are the start."""
        photos, (ref, src) = np.arange(len(poses.centre)), self.ends.T
        order, units = elimination_order(photos, self.ends, len(photos)), dict.fromkeys(photos.tolist(), np.ones(6))
        known = np.flatnonzero(np.isfinite(self.logged.centre).all(axis=1))
        length_m, errors = self._lengths_m(sigma_m), np.zeros(len(ref))
        across_m = self.sigma_rad * length_m + 0.1 * sigma_m
        # The positions are the differences to one more node, the origin.
        ends = np.vstack([self.ends, np.column_stack([np.full_like(known, len(photos)), known])])
        baselines_m = np.vstack([length_m[:, None] * self.ways(poses), self.logged.centre[known]])
        sigmas_m = np.append(_LENGTH_SIGMA * length_m + across_m, np.full(len(known), sigma_m))
        centres_m, _ = average_differences(ends, baselines_m, sigmas_m, np.append(self.votes, np.ones(len(known))))
        poses = replace(poses, centre=centres_m[:-1] - centres_m[-1])
        for scale in np.maximum(ROBUST_SCALE, _WIDEST * 0.5 ** np.arange(_MOST_STEPS)):
            system, way = LinearSystem(units, order), self.ways(poses)
            along, along_m = way[:, :, None] * way[:, None, :], _LENGTH_SIGMA * length_m + across_m
            whitening = (np.eye(3) - along) / across_m[:, None, None] + along / along_m[:, None, None]
            turn = vector_from_rotation(poses.rotation[ref] @ self.ref_from_src @ poses.rotation[src].swapaxes(1, 2))
            shift = poses.centre[src] - poses.centre[ref] - length_m[:, None] * way
            rows = np.zeros((len(ref), 6, 12))
            rows[:, :3, :3], rows[:, :3, 6:9] = np.eye(3) / LINK_SIGMA_RAD, -np.eye(3) / LINK_SIGMA_RAD
            rows[:, 3:, :3] = whitening @ skew(length_m[:, None] * way)
            rows[:, 3:, 3:6], rows[:, 3:, 9:] = -whitening, whitening
            turned = _add_robustly(system, self.ends, rows[:, :3], turn / LINK_SIGMA_RAD, scale)
            shifted = _add_robustly(system, self.ends, rows[:, 3:], _rotate(whitening, shift), ROBUST_SCALE)
            # A short link between two noisy positions may still be right.
            errors = np.hypot(turned, shifted * across_m / np.hypot(across_m, sigma_m))
            off = (poses.centre - self.logged.centre)[known] / sigma_m
            _add_robustly(
                system, known[:, None], np.tile(np.eye(6)[3:] / sigma_m, (len(known), 1, 1)), off, ROBUST_SCALE
            )
            level = level_directions(poses.rotation, self.logged.rotation) @ poses.rotation.swapaxes(1, 2)
            rows = np.concatenate([cross(level, np.array([0.0, 0.0, 1.0])), np.zeros_like(level)], axis=2)
            _add_robustly(system, photos[:, None], rows / _TILT_SIGMA_RAD, level[:, :, 2] / _TILT_SIGMA_RAD, 1.0)
            system.damp(1e-4)
            steps = np.array([*map(system.solve().get, photos.tolist())])
            poses = poses.perturb(steps)
            is_still = np.abs(steps / np.repeat([LINK_SIGMA_RAD, sigma_m], 3)).max() < 1.0
            if scale == ROBUST_SCALE and is_still:
                break
        return poses, errors

    def _lengths_m(self, sigma_m: float) -> Floats:
        """(m,) lengths of the baselines, from the shape and the log; the shape wins if they contradict each other."""
        logged_m = np.linalg.norm(np.diff(self.logged.centre[self.ends], axis=1)[:, 0], axis=1)
        share = 1.0 / (1.0 + 2.0 * (sigma_m / (_LENGTH_SIGMA * self.length_m)) ** 2)
        agrees = np.abs(logged_m - self.length_m) < _OFF_SHARE * self.length_m + BLUNDER_SIGMAS * sigma_m
        return self.length_m + share * np.where(agrees, logged_m - self.length_m, 0.0)


def _add_robustly(system: LinearSystem, keys: Ints, rows: Floats, residuals: Floats, scale: float) -> Floats:
    """Adds residuals (m, r) in sigmas with Cauchy's weights; returns their lengths."""
    length = np.linalg.norm(residuals, axis=1)
    root = 1.0 / np.hypot(1.0, length / scale)
    system.add_rows(keys, rows * root[:, None, None], -residuals * root[:, None])
    return length
