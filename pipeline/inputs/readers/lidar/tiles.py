"""Reads headers, CRS and covariances of LAS, LAZ and COPC tiles.

Sizes stated in a tile are checked against the file size, before a decoder allocates memory for them.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import BinaryIO

import laspy
import lazrs
import numpy as np
import pyproj
from laspy.vlrs.known import GeoKeyDirectoryVlr, WktCoordinateSystemVlr
from pyproj.database import get_units_map
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import add_vertical_datum, crs_height_datum
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform, is_engineering
from epitransfer.pipeline.core.geodesy.units import compound_crs, horizontal_part, with_unit
from epitransfer.pipeline.core.geodesy.vertical_datums import (
    CONTROL,
    ELLIPSOIDAL,
    VERTICAL_EPSG,
    parse_height_datum,
    vertical_in_unit,
)
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, covariances_from_columns
from epitransfer.pipeline.inputs.readers.exported_files import list_exported_flights
from epitransfer.pipeline.inputs.readers.lidar.geotiff_keys import read_projection, read_tiff_keys
from epitransfer.pipeline.inputs.readers.text.positions_crs import parse_crs_line

# GeoTIFF keys (OGC 19-008r4, annex B; GeoTIFF 1.0 revision 1.8.2, 6.3.3 and 6.3.4).
_GEODETIC, _PROJECTED, _VERTICAL, _VERTICAL_UNITS = 2048, 3072, 4096, 4099
_MODEL, _PROJECTED_MODEL, _LINEAR_UNITS = 1024, 1, 3076
_FIRST_CODE, _LAST_CODE = 1024, 32766
# GeoTIFF 1.0 used its own vertical codes: 5001 to 5033 for ellipsoids, and 5101 to 5106 for Newlyn, NGVD29, NAVD88,
# Yellow Sea 1956, Baltic Sea and Caspian Sea. They imply no unit.
_GEOTIFF1_ELLIPSOIDS = range(5001, 5034)
_GEOTIFF1_VERTICAL = {5101: 5701, 5102: 7968, 5103: 5703, 5104: 5736, 5105: 5705, 5106: 5611}
_ZONE_M = 1e6
_LIBLAS_WKT = ("liblas", 2112)
_CRS_HINT = "state the CRS of its data sheet, as in --set score.lidar_crs=EPSG:32617+5703"


def tile_crs(
    header: laspy.LasHeader, path: Path, height_datum: str | None = None, crs: str | None = None
) -> pyproj.CRS:
    """The three-dimensional CRS of a tile, from its header with EVLRs.

    `height_datum` is used for tiles without one: "ellipsoidal", "egm96", "egm2008", "navd88" (metres) or the code of a
    vertical CRS ("EPSG:6360"), which includes the unit.
    `crs` is used for tiles without a usable CRS, and for the heights of those in the same grid.
    """
    try:
        own = _stated_crs(header, path)
    except MissingInformationError:
        if not crs:
            raise
        own = None
    return complete_crs(own, path, height_datum, crs, _linear_unit(_geokeys(header), _VERTICAL_UNITS))


def complete_crs(
    own: pyproj.CRS | None, path: Path, height_datum: str | None, crs: str | None, unit: tuple[str, float] | None = None
) -> pyproj.CRS:
    """As `tile_crs`, from the CRS that a file names, and the name and length of its unit of heights."""
    found = _horizontal_crs(own, path, parse_crs_line(crs) if crs else None)
    if has_heights(found):
        return found
    if height_datum is None:
        raise MissingInformationError(
            "E-LIDAR-04", "unknown vertical datum of the LiDAR tile", where=str(path),
            found=f"{found.name}, a CRS without heights", expected="a CRS with heights, such as EPSG:32617+5703",
            hint="--set score.lidar_height_datum=DATUM (ellipsoidal, egm96, egm2008, navd88, or the EPSG code of a "
            "vertical CRS)",
        )  # fmt: skip
    return _with_stated_heights(found, height_datum, path, unit)


def _horizontal_crs(crs: pyproj.CRS | None, path: Path, given: pyproj.CRS | None) -> pyproj.CRS:
    """The CRS of a tile on earth, with or without heights."""
    if given is not None and (crs is None or is_engineering(crs) or (not has_heights(crs) and _same_grid(crs, given))):
        return given
    if crs is None:
        raise MissingInformationError(
            "E-LIDAR-03", "the LiDAR tile does not say which coordinate system it uses", where=str(path),
            found="no WKT record and no GeoTIFF keys with a CRS",
            expected="a horizontal and a vertical CRS, such as EPSG:32617+5703",
            hint=_CRS_HINT,
        )  # fmt: skip
    if is_engineering(crs):
        raise MissingInformationError(
            "E-LIDAR-09", "the LiDAR tile has only local coordinates", where=str(path),
            found=f"{crs.name}, an engineering CRS", expected="a geographic or projected CRS, like that of the flight",
            hint=f"if its coordinates are on earth, {_CRS_HINT}; otherwise remove it from score.lidar",
        )  # fmt: skip
    return crs


def _same_grid(crs: pyproj.CRS, other: pyproj.CRS) -> bool:
    return horizontal_part(crs).equals(horizontal_part(other), ignore_axis_order=True)


def overrule_header(tile: LidarTile, height_datum: str | None, crs: str | None) -> LidarTile:
    """The tile with the CRS and the height datum that the user states, whatever its header says."""
    if not (crs or height_datum):
        return tile
    own = pyproj.CRS(tile.crs_wkt)
    unit = own.axis_info[2].unit_name, own.axis_info[2].unit_conversion_factor
    stated = parse_crs_line(crs) if crs else own
    if height_datum and not stated.is_geocentric and not (crs and has_heights(stated)):
        stated = _with_stated_heights(horizontal_part(stated), height_datum, tile.path, unit)
    elif not has_heights(stated):
        stated = add_vertical_datum(stated, crs_height_datum(own), unit)
    has_same_unit = np.isclose(stated.axis_info[2].unit_conversion_factor, unit[1])
    if has_same_unit and _same_grid(own, stated) and crs_height_datum(own) == crs_height_datum(stated):
        return tile
    return replace(tile, crs_wkt=stated.to_wkt(), overruled=own.name)


def allow_for_zone_prefix(tile: LidarTile) -> LidarTile:
    """Some agencies write the number of the UTM zone before each easting. No true easting has seven digits."""
    prefix = int(tile.minimum[0] // _ZONE_M)
    if prefix < 1 or (crs := pyproj.CRS(tile.crs_wkt)).utm_zone not in {f"{prefix}N", f"{prefix}S"}:
        return tile
    described = crs.to_json_dict()
    for part in (described, *described.get("components", ())[:1]):
        part.pop("id", None)
    conversion = part["conversion"]
    conversion.pop("id", None)
    conversion["name"] = "UTM with the zone before each easting"
    part["name"] += " (zE-N)"
    next(one for one in conversion["parameters"] if one["name"] == "False easting")["value"] += prefix * _ZONE_M
    return replace(tile, crs_wkt=pyproj.CRS(described).to_wkt())


def check_local_crs(crs: pyproj.CRS | None, path: Path) -> None:
    """Refuses a tile whose CRS cannot be that of a run in local coordinates."""
    if crs is not None and not is_engineering(crs):
        raise MissingInformationError(
            "E-LIDAR-10", "the LiDAR tile is georeferenced, but the run has only local coordinates", where=str(path),
            found=crs.name,
            expected="a tile in the local coordinates of the poses, without a CRS or with an engineering CRS",
            hint="convert the tile to these coordinates, or remove score.lidar to use the LiDAR scans of the bag",
        )  # fmt: skip
    if crs is not None and any(axis.unit_conversion_factor != 1.0 for axis in crs.axis_info):
        raise MissingInformationError(
            "E-LIDAR-11", "the LiDAR tile is not in metres", where=str(path),
            found=f"{crs.name}, {crs.axis_info[0].unit_name}", expected="metres, like the poses",
            hint="convert it to a CRS in metres",
        )  # fmt: skip


def has_heights(crs: pyproj.CRS) -> bool:
    """Whether a CRS includes heights."""
    return bool(crs.is_compound or crs.is_geocentric or len(crs.axis_info) == 3)


def _stated_crs(header: laspy.LasHeader, path: Path) -> pyproj.CRS | None:
    """The CRS in the records of a tile, with or without heights."""
    records = [record for part in (header.vlrs, header.evlrs or ()) for record in part]
    own = [str(record.string) for record in records if isinstance(record, WktCoordinateSystemVlr)]
    of_liblas = [one.record_data.decode("latin-1") for one in records if (one.user_id, one.record_id) == _LIBLAS_WKT]
    by_wkt, by_liblas = ([partial(_crs_from_wkt, text) for text in texts] for texts in (own, of_liblas))
    by_keys = partial(_crs_from_geokeys, _geokeys(header), records)
    # From LAS 1.4 on, a bit says which of both holds.
    has_keys_first = header.version.minor >= 4 and not header.global_encoding.wkt
    errors = []
    for read in (*([by_keys, *by_wkt] if has_keys_first else [*by_wkt, by_keys]), *by_liblas):
        try:
            if crs := read():
                return crs
        except CRSError as error:
            errors.append(str(error)[:300])
    if errors:
        raise MissingInformationError(
            "E-LIDAR-06", "unknown CRS of the LiDAR tile", where=str(path), found=errors[0], hint=_CRS_HINT
        )
    return None


@lru_cache(maxsize=16)
def _crs_from_wkt(text: str) -> pyproj.CRS | None:
    return pyproj.CRS.from_user_input(text) if (text := text.strip("\0 \n")) else None


def _crs_from_geokeys(keys: dict[int, int], records: Sequence[laspy.VLR]) -> pyproj.CRS | None:
    # With a projection of its own, a tile has the code of its datum, but no degrees.
    projected = keys.get(_PROJECTED) or keys.get(_MODEL) == _PROJECTED_MODEL
    code = keys.get(_PROJECTED if projected else _GEODETIC, 0)
    has_code = _FIRST_CODE <= code <= _LAST_CODE
    horizontal = pyproj.CRS.from_epsg(code) if has_code else read_projection(records) if projected else None
    if horizontal is None or has_heights(horizontal):
        return horizontal
    if horizontal.is_projected and (unit := _linear_unit(keys, _LINEAR_UNITS)):
        horizontal = with_unit(horizontal, [0, 1], *unit)
    code, unit = keys.get(_VERTICAL, 0), _linear_unit(keys, _VERTICAL_UNITS)
    if code in _GEOTIFF1_ELLIPSOIDS:
        return add_vertical_datum(horizontal, ELLIPSOIDAL, unit)
    if code in _GEOTIFF1_VERTICAL:
        return add_vertical_datum(horizontal, f"EPSG:{_GEOTIFF1_VERTICAL[code]}", unit)
    if not _FIRST_CODE <= code <= _LAST_CODE:
        return horizontal
    vertical = pyproj.CRS.from_epsg(code)
    return compound_crs(horizontal, vertical_in_unit(vertical, *unit) if unit else vertical)


def _geokeys(header: laspy.LasHeader) -> dict[int, int]:
    for record in (*header.vlrs, *(header.evlrs or ())):
        if isinstance(record, GeoKeyDirectoryVlr):
            return {int(key.id): int(key.value_offset) for key in record.geo_keys}
    return {}


def read_vertical_unit(path: Path) -> tuple[str, float] | None:
    """Name and length in metres of the unit that the keys of a GeoTIFF give its heights."""
    return _linear_unit(read_tiff_keys(path), _VERTICAL_UNITS)


def _linear_unit(keys: dict[int, int], key: int) -> tuple[str, float] | None:
    """Name and length in metres of the unit that a key names."""
    units = get_units_map("EPSG", "linear").values() if key in keys else ()
    return next(((unit.name, unit.conv_factor) for unit in units if unit.code == str(keys.get(key))), None)


def _with_stated_heights(crs: pyproj.CRS, stated: str, path: Path, unit: tuple[str, float] | None) -> pyproj.CRS:
    try:
        datum = parse_height_datum(stated)
    except UsageError:
        # Not a name, so it must be the code of a vertical CRS.
        datum = stated
    metric = all(abs(axis.unit_conversion_factor - 1.0) < 1e-9 for axis in crs.axis_info) or crs.is_geographic
    if datum in (ELLIPSOIDAL, *VERTICAL_EPSG) and not metric and unit is None:
        raise MissingInformationError(
            "E-LIDAR-05", "the LiDAR tile is in feet, and the unit of its heights is unknown", where=str(path),
            found=f"{crs.name} in {crs.axis_info[0].unit_name}, height datum {datum}",
            expected="the code of a vertical CRS, which includes the unit",
            hint="--set score.lidar_height_datum=EPSG:6360 (NAVD88 in US survey feet), EPSG:8228 (NAVD88 in "
            "international feet) or EPSG:5703 (NAVD88 in metres)",
        )  # fmt: skip
    if datum in (ELLIPSOIDAL, CONTROL, *VERTICAL_EPSG):
        return add_vertical_datum(crs, datum, unit)
    try:
        return compound_crs(crs, pyproj.CRS.from_user_input(datum))
    except CRSError as error:
        raise UsageError(
            "E-LIDAR-07", "invalid score.lidar_height_datum", found=datum,
            expected=", ".join((ELLIPSOIDAL, *VERTICAL_EPSG)) + " or the code of a vertical CRS, such as EPSG:6360",
        ) from error  # fmt: skip


# ASPRS LAS 1.4 R15, table 17: low point (noise), high noise.
NOISE_CLASSES = (7, 18)
# What laspy and its decoder (RuntimeError) raise for damaged files.
_UNREADABLE = (laspy.errors.LaspyException, RuntimeError, OSError, ValueError, TypeError, struct.error, EOFError,
                KeyError, IndexError, OverflowError)  # fmt: skip


@dataclass(frozen=True, slots=True)
class LidarTile:
    """The header of a tile; x is always east."""

    path: Path
    crs_wkt: str  # Three-dimensional CRS as WKT 2
    point_count: int  # Number of returns
    minimum: tuple[float, ...]  # Lower corner x, y, z in the units of the CRS
    maximum: tuple[float, ...]
    is_raster: bool = False
    classes: tuple[int, ...] = ()  # Those that are used; by default all but noise
    overruled: str = ""  # The name of the CRS in the header, if a setting has replaced it
    # Of an export of EpiTransfer, for each of its flights: the `flight_id`, then the digest of the photos if known
    flights: tuple[tuple[str, ...], ...] = ()

    def overlaps(self, lower: Floats, upper: Floats) -> bool:
        """Whether the tile overlaps a horizontal box in its CRS, given by lower and upper corner (2+,)."""
        if self.point_count == 0:
            return False
        return all(self.minimum[i] <= upper[i] and self.maximum[i] >= lower[i] for i in range(2))


def read_tile(path: Path, height_datum: str | None = None, *, local: bool = False, crs: str | None = None) -> LidarTile:
    """Reads the header of a tile; `tile_crs` explains the arguments. A `local` tile is in the frame of the run."""
    header = read_header(path)
    if local:
        check_local_crs(_stated_crs(header, path), path)
    found = IdentityTransform().crs if local else tile_crs(header, path, height_datum, crs)
    lower, upper = (tuple(map(float, corner)) for corner in (header.mins, header.maxs))
    return LidarTile(path, found.to_wkt(), int(header.point_count), lower, upper, flights=list_exported_flights(header))


def read_header(path: Path) -> laspy.LasHeader:
    """Reads and checks the header of a tile, with VLRs and EVLRs."""
    read_chunk_table(path)
    with convert_tile_errors(path), laspy.open(path, read_evlrs=True) as reader:
        header = reader.header
        bounds = [float(x) for corner in (header.mins, header.maxs) for x in corner]
        count = int(header.point_count)
    if count and not np.all(np.isfinite(bounds)):
        raise InputError(
            "E-LIDAR-08", "the header of the LiDAR tile gives an impossible extent", where=str(path), found=str(bounds),
            expected="six numbers, without nan or inf",
            hint=f"repair it with PDAL and use the new file: pdal translate {path.name} repaired.laz",
        )  # fmt: skip
    return header


@contextmanager
def convert_tile_errors(path: Path) -> Iterator[None]:
    """Converts exceptions of laspy and its decoder to an InputError."""
    try:
        yield
    except _UNREADABLE as error:
        raise damaged_tile_error(path, str(error) or type(error).__name__) from error
    except BaseException as error:
        # The decoder's PanicException cannot be imported and is not a subclass of Exception.
        if type(error).__name__ != "PanicException":
            raise
        raise damaged_tile_error(path, f"the decoder failed: {error}") from None


COVARIANCE_DIMENSIONS = ("sigma_x", "sigma_y", "sigma_z", "cov_xy", "cov_xz", "cov_yz")
"""Extra bytes with sigmas in m and covariances in m^2, along the axes of the tile's CRS."""


