"""Reads and writes the points dataset: tiled GeoParquet files."""

from __future__ import annotations

import copy
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.earlier_tables import upgrade_table
from epitransfer.pipeline.core.files.tables import open_parquet, open_writer, parquet_files
from epitransfer.pipeline.core.flight_label import LABEL_KEY, FlightLabel
from epitransfer.pipeline.core.geodesy.crs_texts import join_height_axis, split_height_axis
from epitransfer.pipeline.core.geodesy.units import GroundScale, metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, covariances_from_columns
from epitransfer.pipeline.core.geometry.datum import DatumCovariance
from epitransfer.pipeline.core.points.stac import TileFile
from epitransfer.schemas import POINTS, SchemaError, TableSchema
from epitransfer.schemas.points import BBOX, GEOMETRY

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
"""Version of the `geo` key; the geometry is plain WKB, because Arrow before 20 refuses Parquet's GEOMETRY type."""

ROW_GROUP = 50_000
"""Rows per row group, the smallest unit of a bbox query."""

_AXES = ("x", "y", "z")
_IDENTIFIERS = ("frame_id", "tile", "flight_id")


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
    return POINTS.from_columns({**columns, **geometry_columns(xyz), "tile": pa.repeat(tile, len(xyz))})


def in_crs_units(table: pa.Table, crs: CRS) -> pa.Table:
    """A table of POINTS whose coordinates are metres on the grid of a CRS, in the units of this CRS."""
    units = metres_per_unit(crs)
    if np.all(units == 1.0):
        return table
    columns = {name: table.column(name) for name in table.column_names}
    return POINTS.from_columns(columns | geometry_columns(coordinates(table) / units))


def add_shift_error(table: pa.Table, variance_m2: Floats) -> pa.Table:
    """Points with a further error (3,) of x, y and z that the whole map shares; a negative one takes it out."""
    for axis, added_m2 in zip(_AXES, variance_m2, strict=True):
        name = f"sigma_{axis}_m"
        if added_m2 and name in table.column_names:
            total_m2 = table.column(name).to_numpy().astype(np.float64) ** 2 + added_m2
            sigma_m = pa.array(np.sqrt(np.maximum(total_m2, 0.0)).astype(np.float32))
            table = table.set_column(table.schema.get_field_index(name), table.schema.field(name), sigma_m)
    return table


def _with_units(schema: pa.Schema, crs: CRS) -> pa.Schema:
    level, up = unit_symbols(crs)
    for name, unit in {GEOMETRY: level, "bbox": level, "x": level, "y": level, "z": up}.items():
        field = schema.field(name)
        schema = schema.set(schema.get_field_index(name), field.with_metadata({**field.metadata, b"unit": unit}))
    return schema


def write_dataset(
    folder: Path, tiles: Iterable[pa.Table], crs: CRS, epoch: float | None = None, label: FlightLabel | None = None
) -> list[TileFile]:
    """Writes one file per non-empty table of a tile; keeps only one in memory."""
    written = []
    for table in tiles:
        name = table.column("tile")[0].as_py()
        with PointsWriter(folder / f"{name}.parquet", crs, bounds_of(table), epoch=epoch, label=label) as writer:
            writer.write(table)
        written.append(TileFile(name, table.num_rows, bounds_of(table), _times(table)))
    return written


