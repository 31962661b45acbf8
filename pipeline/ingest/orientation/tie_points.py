"""Intersects the matches of linked photos under given poses: tie points, and how well the poses fit."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import intersect_rays
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from epitransfer.pipeline.core.geometry.robust_fit import find_median
from epitransfer.pipeline.core.workers.work import Map, map_items
from epitransfer.pipeline.ingest.orientation.links import LINK_SHARD, Link, trace_rays
from epitransfer.pipeline.ingest.orientation.scene_distance import PairDistance, measure_points
from epitransfer.pipeline.refine.feature_tracks import IMAGE_CELLS, grid_cells

# Rays give a depth at an angle above `_LEAST_PARALLAX_RAD`, or above `_LEAST_SIGMAS` errors of rays and attitudes.
_LEAST_PARALLAX_RAD, _LEAST_SIGMAS = 0.01, 10.0


@dataclass(frozen=True, slots=True)
class LinkPoints:
    """The tie points of a link."""

    link: Link
    error_rad: float  # Median angle by which its rays miss each other
    in_ref: Singles  # (n, 3) column, row and depth (m)
    in_src: Singles  # (n, 3)
    distance: PairDistance | None


def intersect_links(links: Sequence[Link], flight: Flight, run: Map = map) -> list[LinkPoints]:
    """The tie points under the start poses of a flight, whose order the indices of the links follow."""
    cameras = flight.start_cameras()
    views = [(cameras[name], pose) for name, pose in flight.start_poses().items()]
    jobs = [(link.ref_px, link.src_px, views[link.ref], views[link.src]) for link in links]
    intersected = map_items(run, _intersect_matches, jobs, LINK_SHARD)
    return [LinkPoints(link, *points) for link, points in zip(links, intersected, strict=True)]


def _intersect_matches(
    ref_px: Singles, src_px: Singles, ref_view: tuple[Camera, MeasuredPose], src_view: tuple[Camera, MeasuredPose]
) -> tuple[float, Singles, Singles, PairDistance | None]:
    """The fields of `LinkPoints` after its link."""
    ref_camera, ref = ref_view
    src_camera, src = src_view
    one = trace_rays(ref_camera, ref_px) @ ref.rotation.T
    other = trace_rays(src_camera, src_px) @ src.rotation.T
    baseline = src.centre - ref.centre
    inverse_range, error = intersect_rays(one, other, baseline)
    usual = find_median(np.where(np.isnan(error), np.pi, error))
    sigma_rad = np.linalg.norm([usual, ref.own.gimbal_rad.max(), src.own.gimbal_rad.max()])
    least_rad = min(_LEAST_PARALLAX_RAD, _LEAST_SIGMAS * sigma_rad)
    good = (inverse_range > 0.0) & (np.linalg.norm(one - other, axis=1) > least_rad)
    points = one[good] / inverse_range[good, None]
    of_ref = np.column_stack([ref_px[good], points @ ref.rotation[:, 2]]).astype(np.float32)
    of_src = np.column_stack([src_px[good], (points - baseline) @ src.rotation[:, 2]]).astype(np.float32)
    ahead = of_src[:, 2] > 0.0
    return usual, of_ref[ahead], of_src[ahead], measure_points(points[ahead], ref, src)


def spread_points(links: Sequence[LinkPoints]) -> dict[int, Floats]:
    """Tie points (n, 3) all over each photo, by its index: in each cell, the one with the median depth."""
    by_photo: dict[int, list[Singles]] = {}
    for one in links:
        if len(one.in_ref):
            by_photo.setdefault(one.link.ref, []).append(one.in_ref)
            by_photo.setdefault(one.link.src, []).append(one.in_src)
    found = {}
    for index in sorted(by_photo):
        points = np.concatenate(by_photo[index], dtype=np.float64)
        cell = grid_cells(points[:, :2], IMAGE_CELLS)
        order = np.lexsort((points[:, 2], cell))
        _, first, count = np.unique(cell[order], return_index=True, return_counts=True)
        found[index] = points[order[first + count // 2]]
    return found
