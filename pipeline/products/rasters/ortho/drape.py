"""The surface that photos are projected on, and what it hides.

It is the surface model, but smoother, and roofs reach a little beyond their edges. Heights have the unit of x and y.
Every filter has a limited reach, so that neighbouring tiles agree.

Roofs are widened by one point spacing, so that lines on them stay straight. Things less than 2 m wide are left out,
and steps below 1.4 m become slopes: chimneys and cars then lean a little, but stay whole.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.products.rasters.grid import Grid, Relief
from epitransfer.pipeline.products.rasters.gridding import (
    STEP_CELLS,
    blur_between_walls,
    disc,
    gap_distance,
    resample,
)
from epitransfer.pipeline.products.rasters.sight import Obstacles
from epitransfer.pipeline.products.rasters.surface import SurfaceCells

# Distances are in cells of the surface, which hold about one point each.
MARGIN_CELLS = 112
"""How far beyond a tile the surface must be known."""
WALL_CELLS = 10.0
"""Higher walls become vertical; on a slope they would show as a smeared ribbon."""
_OVERHANG_CELLS = 1
# In larger cells, a house would pass for noise: walls are found, and heights blurred, as in cells of this size.
_COARSEST_BLUR_M = 0.25
# Things up to this radius are left out, if they rise more steeply than a ridge.
_THIN_CELLS, _RIDGE_SLOPE = 10, 0.6
# Steps up to this height are smoothed, by some box filters of this radius.
_LOW_CELLS, _GENTLE_CELLS, _GENTLE_ROUNDS = 14.0, 4, 6
# Both count in cells of at most this size, or a shed would pass for a chimney.
_COARSEST_THING_M = 0.1
# So far from any point, a cell lies in a gap.
_OPEN_CELLS = 2.5
# An estimated crown has at most this slope, in blocks of so many cells, and up to so many blocks from a low place.
_CROWN_SLOPE, _CROWN_CELLS, _CROWN_BLOCKS = 0.4, 4, 20


@dataclass(frozen=True, slots=True)
class Drape:
    """Heights without gaps; all arrays are (rows, columns)."""

    grid: Grid
    height: Singles
    sigma: Singles  # of the height, from noise, relief and gaps
    measured: Singles  # the heights with their detail, and without the wider roofs
    levels: tuple[Singles, Singles]  # beside a wall its foot and its top; elsewhere both are `height`
    side: Singles  # positive where the second level holds; it crosses zero on a smooth line along each wall
    is_gap: Bools  # far from any point
    obstacles: Singles  # the heights that block a view; `lift` leaves them
    beyond: Relief | None = None  # what blocks a view beyond the grid
    is_crown: Bools | None = None  # only estimated; None if there is no such cell
    _sight: Obstacles = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        reliefs = Relief(self.grid, self.obstacles), self.beyond
        object.__setattr__(self, "_sight", Obstacles([one for one in reliefs if one]))

    @classmethod
    def from_surface(cls, cells: SurfaceCells, unit_m: float, grid: Grid, coarse: Relief) -> Drape:
        """From the surface on a grid; `coarse` counts beyond it."""
        raw, step = cells.height_m / np.float32(unit_m), STEP_CELLS * grid.cell
        is_gap = gap_distance(~cells.is_measured) > _OPEN_CELLS
        is_crown = cells.crown > 0.5 if cells.crown is not None and cells.crown.any() else None
        if is_crown is not None:
            raw = _soften_crowns(raw, is_crown, grid)
        # Noise would bend the straight lines on a roof.
        blur_cell = min(grid.cell, _COARSEST_BLUR_M / unit_m)
        thing_cell = min(grid.cell, _COARSEST_THING_M / unit_m)
        cleared = _remove_thin_things(raw, thing_cell, thing_cell / grid.cell)
        plain = blur_between_walls(cleared, blur_cell, blur_cell / grid.cell)
        plain = _smooth_low_relief(plain, thing_cell, thing_cell / grid.cell)
        # The edge of a roof stays straight if all of it is projected at the height of the roof.
        wider = cv2.dilate(plain, disc(_OVERHANG_CELLS))
        height = plain + np.clip(2.0 * (wider - plain) / step - 1.0, 0.0, 1.0) * (wider - plain)
        height, levels, side = _erect_walls(height, grid.cell)
        variance = cv2.GaussianBlur((raw - height) ** 2, (7, 7), 0.0) + (cells.sigma_gap_m / np.float32(unit_m)) ** 2
        # Smoothing rounds the corners of roofs, but they still hide the ground.
        corners = cv2.dilate(cv2.medianBlur(cleared, 3), disc(_OVERHANG_CELLS))
        near = np.where(corners > height + WALL_CELLS * grid.cell, corners, height).astype(np.float32)
        # A coarse cell at a wall has the height of the ground.
        beyond = Relief(coarse.grid, np.asarray(cv2.dilate(coarse.height, np.ones((3, 3), np.uint8)), np.float32))
        return cls(grid, height, np.sqrt(variance), raw, levels, side, is_gap, near, beyond, is_crown)

    def lift(self, window: Grid, mask: Bools, reach: int) -> Drape:
        """The surface with some cells of a window at the greatest height within `reach` cells."""
        at, raised = self.grid.slices(window), self.height.copy()
        raised[at][mask] = cv2.dilate(self.height[at], np.ones((2 * reach + 1,) * 2, np.uint8))[mask]
        near = cv2.dilate((raised > self.height).astype(np.uint8), np.ones((7, 7), np.uint8)) > 0
        new_height, new_levels, new_side = _erect_walls(raised, self.grid.cell)
        pairs = zip((new_height, *new_levels, new_side), (self.height, *self.levels, self.side), strict=True)
        height, foot, top, side = (np.where(near, new, old) for new, old in pairs)
        sigma = np.sqrt(self.sigma**2 + (raised - self.height) ** 2)
        return replace(self, height=height, sigma=sigma, levels=(foot, top), side=side)

    def places(self, rows: Ints, columns: Ints, level: Singles | None = None) -> Floats:
        """The points (n, 3) of the surface, or of one of its levels, in some cells."""
        x, y = self.grid.centres()
        return np.stack([x[columns], y[rows], (self.height if level is None else level)[rows, columns]], axis=1)

    def covers(self, places: Floats, eye: Floats) -> Bools:
        """Whether the surface lies between each of some places (n, 3) and a higher point (3,). Noise hides nothing."""
        return self._sight.hide(places, eye, 0.5 * STEP_CELLS * self.grid.cell)

    def widen(self, window: Grid, mask: Bools, reach: int) -> Bools:
        """Some cells of a window, and those within `reach` cells that do not lie above them on a roof."""
        height, square = self.height[self.grid.slices(window)], np.ones((2 * reach + 1,) * 2, np.uint8)
        return np.asarray(height < cv2.dilate(np.where(mask, height, -np.inf), square) + WALL_CELLS * self.grid.cell)


def _remove_thin_things(height: Singles, cell: float, width: float) -> Singles:
    """Without chimneys, poles and fences. They then lean a little; on their own ragged heights, they would tear."""
    if not (radius := round(_THIN_CELLS * width)):
        return height
    opened = cv2.morphologyEx(height, cv2.MORPH_OPEN, disc(radius))
    # A ridge stays, because it rises more gently. So do the corners of a roof, and its parapet.
    is_thing = cv2.dilate((height - opened > _RIDGE_SLOPE * _THIN_CELLS * cell).view(np.uint8), disc(radius // 2)) > 0
    is_edge = cv2.morphologyEx(opened, cv2.MORPH_GRADIENT, disc(radius // 2 + 1)) > _LOW_CELLS * cell
    return np.where(is_thing & ~is_edge, opened, height)


def _smooth_low_relief(height: Singles, cell: float, width: float) -> Singles:
    """Turns cars, hedges and low steps into gentle slopes, which hide nothing and bend no line."""
    size = (2 * round(_GENTLE_CELLS * width) + 1,) * 2
    is_low = cv2.morphologyEx(height, cv2.MORPH_GRADIENT, np.ones(size, np.uint8)) < _LOW_CELLS * cell
    height = height.copy()
    for _ in range(_GENTLE_ROUNDS):
        cv2.copyTo(cv2.blur(height, size, borderType=cv2.BORDER_REPLICATE), is_low.view(np.uint8), height)
    return height


def _soften_crowns(height: Singles, is_crown: Bools, grid: Grid) -> Singles:
    """Lowers the steep parts of estimated crowns. A tree then leans a little; on its far side, it would be smeared."""
    blocks = grid.with_cell(_CROWN_CELLS * grid.cell)
    top, beyond = float(height.max()), resample(is_crown, grid, blocks) < 1.0
    limit = np.where(beyond, top, resample(height, grid, blocks)).astype(np.float32)
    for _ in range(_CROWN_BLOCKS):
        limit = np.minimum(limit, cv2.erode(limit, disc(1)) + np.float32(_CROWN_SLOPE * blocks.cell))
    return np.where(is_crown, np.minimum(height, resample(limit, blocks, grid)), height)


def _erect_walls(height: AnyArray, cell: float) -> tuple[Singles, tuple[Singles, Singles], Singles]:
    """The `height`, `levels` and `side` of a Drape."""
    foot, top = (np.asarray(one(height, np.ones((5, 5), np.uint8)), np.float32) for one in (cv2.erode, cv2.dilate))
    beside = top - foot > WALL_CELLS * cell
    side = np.asarray(cv2.GaussianBlur(np.sign(2.0 * height - top - foot) * beside, (3, 3), 0.0), np.float32)
    foot, top = np.where(beside, foot, height), np.where(beside, top, height)
    return np.where(side > 0.0, top, foot), (foot, top), side


def halve_values(values: AnyArray, least_px: int) -> AnyArray:
    """Halves an image of any type as often as its longer side keeps `least_px`."""
    while max(values.shape[:2]) >= 2 * least_px and min(values.shape[:2]) > 1:
        values = _map_bands(partial(cv2.resize, dsize=(values.shape[1] // 2, values.shape[0] // 2)), values)
    return values


def interpolate(values: AnyArray, u: AnyArray, v: AnyArray) -> AnyArray:
    """The values of an image at pixels (rows, columns); those at its border continue beyond it."""
    return _map_bands(lambda some: cv2.remap(some, u, v, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE), values)


def _map_bands(function: Callable[[AnyArray], AnyArray], values: AnyArray) -> AnyArray:
    """Applies a function of OpenCV to an image with any number of bands; some take only four."""
    if values.ndim < 3 or values.shape[2] <= 4:
        return function(values)
    return np.dstack([function(values[..., first : first + 4]) for first in range(0, values.shape[2], 4)])


def crop(grid: Grid, box: tuple[float, ...]) -> Grid | None:
    """The cells of a grid whose centres lie in a box: west, south, east, north. None if there are none."""
    left, right = (min(max(round((x - grid.west) / grid.cell), 0), grid.columns) for x in box[::2])
    bottom, top = (min(max(round((grid.north - y) / grid.cell), 0), grid.rows) for y in box[1::2])
    if left >= right or top >= bottom:
        return None
    return grid.window(top, left, bottom - top, right - left)


def enclose(grid: Grid, mask: AnyArray) -> Grid:
    """The smallest window of a grid with all cells of a mask."""
    left, top, columns, rows = cv2.boundingRect(mask.astype(np.uint8, copy=False))
    return grid.window(top, left, rows, columns)
