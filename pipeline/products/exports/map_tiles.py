"""The orthophoto as a pyramid of tiles: MBTiles for map apps, and a KML super-overlay (.kmz) for Google Earth."""

from __future__ import annotations

import html
import math
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import chain, product
from pathlib import Path
from typing import NamedTuple
from xml.etree.ElementTree import Element, SubElement, tostring
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform
from epitransfer.pipeline.core.geodesy.globe import place_on_globe
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.pictures import PictureSource, encode_picture
from epitransfer.pipeline.products.rasters.raster_copies import open_raster
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags

# Web Mercator ends at 85.05 degrees.
_MOST_LATITUDE_DEG = 85.0
_WEB_TILE_PX, _KML_TILE_PX, _BOUNDS_PX = 256, 512, 16
# Pixels of the last zoom level may be 1.2 times as large as the cells: the next level has four times as many.
_COARSER = 1.2
# GDAL, and so QGIS, opens no file with more zoom levels.
_MOST_ZOOM = 22
# At the first zoom level, the site is at most 64 pixels wide.
_SMALLEST_SITE_PX = 64
# A shard is a square of tiles with this edge, so that a block of the GeoTIFF is seldom decoded twice.
_SHARD_TILES = 6
_STEP_DEG = 1e-5
_CORNERS = np.array([(0, 0), (1, 0), (1, 1), (0, 1)])
_MBTILES_SCHEMA = """
PRAGMA application_id = 0x4d504258;
PRAGMA journal_mode = OFF;
CREATE TABLE metadata (name text, value text);
CREATE TABLE tiles (zoom_level integer, tile_column integer, tile_row integer, tile_data blob);
CREATE UNIQUE INDEX name ON metadata (name);
CREATE UNIQUE INDEX tile_index ON tiles (zoom_level, tile_column, tile_row);
"""
# From places (..., 2) in edges of the tile of level 0, to longitudes and latitudes.
_Degrees = Callable[[Floats], Floats]


