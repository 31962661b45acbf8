"""Numbers the features of linked photos, joins them to tracks, and triangulates these."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import label_components, number_groups, rows_by_group, sum_by_group
from epitransfer.pipeline.core.geometry.tracks import nearest_pixels
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.orientation.links import Link

# Small and large features show the same blob if they are this close, as a share of the image.
_SAME_SHARE = 0.001
# Rays give a point if they meet at more than this many sigmas.
_LEAST_ANGLE_SIGMAS = 8.0
# Features in a shard.
_SHARD = 20_000


@dataclass(frozen=True, slots=True)
class NumberedFeatures:
    """The f features that some links have matched."""

    photo: Ints  # (f,)
    pixels: Floats  # (f, 2)
    of_links: Sequence[Ints]  # For each link, the features (n, 2) of its matches in ref and in src

    @classmethod
    def of(cls, links: Sequence[Link]) -> NumberedFeatures:
        """Features of all kinds get one number if they show the same blob."""
        counts = [len(link.ref_px) for link in links]
        ends = np.array([link.pair for link in links], np.int64).reshape(-1, 2)
        photo = np.repeat(ends, counts, axis=0).ravel()
        sides = (np.stack([link.ref_px, link.src_px], axis=1) for link in links)
        pixels = np.concatenate([np.zeros((0, 2, 2)), *sides]).reshape(-1, 2)
        first = np.arange(len(photo))
        for rows in rows_by_group(photo).values():
            first[rows] = rows[find_same_features(pixels.take(rows, 0))]
        is_first = first == np.arange(len(first))
        of_links = np.split(number_groups(first).reshape(-1, 2), np.cumsum(counts)[:-1])[: len(links)]
        return cls(photo[is_first], pixels[is_first], of_links)

    def join_tracks(self, matches: Sequence[Ints]) -> Ints:
        """(f,) the track of each feature, from the features (n, 2) of some matches. Others are tracks of their own."""
        return label_components(np.concatenate([np.zeros((0, 2), np.int64), *matches]), len(self.photo))


def find_same_features(pixels: Floats) -> Ints:
    """(n,) for the pixels (n, 2) of one photo, the first row that shows the same blob."""
    rows = np.arange(len(pixels))
    earlier, _ = nearest_pixels(pixels, pixels, _SAME_SHARE * pixels.max(initial=0.0), rows)
    first = np.where(earlier >= 0, earlier, rows)
    while np.any(first[first] != first):
        first = first[first]
    return first


def triangulate_tracks(
    track: Ints, centres: Floats, rays: Floats, sigma_rad: Floats, run: Map = map
) -> tuple[Floats, Floats]:
    """The point (t, 3) of each track, or NaN; and how far each feature (f,) misses the point of the others, in sigmas.

    Each feature has its track, the centre (f, 3) of its camera, a unit ray (f, 3) and its sigma. A miss is NaN where
    the other features give no point.
    """
    order = np.argsort(track, kind="stable")
    in_order = track[order]
    # A shard ends between two tracks.
    shards = np.split(order, np.unique(np.searchsorted(in_order, in_order[::_SHARD]))[1:])
    jobs = [(track[rows], centres.take(rows, 0), rays.take(rows, 0), sigma_rad[rows]) for rows in shards]
    points, misses = map(np.concatenate, zip(*run(_triangulate_shard, jobs), strict=True))
    by_feature = np.empty(len(track))
    by_feature[order] = misses
    return points, by_feature


def _triangulate_shard(job: tuple[Ints, Floats, Floats, Floats]) -> tuple[Floats, Floats]:
    """As `triangulate_tracks`, for the features of successive tracks."""
    track, centres, rays, sigma_rad = job
    track = track - track[:1]
    across = np.eye(3) - rays[:, :, None] * rays[:, None, :]
    pulled = np.einsum("nij,nj->ni", across, centres)
    normal, right = sum_by_group(across, track), sum_by_group(pulled, track)
    lengths = np.bincount(track)
    points, _ = _intersect(normal, right, sum_by_group(sigma_rad, track) / lengths)
    misses = np.full(len(track), np.nan)
    rows = np.flatnonzero(lengths[track] >= 3)
    own = track[rows]
    others, inverse = _intersect(normal[own] - across[rows], right[own] - pulled[rows], sigma_rad[rows])
    misses[rows] = _measure_misses(others - centres[rows], across[rows], inverse) / sigma_rad[rows]
    return points, misses


def _measure_misses(towards: Floats, across: Floats, inverse: Floats) -> Floats:
    """(n,) angles between rays and the ways (n, 3) to points, less what the errors of these points explain, rad.

    `across` (n, 3, 3) projects across each ray, and `inverse` (n, 3, 3) is from the normal equations of its point.
    """
    off = np.einsum("nij,nj->ni", across, towards)
    covariance = np.eye(3) + across @ inverse @ across
    squares = np.sum(off * np.linalg.solve(covariance, np.nan_to_num(off)[:, :, None])[:, :, 0], axis=1)
    return np.asarray(np.sqrt(squares) / np.linalg.norm(towards, axis=1), np.float64)


def _intersect(normal: Floats, right: Floats, sigma_rad: Floats) -> tuple[Floats, Floats]:
    """The points (n, 3) of normal equations, or NaN for nearly parallel rays; and the inverse matrices (n, 3, 3)."""
    inverse = np.linalg.inv(normal + 1e-12 * np.eye(3))
    # For two rays at an angle a, the trace is about 2 / a^2.
    meets = np.trace(inverse, axis1=1, axis2=2) < 2.0 / (_LEAST_ANGLE_SIGMAS * sigma_rad) ** 2
    inverse[~meets] = 0.0
    return np.where(meets[:, None], np.einsum("nij,nj->ni", inverse, right), np.nan), np.asarray(inverse, np.float64)
