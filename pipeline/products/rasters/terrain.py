"""The terrain model: the measured ground, spanned under houses and trees, with its errors."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from pathlib import Path
from tempfile import TemporaryFile

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS
from scipy import ndimage

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.clipping import clip_tiles
from epitransfer.pipeline.products.rasters.coverage import SiteOutline
from epitransfer.pipeline.products.rasters.crops import measure_crops_m
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_cog
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid, round_up
from epitransfer.pipeline.products.rasters.gridding import fill_gaps, find_outline, gap_distance, resample
from epitransfer.pipeline.products.rasters.ground import GROUND_M, find_ground
from epitransfer.pipeline.products.rasters.surface import (
    MOST_HEIGHTS,
    SIGMA_BAND,
    Surface,
    cell_size,
    check_good_points,
    covered_tiles,
)
from epitransfer.pipeline.products.rasters.surface_overview import BAY_CELLS
from epitransfer.pipeline.quality.verdict import Judgement

# Cells below `_FINEST_M` show grass, not terrain. A small site still gets `_FEWEST_ACROSS` cells across.
_FINEST_M, _FEWEST_ACROSS = 0.5, 100
# Coarser cells cannot tell a hill from a house, so they get about one point each, not four.
_COARSE_M = 3.0
# A gap may be wider than any tile, so an overview of at most 2,000,000 cells is filled as a whole.
_OVERVIEW_CELLS = 2_000_000
_GROUND_TILE_CELLS = 640
# A tile is filled with 8 cells of the overview around it.
_MARGIN_CELLS = 8
# Squares of the ground with these edges are hidden and filled again, to measure the error of filling.
_HIDDEN_CELLS = (8, 32)
# Error of filling per distance: the least, and the one to assume if there is too little ground to measure it.
_LEAST_GROWTH, _UNKNOWN_GROWTH = 0.005, 0.1
# Ground with a local sigma up to this is bare.
_FIRM_M = 0.1
# A surveyed point this high above the terrain stands on something, even if the cell beside that is ground.
_ROOF_M = 2.0
_LAYERS = ("height", "sigma_local_m", "sigma_m", "measured", "mapped", "unseen_m")


@dataclass(frozen=True, slots=True)
class TerrainModel:
    """The bare ground on a grid. The layers (rows, columns) have values everywhere, but only `mapped` ones count."""

    grid: Grid
    crs: CRS
    height: Floats  # in the CRS
    sigma_local_m: Floats  # without what the whole map shares
    sigma_m: Floats  # with it
    measured: Bools  # cells with ground points; all others are filled
    mapped: Bools  # cells with any points, or between them
    unseen_m: Floats | None = None  # sigma of what may stand in the wide gaps of the surface

    @classmethod
    def load(cls, folder: Path, crs: CRS) -> TerrainModel:
        """What `save` wrote. Only the parts in use take memory."""
        layers = {file.stem: np.asarray(np.load(file, mmap_mode="r")) for file in folder.glob("*.npy")}
        grid = Grid(*layers["place"].tolist(), *layers["height"].shape)
        return cls(grid, crs, **{name: layers.get(name) for name in _LAYERS})  # type: ignore[arg-type]

    def save(self, folder: Path) -> None:
        """Writes one file for each layer."""
        np.save(folder / "place.npy", [self.grid.west, self.grid.north, self.grid.cell])
        for name in _LAYERS:
            if (layer := getattr(self, name)) is not None:
                np.save(folder / f"{name}.npy", layer)

    @property
    def measured_share(self) -> float:
        """The share of the map in which the ground was seen."""
        return float(self.measured.sum() / self.mapped.sum())

    def sample_heights(self) -> AnyArray:
        """(n,) some of the heights; measured ones, if there are any."""
        step = 1 + math.isqrt(self.height.size // _OVERVIEW_CELLS)
        heights, measured = self.height[::step, ::step], self.measured[::step, ::step]
        return heights[measured] if measured.any() else heights.ravel()

    def sample(self, layer: AnyArray, xy: Floats) -> AnyArray:
        """A layer at places (..., 2); numbers are interpolated."""
        return _sample(self.grid, layer, xy)

    def measure_errors(
        self, places: Mapping[str, Floats], cell: float | None, surface_errors_m: Mapping[str, float]
    ) -> dict[str, float]:
        """The height minus that of each named place (3,) on the ground, m, as a file with these cells has it.

        A place on a roof is left out. So is one on a lower thing that the surface has, where the terrain is spanned.
        """
        errors_m = {}
        unit_m = metres_per_unit(self.crs)[2]
        west, south, east, north = self.grid.box
        for name, place in places.items():
            x, y, z = place
            if not (west <= x <= east and south <= y <= north and self.sample(self.mapped, place[None]).item()):
                continue
            grid = Grid.covering((x, y, x, y), cell).padded(1) if cell else self.grid
            heights = self.sample(self.height, np.stack(np.meshgrid(*grid.centres()), -1)) if cell else self.height
            rise_m = (z - self.sample(self.height, place[None]).item()) * unit_m
            surface_rise_m = rise_m + surface_errors_m.get(name, -rise_m)
            is_spanned = not self.sample(self.measured, place[None]).item()
            if rise_m < _ROOF_M and not (is_spanned and min(rise_m, surface_rise_m) > GROUND_M):
                errors_m[name] = float((_sample(grid, heights, place[None]).item() - z) * unit_m)
        return errors_m

    def is_ground(self, table: pa.Table) -> Bools:
        """Which points of a table lie on the ground; those of the worst quality never do."""
        return self.ground_test(table)

    @property
    def ground_test(self) -> Callable[[pa.Table], Bools]:
        """`is_ground` for workers: without the layers that it does not need."""
        return partial(_is_ground, self.grid, self.height, GROUND_M / metres_per_unit(self.crs)[2])


def _sample(grid: Grid, layer: AnyArray, xy: Floats) -> AnyArray:
    at = np.array(grid.locate(xy)) - 0.5
    return ndimage.map_coordinates(layer, at, order=0 if layer.dtype == bool else 1, mode="nearest")


def _is_ground(grid: Grid, height: Floats, thickness: float, table: pa.Table) -> Bools:
    xyz = coordinates(table)
    is_near = np.abs(xyz[:, 2] - _sample(grid, height, xyz)) < thickness
    return np.asarray(is_near & (table.column("quality").to_numpy() < WORST_QUALITY))


def build_terrain(points: PointDataset, work: Work) -> TerrainModel:
    """Finds the ground tile by tile, and fills the gaps."""
    check_good_points(points)
    units, extent = metres_per_unit(points.crs), np.subtract(points.box[2:], points.box[:2])
    finest = min(_FINEST_M / units[0], extent.max() / _FEWEST_ACROSS)
    cell = cell_size(points, work=work)
    if cell * units[0] > _COARSE_M:
        cell /= 2.5
    grid = Grid.covering(points.box, round_up(max(cell, finest, 1.01 * np.sqrt(extent.prod() / MOST_HEIGHTS))))
    layers = zeros_on_disk((4, *grid.shape), np.float32)
    measured, mapped = zeros_on_disk((2, *grid.shape), np.bool_)
    # Tiles of one size, so that none holds up the others.
    tiles = covered_tiles(points, grid, math.ceil(max(grid.shape) / math.ceil(max(grid.shape) / _GROUND_TILE_CELLS)))
    for tile in work.map_each(partial(find_ground, points), tiles, "tiles of the ground"):
        place = grid.slices(tile.window)
        layers[:, *place], measured[place], mapped[place] = tile.layers, np.isfinite(tile.layers[0]), tile.has_points
    if not measured.any():
        raise EmptyResultError(
            "E-EXPORT-10", "the flight shows no ground", found=f"no patch of ground among {points.rows} points",
            hint="the surface can be exported: --product surface --to surface.tif",
        )  # fmt: skip
    overview = _Overview.from_ground(grid, layers, measured, mapped, float(units[0]))
    model = zeros_on_disk((3, *grid.shape), np.float32)
    for window in grid.tiles(TILE_CELLS):
        around = grid.overlap(window.padded(_MARGIN_CELLS * overview.factor))
        ground = np.where(measured[grid.slices(around)], layers[:3, *grid.slices(around)], np.nan)
        height_m, local_m, common_m = overview.fill(ground, around)[:, *around.slices(window)]
        model[:, *grid.slices(window)] = height_m / units[2], local_m, np.hypot(local_m, common_m)
        mapped[grid.slices(window)] |= resample(overview.mapped, overview.grid, window) > 0.5
    return TerrainModel(grid, points.crs, model[0], model[1], model[2], measured, mapped)


def add_unseen(terrain: TerrainModel, surface: Surface, work: Work) -> TerrainModel:
    """The model with the sigmas of the places where no photo has measured anything, not even a roof or a tree."""
    unseen_m = zeros_on_disk(terrain.grid.shape, np.float32)
    surface.prepare(work, shapely.box(*terrain.grid.box))
    for window in terrain.grid.tiles(TILE_CELLS):
        unseen_m[terrain.grid.slices(window)] = surface.read(window, work).sigma_gap_m
    return replace(terrain, unseen_m=unseen_m)


def cut_to_site(terrain: TerrainModel, site: SiteOutline) -> TerrainModel:
    """The model with the outline and the holes of the surface."""
    measured, mapped = zeros_on_disk((2, *terrain.grid.shape), np.bool_)
    for window in terrain.grid.tiles(TILE_CELLS):
        at = terrain.grid.slices(window)
        measured[at] = terrain.measured[at] & site.covers(window)
        mapped[at] = measured[at] | site.has_heights(window)
    return replace(terrain, measured=measured, mapped=mapped)


def zeros_on_disk(shape: tuple[int, ...], dtype: type) -> AnyArray:
    """Zeros in a file without a name, which lasts as long as the array. Only the parts in use take memory."""
    with TemporaryFile() as file:
        # Writing reports a full disk; a mapped file with holes would crash instead.
        line = bytes(shape[-1] * np.dtype(dtype).itemsize)
        file.writelines(line for _ in range(math.prod(shape[:-1])))
        file.flush()
        return np.asarray(np.memmap(file, dtype, "r+", shape=shape))


@dataclass(frozen=True, slots=True)
class _Overview:
    """The whole terrain without gaps, in cells that are `factor` times as wide."""

    grid: Grid
    factor: int
    layers: AnyArray  # (3, rows, columns) as the first three of a GroundTile
    doubt_m: AnyArray  # (rows, columns) sigma from gaps, thickets and crops
    growth_m: float  # sigma of a filled height per fine cell from measured ground
    mapped: Bools

    @classmethod
    def from_ground(cls, fine: Grid, ground: AnyArray, measured: Bools, has_points: Bools, unit_m: float) -> _Overview:
        factor = math.ceil(math.sqrt(fine.rows * fine.columns / _OVERVIEW_CELLS))
        grid = fine.with_cell(factor * fine.cell)
        sums, starts = np.zeros((6, *grid.shape)), np.arange(0, fine.columns, factor)
        for row in range(grid.rows):
            strip = slice(row * factor, (row + 1) * factor)
            values = [*np.where(measured[strip], ground[:, strip], 0.0), measured[strip], has_points[strip]]
            sums[:, row] = np.add.reduceat(np.sum(values, axis=1, dtype=np.float64), starts, axis=1)
        *totals, n_measured, n_with_points = sums
        means = np.array(totals) / np.where(n_measured > 0.0, n_measured, np.nan)
        height_m, noise_m, common_m, greenness = means.astype(np.float32)
        cell_m, (filled_m, distance) = grid.cell * unit_m, _fill_heights(height_m)
        growth_m = _error_growth(height_m, cell_m) * cell_m
        # Rough "ground" may be a thicket. The true ground may then lie as low as the smooth ground around suggests.
        firm = noise_m <= max(_FIRM_M, np.nanquantile(noise_m, 0.25))
        thicket_m = 0.5 * np.maximum(filled_m - _fill_heights(np.where(firm, filled_m, np.nan))[0], 0.0)
        layers = np.array([filled_m, fill_gaps(noise_m)[0], fill_gaps(common_m)[0]], np.float32)
        mapped = find_outline(n_with_points > 0.0, math.ceil(BAY_CELLS / factor))
        # The ground is either where it was seen, or below the crop.
        crop_m = math.sqrt(0.5) * measure_crops_m(height_m, greenness, cell_m)
        doubt_m = np.hypot(growth_m * distance, np.maximum(thicket_m, crop_m))
        return cls(grid, factor, layers, doubt_m, growth_m / factor, mapped)

    def fill(self, ground: AnyArray, window: Grid) -> AnyArray:
        """The layers (3, rows, columns) of a window without gaps. Away from measured ground, they are the overview."""
        distance, reach = gap_distance(np.isnan(ground[0])), 2 * (self.factor - 1)
        wide = np.array([resample(layer, self.grid, window) for layer in self.layers])
        layers = wide + [fill_gaps(detail)[0] for detail in np.where(distance > reach, 0.0, ground - wide)]
        doubt_m = np.maximum(resample(self.doubt_m, self.grid, window), self.growth_m * np.minimum(distance, reach))
        layers[1] = np.hypot(np.maximum(layers[1], 0.5 * wide[1]), doubt_m)
        return layers


def _fill_heights(height: Floats) -> tuple[Floats, Floats]:
    """As `fill_gaps`, but a hillside keeps its slope up to the edge of the map."""
    known = np.flatnonzero(np.isfinite(height))
    if not len(known):
        return fill_gaps(height)
    row, column = np.divmod(known[:: 1 + len(known) // 10_000], height.shape[1])
    design = np.column_stack([row - row.mean(), column - column.mean()])
    # Ground along a road says nothing about the slope across it.
    down, across = np.linalg.lstsq(design, height[row, column], rcond=0.1)[0].tolist()
    rows, columns = (np.arange(count, dtype=np.float32) for count in height.shape)
    plane = down * rows[:, None] + across * columns
    filled, distance = fill_gaps(height - plane)
    return filled + plane, distance


def _error_growth(height_m: Floats, cell_m: float) -> float:
    """One sigma of a filled height per distance from measured ground, by cross-validation on this map."""
    found, known = [], np.isfinite(height_m)
    for edge in _HIDDEN_CELLS:
        rows, columns = (np.arange(count) // edge % 2 for count in height_m.shape)
        growths = []
        for row, column in product((0, 1), repeat=2):
            hidden = (rows == row)[:, None] & (columns == column) & known
            filled, distance = _fill_heights(np.where(hidden, np.nan, height_m))
            # Near the edge of a gap, noise dominates.
            hidden &= (distance >= edge / 4) & np.isfinite(filled)
            growths.append(np.abs(filled - height_m)[hidden] / (distance[hidden] * cell_m))
        if len(growth := np.concatenate(growths)):
            # 90 % of normal errors are below 1.645 sigma.
            found.append(np.quantile(growth, 0.9) / 1.645)
    return max(float(max(found, default=_UNKNOWN_GROWTH)), _LEAST_GROWTH)


def write_terrain(
    terrain: TerrainModel,
    path: Path,
    grid: Grid,
    work: Work,
    verdict: Judgement | None = None,
    area: shapely.Geometry | None = None,
) -> None:
    """Writes height, its sigma, and whether a cell is filled, on any grid."""
    bands = (
        RasterBand("height", unit_symbols(terrain.crs)[1]),
        SIGMA_BAND,
        RasterBand("filled", "1 where no ground was seen"),
    )
    # Sending the model to workers would take longer than the work.
    tiles = work.map_each(partial(_terrain_tile, terrain), grid.tiles(TILE_CELLS), "tiles of the terrain", here=True)
    write_cog(path, terrain.crs, grid, bands, clip_tiles(tiles, area), verdict=verdict)


def _terrain_tile(terrain: TerrainModel, window: Grid) -> RasterTile:
    xy = np.stack(np.meshgrid(*window.centres()), axis=-1)
    height, sigma_m, measured, mapped = (
        terrain.sample(layer, xy) for layer in (terrain.height, terrain.sigma_m, terrain.measured, terrain.mapped)
    )
    return RasterTile(window, np.array([height, sigma_m, ~measured]), mapped)
