"""Finds poles, masts and trunks: points on one plumb line, with nothing beside them.

A wrong depth moves a point along its ray, and so off that line. The points of a pole therefore confirm each other,
although their neighbours in each photo lie far behind them. A vehicle keeps its shape when its motion makes it float,
and only shrinks. So a body that is too tall or too slender for a vehicle stands still, even if its foot is hidden.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import argmin_by_group, number_groups


@dataclass(frozen=True, slots=True)
class _PoleOptions:
    """The sizes of poles and of what moves."""

    # The points of a pole lie so near its axis. Other points count as beside it up to the second distance.
    radius_m: float = 1.0
    clearing_m: float = 3.0
    # A point beside a pole also counts against those that are so much higher, since ground and roofs are uneven.
    uneven_m: float = 0.3
    # A point beside a pole outweighs so many on it. A cross-arm is then tolerated, and a wall is not.
    beside_weight: int = 2
    # So many of the highest points give the first axis.
    top_points: int = 5
    # One stray point makes no pole: without the highest or the lowest, the others must span this height.
    least_rest_m: float = 0.5
    # The sine of a ray's angle from the vertical. Along steeper rays, wrong depths form a plumb line too.
    least_slant: float = 0.3
    # What moves is no taller than a lorry. If it is so many times as tall as wide, it is no taller than a person.
    lorry_height_m: float = 4.5
    slenderness: float = 2.5
    person_height_m: float = 2.0


_OPTIONS = _PoleOptions()


def find_poles(xyz: Floats, sight: Floats) -> Bools:
    """(m,) whether points (m, 3) lie on a pole; `sight` (m, 3) are their rays."""
    is_on_pole = np.zeros(len(xyz), np.bool_)
    if not len(xyz) or not len(peaks := _find_peaks(xyz)):
        return is_on_pole
    around = cKDTree(xyz[peaks, :2]).sparse_distance_matrix(
        cKDTree(xyz[:, :2], balanced_tree=False), _OPTIONS.clearing_m, output_type="ndarray"
    )
    order = np.lexsort((-xyz[around["j"], 2], around["i"]))
    peak = around["i"][order]
    point = around["j"][order]
    offset_m = xyz[point] - xyz[peaks[peak]]

    starts = np.searchsorted(peak, np.arange(len(peaks) + 1))
    highest = np.minimum(starts[:-1, None] + np.arange(_OPTIONS.top_points), starts[1:, None] - 1)
    axis_m = np.median(offset_m[highest, :2], axis=1)
    # The top may be a lamp or a cross-arm, so the shaft gives the final axis.
    shaft = _follow_shafts(peak, offset_m, axis_m)
    found, pole = np.unique(peak[shaft], return_inverse=True)
    axis_m[found] = np.add(*_find_corners(pole, offset_m[shaft, :2])) / 2.0
    shaft = _follow_shafts(peak, offset_m, axis_m)
    rays = sight[point[shaft]]
    shaft = shaft[np.hypot(*rays[:, :2].T) > _OPTIONS.least_slant * np.linalg.norm(rays, axis=1)]
    _, pole = np.unique(peak[shaft], return_inverse=True)
    is_on_pole[point[shaft[_is_no_vehicle(pole, offset_m[shaft])[pole]]]] = True
    return is_on_pole


def _find_peaks(xyz: Floats) -> Ints:
    """The rows of the points that are the highest of their clearing, where heights differ by more than a person's."""
    cells = np.floor(xyz[:, :2] / _OPTIONS.clearing_m).astype(np.int64)
    column, row = (cells - cells.min(axis=0)).T
    cell = number_groups(column * (row.max() + 1) + row)
    top = argmin_by_group(-xyz[:, 2], cell)
    bottom = argmin_by_group(xyz[:, 2], cell)
    top = top[xyz[top, 2] - xyz[bottom, 2] > _OPTIONS.person_height_m]
    top = top[np.argsort(-xyz[top, 2], kind="stable")]
    _, lower = cKDTree(xyz[top, :2]).query_pairs(_OPTIONS.clearing_m, output_type="ndarray").T
    return np.delete(top, lower)


def _follow_shafts(peak: Ints, offset_m: Floats, axis_m: Floats) -> Ints:
    """The rows of the points (n, 3) near the axis (p, 2) of their peak (n,), down to where others prevail beside it."""
    is_near = np.hypot(*(offset_m[:, :2] - axis_m[peak]).T) < _OPTIONS.radius_m
    downwards = np.lexsort((-offset_m[:, 2] - _OPTIONS.uneven_m * ~is_near, peak))
    votes = np.cumsum(np.where(is_near[downwards], 1, -_OPTIONS.beside_weight))
    first = np.searchsorted(peak, np.arange(len(axis_m)))
    votes -= np.append(0, votes)[first][peak]
    foot = argmin_by_group(-votes.astype(np.float64), peak)[peak]
    is_above_foot = (np.arange(len(peak)) <= foot) & (votes[foot] > 0)
    return downwards[is_above_foot & is_near[downwards]]


def _is_no_vehicle(pole: Ints, xyz: Floats) -> Bools:
    """(p,) whether the points (n, 3) of each pole (n,) rule out a person and a lorry; each pole's highest is first."""
    low_m, high_m = _find_corners(pole, xyz)
    east_m, north_m, height_m = (high_m - low_m).T
    slender_m = _OPTIONS.slenderness * np.hypot(east_m, north_m)
    is_tall = height_m > np.clip(slender_m, _OPTIONS.person_height_m, _OPTIONS.lorry_height_m)
    steps_m = -np.diff(xyz[:, 2], append=0.0)
    count = np.bincount(pole)
    last = np.cumsum(count) - 1
    end_step_m = np.maximum(steps_m[last - count + 1], steps_m[last - 1])
    return np.asarray(is_tall & (height_m - end_step_m > _OPTIONS.least_rest_m))


def _find_corners(pole: Ints, places: Floats) -> tuple[Floats, Floats]:
    """The lowest and the highest coordinates (p, k) of the places (n, k) of each pole (n,), which are sorted by it."""
    first = np.flatnonzero(np.diff(pole, prepend=-1))
    return np.minimum.reduceat(places, first), np.maximum.reduceat(places, first)
