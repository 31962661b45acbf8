"""A QGIS project of a run: the layers of the report's map, points by height and by quality, and the covered area."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa
from PIL import Image
from pyarrow import csv

from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.core.geodesy.units import unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.products.exports.spreadsheets import escape_formulas
from epitransfer.pipeline.products.exports.styles import (
    height_renderer,
    quality_renderer,
    ramp_renderer,
    raster_renderer,
)
from epitransfer.pipeline.products.rasters.tiff_file import NO_DATA_TAG
from epitransfer.pipeline.products.report.map_layers import MapLayer
from epitransfer.pipeline.products.report.page import load_template
from epitransfer.pipeline.products.report.run_data import RunData, left_out_photos, thin_rows

PROJECT = "map.qgs"
_DATA = "map"
_MOST_POINTS = 50_000
_COLUMNS = ("x", "y", "z", "sigma_z_m", "sigma_shape_m", "sigma_local_m", "quality", "n_pairs", "frame_id")
# Smaller gaps between points belong to the covered area.
_GAP_CELLS = 5
_MOST_CELLS = 400
# Tags of GeoTIFF.
_PIXEL_SCALE, _TIE_POINT = 33550, 33922
_PICTURE_RENDERER = (
    '<pipe><rasterrenderer type="multibandcolor" redBand="1" greenBand="2" blueBand="3" alphaBand="4" opacity="1"/>'
    '<rasterresampler maxOversampling="2" zoomedInResampler="bilinear" zoomedOutResampler="bilinear"/></pipe>'
)


@dataclass(frozen=True, slots=True)
class _Layer:
    """A layer of the project."""

    name: str
    source: str  # file and the columns with the geometry
    geometry: str  # empty for a raster
    renderer: str  # XML element
    shown: bool = True


def write_qgis_project(run: RunData, folder: Path, title: str, rasters: Sequence[MapLayer] = ()) -> None:
    """Writes `map.qgs` and its tables, as CSV: unlike a GeoPackage, QGIS never changes them."""
    points = run.points
    if points is None:
        return
    (folder / _DATA).mkdir(exist_ok=True)
    shown = thin_rows(run.point_sample.select(_COLUMNS), _MOST_POINTS)
    _write_csv(shown, folder / _DATA / "points.csv")
    placed = run.flight.refined_poses
    at = run.map_frame.from_enu(np.array([pose.centre for pose in placed.values()]).reshape(-1, 3))
    sigma = numpy_columns(run.poses, ("sigma_east_m", "sigma_north_m", "sigma_up_m"))
    names = ("x", "y", "z", "sigma_east_m", "sigma_north_m", "sigma_up_m")
    columns = dict(zip(names, np.round([*at.T, *sigma.T], 4), strict=True))
    _write_csv(pa.table({"frame_id": list(placed), **columns}), folder / _DATA / "photos.csv")
    xyz = numpy_columns(shown, ("x", "y", "z"))
    places = numpy_columns(run.point_sample, ("x", "y"))
    # The points are stored along a curve, so each follows a neighbour.
    area = outline_wkt(
        places, max(4.0 * float(np.median(np.hypot(*np.diff(places, axis=0, append=places[-1:]).T))), 0.05)
    )
    left_out = left_out_photos(run)
    _write_csv(left_out, folder / _DATA / "left_out.csv")
    _write_csv(pa.table({"wkt": [area]}), folder / _DATA / "area.csv")
    part = "" if shown.num_rows == points.rows else f" ({shown.num_rows:,} of {points.rows:,})"
    xy = "xField=x&yField=y&zField=z"
    by_height = height_renderer(xyz[:, 2], unit_symbols(points.crs)[1])
    crosses = _Layer("photos left out", f"left_out.csv?type=csv&{xy}", "Point", _LEFT_OUT_SYMBOL)
    layers = (
        *([crosses] if left_out.num_rows else []),
        _Layer("photos", f"photos.csv?type=csv&{xy}", "Point", _PHOTO_SYMBOL),
        _Layer(f"points by height{part}", f"points.csv?type=csv&{xy}", "Point", by_height, shown=not rasters),
        _Layer(f"points by quality{part}", f"points.csv?type=csv&{xy}", "Point", quality_renderer(), shown=False),
        _Layer("covered area", "area.csv?type=csv&wktField=wkt", "Polygon", _AREA_SYMBOL, shown=not rasters),
        # The first raster lies lowest, so that any other one covers it.
        *(one for raster in rasters[::-1] for one in _write_raster(raster, folder / _DATA, shown=raster is rasters[0])),
    )
    crs = points.crs.sub_crs_list[0] if points.crs.is_compound else points.crs.to_2d()
    corners = np.reshape(rasters[0].grid.box, (2, 2)) if rasters else np.concatenate([xyz, at])[:, :2]
    (folder / PROJECT).write_text(
        load_template("map.qgs.jinja").render(
            title=title,
            folder=_DATA,
            crs="" if run.is_local else crs.to_wkt("WKT2_2019"),
            has_unit=has_unit(points.crs),
            layers=label_lengths(layers, has_unit=has_unit(points.crs)),
            lower=corners.min(axis=0).tolist(),
            upper=corners.max(axis=0).tolist(),
        ),
        encoding="utf-8",
    )


def _write_raster(layer: MapLayer, folder: Path, *, shown: bool) -> Iterator[_Layer]:
    """Writes the values and the picture of a layer as TIFFs with their place; the project names the CRS.

    Importing GDAL would take longer than all of this.
    """
    grid, stem = layer.grid, layer.name.replace(" ", "_")
    tags = {_PIXEL_SCALE: (grid.cell, grid.cell, 0.0), _TIE_POINT: (0.0, 0.0, 0.0, grid.west, grid.north, 0.0)}
    if layer.values is not None and (known := layer.values[np.isfinite(layer.values)]).size:
        Image.fromarray(layer.values).save(folder / f"{stem}_values.tif", tiffinfo={**tags, NO_DATA_TAG: "nan"})
        renderer = ramp_renderer(layer.colours) if layer.colours else raster_renderer(known)
        yield _Layer(layer.quantity, f"{stem}_values.tif", "", renderer, shown=shown and bool(layer.colours))
    if layer.picture is not None and not layer.colours:
        Image.fromarray(layer.picture).save(folder / f"{stem}.tif", tiffinfo=tags)
        yield _Layer(layer.name, f"{stem}.tif", "", _PICTURE_RENDERER, shown)


def _write_csv(table: pa.Table, path: Path) -> None:
    texts = pa.table([escape_formulas(column) for column in table.columns], names=table.column_names)
    csv.write_csv(texts, path, csv.WriteOptions(quoting_style="needed"))


def outline_wkt(xy: Floats, cell_m: float) -> str:
    """The area around points (n, 2), to a cell, as WKT polygons with their holes."""
    low = xy.min(axis=0)
    cell = max(cell_m, float(np.ptp(xy, axis=0).max()) / _MOST_CELLS)
    at = np.floor((xy - low) / cell).astype(np.int64) + _GAP_CELLS
    mask = np.zeros(at.max(axis=0)[::-1] + _GAP_CELLS + 1, np.uint8)
    mask[at[:, 1], at[:, 0]] = 1
    mask = np.asarray(cv2.morphologyEx(mask, cv2.MORPH_CLOSE, np.ones((_GAP_CELLS, _GAP_CELLS), np.uint8)), np.uint8)
    # With three pixels per cell and one around it, cells that touch at a corner form a valid polygon.
    fine = cv2.dilate(mask.repeat(3, axis=1).repeat(3, axis=0), np.ones((3, 3), np.uint8))
    rings, tree = cv2.findContours(fine, cv2.RETR_CCOMP, cv2.CHAIN_APPROX_SIMPLE)
    texts = []
    for ring in rings:
        corners = low + ((np.concatenate([ring, ring[:1]])[:, 0] + 0.5) / 3.0 - _GAP_CELLS) * cell
        texts.append("(" + ",".join(f"{x:.2f} {y:.2f}" for x, y in corners.tolist()) + ")")
    parents = tree[0, :, 3].tolist()
    polygons = [
        "(" + ",".join([texts[k], *(texts[j] for j, parent in enumerate(parents) if parent == k)]) + ")"
        for k, parent in enumerate(parents)
        if parent < 0
    ]
    return f"MULTIPOLYGON({','.join(polygons)})"


def _single_symbol(kind: str, layer: str, options: dict[str, str]) -> str:
    inside = "".join(f'<Option name="{name}" value="{value}" type="QString"/>' for name, value in options.items())
    return (
        f'<renderer-v2 type="singleSymbol"><symbols><symbol type="{kind}" name="0"><layer class="{layer}" enabled="1">'
        f'<Option type="Map">{inside}</Option></layer></symbol></symbols></renderer-v2>'
    )


_PHOTO_SYMBOL = _single_symbol(
    "marker", "SimpleMarker", {"name": "triangle", "size": "2.6", "color": "60,60,60,255", "outline_color": "white"}
)
_LEFT_OUT_SYMBOL = _single_symbol(
    "marker", "SimpleMarker", {"name": "cross2", "size": "3", "outline_color": "215,25,28,255", "outline_width": "0.8"}
)
_AREA_SYMBOL = _single_symbol(
    "fill", "SimpleFill", {"style": "no", "outline_color": "47,127,209,255", "outline_width": "0.5"}
)
