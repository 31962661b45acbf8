"""Reads flight CSVs of DJI drones, exported by AirData, Litchi or converters of flight records."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC
from typing import Any, Literal

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.inputs.readers.flight_log import (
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
from epitransfer.pipeline.inputs.readers.logs.boots import join_boots, split_rows
from epitransfer.pipeline.inputs.readers.logs.dji_signals import (
    FLAG_SIGMA_S,
    align_gimbal,
    drop_echoes,
    find_recordings,
)
from epitransfer.pipeline.inputs.readers.text.text_table import (
    TextColumn,
    TextTable,
    find_table,
    is_impossible_height,
    load_text,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import (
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
AIRDATA, FLIGHT_RECORD = "AirData CSV", "DJI flight record CSV"
_FLAGS, _AXES = ("photo", "video"), ("yaw", "pitch", "roll")
_UNITS = {"time_s": _TIMES, "amsl": _LENGTHS, "above_home": _LENGTHS}


@dataclass(frozen=True, slots=True)
class _Dialect:
    """The columns of one program, in lower case and without their units."""

    name: str
    marks: tuple[str, ...]  # one of these tells it from the later rows
    streams: tuple[str, str, str]  # names of the positions, and of the attitudes of vehicle and gimbal
    columns: Mapping[str, str]  # by quantity; other names follow after a space
    zone: str = ""  # of a date whose column names none
    gimbal_unit_deg: float = 1.0


_OF_RECORDS = {
    "time_s": "osd.flytime", "date": "custom.datetime custom.updatetime", "day": "custom.date",
    "latitude": "osd.latitude", "longitude": "osd.longitude", "amsl": "osd.altitude", "above_home": "osd.height",
    **{flag: f"camera.is{flag} custom.is{flag}" for flag in _FLAGS},
    **{f"vehicle_{axis}": f"osd.{axis}" for axis in _AXES}, **{f"gimbal_{axis}": f"gimbal.{axis}" for axis in _AXES},
}  # fmt: skip
_OF_APPS = {
    "time_s": "time", "date": "datetime", "latitude": "latitude", "longitude": "longitude", "vehicle_pitch": "pitch",
    "vehicle_roll": "roll",
}  # fmt: skip
_OF_LITCHI = _OF_APPS | {
    "above_home": "altitude", "vehicle_yaw": "yaw", "photo": "istakingphoto", "video": "istakingvideo",
    **{f"gimbal_{axis}": f"gimbal{axis}raw" for axis in _AXES},
}  # fmt: skip
_OF_AIRDATA = _OF_APPS | {
    "amsl": "altitude_above_sealevel", "above_home": "height_above_takeoff", "vehicle_yaw": "compass_heading",
    "gimbal_yaw": "gimbal_heading", "gimbal_pitch": "gimbal_pitch", "gimbal_roll": "gimbal_roll",
    "photo": "isphoto", "video": "isvideo",
}  # fmt: skip
_RECORD_STREAMS = "OSD", "OSD", "GIMBAL"
_DIALECTS = (
    # Flight Reader, TXTlogToCSVtool, and other converters of flight records.
    _Dialect(FLIGHT_RECORD, ("custom.date",), _RECORD_STREAMS, _OF_RECORDS, zone="local"),
    _Dialect(FLIGHT_RECORD, ("custom.updatetime",), _RECORD_STREAMS, _OF_RECORDS, zone="utc"),
    _Dialect(FLIGHT_RECORD, ("osd.latitude",), _RECORD_STREAMS, _OF_RECORDS),
    _Dialect(
        "Litchi CSV", ("istakingphoto", "gimbalpitchraw"), ("Litchi", "Litchi compass", "Litchi gimbal"), _OF_LITCHI,
        gimbal_unit_deg=0.1,
    ),
    _Dialect(AIRDATA, ("latitude",), ("AirData", "AirData compass", "AirData gimbal"), _OF_AIRDATA),
)  # fmt: skip
# UTC times that differ more from most others are damaged, or from before the first fix. The limit for early times is
# stricter, because the earliest arrivals are used.
_LATE_US, _EARLY_US = 2e6, 0.3e6
_LONGEST_S = 1e7
_UTC_NAMES = ("utc", "gmt")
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
    return dialect.name if (dialect := _find_dialect(header)) else ""


def _find_dialect(header: Header) -> _Dialect | None:
    names = {name for name, _ in header}
    # Any table may have a latitude.
    if not ("osd.latitude" in names or {("time", "millisecond"), ("time", "milliseconds")} & set(header)):
        return None
    placed = (one for one in _DIALECTS if {one.columns["latitude"], one.columns["longitude"]} <= names)
    return next((one for one in placed if names.intersection(one.marks)), None)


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
    header = parse_header(source.header) if source else []
    if source is None or (dialect := _find_dialect(header)) is None:
        raise InputError(
            "E-DJI-01", "unknown header of a DJI flight CSV", where=location,
            found=text[:120].partition("\n")[0] or "no header",
            expected="columns of AirData (time(millisecond), latitude, ..) or a flight record (OSD.latitude, ..)",
            hint="export it again, with its header row",
        )  # fmt: skip
    columns, factors = _find_columns(header, dialect, losses)
    if "time_s" not in columns:
        raise InputError(
            "E-DJI-02", "the flight CSV has no time column", where=location,
            found=", ".join(name for name, _ in header)[:120], expected=dialect.columns["time_s"],
            hint="export it again with times",
        )  # fmt: skip
    rows = source.read(columns, location)
    values, count = rows.values, len(rows.line) + len(rows.problems)
    for quantity, factor in factors.items():
        values[quantity] *= factor * (dialect.gimbal_unit_deg if quantity.startswith("gimbal") else 1.0)
    rows.leave_out(np.abs(values["time_s"]) >= _LONGEST_S, "an impossible time")
    for quantity in {"amsl", "above_home"} & values.keys():
        rows.leave_out(is_impossible_height(values[quantity]), "an impossible height")
    losses += rows.check(location, "E-DJI-03", "export it again", most_bad_share=0.5)
    zone = (header[columns["date"].index][1] or dialect.zone) if "date" in columns else ""
    if (days := values.pop("day", None)) is not None and "date" in values:
        values["date"] = np.array([*map(_join_date, days, values["date"])], object)
    boots = split_rows(np.rint(values["time_s"] * NS_PER_S).astype(np.int64))
    parts = ({name: column[boot] for name, column in values.items()} for boot in boots)
    return join_boots([_read_flight(location, dialect, part, count, zone) for part in parts], losses)


def _read_flight(location: str, dialect: _Dialect, values: dict[str, AnyArray], count: int, zone: str) -> FlightLog:
    dates, losses = values.pop("date", np.empty(0, object)), list[str]()
    position_stream, *attitude_streams = dialect.streams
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
    flags = read_photos(table)
    photos = tuple(map(_as_reported, flags))
    if echoes := sum(len(stream.time_ns) for stream in flags) - sum(len(stream.time_ns) for stream in photos):
        losses.append(f"the photo flag rises again within two seconds {echoes} times, which counts as no further photo")
    table = align_gimbal(table, facts)
    return FlightLog(
        location=location,
        format_name=dialect.name,
        counts={"rows": count, "photos": sum(len(stream.time_ns) for stream in photos)},
        time_base=_time_base(time_s, dates, zone, int(table.time_ns[0])),
        positions=positions,
        attitudes=tuple(read_attitudes(table, attitude_streams, np.zeros(len(table), np.int64))),
        exposures=photos,
        losses=tuple(losses),
        metadata=facts,
        repeats_tags=True,
        recordings=find_recordings(table),
    )


def _as_reported(rises: ExposureStream) -> ExposureStream:
    """The flag is a state that the camera reports, however many rows repeat it."""
    time_ns = drop_echoes(rises.time_ns)
    numbers = rises.sequence_number[: len(time_ns)]
    return replace(rises, time_ns=time_ns, sequence_number=numbers, sigma_s=max(rises.sigma_s, FLAG_SIGMA_S))


def _join_date(day: str, time: str) -> str:
    """Flight Reader writes the month first."""
    day = re.sub(r"^(0?\d|1[012])/(\d\d?)/(\d{4})$", r"\3-\1-\2", day or "")
    return f"{day} {time}" if day and time else ""


def _find_columns(
    header: Header, dialect: _Dialect, losses: list[str]
) -> tuple[dict[str, TextColumn], dict[str, float]]:
    """Column and factor by quantity. Columns with a stated unit are preferred, and dates in UTC."""
    columns, factors = {}, {}
    plain = [plain_name(name) for name, _ in header]
    for quantity, names in dialect.columns.items():
        wanted = set(map(plain_name, names.split()))
        units = _UNITS.get(quantity, _ANGLES)
        here = [(unit in {"", "360"}, index) for index, (_, unit) in enumerate(header) if plain[index] in wanted]
        usable = [(bare, index) for bare, index in here if header[index][1] in units or quantity in _FLAGS]
        if here and quantity in {"date", "day"}:
            index = min((header[index][1] not in _UTC_NAMES, index) for _, index in here)[1]
            columns[quantity] = TextColumn(index, required=False, parse=str.strip, dtype=object)
        elif usable:
            index = min(usable)[1]
            factors[quantity] = units.get(header[index][1], 1.0)
            same = [unit for unit, factor in units.items() if factor == factors[quantity]]
            columns[quantity] = TextColumn(index, quantity == "time_s", same, _flag if quantity in _FLAGS else None)
        elif here:
            name, unit = header[here[0][1]]
            losses.append(f"a column with an unknown unit was left out: {name} [{unit}]")
    return columns, factors


def _flag(cell: str) -> float:
    with suppress(ValueError):
        return parse_number(cell)
    # Spreadsheets translate "true".
    return float(cell.strip().lower() in {"true", "yes", "recording", "wahr", "vrai", "verdadero", "vero", "waar"})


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


def read_attitudes(table: MessageTable, streams: Sequence[str], segment: Ints) -> Iterator[AttitudeStream]:
    """Attitudes of vehicle and gimbal, whose streams are named; an unknown roll of the gimbal becomes 0."""
    subjects: tuple[Literal["vehicle", "gimbal"], ...] = ("vehicle", "gimbal")
    for subject, stream in zip(subjects, streams, strict=True):
        angles = np.stack([table.column(f"{subject}_{axis}") for axis in ("yaw", "pitch", "roll")], axis=1)
        if subject == "gimbal" and "gimbal_roll" not in table.columns:
            angles[:, 2] = 0.0
        good = np.all(np.abs(angles) <= MAX_ANGLE_DEG, axis=1)
        if good.any():
            part = segment[good] + segment_numbers(np.cumsum(~good)[good])
            q_wxyz = quaternions_from_euler(*np.radians(angles[good]).T)
            yield AttitudeStream(stream, table.time_ns[good], q_wxyz, subject, "ned", part)


def read_photos(table: MessageTable) -> tuple[ExposureStream, ...]:
    """Exposures, where the photo flag rises. Their times are only as precise as the interval between rows."""
    flag = table.column("photo") == 1.0
    rises = np.flatnonzero(flag & ~np.concatenate(([False], flag[:-1])))
    if not len(rises):
        return ()
    step_s = float(np.median(np.diff(table.time_ns))) / NS_PER_S if len(table) > 1 else 0.0
    sigma_s = max(step_s / np.sqrt(12.0), TRIGGER_SIGMA_S)
    return (ExposureStream("isPhoto", table.time_ns[rises], np.full(len(rises), -1, np.int64), False, sigma_s),)


def _time_base(row_s: Floats, dates: AnyArray, zone: str, start_ns: int) -> TimeBase:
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
        if zone in (*_UTC_NAMES, "local") or moment.tzinfo:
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
        source="local time, zone unknown" if zone == "local" else "rows in which the UTC second changes",
        is_local=zone == "local",
        problem=f"{lost} UTC times disagree with the others and were left out" if lost else "",
    )  # fmt: skip
