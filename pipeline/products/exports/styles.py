"""Colours for QGIS: points by height and by quality."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.points.class_codes import NOISE, PointClass
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.exports.formats import STYLE_FILE

# The colour map viridis from low to high; readable in print and with colour blindness.
_HEIGHT_COLOURS = (
    "68,1,84",
    "70,50,127",
    "54,92,141",
    "39,127,142",
    "31,161,135",
    "74,194,109",
    "159,218,58",
    "253,231,37",
)
# Green, light green, orange, red.
_QUALITY_COLOURS = {
    1: ("26,150,65", "1: best"),
    2: ("166,217,106", "2"),
    3: ("253,174,97", "3"),
    4: ("215,25,28", "4: worst"),
}
# Heights above ground in m, one for each of the colours: most things are low.
_HEIGHTS_M = (0.0, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 40.0)
_SAMPLE = 100_000
# The table in which QGIS looks for styles; its columns are fixed by QGIS.
_TABLE = """
CREATE TABLE layer_styles (id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, f_table_catalog TEXT(256),
f_table_schema TEXT(256), f_table_name TEXT(256), f_geometry_column TEXT(256), styleName TEXT(30), styleQML TEXT,
styleSLD TEXT, useAsDefault BOOLEAN, description TEXT(100), owner TEXT(30), ui TEXT(30), update_time DATETIME)
"""
_QML = (
    '<!DOCTYPE qgis PUBLIC "http://mrcc.com/qgis.dtd" "SYSTEM">'
    '<qgis version="3.22.0" styleCategories="Symbology">{}</qgis>'
)


def add_styles(path: Path, layer: str, geometry: str, points: PointDataset, changed: str) -> None:
    """Adds two styles to a GeoPackage: "height", which QGIS uses first, and "quality"."""
    styles = (
        ("height", height_renderer(_sample_heights(points), unit_symbols(points.crs)[1])),
        ("quality", quality_renderer()),
    )
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(_TABLE)
        database.execute(
            "INSERT INTO gpkg_contents (table_name, data_type, identifier, last_change) VALUES (?, ?, ?, ?)",
            ("layer_styles", "attributes", "layer_styles", changed),
        )
        database.executemany(
            "INSERT INTO layer_styles (f_table_catalog, f_table_schema, f_table_name, f_geometry_column, styleName, "
            "styleQML, styleSLD, useAsDefault, description, owner, update_time) "
            "VALUES ('', '', ?, ?, ?, ?, '', ?, ?, '', ?)",
            [
                (layer, geometry, name, _QML.format(renderer), name == "height", f"by {name}", changed)
                for name, renderer in styles
            ],
        )


def height_renderer(heights: Floats, unit: str = "m") -> str:
    """The element of a QGIS style that colours points by their column z; `heights` (n,) is a sample of it."""
    edges = _class_edges(heights)
    ranges = "".join(
        f'<range symbol="{row}" render="true" lower="{low}" upper="{high}" label="{low:g} to {high:g} {unit}"/>'
        for row, (low, high) in enumerate(pairwise(edges))
    )
    return _renderer('type="graduatedSymbol" attr="z"', f"<ranges>{ranges}</ranges>", _HEIGHT_COLOURS)


def _class_edges(heights: Floats) -> list[float]:
    """Edges of classes with as many points each, so that level ground shows its relief; to the centimetre."""
    inner = np.unique(np.round(np.quantile(heights, np.arange(1, len(_HEIGHT_COLOURS)) / len(_HEIGHT_COLOURS)), 2))
    return [float(np.floor(heights.min()) - 1.0), *inner.tolist(), float(np.ceil(heights.max()) + 1.0)]


def surface_style(points: PointDataset, heights: AnyArray | None = None) -> str:
    """A QGIS style that shows the first band of a surface, its heights; QGIS would mix all bands to one colour."""
    return _QML.format(
        raster_renderer(_sample_heights(points) if heights is None else heights, unit_symbols(points.crs)[1])
    )


def write_surface_style(points: PointDataset, raster: Path, heights: AnyArray | None = None) -> None:
    """Writes the style beside a raster of these points, or for a sample (n,) of other heights."""
    STYLE_FILE.beside(raster).write_text(surface_style(points, heights), encoding="utf-8")


def raster_renderer(values: AnyArray, unit: str = "") -> str:
    """The element of a QGIS style that colours the first band of a raster; `values` (n,) is a sample of it."""
    stops = np.unique(np.round(np.quantile(values.astype(float), np.linspace(0.02, 0.98, len(_HEIGHT_COLOURS))), 3))
    return ramp_renderer(_colour_stops(stops), unit)


def _colour_stops(values: AnyArray) -> list[tuple[float, str]]:
    colours = ("#" + bytes(map(int, colour.split(","))).hex() for colour in _HEIGHT_COLOURS)
    return list(zip(values.tolist(), colours, strict=False))


def write_height_style(raster: Path, crs: CRS) -> None:
    """Writes the style beside a raster of heights above ground."""
    stops = np.round(np.divide(_HEIGHTS_M, metres_per_unit(crs)[2]), 1)
    write_ramp_style(raster, _colour_stops(stops), unit_symbols(crs)[1])


def write_class_style(raster: Path) -> None:
    """Writes the style beside a raster of classes."""
    entries = "".join(
        f'<paletteEntry value="{one.value}" label="{one.label}" alpha="255" color="{one.colour}"/>'
        for one in PointClass
        if one not in NOISE
    )
    renderer = (
        '<pipe><rasterrenderer type="paletted" band="1" opacity="1" alphaBand="-1">'
        f"<colorPalette>{entries}</colorPalette></rasterrenderer></pipe>"
    )
    STYLE_FILE.beside(raster).write_text(_QML.format(renderer), encoding="utf-8")


def write_ramp_style(raster: Path, stops: Sequence[tuple[float, str]], unit: str = "") -> None:
    """Writes a style beside a raster; `stops` are rising values with their colours, such as "#ff8000"."""
    STYLE_FILE.beside(raster).write_text(_QML.format(ramp_renderer(stops, unit)), encoding="utf-8")


def ramp_renderer(stops: Sequence[tuple[float, str]], unit: str = "") -> str:
    """As `raster_renderer`, with the stops of `write_ramp_style`."""
    items = "".join(f'<item value="{at}" label="{at:g} {unit}" alpha="255" color="{colour}"/>' for at, colour in stops)
    return (
        '<pipe><rasterrenderer type="singlebandpseudocolor" band="1" opacity="1" alphaBand="-1"><rastershader>'
        f'<colorrampshader colorRampType="INTERPOLATED" classificationMode="1" clip="0" minimumValue="{stops[0][0]}" '
        f'maximumValue="{stops[-1][0]}">{items}</colorrampshader></rastershader></rasterrenderer></pipe>'
    )


def _sample_heights(points: PointDataset) -> Floats:
    step = max(1, points.rows // _SAMPLE)
    return np.concatenate([table.column("z").to_numpy()[::step] for table in points.within(None, ())])


def quality_renderer() -> str:
    """The element of a QGIS style that colours points by their column quality."""
    classes = "".join(
        f'<category symbol="{row}" render="true" value="{value}" type="integer" label="{label}"/>'
        for row, (value, (_, label)) in enumerate(_QUALITY_COLOURS.items())
    )
    colours = [colour for colour, _ in _QUALITY_COLOURS.values()]
    return _renderer('type="categorizedSymbol" attr="quality"', f"<categories>{classes}</categories>", colours)


def _renderer(kind: str, classes: str, colours: Sequence[str]) -> str:
    """Small circles without outline, one colour for each class."""
    symbols = "".join(
        f'<symbol type="marker" name="{row}"><layer class="SimpleMarker" enabled="1"><Option type="Map">'
        f'<Option name="name" value="circle" type="QString"/><Option name="size" value="0.8" type="QString"/>'
        f'<Option name="color" value="{colour},255" type="QString"/>'
        '<Option name="outline_style" value="no" type="QString"/></Option></layer></symbol>'
        for row, colour in enumerate(colours)
    )
    return f"<renderer-v2 {kind}>{classes}<symbols>{symbols}</symbols></renderer-v2>"
