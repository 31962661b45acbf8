"""Writes points as LAS, LAZ and COPC."""

from __future__ import annotations

import importlib
import json
import os
import pickle
import struct
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import laspy
import lazrs
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from laspy.header import GpsTimeType
from laspy.vlrs.known import LasZipVlr, WktCoordinateSystemVlr
from laspy.vlrs.vlrlist import VLRList
from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.core.geodesy.units import extra_decimals, has_map_axes, metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.points.class_codes import Classifier, leave_unclassified
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.octree import NodeKey, Octree, append_records
from epitransfer.pipeline.core.points.selection import map_tables
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.gps_time import GPS_EPOCH, LEAP_DAYS
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields

SCALE_M = 0.001

# PDAL knows it by this name, and expects the unit of z.
_HEIGHT = "HeightAboveGround"
# Column of the table, name of the extra bytes, type, description (at most 31 bytes). lidR reads only the first nine.
_EXTRA_DIMENSIONS = (
    ("sigma_x_m", "sigma_x", "f4", "one sigma along x, m"),
    ("sigma_y_m", "sigma_y", "f4", "one sigma along y, m"),
    ("sigma_z_m", "sigma_z", "f4", "one sigma along z, m"),
    ("cov_xy", "cov_xy", "f4", "covariance of x and y, m2"),
    ("cov_xz", "cov_xz", "f4", "covariance of x and z, m2"),
    ("cov_yz", "cov_yz", "f4", "covariance of y and z, m2"),
    ("sigma_local_m", "sigma_local", "f4", "sigma of z against neighbours"),
    ("quality", "quality", "u1", "1 best to 4 worst"),
    ("", _HEIGHT, "f4", "above terrain, unit of z"),
    ("n_pairs", "n_pairs", "u2", "pairs that saw the point"),
    ("n_frames", "n_frames", "u2", "frames with a part in it"),
    ("sigma_shape_m", "sigma_shape", "f4", "sigma of z without the datum"),
)
_COLOURS = ("red", "green", "blue")
_COLUMNS = (*(column for column, *_ in _EXTRA_DIMENSIONS if column), *_COLOURS, "time")
_UNIX_DAY = date(1970, 1, 1)
_ADJUSTED_GPS_S = 1_000_000_000
# PROJ reads a vertical part of this datum type (2002) as the third axis of an ellipsoidal CRS.
_ELLIPSOID_WKT1 = 'VERT_CS["Ellipsoid ({0})",VERT_DATUM["Ellipsoid",2002],UNIT["{0}",{1:.15g}],AXIS["Up",UP]]'
# Bits in the options of extra bytes: the record states their minimum and maximum.
_HAS_RANGE = 0b110


@dataclass(frozen=True, slots=True)
class _Recording:
    """What the record of a point needs beside its row."""

    classify: Classifier
    height_unit_m: float
    flight_ids: list[str]  # of a cut from a dataset, as its records list them

    @classmethod
    def of(cls, points: PointDataset, classify: Classifier, verdict: Judgement | None) -> _Recording:
        flight_ids = [flight["flight_id"] for flight in verdict.flights] if verdict else []
        return cls(classify, float(metres_per_unit(points.crs)[2]), flight_ids)

    @property
    def columns(self) -> tuple[str, ...]:
        return (*_COLUMNS, "flight_id") if self.flight_ids else _COLUMNS

    def number_flights(self, table: pa.Table) -> Ints | int:
        """The Point Source IDs, from 1."""
        if not self.flight_ids:
            return 1
        places = pc.index_in(table["flight_id"].cast(pa.string()), pa.array(self.flight_ids))
        return np.asarray(places.to_numpy() + 1)


