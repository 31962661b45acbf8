"""Writes contours as GeoPackage or DXF."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from pipeline.exports.geopackage import UNDATED, write_layer
from pipeline.geodesy.units import horizontal_part
from pipeline.rasters.contours import Contours

_GEOMETRY_TYPE = "LineString Z"


def write_contours_gpkg(contours: Contours, path: Path) -> None:
    """Writes a GeoPackage with the layer `contours`."""
    meaning = f"Contours every {contours.interval}"
    write_layer(contours.lines, path, "contours", _GEOMETRY_TYPE, contours.crs, meaning, UNDATED)


def write_contours_dxf(contours: Contours, path: Path) -> None:
    """Writes a drawing with the layers CONTOUR and CONTOUR_INDEX."""
    import pyogrio  # noqa: PLC0415 - imports pandas, which takes a second

    lines = contours.lines
    layers = np.where(lines.column("is_index").to_numpy(), "CONTOUR_INDEX", "CONTOUR")
    try:
        pyogrio.raw.write(
            path, lines.column("geometry").to_numpy(), [layers.astype(object)], ["Layer"], driver="DXF",
            geometry_type=_GEOMETRY_TYPE, crs=horizontal_part(contours.crs).to_wkt(),
        )  # fmt: skip
        complete = pyogrio.read_info(path, force_feature_count=True)["features"] == lines.num_rows
    except RuntimeError as error:
        raise OSError(str(error)) from error
    if not complete:
        raise OSError("a part of the drawing is missing; is the disk full?")
