"""The STAC item that describes a dataset of points."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa
from pyproj import CRS

from epitransfer.pipeline.core.flight_label import LABEL_KEY, FlightLabel
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.schemas import POINTS
from epitransfer.schemas.points import GEOMETRY


@dataclass(frozen=True, slots=True)
class TileFile:
    """One file of the dataset."""

    name: str  # Of the tile, and the file's stem
    rows: int
    bounds: tuple[float, ...]  # xmin, ymin, zmin, xmax, ymax, zmax in the dataset's CRS
    times_ns: tuple[int, int] | None  # First and last exposure, ns since 1970 UTC; None if unknown


STAC_VERSION = "1.1.0"
EXTENSIONS = (
    "https://stac-extensions.github.io/projection/v2.0.0/schema.json",
    "https://stac-extensions.github.io/pointcloud/v2.0.0/schema.json",
    "https://stac-extensions.github.io/table/v1.2.0/schema.json",
)
PARQUET_MEDIA_TYPE = "application/vnd.apache.parquet"

_DIMENSION_KINDS = (
    (pa.types.is_floating, "floating"),
    (pa.types.is_unsigned_integer, "unsigned"),
    (pa.types.is_integer, "signed"),
    (pa.types.is_timestamp, "signed"),
)
# STAC requires an interval even if no image has a time.
_ANY_TIME = ("0001-01-01T00:00:00Z", "9999-12-31T23:59:59Z")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# Points per edge of the footprint: straight edges in the CRS are curved in longitude and latitude.
_EDGE_POINTS = 8


def build_stac_item(
    files: Sequence[TileFile], crs: CRS, item_id: str, description: str, label: FlightLabel | None = None
) -> dict[str, Any]:
    """Builds the STAC item, a GeoJSON feature, of a dataset in the folder `item_id`. A label gives it its id."""
    name = label.flight_id if label else item_id
    bounds = _join_bounds(files)
    rows = sum(file.rows for file in files)
    authority = crs.to_authority()
    return {
        "type": "Feature",
        "stac_version": STAC_VERSION,
        "stac_extensions": list(EXTENSIONS),
        "id": name,
        **_spatial_extent(crs, bounds),
        "properties": {
            "title": name,
            **({LABEL_KEY: asdict(label)} if label else {}),
            "description": description,
            **_temporal_extent(files),
            "proj:code": ":".join(authority) if authority else None,
            "proj:projjson": crs.to_json_dict(),
            "proj:bbox": bounds,
            "pc:count": rows,
            "pc:type": "eopc",
            "pc:schemas": list(_dimensions()),
            "table:row_count": rows,
            "table:primary_geometry": GEOMETRY,
            "table:columns": [
                {"name": column.name, "description": column.meaning, "type": str(column.type)}
                for column in POINTS.columns
            ],
        },
        "links": [],
        "assets": {
            file.name: {
                "href": f"./{item_id}/{file.name}.parquet",
                "type": PARQUET_MEDIA_TYPE,
                "title": f"{file.rows} points of tile {file.name}",
                "roles": ["data"],
                "proj:bbox": list(file.bounds),
                "table:row_count": file.rows,
            }
            for file in files
        },
    }


def build_stac_collection(files: Sequence[TileFile], crs: CRS, items: Sequence[str]) -> dict[str, Any]:
    """Builds the collection of some flights, given their files and the relative paths of their items."""
    box = _spatial_extent(crs, _join_bounds(files)).get("bbox", [-180.0, -90.0, 180.0, 90.0])
    times = _temporal_extent(files)
    links = [{"rel": "item", "href": f"./{item}", "type": "application/geo+json"} for item in items]
    return {
        "type": "Collection",
        "stac_version": STAC_VERSION,
        "id": LABEL_KEY,
        "description": f"Points of drone flights with their covariances, in {crs.name}",
        "license": "other",
        LABEL_KEY: {"flights": len(files)},
        "extent": {
            "spatial": {"bbox": [box]},
            "temporal": {"interval": [[times["start_datetime"], times["end_datetime"]]]},
        },
        "links": [{"rel": "root", "href": "./collection.json", "type": "application/json"}, *links],
        "assets": {"flights": {"href": "./flights.parquet", "type": PARQUET_MEDIA_TYPE, "roles": ["metadata"]}},
    }


def _join_bounds(files: Sequence[TileFile]) -> list[float]:
    boxes = np.array([file.bounds for file in files])
    return [*boxes[:, :3].min(axis=0).tolist(), *boxes[:, 3:].max(axis=0).tolist()]


def _spatial_extent(crs: CRS, bounds: Sequence[float]) -> dict[str, Any]:
    """Footprint and box in longitude and latitude (WGS 84); none in a local frame, at a pole or across 180 degrees."""
    if is_engineering(crs):
        return {"geometry": None}
    west, south, _, east, north, _ = bounds
    corners = np.array([(west, south), (east, south), (east, north), (west, north), (west, south)])
    along = np.linspace(0.0, 1.0, _EDGE_POINTS, endpoint=False)[:, None]
    x, y = np.concatenate([start + (end - start) * along for start, end in pairwise(corners)]).T
    horizontal = crs.sub_crs_list[0] if crs.is_compound else crs.to_2d()
    to_geographic = make_transformer(horizontal, "EPSG:4326")
    # Nine decimals are 0.1 mm, and hide the last digits, which differ between builds of PROJ.
    ring = np.round(np.stack(to_geographic.transform(x, y), axis=-1), 9)
    low, high = ring.min(axis=0), ring.max(axis=0)
    if high[0] - low[0] > 180.0:
        return {"geometry": None}
    outline = {"type": "Polygon", "coordinates": [[*ring.tolist(), ring[0].tolist()]]}
    return {"geometry": outline, "bbox": [*low.tolist(), *high.tolist()]}


def _temporal_extent(files: Sequence[TileFile]) -> dict[str, Any]:
    spans = [file.times_ns for file in files if file.times_ns is not None]
    if not spans:
        return {"datetime": None, "start_datetime": _ANY_TIME[0], "end_datetime": _ANY_TIME[1]}
    first, last = min(span[0] for span in spans), max(span[1] for span in spans)
    return {"datetime": None, "start_datetime": _rfc3339(first), "end_datetime": _rfc3339(last)}


def _rfc3339(time_ns: int) -> str:
    return (_EPOCH + timedelta(microseconds=time_ns // 1000)).isoformat().replace("+00:00", "Z")


def _dimensions() -> Iterator[dict[str, Any]]:
    """The number columns for the pointcloud extension."""
    for field in POINTS.arrow_schema():
        kind = next((kind for is_kind, kind in _DIMENSION_KINDS if is_kind(field.type)), None)
        if kind is not None:
            yield {"name": field.name, "size": field.type.bit_width // 8, "type": kind}
