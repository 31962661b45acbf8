"""The surface model: a grid of heights with their errors, window by window."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import cv2
import numpy as np
from pyproj import CRS

from pipeline.engine.errors import EmptyResultError
from pipeline.engine.progress import say
from pipeline.engine.verdict import Judgement
from pipeline.engine.work import Work
from pipeline.geodesy.units import metres_per_unit, unit_symbols
from pipeline.geometry.arrays import Floats, Singles
from pipeline.points.geoparquet import PointDataset, coordinates
from pipeline.points.selection import WORST_QUALITY
from pipeline.rasters.clipping import clip_tiles, crop_grid
from pipeline.rasters.geotiff import Band, RasterTile, write_cog
from pipeline.rasters.grid import Grid, check_size
from pipeline.rasters.gridding import (
    REACH_CELLS,
    STEP_CELLS,
    Layer,
    PointCells,
    fill_gaps,
    fill_surface,
    find_outline,
    resample,
)
from pipeline.rasters.walls import WALL_MARGIN_CELLS, straighten_walls
from pipeline.rasters.water import find_water_floor

# Points in a usual cell; edges of cells are one of these times a power of ten.
_POINTS_PER_CELL, _EDGES = 4.0, (1.0, 2.0, 5.0)
TILE_CELLS = 1024
MOST_HEIGHTS = 1_000_000_000
"""The most cells of a surface or terrain model."""
SIGMA_BAND = Band("sigma_height", "m, one sigma, including common errors of the map")
# Wide gaps and the outline come from one coarse grid: its cells in distances between points, and their largest number.
_COARSE_CELLS, _MOST_COARSE_CELLS = 2.0, 2_000_000
# Bays of the map with up to this radius belong to it, in coarse cells.
_BAY_CELLS = 8
# Below a quarter, the outline keeps the corners of the coarse cells, and so every point.
_LEAST_INSIDE = 0.24
# In cells up to 3 distances between the points, noise is filtered and walls are straightened.
_WALL_SPACINGS = 3.0
# Below any point; infinity cannot be interpolated.
_NO_FLOOR_M = -1e9


def check_good_points(points: PointDataset) -> None:
    """Refuses a map whose points all have the worst quality."""
    if not any(table.column("quality").to_numpy().min() < WORST_QUALITY for table in points.within(None, ())):
        raise EmptyResultError(
            "E-EXPORT-07", "the surface model would have no height", where=str(points.files[0].parent),
            found=f"all {points.rows} points have quality {WORST_QUALITY}, the worst",
            expected="points of better quality, which need more overlap between the photos",
            hint="the points themselves can be exported: epitransfer export RUN --to points.laz",
        )  # fmt: skip


def cell_size(points: PointDataset, per_cell: float = _POINTS_PER_CELL) -> float:
    """The edge of cells that contain a few points each, in the unit of the CRS: 1, 2 or 5 times a power of ten."""
    # Blocks with about 50 points if the points filled the whole box.
    box_m2 = np.prod(np.maximum(np.subtract(points.bounds[3:5], points.bounds[:2]), 0.1))
    blocks = Grid.covering(points.box, float(np.sqrt(50.0 * box_m2 / points.rows))).padded(1)
    covered = np.zeros(blocks.rows * blocks.columns, bool)
    for table in points.within(None, ()):
        covered[blocks.cell_numbers(coordinates(table))[0]] = True
    wanted = float(np.sqrt(per_cell * covered.sum() / points.rows)) * blocks.cell
    power = 10.0 ** np.floor(np.log10(wanted))
    return float(min((edge * power for edge in (*_EDGES, 10.0)), key=lambda edge: abs(np.log(edge / wanted))))


def covered_tiles(points: PointDataset, grid: Grid, size: int = TILE_CELLS) -> list[Grid]:
    """The tiles of a grid that may contain points."""
    return [tile for tile in grid.tiles(size) if points.files_within(tile.padded(1).box)]


def write_surface(
    points: PointDataset,
    path: Path,
    cell: float | None = None,
    work: Work | None = None,
    verdict: Judgement | None = None,
) -> Grid:
    """Writes the surface model: height, its sigma, and the number of points, which is 0 in filled cells."""
    check_good_points(points)
    work, usual = work or Work(), cell_size(points, 1.0)
    grid = crop_grid(Grid.covering(points.box, cell or usual), points.area)
    check_size(grid, points.crs, MOST_HEIGHTS)
    if grid.cell < usual / 2.0:
        say(
            "warning: most cells are filled, because they are smaller than the distance between the points; "
            f"--cell {usual * metres_per_unit(points.crs)[0]:.2g} suits these points"
        )
    bands = (Band("height", unit_symbols(points.crs)[1]), SIGMA_BAND, Band("points", "1"))
    coarse = _CoarseSurface.from_points(points, max(grid.cell, _COARSE_CELLS * usual), work)
    windows = [tile for tile in grid.tiles(TILE_CELLS) if coarse.touches(tile)]
    tiles = work.map_each(partial(_surface_tile, points, coarse, usual), windows, "tiles of the surface")
    write_cog(path, points.crs, grid, bands, clip_tiles(tiles, points.area), verdict=verdict)
    return grid


@dataclass(frozen=True, slots=True)
class _CoarseSurface:
    """The whole map, without gaps; all arrays are (rows, columns)."""

    grid: Grid
    height_m: Singles
    sigma_local_m: Singles
    sigma_common_m: Singles
    floor_m: Singles  # points below it are reflections
    inside: Singles  # 1 within the outline, else 0

    @classmethod
    def from_points(cls, points: PointDataset, cell: float, work: Work) -> _CoarseSurface:
        area = np.prod(np.subtract(points.box[2:], points.box[:2]))
        grid = Grid.covering(points.box, max(cell, float(np.sqrt(area / _MOST_COARSE_CELLS))))
        layers = np.full((3, *grid.shape), np.nan, np.float32)
        tiles = covered_tiles(points, grid, TILE_CELLS // 4)
        found = work.map_each(partial(_lowest_layers, points), tiles, "outline of the surface")
        for tile, values in zip(tiles, found, strict=True):
            layers[:, *grid.slices(tile)] = values
        cell_m = grid.cell * metres_per_unit(points.crs)[0]
        floor_m = np.maximum(find_water_floor(layers[0], cell_m, is_dense=points.is_dense), _NO_FLOOR_M)
        height_m, added_m = fill_surface(np.where(layers[0] > floor_m, layers[0], np.nan), cell_m)
        local_m, common_m = (fill_gaps(layer)[0].astype(np.float32) for layer in layers[1:])
        inside = find_outline(np.isfinite(layers[0]), _BAY_CELLS).astype(np.float32)
        return cls(grid, height_m, np.hypot(local_m, added_m), common_m, floor_m, inside)

    def touches(self, window: Grid) -> bool:
        part = self.grid.overlap(Grid.covering(window.box, self.grid.cell).padded(1))
        return bool(self.inside[self.grid.slices(part)].any())


def _lowest_layers(points: PointDataset, grid: Grid) -> Floats:
    cells = PointCells.from_points(points, grid, Layer.LOWEST, grid.cell * metres_per_unit(points.crs)[0])
    return np.array([cells.height_m, cells.point_sigma_m, cells.sigma_common_m])


def _surface_tile(points: PointDataset, coarse: _CoarseSurface, spacing: float, window: Grid) -> RasterTile:
    grid, units = window.padded(REACH_CELLS + WALL_MARGIN_CELLS), metres_per_unit(points.crs)
    # The distance between the points separates walls from slopes, however small the cells are.
    cell_m = max(grid.cell, spacing) * units[0]
    cells = PointCells.from_points(points, grid, Layer.HIGHEST, 0.5 * STEP_CELLS * cell_m)
    wide_m, wide_sigma_m, common_m, floor_m, inside = (
        resample(layer, coarse.grid, grid)
        for layer in (coarse.height_m, coarse.sigma_local_m, coarse.sigma_common_m, coarse.floor_m, coarse.inside)
    )
    measured = cells.height_m > floor_m
    rough_m, added_m = fill_surface(np.where(measured, cells.height_m, np.nan), cell_m, wide_m)
    height_m = rough_m
    # Sparse points, or large cells, are too coarse to show where a wall runs.
    if points.is_dense and grid.cell < _WALL_SPACINGS * spacing:
        height_m = straighten_walls(np.asarray(cv2.medianBlur(rough_m, 3), np.float32), cell_m)
    own_m = np.where(measured, np.hypot(cells.sigma_local_m, cells.sigma_common_m), np.hypot(wide_sigma_m, common_m))
    # A wall may stand one cell farther in or out.
    rise_m = cv2.morphologyEx(height_m, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8))
    wall_m = np.maximum(rise_m * (rise_m > STEP_CELLS * cell_m), np.abs(height_m - rough_m)) / 2.0
    sigma_m = np.sqrt(own_m**2 + added_m**2 + wall_m**2)
    values = np.array([height_m / units[2], sigma_m, cells.count * measured], np.float32)
    at = grid.slices(window)
    return RasterTile(window, values[:, *at], inside[at] > _LEAST_INSIDE)


def write_grid(
    path: Path,
    crs: CRS,
    place: tuple[float, float, float],
    bands: Sequence[tuple[str, str, Floats]],
    verdict: Judgement | None = None,
) -> None:
    """Writes layers (name, unit, values) as a cloud-optimised GeoTIFF; `place` is west, north and size of cells."""
    grid = Grid(*place, *bands[0][2].shape)
    tiles = (
        RasterTile(tile, np.array([layer[grid.slices(tile)] for _, _, layer in bands]))
        for tile in grid.tiles(TILE_CELLS)
    )
    write_cog(path, crs, grid, [Band(name, unit) for name, unit, _ in bands], tiles, verdict=verdict)