def write_las(
    points: PointDataset,
    path: Path,
    *,
    compressed: bool,
    classify: Classifier = leave_unclassified,
    verdict: Judgement | None = None,
    work: Work | None = None,
    plain: bool = False,
) -> None:
    """Writes a dataset as LAS or LAZ; a `plain` one has no extra bytes. Workers make and compress its chunks."""
    header = _header(points, plain=plain)
    chunks: list[tuple[int, int]] = []
    header.vlrs.extend(_own_records(points, verdict))
    header.partial_reset()
    coding = lazrs.LazVlr.new_for_compression(header.point_format.id, header.point_format.num_extra_bytes, True)
    if compressed:
        header.vlrs.append(LasZipVlr(coding.record_data()))
        header.set_compressed(True)
    recording = _Recording.of(points, classify, verdict)
    pack = partial(_pack_chunk, _header(points, plain=plain), coding.record_data() if compressed else None, recording)
    with path.open("wb") as file:
        header.write_to(file)
        # For the place of the table of chunks.
        file.write(bytes(8 * compressed))
        for count, corners, data in map_tables(pack, points, recording.columns, work):
            file.write(data)
            chunks.append((count, len(data)))
            header.mins, header.maxs = np.minimum(header.mins, corners[0]), np.maximum(header.maxs, corners[1])
        table_start = file.tell()
        if compressed:
            lazrs.write_chunk_table(file, chunks, coding)
        header.point_count = header.number_of_points_by_return[0] = sum(count for count, _ in chunks)
        file.seek(0)
        header.write_to(file, ensure_same_size=True)
        file.write(struct.pack("<q", table_start) * compressed)


def _pack_chunk(
    header: laspy.LasHeader, coding: bytes | None, recording: _Recording, table: pa.Table
) -> tuple[int, Floats, bytes]:
    """The number of the points, their lowest and highest coordinates (2, 3), and their bytes."""
    records = _las_points(table, header, recording).array
    corners, data = np.array([(records[axis].min(), records[axis].max()) for axis in "XYZ"]).T, records.tobytes()
    if coding:
        data = bytes(lazrs.compress_points(lazrs.LazVlr(coding), data, False))
        # The chunk lies between the place of its table and this table.
        data = data[8 : struct.unpack_from("<q", data)[0]]
    return len(records), corners * header.scales + header.offsets, data


def gps_time(times_ns: Ints) -> Floats:
    """Adjusted standard GPS time (n,) in s (LAS 1.4, type 1): GPS seconds minus 1e9, from ns since 1970 UTC."""
    leap_ns = np.array([int(day.timestamp()) * 10**9 for day in LEAP_DAYS])
    leap_s = np.searchsorted(leap_ns, times_ns, side="right")
    return (times_ns - (int(GPS_EPOCH.timestamp()) + _ADJUSTED_GPS_S) * 10**9) / 1e9 + leap_s


def to_wkt1(crs: CRS) -> str:
    """The CRS as WKT 1 (OGC 01-009), which LAS requires; as WKT 2 if only that knows the projection.

    WKT 1 has no three-dimensional projected CRS, so an ellipsoidal height becomes a vertical CRS.
    """
    # By default PROJ leaves out most axes, and readers then assume east and north.
    axes = None if has_map_axes(crs) else True
    try:
        text = (crs if crs.is_compound else crs.to_2d()).to_wkt("WKT1_GDAL", output_axis_rule=axes)
    except CRSError:
        return str(crs.to_wkt("WKT2_2019"))
    if crs.is_compound:
        return str(text)
    up = crs.axis_info[-1]
    vertical = _ELLIPSOID_WKT1.format(up.unit_name, up.unit_conversion_factor)
    return f'COMPD_CS["{crs.name} + ellipsoidal height",{text},{vertical}]'


