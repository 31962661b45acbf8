"""One table of the flights of several datasets, with their footprints in longitude and latitude."""

from __future__ import annotations

import io
import json
from collections.abc import Iterable
from pathlib import Path

import numpy as np
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.tables import open_writer
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.points.geoparquet import GEO_VERSION
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset, read_footprint
from epitransfer.schemas.flights import CATALOGUE
from epitransfer.schemas.points import GEOMETRY

_LONGITUDE_LATITUDE = "OGC:CRS84"
# 0.1 mm. It hides the last digits, which differ between builds of PROJ.
_DECIMALS = 9


def encode_catalogue(datasets: Iterable[FlightDataset], root: Path) -> bytes:
    """The GeoParquet file of CATALOGUE for the folder `root`. Equal datasets give equal bytes."""
    rows = []
    for dataset in datasets:
        place = _name_place(dataset.location, root)
        for row in dataset.rows.values():
            footprint = _convert_footprint(read_footprint(row), require(dataset.crs))
            rows.append(row | {"dataset": place, "path": f"{place}/{row['file']}", GEOMETRY: footprint})
    table = CATALOGUE.from_rows(rows)
    column = {"encoding": "WKB", "geometry_types": ["MultiPolygon"], "crs": CRS(_LONGITUDE_LATITUDE).to_json_dict()}
    geo = {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}
    content = io.BytesIO()
    with open_writer(content, table.schema.with_metadata({**table.schema.metadata, b"geo": json.dumps(geo)})) as writer:
        writer.write_table(table)
    return content.getvalue()


def _name_place(location: str, root: Path) -> str:
    """Of a dataset outside `root`, only its name: its path would show folders of this machine."""
    if "://" in location:
        return location
    folder = Path(location)
    is_inside = folder.is_relative_to(root) and ".." not in folder.relative_to(root).parts
    return folder.relative_to(root).as_posix() if is_inside else folder.name


def _convert_footprint(footprint: shapely.Geometry, crs: CRS) -> bytes | None:
    """A MultiPolygon as WKB; None in a local frame."""
    if is_engineering(crs):
        return None
    transformer = make_transformer(horizontal_part(crs), _LONGITUDE_LATITUDE)
    outline = shapely.transform(footprint, lambda xy: np.column_stack(transformer.transform(*xy.T)).round(_DECIMALS))
    west, _, east, _ = outline.bounds
    parts = shapely.get_parts(outline) if east - west <= 180.0 else _cut_at_antimeridian(outline)
    return bytes(shapely.MultiPolygon(parts).wkb)


def _cut_at_antimeridian(outline: shapely.Geometry) -> list[shapely.Polygon]:
    """As RFC 7946 asks. Otherwise, the outline would span the globe."""
    unwrapped = shapely.transform(outline, lambda xy: np.column_stack([xy[:, 0] % 360.0, xy[:, 1]]))
    west = unwrapped & shapely.box(0.0, -90.0, 180.0, 90.0)
    east = shapely.transform(unwrapped & shapely.box(180.0, -90.0, 360.0, 90.0), lambda xy: xy - np.array([360.0, 0.0]))
    return [part for part in shapely.get_parts([west, east]) if part.area]