def has_covariances(point_format: laspy.PointFormat) -> bool:
    """Whether each point has a covariance."""
    return set(COVARIANCE_DIMENSIONS) <= set(point_format.dimension_names)


def read_covariances(points: laspy.ScaleAwarePointRecord) -> Floats | None:
    """The covariance of each point, (n, 3, 3) m^2, along the axes of the tile's CRS; None if the tile has none."""
    if not has_covariances(points.point_format):
        return None
    return covariances_from_columns([points[name] for name in COVARIANCE_DIMENSIONS])


# LAS 1.4 R15, table 3: header size, offset of the points, number of VLRs, format, record length, legacy point count.
_COMMON = struct.Struct("<HIIBHI")
_COMMON_AT = 94
# From LAS 1.4 on: offset and number of EVLRs, and number of points.
_EXTENDED = struct.Struct("<QIQ")
_EXTENDED_AT = 235
_SHORTEST, _EXTENDED_FROM = 227, 375
# User, record number and length of a VLR and an EVLR.
_VLR, _EVLR = struct.Struct("<2x16sHH32x"), struct.Struct("<2x16sHQ32x")
# Points are compressed if bit 7 of the format is set and bit 6 is not.
_COMPRESSION, _COMPRESSED = 0xC0, 0x80
# Real tiles have several bytes per return. Damaged ones may state billions of returns.
_MOST_RETURNS_PER_BYTE = 64
# Bytes after the returns that are none of them: padding, or the waveforms of these formats.
_MOST_PADDING, _WAVEFORM_FORMATS = 4096, (4, 5, 9, 10)


