"""The data of the web map: pictures in pyramids of tiles, and numbers in scripts, which also load from a disk."""

from __future__ import annotations

import base64
import json
import math
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import pyarrow as pa
import shapely
from PIL import Image

from pipeline.engine.facts import require
from pipeline.geodesy.units import metres_per_unit, unit_symbols
from pipeline.geometry.arrays import AnyArray, Bools, Bytes
from pipeline.points.geoparquet import coordinates
from pipeline.points.selection import WORST_QUALITY
from pipeline.rasters.clipping import cells_inside, crop_grid
from pipeline.rasters.grid import Grid
from pipeline.rasters.surface import Surface, SurfaceCells
from pipeline.report.figures import apply_colormap
from pipeline.report.map_layers import MapLayer, SurfaceLayer
from pipeline.report.photo_figures import data_uri

if TYPE_CHECKING:
    from pipeline.rasters.contours import Contours

_TILE_PX, _TILE_CELLS, _SAMPLE_PX = 512, 256, 512
_POINTS_PER_SCRIPT = 20_000
# Web spaces limit the size of a file, some to 25 MB.
_BYTES_PER_SCRIPT = 6 << 20
_QUALITY = 90
# Sigmas are rounded to a millimetre, so that they can be compressed.
_STEPS_PER_M = 1024
_FILLED_GREY = 170
# Of a layer inside a page, for clicks.
_MOST_VALUES = 60_000
# East, north, up: from the north-west, as in printed maps.
_SUN = (-0.5, 0.5, math.sqrt(0.5))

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

    @classmethod
    def like(cls, raster: Path | Grid, folder: Path, area: shapely.Geometry | None, prefix: str = "") -> WebLayers:
        """With a grid, or that of a GeoTIFF."""
        from pipeline.exports.pictures import open_raster  # noqa: PLC0415 - slow, and the report does not need it

        if isinstance(raster, Grid):
            return cls(folder, raster, area, prefix)
        with open_raster(raster) as file:
            return cls(folder, Grid(file.bounds.left, file.bounds.top, file.res[0], *file.shape), area, prefix)

    @property
    def top(self) -> int:
        """The level with one tile."""
        return max(math.ceil(math.log2(max(self.grid.shape) / _TILE_PX)), 0)

    def describe(self) -> Entry:
        """The pyramid."""
        return {"box": self.grid.box, "cell": self.grid.cell, "top": self.top, "tile_px": _TILE_PX}

    def write_photo(self, key: str, name: str, path: Path) -> Entry:
        """An orthophoto."""
        from pipeline.exports.pictures import PictureSource, open_raster  # noqa: PLC0415 - as above

        source = PictureSource.of(path)
        with open_raster(path) as file:

            def draw(tile: Grid) -> AnyArray:
                west, south, east, north = tile.box
                corners = np.array([(west, north), (east, north), (east, south), (west, south)])
                return source.cut(file, corners, (_TILE_PX, _TILE_PX))

            return self._write_pyramid(key, source.cell, draw) | {"name": name}

    def write_values(self, key: str, layer: MapLayer, path: Path) -> Entry:
        """The first band of a GeoTIFF, with the name and the colours of `layer`."""
        from rasterio.windows import Window  # noqa: PLC0415 - as above

        from pipeline.exports.pictures import open_raster  # noqa: PLC0415

        with open_raster(path) as file:

            def read(box: tuple[float, ...], size: int) -> AnyArray:
                west, south, east, north = np.subtract(box, (file.bounds.left, file.bounds.top) * 2) / file.res[0]
                window = Window(west, -north, east - west, north - south)
                found = file.read(1, window=window, out_shape=(size, size), masked=True, boundless=True)
                return np.asarray(found.astype(np.float32).filled(np.nan))

            layer = replace(layer, values=read(file.bounds, _SAMPLE_PX))
            paint = _painter(layer)

            def draw(tile: Grid) -> AnyArray:
                values = read(tile.box, _TILE_PX)
                return _with_alpha(paint(values), np.isfinite(values))

            return self._write_pyramid(key, file.res[0], draw) | _legend(layer)

    def write_surface(
        self, surface: Surface, limits: Mapping[str, Sequence[float]], *, with_sigmas: bool
    ) -> tuple[list[Entry], Entry]:
        """The pictures of the heights and of their sigmas, and the cells for measuring. `limits` are of the legends."""
        surface, units = replace(surface, recent={}), metres_per_unit(surface.points.crs)
        grid, tiles, samples = crop_grid(surface.grid, self.area), list[Entry](), []
        step = max(grid.rows * grid.columns // _SAMPLE_PX**2, 1)
        for tile in (part for whole in surface.list_tiles(grid) for part in grid.overlap(whole).tiles(_TILE_CELLS)):
            cells = surface.read(tile)
            inside = self._inside(tile)
            known, measured = cells.is_known & inside, cells.is_measured & inside
            if not (known | measured).any():
                continue
            layers = _pack_cells(cells, known, measured)
            tiles.append(self._write_tile(f"heights_{len(tiles)}", tile, layers))
            samples.append(layers[:2, known | measured][:, ::step].astype(np.float32))
        heights_m, sigmas_m = np.concatenate(samples, axis=1)
        symbol = unit_symbols(surface.points.crs)[1]
        heights = MapLayer("Surface", grid, None, heights_m / np.float32(units[2]), f"height ({symbol})")
        # Gaps have a hundred times the sigma of open ground, so the colours follow its logarithm.
        quantity = "sigma of a height (m), without what the whole map shares"
        sigmas = MapLayer("Sigma", grid, None, _logarithm(sigmas_m), quantity)
        if ends := limits.get(heights.name):
            heights = replace(heights, limits=(ends[0], ends[1]))
        if ends := limits.get(sigmas.name):
            sigmas = replace(sigmas, limits=(math.log(ends[0]), math.log(ends[1])))
        paint_height, paint_sigma = _painter(heights), _painter(sigmas)

        def shade(cells: SurfaceCells, tile: Grid) -> AnyArray:
            south, east = np.gradient(cells.height_m, tile.cell * units[0])
            light = (_SUN[2] - _SUN[0] * east + _SUN[1] * south) / np.sqrt(1.0 + east**2 + south**2)
            colours = np.where(cells.sigma_gap_m[..., None] > 0, _FILLED_GREY, paint_height(cells.height_m / units[2]))
            return np.clip(colours * (0.4 + 0.85 * np.maximum(light, 0.0))[..., None], 0, 255)

        def draw(colour: Callable[[SurfaceCells, Grid], AnyArray], tile: Grid) -> AnyArray:
            wider = tile.padded(1)
            cells = surface.read(wider)
            return _with_alpha(colour(cells, wider), cells.is_known & self._inside(wider))[1:-1, 1:-1]

        shaded = self._write_pyramid("surface", grid.cell, partial(draw, shade)) | _legend(heights)
        pictures = [shaded | {"caption": "Grey is a wide gap that was filled. It may hide a tree or a roof."}]
        if with_sigmas:
            of_sigma = partial(draw, lambda cells, _: paint_sigma(_logarithm(cells.sigma_local_m)))
            pictures.append(self._write_pyramid("sigma", grid.cell, of_sigma) | _legend(sigmas, math.exp))
        return pictures, {"cell": grid.cell, "tiles": tiles}

    def write_picture(self, key: str, layer: MapLayer, alpha: AnyArray) -> Entry:
        """The values of a layer as one file, with this opacity."""
        name, colours = f"{self.prefix}{key}.png", _painter(layer)(require(layer.values))
        picture = np.dstack([colours * (alpha > 0)[..., None], alpha]).astype(np.uint8)
        Image.fromarray(picture).save(require(self.folder) / name)
        return _legend(layer) | {"picture": name, "box": layer.grid.box, "has_cells": True}

    def embed_layer(self, layer: MapLayer) -> Entry:
        """A small layer as one picture, with its values for clicks."""
        entry, values, grid = {"name": layer.name, "box": layer.grid.box}, layer.values, layer.grid
        if values is None:
            return entry | {"picture": data_uri(require(layer.picture))}
        picture = _with_alpha(_painter(layer)(values), np.isfinite(values)) if layer.picture is None else layer.picture
        entry |= _legend(layer) | {"picture": data_uri(picture), "has_cells": layer.picture is None}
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

    def write_contours(self, contours: Contours) -> Entry:
        """Lines with their labels."""
        lines = [
            [row["label"], row["is_index"], row["is_filled"], shapely.get_coordinates(part).round(3).tolist()]
            for row in contours.lines.to_pylist()
            for part in shapely.get_parts(shapely.from_wkb(row["geometry"]))
        ]
        return {"name": self._write_script("contours", json.dumps(lines).encode()), "interval": contours.interval}

    def write_file(self, key: str, path: Path) -> list[str]:
        """Any file, in parts."""
        with path.open("rb") as file:
            parts: Iterator[bytes] = iter(partial(file.read, _BYTES_PER_SCRIPT), b"")
            return [self._write_script(f"{key}_{number}", part) for number, part in enumerate(parts)]

    def _inside(self, tile: Grid) -> Bools:
        return np.ones(tile.shape, bool) if self.area is None else cells_inside(tile, self.area)

    def _write_tile(self, name: str, tile: Grid, bands: AnyArray) -> Entry:
        # A page that is one file should be small, and measures no volume with these numbers.
        bands = bands if self.folder else np.round(bands * _STEPS_PER_M) / _STEPS_PER_M
        name = self._write_script(name, bands.astype("<f4").tobytes())
        return {"name": name, "box": tile.box, "rows": tile.rows, "columns": tile.columns}

    def _write_script(self, name: str, data: bytes) -> str:
        """A page on a disk may read no file, but it may run a script."""
        name, level = self.prefix + name, zlib.Z_DEFAULT_COMPRESSION if self.folder else zlib.Z_BEST_SPEED
        text = base64.b64encode(zlib.compress(data, level)).decode()
        if self.folder:
            (self.folder / f"{name}.js").write_bytes(f'received("{name}", "{text}");\n'.encode())
        else:
            self.embedded[name] = text
        return name

    def _write_pyramid(self, key: str, cell: float, draw: Callable[[Grid], AnyArray]) -> Entry:
        """`draw` gives RGBA for the tiles with pixels of at most `cell`. Each level keeps only one tile in memory."""
        grid, key, names = self.grid, self.prefix + key, []
        finest = min(max(math.floor(math.log2(cell / grid.cell) + 1e-6), 0), self.top)

        def write(level: int, column: int, row: int) -> Image.Image | None:
            cells = _TILE_PX << level
            if column * cells >= grid.columns or row * cells >= grid.rows:
                return None
            if level == finest:
                corner = grid.window(row * cells, column * cells, _TILE_PX, _TILE_PX)
                picture = Image.fromarray(draw(replace(corner, cell=grid.cell * 2**level)))
            else:
                picture = Image.new("RGBA", (_TILE_PX, _TILE_PX))
                for x, y in np.ndindex(2, 2):
                    if part := write(level - 1, 2 * column + x, 2 * row + y):
                        picture.paste(part.reduce(2), (x * _TILE_PX // 2, y * _TILE_PX // 2))
            if not picture.getbbox():
                return None
            names.append(f"{level}_{column}_{row}")
            picture.save(require(self.folder) / f"{key}_{names[-1]}.webp", quality=_QUALITY, method=2)
            return picture

        write(self.top, 0, 0)
        return {"key": key, "finest": finest, "tiles": names}


def _pack_cells(cells: SurfaceCells, known: Bools, measured: Bools) -> AnyArray:
    """The bands that web_data.js reads."""
    shared_m = np.sqrt(np.maximum(cells.sigma_m**2 - cells.sigma_local_m**2, 0.0))
    state = (known + 2 * measured).astype(np.float32)
    layers = np.array([cells.height_m, cells.sigma_local_m, shared_m, cells.sigma_gap_m, state])
    layers[1:] = np.round(layers[1:] * _STEPS_PER_M) / _STEPS_PER_M
    return layers * (known | measured)


def _painter(layer: MapLayer) -> Callable[[AnyArray], Bytes]:
    limits, scale = layer.colour_scale
    return lambda values: apply_colormap(np.nan_to_num(values), *limits, scale)


def _logarithm(sigmas_m: AnyArray) -> AnyArray:
    return np.log(np.maximum(sigmas_m, 1.0 / _STEPS_PER_M))


def _with_alpha(colours: AnyArray, shown: Bools) -> AnyArray:
    return np.dstack([colours, 255 * shown]).astype(np.uint8)


def _legend(layer: MapLayer, shown: Callable[[float], float] = float) -> Entry:
    limits, scale = layer.colour_scale
    stops = scale[np.linspace(0, 255, 16).astype(int)].tolist()
    legend = {"quantity": layer.quantity, "limits": [*map(shown, limits)], "stops": stops}
    return {"name": layer.name, "legend": legend, "caption": layer.caption}
