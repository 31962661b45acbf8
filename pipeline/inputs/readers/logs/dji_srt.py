"""Reads DJI subtitle files (.SRT), which contain the positions of the drone during a video."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from math import nan
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geodesy.enu import M_PER_DEG
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.inputs.readers.flight_log import (
    NS_PER_MS,
    NS_PER_S,
    NS_PER_US,
    UNIX_EPOCH,
    AttitudeStream,
    FlightLog,
    MessageTable,
    Nanoseconds,
    PositionStream,
    TimeBase,
    is_valid_position,
    segment_numbers,
    unix_us,
    warn_left_out,
)
from epitransfer.pipeline.inputs.readers.logs.dji_csv import read_attitudes
from epitransfer.pipeline.inputs.readers.text.text_table import load_text, split_lines
from epitransfer.pipeline.inputs.readers.text.typed_text import plain_text

_ARROW = re.compile(r"(\d{1,3}):(\d\d):(\d\d)[,.](\d{1,3})\s*-->")
_STREAM = "SRT"
# Intact cues have a few hundred characters.
_CUE_CHARACTERS = 8192
_CAMERA_SETTING = re.compile(r"\bISO\b", re.IGNORECASE)


def _parse_cues(content: str, where: str, losses: list[str]) -> tuple[int, bool, dict[str, Floats]]:
    from_dji, rows, before, last = False, [], "", ""
    for start_ms, text in _split_cues(split_lines(content, where)):
        before, last = last, text
        values = parse_fields(text)
        from_dji = from_dji or bool(values) or _CAMERA_SETTING.search(text) is not None
        if start_ms is not None:
            values["start_ms"] = start_ms
        if (written := parse_date(text)) is not None:
            values["local_us"], values["utc"] = written[0], float(written[1])
        rows.append(values)
    if before and _is_cut(before, last, has_line_end=content.endswith("\n")):
        rows.pop()
        losses.append("the last subtitle is cut off and was left out")
    names = dict.fromkeys(name for row in rows for name in row)
    return len(rows), from_dji, {name: np.array([row.get(name, nan) for row in rows], np.float64) for name in names}


def _is_cut(before: str, last: str, *, has_line_end: bool) -> bool:
    """Whether the last cue ends early, compared with the one before it."""

    def ends_in_value(text: str) -> bool:
        return str(parse_fields(text)) != str(parse_fields(text + "1"))

    if ends_in_value(last) and (not ends_in_value(before) or (not has_line_end and len(last) < len(before))):
        return True
    return not has_line_end and parse_fields(last).keys() < parse_fields(before).keys()


def _split_cues(lines: Iterator[str]) -> Iterator[tuple[float | None, str]]:
    """Start and text of each cue.

    A cue begins with its number after an empty line, or with its time line (-->). One firmware writes no time lines,
    and damaged files may lack either.
    """
    start_ms: float | None = None
    text: list[str] = []
    length = 0
    begun = timed = False
    blank = True
    for raw in lines:
        line = plain_text(raw).strip("\t \0")
        number = blank and line.isascii() and line.isdigit()
        arrow = "-->" in line
        if number or (arrow and (timed or not begun)):
            if begun and (timed or text):
                yield start_ms, "\n".join(text)
            begun, timed, start_ms, text, length = True, False, None, [], 0
        if arrow:
            timed, start_ms = True, _start_ms(line)
        elif line and not number and begun and length < _CUE_CHARACTERS:
            text.append(line[:_CUE_CHARACTERS])
            length += len(line)
        blank = not line
    if begun and (timed or text):
        yield start_ms, "\n".join(text)


def _start_ms(line: str) -> float | None:
    found = _ARROW.search(line)
    if found is None:
        return None
    hours, minutes, seconds = (int(part) for part in found.groups()[:3])
    return ((hours * 60 + minutes) * 60 + seconds) * 1000.0 + int(found[4].ljust(3, "0"))


_CUE_ARROW = re.compile(r"\d\d:\d\d:\d\d[,.]\d{1,3}\s*-->")
# Date lines with whole seconds differ from the cue times by up to one second; joined clips by more.
_JUMP_NS = 2.5e9
# A drone that moves writes a new value at least this often. Longer repeats are values that stay the same.
_POSITION_UPDATE_S, _ATTITUDE_UPDATE_S = 1.0, 0.7
# At a lower speed, a drone hovers.
_SLOWEST_M_S = 1.0
_HEIGHT_NOTES = {
    "abs_alt": "abs_alt is used as the height above mean sea level; its datum is unknown and it can be wrong by tens "
    "of metres",
    # An Air 2 file has 27 m over a hill in Barcelona whose ground is much higher.
    "altitude": "altitude is used as the height above take-off, which matches known files but is not documented",
    "h": "H is the height above the home point",
    "barometer": "BAROMETER and Hb are barometric heights, zero at the start",
}


def is_format(head: bytes, name: str) -> bool:
    """Whether this is a subtitle file, by name or content."""
    return name.lower().endswith(".srt") or _CUE_ARROW.search(decode_text(head)) is not None


@dataclass(frozen=True, slots=True)
class Subtitles:
    """The subtitles of a video."""

    log: FlightLog
    time_ns: Nanoseconds  # (n,) start of each cue
    focal_35mm: Floats  # (n,) 35 mm equivalent without the digital zoom; 0 if not stated
    zoom: Floats  # (n,) digital zoom; 1 if not stated
    start_s: float  # Date of the first cue, since 1970 in an unknown time zone; NaN if not stated
    resolution_m: float  # Of the last digit of the positions

    @property
    def step_s(self) -> float:
        """How long a cue lasts."""
        return float(np.median(np.diff(self.time_ns))) / NS_PER_S if len(self.time_ns) > 1 else 1.0

    @property
    def end_s(self) -> float:
        """When the last cue ends."""
        return float(self.time_ns[-1]) / NS_PER_S + self.step_s


def read(location: str) -> FlightLog:
    """Reads a subtitle file of any DJI firmware; times count from the first frame of the video."""
    return parse_subtitles(load_text(location), location).log


def parse_subtitles(content: str, location: str) -> Subtitles:
    """Parses the text of a subtitle file."""
    losses: list[str] = []
    count, from_dji, columns = _parse_cues(content, location, losses)
    table = _cue_table(count, columns, losses)
    if not len(table):
        raise InputError(
            "E-SRT-01", "no subtitle in the file has a time", where=location, found=f"{count} subtitles",
            expected="lines like 00:00:01,000 --> 00:00:02,000",
            hint="copy it again from the card, or move it away to run without it",
        )  # fmt: skip
    if not from_dji:
        raise InputError(
            "E-SRT-02", "no flight data in the subtitles", where=location,
            found=f"{count} subtitles without position and camera settings",
            expected="DJI subtitles: [latitude: ..] or GPS(..)",
            hint="do not use this file; for the next flight, turn on video subtitles (captions) in DJI's app",
        )  # fmt: skip
    facts: dict[str, Any] = {}
    segment = _segments(table.time_ns, table.column("frame"), table.column("local_us"))
    if segment[-1]:
        facts["pieces"] = int(segment[-1]) + 1
    positions = _positions(table, segment, losses, facts)
    # The order and signs of F.PRY (pitch, roll, yaw) were checked with a Phantom 4 RTK file: it flies sideways to the
    # left at 13 m/s with a second value of -20 deg, left side down.
    attitudes = tuple(map(_without_repeats, read_attitudes(table, ("F.PRY", "gimbal"), segment)))
    log = FlightLog(
        location=location, format_name="DJI subtitles", is_copy=True,
        counts={"cues": count, "positions": sum(len(stream.time_ns) for stream in positions)},
        time_base=_time_base(table, facts), positions=positions, attitudes=attitudes,
        losses=tuple(losses), metadata=facts,
    )  # fmt: skip
    start_s = float(table.column("local_us")[0]) / 1e6
    return Subtitles(
        log, table.time_ns, *_lenses(table), start_s, _resolution_m(np.array(_resolve_coordinates(table)[:2]))
    )


def _lenses(table: MessageTable) -> tuple[Floats, Floats]:
    """(n,) focal length, mm, and digital zoom. A cue without a value has that of the one before."""

    def filled(values: Floats, default: float) -> Floats:
        known = np.flatnonzero(values > 0.0)
        before = np.maximum(np.searchsorted(known, np.arange(len(values)), side="right") - 1, 0)
        return values[known[before]] if len(known) else np.full(len(values), default)

    focal, zoom = filled(table.column("focal_35mm"), 0.0), filled(table.column("zoom"), 1.0)
    # A focal length that follows the zoom includes it.
    if focal.all() and np.ptp(zoom) and np.ptp(np.log(focal / zoom)) < 0.1 * np.ptp(np.log(zoom)):
        focal = np.full(len(focal), np.median(focal / zoom))
    return focal, zoom


def _resolution_m(degrees: Floats) -> float:
    """The length of the last digit of coordinates; old drones write only four decimals."""
    known = degrees[np.abs(degrees) <= 180.0]
    digits = next((n for n in (4, 5) if np.allclose(known, np.round(known, n), rtol=0.0, atol=1e-9)), 6)
    return M_PER_DEG * 0.1**digits


def _without_repeats(stream: AttitudeStream) -> AttitudeStream:
    kept = _is_measured(stream.time_ns, stream.q_wxyz, stream.segment, _ATTITUDE_UPDATE_S)
    return replace(stream, time_ns=stream.time_ns[kept], q_wxyz=stream.q_wxyz[kept], segment=stream.segment[kept])


def _cue_table(count: int, columns: dict[str, Floats], losses: list[str]) -> MessageTable:
    """The cues with a time, sorted by time in the video."""
    start_ms = columns.get("start_ms", np.full(count, np.nan))
    local_ms = columns.get("local_us", np.full(count, np.nan)) / 1000.0
    dated = np.flatnonzero(np.isfinite(local_ms))
    if np.isnan(start_ms).all() and len(dated):
        losses.append("the cues have no video times: times of the date lines are used")
        start_ms = local_ms - local_ms[dated[0]]
    else:
        warn_left_out(losses, np.isnan(start_ms), count, _STREAM, "have no readable time")
    timed = np.isfinite(start_ms)
    time_ns = np.rint(np.where(timed, start_ms, 0.0) * NS_PER_MS).astype(np.int64)
    return MessageTable(_STREAM, time_ns, columns).select(timed).sort(losses)


def _segments(time_ns: Nanoseconds, frame: Floats, local_us: Floats) -> Ints:
    """Segment numbers, (n,): a new one where clips were joined, so that frame number or time of day jump."""
    breaks = np.zeros(len(time_ns), np.bool_)
    breaks[1:] = (np.diff(frame) < 0.0) | (np.abs(np.diff(local_us * 1e3 - time_ns)) > _JUMP_NS)
    return np.cumsum(breaks).astype(np.int64)


def _positions(
    table: MessageTable, segment: Ints, losses: list[str], facts: dict[str, Any]
) -> tuple[PositionStream, ...]:
    """The positions. The subtitles repeat each value until the next measurement; repeats are left out."""
    latitude, longitude, order = _resolve_coordinates(table)
    good = is_valid_position(latitude, longitude)
    warn_left_out(losses, ~good, len(good), _STREAM, "have no valid position")
    if not good.any():
        return ()
    fixes, pair = table.select(good), np.stack([longitude, latitude], axis=1)[good]
    segment = segment[good] + segment_numbers(np.cumsum(~good)[good])
    heights: dict[str, Any] = {
        "amsl_m": fixes.column("abs_alt"),
        "above_home_m": fixes.column("rel_alt", "h", "altitude"),
        "barometric_m": fixes.column("barometer"),
    }
    update_s = max(_POSITION_UPDATE_S, _resolution_m(pair) / _SLOWEST_M_S)
    new = _is_measured(fixes.time_ns, pair, segment, update_s)
    for height in heights.values():
        new |= is_new_value(height[:, None], segment)
    # Coarse positions change rarely. One sample in each second shows that this is no gap.
    waits_ns = np.diff(fixes.time_ns[new], append=fixes.time_ns[-1])[np.cumsum(new) - 1]
    new |= (waits_ns > NS_PER_S) & (np.diff(fixes.time_ns // NS_PER_S, prepend=-1) > 0)
    pair = interpolate_repeated_positions(fixes.time_ns, pair[:, 0], pair[:, 1], segment, update_s)
    heights = {
        name: interpolate_repeats(fixes.time_ns, height[:, None], segment, _POSITION_UPDATE_S)[new, 0]
        for name, height in heights.items()
    }
    facts["coordinate_order"] = order
    facts["repeats"] = int(np.count_nonzero(~new))
    if notes := [text for name, text in _HEIGHT_NOTES.items() if name in table.columns]:
        facts["height_note"] = "; ".join(notes)
    return (PositionStream(_STREAM, fixes.time_ns[new], pair[new, 1], pair[new, 0], segment=segment[new], **heights),)


def is_new_value(columns: Floats, segment: Ints) -> Bools:
    """Marks samples (n, c) that are not repeats, and the first and last of each segment, (n,)."""
    out = np.zeros(len(segment), np.bool_)
    if not len(segment):
        return out
    before, after = columns[:-1], columns[1:]
    missing = np.isnan(columns)
    differs = np.any((before != after) & ~(missing[:-1] & missing[1:]), axis=1)
    border = segment[1:] != segment[:-1]
    out[1:] = differs | border
    # The last sample before a border or a missing value is needed for interpolation.
    out[:-1] |= border | np.any(missing[1:] & ~missing[:-1], axis=1)
    out[[0, -1]] = True
    return out


def _is_measured(time_ns: Nanoseconds, columns: Floats, segment: Ints, update_s: float) -> Bools:
    """Marks new values (n, c), and repeats that last too long to be a wait for the next measurement, (n,)."""
    new = is_new_value(columns, segment)
    new_s, seconds = time_ns[new] / NS_PER_S, time_ns / NS_PER_S
    if len(new_s) < 2:
        return new
    usual_s = min(float(np.median(np.diff(new_s))), update_s)
    before = np.cumsum(new) - 1
    next_s = new_s[np.minimum(before + 1, len(new_s) - 1)]
    return new | ((next_s - new_s[before] > 2.0 * update_s) & (next_s - seconds >= usual_s - 1e-6))


def interpolate_repeats(time_ns: Nanoseconds, columns: Floats, segment: Ints, update_s: float = np.inf) -> Floats:
    """Replaces repeated values by linear interpolation between the new ones, (n, c); see `is_new_value`.

    A value that is repeated much longer than `update_s` stays until shortly before the next one.
    """
    out = np.array(columns, np.float64)
    new = _is_measured(time_ns, columns, segment, update_s)
    seconds = (time_ns - time_ns[:1]) / NS_PER_S
    for c in range(out.shape[1]):
        known = new & np.isfinite(columns[:, c])
        between = ~new & np.isfinite(columns[:, c])
        if known.any() and between.any():
            out[between, c] = np.interp(seconds[between], seconds[known], columns[known, c])
    return out


def interpolate_repeated_positions(
    time_ns: Nanoseconds, longitude_deg: Floats, latitude_deg: Floats, segment: Ints, update_s: float = np.inf
) -> Floats:
    """`interpolate_repeats` for (n, 2) longitude and latitude, also across the antimeridian."""
    unwrapped = np.stack([np.unwrap(longitude_deg, period=360.0), latitude_deg], axis=1)
    pair = interpolate_repeats(time_ns, unwrapped, segment, update_s)
    turned = np.abs(pair[:, 0]) > 180.0
    pair[turned, 0] = (pair[turned, 0] + 180.0) % 360.0 - 180.0
    return pair


def _resolve_coordinates(table: MessageTable) -> tuple[Floats, Floats, str]:
    """(n,) latitude and longitude, deg, and how their order was determined."""
    latitude, longitude = table.column("latitude"), table.column("longitude")
    unnamed = np.isnan(latitude) | np.isnan(longitude)
    if "first" not in table.columns or not unnamed.any():
        return latitude, longitude, "named fields"
    # GPS(a, b, ..), in an order that depends on the drone.
    first, second, metres = table.column("first"), table.column("second"), table.column("metres")
    beyond = np.count_nonzero(np.abs(first) > 90.0) - np.count_nonzero(np.abs(second) > 90.0)
    longitude_first, why = True, "assumed: longitude comes first, as in all known files of this type"
    if beyond:
        longitude_first, why = bool(beyond > 0), "values above 90 deg are longitudes"
    elif np.nansum(metres) > 0.5 * np.count_nonzero(np.isfinite(metres)):
        longitude_first, why = False, "the third value is in metres: latitude comes first (Matrice 300)"
    if longitude_first:
        first, second = second, first
    return np.where(unnamed, first, latitude), np.where(unnamed, second, longitude), why


def _time_base(table: MessageTable, facts: dict[str, Any]) -> TimeBase:
    """The clock of the video, with UTC known only from date lines that are marked as UTC."""
    source = "time in the video"
    local_us, utc = table.column("local_us"), table.column("utc")
    dated = np.flatnonzero(np.isfinite(local_us))
    if not len(dated):
        return TimeBase("boot", source=source, problem="no date in the file")
    if not np.any(utc == 1.0):
        start = UNIX_EPOCH + timedelta(microseconds=round(local_us[dated[0]]))
        facts["local_start"] = start.replace(tzinfo=None).isoformat(timespec="milliseconds")
        return TimeBase("boot", source=source, problem=f"local time without zone: {facts['local_start']}")
    stated = np.flatnonzero(utc == 1.0)
    new = stated[np.diff(local_us[stated], prepend=np.nan) != 0.0]
    whole = bool(np.all(local_us[new] % 1e6 == 0.0))
    # A new second first appears in the cue after it began.
    anchors = new[1:] if whole and len(new) > 1 else new
    return TimeBase(
        "boot", table.time_ns[anchors], np.rint(local_us[anchors]).astype(np.int64) * NS_PER_US,
        late=whole, source="date lines marked as UTC",
    )  # fmt: skip


# Limited repeats, because damaged lines would otherwise take quadratic time.
_NUMBER = r"[-+]?\d{1,12}(?:\.\d{1,12})?"
# A comma is a decimal mark only where it cannot separate two fields.
_COMMA_NUMBER = r"[-+]?\d{1,12},\d{1,12}(?=[\] ])"
_PAIR = re.compile(rf"\b([A-Za-z_]\w{{0,30}})\s{{0,3}}:\s{{0,3}}({_COMMA_NUMBER}|{_NUMBER})")
_TUPLE = re.compile(r"\b(GPS|RTK|[FG]\.PRY)\s{0,3}\(([^()\n]{0,120})\)")
_BARE_HEIGHT = re.compile(rf"(?:^|,)\s{{0,3}}H\s{{1,3}}({_NUMBER})\s{{0,3}}[mM]\b", re.MULTILINE)
_BARE_ZOOM = re.compile(rf"\bDZOOM\s{{1,3}}({_NUMBER})")
_FIRST_NUMBER = re.compile(rf"\s*({_NUMBER})")
_METRES = re.compile(rf"\s*{_NUMBER}\s*[mM]\s*$")
_DATE = re.compile(
    r"(?<!\d)(\d{4})[-.](\d{1,2})[-.](\d{1,2})[ T](\d{1,2}):(\d\d):(\d\d)(?:[.,](\d{1,6})(?:,(\d{3}))?)?"
    r"(?:\s?(UTC|GMT|Z)\b|\s?([-+])(\d\d):?(\d\d)\b)?"
)

# Our column by DJI's name in lower case. "longtitude" is DJI's spelling.
_PAIRS = {
    **{name: name for name in ("latitude", "longitude", "rel_alt", "abs_alt", "altitude", "barometer")},
    "longtitude": "longitude",
    "hb": "barometer",
    "gb_yaw": "gimbal_yaw",
    "gb_pitch": "gimbal_pitch",
    "gb_roll": "gimbal_roll",
    "framecnt": "frame",
    "srtcnt": "frame",
    "focal_len": "focal_35mm",
    "dzoom_ratio": "zoom",
}
# Some firmware writes whole numbers: 240 for 24 mm, 10000 for no zoom. The least such number, and its unit.
_WHOLE_NUMBERS = {"focal_35mm": (100, 10.0), "zoom": (1000, 10_000.0)}
_ANGLES = {"F.PRY": "vehicle", "G.PRY": "gimbal"}


def parse_fields(text: str) -> dict[str, float]:
    """The numbers of one cue by name; invalid ones ("n/a") are NaN or missing.

    Besides the names in `_PAIRS`: "first" and "second" of a GPS tuple; "metres", 1 if its third value is in metres;
    "h", m; "vehicle_pitch", "gimbal_yaw" and so on, deg.
    """
    out: dict[str, float] = {}
    for name, value in _PAIR.findall(text):
        column = _PAIRS.get(name.lower())
        if column is not None:
            number, (least, unit) = float(value.replace(",", ".")), _WHOLE_NUMBERS.get(column, (0, 1.0))
            out.setdefault(column, number / unit if number >= least and value.isdigit() else number)
    for name, inside in _TUPLE.findall(text):
        _add_tuple(out, name, inside.split(","))
    if height := _BARE_HEIGHT.search(text):
        out["h"] = float(height[1])
    if zoom := _BARE_ZOOM.search(text):
        out["zoom"] = float(zoom[1])
    return out


def _add_tuple(out: dict[str, float], name: str, parts: list[str]) -> None:
    values = [_number(part) for part in parts]
    if name in _ANGLES and len(values) == 3:
        for axis, value in zip(("pitch", "roll", "yaw"), values, strict=True):
            out.setdefault(f"{_ANGLES[name]}_{axis}", value)
    elif name in {"GPS", "RTK"} and len(values) >= 2 and "first" not in out:
        out["first"], out["second"] = values[:2]
        out["metres"] = float(len(parts) > 2 and bool(_METRES.match(parts[2])))


def _number(text: str) -> float:
    found = _FIRST_NUMBER.match(text)
    return float(found[1]) if found else nan


def parse_date(text: str) -> tuple[float, bool] | None:
    """Date and time of one cue, microseconds since 1970, and whether it is marked as UTC; None without a date."""
    found = _DATE.search(text)
    if found is None:
        return None
    year, month, day, hour, minute, second = (int(part) for part in found.groups()[:6])
    fraction = ((found[7] or "") + (found[8] or "")).ljust(6, "0")[:6]
    try:
        moment = datetime(year, month, day, hour, minute, second, int(fraction), tzinfo=UTC)
        if found[10]:
            offset = timedelta(hours=int(found[11]), minutes=int(found[12]))
            moment += offset if found[10] == "-" else -offset
    except (ValueError, OverflowError):
        return None
    return float(unix_us(moment)), bool(found[9] or found[10])