@dataclass(frozen=True, slots=True)
class _PublicHeader:
    """The checked header of a LAS file."""

    size: int  # File size, bytes
    points_at: int  # Offset of the returns
    compressed: bool
    record_bytes: int  # Size of an uncompressed return
    count: int  # Number of returns
    records: dict[tuple[str, int], bytes]  # Content of the VLRs, by user and record number


def _read_public_header(path: Path) -> _PublicHeader:
    """Reads the header of a LAS or LAZ file; raises an InputError if the file is too small for its content."""
    try:
        with path.open("rb") as file:
            return _parse_public_header(file, path)
    except OSError as error:
        raise damaged_tile_error(path, error.strerror or str(error)) from error


def _parse_public_header(file: BinaryIO, path: Path) -> _PublicHeader:
    head = file.read(_EXTENDED_FROM)
    size = os.fstat(file.fileno()).st_size
    if len(head) < _SHORTEST or head[:4] != b"LASF":
        raise damaged_tile_error(path, f"{size:,} bytes that begin with {head[:4]!r} instead of b'LASF'")
    header_size, points_at, vlrs, kind, record, count = _COMMON.unpack_from(head, _COMMON_AT)
    evlrs_at, evlrs = 0, 0
    if head[25] >= 4 and len(head) >= _EXTENDED_FROM:
        evlrs_at, evlrs, points = _EXTENDED.unpack_from(head, _EXTENDED_AT)
        count = points or count
    if header_size + vlrs * _VLR.size > points_at or evlrs * _EVLR.size > size:
        raise damaged_tile_error(path, f"{vlrs:,} records before byte {points_at:,} and {evlrs:,} after the points")
    compressed = kind & _COMPRESSION == _COMPRESSED
    points_end = points_at + (0 if compressed else count * record)
    if points_end > size:
        raise damaged_tile_error(path, f"{size:,} bytes instead of {points_end:,} according to the header")
    spare = (evlrs_at if evlrs else size) - points_end
    # A writer that was stopped leaves the count that it began with. A table of chunks tests any other count.
    if spare > _MOST_PADDING and not (compressed and count) and kind & ~_COMPRESSION not in _WAVEFORM_FORMATS:
        raise damaged_tile_error(path, f"{spare:,} more bytes than the {count:,} returns in the header need")
    if count > _MOST_RETURNS_PER_BYTE * size:
        raise damaged_tile_error(path, f"{count:,} returns in {size:,} bytes")
    records: dict[tuple[str, int], bytes] = {}
    for user, number, start, length in _records(file, path, header_size, vlrs, _VLR, points_at):
        file.seek(start)
        records.setdefault((user, number), file.read(length))
    for _ in _records(file, path, evlrs_at, evlrs, _EVLR, size):
        pass
    return _PublicHeader(size, points_at, compressed, record, count, records)


