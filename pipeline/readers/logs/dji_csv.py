"""Reads flight CSVs of DJI drones, exported by AirData or by converters of flight records."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC
from typing import Any, Literal

import numpy as np

from pipeline.engine.errors import InputError
from pipeline.engine.text_encodings import decode_text
from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints
from pipeline.readers.flight_log import (
    MAX_ANGLE_DEG,
    NS_PER_S,
    NS_PER_US,
    TRIGGER_SIGMA_S,
    AttitudeStream,
    ExposureStream,
    FlightLog,
    MessageTable,
    PositionStream,
    TimeBase,
    is_valid_position,
    quaternions_from_euler,
    segment_numbers,
    unix_us,
    warn_left_out,
)
from pipeline.readers.logs.boots import join_boots, split_rows
from pipeline.readers.text.text_table import TextColumn, TextTable, find_table, is_impossible_height, load_text
from pipeline.readers.text.typed_text import (
    ANGLES,
    LENGTHS,
    TIMES,
    parse_date_time,
    parse_number,
    plain_name,
    split_unit,
)

# Factor to s, m and deg by unit in the header.
_TIMES, _LENGTHS, _ANGLES = {"": 1.0, **TIMES}, {"": 1.0, **LENGTHS}, {"": 1.0, "360": 1.0, **ANGLES}
# By quantity: its units, and the column names of AirData and of flight records.
_COLUMNS: Mapping[str, tuple[Mapping[str, float], tuple[str, ...]]] = {
    "time_s": (_TIMES, ("time", "osd.flytime")),
    "photo": ({}, ("isphoto", "camera.isphoto", "custom.isphoto")),
    "latitude": (_ANGLES, ("latitude", "osd.latitude")),
    "longitude": (_ANGLES, ("longitude", "osd.longitude")),
    "amsl": (_LENGTHS, ("altitude_above_sealevel", "osd.altitude")),
    "above_home": (_LENGTHS, ("height_above_takeoff", "osd.height")),
    "vehicle_yaw": (_ANGLES, ("compass_heading", "osd.yaw")),
    "vehicle_pitch": (_ANGLES, ("pitch", "osd.pitch")),
    "vehicle_roll": (_ANGLES, ("roll", "osd.roll")),
    "gimbal_yaw": (_ANGLES, ("gimbal_heading", "gimbal.yaw")),
    "gimbal_pitch": (_ANGLES, ("gimbal_pitch", "gimbal.pitch")),
    "gimbal_roll": (_ANGLES, ("gimbal_roll", "gimbal.roll")),
}
_DATES = ("datetime", "custom.datetime")
AIRDATA, FLIGHT_RECORD = "AirData CSV", "DJI flight record CSV"
# Names of the streams with positions, and attitudes of vehicle and gimbal.
_STREAMS = {AIRDATA: ("AirData", "AirData compass", "AirData gimbal"), FLIGHT_RECORD: ("OSD", "OSD", "GIMBAL")}
# UTC times that differ more from most others are damaged, or from before the first fix. The limit for early times is
# stricter, because the earliest arrivals are used.
_LATE_US, _EARLY_US = 2e6, 0.3e6
_LONGEST_S = 1e7
_HEIGHT_NOTE = (
    "heights above sea level are those of DJI (take-off elevation plus barometer, or the receiver's), in an unknown "
    "vertical datum"
)

# Names and units of all columns, in lower case; the unit may be empty.
Header = list[tuple[str, str]]


def parse_header(cells: Sequence[str]) -> Header:
    """Splits names and units: "height(feet)", "OSD.height [ft]", " pitch(degrees)"."""
    return [split_unit(cell) for cell in cells]


def detect_program(header: Header) -> str:
    """Who wrote a header, which may be cut off; empty if unknown."""
    names = {name for name, _ in header}
    if {"latitude", "longitude"} <= names and {("time", "millisecond"), ("time", "milliseconds")} & set(header):
        return AIRDATA
    return FLIGHT_RECORD if {"osd.latitude", "osd.longitude"} <= names else ""


def is_format(head: bytes, name: str) -> bool:  # noqa: ARG001 - the readers' common signature
    """Whether this is a CSV with a known header."""
    return _find_table(decode_text(head)) is not None


def _find_table(text: str) -> TextTable | None:
    return find_table(text, lambda cells: bool(detect_program(parse_header(cells))))


def read(location: str) -> FlightLog:
    """Reads a flight CSV; times count from the start of the flight."""
    losses: list[str] = []
    text = load_text(location)
    source = _find_table(text)
    if source is None:
        raise InputError(
            "E-DJI-01", "unknown header of a DJI flight CSV", where=location,
            found=text[:120].partition("\n")[0] or "no header",
            expected="columns of AirData (time(millisecond), latitude, ..) or a flight record (OSD.latitude, ..)",
            hint="export it again, with its header row",
        )  # fmt: skip
    header = parse_header(source.header)
    program = detect_program(header)
    columns, factors = _find_columns(header, losses)
    if "time_s" not in columns:
        raise InputError(
            "E-DJI-02", "the flight CSV has no time column", where=location,
            found=", ".join(name for name, _ in header)[:120], expected=" or ".join(_COLUMNS["time_s"][1]),
            hint="export it again with times",
        )  # fmt: skip
    rows = source.read(columns, location)
    values, count = rows.values, len(rows.line) + len(rows.problems)
    for quantity, factor in factors.items():
        values[quantity] *= factor
    rows.leave_out(np.abs(values["time_s"]) >= _LONGEST_S, "an impossible time")
    for quantity in {"amsl", "above_home"} & values.keys():
        rows.leave_out(is_impossible_height(values[quantity]), "an impossible height")
    losses += rows.check(location, "E-DJI-03", "export it again", most_bad_share=0.5)
    says_utc = "date" in columns and header[columns["date"].index][1] in {"utc", "gmt"}
    boots = split_rows(np.rint(values["time_s"] * NS_PER_S).astype(np.int64))
    parts = ({name: column[boot] for name, column in values.items()} for boot in boots)
    return join_boots([_read_flight(location, program, part, count, says_utc) for part in parts], losses)


def _read_flight(location: str, program: str, values: dict[str, AnyArray], count: int, says_utc: bool) -> FlightLog:
    dates, losses = values.pop("date", np.empty(0, object)), list[str]()
    position_stream, *attitude_streams = _STREAMS[program]
    time_s = values["time_s"]
    table = MessageTable(position_stream, np.rint(time_s * NS_PER_S).astype(np.int64), values).sort(losses)
    facts: dict[str, Any] = {}
    positions = read_positions(table, losses)
    if positions and np.isfinite(positions[0].amsl_m).any():
        facts["height_note"] = _HEIGHT_NOTE
    if "gimbal_roll" not in table.columns and np.isfinite(table.column("gimbal_pitch")).any():
        facts["gimbal_roll_note"] = "the file has no gimbal roll; 0 is used"
    aimed = np.abs([table.column("gimbal_yaw"), table.column("gimbal_pitch")]) <= MAX_ANGLE_DEG
    if aimed.any():
        warn_left_out(losses, ~(aimed[0] & aimed[1]), len(table), attitude_streams[1], "lack the heading or the pitch")
    photos = read_photos(table)
    return FlightLog(
        location=location,
        format_name=program,
        counts={"rows": count, "photos": sum(len(stream.time_ns) for stream in photos)},
        time_base=_time_base(time_s, dates, says_utc, int(table.time_ns[0])),
        positions=positions,
        attitudes=tuple(read_attitudes(table, attitude_streams, np.zeros(len(table), np.int64))),
        exposures=photos,
        losses=tuple(losses),
        metadata=facts,
    )


def _find_columns(header: Header, losses: list[str]) -> tuple[dict[str, TextColumn], dict[str, float]]:
    """Column and factor by quantity. Columns with a stated unit are preferred."""
    columns, factors = {}, {}
    plain = [plain_name(name) for name, _ in header]
    for quantity, (units, names) in _COLUMNS.items():
        wanted = set(map(plain_name, names))
        here = [(unit in {"", "360"}, index) for index, (_, unit) in enumerate(header) if plain[index] in wanted]
        usable = [(bare, index) for bare, index in here if header[index][1] in units or quantity == "photo"]
        if usable:
            index = min(usable)[1]
            factors[quantity] = units.get(header[index][1], 1.0)
            same = [unit for unit, factor in units.items() if factor == factors[quantity]]
            columns[quantity] = TextColumn(index, quantity == "time_s", same, _flag if quantity == "photo" else None)
        elif here:
            name, unit = header[here[0][1]]
            losses.append(f"a column with an unknown unit was left out: {name} [{unit}]")
    if dates := [index for index, name in enumerate(plain) if name in map(plain_name, _DATES)]:
        columns["date"] = TextColumn(dates[0], required=False, parse=str.strip, dtype=object)
    return columns, factors


def _flag(cell: str) -> float:
    with suppress(ValueError):
        return parse_number(cell)
    # Spreadsheets translate "true".
    return float(cell.strip().lower() in {"true", "yes", "wahr", "vrai", "verdadero", "vero", "waar"})


def read_positions(table: MessageTable, losses: list[str]) -> tuple[PositionStream, ...]:
    """The valid positions; a new segment begins after invalid ones."""
    good = is_valid_position(table.column("latitude"), table.column("longitude"))
    warn_left_out(losses, ~good, len(good), table.stream, "have no valid position")
    if not good.any():
        return ()
    fixes = table.select(good)
    return (
        PositionStream(
            table.stream, fixes.time_ns, fixes.column("latitude"), fixes.column("longitude"),
            amsl_m=fixes.column("amsl"), above_home_m=fixes.column("above_home"),
            segment=segment_numbers(np.cumsum(~good)[good]), fused=True,
        ),
    )  # fmt: skip


def read_attitudes(
    table: MessageTable, streams: Sequence[str], segment: Ints, select: Callable[[Floats, Ints], Bools] | None = None
) -> Iterator[AttitudeStream]:
    """Attitudes of vehicle and gimbal, whose streams are named; an unknown roll of the gimbal becomes 0.

    `select` chooses samples by their angles and segments.
    """
    subjects: tuple[Literal["vehicle", "gimbal"], ...] = ("vehicle", "gimbal")
    for subject, stream in zip(subjects, streams, strict=True):
        angles = np.stack([table.column(f"{subject}_{axis}") for axis in ("yaw", "pitch", "roll")], axis=1)
        if subject == "gimbal" and "gimbal_roll" not in table.columns:
            angles[:, 2] = 0.0
        good = np.all(np.abs(angles) <= MAX_ANGLE_DEG, axis=1)
        if good.any():
            part = segment[good] + segment_numbers(np.cumsum(~good)[good])
            chosen = slice(None) if select is None else select(angles[good], part)
            q_wxyz = quaternions_from_euler(*np.radians(angles[good][chosen]).T)
            yield AttitudeStream(stream, table.time_ns[good][chosen], q_wxyz, subject, "ned", part[chosen])


def read_photos(table: MessageTable) -> tuple[ExposureStream, ...]:
    """Exposures, where the photo flag rises. Their times are only as precise as the interval between rows."""
    flag = table.column("photo") == 1.0
    rises = np.flatnonzero(flag & ~np.concatenate(([False], flag[:-1])))
    if not len(rises):
        return ()
    step_s = float(np.median(np.diff(table.time_ns))) / NS_PER_S if len(table) > 1 else 0.0
    sigma_s = max(step_s / np.sqrt(12.0), TRIGGER_SIGMA_S)
    return (ExposureStream("isPhoto", table.time_ns[rises], np.full(len(rises), -1, np.int64), False, sigma_s),)


def _time_base(row_s: Floats, dates: AnyArray, says_utc: bool, start_ns: int) -> TimeBase:
    """The clock of the flight, with UTC known in the rows where the text of date and time changes."""
    parsed, problem = [], ""
    for row, text in enumerate(dates):
        if not text or (row and text == dates[row - 1]):
            continue
        try:
            moment = parse_date_time(text)
        except ValueError as error:
            problem = problem or f"{error}; use the export as it was downloaded, not saved by a spreadsheet"
            continue
        if says_utc or moment.tzinfo:
            parsed.append((row_s[row], float(unix_us(moment.replace(tzinfo=moment.tzinfo or UTC)))))
        else:
            problem = problem or f"local time without zone: {text}"
    if not parsed:
        return TimeBase("boot", problem=problem or "no date in the file")
    if len(parsed) == 1 and np.ptp(row_s) > 2.0:
        return TimeBase("boot", problem=problem or "the seconds of the date never change")
    # The first row is not a change.
    time_s, utc_us = np.array(parsed[1:] or parsed).T
    usable = (np.abs(time_s) < _LONGEST_S) & (time_s * NS_PER_S >= start_ns)
    offset_us = utc_us - time_s * 1e6
    if usable.any():
        early_us = offset_us - np.median(offset_us[usable])
        usable &= (early_us <= _EARLY_US) & (early_us >= -_LATE_US)
    lost = len(time_s) - int(np.count_nonzero(usable))
    time_s, utc_us = time_s[usable], utc_us[usable]
    order = np.argsort(time_s, kind="stable")
    return TimeBase(
        "boot", np.rint(time_s[order] * NS_PER_S).astype(np.int64), np.rint(utc_us[order]).astype(np.int64) * NS_PER_US,
        late=bool(np.all(utc_us % 1e6 == 0.0)),
        source="rows in which the UTC second changes",
        problem=f"{lost} UTC times disagree with the others and were left out" if lost else "",
    )  # fmt: skip
