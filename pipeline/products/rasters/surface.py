"""The one surface of a site: heights with their errors, computed tile by tile and kept.

    surface = Surface.build(points, work, store)   # of a run: `epitransfer.stages.engine.surfaces.open_surface`
    surface.prepare(work, area)                    # optional: computes the missing tiles in parallel
    cells = surface.read(window)                   # any Grid, also in a worker; a Surface can be pickled

The raster, the orthophoto, the mesh, volumes and the report read it.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.selection import WORST_QUALITY, map_tables
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.array_store import ArrayStore
from epitransfer.pipeline.products.rasters.clipping import cells_inside, clip_tile, crop_grid, require_values, touches
from epitransfer.pipeline.products.rasters.coverage import Coverage, SiteOutline, count_coverage
from epitransfer.pipeline.products.rasters.free_space import Eyes
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_blocks, write_cog
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid, Relief, check_size
from epitransfer.pipeline.products.rasters.gridding import (
    REACH_CELLS,
    STEP_CELLS,
    Layer,
    PointCells,
    choose_surface_quality,
    fill_surface,
    find_wide_gaps,
    resample,
)
from epitransfer.pipeline.products.rasters.surface_overview import SurfaceOverview, build_overview
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout, EncodedTile
from epitransfer.pipeline.products.rasters.unseen import DepthMap
from epitransfer.pipeline.products.rasters.walls import WALL_MARGIN_CELLS, straighten_walls
from epitransfer.pipeline.quality.verdict import Judgement

# Points in a usual cell; edges of cells are one of these times a power of ten.
_POINTS_PER_CELL, _EDGES = 4.0, (1.0, 2.0, 5.0)
MOST_HEIGHTS = 1_000_000_000
"""The most cells of a surface or terrain model."""
SIGMA_BAND = RasterBand("sigma_height", "m, one sigma, including common errors of the map")
# Below a quarter, the outline keeps the corners of the coarse cells, and so every point.
_LEAST_INSIDE = 0.24
# In cells up to 3 distances between the points, noise is filtered and walls are straightened.
_WALL_SPACINGS = 3.0
_RECENT_TILES = 4


def check_good_points(points: PointDataset) -> None:
    """Refuses a map whose points all have the worst quality."""
    if not any(table.column("quality").to_numpy().min() < WORST_QUALITY for table in points.within(None, ())):
        raise EmptyResultError(
            "E-EXPORT-07", "the surface model would have no height", where=str(points.files[0].parent),
            found=f"all {points.rows} points have quality {WORST_QUALITY}, the worst",
            expected="points of better quality, which need more overlap between the photos",
            hint="the points themselves can be exported: epitransfer export RUN --to points.laz",
        )  # fmt: skip


def cell_size(points: PointDataset, per_cell: float = _POINTS_PER_CELL, work: Work | None = None) -> float:
    """The edge of cells that contain a few points each, in the unit of the CRS: 1, 2 or 5 times a power of ten."""
    # Blocks with about 50 points if the points filled the whole box.
    box_m2 = np.prod(np.maximum(np.subtract(points.bounds[3:5], points.bounds[:2]), 0.1))
    blocks = Grid.covering(points.box, float(np.sqrt(50.0 * box_m2 / points.rows))).padded(1)
    covered = np.zeros(blocks.rows * blocks.columns, bool)
    for numbers in map_tables(partial(_find_blocks, blocks), points, (), work):
        covered[numbers] = True
    wanted = float(np.sqrt(per_cell * covered.sum() / points.rows)) * blocks.cell
    power = 10.0 ** np.floor(np.log10(wanted))
    return float(min((edge * power for edge in (*_EDGES, 10.0)), key=lambda edge: abs(np.log(edge / wanted))))


def _find_blocks(blocks: Grid, table: pa.Table) -> Ints:
    numbers = blocks.cell_numbers(np.array([table.column(axis).to_numpy() for axis in "xy"]).T)[0]
    return numbers[np.diff(numbers, prepend=-1) != 0]


def covered_tiles(points: PointDataset, grid: Grid, size: int = TILE_CELLS) -> list[Grid]:
    """The tiles of a grid that may contain points."""
    return [tile for tile in grid.tiles(size) if points.files_within(tile.padded(1).box)]


def identify_points(points: PointDataset) -> str:
    """Tells apart the sparse and the dense points of a run, their CRSs and their qualities."""
    return digest_json([points.is_dense, points.rows, points.bounds, points.crs.to_wkt()])[:16]


@dataclass(frozen=True, slots=True)
class SurfaceCells:
    """A window of the surface. The arrays are (rows, columns), and have a value everywhere."""

    height_m: Singles  # z of the CRS, times its unit
    sigma_m: Singles  # of the height, with what the whole map shares
    sigma_local_m: Singles  # without that
    sigma_gap_m: Singles  # the part of it that a wide gap adds; 0 between neighbouring points
    count: Singles  # of the points
    within: Singles  # 1 inside the outline of the site, or else of the points; beyond it, heights are only continued
    crown: Singles | None = None  # 1 where the height is that of an estimated crown

    @property
    def is_measured(self) -> Bools:
        """The cells with points."""
        return self.count > 0.0

    @property
    def is_known(self) -> Bools:
        """The cells that are measured or filled. All others are missing."""
        return self.within > 0.5


@dataclass(frozen=True, slots=True)
class Surface:
    """The surface through all points of a map."""

    points: PointDataset
    spacing: float  # usual distance between the points, in the unit of the CRS; the default cell
    grid: Grid
    overview: SurfaceOverview
    store: ArrayStore
    maps: Sequence[DepthMap]
    recent: dict[str, Singles] | None = None  # give it an empty one before many small reads
    site: SiteOutline | None = None  # None if the photos look down on no ground, or are unknown

    @classmethod
    def build(
        cls,
        points: PointDataset,
        work: Work,
        store: ArrayStore | None = None,
        maps: Sequence[DepthMap] = (),
        eyes: Eyes | None = None,
    ) -> Surface:
        """The surface in its default cells; computes only what `store` lacks. By default, it lasts as long as `work`.

        `maps` are the depth maps of dense points, in their CRS. Sparse points have `eyes` instead.
        """
        store = store or ArrayStore((work.scratch / f"surface-{uuid.uuid4().hex}",))
        maps = [replace(one, store=store) for one in maps]
        if (stored := store.load("spacing")) is None:
            stored = store.save("spacing", np.array([cell_size(points, 1.0, work)], np.float32))
        spacing = float(f"{stored[0]:.1g}")
        coarse = SurfaceOverview.plan_grid(points, spacing)
        if (layers := store.load("overview")) is None:
            layers = store.save("overview", build_overview(points, coarse, maps, eyes or {}, work))
        return cls(points, spacing, Grid.covering(points.box, spacing), SurfaceOverview(coarse, *layers), store, maps)

    def with_cell(self, cell: float | None) -> Surface:
        """The same surface in other cells, in the unit of the CRS."""
        return replace(self, grid=Grid.covering(self.points.box, cell or self.spacing))

    def measure_errors(self, places: Mapping[str, Floats]) -> dict[str, float]:
        """The height minus that of each named place (3,) in the CRS, m; only where the surface has a height."""
        surface = replace(self, recent={})
        cell = self.grid.cell
        unit_m = metres_per_unit(self.points.crs)[2]
        errors_m = {}
        for name, (x, y, z) in places.items():
            window = Grid(x - cell / 2.0, y + cell / 2.0, cell, 1, 1)
            if not surface.read(Grid.covering(window.box, cell)).is_known.all():
                # At its edge, a file has only the cell itself.
                window = Grid.covering((x, y, x, y), cell)
            cells = surface.read(window)
            if cells.is_known.item():
                errors_m[name] = float(cells.height_m.item() - z * unit_m)
        return errors_m

    def with_site(self, site: SiteOutline) -> Surface:
        """The surface in a site. If that knows the holes of the surface, the surface ends at its outline."""
        if site.holes is None:
            return replace(self, site=site)
        inside = site.covers(self.overview.grid).astype(np.float32)
        return replace(self, site=site, overview=replace(self.overview, inside=inside))

    @property
    def relief(self) -> Relief:
        """The heights of the overview, without spikes."""
        height = self.overview.height_m / np.float32(metres_per_unit(self.points.crs)[0])
        return Relief(self.overview.grid, np.asarray(cv2.medianBlur(height, 3), np.float32))

    def list_crown_places(self, area: shapely.Geometry | None) -> Floats:
        """(n, 3) in the CRS: the top of each coarse cell that is a crown, in an area."""
        grid = self.overview.grid
        crown_m = self.overview.read_crowns(grid)[0]
        rows, columns = np.nonzero(np.isfinite(crown_m) & cells_inside(grid, area))
        x, y = grid.centres()
        return np.column_stack([x[columns], y[rows], crown_m[rows, columns] / metres_per_unit(self.points.crs)[2]])

    def prepare(self, work: Work, area: shapely.Geometry | None = None) -> None:
        """Computes the tiles that are not kept yet, or those of them in an area."""
        tiles = self.list_tiles(crop_grid(self.grid, area))
        missing = [tile for tile in tiles if touches(tile, area) and not self.store.has(self._name(tile))]
        if missing:
            list(work.map_each(self._keep, missing, "tiles of the surface"))

    def list_tiles(self, window: Grid) -> list[Grid]:
        """The tiles that have known cells and overlap a window of the grid."""
        rows, columns = self.grid.slices(self.grid.overlap(window))
        tiles = (
            self.grid.overlap(self.grid.window(row, column, TILE_CELLS, TILE_CELLS))
            for row in range(rows.start - rows.start % TILE_CELLS, rows.stop, TILE_CELLS)
            for column in range(columns.start - columns.start % TILE_CELLS, columns.stop, TILE_CELLS)
        )
        return [tile for tile in tiles if min(window.overlap(tile).shape) and self.overview.touches(tile)]

    def read(self, window: Grid, work: Work | None = None) -> SurfaceCells:
        """The cells of any grid. If they are not those of the surface, the heights are interpolated.

        With `work`, the workers share a window that covers many tiles.
        """
        rows, columns = self.grid.slices(window)
        own = self.grid.window(rows.start, columns.start, *window.shape)
        if np.abs(np.subtract(own.box, window.box)).max() < 1e-3 * own.cell:
            return SurfaceCells(*self._read(own))
        around = Grid.covering(window.box, own.cell).padded(1)
        if max(around.shape) > 2 * TILE_CELLS and max(window.shape) > 1:
            return self._read_in_parts(window, work or Work())
        height_m, *others = self._read(around)
        smooth_m, sharp_m = (resample(height_m, around, window, nearest=nearest) for nearest in (False, True))
        # Walls stay upright.
        is_slope = np.abs(smooth_m - sharp_m) < own.cell * metres_per_unit(self.points.crs)[0]
        layers = (resample(layer, around, window, nearest=True) for layer in others)
        return SurfaceCells(np.where(is_slope, smooth_m, sharp_m), *layers)

    def read_coverage(self, window: Grid) -> tuple[Bools, Bools]:
        """The measured cells of any grid, and the known ones."""
        cells = self.read(window)
        return cells.is_measured, cells.is_known

    @property
    def site_test(self) -> Callable[[Grid], Bools] | None:
        """Tells which cells of a grid belong to the site, if that is known."""
        return self.site.covers if self.site else None

    def count_coverage(self, area: shapely.Geometry | None, work: Work | None = None) -> Coverage:
        """The measured, filled and missing cells of the site, or of its part in an area."""
        return count_coverage(crop_grid(self.grid, area), self.read_coverage, self.site_test, area, work)

    def measure_cover(self, area: shapely.Geometry | None) -> float:
        """The share of the known cells of an area that lie in no wide gap."""
        counts = np.zeros(2)
        for tile in (tile for tile in self.list_tiles(crop_grid(self.grid, area)) if touches(tile, area)):
            cells = self.read(tile)
            is_known = cells.is_known & cells_inside(tile, area)
            counts += np.count_nonzero(is_known & (cells.sigma_gap_m == 0.0)), np.count_nonzero(is_known)
        return float(counts[0] / max(counts[1], 1.0))

    def _read_in_parts(self, window: Grid, work: Work) -> SurfaceCells:
        """A coarse window may cover more cells than fit into memory."""
        parts = list(window.tiles(max(int(TILE_CELLS * self.grid.cell / window.cell), 1)))
        layers = np.empty((len(fields(SurfaceCells)), *window.shape), np.float32)
        for part, cells in zip(parts, work.map_each(replace(self, recent={}).read, parts, "surface"), strict=True):
            layers[:, *window.slices(part)] = [getattr(cells, field.name) for field in fields(cells)]
        return SurfaceCells(*layers)

    def _read(self, window: Grid) -> Singles:
        wide, tiles = self.overview, self.list_tiles(window)
        layers = np.zeros((len(fields(SurfaceCells)), *window.shape), np.float32)
        if sum(np.prod(window.overlap(tile).shape) for tile in tiles) < np.prod(window.shape):
            height_m, local_m, common_m = (
                resample(one, wide.grid, window) for one in (wide.height_m, wide.sigma_local_m, wide.sigma_common_m)
            )
            layers[:4] = height_m, np.sqrt(local_m**2 + common_m**2), local_m, local_m
        for tile in tiles:
            part = window.overlap(tile)
            layers[:, *window.slices(part)] = self._load(tile)[:, *tile.slices(part)]
        return layers

    def _name(self, tile: Grid) -> str:
        return "{!r}_{}_{}".format(float(tile.cell), *(part.start for part in self.grid.slices(tile)))

    def _load(self, tile: Grid) -> Singles:
        name, recent = self._name(tile), {} if self.recent is None else self.recent
        if name not in recent:
            kept = self.store.load(name)
            recent[name] = self.store.save(name, _compute_tile(self, tile)) if kept is None else kept
            for old in list(recent)[:-_RECENT_TILES]:
                del recent[old]
        return recent[name]

    def _keep(self, tile: Grid) -> None:
        self._load(tile)


def _compute_tile(surface: Surface, window: Grid) -> Singles:
    """The layers of `SurfaceCells`."""
    points, spacing, coarse = surface.points, surface.spacing, surface.overview
    grid, units = window.padded(REACH_CELLS + WALL_MARGIN_CELLS), metres_per_unit(points.crs)
    # The distance between the points separates walls from slopes, however small the cells are.
    cell_m = float(max(grid.cell, spacing) * units[0])
    cells = PointCells.from_points(
        points, grid, Layer.HIGHEST, 0.5 * STEP_CELLS * cell_m, choose_surface_quality(points)
    )
    wide_m, wide_sigma_m, common_m, floor_m, inside = (
        resample(layer, coarse.grid, grid)
        for layer in (coarse.height_m, coarse.sigma_local_m, coarse.sigma_common_m, coarse.floor_m, coarse.inside)
    )
    crown_m, sigma_crown_m = coarse.read_crowns(grid)
    # Points below a crown are not its surface.
    measured = cells.height_m > np.fmax(floor_m, crown_m - sigma_crown_m)
    is_gap = find_wide_gaps(measured, spacing / grid.cell)
    guess_m, ray_m = (resample(layer, coarse.grid, grid, nearest=True) for layer in (coarse.guess_m, coarse.ray_m))
    is_crown = is_gap & np.isfinite(crown_m)
    guess_m = np.where(is_gap, np.fmax(guess_m, crown_m), np.nan)
    known_m = np.where(measured, cells.height_m.astype(np.float32), guess_m)
    rough_m, added_m = fill_surface(known_m, cell_m, wide_m, grid.cell * units[0])
    height_m = rough_m
    # Sparse points, or large cells, are too coarse to show where a wall runs.
    if points.is_dense and grid.cell < _WALL_SPACINGS * spacing:
        height_m = straighten_walls(np.asarray(cv2.medianBlur(rough_m, 3), np.float32), cell_m)
        height_m = np.where(is_crown, rough_m, height_m)
    # Unseen is not flat: anything may stand in a gap, up to the lowest ray. That lies within two sigma.
    added_m = np.where(is_crown, sigma_crown_m, np.fmax(added_m, is_gap * np.abs(ray_m - height_m) / 2.0))
    own_m, common_m = (
        np.where(measured, one.astype(np.float32), wide)
        for one, wide in ((cells.sigma_local_m, wide_sigma_m), (cells.sigma_common_m, common_m))
    )
    # The overview has the sigma of a crown too.
    own_m[is_crown] = 0.0
    # A wall may stand one cell farther in or out.
    rise_m = cv2.morphologyEx(height_m, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8))
    wall_m = np.maximum(rise_m * (rise_m > STEP_CELLS * cell_m), np.abs(height_m - rough_m)) / 2.0
    local_m, within = np.sqrt(own_m**2 + added_m**2 + wall_m**2), measured | (inside > _LEAST_INSIDE)
    if surface.site and surface.site.holes is not None:
        within = surface.site.has_heights(grid) | (measured & surface.site.covers(grid))
    layers = height_m, np.sqrt(local_m**2 + common_m**2), local_m, added_m * is_gap, cells.count * measured, within
    return np.array([layer[grid.slices(window)] for layer in (*layers, is_crown)], np.float32)


def write_surface(
    points: PointDataset | Surface,
    path: Path,
    cell: float | None = None,
    work: Work | None = None,
    verdict: Judgement | None = None,
    area: shapely.Geometry | None = None,
) -> Grid:
    """Writes the surface model: height, its sigma, and the number of points, which is 0 in filled cells."""
    work = work or Work()
    surface = (points if isinstance(points, Surface) else Surface.build(points, work)).with_cell(cell)
    points, area = surface.points, area or surface.points.area
    check_good_points(points)
    grid, units = crop_grid(surface.grid, area), metres_per_unit(points.crs)
    check_size(grid, points.crs, MOST_HEIGHTS)
    if grid.cell < surface.spacing / 2.0:
        say(
            "warning: most cells are filled, because they are smaller than the distance between the points; "
            f"--cell {surface.spacing * units[0]:.2g} suits these points"
        )
    surface.prepare(work, area)

    bands = (RasterBand("height", unit_symbols(points.crs)[1]), SIGMA_BAND, RasterBand("points", "1"))
    layout = BlockLayout(grid, len(bands))
    windows = [tile for tile in grid.tiles(TILE_CELLS) if touches(tile, area) and surface.list_tiles(tile)]
    tiles = work.map_each(partial(_encode_tile, surface, layout, area), windows, "tiles")
    write_blocks(path, points.crs, layout, bands, require_values(tiles, area), verdict=verdict)
    return grid


def _encode_tile(surface: Surface, layout: BlockLayout, area: shapely.Geometry | None, window: Grid) -> EncodedTile:
    cells, unit_m = surface.read(window), metres_per_unit(surface.points.crs)[2]
    values = cv2.merge([(cells.height_m / unit_m).astype(np.float32), cells.sigma_m, cells.count])
    return layout.encode(clip_tile(RasterTile(window, np.moveaxis(values, 2, 0), cells.is_known), area))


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
    write_cog(path, crs, grid, [RasterBand(name, unit) for name, unit, _ in bands], tiles, verdict=verdict)
