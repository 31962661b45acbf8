"""Traces the contours of the terrain model.

Lines shorter than 8 cells are left out, or 20 at the edge of a large map. So are loops below 100 cells whose inside
stays within half an interval of their height.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise

import contourpy
import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS
from scipy.ndimage import gaussian_filter, median_filter

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.export_settings import ContourInterval
from epitransfer.pipeline.core.geodesy.units import is_foot, metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.typed_text import LENGTHS
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid, round_up
from epitransfer.pipeline.products.rasters.terrain import TerrainModel

# 90 % of the heights must be right to half an interval (US National Map Accuracy Standards).
_SIGMAS_PER_INTERVAL = 2.0 * 1.645
_USUAL_LEVELS, _MOST_LEVELS, _INDEX_EVERY = 40, 2000, 5
# Lines are smoothed by this much, and corners that matter less are dropped; in cells.
_SMOOTHING, _TOLERANCE = 1.2, 0.05
# Shorter lines are noise, in cells: any, and those at the edge of a large map. Loops may be, up to the last length.
_SHORTEST, _LONGEST_NOISE = (8.0, 20.0), 100.0
# Lines are judged in stretches of at least this length, in cells; a stretch is filled if this share of it is.
_STRETCH_CELLS, _FILLED_SHARE = 22.0, 0.2
# The ground at a line was seen if this share of the 3 x 3 cells around it is measured; sparse points leave some empty.
_SEEN_SHARE = 0.4
# Shorter stretches of seen or unseen ground do not show as dashes, in cells.
_DASHED_CELLS = 5


@dataclass(frozen=True, slots=True)
class Contours:
    """Lines of equal height."""

    lines: pa.Table  # geometry (WKB with z), elevation, label, is_index, is_filled, sigma_m, filled_share
    crs: CRS
    interval: str  # with its unit

    @property
    def in_feet(self) -> bool:
        """Whether the levels are round numbers of feet, not of metres."""
        return self.interval.endswith("ft")


@dataclass(frozen=True, slots=True)
class _Levels:
    step: float
    unit: str
    z_per_step: float  # in the CRS
    numbers: range  # their heights, in steps
    low: float  # of the terrain, in the CRS
    high: float


def trace_contours(
    terrain: TerrainModel,
    interval: ContourInterval | None,
    cell: float | None,
    work: Work,
    *,
    in_feet: bool | None = None,
) -> Contours:
    """The contours, as smooth as on cells of that size.

    The default interval suits relief and accuracy. It has the unit of the CRS, unless `in_feet` chooses one.
    """
    levels = _choose_levels(terrain, interval, in_feet=in_feet if interval is None else interval.in_feet)
    cell = max(cell or 0.0, terrain.grid.cell)
    cells = min(_SMOOTHING * cell / terrain.grid.cell, max(terrain.grid.shape))
    tiles = [tile for tile in terrain.grid.tiles(TILE_CELLS) if terrain.mapped[terrain.grid.slices(tile)].any()]
    pieces: dict[int, list[shapely.LineString]] = {number: [] for number in levels.numbers}
    for found in work.map_each(partial(_trace_tile, terrain, levels, cells), tiles, "tiles of contours", here=True):
        for number, line in found:
            pieces[number].append(line)
    lines = [line for number, some in pieces.items() for line in _join_level(terrain, levels, cell, number, some)]
    if not lines:
        raise EmptyResultError(
            "E-EXPORT-13", "no contour crosses the terrain",
            found=f"heights from {levels.low:.2f} to {levels.high:.2f} {unit_symbols(terrain.crs)[1]}",
            expected=f"ground above and below a multiple of {levels.step:g} {levels.unit}",
            hint="choose a smaller --interval" + (", or a smaller --cell" if cell > terrain.grid.cell else ""),
        )  # fmt: skip
    return Contours(pa.Table.from_pylist(lines), terrain.crs, f"{levels.step:g} {levels.unit}")


def mark_unseen_ground(contours: Contours, terrain: TerrainModel) -> Contours:
    """The lines in more parts: those below roofs and trees count as filled too."""
    cell = terrain.grid.cell
    around = cell * np.mgrid[-1:2, -1:2].reshape(2, -1).T
    rows = []
    for row in contours.lines.to_pylist():
        xyz = shapely.get_coordinates(shapely.from_wkb(row["geometry"]).segmentize(cell), include_z=True)
        middles = (xyz[1:, :2] + xyz[:-1, :2]) / 2.0
        is_unseen = terrain.sample(terrain.measured, middles[:, None] + around).mean(axis=1) < _SEEN_SHARE
        is_filled = median_filter(is_unseen, 2 * _DASHED_CELLS - 1, mode="nearest") | row["is_filled"]
        for first, last in pairwise([0, *np.flatnonzero(np.diff(is_filled)) + 1, len(middles)]):
            part = shapely.LineString(xyz[first : last + 1]).simplify(0.1 * _TOLERANCE * cell)
            rows.append(row | {"geometry": shapely.to_wkb(part, flavor="iso"), "is_filled": bool(is_filled[first])})
    return replace(contours, lines=pa.Table.from_pylist(rows))


def _choose_levels(terrain: TerrainModel, interval: ContourInterval | None, *, in_feet: bool | None) -> _Levels:
    z_m = float(metres_per_unit(terrain.crs)[2])
    # A CRS in feet decides which foot is meant.
    crs_in_feet = is_foot(z_m)
    in_feet = crs_in_feet if in_feet is None else in_feet
    unit, unit_m = ("ft", z_m if crs_in_feet else LENGTHS["ft"]) if in_feet else ("m", 1.0)
    lowest = float(terrain.height.min(where=terrain.mapped, initial=np.inf))
    highest = float(terrain.height.max(where=terrain.mapped, initial=-np.inf))
    low, high = lowest * z_m / unit_m, highest * z_m / unit_m
    some = (slice(None, None, 1 + math.isqrt(int(terrain.mapped.sum())) // TILE_CELLS),) * 2
    sigma = float(np.median(terrain.sigma_local_m[some][terrain.mapped[some]])) / unit_m
    finest = _SIGMAS_PER_INTERVAL * sigma
    usual = round_up(max(finest, (high - low) / _USUAL_LEVELS))
    step = usual if interval is None else interval.size
    if high - low > _MOST_LEVELS * step:
        raise UsageError(
            "E-EXPORT-12", "too many contours", found=f"{high - low:.1f} {unit} of relief in steps of {step:g} {unit}",
            expected=f"at most {_MOST_LEVELS} levels", hint=f"--interval {usual:g}{unit}",
        )  # fmt: skip
    if step < finest:
        say(
            f"warning: an interval of {step:g} {unit} is finer than the heights allow: the terrain is good to "
            f"{sigma:.2g} {unit} (one sigma), so lines show noise. Use --interval {round_up(finest):g}{unit} or more"
        )
    numbers = range(math.ceil(low / step), math.floor(high / step) + 1)
    return _Levels(step, unit, step * unit_m / z_m, numbers, lowest, highest)


def _trace_tile(
    terrain: TerrainModel, levels: _Levels, smoothing: float, tile: Grid
) -> list[tuple[int, shapely.LineString]]:
    """The lines of a tile with the numbers of their levels, in columns and rows of the whole grid."""
    grid = terrain.grid
    # Neighbouring tiles share a row or a column, so that their lines meet.
    own = grid.overlap(tile.window(0, 0, tile.rows + 1, tile.columns + 1))
    if min(own.shape) < 2:
        return []
    around = grid.overlap(own.padded(math.ceil(4.0 * smoothing) + 1))
    height = gaussian_filter(terrain.height[grid.slices(around)], smoothing, output=float, mode="nearest")
    rows, columns = grid.slices(own)
    tracer = contourpy.contour_generator(
        np.r_[columns], np.r_[rows], np.ma.array(height[around.slices(own)], mask=~terrain.mapped[rows, columns]),
        line_type="Separate",
    )  # fmt: skip
    return [
        (number, shapely.LineString(np.round(np.asarray(line), 6)))
        for number in levels.numbers
        for line in tracer.lines(number * levels.z_per_step)
    ]


def _join_level(
    terrain: TerrainModel, levels: _Levels, cell: float, number: int, pieces: list[shapely.LineString]
) -> Iterator[dict[str, object]]:
    grid, z = terrain.grid, round(number * levels.z_per_step, 9)
    interval_m = levels.z_per_step * metres_per_unit(terrain.crs)[2]
    for joined in shapely.get_parts(shapely.line_merge(shapely.MultiLineString(pieces), directed=True)):
        xy = (shapely.get_coordinates(joined) + 0.5) * (grid.cell, -grid.cell) + (grid.west, grid.north)
        if _is_noise(terrain, shapely.LineString(xy), z, levels.z_per_step, cell):
            continue
        unseen_m = np.zeros(len(xy)) if terrain.unseen_m is None else terrain.sample(terrain.unseen_m, xy)
        # A line is a guess where the ground may be half an interval higher.
        is_filled = _mark_stretches(xy, 2.0 * unseen_m > interval_m, _STRETCH_CELLS * cell)
        for first, last in pairwise([0, *np.flatnonzero(np.diff(is_filled[:-1])) + 1, len(xy) - 1]):
            part, line = xy[first : last + 1], shapely.LineString(xy[first : last + 1])
            sigmas_m = np.hypot(terrain.sample(terrain.sigma_m, part), unseen_m[first : last + 1])
            yield {
                "geometry": shapely.to_wkb(shapely.force_3d(line.simplify(_TOLERANCE * cell), z), flavor="iso"),
                "elevation": z,
                "label": f"{number * levels.step:.10g} {levels.unit}",
                "is_index": number % _INDEX_EVERY == 0,
                "is_filled": bool(is_filled[first]),
                "sigma_m": round(float(sigmas_m.mean()), 3),
                "filled_share": round(1.0 - float(terrain.sample(terrain.measured, part).mean()), 2),
            }


def _mark_stretches(xy: Floats, marked: Bools, least: float) -> Bools:
    """Which corners (n, 2) of a line lie in a stretch with many marked ones. Crumbs of lines would help nobody."""
    along = np.append(0.0, np.cumsum(np.hypot(*np.diff(xy, axis=0).T)))
    count = max(int(along[-1] / least), 1)
    stretch = np.minimum(along * count / along[-1], count - 1).astype(np.int64)
    return (np.bincount(stretch, marked) > _FILLED_SHARE * np.bincount(stretch))[stretch]


def _is_noise(terrain: TerrainModel, line: shapely.LineString, z: float, interval: float, cell: float) -> bool:
    """Whether a line is very short, or a small loop around ground that stays within half an interval of its height."""
    if not line.is_closed:
        return bool(line.length < np.clip(0.1 * max(terrain.grid.shape) * terrain.grid.cell / cell, *_SHORTEST) * cell)
    if not _SHORTEST[0] * cell < line.length < _LONGEST_NOISE * cell:
        return bool(line.length <= _SHORTEST[0] * cell)
    xy = np.stack(np.meshgrid(*Grid.covering(line.bounds, cell).centres()), axis=-1).reshape(-1, 2)
    inside = xy[shapely.contains_xy(shapely.Polygon(line), xy)]
    return not np.any(np.abs(terrain.sample(terrain.height, inside) - z) > 0.5 * interval)
