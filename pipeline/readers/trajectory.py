"""Reads trajectories from TUM files and from CSV files with named columns."""

from __future__ import annotations

import csv
import io
import math
import re
from array import array
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from decimal import Decimal, InvalidOperation
from functools import partial
from itertools import chain
from pathlib import PurePosixPath
from typing import Any

import numpy as np

from pipeline.engine.errors import InputError
from pipeline.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    enu_from_cam,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from pipeline.readers.files import content_lines, open_source
from pipeline.readers.flight_log import (
    EARLIEST_UTC_NS,
    NS_PER_S,
    NS_PER_US,
    AttitudeStream,
    FlightLog,
    LocalPoseStream,
    MessageTable,
    Nanoseconds,
    PositionStream,
    TimeBase,
    normalize_quaternions,
    quaternions_from_euler,
    unix_us,
)

_TUM = ("time", "x_m", "y_m", "z_m", "qx", "qy", "qz", "qw")
_GEODETIC = ("latitude_deg", "longitude_deg")
LOCAL = ("x_m", "y_m", "z_m")
QUATERNION = ("qw", "qx", "qy", "qz")
ANGLES = ("yaw_deg", "pitch_deg", "roll_deg")
_HEIGHTS = ("ellipsoidal_m", "amsl_m", "above_home_m")
SIGMAS = ("sigma_horizontal_m", "sigma_vertical_m")
# Usual names of columns in other programs, letters only. Ingest assumes no datum for `amsl_m`. Angles have no other
# names, because their conventions differ.
_OTHER_NAMES = {
    "image": r"(image|img|photo|file)(file)?(name)?|name|label|sourcefile",
    "latitude_deg": r"(gps)?lat(itude)?(deg|degrees)?",
    "longitude_deg": r"(gps)?(lon|long|lng|longitude)(deg|degrees)?",
    "amsl_m": r"(gps)?(alt|altitude|height|elevation)(m|meters?|metres?)?",
}
_DELIMITERS = ",;\t"
_LONGEST_LINE = 1 << 16
# 8 hours at 100 Hz.
_MOST_ROWS = 3_000_000
_MOST_BAD_SHARE = 0.05
# The year 2255; larger numbers are not seconds.
_MAX_UNIX_S = 9e9
_NOT_UNIT = 0.01


# Time, image name and values of one pose; a time of 0 or an empty name if the file has none.
Row = tuple[int, str, list[float]]


def is_format(head: bytes, name: str) -> bool:  # noqa: ARG001 - the readers' common signature
    """Whether this is a TUM file (eight numbers per line) or a CSV with known columns."""
    text = head.decode("utf-8-sig", "replace")
    first = next((line for line in text.splitlines() if line.strip() and not line.startswith("#")), "")
    if _is_header(first):
        return True
    try:
        return len([float(part) for part in first.split()]) == len(_TUM)
    except ValueError:
        return False