def _header(points: PointDataset, *, plain: bool = False) -> laspy.LasHeader:
    header = laspy.LasHeader(version="1.4", point_format=7)
    header.scales = np.full(3, SCALE_M / 10 ** extra_decimals(points.crs))
    header.offsets = np.floor(points.bounds[:3])
    header.generating_software = "EpiTransfer"
    header.system_identifier = "EXTRACTION"
    # The specification asks for today; the day of the last photo keeps the bytes reproducible.
    last = points.last_time_ns
    header.creation_date = _UNIX_DAY if last is None else datetime.fromtimestamp(last // 10**9, UTC).date()
    header.global_encoding.gps_time_type = GpsTimeType.STANDARD
    header.global_encoding.wkt = True
    header.vlrs.append(WktCoordinateSystemVlr(to_wkt1(points.crs)))
    if plain:
        return header
    for _, name, kind, text in _EXTRA_DIMENSIONS:
        header.add_extra_dim(laspy.ExtraBytesParams(name, kind, text if has_unit(points.crs) else text.split(",")[0]))
    # laspy would take their range from the first point of each chunk.
    for described in header.vlrs.get("ExtraBytesVlr")[0].extra_bytes_structs:
        described.options &= ~_HAS_RANGE
    return header


def _own_records(points: PointDataset, verdict: Judgement | None) -> VLRList:
    """The verdict and the label as JSON. Most programs list only the descriptions."""
    records = VLRList()
    if verdict:
        content = json.dumps(verdict_fields(replace(verdict, flights=()))).encode()
        answer = f"{verdict.acceptance.answer.lower()}; " if verdict.acceptance else ""
        records.append(laspy.VLR("EpiTransfer", 1, f"{answer}verdict: {verdict.verdict}", content))
        # One record could not hold many flights.
        for number, flight in enumerate(verdict.flights, 1):
            records.append(laspy.VLR("EpiTransferCut", number, f"flight {number}", json.dumps(flight).encode()))
    if label := points.label:
        # Programs find the verdict by its user ID alone.
        description = f"made by version {label.version}"[:31]
        records.append(laspy.VLR("EpiTransferRun", 1, description, label.to_text().encode()))
    return records


def _las_points(table: pa.Table, header: laspy.LasHeader, recording: _Recording) -> laspy.ScaleAwarePointRecord:
    record = laspy.ScaleAwarePointRecord.zeros(table.num_rows, header=header)
    record.x, record.y, record.z = coordinates(table).T
    record.return_number[:] = 1
    record.number_of_returns[:] = 1
    record.classification, height_m = recording.classify(table)
    record.point_source_id[:] = recording.number_flights(table)
    for colour in _COLOURS:
        # The specification asks for the full range of 16 bits.
        record[colour] = table.column(colour).to_numpy().astype(np.uint16) * 257
    for column, name, kind, _ in _EXTRA_DIMENSIONS if header.point_format.num_extra_bytes else ():
        values = height_m / recording.height_unit_m if name == _HEIGHT else table.column(column).to_numpy()
        record[name] = np.minimum(values, np.iinfo(np.uint16).max).astype(kind) if kind == "u2" else values
    times = table.column("time")
    known = times.is_valid().to_numpy()
    seconds = gps_time(times.cast(pa.int64()).fill_null(0).to_numpy())
    # Zero means "no time" in this format.
    record.gps_time = np.where(known, seconds, 0.0)
    return record


# The octree is built in branches of about `_BRANCH_POINTS`. None is smaller than a cell of the root.
_BRANCH_POINTS, _DEEPEST_BRANCH = 250_000, 6
# Each node starts the compressor anew, which costs as much as thousands of points; and it is one request of a viewer.
_LEAF_POINTS = 50_000


def write_copc(
    points: PointDataset,
    path: Path,
    *,
    classify: Classifier = leave_unclassified,
    verdict: Judgement | None = None,
) -> None:
    """Writes a dataset as cloud-optimised LAZ: an octree in which each level adds detail."""
    # Only an error of this process says how to install it.
    importlib.import_module("copclib")
    header = _header(points)
    recording = _Recording.of(points, classify, verdict)
    low, high = _round_bounds(points, header)
    depth = int(np.clip(np.ceil(0.5 * np.log2(points.rows / _BRANCH_POINTS)), 0, _DEEPEST_BRANCH))
    step = header.scales[0]
    edge = float(np.max(high - low) / step) + 1.0
    octree = Octree((low - header.offsets) / step, edge, depth, leaf_points=_LEAF_POINTS)
    times: list[float] = []
    with TemporaryDirectory(dir=path.parent) as scratch:
        for table in points.within(None, recording.columns):
            records = _las_points(table, header, recording).array
            times += [records["gps_time"].min(), records["gps_time"].max()]
            for key, some in octree.branches(records):
                append_records(Path(scratch, f"{key}.branch"), some)
        _run_apart(partial(_write_octree, points, path.absolute(), octree, Path(scratch).absolute()))
    _complete_file(path, points.rows, times, _own_records(points, verdict))


def _round_bounds(points: PointDataset, header: laspy.LasHeader) -> Floats:
    """(2, 3) the lowest and the highest coordinates, rounded as those of the points are."""
    steps = np.round((np.reshape(points.bounds, (2, 3)) - header.offsets) / header.scales)
    return np.asarray(steps * header.scales + header.offsets, np.float64)


def _run_apart(job: Callable[[], None]) -> None:
    """Runs a job in its own process, which copclib ends on a full disk. A pool would run the user's script again."""
    done = subprocess.run(
        [sys.executable, "-P", "-c", "import pickle, sys; pickle.load(sys.stdin.buffer)()"], input=pickle.dumps(job),
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}, capture_output=True, check=False,
    )  # fmt: skip
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise OSError(f"the COPC writer stopped ({reason}); is the disk full?")


