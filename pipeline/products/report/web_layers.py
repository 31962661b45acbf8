"""The data of the web map: pictures in pyramids of tiles, and numbers in scripts, which also load from a disk."""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import cv2
import numpy as np
import pyarrow as pa
import shapely
from PIL import Image
from zlib_ng import zlib_ng

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.radiometry.indices import INDEX_COLOURS, spread_index_colours
from epitransfer.pipeline.products.rasters.clipping import cells_inside, crop_grid
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.surface import Surface, SurfaceCells
from epitransfer.pipeline.products.report.figures import apply_colormap
from epitransfer.pipeline.products.report.map_layers import MapLayer, SurfaceLayer, shade_relief
from epitransfer.pipeline.products.report.photo_figures import data_uri
from epitransfer.pipeline.products.report.web_pyramids import TILE_PX, Draw, Pyramid

if TYPE_CHECKING:
    from epitransfer.pipeline.products.rasters.contours import Contours

_TILE_CELLS, _SAMPLE_PX = 256, 512
_POINTS_PER_SCRIPT = 20_000
# Web spaces limit the size of a file, some to 25 MB.
_BYTES_PER_SCRIPT = 6 << 20
# Sigmas are rounded to a millimetre, so that they can be compressed.
_STEPS_PER_M = 1024
# Of a layer inside a page, for clicks.
_MOST_VALUES = 60_000
# The same in a folder. They are rounded, since a click shows two decimals.
_MOST_SITE_VALUES, _STEPS_PER_VALUE = 2_000_000, 256
_Read = Callable[[Grid], AnyArray]  # the values on any grid, NaN for none; a second band may be 1 where they are filled
_DrawLayer = Callable[[Grid], tuple[Bytes, Bools]]  # the colours on any grid, and which cells have one

Painter = Callable[[AnyArray], Bytes]
"""Gives the colours of values."""
Entry = dict[str, Any]
"""What the page knows of some data, as JSON."""


