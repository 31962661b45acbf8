"""The footprints of flights, and the GeoParquet table that holds them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.geodesy.crs_texts import join_height_axis, split_height_axis
from epitransfer.pipeline.core.points.geoparquet import GEO_VERSION
from epitransfer.schemas.flights import FLIGHTS
from epitransfer.schemas.points import GEOMETRY

# Along the longer side of a flight.
_CELLS = 64


def outline_points(tables: Iterable[pa.Table], bounds: Sequence[float]) -> str:
    """The cells that have points, without holes: a MultiPolygon as hexadecimal WKB. `bounds` (6,) are theirs."""
    corner = np.array(bounds[:2])
    cell = float(np.max(bounds[3:5] - corner)) / _CELLS or 1.0
    has_points = np.zeros((_CELLS + 1, _CELLS + 1), bool)
    for table in tables:
        columns, rows = ((table[axis].to_numpy() - start) // cell for axis, start in zip("xy", corner, strict=True))
        has_points[columns.astype(int), rows.astype(int)] = True
    lower = np.argwhere(has_points).T
    cells = shapely.get_parts(shapely.union_all(shapely.box(*lower, *(lower + 1))))
    filled = shapely.union_all(shapely.polygons(shapely.get_exterior_ring(cells))).simplify(0.0)
    placed = shapely.transform(filled, lambda xy: corner + cell * xy)
    return str(shapely.multipolygons(shapely.get_parts(placed)).wkb_hex)


def tabulate_flights(rows: Iterable[Mapping[str, Any]], crs: CRS) -> pa.Table:
    """The table of FLIGHTS, from rows with the footprints of `outline_points`."""
    table = FLIGHTS.from_rows({**row, GEOMETRY: bytes.fromhex(row[GEOMETRY])} for row in rows)
    column = {"encoding": "WKB", "geometry_types": ["MultiPolygon"], "crs": split_height_axis(crs).to_json_dict()}
    geo = {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}
    return table.replace_schema_metadata({**table.schema.metadata, b"geo": json.dumps(geo)})


def list_rows(table: pa.Table) -> list[dict[str, Any]]:
    """The inverse of `tabulate_flights`, with times in nanoseconds."""
    plain = [one.with_type(pa.int64()) if pa.types.is_timestamp(one.type) else one for one in table.schema]
    rows = table.cast(pa.schema(plain)).to_pylist()
    return [row | {GEOMETRY: row[GEOMETRY].hex().upper()} for row in rows]


def read_crs(tags: Mapping[bytes, bytes]) -> CRS:
    """From the metadata of a GeoParquet file; raises a ValueError if they have none."""
    with suppress(KeyError, TypeError, CRSError):
        return join_height_axis(CRS.from_json_dict(json.loads(tags[b"geo"])["columns"][GEOMETRY]["crs"]))
    raise ValueError("no CRS")