def _write_octree(points: PointDataset, path: Path, octree: Octree, scratch: Path) -> None:
    """Writes the file; see copc.io, "COPC Specification 1.0"."""
    import copclib  # type: ignore[import-untyped]  # noqa: PLC0415 - rarely needed

    header = _header(points)
    # On Windows, the library opens only paths in ASCII.
    os.chdir(scratch)
    # The library cannot describe extra dimensions by itself, but it can read their description.
    described = scratch / "point.laz"
    laspy.LasData(header, laspy.ScaleAwarePointRecord.zeros(1, header=header)).write(described)
    extra = copclib.LazReader(described.name).laz_config.extra_bytes_vlr
    scale, offset = (copclib.Vector3(*values.tolist()) for values in (header.scales, header.offsets))
    config = copclib.CopcConfigWriter(7, scale, offset, to_wkt1(points.crs), extra)
    low, high = _round_bounds(points, header)
    edge_m = octree.edge * header.scales[0]
    about = config.las_header
    about.min, about.max = (copclib.Vector3(*corner.tolist()) for corner in (low, high))
    about.generating_software, about.system_identifier = header.generating_software, header.system_identifier
    written = header.creation_date
    about.creation_year, about.creation_day = written.year, written.timetuple().tm_yday
    about.SetGpsTimeBit()
    middle = low + 0.5 * edge_m
    info = config.copc_info
    info.center_x, info.center_y, info.center_z = middle.tolist()
    info.halfsize, info.spacing = 0.5 * edge_m, edge_m / 2**octree.node_bits
    writer, layout = copclib.FileWriter("octree.laz", config), header.point_format.dtype()
    shared: dict[NodeKey, Path] = {}
    for branch in sorted(scratch.glob("*.branch")):
        for key, some in octree.nodes(np.fromfile(branch, layout)):
            if key[0] < octree.branch_depth:
                append_records(shared.setdefault(key, scratch / f"{key}.node"), some)
            else:
                writer.AddNode(copclib.VoxelKey(*key), copclib.VectorChar(some.view(np.int8)))
        branch.unlink()
    for key, file in shared.items():
        writer.AddNode(copclib.VoxelKey(*key), copclib.VectorChar(np.fromfile(file, np.int8)))
    writer.Close()
    (scratch / "octree.laz").replace(path)


def _complete_file(path: Path, count: int, times: list[float], records: VLRList) -> None:
    """Writes what copclib leaves wrong, and adds extended records to its own, which end the file.

    The offsets are those of LAS 1.4 R15 and of COPC's info record.
    """
    legacy_counts, count_of_records, first_returns, time_range = 107, 243, 255, 375 + 54 + 56
    with path.open("r+b") as file:
        file.seek(count_of_records)
        (own_records,) = struct.unpack("<I", file.read(4))
        for offset, data in (
            (legacy_counts, bytes(24)),
            (count_of_records, struct.pack("<I", own_records + len(records))),
            (first_returns, struct.pack("<Q", count)),
            (time_range, struct.pack("<2d", min(times), max(times))),
        ):
            file.seek(offset)
            file.write(data)
        file.seek(0, os.SEEK_END)
        records.write_to(file, as_extended=True)
