"""Writes the part of the orthophoto that each photo gives, as GeoPackage or DXF."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.units import GroundScale, horizontal_part
from epitransfer.pipeline.products.exports.contours import list_rings, write_drawing
from epitransfer.pipeline.products.exports.geopackage import UNDATED, write_layer
from epitransfer.pipeline.quality.verdict import Judgement

Parts = Mapping[str, shapely.MultiPolygon]
"""By frame_id."""

# CAD programs refuse a drawing with one of these in the name of a layer.
_NOT_IN_LAYERS = re.compile(r'[<>/\\":;?*|,=`]')


def name_layer(frame_id: str) -> str:
    """The layer of a photo in a drawing."""
    return _NOT_IN_LAYERS.sub("_", frame_id)


def write_seamlines_gpkg(
    parts: Parts, crs: CRS, path: Path, verdict: Judgement | None = None, *, ground_z: float = 0.0
) -> None:
    """Writes a GeoPackage with the layer `seamlines`: one row for each photo. Areas are on the ground, at that z."""
    shapes = np.array(list(parts.values()))
    scale = GroundScale(crs)
    middles = shapely.get_coordinates(shapely.centroid(shapes))
    ground_m2 = [scale.at(np.append(middle, ground_z))[:2].prod() for middle in middles]  # of a square unit
    rows = pa.table(
        {
            "photo": list(parts),
            "area_m2": shapely.area(shapes) * ground_m2,
            "geometry": pa.array(shapely.to_wkb(shapes), pa.binary()),
        }
    )
    meaning = "The part of the orthophoto that each photo gives"
    write_layer(rows, path, "seamlines", "MultiPolygon", horizontal_part(crs), meaning, UNDATED, verdict)


def write_seamlines_dxf(
    parts: Parts, crs: CRS, path: Path, verdict: Judgement | None = None, *, ground_z: float = 0.0
) -> None:
    """Writes closed lines, on a layer for each photo, and another for its holes. They have no heights."""
    del ground_z
    polygons, photos = shapely.get_parts(np.array(list(parts.values())), return_index=True)
    rings, layers, _ = list_rings(polygons, np.array([name_layer(name) for name in parts], np.str_)[photos])
    # WKB has no rings, and writes them as lines.
    write_drawing(shapely.to_wkb(rings), layers, "LineString", crs, path, verdict)
