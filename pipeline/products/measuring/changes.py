"""Changes of the surface between two flights, with their significance.

The second map is registered to the first. Cells are about as wide as the patches that share an error. The sigma of a
volume is at least what areas of its size show on the unchanged ground.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import numpy as np
from pyproj import CRS
from scipy.ndimage import (
    binary_erosion,
    convolve,
    find_objects,
    label,
    laplace,
    maximum_filter,
    minimum_filter,
    uniform_filter,
)

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from epitransfer.pipeline.core.points.geoparquet import PointDataset, PointsWriter, coordinates, geometry_columns
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.products.measuring.flight_shift import find_lone_object, register_flights, thin_cells
from epitransfer.pipeline.products.rasters.grid import Grid, round_up
from epitransfer.pipeline.products.rasters.gridding import PointCells, fill_gaps
from epitransfer.pipeline.products.rasters.surface import cell_size, check_good_points, covered_tiles, write_grid
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS
from epitransfer.pipeline.refine.control.surface_shift import fit_bend
from epitransfer.schemas import CHANGES

# Changes above this many sigmas are significant; a single cell may be an outlier.
SIGNIFICANT, _FEWEST_SIGNIFICANT = 3.0, 2
# Fewer common cells cannot be compared.
_FEWEST_CELLS = 50
# Changed areas may cross any tile, so they are found on one grid. Beyond this size, its cells grow.
_MOST_CELLS = 4_000_000
_FEWEST_SQUARES = 8
# Of the differences that two shifts leave.
_CLEARLY_WORSE = 1.1
# Where both surfaces are rough, as in trees, it is chance which heights the points have.
_ROUGH_SIGMAS = 1.5
# A cell without points is filled if five of its eight neighbours have some.
_FEWEST_NEIGHBOURS = 5


@dataclass(frozen=True, slots=True)
class ChangedArea:
    """Connected cells that rose or fell."""

    x: float  # of its middle
    y: float
    area_m2: float
    change_m: float  # mean
    volume_m3: float  # negative where the surface fell
    sigma_m3: float
    confirmed: bool = True  # see `SurfaceChanges.unconfirmed`


@dataclass(frozen=True)
class SurfaceChanges:
    """The second surface minus the first, on the grid of their common area."""

    west: float  # x of the left edge
    north: float  # y of the upper edge
    cell_m: float  # edge of a cell, in the unit of the CRS
    expected_m: Floats  # (rows, columns) height in the second map if nothing had changed
    change_m: Floats  # (rows, columns) without the shift between the maps; NaN where one has no points
    sigma_m: Floats  # (rows, columns)
    shift_m: tuple[float, float, float]  # of the second map against the first: east, north, up
    ground_m2: float = 1.0  # area on the ground of one square unit of the CRS
    offset: tuple[float, ...] = (0.0, 0.0)  # x and y of a cell in the second map minus those on this grid
    removed_m: Floats | float = 0.0  # (rows, columns) the part of the difference that counts as no change
    misfit: float = 1.0  # scatter of most of the ground, in the sigmas of both maps; `sigma_m` includes it
    has_same_forms: bool = True  # whether the registration determined the offset to within a cell
    knows_shapes: bool = True  # whether both maps have `sigma_shape_m`
    moved_m3: float = 0.0  # added and removed besides, if the one object that shows the shift was itself moved
    range_m: Floats | float = 0.0  # (rows, columns) of the heights in 3 x 3 cells; the smaller one of both maps

    @property
    def cell_m2(self) -> float:
        """The area of a cell on the ground."""
        return self.cell_m**2 * self.ground_m2

    @cached_property
    def labels(self) -> Ints:
        """(rows, columns) number of the changed area of each cell, from 1; 0 where nothing has changed.

        An area is beyond one sigma in one direction and has several significant cells.
        """
        out = np.zeros(self.change_m.shape, np.int64)
        for sign in (1.0, -1.0):
            with np.errstate(invalid="ignore"):
                sigmas = sign * self.change_m / self.sigma_m
            found, _ = label(sigmas > 1.0)
            count = np.bincount(found[(sigmas > SIGNIFICANT) & (found > 0)], minlength=int(found.max()) + 1)
            good = np.flatnonzero(count >= _FEWEST_SIGNIFICANT)
            number = np.zeros(len(count), np.int64)
            number[good] = out.max() + 1 + np.arange(len(good))
            out = np.where(number[found] > 0, number[found], out)
        return out

    @cached_property
    def unconfirmed(self) -> Bools:
        """(rows, columns) the changed areas that may be none.

        Among so many places, chance makes some. At a gap, at the rim, or in rough places, one flight may have its few
        points on a tree or roof, and the other on the ground beside it.
        """
        rough_m = np.minimum(_roughness(self.expected_m), _roughness(self.expected_m + self.change_m))
        size_m = np.abs(self.change_m)
        is_clear = binary_erosion(np.isfinite(size_m), np.ones((3, 3), bool)) & (size_m > _ROUGH_SIGMAS * rough_m)
        # In both flights, something stands there that is higher than the change, and steeper than any slope.
        is_clear &= self.range_m < np.maximum(size_m, 3.0 * math.sqrt(self.cell_m2))
        votes = np.where(is_clear, 1, -1) * (size_m > SIGNIFICANT * self.sigma_m)
        out = np.zeros(size_m.shape, np.bool_)
        for cells in self._cells_of_areas:
            volume_m3, sigma_m3 = self._measure(cells)
            out[cells] = votes[cells].sum() <= 0 or abs(volume_m3) < MISTAKE_SIGMAS * sigma_m3
        return out

    @cached_property
    def areas(self) -> list[ChangedArea]:
        """The changed areas, the largest volume first."""
        found = []
        for rows, columns in self._cells_of_areas:
            volume, sigma = self.volume((rows, columns))
            x, y = self.west + (columns.mean() + 0.5) * self.cell_m, self.north - (rows.mean() + 0.5) * self.cell_m
            area_m2, confirmed = len(rows) * self.cell_m2, not self.unconfirmed[rows[0], columns[0]]
            found.append(ChangedArea(float(x), float(y), area_m2, volume / area_m2, volume, sigma, confirmed))
        return sorted(found, key=lambda area: -abs(area.volume_m3))

    def volume(self, cells: Bools | tuple[Ints, Ints]) -> tuple[float, float]:
        """Volume of the change in some cells, given by a mask or their rows and columns, and its sigma, m3."""
        volume_m3, sigma_m3 = self._measure(cells)
        doubtful_m3 = float(np.abs(self.change_m[cells][self.unconfirmed[cells]]).sum()) * self.cell_m2
        return volume_m3, math.hypot(sigma_m3, doubtful_m3)

    def total(self, sign: float) -> tuple[float, float]:
        """The volume that was added (1) or removed (-1), and its sigma, m3."""
        volume_m3, sigma_m3 = self.volume((self.labels > 0) & (sign * self.change_m > 0.0))
        return abs(volume_m3), math.hypot(sigma_m3, self.moved_m3)

    def _measure(self, cells: Bools | tuple[Ints, Ints]) -> tuple[float, float]:
        area_m2 = self.cell_m2
        # Neighbouring cells share points and errors: their sigmas add up along one axis of the changed area.
        sigma_m3 = float(np.sqrt(np.sum(self.sigma_m[cells] ** 2) * np.sqrt(self.sigma_m[cells].size))) * area_m2
        count = self.sigma_m[cells].size
        shown_m3 = count * area_m2 * float(np.interp(np.sqrt(count), *self._errors_of_squares))
        return float(self.change_m[cells].sum()) * area_m2, max(sigma_m3, shown_m3)

    @cached_property
    def _cells_of_areas(self) -> list[tuple[Ints, Ints]]:
        found = []
        for number, box in enumerate(find_objects(self.labels), 1):
            rows, columns = np.nonzero(self.labels[box] == number)
            found.append((rows + box[0].start, columns + box[1].start))
        return found

    @cached_property
    def _errors_of_squares(self) -> tuple[list[int], list[float]]:
        """Edges of squares, in cells, and one sigma of their mean change (m) as the unchanged ground shows it."""
        same = np.isfinite(self.change_m) & (self.labels == 0)
        sums = np.array([same, np.where(same, self.change_m, 0.0)])
        edges, sigmas_m, edge = [0], [0.0], 1
        while (full := sums[0] > 0.5 * edge**2).sum() >= _FEWEST_SQUARES:
            edges.append(edge)
            sigmas_m.append(float(np.median(np.abs(sums[1][full] / sums[0][full]))) * SIGMA_PER_MAD)
            for axis in (1, 2):
                sums = np.add.reduceat(sums, np.arange(0, sums.shape[axis], 2), axis)
            edge *= 2
        return edges, sigmas_m


def compare_surfaces(before: PointDataset, after: PointDataset, shift_sigma_m: float = math.inf) -> SurfaceChanges:
    """Compares two maps in the same CRS.

    Most of the ground must be unchanged: it shows the shift, tilt and bend between the maps, which are not changes, and
    how accurate the comparison is. `shift_sigma_m` is what both maps state for that shift, along each axis.
    """
    check_good_points(before)
    check_good_points(after)
    x_m, y_m, _ = before.ground_scale().tolist()
    low = np.maximum(before.box[:2], after.box[:2])
    high = np.maximum(np.minimum(before.box[2:], after.box[2:]), low)
    cell = max(cell_size(before), cell_size(after))
    # In smaller cells, one wrong match would look like several significant changes.
    least = max(0.7 * max(before.correlation_m, after.correlation_m) / x_m, np.sqrt(np.prod(high - low) / _MOST_CELLS))
    grid = Grid.covering((*low, *high), round_up(least) if least > cell else cell)
    offset, offset_sigma = register_flights(before, after, grid)
    first_m, difference, sigma = _difference(before, after, grid, offset)
    lone = find_lone_object(first_m, difference, offset / grid.cell)
    if lone and (of_rest := _choose_shift(before, after, grid, offset, lone.cells, shift_sigma_m / x_m)) is not None:
        offset, lone = of_rest, replace(lone, rise_m=0.0)
        first_m, difference, sigma = _difference(before, after, grid, offset)
    known = np.isfinite(difference)
    if known.sum() < _FEWEST_CELLS:
        middles = (np.add(one.box[:2], one.box[2:]) / 2.0 for one in (before, after))
        raise EmptyResultError(
            "E-COMPARE-01", "the maps have too little common area",
            found=f"{int(known.sum())} common cells of {grid.cell * x_m:.3g} m; the middles of the maps are "
            f"{math.dist(*middles) * x_m:.0f} m apart",
            expected=f"at least {_FEWEST_CELLS} common cells", hint="choose two flights over the same place",
        )  # fmt: skip
    slopes_m = np.where(lone.cells, np.nan, first_m) if lone else first_m
    between, moved = _fit_between(slopes_m, difference, sigma, grid)
    if np.abs(moved).max() > grid.cell:
        # The slopes contradict the registration, or lead nowhere: they are not those of the same ground.
        between, moved = _fit_between(0.0 * first_m, difference, sigma, grid)[0], np.zeros(2)
    change = difference - between
    # The unchanged ground shows whether the sigmas are right.
    misfit = float(np.median(np.abs(change[known]) / sigma[known])) * SIGMA_PER_MAD
    east, north = (offset + moved).tolist()
    shift = east * x_m, north * y_m, float(np.median(between[known]))
    loose_m2, range_m = np.stack([_read_doubts(before, grid), _read_doubts(after, _moved(grid, offset))], axis=1)
    loose_m = np.sqrt(loose_m2.sum(axis=0))
    change, sigma = _fill_lone_cells(change, np.hypot(sigma * max(misfit, 1.0), loose_m))
    return SurfaceChanges(
        grid.west, grid.north, grid.cell, first_m + between, change, sigma, shift, x_m * y_m, (*offset,),
        between, misfit, bool(np.all(offset_sigma < grid.cell)), bool(before.datum and after.datum),
        lone.rise_m * grid.cell**2 * x_m * y_m if lone else 0.0, range_m.min(axis=0),
    )  # fmt: skip


def _choose_shift(
    before: PointDataset, after: PointDataset, grid: Grid, offset: Floats, lone: Bools, stated_sigma: float
) -> Floats | None:
    """The shift (2,) that the site shows beside a lone object, or else the maps' sigma; None if neither tells."""
    shifts = np.array([offset, np.zeros(2), register_flights(before, after, grid, lone)[0]])
    left_m = np.array([_difference(before, after, grid, shift)[1][~lone] for shift in shifts])
    left_m = left_m[:, np.isfinite(left_m).all(axis=0)]
    misfits_m = np.abs(left_m - np.median(left_m, axis=1, keepdims=True)).sum(axis=1)
    fits = misfits_m < _CLEARLY_WORSE * misfits_m.min()
    if not fits[0]:
        return np.asarray(shifts[misfits_m.argmin()])
    if not fits[1]:
        return offset
    return np.zeros(2) if np.linalg.norm(offset) > SIGNIFICANT * stated_sigma else None


