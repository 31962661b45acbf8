"""Registers a map to a terrain model: chooses its open ground, and fits only that."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.refine.control.ground_layer import GROUND_OPTIONS, GroundLayer, find_ground_layer
from epitransfer.pipeline.refine.control.limits import LOW_PLANTS_M
from epitransfer.pipeline.refine.control.open_ground import OpenGround
from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface
from epitransfer.pipeline.refine.control.registration import Registration, register_near

MOST_SEARCHED = 100_000
"""So many points of a map are searched for its ground. Few of them may lie on it."""
# Plain GNSS is seldom farther off. A larger shift must leave less than this share of the scatter of the ground.
_USUAL_SHIFT_M, _CLEARLY_BETTER = 8.0, 0.6
_LEVEL = np.array([1.0, 1.0, 0.0])


@dataclass(frozen=True, slots=True)
class GroundOfMap:
    """What n points of a map show of the ground."""

    open: OpenGround
    rows: Ints  # of the points on it
    shift_m: Floats  # (3,) of the map, roughly
    scatter_m: float  # see `GroundLayer`
    is_tight: bool  # likewise


def find_ground(surface: ReferenceSurface, points: Floats) -> GroundOfMap | None:
    """For the points (n, 3) of a map; None if they show too little ground."""
    layer = find_ground_layer(surface, points)
    shift_m = np.zeros(3)
    # On hills, only the right shift gives smooth differences.
    for tried_m in _list_shifts(surface, points, layer):
        there = find_ground_layer(surface, points - tried_m)
        is_expected = bool(np.linalg.norm(tried_m) < _USUAL_SHIFT_M)
        if there and there.is_ground and _is_better(there, layer, is_expected=is_expected):
            layer, shift_m = there, tried_m
    if layer is None or not layer.is_ground:
        return None
    ground = OpenGround.of(points, layer)
    rows = np.flatnonzero(np.isfinite(layer.above_m) & ground.contains(points))
    return GroundOfMap(ground, rows, shift_m + layer.shift_m * _LEVEL, layer.scatter_m, layer.is_tight)


def _list_shifts(surface: ReferenceSurface, points: Floats, layer: GroundLayer | None) -> Iterator[Floats]:
    """The level shifts (3,) of a map at which its layer, or all of it, fits best."""
    is_sure = bool(layer and layer.is_ground and layer.is_tight)
    searched = [] if is_sure else [points]
    if layer:
        searched.append(points[layer.is_on_layer])
        if not is_sure:
            yield layer.shift_m * _LEVEL
    for some in searched:
        if (shifts_m := surface.search(some, is_wide=not is_sure)) is not None and shifts_m[0].any():
            yield -shifts_m[0]


def _is_better(there: GroundLayer, here: GroundLayer | None, *, is_expected: bool) -> bool:
    if here is None or not here.is_ground:
        # Among many places, crowns or roofs form a small layer by chance.
        return there.n_cells >= (2 * GROUND_OPTIONS.fewest_cells if is_expected else GROUND_OPTIONS.large_cells)
    if 2 * there.n_cells < here.n_cells:
        return False
    return there.scatter_m < here.scatter_m * (1.0 if is_expected else _CLEARLY_BETTER)


def register_ground(
    surface: ReferenceSurface, points: Floats, covariance: Floats, ground: GroundOfMap, predicted: Floats
) -> Registration | None:
    """As `register_map`, for some of the points on this ground. `predicted` is that of `register_near`."""
    fit = register_near(surface, points, covariance, ground.shift_m, predicted)
    # A tight layer has its height, even if it is too flat to show its place.
    if fit is None or not (fit.fits or ground.is_tight) or not len(fit.measured_rows):
        return None
    # Photos show the top of the grass, and the laser the soil. Uneven grass is also higher.
    bias_m = math.hypot(LOW_PLANTS_M, ground.scatter_m, fit.unknown_lift_m)
    return replace(fit, unknown_lift_m=bias_m, fits=True, unseen_m=LOW_PLANTS_M)
