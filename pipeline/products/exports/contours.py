"""Writes contours as GeoPackage or DXF."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryFile

import numpy as np
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.units import horizontal_part, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Ints
from epitransfer.pipeline.inputs.readers.text.outlines import HOLE_SUFFIX
from epitransfer.pipeline.products.exports.geopackage import UNDATED, write_layer
from epitransfer.pipeline.products.rasters.contours import Contours
from epitransfer.pipeline.quality.verdict import Judgement, verdict_lines

_GEOMETRY_TYPE = "LineString Z"
# GDAL would call any other unit inches. The option needs the GDAL of pyogrio 0.12.
_UNITS = {"m": "METERS", "ft": "FEET", "ftUS": "US_SURVEY_FEET"}


def write_contours_gpkg(contours: Contours, path: Path, verdict: Judgement | None = None) -> None:
    """Writes a GeoPackage with the layer `contours`."""
    meaning = f"Contours every {contours.interval}"
    write_layer(contours.lines, path, "contours", _GEOMETRY_TYPE, contours.crs, meaning, UNDATED, verdict)


def write_contours_dxf(contours: Contours, path: Path, verdict: Judgement | None = None) -> None:
    """Writes a drawing with the layers CONTOUR, CONTOUR_INDEX and CONTOUR_FILLED."""
    lines = contours.lines
    layers = np.where(lines.column("is_index").to_numpy(), "CONTOUR_INDEX", "CONTOUR")
    if "is_filled" in lines.column_names:
        layers = np.where(lines.column("is_filled").to_numpy(), "CONTOUR_FILLED", layers)
    write_drawing(lines.column("geometry").to_numpy(), layers, _GEOMETRY_TYPE, contours.crs, path, verdict)


def write_drawing(
    lines: AnyArray, layers: AnyArray, kind: str, crs: CRS, path: Path, verdict: Judgement | None
) -> None:
    """Writes a DXF file with lines (n,) as WKB of this kind, on layers (n,)."""
    import pyogrio  # noqa: PLC0415 - imports pandas, which takes a second

    try:
        pyogrio.raw.write(
            path, lines, [layers.astype(object)], ["Layer"], driver="DXF",
            geometry_type=kind, crs=horizontal_part(crs).to_wkt(),
            dataset_options={"INSUNITS": _UNITS.get(unit_symbols(crs)[0], "UNITLESS")},
        )  # fmt: skip
        complete = pyogrio.read_info(path, force_feature_count=True)["features"] == len(lines)
    except RuntimeError as error:
        raise OSError(str(error)) from error
    if not complete:
        raise OSError("a part of the drawing is missing; is the disk full?")
    if verdict:
        _prepend_comments(path, verdict_lines(verdict))


def list_rings(polygons: AnyArray, layers: AnyArray) -> tuple[AnyArray, AnyArray, Ints]:
    """The rings (r,) of polygons (n,) on layers (n,), the layer of each, and its polygon. Holes get their own layer."""
    rings, owners = shapely.get_rings(polygons, return_index=True)
    is_hole = np.diff(owners, prepend=-1) == 0
    return rings, np.char.add(layers[owners], np.where(is_hole, HOLE_SUFFIX, "")), owners


def _prepend_comments(path: Path, comments: Sequence[str]) -> None:
    """Group code 999 is a comment, which CAD programs skip. GDAL cannot write one."""
    with TemporaryFile(dir=path.parent) as drawing, path.open("r+b") as file:
        end = "\r\n" if file.readline().endswith(b"\r\n") else "\n"
        file.seek(0)
        shutil.copyfileobj(file, drawing)
        drawing.seek(0)
        file.seek(0)
        file.write("".join(f"999{end}{comment}{end}" for comment in comments).encode())
        shutil.copyfileobj(drawing, file)