def read(location: str) -> FlightLog:
    """Reads a trajectory: poses in a local frame, or geodetic positions with attitudes of the camera.

    Source: TUM RGB-D benchmark, "File Formats", "Ground-truth trajectories". docs/conventions.md describes the CSV.
    """
    losses: list[str] = []
    with open_source(location) as stream:
        text = io.TextIOWrapper(stream, "utf-8-sig", errors="replace")
        lines = content_lines(iter(partial(text.readline, _LONGEST_LINE), ""))
        number, first = next(lines, (1, ""))
        is_csv = _is_header(first)
        if is_csv:
            delimiter, names = _split_header(first)
            columns, parse = _row_parser(
                names, lambda line: next(csv.reader([line], delimiter=delimiter)), f"{location}:{number}"
            )
        else:
            columns, parse = _row_parser(_TUM, _split_tum, location)
            lines = chain([(number, first)], lines)
        table, images = _read_rows(location, lines, columns, parse, losses)
        # Otherwise the wrapper would also close the stream.
        text.detach()
    name, time_ns = table.stream, table.time_ns
    poses: tuple[LocalPoseStream, ...] = ()
    positions: tuple[PositionStream, ...] = ()
    attitudes: tuple[AttitudeStream, ...] = ()
    angles = np.radians(np.stack([table.column(column) for column in ANGLES]))
    q_wxyz = np.stack([table.column(column) for column in QUATERNION], axis=1)
    if "qw" in columns:
        q_wxyz = normalize_quaternions(q_wxyz)
    if "x_m" in columns:
        if "qw" not in columns:
            q_wxyz = quaternion_from_rotation(enu_from_cam(*angles))
        position_m = np.stack([table.column(column) for column in LOCAL], axis=1)
        poses = (LocalPoseStream(name, time_ns, position_m, q_wxyz, "world", "camera", "camera", "rdf", images),)
    else:
        known: dict[str, Any] = {column: table.column(column) for column in (*_GEODETIC, *_HEIGHTS)}
        known |= {column: np.where(table.column(column) > 0.0, table.column(column), np.nan) for column in SIGMAS}
        positions = (PositionStream(name, time_ns, **known, fused=True, image_names=images),)
        if "qw" in columns:
            q_wxyz = quaternion_from_rotation(ENU_FROM_NED.T @ rotation_from_quaternion(q_wxyz) @ FRD_FROM_RDF.T)
        elif "yaw_deg" in columns:
            q_wxyz = quaternions_from_euler(*angles)
        if {"qw", "yaw_deg"} & set(columns):
            attitudes = (AttitudeStream(name, time_ns, q_wxyz, "gimbal", "ned", image_names=images),)
    return FlightLog(
        location, "CSV trajectory" if is_csv else "TUM trajectory", {"poses": len(table)},
        _time_base(time_ns, images), positions=positions, attitudes=attitudes, poses=poses, losses=tuple(losses),
    )  # fmt: skip


def _time_base(time_ns: Nanoseconds, images: tuple[str, ...]) -> TimeBase:
    """UTC for times since 1970, otherwise an unknown start."""
    if images and not np.any(time_ns):
        return TimeBase("boot", problem="no times in the file, only image names")
    unix = float(np.median(time_ns)) > EARLIEST_UTC_NS
    source = "seconds since 1970, or ISO 8601" if unix else "seconds since an unknown start"
    return TimeBase("utc" if unix else "boot", source=source)


def _is_header(line: str) -> bool:
    names = set(_split_header(line)[1])
    return bool(names & {"image", "time"} and names & {"x_m", "latitude_deg"})


def _split_header(header: str) -> tuple[str, list[str]]:
    """The delimiter and the column names of a header."""
    delimiter = max(_DELIMITERS, key=header.count)
    names = [name.strip().strip('"').lower() for name in header.split(delimiter)]
    # A file with our names may have any other columns beside them.
    if {"image", "time"} & set(names) and {"x_m", *_HEIGHTS} & set(names) and {"x_m", "latitude_deg"} & set(names):
        return delimiter, names
    for ours, pattern in _OTHER_NAMES.items():
        if ours not in names:
            names = [ours if re.fullmatch(pattern, re.sub(r"[\W_]", "", name)) else name for name in names]
    # Image names make the times of other programs, in their many formats, unnecessary.
    is_foreign = "image" in names and "latitude_deg" not in header.lower()
    return delimiter, ["" if is_foreign and name == "time" else name for name in names]


def _split_tum(line: str) -> list[str]:
    cells = line.split()
    if len(cells) != len(_TUM):
        raise ValueError(f"{len(cells)} columns")
    return cells