def _records(
    file: BinaryIO, path: Path, start: int, count: int, layout: struct.Struct, end: int
) -> Iterator[tuple[str, int, int, int]]:
    """User, number, offset and length of each record; raises an InputError if one is not before `end`."""
    for _ in range(count):
        length = 0
        if start + layout.size <= end:
            file.seek(start)
            user, number, length = layout.unpack(file.read(layout.size).ljust(layout.size, b"\0"))
        if start + layout.size + length > end:
            raise damaged_tile_error(
                path, f"a record of {length:,} bytes at byte {start:,}, which must end before byte {end:,}"
            )
        yield user.partition(b"\0")[0].decode("latin-1"), number, start + layout.size, length
        start += layout.size + length


def damaged_tile_error(path: Path, found: str) -> InputError:
    """The error for a damaged tile."""
    return InputError(
        "E-LIDAR-02", "the LiDAR tile cannot be read", where=str(path), found=found,
        expected="an intact LAS, LAZ or COPC file", hint="copy the file again, or remove it from score.lidar",
    )  # fmt: skip


_LASZIP_RECORD = ("laszip encoded", 22204)
# Compressor, returns per chunk, number of items per return; then type, size and version of each item.
_HEAD, _ITEM = struct.Struct("<H10xI16xH"), struct.Struct("<HHH")
_ONE_STREAM, _LAYERED = 1, 3
# LASzip also takes the 0 that LAStools has written into COPC files.
_VARIABLE = (0xFFFFFFFF, 0)
_OFFSET, _COUNTS, _LAYER = struct.Struct("<q"), struct.Struct("<II"), np.dtype("<u4")
# Size and number of layers by item type; for extra bytes (types 0 and 14) both equal the stated size.
_SIZES = {6: 20, 7: 8, 8: 6, 9: 29, 10: 30, 11: 6, 12: 8, 13: 29}
_LAYERS = {10: 9, 11: 1, 12: 2, 13: 1}


