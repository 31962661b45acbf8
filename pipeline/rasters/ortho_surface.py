"""The surface that photos are projected on, and what it hides.

Unlike the surface model it has no gaps, and roofs reach a little beyond their edges. Heights have the unit of x and y.
Every filter has a limited reach, so that neighbouring tiles agree.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import cv2
import numpy as np
import pyarrow as pa

from pipeline.flight import numpy_column, numpy_columns
from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from pipeline.points.raster_grid import Grid
from pipeline.points.surface import WORST_QUALITY

# Distances are in cells of the surface, which hold about one point each.
_SIGHT_CELLS, _SIGHT_STEPS = 96, 24
MARGIN_CELLS = _SIGHT_CELLS + 32
"""How far beyond a tile the surface must be known."""
# Between these distances from a point, the coarse heights take over.
_GAP_CELLS = (6.0, 16.0)
# Smaller differences of height are noise or slope; larger ones are walls.
_STEP_CELLS = 4.0
_OVERHANG_CELLS = 2
# Usual slope between a filled place and the nearest point.
_GAP_SLOPE = 0.2
# cv2.remap takes less than 32,767 rows and columns.
_RAYS_AT_ONCE = 8192


@dataclass(frozen=True, slots=True)
class Drape:
    """Heights without gaps; all arrays are (rows, columns)."""

    grid: Grid
    height: Singles
    sigma: Singles  # of the height, from noise, relief and gaps
    measured: Singles  # the heights without the wider roofs
    highest: Singles  # the greatest height within reach

    @classmethod
    def from_points(cls, points: Iterable[pa.Table], units_m: Floats, grid: Grid, coarse: Singles) -> Drape:
        """The surface through the highest points; `coarse` (rows, columns) are the heights for large gaps."""
        top = _highest_points(points, units_m, grid)
        nearest, gap = fill_nearest(top) if np.isfinite(top).any() else (coarse, np.full_like(coarse, np.inf))
        gap = np.minimum(gap, _GAP_CELLS[1])
        share = np.maximum(gap - _GAP_CELLS[0], 0.0) / (_GAP_CELLS[1] - _GAP_CELLS[0])
        raw = nearest + share * (coarse - nearest)
        step = _STEP_CELLS * grid.cell
        plain = cv2.bilateralFilter(cv2.medianBlur(cv2.medianBlur(raw, 5), 5), 9, 0.5 * step, 2.5)
        # The edge of a roof stays straight if all of it is projected at the height of the roof.
        wider = cv2.dilate(plain, disc(_OVERHANG_CELLS))
        height = plain + np.clip(2.0 * (wider - plain) / step - 1.0, 0.0, 1.0) * (wider - plain)
        variance = cv2.GaussianBlur((raw - height) ** 2, (7, 7), 0.0) + (_GAP_SLOPE * grid.cell * gap) ** 2
        highest = cv2.dilate(height, np.ones((2 * _SIGHT_CELLS + 1,) * 2, np.uint8))
        return cls(grid, *(np.asarray(one, np.float32) for one in (height, np.sqrt(variance), plain, highest)))

    def places(self, rows: Ints, columns: Ints) -> Floats:
        """The points (n, 3) of the surface in some cells."""
        x, y = self.grid.centres()
        return np.stack([x[columns], y[rows], self.height[rows, columns]], axis=1)

    def hides(self, rows: Ints, columns: Ints, eye: Floats) -> Bools:
        """Whether the surface lies between each of some cells and a higher point (3,)."""
        places, cell = self.places(rows, columns), self.grid.cell
        east, north, up = (eye - places).T
        level = np.maximum(np.hypot(east, north), cell)
        start = places[:, 2] + 0.5 * _STEP_CELLS * cell
        # The share of the way to the eye on which something can be high enough.
        reach = np.minimum((self.highest[rows, columns] - start) / up, np.minimum(_SIGHT_CELLS * cell / level, 1.0))
        origin = np.array([columns, rows, start], np.float32)
        way = np.array([east / cell, -north / cell, up], np.float32) * reach.astype(np.float32)
        steps = np.linspace(0.0, 1.0, _SIGHT_STEPS + 1, dtype=np.float32)[1:, None] ** 1.5
        hidden, doubtful = np.zeros(len(rows), np.bool_), np.flatnonzero(reach * level > 0.5 * cell)
        for first in range(0, len(doubtful), _RAYS_AT_ONCE):
            some = doubtful[first : first + _RAYS_AT_ONCE]
            u, v, z = (origin[axis, some] + steps * way[axis, some] for axis in range(3))
            below = cv2.remap(self.height, u, v, cv2.INTER_NEAREST, borderMode=cv2.BORDER_REPLICATE)
            hidden[some] = (below > z).any(axis=0)
        return hidden


def _highest_points(points: Iterable[pa.Table], units_m: Floats, grid: Grid) -> Singles:
    """The height in each cell, or minus infinity. Points of the worst quality count only where no other is near."""
    tops = np.full((2, *grid.shape), -np.inf, np.float32)
    for table in points:
        cells, inside = grid.cell_numbers(numpy_columns(table, ("x", "y")))
        cells += tops[0].size * (numpy_column(table, "quality")[inside] >= WORST_QUALITY)
        heights = numpy_column(table, "z")[inside] * (units_m[2] / units_m[0])
        np.maximum.at(tops.reshape(-1), cells, heights.astype(np.float32))
    return np.where(cv2.dilate(np.isfinite(tops[0]).astype(np.uint8), disc(2)), *tops)


def fill_nearest(values: Singles) -> tuple[Singles, Singles]:
    """The nearest finite value of each cell, and its distance in cells. Unlike interpolation, it keeps walls steep."""
    known = np.isfinite(values)
    distance, label = cv2.distanceTransformWithLabels(
        (~known).astype(np.uint8), cv2.DIST_L2, 5, labelType=cv2.DIST_LABEL_PIXEL
    )
    return values[known][np.asarray(label, np.int32) - 1], np.asarray(distance, np.float32)


def resample(values: AnyArray, source: Grid, target: Grid) -> Singles:
    """Interpolates values (rows, columns[, bands]) on another grid; those at the border continue beyond it."""
    scale = target.cell / source.cell
    left, top = np.array([target.west - source.west, source.north - target.north]) / source.cell + 0.5 * scale - 0.5
    found = cv2.warpAffine(
        np.asarray(values, np.float32),
        np.array([[scale, 0.0, left], [0.0, scale, top]]),
        (target.columns, target.rows),
        flags=cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP,
        borderMode=cv2.BORDER_REPLICATE,
    )
    return np.asarray(found, np.float32)


def crop(grid: Grid, box: tuple[float, ...]) -> Grid | None:
    """The cells of a grid whose centres lie in a box: west, south, east, north. None if there are none."""
    left, right = (min(max(round((x - grid.west) / grid.cell), 0), grid.columns) for x in box[::2])
    bottom, top = (min(max(round((grid.north - y) / grid.cell), 0), grid.rows) for y in box[1::2])
    if left >= right or top >= bottom:
        return None
    return grid.window(top, left, bottom - top, right - left)


def enclose(grid: Grid, mask: Bools) -> Grid:
    """The smallest window of a grid with all cells of a mask."""
    left, top, columns, rows = cv2.boundingRect(mask.astype(np.uint8))
    return grid.window(top, left, rows, columns)


def disc(radius: int) -> AnyArray:
    """A round kernel."""
    return cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * radius + 1, 2 * radius + 1))