def _row_parser(
    names: Sequence[str], split: Callable[[str], list[str]], where: str
) -> tuple[tuple[str, ...], Callable[[str], Row]]:
    """The numeric columns of a file, and the function that parses its rows."""
    place = {name: index for index, name in reversed(list(enumerate(names)))}
    geodetic = set(_GEODETIC) <= place.keys()
    position = _GEODETIC if geodetic else LOCAL
    attitude = next((some for some in (QUATERNION, ANGLES) if set(some) <= place.keys()), ())
    missing = [name for name in position if name not in place]
    if not attitude and (not geodetic or {*QUATERNION, *ANGLES} & place.keys()):
        missing.append("qw, qx, qy, qz or yaw_deg, pitch_deg, roll_deg")
    if missing:
        raise InputError(
            "E-TRAJ-02", "missing columns in the trajectory", where=where, found=", ".join(names)[:300],
            expected=", ".join(missing), hint="see docs/conventions.md for the columns of a CSV trajectory",
        )  # fmt: skip
    needed = (*position, *attitude)
    # These may be empty.
    optional = tuple(name for name in (*_HEIGHTS, *SIGMAS) if geodetic and name in place)

    def parse(line: str) -> Row:
        cells = [cell.strip() for cell in split(line)]
        if len(cells) <= max(place.values()):
            raise ValueError(f"{len(cells)} columns")
        values = [float(cells[place[name]]) for name in needed]
        named = dict(zip(needed, values, strict=True))
        extra = [float(cells[place[name]] or "nan") for name in optional]
        if not all(map(math.isfinite, values)) or any(map(math.isinf, extra)):
            raise ValueError("an infinite or missing number")
        if abs(named.get("latitude_deg", 0.0)) > 90.0 or abs(named.get("longitude_deg", 0.0)) > 180.0:
            raise ValueError("no latitude and longitude in degrees")
        length = math.hypot(*(named[name] for name in QUATERNION)) if "qw" in named else 1.0
        if abs(length - 1.0) > _NOT_UNIT:
            raise ValueError(f"a quaternion of length {length:.3g}")
        image = cells[place["image"]] if "image" in place else ""
        if "image" in place and not image:
            raise ValueError("no image name")
        return _time_ns(cells[place["time"]]) if "time" in place else 0, image, values + extra

    return needed + optional, parse


def _read_rows(
    location: str,
    lines: Iterator[tuple[int, str]],
    columns: tuple[str, ...],
    parse: Callable[[str], Row],
    losses: list[str],
) -> tuple[MessageTable, tuple[str, ...]]:
    """Reads all poses in time order, and their image names; up to 5 % invalid lines are left out with a warning."""
    times, values = array("q"), array("d")
    images: list[str] = []
    bad: list[str] = []
    reason, count = "", 0
    for number, line in lines:
        count += 1
        if count > _MOST_ROWS:
            raise _invalid_trajectory_error(location, f"more than {_MOST_ROWS} lines", "a trajectory")
        try:
            time_ns, image, row = parse(line)
            # A year beyond 2262 does not fit.
            times.append(time_ns)
        except (ValueError, OverflowError, csv.Error) as error:
            bad.append(str(number))
            reason = reason or f"{location}:{number}: {error}"
            continue
        values.extend(row)
        images += [image] if image else []
    # One bad line is always accepted: the last one of a file that was cut off.
    if not times or len(bad) > max(1.0, _MOST_BAD_SHARE * count):
        where, _, problem = reason.partition(": ")
        found = f"{len(bad)} of {count} lines are invalid: {problem}" if problem else "no poses"
        raise _invalid_trajectory_error(where or location, found, "one pose per line")
    if twice := [name for name, rows in Counter(images).items() if rows > 1]:
        raise _invalid_trajectory_error(location, f"several rows for image {twice[0]}", "one row per image")
    if bad:
        listed = ", ".join(bad[:10]) + (", ..." if len(bad) > 10 else "")
        losses.append(f"{len(bad)} of {count} lines are invalid and were left out: {listed}")
    order = np.argsort(np.frombuffer(times, np.int64), kind="stable")
    by_column = np.frombuffer(values, np.float64).reshape(-1, len(columns))[order].T
    table = MessageTable(
        PurePosixPath(location).name, np.frombuffer(times, np.int64)[order], dict(zip(columns, by_column, strict=True))
    )
    return table, tuple(images[index] for index in order) if images else ()


def _time_ns(text: str) -> int:
    """Parses seconds or ISO 8601."""
    try:
        seconds = float(text)
    except ValueError:
        instant = datetime.fromisoformat(text)
        if instant.tzinfo is None:
            raise ValueError(f"time {text[:40]} without a time zone") from None
        return unix_us(instant) * NS_PER_US
    if not 0.0 <= seconds < _MAX_UNIX_S:
        raise ValueError(f"time {text[:40]} is not in seconds")
    try:
        # Floats are precise to only 0.25 microseconds for times since 1970.
        return round(Decimal(text.replace("_", "")) * NS_PER_S)
    except InvalidOperation:
        return round(seconds * NS_PER_S)


def _invalid_trajectory_error(where: str, found: str, expected: str) -> InputError:
    return InputError(
        "E-TRAJ-01", "the trajectory cannot be read", where=where, found=found, expected=expected,
        hint="write lines like `timestamp x y z qx qy qz qw`, or a CSV as described in docs/conventions.md",
    )  # fmt: skip
