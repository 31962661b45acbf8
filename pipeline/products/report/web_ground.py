"""The layers of the web map that stand on the ground: the terrain, the heights above it, and the classes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import numpy as np

from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats
from epitransfer.pipeline.core.points.class_codes import NO_CLASS, PointClass
from epitransfer.pipeline.products.classes.class_map import ClassMap
from epitransfer.pipeline.products.classes.rasters import read_heights
from epitransfer.pipeline.products.measuring.areas import clip_terrain
from epitransfer.pipeline.products.rasters.clipping import cells_inside, crop_grid
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.report.map_layers import FILLED_GREY, MapLayer, shade_relief
from epitransfer.pipeline.products.report.web_layers import Entry, Painter, WebLayers, describe_legend, make_painter

# Along a cell of the terrain or of the classes. These are large, and would end in steps at the edge of an area.
_PIXELS_PER_CELL = 2
_SAMPLE_CELLS = 256  # along a side, for a legend
_GREY = "Grey was not seen."
_PALE = 210  # the grey that is mixed into ground that was not seen
# From the ground to the highest things, in shares of the legend.
_HEIGHT_COLOURS = ((0.0, "#ece7dc"), (0.1, "#f5d76e"), (0.35, "#f08a3c"), (0.7, "#b02e68"), (1.0, "#3b1370"))
# The legend reaches this share of the heights; but at least so many metres, or a bare site would show its noise.
_TOP_SHARE, _LEAST_TOP_M = 0.998, 2.0


def write_ground_layers(surface: Surface, classes: ClassMap, web: WebLayers) -> list[Entry]:
    """The three layers, with their values for clicks."""
    surface = replace(surface, recent={})
    codes, top_m = _survey_classes(classes, web)
    return [
        _write_terrain(classes, web),
        _write_heights(surface, classes, top_m, web),
        _write_classes(surface, classes, codes, web),
    ]


def _survey_classes(classes: ClassMap, web: WebLayers) -> tuple[list[PointClass], float]:
    """The classes that occur in the area, and the height above ground at which its legend ends."""
    codes: set[int] = set()
    top_m = _LEAST_TOP_M
    for tile in crop_grid(classes.grid, web.area).tiles(TILE_CELLS):
        found = classes.read(tile)
        shown = (found != NO_CLASS) & cells_inside(tile, web.area)
        if shown.any():
            codes.update(np.unique(found[shown]).tolist())
            heights_m = classes.read(tile, "height_m")[shown].astype(np.float32)
            top_m = max(top_m, float(np.quantile(heights_m, _TOP_SHARE)))
    return [one for one in PointClass if one in codes], top_m


def _write_terrain(classes: ClassMap, web: WebLayers) -> Entry:
    terrain = clip_terrain(classes.open_terrain(), web.area)
    grid = crop_grid(terrain.grid, web.area)
    sample = _read_terrain(classes, grid.with_cell(grid.cell * max(max(grid.shape) / _SAMPLE_CELLS, 1.0)))[0]
    layer = MapLayer(
        "Terrain", grid, None, sample, f"height of the ground ({unit_symbols(terrain.crs)[1]})",
        caption="Pale ground was not seen, but interpolated.", unit_m=float(metres_per_unit(terrain.crs)[2]),
    )  # fmt: skip
    draw = partial(_draw_terrain, classes, make_painter(layer))
    entry = web.write_layer("terrain", grid, draw, partial(_read_terrain, classes), _PIXELS_PER_CELL)
    return entry | describe_legend(layer)


def _list_places(window: Grid) -> Floats:
    return np.stack(np.meshgrid(*window.centres()), axis=-1)


def _read_terrain(classes: ClassMap, window: Grid) -> AnyArray:
    """(2, rows, columns) the heights, and 1 where they are interpolated."""
    terrain = classes.open_terrain()
    xy = _list_places(window)
    is_mapped = terrain.sample(terrain.mapped, xy) & terrain.grid.cell_numbers(xy)[1]
    return np.where(is_mapped, [terrain.sample(terrain.height, xy), ~terrain.sample(terrain.measured, xy)], np.nan)


def _draw_terrain(classes: ClassMap, paint: Painter, tile: Grid) -> tuple[Bytes, Bools]:
    terrain = classes.open_terrain()
    units_m = metres_per_unit(terrain.crs)
    xy = _list_places(tile.padded(1))
    height = terrain.sample(terrain.height, xy).astype(np.float32)
    is_seen = terrain.sample(terrain.measured, xy)
    colours = paint(height)
    colours = np.where(is_seen[..., None], colours, colours // 2 + np.uint8(_PALE // 2))
    shaded = shade_relief(colours, np.zeros_like(is_seen), height, float(tile.cell * units_m[0] / units_m[2]))
    return shaded[1:-1, 1:-1], np.isfinite(_read_terrain(classes, tile)[0])


def _write_heights(surface: Surface, classes: ClassMap, top_m: float, web: WebLayers) -> Entry:
    grid = crop_grid(surface.grid, web.area)
    unit_m = float(metres_per_unit(classes.crs)[2])
    layer = MapLayer(
        "Above ground", grid, quantity=f"height above ground ({unit_symbols(classes.crs)[1]})",
        colours=[(share * top_m / unit_m, colour) for share, colour in _HEIGHT_COLOURS],
        caption=f"The surface minus the terrain (nDSM). {_GREY}", unit_m=unit_m,
    )  # fmt: skip
    read = partial(_read_heights, surface, classes)
    return web.write_layer("above", grid, partial(_draw, read, make_painter(layer)), read) | describe_legend(layer)


def _draw(read: Callable[[Grid], AnyArray], paint: Painter, tile: Grid) -> tuple[Bytes, Bools]:
    values, is_filled = read(tile)
    return np.where(is_filled[..., None] > 0.0, np.uint8(FILLED_GREY), paint(values)), np.isfinite(values)


def _mark_gaps(values: AnyArray, surface: Surface, window: Grid) -> AnyArray:
    """(2, rows, columns) the values, and 1 in the gaps of the surface. These may hide a tree or a roof."""
    is_filled = surface.read(window).sigma_gap_m > 0.0 if surface.overview.touches(window) else np.ones(window.shape)
    return np.where(np.isfinite(values), [values, is_filled], np.nan)


def _read_heights(surface: Surface, classes: ClassMap, window: Grid) -> AnyArray:
    if not surface.overview.touches(window):
        return np.full((2, *window.shape), np.nan, np.float32)
    tile = read_heights(surface, classes.open_terrain(), window)
    return _mark_gaps(np.where(np.asarray(tile.valid), tile.values[0], np.nan), surface, window)


def _write_classes(surface: Surface, classes: ClassMap, codes: list[PointClass], web: WebLayers) -> Entry:
    grid = crop_grid(classes.grid, web.area)
    read = partial(_read_classes, surface, classes)
    entry = web.write_layer("classes", grid, partial(_draw, read, _paint_classes), read, _PIXELS_PER_CELL)
    named = [{"code": one.value, "label": one.label, "colour": one.colour} for one in codes]
    return entry | {"name": "Classes", "classes": named, "caption": f"Found automatically, so some are wrong. {_GREY}"}


def _read_classes(surface: Surface, classes: ClassMap, window: Grid) -> AnyArray:
    codes = classes.read(window)
    return _mark_gaps(np.where(codes == NO_CLASS, np.nan, codes), surface, window)


def _paint_classes(codes: AnyArray) -> Bytes:
    palette = np.zeros((256, 3), np.uint8)
    for one in PointClass:
        palette[one] = list(bytes.fromhex(one.colour[1:]))
    return np.asarray(palette[np.nan_to_num(codes).astype(np.uint8)])
