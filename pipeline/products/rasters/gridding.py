"""Points to cells, and the gaps between them: the one gridding of all rasters, volumes and changes.

Gaps in smooth things, such as the terrain, are spanned by `fill_gaps`. Those among walls are closed by `fill_surface`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from importlib import import_module
from typing import Any

import cv2
import numpy as np

from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles, plain
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.products.rasters.grid import Grid

STEP_CELLS = 4.0
"""Smaller differences of height, in widths of a cell, are noise or slope; larger ones are walls."""
REACH_CELLS = 48
"""The number of cells that `fill_surface` looks beyond a place."""
GOOD_QUALITY = WORST_QUALITY - 1

# A layer of points is at least 4 of their sigmas thick.
_LAYER_SIGMAS = 4.0
_SMOOTHING_ROUNDS, _BLUR_ROUNDS = 24, 8
# Up to this radius, in cells, a gap lies between neighbouring points and hides nothing.
_CHANCE_CELLS = 2
# Up to this radius, bays among the undecided cells of a gap are undecided too.
_LANE_CELLS = 8
# Two sides of a gap are one surface up to this slope between them.
_JOINING_SLOPE = 0.4
# One sigma of the slope between a filled place and the nearest point.
_GAP_SLOPE = 0.2


class Layer(Enum):
    """Which points of a cell count."""

    LOWEST = -1
    ALL = 0
    HIGHEST = 1


def average_cells(
    grid: Grid,
    parts: Iterable[tuple[Ints, AnyArray, AnyArray]],
    values: int,
    layer: Layer = Layer.ALL,
    thickness: float = 0.0,
) -> tuple[Ints, Floats, Floats]:
    """The number of points (rows, columns), the weight of a layer, and its means (values, rows, columns) or NaN.

    Each part has the cell numbers (n,) of some points, their sigmas (n,), and their values (values, n), height first.
    """
    sums = _CellSums(grid, values, layer, thickness)
    for part in parts:
        sums.add(*part)
    return sums.average()


class _CellSums:
    """Collects the parts of `average_cells`."""

    def __init__(self, grid: Grid, values: int, layer: Layer, thickness: float) -> None:
        size, self._shape, self._sign, self._thickness = grid.rows * grid.columns, grid.shape, layer.value, thickness
        self._totals = np.full(size, -np.inf), np.zeros(size, np.int64), np.zeros((1 + values, size))

    def add(self, cell: Ints, sigma: AnyArray, columns: AnyArray, is_noisy: Bools | bool = True) -> None:
        # The very highest or lowest point is so by chance. But a crown in doubt is no noise on the lawn below it.
        reach = np.maximum(self._thickness, _LAYER_SIGMAS * plain(sigma) * is_noisy)
        _kernels().add_points(plain(cell, np.int64), plain(sigma), plain(columns), self._sign, reach, *self._totals)

    def average(self) -> tuple[Ints, Floats, Floats]:
        _, count, sums = self._totals
        sums[1:] /= np.where(sums[0] > 0.0, sums[0], np.nan)
        return count.reshape(self._shape), sums[0].reshape(self._shape), sums[1:].reshape(-1, *self._shape)


def choose_surface_quality(points: PointDataset) -> int:
    """The worst quality that a surface uses.

    An uncertain dense point, as on a crown or a narrow roof, says more than a fill. A sparse one may be an outlier.
    """
    return WORST_QUALITY if points.is_dense else GOOD_QUALITY


def locate_points(
    points: PointDataset, grid: Grid, max_quality: int = GOOD_QUALITY
) -> Iterator[tuple[Ints, Floats, Floats, Floats, Ints]]:
    """Yields the points on a grid in parts: cell numbers, xyz, local and whole sigma of z (m), quality."""
    for table in points.within(grid.padded(1).box, ("sigma_local_m", "sigma_z_m")):
        quality = table.column("quality").to_numpy()
        good = np.flatnonzero(quality <= max_quality)
        xyz = np.array([table.column(axis).to_numpy().take(good) for axis in "xyz"])
        cell, inside = grid.cell_numbers(xyz.T)
        rows = good[inside]
        own, whole = (table.column(name).to_numpy()[rows].astype(np.float64) for name in ("sigma_local_m", "sigma_z_m"))
        yield cell, xyz.compress(inside, axis=1).T, own, whole, quality[rows]


@dataclass(frozen=True, slots=True)
class PointCells:
    """The mean of a layer of the good points in each cell. Arrays are (rows, columns) in m; NaN if empty."""

    count: Ints  # of all layers
    east_m: Floats  # from the north-west corner of the grid
    north_m: Floats
    height_m: Floats
    point_sigma_m: Floats  # local, of one point
    sigma_local_m: Floats  # of the mean
    sigma_common_m: Floats  # what the whole map shares

    @classmethod
    def from_points(
        cls,
        points: PointDataset,
        grid: Grid,
        layer: Layer = Layer.ALL,
        thickness_m: float = 0.0,
        max_quality: int = GOOD_QUALITY,
    ) -> PointCells:
        """Reads only the points on the grid."""
        return cls.of_layers(points, grid, {layer: thickness_m}, max_quality)[0]

    @classmethod
    def of_layers(
        cls, points: PointDataset, grid: Grid, thicknesses_m: Mapping[Layer, float], max_quality: int = GOOD_QUALITY
    ) -> list[PointCells]:
        """As `from_points` for each of some layers; reads the points once."""
        # From this corner on, squares keep their digits.
        units, corner = metres_per_unit(points.crs), np.array([grid.west, grid.north, points.bounds[2]])
        layers = [_CellSums(grid, 7, *one) for one in thicknesses_m.items()]
        for cell, xyz, own, whole, quality in locate_points(points, grid, max_quality):
            x, y, z = (xyz.T - corner[:, None]) * units[:, None]
            columns = np.array([z, z * z, x, y, own, own**2, np.maximum(whole**2 - own**2, 0.0)])
            for sums in layers:
                sums.add(cell, own, columns, quality < WORST_QUALITY)
        return [cls._from_sums(sums, points, grid.cell * units[0], corner[2] * units[2]) for sums in layers]

    @classmethod
    def _from_sums(cls, sums: _CellSums, points: PointDataset, cell_m: float, lowest_m: float) -> PointCells:
        count, weight, (z, square, x, y, own, variance, common) = sums.average()
        used = weight * variance
        # How much the points of a cell differ, relative to their sigmas: relief, edges and errors.
        spread = weight * (square - z**2) / np.maximum(used - 1.0, 1.0)
        local = np.maximum(spread, 1.0) / weight
        if points.is_dense:
            independent = max(1.0, cell_m / points.correlation_m) ** 2
            local *= np.maximum(used / independent, 1.0)
        return cls(count, x, y, z + lowest_m, own, np.sqrt(local), np.sqrt(common))


def find_outline(has_points: Bools, bay_cells: int) -> Bools:
    """The cells with points, the holes between them, and the bays up to a radius."""
    margin, outside = bay_cells + 1, 2
    closed = cv2.morphologyEx(np.pad(has_points, margin).view(np.uint8), cv2.MORPH_CLOSE, disc(bay_cells))
    cv2.floodFill(closed, None, (0, 0), (outside,))
    return closed[margin:-margin, margin:-margin] != outside


def gap_distance(gap: Bools) -> Singles:
    """How many cells each cell lies from the nearest one that is no gap, within 2 %."""
    if gap.all():
        return np.full(gap.shape, np.inf, np.float32)
    return np.asarray(cv2.distanceTransform(gap.view(np.uint8), cv2.DIST_L2, cv2.DIST_MASK_5), np.float32)


def fill_gaps(height: Floats) -> tuple[Floats, Floats]:
    """Spans the NaN cells with a smooth membrane; also gives each cell's distance to a known one, in cells."""
    gap = np.isnan(height)
    distance: AnyArray = gap_distance(gap)
    if gap.all():
        return height, distance
    base = np.nanmin(height)
    return np.where(gap, _membrane((height - base).astype(np.float32)) + base, height), distance