def _difference(before: PointDataset, after: PointDataset, grid: Grid, offset: Floats) -> Floats:
    """(3, rows, columns) the first surface, the second one at an offset (2,) minus it, and their local sigma, m."""
    layers = np.full((3, *grid.shape), np.nan)
    for tile in covered_tiles(before, grid):
        first = PointCells.from_points(before, tile)
        second = PointCells.from_points(after, _moved(tile, offset))
        sigma = np.hypot(first.sigma_local_m, second.sigma_local_m)
        layers[:, *grid.slices(tile)] = first.height_m, second.height_m - first.height_m, sigma
    return layers


def _moved(grid: Grid, offset: Floats) -> Grid:
    return replace(grid, west=grid.west + offset[0], north=grid.north + offset[1])


def _fit_between(first_m: Floats, difference: Floats, sigma: Floats, grid: Grid) -> tuple[Floats, Floats]:
    """The part of a difference that is no change, and the shift (2,) of the second map in it."""
    used, (x, y) = thin_cells(np.isfinite(difference)), grid.centres()
    # A shift, turn or scale of the map moves slopes sideways (Nuth and Kaeaeb, 2011).
    down, across = np.nan_to_num(np.array(np.gradient(first_m, grid.cell)))
    # A wall is no slope of the cells beside it.
    is_slope = np.abs(laplace(fill_gaps(first_m)[0])) < grid.cell
    east, north = -across * is_slope, down * is_slope
    u, v = x - x[used.any(axis=0)].mean(), y[:, None] - y[used.any(axis=1)].mean()
    terms = east, north, east * u + north * v, north * u - east * v
    between, factors = fit_bend(x, y[:, None], difference, used, terms, sigma)
    return between, factors[:2]