@dataclass(frozen=True, slots=True)
class ChunkTable:
    """The chunks of a compressed tile: offset, size in bytes and number of returns, (n,)."""

    start: Ints
    size: Ints
    count: Ints  # An upper limit for the last chunk
    record_bytes: int  # Size of an uncompressed return
    layers: int  # Per chunk, or 0. The sizes of the layers are at the beginning of the chunk.

    def select(self, first: int, count: int) -> ChunkTable:
        """The chunks with the returns from `first` to `first + count`."""
        begin, end = np.searchsorted(np.cumsum(self.count), [first, first + count - 1], side="right")
        rows = slice(begin, end + 1)
        return replace(self, start=self.start[rows], size=self.size[rows], count=self.count[rows])

    def check(self, path: Path) -> None:
        """Raises an InputError if the size of a chunk differs from the sum of its layers."""
        # A chunk begins with an uncompressed return, the number of returns, and the size of each layer.
        head = self.record_bytes + 4 + self.layers * _LAYER.itemsize
        with path.open("rb") as file:
            for start, size in zip(self.start.tolist(), self.size.tolist(), strict=True):
                file.seek(start)
                data = file.read(head)
                whole = len(data) == head
                layers = int(np.frombuffer(data[self.record_bytes + 4 :], _LAYER).sum(dtype=np.int64)) if whole else 0
                if head + layers != size:
                    found = f"a chunk of {size:,} bytes at byte {start:,} with layers of {head + layers:,}"
                    raise damaged_tile_error(path, found)


