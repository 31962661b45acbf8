"""Reads and writes the points dataset: tiled GeoParquet files and the STAC item that describes them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any, Self

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyproj import CRS, Transformer
from pyproj.exceptions import CRSError

from pipeline.engine.earlier_tables import upgrade_table
from pipeline.engine.errors import InputError
from pipeline.engine.tables import parquet_files
from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import GroundScale, metres_per_unit, unit_symbols
from pipeline.geometry.arrays import AnyArray, Floats, Ints, covariances_from_columns
from schemas import POINTS, SchemaError, TableSchema
from schemas.points import BBOX, GEOMETRY

POINT_Z = 1001
"""The ISO type code of a point with z (OGC 06-103r4, 8.2.3)."""

# Byte order 1 is little endian.
_RECORD = np.dtype([("order", "u1"), ("type", "<u4"), ("xyz", "<f8", 3)])


def encode_wkb_column(points: Floats) -> pa.BinaryArray:
    """Encodes points (n, 3) as an Arrow column of WKB, 29 bytes each."""
    records = np.empty(len(points), _RECORD)
    records["order"], records["type"], records["xyz"] = 1, POINT_Z, points
    ends = np.arange(len(points) + 1, dtype=np.int32) * _RECORD.itemsize
    return pa.Array.from_buffers(pa.binary(), len(points), [None, pa.py_buffer(ends), pa.py_buffer(records.tobytes())])


GEO_VERSION = "1.1.0"
"""Version of the `geo` key; the files also use Parquet's native GEOMETRY type."""

ROW_GROUP = 50_000
"""Rows per row group, the smallest unit of a bbox query."""

_AXES = ("x", "y", "z")
_IDENTIFIERS = ("frame_id", "tile")


class _GeoArrowWkb(pa.ExtensionType):  # type: ignore[misc]  # pyarrow has no types
    """WKB with a CRS; pyarrow writes it as Parquet's GEOMETRY."""

    def __init__(self, crs: Mapping[str, Any]) -> None:
        self._crs = dict(crs)
        super().__init__(pa.binary(), "geoarrow.wkb")

    def __arrow_ext_serialize__(self) -> bytes:
        return json.dumps({"crs": self._crs}).encode()

    @classmethod
    def __arrow_ext_deserialize__(cls, storage: pa.DataType, serialized: bytes) -> _GeoArrowWkb:
        del storage
        return cls(json.loads(serialized)["crs"])


@dataclass(frozen=True, slots=True)
class TileFile:
    """One file of the dataset."""

    name: str  # Of the tile, and the file's stem
    rows: int
    bounds: tuple[float, ...]  # xmin, ymin, zmin, xmax, ymax, zmax in the dataset's CRS
    times_ns: tuple[int, int] | None  # First and last exposure, ns since 1970 UTC; None if unknown


def geometry_columns(xyz: Floats) -> dict[str, object]:
    """The columns x, y, z, geometry and bbox of points (n, 3)."""
    corners = [pa.array(xyz[:, axis]) for axis in range(3)]
    return {
        **dict(zip(_AXES, corners, strict=True)),
        GEOMETRY: encode_wkb_column(xyz),
        "bbox": pa.StructArray.from_arrays([*corners, *corners], fields=list(BBOX)),
    }


def tile_table(columns: Mapping[str, object], tile: str) -> pa.Table:
    """Builds a tile's table from the other columns of POINTS; computes geometry, bbox and tile name."""
    xyz = np.stack([np.asarray(columns[axis], np.float64) for axis in _AXES], axis=-1)
    return POINTS.from_columns({**columns, **geometry_columns(xyz), "tile": pa.array([tile] * len(xyz), pa.string())})


def in_crs_units(table: pa.Table, crs: CRS) -> pa.Table:
    """A table of POINTS whose coordinates are metres on the grid of a CRS, in the units of this CRS."""
    units = metres_per_unit(crs)
    if np.all(units == 1.0):
        return table
    columns = {name: table.column(name) for name in table.column_names}
    return POINTS.from_columns(columns | geometry_columns(coordinates(table) / units))