def _read_doubts(points: PointDataset, grid: Grid) -> Floats:
    """(2, rows, columns) by how much the shape of a map is less certain than in its median cell, m^2.

    The usual error of the shape is removed as a bend, or shows in the scatter of the unchanged ground.
    Then follows the range of the heights in and beside each cell, m, with the points of the worst quality.
    """
    size = grid.rows * grid.columns
    low, high = np.full(size, np.inf), np.full(size, -np.inf)
    weights, sums = np.zeros((2, size))
    names = "sigma_shape_m", "sigma_local_m"
    for table in points.within(grid.box, names):
        cell, inside = grid.cell_numbers(coordinates(table))
        z, quality, shape_m, local_m = (table.column(name).to_numpy()[inside] for name in ("z", "quality", *names))
        np.minimum.at(low, cell, z)
        np.maximum.at(high, cell, z)
        weight = (quality < WORST_QUALITY) / local_m.astype(np.float64) ** 2
        np.add.at(weights, cell, weight)
        np.add.at(sums, cell, weight * np.nan_to_num(shape_m**2 - local_m**2))
    variance_m2 = sums / np.where(weights > 0.0, weights, np.nan)
    span = maximum_filter(high.reshape(grid.shape), 3) - minimum_filter(low.reshape(grid.shape), 3)
    excess_m2 = (variance_m2 - np.nanmedian(variance_m2)).reshape(grid.shape)
    return np.fmax([excess_m2, span * metres_per_unit(points.crs)[2]], 0.0)