def _membrane(layer: AnyArray) -> AnyArray:
    """Solves Laplace's equation in the gaps, from coarse to fine."""
    known = np.isfinite(layer)
    if known.all():
        return layer
    rows, columns = layer.shape
    half = (columns + 1) // 2, (rows + 1) // 2
    values = np.where(known, layer, np.float32(0.0))
    total, weight = (cv2.resize(one, half, interpolation=cv2.INTER_AREA) for one in (values, known.astype(np.float32)))
    coarse = np.divide(total, weight, out=np.full_like(total, np.nan), where=weight > 0.0)
    filled = cv2.resize(_membrane(coarse), (columns, rows), interpolation=cv2.INTER_LINEAR)
    for _ in range(_SMOOTHING_ROUNDS):
        filled = cv2.blur(cv2.copyTo(values, known.view(np.uint8), filled), (3, 3), borderType=cv2.BORDER_REPLICATE)
    return np.where(known, values, filled)


def find_wide_gaps(known: Bools, spacing_cells: float = 1.0) -> Bools:
    """The cells without a value, but for those that only lie between neighbouring points."""
    radius = min(round(_CHANCE_CELLS * max(spacing_cells, 1.0)), REACH_CELLS)
    return np.asarray(cv2.morphologyEx(known.view(np.uint8), cv2.MORPH_CLOSE, disc(radius)) == 0)