@dataclass(frozen=True, slots=True)
class WebLayers:
    """Writes data into a folder. All pictures share the corner of `grid`; their pixels are its cell times 2^level."""

    folder: Path | None  # None for a page that is one file; its numbers go into `embedded`
    grid: Grid  # of the orthophoto, so that its pixels are not resampled
    area: shapely.Geometry | None = None  # nothing outside it is written
    prefix: str = ""  # of the names of all files
    embedded: dict[str, str] = field(default_factory=dict)
    work: Work = field(default_factory=Work)

    @classmethod
    def like(cls, raster: Path | Grid, folder: Path, area: shapely.Geometry | None, prefix: str = "") -> WebLayers:
        """With a grid, or that of a GeoTIFF."""
        from epitransfer.pipeline.products.rasters.raster_copies import open_raster  # noqa: PLC0415 - slow, and the report does not need it

        if isinstance(raster, Grid):
            return cls(folder, raster, area, prefix)
        with open_raster(raster) as file:
            return cls(folder, Grid(file.bounds.left, file.bounds.top, file.res[0], *file.shape), area, prefix)

    @property
    def top(self) -> int:
        """The level with one tile."""
        return Pyramid(self.grid).top

    def describe(self) -> Entry:
        """The pyramid."""
        return {"box": self.grid.box, "cell": self.grid.cell, "top": self.top, "tile_px": TILE_PX}

    def write_photo(self, key: str, name: str, path: Path) -> Entry:
        """An orthophoto."""
        from epitransfer.pipeline.products.exports.pictures import PictureSource  # noqa: PLC0415 - as above
        from epitransfer.pipeline.products.rasters.raster_copies import StoredRaster  # noqa: PLC0415

        raster = StoredRaster.open(path)
        if raster.layout.jpeg_quality and raster.layout.grid == self.grid:
            return Pyramid(self.grid).copy(require(self.folder), self.prefix + key, raster, self.work) | {"name": name}
        source = PictureSource.of(path)
        (entry,) = self._write_pyramids([key], source.cell, partial(_draw_photo, source.read))
        return entry | {"name": name}

    def write_values(self, key: str, layer: MapLayer, path: Path) -> Entry:
        """The first band of a GeoTIFF, with the name and the colours of `layer`. Those of an index span its values."""
        from epitransfer.pipeline.products.rasters.raster_copies import open_raster  # noqa: PLC0415 - as above

        with open_raster(path) as file:
            box = tuple(file.bounds)
            grid = Grid(box[0], box[3], file.res[0], *file.shape)
        sample = _read_values(path, box, (_SAMPLE_PX, _SAMPLE_PX))
        layer = replace(layer, grid=grid, values=sample)
        if layer.colours == INDEX_COLOURS:
            layer = replace(layer, colours=spread_index_colours(sample))
        read = partial(_read_window, path)
        draw = partial(_draw_values, read, make_painter(layer))
        return self.write_layer(key, layer.grid, draw, read) | describe_legend(layer)

    def write_layer(self, key: str, grid: Grid, draw: _DrawLayer, read: _Read, pixels_per_cell: int = 1) -> Entry:
        """The picture of a raster, and its values for clicks."""
        (entry,) = self._write_pyramids([key], grid.cell / pixels_per_cell, partial(_draw_inside, draw, self.area))
        step = math.ceil(math.sqrt(grid.rows * grid.columns / _MOST_SITE_VALUES))
        coarse = grid.with_cell(step * grid.cell)
        windows = coarse.tiles(_TILE_CELLS)
        tiles: list[Entry] = []
        found = self.work.map_each(partial(_pack_values, read, self.area), windows, "values of the web map")
        for window, packed in zip(windows, found, strict=True):
            if packed:
                tiles.append(self._place_tile(f"{key}_values_{len(tiles)}", window, packed))
        return entry | {"values": {"cell": coarse.cell, "tiles": tiles}}

    def write_surface(
        self, surface: Surface, limits: Mapping[str, Sequence[float]], *, with_sigmas: bool
    ) -> tuple[list[Entry], Entry]:
        """The pictures of the heights and of their sigmas, and the cells for measuring. `limits` are of the legends."""
        surface = replace(surface, recent={})
        grid = crop_grid(surface.grid, self.area)
        step = max(grid.rows * grid.columns // _SAMPLE_PX**2, 1)
        windows = [grid.overlap(whole) for whole in surface.list_tiles(grid)]
        tiles: list[Entry] = []
        samples = []
        for packed in self.work.map_each(partial(_pack_window, surface, self.area, step), windows, "heights"):
            for tile, data, sample in packed:
                tiles.append(self._place_tile(f"heights_{len(tiles)}", tile, data))
                samples.append(sample)
        heights_m, sigmas_m = np.concatenate(samples, axis=1)
        unit_m, symbol = metres_per_unit(surface.points.crs)[2], unit_symbols(surface.points.crs)[1]
        heights = MapLayer("Surface", grid, None, heights_m / np.float32(unit_m), f"height ({symbol})", unit_m=unit_m)
        # Gaps have a hundred times the sigma of open ground, so the colours follow its logarithm.
        quantity = "vertical sigma (m), without what the whole map shares"
        sigmas = MapLayer("Sigma", grid, None, _logarithm(sigmas_m), quantity, unit_m=1.0)
        if ends := limits.get(heights.name):
            heights = replace(heights, limits=(ends[0], ends[1]))
        if ends := limits.get(sigmas.name):
            sigmas = replace(sigmas, limits=(math.log(ends[0]), math.log(ends[1])))
        caption = "Grey is a wide gap that was filled. It may hide a tree or a roof."
        legends = {"surface": describe_legend(heights) | {"caption": caption}}
        if with_sigmas:
            legends["sigma"] = describe_legend(sigmas, is_logarithmic=True)
        draw = partial(
            _draw_surface, surface, self.area, make_painter(heights), make_painter(sigmas) if with_sigmas else None
        )
        pyramids = self._write_pyramids(list(legends), grid.cell, draw)
        pictures = [pyramid | legend for pyramid, legend in zip(pyramids, legends.values(), strict=True)]
        return pictures, {"cell": grid.cell, "tiles": tiles}

    def write_picture(self, key: str, layer: MapLayer, alpha: AnyArray) -> Entry:
        """The values of a layer as one file, with this opacity."""
        name, colours = f"{self.prefix}{key}.png", make_painter(layer)(require(layer.values))
        picture = np.dstack([colours * (alpha > 0)[..., None], alpha]).astype(np.uint8)
        Image.fromarray(picture).save(require(self.folder) / name)
        return describe_legend(layer) | {"picture": name, "box": layer.grid.box, "has_cells": True}

    def embed_layer(self, layer: MapLayer) -> Entry:
        """A small layer as one picture, with its values for clicks."""
        entry, values, grid = {"name": layer.name, "box": layer.grid.box}, layer.values, layer.grid
        if values is None:
            return entry | {"picture": data_uri(require(layer.picture))}
        picture = require(layer.paint().picture) if layer.picture is None else layer.picture
        entry |= describe_legend(layer) | {"picture": data_uri(picture), "has_cells": layer.picture is None}
        if isinstance(layer, SurfaceLayer):
            return entry | {"caption": "Grey heights are filled, pink ones missing."}
        step = math.ceil(math.sqrt(values.size / _MOST_VALUES))
        some, shift = values[::step, ::step], 0.5 * (step - 1) * grid.cell
        coarse = Grid(grid.west - shift, grid.north + shift, step * grid.cell, *some.shape)
        return entry | {"values": self.write_raster(layer.name, coarse, some[None])}

    def embed_heights(self, surface: SurfaceLayer) -> Entry:
        """The cells of a small surface, for measuring."""
        cells, known = require(surface.cells), np.isfinite(surface.values)
        return self.write_raster("heights", surface.grid, _pack_cells(cells, known, cells.is_measured & known))

    def write_raster(self, key: str, grid: Grid, bands: AnyArray) -> Entry:
        """Numbers (bands, rows, columns) in tiles."""
        tiles = enumerate(grid.tiles(_TILE_CELLS))
        written = [self._write_tile(f"{key}_{number}", tile, bands[:, *grid.slices(tile)]) for number, tile in tiles]
        return {"cell": grid.cell, "tiles": written}

    def write_points(self, tables: Iterable[pa.Table]) -> list[Entry]:
        """The good points in their stored order, for the volumes of a map without dense points."""
        parts: list[Entry] = []
        for table in tables:
            xyz = coordinates(table)[table.column("quality").to_numpy() < WORST_QUALITY]
            xyz = xyz if self.area is None else xyz[shapely.contains_xy(self.area, xyz[:, :2])]
            for first in range(0, len(xyz), _POINTS_PER_SCRIPT):
                some = xyz[first : first + _POINTS_PER_SCRIPT]
                name = self._write_script(f"points_{len(parts)}", some.astype("<f8").tobytes())
                parts.append({"name": name, "box": [*some[:, :2].min(axis=0), *some[:, :2].max(axis=0)]})
        return parts

    def write_contours(self, contours: Contours, key: str = "contours") -> Entry:
        """Lines with their labels."""
        lines = [
            [row["label"], row["is_index"], row["is_filled"], shapely.get_coordinates(part).round(3).tolist()]
            for row in contours.lines.to_pylist()
            for part in shapely.get_parts(shapely.from_wkb(row["geometry"]))
        ]
        return {"name": self.write_json(key, lines), "interval": contours.interval, "in_feet": contours.in_feet}

    def write_json(self, key: str, content: object) -> str:
        """Anything that the page loads only when it needs it."""
        return self._write_script(key, json.dumps(content).encode())

    def write_file(self, key: str, path: Path) -> list[str]:
        """Any file, in parts."""
        with path.open("rb") as file:
            parts: Iterator[bytes] = iter(partial(file.read, _BYTES_PER_SCRIPT), b"")
            count = math.ceil(path.stat().st_size / _BYTES_PER_SCRIPT)
            packed = self.work.map_each(compress_data, parts, "parts of the model", total=count)
            return [self.place_script(f"{key}_{number}", part) for number, part in enumerate(packed)]

    def _write_tile(self, name: str, tile: Grid, bands: AnyArray) -> Entry:
        # A page that is one file should be small, and measures no volume with these numbers.
        bands = bands if self.folder else np.round(bands * _STEPS_PER_M) / _STEPS_PER_M
        return self._place_tile(name, tile, compress_data(bands.astype("<f4").tobytes()))

    def _place_tile(self, name: str, tile: Grid, packed: bytes) -> Entry:
        return {"name": self.place_script(name, packed), "box": tile.box, "rows": tile.rows, "columns": tile.columns}

    def _write_script(self, name: str, data: bytes) -> str:
        return self.place_script(name, compress_data(data))

    def place_script(self, name: str, packed: bytes) -> str:
        """Compressed data as a script: a page on a disk may read no file, but it may run a script."""
        name, text = self.prefix + name, base64.b64encode(packed)
        if self.folder:
            (self.folder / f"{name}.js").write_bytes(b'received("%s", "%s");\n' % (name.encode(), text))
        else:
            self.embedded[name] = text.decode()
        return name

    def _write_pyramids(self, keys: Sequence[str], cell: float, draw: Draw) -> list[Entry]:
        names = [self.prefix + key for key in keys]
        return Pyramid(self.grid).write(require(self.folder), names, cell, draw, self.work)


def compress_data(data: bytes) -> bytes:
    """For `WebLayers.place_script`."""
    # Level 1 is hardly faster, and a third larger.
    return zlib_ng.compress(data, 2)


def _draw_photo(read: Callable[[Grid], AnyArray], tile: Grid) -> list[AnyArray]:
    return [read(tile)]


def _read_values(path: Path, box: Sequence[float], shape: tuple[int, int]) -> AnyArray:
    from rasterio.windows import Window  # noqa: PLC0415 - slow, and the report does not need them

    from epitransfer.pipeline.products.rasters.raster_copies import open_raster  # noqa: PLC0415

    with open_raster(path) as file:
        west, south, east, north = np.subtract(box, (file.bounds.left, file.bounds.top) * 2) / file.res[0]
        window = Window(west, -north, east - west, north - south)
        found = file.read(1, window=window, out_shape=shape, masked=True, boundless=True)
    return np.asarray(found.astype(np.float32).filled(np.nan))


def _read_window(path: Path, window: Grid) -> AnyArray:
    return _read_values(path, window.box, window.shape)


def _draw_values(read: _Read, paint: Painter, tile: Grid) -> tuple[Bytes, Bools]:
    values = read(tile)
    return paint(values), np.isfinite(values)


def _draw_inside(draw: _DrawLayer, area: shapely.Geometry | None, tile: Grid) -> list[AnyArray]:
    colours, shown = draw(tile)
    return [_with_alpha(colours, shown & cells_inside(tile, area))]


def _pack_values(read: _Read, area: shapely.Geometry | None, window: Grid) -> bytes | None:
    values = np.where(cells_inside(window, area), read(window), np.nan)
    rounded = np.round(values * _STEPS_PER_VALUE) / _STEPS_PER_VALUE
    has_values = np.isfinite(values.reshape(-1, *window.shape)[0]).any()
    return compress_data(rounded.astype("<f4").tobytes()) if has_values else None


def _draw_surface(
    surface: Surface, area: shapely.Geometry | None, paint_height: Painter, paint_sigma: Painter | None, tile: Grid
) -> list[AnyArray]:
    """The shaded heights, and their sigmas."""
    wider, units = tile.padded(1), metres_per_unit(surface.points.crs)
    if not surface.overview.touches(tile):
        return []
    cells = surface.read(wider)
    colours = paint_height(cells.height_m / np.float32(units[2]))
    pictures = [shade_relief(colours, cells.sigma_gap_m > 0.0, cells.height_m, float(tile.cell * units[0]))]
    if paint_sigma:
        pictures.append(paint_sigma(_logarithm(cells.sigma_local_m)))
    shown = cells.is_known & cells_inside(wider, area)
    return [_with_alpha(picture, shown)[1:-1, 1:-1] for picture in pictures]


def _pack_window(
    surface: Surface, area: shapely.Geometry | None, step: int, window: Grid
) -> list[tuple[Grid, bytes, AnyArray]]:
    """Each tile of a window with its compressed cells, and some of its heights and sigmas (2, n)."""
    packed = []
    from epitransfer.pipeline.products.measuring.volume import read_gap_sigmas  # noqa: PLC0415 - slow, and the report does without

    gap_m = read_gap_sigmas(surface, window)
    for tile in window.tiles(_TILE_CELLS):
        cells = replace(surface.read(tile), sigma_gap_m=gap_m[window.slices(tile)])
        inside = cells_inside(tile, area)
        known = cells.is_known & inside
        measured = cells.is_measured & inside
        if (known | measured).any():
            layers = _pack_cells(cells, known, measured).astype("<f4")
            packed.append((tile, compress_data(layers.tobytes()), layers[:2, known | measured][:, ::step].copy()))
    return packed


def _pack_cells(cells: SurfaceCells, known: Bools, measured: Bools) -> AnyArray:
    """The bands that web_data.js reads."""
    shared_m = np.sqrt(np.maximum(cells.sigma_m**2 - cells.sigma_local_m**2, 0.0))
    state = (known + 2 * measured).astype(np.float32)
    layers = np.array([cells.height_m, cells.sigma_local_m, shared_m, cells.sigma_gap_m, state])
    layers[1:] = np.round(layers[1:] * _STEPS_PER_M) / _STEPS_PER_M
    return layers * (known | measured)


def make_painter(layer: MapLayer) -> Painter:
    """The colours of a layer, for workers."""
    return partial(_paint, *layer.colour_scale)


def _paint(limits: tuple[float, float], scale: Bytes, values: AnyArray) -> Bytes:
    return apply_colormap(np.nan_to_num(values), *limits, scale)


def _logarithm(sigmas_m: AnyArray) -> AnyArray:
    return np.log(np.maximum(sigmas_m, 1.0 / _STEPS_PER_M))


def _with_alpha(colours: AnyArray, shown: Bools) -> AnyArray:
    """RGBA that is black where it is transparent: a colour there would give away what lies beyond an area."""
    picture = cv2.cvtColor(np.asarray(colours, np.uint8), cv2.COLOR_RGB2RGBA)
    return np.asarray(cv2.copyTo(picture, shown.view(np.uint8)))


def describe_legend(layer: MapLayer, *, is_logarithmic: bool = False) -> Entry:
    """The name and the legend of a layer, whose values may be logarithms."""
    (low, high), scale = layer.colour_scale
    is_open = (True, True)
    if layer.colours and layer.values is not None:
        is_open = bool(np.any(layer.values < low)), bool(np.any(layer.values > high))
    limits = (math.exp(low), math.exp(high)) if is_logarithmic else (float(low), float(high))
    legend = describe_scale(layer.quantity, limits, scale, layer.unit_m, is_logarithmic=is_logarithmic)
    return {"name": layer.name, "legend": legend | {"is_open": is_open}, "caption": layer.caption}


def describe_scale(
    quantity: str, limits: Sequence[float], scale: Bytes, unit_m: float | None, *, is_logarithmic: bool = False
) -> Entry:
    """A legend with the colours (256, 3) from the first of its limits to the last. Values go on beyond both."""
    stops = scale[np.linspace(0, 255, 16).astype(int)].tolist()
    return {
        "quantity": quantity, "limits": list(limits), "stops": stops, "unit_m": unit_m,
        "is_logarithmic": is_logarithmic, "is_open": (True, True),
    }  # fmt: skip