def _roughness(height_m: Floats) -> Floats:
    """How far each cell and its neighbours lie from a smooth surface, m."""
    filled = fill_gaps(height_m)[0]
    off_m = np.nan_to_num(height_m - uniform_filter(filled, 3))
    return np.sqrt(np.maximum(uniform_filter(off_m**2, 3), 0.0))


def _fill_lone_cells(change: Floats, sigma: Floats) -> tuple[Floats, Floats]:
    """Gives cells that are empty by chance the mean change around them; otherwise volumes would lack their share."""
    known = np.isfinite(change)
    wanted = known | (convolve(known.astype(np.uint8), np.ones((3, 3)), mode="constant") >= _FEWEST_NEIGHBOURS)
    mean, square, variance = (np.where(wanted, fill_gaps(one)[0], np.nan) for one in (change, change**2, sigma**2))
    return mean, np.sqrt(variance + np.maximum(square - mean**2, 0.0))


def write_changes(changes: SurfaceChanges, crs: CRS, path: Path, verdict: Judgement | None = None) -> None:
    """Writes change, sigma and significance as a cloud-optimised GeoTIFF."""
    bands = (
        ("change", "m", changes.change_m),
        ("sigma_change", "m, one sigma", changes.sigma_m),
        ("significance", "sigmas", np.abs(changes.change_m) / changes.sigma_m),
    )
    write_grid(path, crs, (changes.west, changes.north, changes.cell_m), bands, verdict)