def read_chunk_table(path: Path) -> ChunkTable | None:
    """Reads and checks the header and the chunk table; None for a tile without chunks."""
    header = _read_public_header(path)
    if not header.compressed or not header.count:
        return None
    record = header.records.get(_LASZIP_RECORD, b"")
    if len(record) < _HEAD.size or len(record) < _HEAD.size + _ITEM.size * _HEAD.unpack_from(record)[2]:
        raise damaged_tile_error(path, "compressed returns without a LASzip record")
    compressor, in_chunk, items = _HEAD.unpack_from(record)
    layout = [_ITEM.unpack_from(record, _HEAD.size + i * _ITEM.size) for i in range(items)]
    if sum(size for _, size, _ in layout) != header.record_bytes or any(
        size != _SIZES.get(kind, size) for kind, size, _ in layout
    ):
        raise damaged_tile_error(path, f"returns of {header.record_bytes} bytes, but their items have a different size")
    if compressor == _ONE_STREAM:
        return None
    layers = sum(_LAYERS.get(kind, size) for kind, size, _ in layout) if compressor == _LAYERED else 0
    with path.open("rb") as file:
        table_at = _chunk_table_offset(file, path, header)
        file.seek(header.points_at)
        try:
            table = np.array(lazrs.read_chunk_table(file, lazrs.LazVlr(record)), np.int64).reshape(-1, 2)
        except (lazrs.LazrsError, OSError, OverflowError, ValueError) as error:
            raise damaged_tile_error(path, f"chunk table: {error}") from error
    count, size = table.T
    start = header.points_at + _OFFSET.size + np.concatenate([[0], np.cumsum(size)[:-1]]).astype(np.int64)
    total = int(count.sum())
    fits = total == header.count if in_chunk in _VARIABLE else total - in_chunk < header.count <= total
    if not fits or not len(table) or int(start[-1] + size[-1]) > table_at:
        raise damaged_tile_error(
            path,
            f"chunks of {total:,} returns and {size.sum():,} bytes, instead of {header.count:,} returns before byte "
            f"{table_at:,}",
        )
    return ChunkTable(start, size, count, header.record_bytes, layers)


def _chunk_table_offset(file: BinaryIO, path: Path, header: _PublicHeader) -> int:
    """The offset of the chunk table, after checking its number of chunks."""
    first = header.points_at + _OFFSET.size
    # Writers that cannot seek store the offset at the end of the file.
    for place in (header.points_at, header.size - _OFFSET.size):
        file.seek(place)
        (table_at,) = _OFFSET.unpack(file.read(_OFFSET.size).ljust(_OFFSET.size, b"\0"))
        if table_at > header.points_at:
            break
    if not first <= table_at <= header.size - _COUNTS.size:
        raise damaged_tile_error(path, f"the chunk table should be at byte {table_at:,} of {header.size:,}")
    file.seek(table_at)
    _, chunks = _COUNTS.unpack(file.read(_COUNTS.size))
    # Each chunk begins with an uncompressed return.
    if chunks * header.record_bytes > table_at - first:
        raise damaged_tile_error(path, f"{chunks:,} chunks in {table_at - first:,} bytes")
    return int(table_at)