class _WebTile(NamedTuple):
    """Columns count from the west, rows from the north. The next level has twice as many of each."""

    level: int
    column: int
    row: int

    @property
    def corners(self) -> Floats:
        """(4, 2) clockwise from the north-west, in edges of the tile of level 0."""
        return (_CORNERS + np.array([self.column, self.row])) / 2.0**self.level

    @property
    def parent(self) -> _WebTile:
        return _WebTile(self.level - 1, self.column // 2, self.row // 2)

    @property
    def children(self) -> list[_WebTile]:
        return [_WebTile(self.level + 1, 2 * self.column + x, 2 * self.row + y) for y, x in product((0, 1), (0, 1))]

    @property
    def name(self) -> str:
        return "_".join(map(str, self))


def _tiles_between(low: Floats, high: Floats, level: int) -> list[_WebTile]:
    """The tiles of a level that cover a box, given by two places (2,) in edges of the tile of level 0."""
    columns, rows = (range(math.floor(low[k] * 2**level), math.ceil(high[k] * 2**level)) for k in (0, 1))
    return [_WebTile(level, *place) for place in product(columns, rows)]


def check_on_globe(transform: FrameTransform, to: Path) -> CrsTransform:
    """The transform of a map that tiles can show; raises an error for any other."""
    hint = f"a GeoTIFF can hold it: --product orthophoto --to {to.with_suffix('.tif')}"
    if not isinstance(transform, CrsTransform):
        raise MissingInformationError(
            "E-EXPORT-70", f"a {to.suffix} file needs latitudes and longitudes", where=str(to),
            found="a map in a local frame", expected="a flight with GNSS positions", hint=hint,
        )  # fmt: skip
    if abs(transform.frame.latitude_deg) > _MOST_LATITUDE_DEG:
        raise UsageError(
            "E-EXPORT-71", f"the site is too near the pole for a {to.suffix} file", where=str(to),
            found=f"latitude {transform.frame.latitude_deg:.2f}", expected=f"at most {_MOST_LATITUDE_DEG:g} degrees",
            hint=hint,
        )  # fmt: skip
    return transform


def write_mbtiles(
    orthophoto: Path, transform: CrsTransform, path: Path, work: Work, verdict: Judgement | None = None
) -> str:
    """Writes a GeoTIFF as MBTiles 1.3, with PNG tiles in Web Mercator; returns a summary."""
    site = _GlobeMosaic(orthophoto, transform)
    west, south, east, north = site.bounds
    cells_per_pixel = 360.0 / _WEB_TILE_PX / site.cell_deg[0]  # at zoom 0
    last = max(math.ceil(math.log2(cells_per_pixel / _COARSER)), 0)
    if last > _MOST_ZOOM:
        last = _MOST_ZOOM
        say(
            f"note: the tiles end at zoom {last}, where a pixel is {cells_per_pixel / 2**last:.2g} cells wide. "
            "A .kmz or .tif file keeps all detail"
        )
    low, high = _mercator_from_degrees(np.array([(west, north), (east, south)]))
    first = int(np.clip(np.log2(_SMALLEST_SITE_PX / _WEB_TILE_PX / (high - low).max()), 0, last))
    finest = _tiles_between(low, high, last)
    # GDAL shifts the picture to begin at the bounds, so these lie between pixels, also at some coarser levels.
    steps = 2.0**last * _WEB_TILE_PX / _BOUNDS_PX
    (west, north), (east, south) = _degrees_from_mercator(
        np.array([np.floor(low * steps), np.ceil(high * steps)]) / steps
    )
    middle = f"{((west + east) / 2.0 + 180.0) % 360.0 - 180.0:.9f},{(south + north) / 2.0:.9f}"
    if west < -180.0 or east > 180.0:
        west, east = -180.0, 180.0
    metadata = {
        "name": "Orthophoto", "description": verdict.describe() if verdict else "",
        "format": "png", "type": "overlay", "version": "1",
        "bounds": f"{west:.9f},{south:.9f},{east:.9f},{north:.9f}", "center": f"{middle},{min(first + 3, last)}",
        "minzoom": str(first), "maxzoom": str(last), **verdict_tags(verdict),
    }  # fmt: skip
    tiles = site.pyramid(finest, first, _degrees_from_mercator, (_WEB_TILE_PX, _WEB_TILE_PX), work, allow_jpeg=False)
    # MBTiles counts rows from the south.
    records = ((zoom, column % 2**zoom, 2**zoom - 1 - row, data) for (zoom, column, row), data in tiles)
    try:
        with closing(sqlite3.connect(path)) as database, database:
            database.executescript(_MBTILES_SCHEMA)
            database.executemany("INSERT INTO metadata VALUES (?, ?)", metadata.items())
            # Across the 180th meridian, level 0 has its one tile twice.
            count = database.executemany("INSERT OR IGNORE INTO tiles VALUES (?, ?, ?, ?)", records).rowcount
    except sqlite3.OperationalError as error:
        raise OSError(str(error)) from error
    return f"{pluralize(count, 'tile')}, zoom {first} to {last}"


def _mercator_from_degrees(degrees: Floats) -> Floats:
    """Longitudes and latitudes (..., 2) in the square of Web Mercator: (0, 0) is north-west, and (1, 1) south-east."""
    longitude, latitude = np.moveaxis(np.radians(degrees), -1, 0)
    return 0.5 + np.stack([longitude, -np.arcsinh(np.tan(latitude))], axis=-1) / math.tau


def _degrees_from_mercator(places: Floats) -> Floats:
    x, y = np.moveaxis((places - 0.5) * math.tau, -1, 0)
    return np.degrees(np.stack([x, np.arctan(np.sinh(-y))], axis=-1))


def write_kmz(
    orthophoto: Path, transform: CrsTransform, path: Path, work: Work, verdict: Judgement | None = None
) -> str:
    """Writes a GeoTIFF as a super-overlay whose first tile shows the whole site; returns a summary."""
    site = _GlobeMosaic(orthophoto, transform)
    west, south, east, north = site.bounds
    pixels = np.array([east - west, north - south]) / site.cell_deg
    last = max(math.ceil(math.log2(pixels.max() / _KML_TILE_PX)), 0)
    # Tiles have the shape of the site, but those of a road would be slivers, and far too many.
    covered = np.maximum(pixels, pixels.max() / 2.0)
    width, height = map(math.ceil, covered / 2**last)

    def degrees(places: Floats) -> Floats:
        return np.array([west + east, south + north]) / 2.0 + (places - 0.5) * covered * site.cell_deg * (1.0, -1.0)

    finest = _tiles_between(0.5 - pixels / covered / 2.0, 0.5 + pixels / covered / 2.0, last)
    pictures: dict[_WebTile, str] = {}
    # A viewer measures a region by the root of its area on the screen.
    overlay = _SuperOverlay(degrees, math.sqrt(width * height), pictures)
    with ZipFile(path, "w") as archive:
        # The date of a new ZipInfo is always the same.
        for tile, data in site.pyramid(finest, 0, degrees, (width, height), work, allow_jpeg=True):
            pictures[tile] = tile.name + (".png" if data.startswith(b"\x89PNG") else ".jpg")
            archive.writestr(ZipInfo(pictures[tile]), data)
        # Viewers open the first KML file of an archive.
        archive.writestr(ZipInfo("doc.kml"), overlay.first_file(verdict), ZIP_DEFLATED)
        for tile in sorted(pictures):
            archive.writestr(ZipInfo(f"{tile.name}.kml"), overlay.tile_file(tile), ZIP_DEFLATED)
    return f"{pluralize(len(pictures), 'tile')} in {pluralize(last + 1, 'level')}"


@dataclass(frozen=True, slots=True)
class _SuperOverlay:
    """KML files that each show one tile, and load those of the next level when the view comes near."""

    degrees: _Degrees
    tile_px: float
    pictures: Mapping[_WebTile, str]

    def first_file(self, verdict: Judgement | None) -> bytes:
        """GDAL needs the link to the first tile. A viewer that follows no links needs its picture."""
        document = Element("Document")
        if verdict:
            # Viewers read it as HTML, and it may name photos or control points.
            _add(document, "description").text = html.escape(verdict.describe(), quote=False)
            data = _add(document, "ExtendedData")
            for name, value in verdict_tags(verdict).items():
                _add(data, "Data", value=value).set("name", name)
        return self._finish(document, _WebTile(0, 0, 0), [_WebTile(0, 0, 0)])

    def tile_file(self, tile: _WebTile) -> bytes:
        document = Element("Document")
        self._add_region(document, tile)
        return self._finish(document, tile, [child for child in tile.children if child in self.pictures])

    def _finish(self, document: Element, tile: _WebTile, linked: list[_WebTile]) -> bytes:
        overlay = _add(document, "GroundOverlay")
        # The blurred rim of a coarse tile must not show beside the finer ones.
        self._add_region(overlay, tile, round(4.0 * self.tile_px) if linked else -1)
        _add(overlay, "drawOrder").text = str(tile.level)
        _add(overlay, "Icon", href=self.pictures[tile])
        self._add_box(overlay, "LatLonBox", tile)
        for other in linked:
            link = _add(document, "NetworkLink", name=other.name)
            self._add_region(link, other)
            _add(link, "Link", href=f"{other.name}.kml", viewRefreshMode="onRegion")
        root = Element("kml", xmlns="http://www.opengis.net/kml/2.2")
        root.append(document)
        return tostring(root, encoding="UTF-8", xml_declaration=True)

    def _add_region(self, parent: Element, tile: _WebTile, most_px: int = -1) -> None:
        region = _add(parent, "Region")
        self._add_box(region, "LatLonAltBox", tile)
        _add(region, "Lod", minLodPixels=round(self.tile_px / 2.0) if tile.level else 0, maxLodPixels=most_px)

    def _add_box(self, parent: Element, tag: str, tile: _WebTile) -> None:
        (west, north), _, (east, south), _ = self.degrees(tile.corners)
        _add(parent, tag, north=f"{north:.10f}", south=f"{south:.10f}", east=f"{east:.10f}", west=f"{west:.10f}")


def _add(parent: Element, tag: str, **texts: object) -> Element:
    """A new element, with children that hold texts."""
    element = SubElement(parent, tag)
    for name, text in texts.items():
        SubElement(element, name).text = str(text)
    return element


class _GlobeMosaic:
    """An orthophoto on the globe. The run's own transform puts it there: GDAL might choose another datum shift."""

    def __init__(self, orthophoto: Path, transform: CrsTransform) -> None:
        self._source, self._transform = PictureSource.of(orthophoto), transform
        globe, frame = place_on_globe(transform), transform.frame
        if globe.message:
            say(globe.message)
        # From the datum of the positions to WGS 84.
        self._shift_deg = np.subtract(
            (globe.frame.longitude_deg, globe.frame.latitude_deg), (frame.longitude_deg, frame.latitude_deg)
        )
        west, south, east, north = self._source.box
        x, y = np.meshgrid(np.linspace(west, east, 3), np.linspace(south, north, 3))
        longitude, latitude = np.moveaxis(self._convert(np.dstack([x, y]), inverse=True), -1, 0)
        # Longitudes go on beyond 180 degrees.
        longitude += 360.0 * np.round((longitude[1, 1] - longitude) / 360.0)
        self.bounds = float(longitude.min()), float(latitude.min()), float(longitude.max()), float(latitude.max())
        steps = self._convert(np.array([longitude[1, 1], latitude[1, 1]]) + _STEP_DEG * _CORNERS)
        # The edge of a cell, in degrees of longitude and of latitude.
        self.cell_deg = self._source.cell * _STEP_DEG / np.linalg.norm(steps[[1, 3]] - steps[0], axis=1)

    def pyramid(
        self,
        tiles: list[_WebTile],
        first: int,
        degrees: _Degrees,
        size: tuple[int, int],
        work: Work,
        *,
        allow_jpeg: bool,
    ) -> Iterator[tuple[_WebTile, bytes]]:
        """The pictures of those tiles that are not empty, and then of their parents up to the level `first`."""
        last = tiles[0].level
        for level in range(last, first - 1, -1):
            tiles.sort(key=lambda tile: (tile.row // _SHARD_TILES, tile.column // _SHARD_TILES, tile))
            corners = self._convert(degrees(np.array([tile.corners for tile in tiles])))
            render = partial(_render_tiles, self._source, size, allow_jpeg=allow_jpeg, keep_empty=level < last)
            shard, parents = _SHARD_TILES**2, set()
            found = work.map(render, corners, shard=shard, label=f"tiles of level {level}", here=len(tiles) <= shard)
            for tile, data in zip(tiles, chain.from_iterable(found), strict=True):
                if data:
                    parents.add(tile.parent)
                    yield tile, data
            if not parents:
                raise EmptyResultError(
                    "E-EXPORT-72", "the tiles would be empty", found="an orthophoto of hardly one cell",
                    expected="cells much smaller than the site", hint="leave out --cell",
                )  # fmt: skip
            tiles = list(parents)

    def _convert(self, places: Floats, *, inverse: bool = False) -> Floats:
        """Longitudes and latitudes (..., 2) to x and y of the CRS, or back."""
        frame = self._transform.frame
        x, y = np.moveaxis(places if inverse else places - self._shift_deg, -1, 0)
        found = self._transform.operation.apply(x, y, np.full_like(x, frame.height_m), frame.epoch, inverse=inverse)
        return np.asarray(np.stack(found[:2], axis=-1) + (self._shift_deg if inverse else 0.0))


def _render_tiles(
    source: PictureSource, size: tuple[int, int], tiles: Sequence[Floats], *, allow_jpeg: bool, keep_empty: bool
) -> list[bytes | None]:
    with open_raster(source.path) as file:
        return [
            encode_picture(picture, as_jpeg=allow_jpeg and bool(picture[..., 3].all()))
            if keep_empty or picture[..., 3].any()
            else None
            for picture in (source.cut(file, corners, size) for corners in tiles)
        ]