def fill_surface(
    height: AnyArray, cell: float, coarse: AnyArray | None = None, width: float | None = None
) -> tuple[Singles, Singles]:
    """Fills the NaN cells and keeps walls upright; also gives the sigma that filling adds. `cell` has their unit.

    A gap between a roof and the ground gets the height of the ground: it lacks points because the house hides it.
    Beyond REACH_CELLS the `coarse` heights count, so that tiles agree. Without them, the reach has no limit.
    If cells are smaller than the distance between the points, `cell` is that distance, and `width` their edge.
    """
    height, known = height.astype(np.float32, order="C"), np.isfinite(height)
    distance, sigma = gap_distance(~known), np.zeros(height.shape, np.float32)
    near = ~find_wide_gaps(known)
    far = distance > (np.inf if coarse is None else REACH_CELLS)
    for region, is_hidden in ((near, False), (~far, True), (~far, False)):
        if not (gap := region & np.isnan(height)).any():
            continue
        found = _interpolate_gap(height, gap, cell, coarse, is_hidden=is_hidden)
        height[gap], sigma[gap] = found[0], np.maximum(sigma[gap], found[1])
        if is_hidden:
            # From the middle of a lane, no ray may find its ends.
            height[gap & find_outline(gap & np.isnan(height), _LANE_CELLS)] = np.nan
    rest = np.isnan(height)
    if rest.any():
        height[rest] = (fill_gaps(height)[0] if coarse is None else coarse)[rest]
    if coarse is not None:
        distance = np.minimum(distance, REACH_CELLS)
    # Single rays leave streaks.
    if not near.all():
        height = np.where(near, height, blur_between_walls(height, cell))
    return height, np.sqrt(sigma**2 + (np.float32(_GAP_SLOPE * (width or cell)) * distance) ** 2)


def blur_between_walls(height: Singles, cell: float, width: float = 1.0) -> Singles:
    """Smooths heights over about four cells times `width`. Walls stay upright, and planes stay as they are."""
    height, step = np.asarray(cv2.medianBlur(cv2.medianBlur(height, 5), 5), np.float32), STEP_CELLS * float(cell)
    for _ in range(math.ceil(_BLUR_ROUNDS * width**2)):
        median, mean = cv2.medianBlur(height, 5), cv2.blur(height, (5, 5), borderType=cv2.BORDER_REPLICATE)
        rise = cv2.morphologyEx(height, cv2.MORPH_GRADIENT, np.ones((5, 5), np.uint8))
        # More medians would bite the corners off.
        cv2.copyTo(median, (cv2.absdiff(median, height) < 2.0 * step).view(np.uint8), height)
        cv2.copyTo(mean, (rise <= 1.5 * step).view(np.uint8), height)
    return height


def _interpolate_gap(height: Singles, gap: Bools, cell: float, coarse: AnyArray | None, *, is_hidden: bool) -> Singles:
    """(2, n) the heights in a gap from the first ones in eight directions, or NaN; and how much these scatter."""
    sides, cells = np.empty((2, np.count_nonzero(gap), 8), np.float32)
    _kernels().look_around(height, gap, np.full((8, sum(gap.shape)), -1), sides, cells)
    if coarse is not None:
        np.copyto(sides, coarse[gap, None], where=cells > REACH_CELLS, casting="same_kind")
        np.minimum(cells, REACH_CELLS, out=cells)
    found, cell = np.empty((2, len(sides)), np.float32), float(cell)
    _kernels().interpolate_sides(sides, cells, STEP_CELLS * cell, _JOINING_SLOPE * cell, is_hidden, found)
    return found


def _kernels() -> Any:
    return import_module("epitransfer.pipeline.products.rasters.kernels")


def resample(values: AnyArray, source: Grid, target: Grid, *, nearest: bool = False) -> Singles:
    """Interpolates values (rows, columns[, bands]) on another grid; those at the border continue beyond it."""
    scale = target.cell / source.cell
    left, top = np.array([target.west - source.west, source.north - target.north]) / source.cell + 0.5 * scale - 0.5
    found = cv2.warpAffine(
        np.asarray(values, np.float32),
        np.array([[scale, 0.0, left], [0.0, scale, top]]),
        (target.columns, target.rows),
        flags=(cv2.INTER_NEAREST if nearest else cv2.INTER_LINEAR) | cv2.WARP_INVERSE_MAP,
        borderMode=cv2.BORDER_REPLICATE,
    )
    return np.asarray(found, np.float32)


def disc(radius: int) -> AnyArray:
    """A round kernel."""
    return cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (2 * radius + 1, 2 * radius + 1))