def write_changed_points(
    changes: SurfaceChanges, after: PointDataset, path: Path, verdict: Judgement | None = None
) -> None:
    """Writes the points of the second flight in the common area as GeoParquet, with the change at each.

    The worst points are left out, as in the comparison.
    """
    shape = np.array(changes.change_m.shape)
    slopes = np.nan_to_num(np.array(np.gradient(changes.expected_m)))
    tags = verdict_tags(verdict)
    with PointsWriter(path, after.crs, after.bounds, CHANGES, tags, epoch=after.epoch, is_portable=True) as writer:
        for table in after.within(None, ("sigma_local_m",)):
            xyz, own = coordinates(table), table.column("sigma_local_m").to_numpy()
            x, y = (xyz[:, :2] - changes.offset).T
            at = np.stack([changes.north - y, x - changes.west], axis=1) / changes.cell_m
            inside = np.all((at >= 0.0) & (at < shape), axis=1) & (table.column("quality").to_numpy() < WORST_QUALITY)
            xyz, own, at = xyz[inside], own[inside], at[inside]
            row, column = at.astype(np.int64).T
            v, u = (at - np.floor(at) - 0.5).T
            z_m = xyz[:, 2] * metres_per_unit(after.crs)[2]
            change: Floats = (
                z_m - changes.expected_m[row, column] - slopes[0][row, column] * v - slopes[1][row, column] * u
            )
            sigma: Floats = np.hypot(changes.sigma_m[row, column], own)
            known = np.isfinite(change) & np.isfinite(sigma)
            if known.any():
                columns = {
                    "change_m": change[known],
                    "sigma_change_m": sigma[known],
                    "changed": changes.labels[row, column][known] > 0,
                }
                writer.write(CHANGES.from_columns({**geometry_columns(xyz[known]), **columns}))
