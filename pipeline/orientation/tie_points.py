"""Intersects the matches of linked photos under given poses: tie points, and how well the poses fit."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats, Singles
from pipeline.geometry.epipolar import intersect_rays
from pipeline.orientation.links import Link
from pipeline.orientation.scene_distance import PairDistance, measure_points
from pipeline.refinement.feature_tracks import IMAGE_CELLS, grid_cells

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


def intersect_links(links: Sequence[Link], flight: Flight) -> list[LinkPoints]:
    """The tie points under the start poses of a flight, whose order the indices of the links follow."""
    poses, cameras = flight.start_poses(), flight.start_cameras()
    names, found = list(poses), []
    for link in links:
        ref, src = poses[names[link.ref]], poses[names[link.src]]
        in_ref, in_src = link.rays(cameras[names[link.ref]], cameras[names[link.src]])
        one, other, baseline = in_ref @ ref.rotation.T, in_src @ src.rotation.T, src.centre - ref.centre
        inverse_range, error = intersect_rays(one, other, baseline)
        usual = float(np.median(np.nan_to_num(error, nan=np.pi)))
        sigma_rad = np.linalg.norm([usual, ref.own.gimbal_rad.max(), src.own.gimbal_rad.max()])
        least_rad = min(_LEAST_PARALLAX_RAD, _LEAST_SIGMAS * sigma_rad)
        good = (inverse_range > 0.0) & (np.linalg.norm(one - other, axis=1) > least_rad)
        points = one[good] / inverse_range[good, None]
        of_ref = np.column_stack([link.ref_px[good], points @ ref.rotation[:, 2]]).astype(np.float32)
        of_src = np.column_stack([link.src_px[good], (points - baseline) @ src.rotation[:, 2]]).astype(np.float32)
        ahead = of_src[:, 2] > 0.0
        found.append(LinkPoints(link, usual, of_ref[ahead], of_src[ahead], measure_points(points[ahead], ref, src)))
    return found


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