class PointsWriter:
    """Writes one file, table by table; equal tables give equal bytes. `bounds` are those of all its points.

    `epoch` is that of the coordinates in a dynamic CRS. A file that `is_portable` is larger, but fastparquet reads it.
    """

    def __init__(
        self,
        path: Path,
        crs: CRS,
        bounds: tuple[float, ...],
        schema: TableSchema = POINTS,
        verdict: Mapping[str, str] | None = None,
        *,
        epoch: float | None = None,
        is_portable: bool = False,
        label: FlightLabel | None = None,
        tags: Mapping[bytes, str] | None = None,
    ) -> None:
        plain = _with_units(schema.arrow_schema(), crs)
        metadata = {**(plain.metadata or {}), b"geo": json.dumps(_geo(crs, bounds, epoch)).encode()}
        metadata |= {**(verdict or {})} | ({LABEL_KEY: label.to_text()} if label else {})
        self._schema = plain.with_metadata({**metadata, **(tags or {})})
        self._label = label
        floats = [field.name for field in plain if pa.types.is_floating(field.type)]
        floats += [f"bbox.{field.name}" for field in BBOX]
        self._writer = open_writer(
            path,
            self._schema,
            use_dictionary=[name for name in _IDENTIFIERS if name in plain.names],
            use_byte_stream_split=False if is_portable else floats,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._writer.close()

    def write(self, table: pa.Table) -> None:
        """Writes a table in row groups of equal size."""
        groups = max(-(-table.num_rows // ROW_GROUP), 1)
        table = _with_flight_id(table, self._label).cast(self._schema)
        self._writer.write_table(table, row_group_size=-(-table.num_rows // groups))


def _with_flight_id(table: pa.Table, label: FlightLabel | None) -> pa.Table:
    if label is None or not table["flight_id"].null_count:
        return table
    index = table.schema.get_field_index("flight_id")
    return table.set_column(index, table.field(index), pa.repeat(label.flight_id, len(table)))


class PointDataset:
    """Reads the points dataset of a run; raises an InputError if there is none, or a file is damaged.

    Dense points come with `correlation_m`: those nearer to one another than this share their local errors.
    With `files`, only these are read.
    """

    area: Any = None  # the shapely polygons that products of these points are cut to
    epoch: float | None = None  # of the coordinates in a dynamic CRS, years
    label: FlightLabel | None = None  # the files of earlier versions have none
    _group: int | None = None  # the only row group that is read of each file

    def __init__(self, folder: Path, correlation_m: float = 0.0, files: Sequence[Path] = ()) -> None:
        self.correlation_m = correlation_m
        self.files = list(files) or parquet_files(folder)
        if not self.files:
            raise InputError(
                "E-POINTS-01",
                "the run has no points",
                where=str(folder),
                expected="a GeoParquet dataset",
                hint="finish the run: epitransfer run --out RUN",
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
                self.epoch = geo.get("epoch")
                self.label = _label(path, metadata)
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
    def datum(self) -> DatumCovariance | None:
        """The predicted error of the whole map; None for earlier versions, whose `sigma_shape_m` is empty too."""
        return DatumCovariance.from_json(self.label.datum) if self.label and self.label.datum else None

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

    def list_groups(self) -> list[tuple[Path, int]]:
        """Each file with the numbers of its row groups, in the order of the points."""
        return [(path, group) for path in self.files for group in range(_metadata(path)[0].num_row_groups)]

    def with_group(self, group: int) -> Self:
        """A copy that reads only this row group of a file. Its number of rows and its bounds stay."""
        limited = copy.copy(self)
        limited._group = group  # noqa: SLF001
        return limited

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
            with open_parquet(path) as file:
                # Earlier versions lack some columns.
                stored = names is not None and {*names} <= {*file.schema_arrow.names} - {GEOMETRY}
                for group in range(file.num_row_groups) if self._group is None else [self._group]:
                    if box is not None and not _touches(file.metadata, group, box):
                        continue
                    if stored:
                        yield file.read_row_group(group, names, use_threads=False)
                    else:
                        table = _decode_flight_id(remove_extension_type(file.read_row_group(group)))
                        table = upgrade_table(table, POINTS.name)
                        table = _with_flight_id(table, self.label)
                        yield table if names is None else table.select(names)
        except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
            raise _damaged_error("E-POINTS-02", "cannot read a points file", path, error) from error


def _touches(metadata: pq.FileMetaData, group: int, box: Sequence[float]) -> bool:
    """Whether a row group may have points in a box, by its statistics."""
    ranges = (metadata.row_group(group).column(metadata.schema.names.index(axis)).statistics for axis in "xy")
    return all(
        found is None or not found.has_min_max or (found.min <= high and found.max >= low)
        for found, low, high in zip(ranges, box[:2], box[2:], strict=True)
    )


def _decode_flight_id(table: pa.Table) -> pa.Table:
    """In a dataset of many flights, it is the key of a partition, and so a dictionary."""
    index = table.schema.get_field_index("flight_id")
    if index < 0 or not pa.types.is_dictionary(table.field(index).type):
        return table
    return table.set_column(index, table.field(index).with_type(pa.string()), table.column(index).cast(pa.string()))


def remove_extension_type(table: pa.Table) -> pa.Table:
    """Converts the geometry to plain binary if pyarrow loaded it as an extension type, from a file of 0.2 or before."""
    index = table.schema.get_field_index(GEOMETRY)
    if isinstance(table.schema.field(index).type, pa.ExtensionType):
        column = pa.chunked_array([chunk.storage for chunk in table.column(index).chunks], pa.binary())
        return table.set_column(index, table.schema.field(index).with_type(pa.binary()), column)
    return table


def mark_geometry(table: pa.Table, crs: CRS) -> pa.Table:
    """A table of POINTS whose geometry and CRS the readers of GeoArrow find. Its type stays binary."""
    index = table.schema.get_field_index(GEOMETRY)
    field = table.field(index)
    about = json.dumps({"crs": split_height_axis(crs).to_json_dict(), "crs_type": "projjson"})
    marks = {b"ARROW:extension:name": b"geoarrow.wkb", b"ARROW:extension:metadata": about}
    return table.set_column(index, field.with_metadata({**field.metadata, **marks}), table.column(index))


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


def _geo(crs: CRS, bounds: tuple[float, ...], epoch: float | None) -> dict[str, Any]:
    """The `geo` key of GeoParquet 1.1.0."""
    column: dict[str, Any] = {
        "encoding": "WKB",
        "geometry_types": ["Point Z"],
        "crs": split_height_axis(crs).to_json_dict(),
        "bbox": list(bounds),
        "covering": {"bbox": {field.name: ["bbox", field.name] for field in BBOX}},
    }
    if epoch is not None:
        column["epoch"] = epoch
    return {"version": GEO_VERSION, "primary_column": GEOMETRY, "columns": {GEOMETRY: column}}


def _metadata(path: Path) -> tuple[pq.FileMetaData, dict[str, Any]]:
    """Checks a file's schema; returns its metadata and the `geo` entry of its geometry."""
    try:
        with open_parquet(path) as file:
            metadata, schema = file.metadata, file.schema_arrow
        upgrade_table(_decode_flight_id(schema.empty_table()), POINTS.name)
        geo: dict[str, Any] = json.loads(metadata.metadata[b"geo"])["columns"][GEOMETRY]
    except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
        raise _damaged_error("E-POINTS-02", "cannot read a points file", path, error) from error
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
        return join_height_axis(CRS.from_json_dict(geo["crs"]))
    except (KeyError, TypeError, CRSError) as error:
        raise _damaged_error("E-POINTS-04", "the points file has no CRS", path, error) from error


def _label(path: Path, metadata: pq.FileMetaData) -> FlightLabel | None:
    text = metadata.metadata.get(LABEL_KEY.encode())
    try:
        return FlightLabel(**json.loads(text)) if text else None
    except (TypeError, ValueError) as error:
        raise _damaged_error("E-POINTS-02", "cannot read a points file", path, error) from error


def _damaged_error(code: str, message: str, path: Path, cause: Exception) -> InputError:
    return InputError(code, message, where=str(path), found=str(cause), hint="run again: epitransfer fuse RUN")
