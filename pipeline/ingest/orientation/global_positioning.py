"""Global positioning (Cui and Tan, ICCV 2015): the centres of photos with known rotations, as a free network.

The lengths of the baselines are averaged first, then the centres.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.groups import label_components, rows_by_group
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, huber
from epitransfer.pipeline.core.workers.work import Map, map_items
from epitransfer.pipeline.ingest.orientation.graph_averaging import average_differences
from epitransfer.pipeline.ingest.orientation.links import PHOTO_SHARD, Link
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.rotation_averaging import GlobalRotations
from epitransfer.pipeline.ingest.orientation.tracks import find_same_features
from epitransfer.pipeline.ingest.orientation.view_graph import LEAST_SPREAD, link_ends, scene_distance

# Sigma of the ratio of two baselines, as a share: from the planes of a flat scene, and from the points that both see.
_RATIO_SIGMAS, _PLANE_PIXELS = (0.1, 0.03), 9
# Otherwise their scenes are taken to be equally far.
_GUESSED_SIGMA = 0.3
_FEWEST_SHARED = 3
# Sigma of a baseline as a vector, as a share of its length.
_BASELINE_SIGMA = 0.08
_LEAST_NEARNESS = 1e-3


@dataclass(frozen=True, slots=True)
class FreeNetwork:
    """Poses of the n photos of a connected part with m links. The usual distance of the scene is 1."""

    poses: CameraPose
    length: Floats  # (m,) of each baseline
    votes: Floats  # (m,) see `count_votes`; less for a link whose rotation disagrees
    fitting: Bools  # (m,) links that agree with the poses, and whose lengths are measured against the others


def position_cameras(
    links: Sequence[Link],
    rotations: GlobalRotations,
    options: OrientationOptions = ALL_RULES,
    centres_m: Floats | None = None,
    run: Map = map,
) -> FreeNetwork:
    """The poses of a connected part, whose links count the photos from 0.

    Known centres (n, 3), which may be NaN, give the lengths of their baselines.
    """
    ends = link_ends(links)
    rotation, votes = rotations.rotation, rotations.weights
    spread = np.maximum([link.spread for link in links], _LEAST_NEARNESS)
    length, rigid = np.ones(1), np.ones(1, np.bool_)
    if len(links) > 1:
        pairs, ratios, sigmas = _compare_baselines(ends, links, spread, run)
        length = np.exp(average_differences(pairs, ratios[:, None], sigmas, votes[pairs].min(axis=1) / sigmas)[0][:, 0])
        rigid = _find_rigid(ends, pairs, sigmas)
    length /= np.median(length / spread)
    if centres_m is not None and 0.0 < (distance_m := scene_distance(links, centres_m)) < np.inf:
        known = np.linalg.norm(centres_m[ends[:, 0]] - centres_m[ends[:, 1]], axis=1) / distance_m
        length = np.where(np.isfinite(known), np.maximum(known, _LEAST_NEARNESS), length)
    baseline = length[:, None] * np.einsum("nij,nj->ni", rotation[ends[:, 0]], [link.direction for link in links])
    sigma = _BASELINE_SIGMA * length * np.hypot(1.0, 3.0 * LEAST_SPREAD / spread)
    centre, shifted = average_differences(ends, baseline, sigma, votes)
    fitting = np.hypot(rotations.residuals, shifted) < options.false_link_sigmas
    return FreeNetwork(CameraPose(rotation, centre), length, votes, fitting & rigid)


def _compare_baselines(ends: Ints, links: Sequence[Link], spread: Floats, run: Map) -> tuple[Ints, Floats, Floats]:
    """The pairs (p, 2) of links with a photo in common; the logarithm of their ratio of lengths, and its sigma.

    A point that three photos see has one distance from the middle one, and each link gives it in baselines.
    """
    jobs = []
    is_flat = np.array([link.normal.any() for link in links])
    for sides in rows_by_group(ends.ravel()).values():
        rows = sides // 2
        pixels = [links[side // 2].src_px if side % 2 else links[side // 2].ref_px for side in sides.tolist()]
        nearness = [links[side // 2].nearness[:, side % 2] for side in sides.tolist()]
        counts = np.array([[len(one), len(other)] for one, other in zip(pixels, nearness, strict=True)])
        jobs.append((rows, spread[rows], is_flat[rows], counts, np.concatenate(pixels), np.concatenate(nearness)))
    pairs, ratio, sigma = map(np.concatenate, zip(*map_items(run, _compare_at_photo, jobs, PHOTO_SHARD), strict=True))
    return pairs, ratio, sigma


def _compare_at_photo(
    rows: Ints, spread: Floats, is_flat: Bools, counts: Ints, pixels: Singles, nearness: Singles
) -> tuple[Ints, Floats, Floats]:
    """The same for the k links of one photo. `counts` (k, 2) are those of their pixels, and of their nearness."""
    feature = find_same_features(pixels.astype(np.float64))
    starts = np.cumsum(counts, axis=0) - counts
    seen = []
    matched = []
    for (first_pixel, first_value), count in zip(starts.tolist(), counts[:, 1].tolist(), strict=True):
        seen.append((pixels[first_pixel:][:count], nearness[first_value:][:count]))
        matched.append(feature[first_pixel:][:count])
    tables = _tabulate_nearness(seen, np.concatenate(matched), pixels.astype(np.float64), is_flat.tolist())
    one, other = np.triu_indices(len(rows), 1)
    ratio = np.log(spread[other]) - np.log(spread[one])
    sigma = np.full(len(one), _GUESSED_SIGMA)
    is_wide = np.minimum(spread[one], spread[other]) > LEAST_SPREAD
    for table, its_sigma in zip(tables, _RATIO_SIGMAS, strict=True):
        ratios = np.sort(table[other] - table[one], axis=1)
        shared = np.count_nonzero(np.isfinite(ratios), axis=1)
        is_tied = is_wide & (shared >= _FEWEST_SHARED)
        ratio[is_tied] = ratios[np.arange(len(one)), shared // 2][is_tied]
        sigma[is_tied] = its_sigma
    return np.column_stack([rows[one], rows[other]]), ratio, sigma


def _tabulate_nearness(
    seen: Sequence[tuple[Singles, Singles]], matched: Ints, pixels: Floats, is_flat: Sequence[bool]
) -> tuple[Floats, Floats]:
    """Two tables (k, p) of the logarithm of the nearness in the k links of a photo, NaN where unknown.

    The first is at a few pixels, by the plane of each link that has one; the second is at the matches themselves.
    `matched` has the features of all these matches, and `pixels` (f, 2) those of the photo's features.
    """
    features, column = np.unique(matched, return_inverse=True)
    at_matches, on_planes = np.full((len(seen), len(features) + 1), np.nan), np.full((len(seen), _PLANE_PIXELS), np.nan)
    row = np.repeat(np.arange(len(seen)), [len(values) for _, values in seen])
    at_matches[row, column] = np.concatenate([values for _, values in seen])
    for k in np.flatnonzero(is_flat).tolist():
        by_column = features[np.argsort(pixels[features, 0])]
        some = pixels[by_column[np.linspace(0, len(features) - 1, _PLANE_PIXELS).astype(np.int64)]]
        plane = fit_most(
            np.column_stack([seen[k][0], np.ones(len(seen[k][0]))]), seen[k][1].astype(np.float64), huber, 2
        )
        on_planes[k] = some @ plane[:2] + plane[2]
    on_planes, at_matches = (
        np.log(np.where(table > _LEAST_NEARNESS, table, np.nan)) for table in (on_planes, at_matches)
    )
    return on_planes, at_matches


def _find_rigid(ends: Ints, pairs: Ints, sigmas: Floats) -> Bools:
    """(m,) links between the photos of the largest set in which all lengths are known against each other."""
    count = int(ends.max()) + 1
    # Two links of one photo are sides of a triangle if a third joins their other ends.
    four = np.sort(ends[pairs].reshape(-1, 4), axis=1)
    outer = four[np.count_nonzero(four[:, :, None] == four[:, None], axis=2) == 1].reshape(-1, 2)
    is_tied = (sigmas < _GUESSED_SIGMA) | np.isin(outer @ (count, 1), np.sort(ends, axis=1) @ (count, 1))
    label = label_components(pairs[is_tied], len(ends))
    return np.asarray(np.isin(ends, ends[label == np.argmax(np.bincount(label))]).all(axis=1))
