"""Writes the heights above ground (normalised DSM) and the classes as GeoTIFFs."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import numpy as np
import shapely

from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.points.class_codes import NO_CLASS
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.pipeline.products.classes.features import read_layer
from epitransfer.pipeline.products.rasters.clipping import clip_tile, clip_tiles, require_values, touches
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, RasterTile, write_blocks, write_cog
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import TerrainModel
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout, EncodedTile
from epitransfer.pipeline.quality.verdict import Judgement


def read_heights(surface: Surface, terrain: TerrainModel, window: Grid) -> RasterTile:
    """On any grid: the height above ground in the unit of the CRS, its sigma in m, and 1 where it is not measured.

    What the whole map shares cancels, so the sigma is that of the two local errors.
    """
    cells = surface.read(window)
    ground, sigma_ground_m = (read_layer(terrain.grid, one, window) for one in (terrain.height, terrain.sigma_local_m))
    height = cells.height_m / np.float32(metres_per_unit(terrain.crs)[2]) - ground
    sigma_m = np.hypot(cells.sigma_local_m, sigma_ground_m)
    return RasterTile(window, np.array([height, sigma_m, ~cells.is_measured], np.float32), cells.is_known)


def write_heights(
    surface: Surface,
    terrain_folder: Path,
    path: Path,
    grid: Grid,
    work: Work,
    verdict: Judgement | None = None,
    area: shapely.Geometry | None = None,
) -> None:
    """Writes the three bands of `read_heights` on a window of the surface's grid."""
    crs = surface.points.crs
    bands = (
        RasterBand("height_above_ground", unit_symbols(crs)[1]),
        RasterBand("sigma_height", "m, one sigma"),
        RasterBand("filled", "1 where the surface has no point"),
    )
    layout = BlockLayout(grid, len(bands))
    surface.prepare(work, area)
    windows = [tile for tile in grid.tiles(TILE_CELLS) if touches(tile, area) and surface.list_tiles(tile)]
    tiles = work.map_each(partial(_encode_heights, surface, terrain_folder, layout, area), windows, "tiles")
    write_blocks(path, crs, layout, bands, require_values(tiles, area), verdict=verdict)


def _encode_heights(
    surface: Surface, terrain_folder: Path, layout: BlockLayout, area: shapely.Geometry | None, window: Grid
) -> EncodedTile:
    terrain = TerrainModel.load(terrain_folder, surface.points.crs)
    return layout.encode(clip_tile(read_heights(surface, terrain, window), area))


def write_classes(
    classes: ClassMap, path: Path, grid: Grid, verdict: Judgement | None = None, area: shapely.Geometry | None = None
) -> None:
    """Writes the class of each cell of any grid."""
    tiles = (_read_classes(classes, window) for window in grid.tiles(TILE_CELLS))
    # The mean of two classes is no class.
    overviews = {"overviews": "ignore_existing", "overview_resampling": "mode", "predictor": "no"}
    bands = (RasterBand("classification", "ASPRS code"),)
    write_cog(
        path, classes.crs, grid, bands, clip_tiles(tiles, area), dtype="uint8", options=overviews, verdict=verdict
    )


def _read_classes(classes: ClassMap, window: Grid) -> RasterTile:
    values = classes.read(window)
    return RasterTile(window, values[None], values != NO_CLASS)
