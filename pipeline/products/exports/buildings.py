"""Writes the footprints of buildings as GeoPackage or DXF."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.products.exports.contours import list_rings, write_drawing
from epitransfer.pipeline.products.exports.geopackage import UNDATED, write_layer
from epitransfer.pipeline.quality.verdict import Judgement


def write_buildings_gpkg(footprints: pa.Table, crs: CRS, path: Path, verdict: Judgement | None = None) -> None:
    """Writes a GeoPackage with the layer `buildings`."""
    meaning = "The outlines of the roofs, with their areas and heights"
    write_layer(footprints, path, "buildings", "Polygon", horizontal_part(crs), meaning, UNDATED, verdict)


def write_buildings_dxf(footprints: pa.Table, crs: CRS, path: Path, verdict: Judgement | None = None) -> None:
    """Writes closed 3D lines on the layers BUILDING and BUILDING_HOLE, at the height of the ground."""
    polygons = shapely.from_wkb(footprints.column("geometry").to_numpy())
    rings, layers, owners = list_rings(polygons, np.full(len(polygons), "BUILDING"))
    corners, ring = shapely.get_coordinates(rings, return_index=True)
    ground = footprints.column("ground_z").to_numpy()[owners[ring]]
    lines = shapely.linestrings(np.column_stack([corners, ground]), indices=ring) if len(rings) else rings
    write_drawing(shapely.to_wkb(lines), layers, "LineString Z", crs, path, verdict)