def _with_units(schema: pa.Schema, crs: CRS) -> pa.Schema:
    level, up = unit_symbols(crs)
    for name, unit in {GEOMETRY: level, "bbox": level, "x": level, "y": level, "z": up}.items():
        field = schema.field(name)
        schema = schema.set(schema.get_field_index(name), field.with_metadata({**field.metadata, b"unit": unit}))
    return schema


def write_dataset(folder: Path, tiles: Iterable[pa.Table], crs: CRS) -> list[TileFile]:
    """Writes one file per non-empty table of a tile; keeps only one in memory."""
    written = []
    for table in tiles:
        name = table.column("tile")[0].as_py()
        with PointsWriter(folder / f"{name}.parquet", crs, bounds_of(table)) as writer:
            writer.write(table)
        written.append(TileFile(name, table.num_rows, bounds_of(table), _times(table)))
    return written


class PointsWriter:
    """Writes one file, table by table; equal tables give equal bytes. `bounds` are those of all its points."""

    def __init__(self, path: Path, crs: CRS, bounds: tuple[float, ...], schema: TableSchema = POINTS) -> None:
        projjson = crs.to_json_dict()
        plain = _with_units(schema.arrow_schema(), crs)
        geometry = plain.field(GEOMETRY).with_type(_GeoArrowWkb(projjson))
        metadata = {**(plain.metadata or {}), b"geo": json.dumps(_geo(projjson, bounds)).encode()}
        self._schema = plain.set(plain.get_field_index(GEOMETRY), geometry).with_metadata(metadata)
        floats = [field.name for field in plain if pa.types.is_floating(field.type)]
        self._writer = pq.ParquetWriter(
            path,
            self._schema,
            compression="zstd",
            compression_level=3,
            use_dictionary=[name for name in _IDENTIFIERS if name in plain.names],
            use_byte_stream_split=[*floats, *(f"bbox.{field.name}" for field in BBOX)],
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._writer.close()

    def write(self, table: pa.Table) -> None:
        """Writes a table in row groups of equal size."""
        groups = max(-(-table.num_rows // ROW_GROUP), 1)
        self._writer.write_table(table.cast(self._schema), row_group_size=-(-table.num_rows // groups))


class PointDataset:
    """Reads the points dataset of a run; raises an InputError if there is none, or a file is damaged.

    Dense points come with `correlation_m`: those nearer to one another than this share their local errors.
    """

    def __init__(self, folder: Path, correlation_m: float = 0.0) -> None:
        self.correlation_m = correlation_m
        self.files = parquet_files(folder)
        if not self.files:
            raise InputError(
                "E-POINTS-01",
                "the run has no points",
                where=str(folder),
                expected="a GeoParquet dataset",
                hint="run: epitransfer fuse RUN",
            )
        self.rows = 0
        boxes: list[list[float]] = []
        latest: list[int] = []
        for path in self.files:
            metadata, geo = _metadata(path)
            self.rows += metadata.num_rows
            boxes.append(geo["bbox"])
            latest += _latest_times(metadata)
            if path == self.files[0]:
                self.crs = _crs(path, geo)
        self.last_time_ns = max(latest, default=None)
        self._set_boxes(np.array(boxes, np.float64))

    def _set_boxes(self, boxes: Floats) -> None:
        self.boxes = boxes  # (files, 6) bounds of each file
        self.bounds = (*boxes[:, :3].min(axis=0).tolist(), *boxes[:, 3:].max(axis=0).tolist())

    @property
    def is_dense(self) -> bool:
        """Whether these are the points of depth maps."""
        return self.correlation_m > 0.0

    @property
    def box(self) -> tuple[float, ...]:
        """West, south, east and north of the bounds."""
        return (*self.bounds[:2], *self.bounds[3:5])

    @property
    def middle(self) -> Floats:
        """(3,) the middle of the bounds."""
        return np.mean([self.bounds[:3], self.bounds[3:]], axis=0)

    def ground_scale(self) -> Floats:
        """(3,) metres on the ground per unit of x, y and z, in the middle."""
        return GroundScale(self.crs).at(self.middle)

    def tables(self) -> Iterator[pa.Table]:
        """Yields the row groups as tables of POINTS with plain WKB."""
        return self.within(None)

    def within(self, box: Sequence[float] | None, columns: Sequence[str] | None = None) -> Iterator[pa.Table]:
        """Yields the points in a box (west, south, east, north), or all; reads only the row groups there.

        With `columns`, the tables have x, y, z, quality and these.
        """
        for path in self.files if box is None else self.files_within(box):
            for table in self.file_tables(path, columns, box):
                inside = table
                if box is not None:
                    x, y = (table.column(axis).to_numpy() for axis in "xy")
                    inside = table.filter((x >= box[0]) & (y >= box[1]) & (x <= box[2]) & (y <= box[3]))
                if inside.num_rows:
                    yield inside

    def files_within(self, box: Sequence[float]) -> list[Path]:
        """The files whose bounds touch a box."""
        touched = np.all((self.boxes[:, :2] <= box[2:]) & (self.boxes[:, 3:5] >= box[:2]), axis=1)
        return [self.files[number] for number in np.flatnonzero(touched)]

    def file_tables(
        self, path: Path, columns: Sequence[str] | None = None, box: Sequence[float] | None = None
    ) -> Iterator[pa.Table]:
        """Yields the row groups of one file, or those that touch a box."""
        names = None if columns is None else list(dict.fromkeys((*_AXES, "quality", *columns)))
        try:
            with pq.ParquetFile(path, arrow_extensions_enabled=False) as file:
                # Earlier versions lack some columns.
                stored = names is not None and {*names} <= {*file.schema_arrow.names} - {GEOMETRY}
                for group in range(file.num_row_groups):
                    if box is not None and not _touches(file.metadata, group, box):
                        continue
                    if stored:
                        yield file.read_row_group(group, names, use_threads=False)
                    else:
                        table = upgrade_table(remove_extension_type(file.read_row_group(group)), POINTS.name)
                        yield table if names is None else table.select(names)
        except (pa.ArrowException, OSError) as error:
            raise _unreadable(path, str(error)) from error


def _touches(metadata: pq.FileMetaData, group: int, box: Sequence[float]) -> bool:
    """Whether a row group may have points in a box, by its statistics."""
    ranges = (metadata.row_group(group).column(metadata.schema.names.index(axis)).statistics for axis in "xy")
    return all(
        found is None or not found.has_min_max or (found.min <= high and found.max >= low)
        for found, low, high in zip(ranges, box[:2], box[2:], strict=True)
    )


def remove_extension_type(table: pa.Table) -> pa.Table:
    """Converts the geometry to plain binary if pyarrow loaded it as an extension type."""
    index = table.schema.get_field_index(GEOMETRY)
    if isinstance(table.schema.field(index).type, pa.ExtensionType):
        column = pa.chunked_array([chunk.storage for chunk in table.column(index).chunks], pa.binary())
        return table.set_column(index, table.schema.field(index).with_type(pa.binary()), column)
    return table


def bounds_of(table: pa.Table) -> tuple[float, ...]:
    """xmin, ymin, zmin, xmax, ymax, zmax of a table of POINTS; NaN if it is empty."""
    if not table.num_rows:
        return (float("nan"),) * 6
    xyz = coordinates(table)
    return (*xyz.min(axis=0).tolist(), *xyz.max(axis=0).tolist())


COVARIANCE = ("sigma_x_m", "sigma_y_m", "sigma_z_m", "cov_xy", "cov_xz", "cov_yz")
"""The columns of POINTS with the covariance of a point."""


def covariances(table: pa.Table) -> Floats:
    """(n, 3, 3) m^2 covariances of a table of POINTS."""
    return covariances_from_columns([table.column(name).to_numpy() for name in COVARIANCE])


def coordinates(table: pa.Table) -> Floats:
    """(n, 3) x, y, z of a table of POINTS."""
    columns: list[AnyArray] = [table.column(axis).to_numpy() for axis in _AXES]
    return np.stack(columns, axis=-1)


def _times(table: pa.Table) -> tuple[int, int] | None:
    times = table.column("time").drop_null().cast(pa.int64()).to_numpy()
    return (int(times.min()), int(times.max())) if len(times) else None


def _geo(projjson: Mapping[str, Any], bounds: tuple[float, ...]) -> dict[str, Any]:
    """The `geo` key of GeoParquet 1.1.0."""
    column = {
        "encoding": "WKB",
        "geometry_types": ["Point Z"],
        "crs": dict(projjson),
        "bbox": list(bounds),
        "covering": {"bbox": {field.name: ["bbox", field.name] for field in BBOX}},
    }
    return {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}


def _metadata(path: Path) -> tuple[pq.FileMetaData, dict[str, Any]]:
    """Checks a file's schema; returns its metadata and the `geo` entry of its geometry."""
    try:
        with pq.ParquetFile(path, arrow_extensions_enabled=False) as file:
            metadata, schema = file.metadata, file.schema_arrow
        upgrade_table(schema.empty_table(), POINTS.name)
        geo: dict[str, Any] = json.loads(metadata.metadata[b"geo"])["columns"][GEOMETRY]
    except (pa.ArrowException, OSError) as error:
        raise _unreadable(path, str(error)) from error
    except (KeyError, ValueError, SchemaError) as error:
        raise InputError(
            "E-POINTS-03",
            "the points file does not fit this version of EpiTransfer",
            where=str(path),
            found=str(error),
            hint="run: epitransfer fuse RUN",
        ) from error
    return metadata, geo


def _latest_times(metadata: pq.FileMetaData) -> list[int]:
    """Last exposure of each row group, ns since 1970 UTC, from the file's statistics."""
    found = []
    for group in (metadata.row_group(index) for index in range(metadata.num_row_groups)):
        column = next(c for c in map(group.column, range(group.num_columns)) if c.path_in_schema == "time")
        if column.statistics is not None and column.statistics.has_min_max:
            found.append(int(column.statistics.max_raw))
    return found


def _crs(path: Path, geo: Mapping[str, Any]) -> CRS:
    try:
        return CRS.from_json_dict(geo["crs"])
    except (KeyError, TypeError, CRSError) as error:
        raise InputError(
            "E-POINTS-04",
            "the points file has no CRS",
            where=str(path),
            found=str(error),
            hint="run again: epitransfer fuse RUN",
        ) from error


def _unreadable(path: Path, found: str) -> InputError:
    return InputError(
        "E-POINTS-02", "cannot read a points file", where=str(path), found=found, hint="run again: epitransfer fuse RUN"
    )


_BITS = 16


def tile_corners(points: Floats, tile_m: int) -> Ints:
    """Lower-left corners (n, 2) of the tiles that contain points; m, multiples of `tile_m`."""
    return (np.floor(np.asarray(points, np.float64)[:, :2] / tile_m) * tile_m).astype(np.int64)


def tile_name(corner: Ints | tuple[int, int]) -> str:
    """The name of a tile: t_EASTING_NORTHING of its lower-left corner in metres."""
    return f"t_{int(corner[0])}_{int(corner[1])}"


def parse_tile_name(name: str) -> Ints:
    """Lower-left corner (2,) of a tile, m, from its name."""
    return np.array([int(part) for part in name.split("_")[1:]], np.int64)


def split_by_tile(
    points: Floats, tile_m: int, boxes: tuple[Floats, Floats] | None = None
) -> Iterator[tuple[str, Ints]]:
    """Yields the name of each tile and the rows (m,) of its points in `hilbert_order`.

    With `boxes`, the lower-left and upper-right corners (n, 2) of a box around each point, a point belongs to each tile
    that its box touches.
    """
    if not len(points):
        return
    low, high = boxes or (points, points)
    rows, corners = _tiles_of_boxes(tile_corners(low, tile_m), tile_corners(high, tile_m), tile_m)
    unique, of_row = np.unique(corners, axis=0, return_inverse=True)
    by_tile = np.argsort(of_row.ravel(), kind="stable")
    bounds = np.searchsorted(of_row.ravel()[by_tile], np.arange(len(unique) + 1))
    for corner, start, stop in zip(unique, bounds[:-1], bounds[1:], strict=True):
        some = rows[by_tile[start:stop]]
        yield tile_name(corner), some[hilbert_order(points[some], corner, tile_m)]


def _tiles_of_boxes(first: Ints, last: Ints, tile_m: int) -> tuple[Ints, Ints]:
    """Rows and corners of all tiles between two corners, one row per point and tile."""
    rows, corners = [], []
    steps = (np.max(last - first, axis=0) // tile_m).tolist()
    for i in range(steps[0] + 1):
        for j in range(steps[1] + 1):
            corner = first + np.array([i, j]) * tile_m
            touched = np.flatnonzero((corner <= last).all(axis=1))
            rows.append(touched)
            corners.append(corner[touched])
    return np.concatenate(rows), np.concatenate(corners)


def hilbert_order(points: Floats, corner: Ints, tile_m: int) -> Ints:
    """Rows of points (n, 3) along the tile's Hilbert curve, so that a row group covers a compact area.

    Points in the same cell are sorted by coordinates, so that the input order does not matter.
    """
    cell = (np.asarray(points, np.float64)[:, :2] - corner) * ((1 << _BITS) / tile_m)
    index = hilbert_index(np.clip(cell, 0, (1 << _BITS) - 1).astype(np.int64))
    keys = [points[:, axis] for axis in range(points.shape[1] - 1, -1, -1)]
    return np.lexsort((*keys, index))


def hilbert_index(cells: Ints) -> Ints:
    """Distance (n,) along the Hilbert curve of cells (n, 2) in a square of 2^16 by 2^16.

    Source: Hilbert, "Ueber die stetige Abbildung einer Linie auf ein Flaechenstueck", Math. Ann. 38 (1891).
    """
    x, y = (np.array(cells[:, axis], np.int64) for axis in (0, 1))
    index = np.zeros(len(x), np.int64)
    for bit in range(_BITS - 1, -1, -1):
        side = np.int64(1) << bit
        right, upper = (x & side) != 0, (y & side) != 0
        index += side * side * ((3 * right) ^ upper)
        x, y = x & (side - 1), y & (side - 1)
        mirrored = right & ~upper
        x, y = np.where(mirrored, side - 1 - x, x), np.where(mirrored, side - 1 - y, y)
        x, y = np.where(upper, x, y), np.where(upper, y, x)
    return index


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


def build_stac_item(files: Sequence[TileFile], crs: CRS, item_id: str, description: str) -> dict[str, Any]:
    """Builds the STAC item, a GeoJSON feature, of a dataset in the folder `item_id` next to it."""
    boxes = np.array([file.bounds for file in files])
    bounds = [*boxes[:, :3].min(axis=0).tolist(), *boxes[:, 3:].max(axis=0).tolist()]
    rows = sum(file.rows for file in files)
    authority = crs.to_authority()
    return {
        "type": "Feature",
        "stac_version": STAC_VERSION,
        "stac_extensions": list(EXTENSIONS),
        "id": item_id,
        **_spatial_extent(crs, bounds),
        "properties": {
            "title": item_id,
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


def _spatial_extent(crs: CRS, bounds: Sequence[float]) -> dict[str, Any]:
    """Footprint and box in longitude and latitude (WGS 84); none in a local frame, at a pole or across 180 degrees."""
    if is_engineering(crs):
        return {"geometry": None}
    west, south, _, east, north, _ = bounds
    corners = np.array([(west, south), (east, south), (east, north), (west, north), (west, south)])
    along = np.linspace(0.0, 1.0, _EDGE_POINTS, endpoint=False)[:, None]
    x, y = np.concatenate([start + (end - start) * along for start, end in pairwise(corners)]).T
    horizontal = crs.sub_crs_list[0] if crs.is_compound else crs.to_2d()
    to_geographic = Transformer.from_crs(horizontal, "EPSG:4326", always_xy=True)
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
