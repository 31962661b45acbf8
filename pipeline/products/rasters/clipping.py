"""Limits rasters to an area. Without an area, everything stays."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import TypeVar

import numpy as np
import shapely

from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.core.points.selection import empty_area_error
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_blocks import EncodedTile, RasterTile

_Tile = TypeVar("_Tile", RasterTile, EncodedTile)


def crop_grid(grid: Grid, area: shapely.Geometry | None) -> Grid:
    """The window of a grid around an area; raises an EmptyResultError if they do not overlap."""
    if area is None:
        return grid
    common = shapely.intersection(area, shapely.box(*grid.box))
    if not common.area:
        raise empty_area_error("the map ends before it")
    (bottom, top), (left, right) = grid.locate(np.reshape(common.bounds, (2, 2)))
    row, column = max(math.floor(top), 0), max(math.floor(left), 0)
    rows, columns = min(math.ceil(bottom), grid.rows) - row, min(math.ceil(right), grid.columns) - column
    return grid.window(row, column, rows, columns)


def touches(window: Grid, area: shapely.Geometry | None) -> bool:
    """Whether a part of a window is in an area."""
    return area is None or bool(area.intersects(shapely.box(*window.box)))


def cells_inside(grid: Grid, area: shapely.Geometry | None, *, touching: bool = False) -> Bools:
    """(rows, columns) the cells whose middle is in an area; with `touching`, any part."""
    if area is None:
        return np.ones(grid.shape, bool)
    import rasterio.features  # noqa: PLC0415 - slow to import

    place = rasterio.Affine(grid.cell, 0.0, grid.west, 0.0, -grid.cell, grid.north)
    return np.asarray(rasterio.features.geometry_mask([area], grid.shape, place, all_touched=touching, invert=True))


def clip_tile(tile: RasterTile, area: shapely.Geometry | None, *, touching: bool = False) -> RasterTile:
    """Empties the cells outside an area."""
    if area is None:
        return tile
    known = np.isfinite(tile.values[0]) if tile.valid is None else tile.valid
    valid = known & cells_inside(tile.window, area, touching=touching)
    # A mask alone would hand on the neighbour's plot to anyone who turns it off.
    return RasterTile(tile.window, np.where(valid, tile.values, np.nan if tile.values.dtype.kind == "f" else 0), valid)


def clip_tiles(
    tiles: Iterable[RasterTile], area: shapely.Geometry | None, *, touching: bool = False
) -> Iterator[RasterTile]:
    """`clip_tile` and `require_values`."""
    return require_values((clip_tile(tile, area, touching=touching) for tile in tiles), area)


def require_values(tiles: Iterable[_Tile], area: shapely.Geometry | None) -> Iterator[_Tile]:
    """The same tiles; raises an EmptyResultError at the end if an area has left no value in them."""
    is_empty = area is not None
    for tile in tiles:
        is_empty = is_empty and not tile.has_values
        yield tile
    if is_empty:
        raise empty_area_error("no cell with a value has its middle there")
