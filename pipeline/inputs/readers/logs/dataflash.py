"""Reads ArduPilot DataFlash logs, binary (.BIN) and text (.log)."""

from __future__ import annotations

import math
import re
import struct
from array import array
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, BinaryIO, Literal

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.enu import M_PER_DEG
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.inputs.readers.files import open_source, read_source
from epitransfer.pipeline.inputs.readers.flight_log import (
    FEEDBACK_SIGMA_S,
    FIX_3D,
    MAX_GEOID_SEPARATION_M,
    NS_PER_MS,
    NS_PER_S,
    NS_PER_US,
    TRIGGER_SIGMA_S,
    AttitudeStream,
    ExposureStream,
    FlightLog,
    Frame,
    MessageTable,
    Nanoseconds,
    PositionStream,
    TimeBase,
    boot_time_base,
    complete_positions,
    is_valid_position,
    nearest_index,
    quaternions_from_euler,
    warn_left_out,
)
from epitransfer.pipeline.inputs.readers.gps_time import utc_ns_from_gps
from epitransfer.pipeline.inputs.readers.logs.autopilots import (
    Autopilot,
    correct_heights,
    decode_field,
    find_firmware,
    parse_version,
)
from epitransfer.pipeline.inputs.readers.logs.gimbals import correct_gimbals
from epitransfer.pipeline.inputs.readers.logs.receivers import describe_blend, describe_filter, describe_receiver
from epitransfer.pipeline.inputs.readers.receiver_drift import convert_course
from epitransfer.pipeline.inputs.readers.stream_identity import StreamIdentity
from epitransfer.pipeline.inputs.readers.text.text_table import LONGEST_LINE

_BOOT = ("TimeUS", "TimeMS")
_RECEIVER = (
    "TimeUS", "T", "I", "Status", "GMS", "GWk", "TimeMS", "Week", "Lat", "Lng", "Alt", "RelAlt", "RAlt", "U",
    "Spd", "GCrs",
)  # fmt: skip
_ACCURACY = ("TimeUS", "TimeMS", "I", "HAcc", "VAcc", "SMS", "AEl", "Und")
_EVENT = (*_BOOT, "I", "Img")
# Fields of all firmware versions; each version has only some of them.
_WANTED: Mapping[str, tuple[str, ...]] = {
    "GPS": _RECEIVER,
    "GPS2": _RECEIVER,
    "GPA": _ACCURACY,
    "GPA2": _ACCURACY,
    "POS": (*_BOOT, "Lat", "Lng", "Alt", "RelHomeAlt", "RelAlt"),
    "AHR2": (*_BOOT, "Roll", "Pitch", "Yaw", "Alt", "Lat", "Lng"),
    "BARO": (*_BOOT, "I", "Alt"),
    "ATT": (*_BOOT, "Roll", "Pitch", "Yaw"),
    "MNT": (*_BOOT, "I", "Roll", "Pitch", "YawB", "YawE"),
    "CAM": _EVENT,
    "TRIG": _EVENT,
}
_TEXTS = {"MSG": ("Message",), "PARM": ("Name", "Value")}
# Intact logs hold few texts. The limit protects the memory from damaged ones.
_MOST_TEXTS = 20_000


@dataclass(slots=True)
class DataFlashMessages:
    """The content of a DataFlash log."""

    counts: Counter[str] = field(default_factory=Counter)  # By message name
    losses: list[str] = field(default_factory=list)  # See `FlightLog`
    texts: list[str] = field(default_factory=list)  # Messages of the vehicle
    parameters: dict[str, float] = field(default_factory=dict)  # By name
    blocks: dict[str, list[dict[str, Floats]]] = field(default_factory=dict)  # Pieces of the wanted messages, by field
    is_cut: bool = False  # See `FlightLog`

    def pop_columns(self, name: str) -> dict[str, Floats]:
        """Removes and returns the messages of one type: (n,) values by field, NaN where missing."""
        blocks = self.blocks.pop(name, [])
        out: dict[str, Floats] = {}
        for wanted in _WANTED[name]:
            if any(wanted in block for block in blocks):
                out[wanted] = np.concatenate(
                    [block.get(wanted, np.full(len(next(iter(block.values()))), np.nan)) for block in blocks]
                )
        return out

    def add_text(self, name: str, row: Mapping[str, Any]) -> None:
        """Adds a text message or a parameter, if its fields are complete."""
        if name == "MSG" and "Message" in row and len(self.texts) < _MOST_TEXTS:
            self.texts.append(decode_field(row["Message"]))
        elif "Name" in row and "Value" in row and len(self.parameters) < _MOST_TEXTS:
            self.parameters[decode_field(row["Name"])] = _number(row["Value"])


def _number(cell: Any) -> float:
    try:
        return float(cell)
    except ValueError:
        return math.nan


_HEADER = b"\xa3\x95"
_FMT, _FMT_BYTES = 0x80, 89
_BLOCK_BYTES = 4 << 20
# Messages have up to 255 bytes. To check one, the header after it and those of the next ones are needed.
_MARGIN_BYTES = 1024
# Length of messages of an unknown type: no header can begin in the second byte of another.
_UNKNOWN = 1
_LONGEST = 256
# Intact logs define a few hundred formats. Messages of later ones count as damaged.
_MOST_DEFINITIONS = 20_000
# A shorter rest after the last message belongs to an incomplete flash page of 528 bytes.
_PAGE_BYTES = 528


@dataclass(frozen=True, slots=True)
class _MessageFormat:
    """The format of a message type, defined by an FMT message."""

    raw: bytes
    name: str
    stated: int  # Message length stated in the FMT message, bytes
    fitting: int = 0  # Message length by its fields, bytes; 0 when a field type is unknown
    layout: np.dtype[np.void] = field(default_factory=lambda: np.dtype([]))  # Wanted fields, without the message header
    divisors: dict[str, float] = field(default_factory=dict)  # Of each wanted number


class _BinaryParser:
    """Reads a binary log block by block, many times faster than pymavlink and with limited memory.

    Source: ArduPilot, libraries/AP_Logger/LogStructure.h; pymavlink, DFReader.py (formats and their multipliers).
    """

    def __init__(self, found: DataFlashMessages) -> None:
        self._found = found
        # By message type. FMT counts as unknown, because each one may change the lengths.
        self._lengths = [_UNKNOWN] * 256
        self._formats = {_FMT: _MessageFormat(b"", "FMT", _FMT_BYTES, _FMT_BYTES)}
        # Positions in the block by message type.
        self._places: list[list[int]] = [[] for _ in range(256)]
        self._mismatches: dict[str, str] = {}
        self._definitions = self._skipped = 0

    def run(self, stream: BinaryIO) -> None:
        """Reads all messages and reports the damage."""
        data, fresh, total = b"", b"-", 0
        while fresh:
            fresh = stream.read(_BLOCK_BYTES)
            total += len(fresh)
            data += fresh
            data = data[self._read_block(data, last=not fresh) :]
        if data[:2] in {_HEADER, _HEADER[:1]} and len(data) < _PAGE_BYTES:
            self._found.is_cut = True
        elif data.strip(b"\0") and data.strip(b"\xff"):
            self._skipped += len(data)
        if self._skipped:
            self._found.losses.append(f"{self._skipped} of {total} bytes are damaged and were skipped")
        self._found.losses += self._mismatches.values()

    def _read_block(self, data: bytes, *, last: bool) -> int:
        """Reads the messages of a block and returns where the next one must begin: after the last message."""
        lengths, places = self._lengths, self._places
        values = np.frombuffer(data, np.uint8)
        # Whether a header begins at each byte. No message is longer than the padding.
        heads = ((values[:-2] == _HEADER[0]) & (values[1:-1] == _HEADER[1])).tobytes() + bytes(_LONGEST)
        limit = len(data) if last else len(data) - _MARGIN_BYTES
        at = 0
        while at < limit:
            # Most messages are followed by another one. This loop takes most of the time.
            while heads[at] and heads[end := at + lengths[kind := data[at + 2]]]:
                places[kind].append(at)
                at = end
            end, following = self._read_doubtful_message(data, heads, at, last=last)
            if following == len(data):
                if last:
                    at = end
                    break
                following = max(end, limit)
            self._skipped += following - end
            at = following
        for kind in self._formats:
            self._store(data, kind)
        return at

    def _read_doubtful_message(self, data: bytes, heads: bytes, at: int, *, last: bool) -> tuple[int, int]:
        """Reads a definition, or a message that no header follows; returns its end and the next message."""
        kind = data[at + 2] if heads[at] else -1
        definition = self._formats.get(kind)
        if definition is None or (kind != _FMT and self._lengths[kind] == _UNKNOWN):
            return at, self._find_message(data, heads, at + 1, last=last)
        if definition.fitting and heads[at + definition.fitting] and kind != _FMT:
            # The stated length is wrong.
            self._lengths[kind] = definition.fitting
            return at, at
        end = at + (_FMT_BYTES if kind == _FMT else self._lengths[kind])
        following = end if heads[end] else self._find_message(data, heads, at + 1, last=last)
        # A message that contains another one is cut off, or is no message.
        if end > following:
            return at, following
        self._places[kind].append(at)
        if kind == _FMT:
            self._define(data, at)
        return end, following

    def _find_message(self, data: bytes, heads: bytes, at: int, *, last: bool) -> int:
        """The next message that a header or the end of the file follows; the end of the data without one."""
        while (at := heads.find(1, at)) >= 0:
            kind = data[at + 2]
            end = at + (_FMT_BYTES if kind == _FMT else self._lengths[kind])
            if heads[end] or (last and end == len(data)):
                return at
            at += 1
        return len(data)

    def _define(self, data: bytes, at: int) -> None:
        """Reads an FMT message."""
        raw = data[at + 3 : at + _FMT_BYTES]
        kind = raw[0]
        # The length of FMT messages is fixed.
        if kind == _FMT or (kind in self._formats and self._formats[kind].raw == raw):
            return
        if kind in self._formats:
            self._store(data, kind)
        self._definitions += 1
        if self._definitions > _MOST_DEFINITIONS:
            self._lengths[kind] = _UNKNOWN
            return
        found = self._formats[kind] = _parse_format(raw)
        self._lengths[kind] = found.stated if found.stated >= 3 else found.fitting or _UNKNOWN

    def _store(self, data: bytes, kind: int) -> None:
        """Counts the messages of one type in this block, and stores the wanted ones."""
        begins, form, length = np.array(self._places[kind], np.int64), self._formats[kind], self._lengths[kind]
        if not len(begins):
            return
        self._places[kind].clear()
        self._found.counts[form.name] += len(begins)
        if (form.name in _WANTED or form.name in _TEXTS) and not length == form.stated == form.fitting:
            self._mismatches[form.name] = (
                f"the format of {form.name} states {form.stated} bytes, but its fields have "
                f"{form.fitting or 'an unknown size'}; the messages have {length} bytes"
                + ("" if length == form.fitting else "; they were not read")
            )
        if length != form.fitting or not form.layout.names:
            return
        bodies = np.lib.stride_tricks.sliding_window_view(np.frombuffer(data, np.uint8), length - 3)[begins + 3]
        records = bodies.view(form.layout)[:, 0]
        if form.name in _TEXTS:
            for row in records.tolist():
                self._found.add_text(form.name, dict(zip(form.layout.names, row, strict=True)))
            return
        columns = {}
        for name, divisor in form.divisors.items():
            # Damaged floats may be signalling NaNs, which cause warnings.
            with np.errstate(invalid="ignore"):
                values = records[name].astype(np.float64)
            # Multiplying by 1e-7 instead of dividing would round twice.
            columns[name] = np.where(np.isinf(values), np.nan, values) / divisor
        self._found.blocks.setdefault(form.name, []).append(columns)


# Field types as `struct` codes. Source: ArduPilot, libraries/AP_Logger/LogStructure.h, "Format characters".
_TYPES = {
    "a": "64s", "b": "b", "B": "B", "h": "h", "H": "H", "i": "i", "I": "I", "q": "q", "Q": "Q", "g": "e", "f": "f",
    "d": "d", "n": "4s", "N": "16s", "Z": "64s", "c": "h", "C": "H", "e": "i", "E": "I", "L": "i", "M": "b",
}  # fmt: skip
# Integers in hundredths, and in 1e-7 degrees.
_DIVISORS = {"c": 100.0, "C": 100.0, "e": 100.0, "E": 100.0, "L": 1e7}


def _parse_format(raw: bytes) -> _MessageFormat:
    """Parses an FMT message, given without its header."""
    _, stated, *parts = struct.unpack("<BB4s16s64s", raw)
    name, letters, fields = (part.split(b"\0")[0].decode("latin-1") for part in parts)
    if not all(letter in _TYPES for letter in letters):
        return _MessageFormat(raw, name, stated)
    wanted = (*_WANTED.get(name, ()), *_TEXTS.get(name, ()))
    columns: dict[str, tuple[str, int]] = {}
    divisors: dict[str, float] = {}
    offset = 0
    for column, letter in zip(fields.split(","), letters, strict=False):
        code = _TYPES[letter]
        number = not code.endswith("s")
        if column in wanted and column not in columns and (number or name in _TEXTS):
            columns[column] = f"<{code}" if number else f"S{code[:-1]}", offset
            divisors[column] = _DIVISORS.get(letter, 1.0)
        offset += struct.calcsize(f"<{code}")
    size = sum(struct.calcsize(f"<{_TYPES[letter]}") for letter in letters)
    formats, offsets = [code for code, _ in columns.values()], [place for _, place in columns.values()]
    layout = np.dtype({"names": list(columns), "formats": formats, "offsets": offsets, "itemsize": size})
    return _MessageFormat(raw, name, stated, 3 + size if size <= 252 else 0, layout, divisors)


_MOST_NAMES, _LONGEST_NAME = 512, 16


def _read_text_log(stream: BinaryIO, found: DataFlashMessages) -> None:
    """Source: ArduPilot, "Downloading and Analyzing Data Logs in Mission Planner"; pymavlink, DFReader_text."""
    formats: dict[str, list[str]] = {}
    values: dict[str, array[float]] = {}
    bad = 0
    for line in iter(partial(stream.readline, LONGEST_LINE), b""):
        name = line.partition(b",")[0].strip().decode("latin-1")
        fields = formats.get(name, [])
        # Only the last field may contain commas, and only in texts.
        cells = [cell.strip() for cell in line.split(b",", len(fields) if name in _TEXTS else -1)][1:]
        if name == "FMT" and len(cells) >= 5 and len(cells[2]) <= _LONGEST_NAME and len(formats) < _MOST_NAMES:
            defined = cells[2].decode("latin-1")
            _store_text_rows(found, defined, formats, values)
            formats[defined] = [cell.decode("latin-1") for cell in cells[4:]]
        elif name in formats and name in _WANTED and len(cells) == len(fields):
            row = dict(zip(fields, cells, strict=True))
            values.setdefault(name, array("d")).extend(_number(row[field]) for field in _WANTED[name] if field in row)
        elif name in formats and name in _TEXTS:
            found.add_text(name, dict(zip(fields, cells, strict=False)))
        elif name in _WANTED or (name not in formats and line.strip()):
            bad += 1
        if name in formats:
            found.counts[name] += 1
    for name in list(values):
        _store_text_rows(found, name, formats, values)
    if bad:
        found.losses.append(f"{bad} lines are damaged and were skipped")


def _store_text_rows(
    found: DataFlashMessages, name: str, formats: Mapping[str, Sequence[str]], values: dict[str, array[float]]
) -> None:
    """Stores the rows of one type that were read since its last definition."""
    fields = [wanted for wanted in _WANTED.get(name, ()) if wanted in formats.get(name, ())]
    if name in values and fields:
        columns = np.frombuffer(values.pop(name), np.float64).reshape(-1, len(fields)).T
        found.blocks.setdefault(name, []).append(dict(zip(fields, columns, strict=True)))


# Fields with the time since boot, and their unit in ns. In old firmware, GPS.TimeMS is the time of the GPS week and
# GPS.T the time since boot.
_CLOCKS = (("TimeUS", NS_PER_US), ("T", NS_PER_MS), ("TimeMS", NS_PER_MS))
# 30 years since boot.
_LATEST_NS = 30 * 366 * 86_400 * NS_PER_S


def split_by_instance(found: DataFlashMessages, name: str, needed: Sequence[str]) -> list[MessageTable]:
    """Takes the messages of one type out of the log, as one table per instance, which is in column "I".

    Messages without a value for one of the `needed` fields are left out.
    """
    columns = found.pop_columns(name)
    if not found.counts[name]:
        return []
    own = [known for known in _CLOCKS if known[0] in columns and (known[0] != "TimeMS" or "Week" not in columns)]
    missing = ", ".join(wanted for wanted in needed if wanted not in columns) or ("" if own else "TimeUS or TimeMS")
    if missing:
        found.losses.append(f"{name} has no {missing}: its {found.counts[name]} records were left out")
        return []
    clock, unit_ns = own[0]
    ticks = columns.pop(clock)
    good: Bools = np.isfinite(ticks) & (ticks >= 0.0) & (ticks <= _LATEST_NS / unit_ns)
    time_ns = np.where(good, ticks, 0.0).astype(np.int64) * unit_ns
    for wanted in needed:
        good &= np.isfinite(columns[wanted])
    instance = columns.setdefault("I", np.zeros(len(good)))
    good &= np.isin(instance, np.arange(256.0))
    warn_left_out(found.losses, ~good, len(good), name, "hold invalid values")
    numbers = np.unique(instance[good]).astype(np.int64).tolist()
    tables = []
    for number in numbers:
        label = f"{name}[{number}]" if len(numbers) > 1 else name
        table = MessageTable(label, time_ns, columns, StreamIdentity(name, instance=str(number)))
        tables.append(table.select(good & (instance == number)).sort(found.losses))
    return tables


# GPA messages have the same time as their GPS message.
_MATCH_TOLERANCE_NS = NS_PER_S // 2
# INT32_MIN means "unknown"; as centimetres it is below this limit.
_UNKNOWN_M = -1e6
# Accuracies are unsigned 16-bit centimetres; 0 means unknown, 65535 an overflow.
_LARGEST_ACCURACY_M = 655.0
# Samples are logged soon after they arrive.
_MAX_LOGGING_DELAY_S = 1.0
_MIN_VALID_SHARE = 0.9


def read_receivers(found: DataFlashMessages) -> list[MessageTable]:
    """The GPS messages with a 3D fix of each receiver, the primary first.

    Additional columns: "outage", the number of messages without a fix so far; "ellipsoidal_m", "sigma_horizontal_m" and
    "sigma_vertical_m"; "sample_s", the time since boot at which the driver received the sample.
    """
    out = []
    for name, accuracy in (("GPS", "GPA"), ("GPS2", "GPA2")):
        accuracies = split_by_instance(found, accuracy, ())
        for stream in split_by_instance(found, name, ("Status", "Lat", "Lng")):
            fixed = stream.columns["Status"] >= FIX_3D
            placed = is_valid_position(stream.columns["Lat"], stream.columns["Lng"])
            if not (fixed & placed).any():
                found.losses.append(f"no GPS fix in {stream.stream}")
                continue
            own = next((s for s in accuracies if s.columns["I"][0] == stream.columns["I"][0]), None)
            out.append(_receiver(stream, fixed & placed, own, found.losses))
    return out


def _receiver(stream: MessageTable, good: Bools, accuracy: MessageTable | None, losses: list[str]) -> MessageTable:
    fixes = stream.select(good)
    columns = {**fixes.columns, "outage": np.cumsum(~good)[good]}
    if accuracy is None:
        return replace(fixes, columns=columns)
    index = nearest_index(accuracy.time_ns, fixes.time_ns, _MATCH_TOLERANCE_NS)

    def logged(name: str, low: float, high: float) -> Floats:
        values = accuracy.column(name)
        return np.where(index >= 0, np.where((values > low) & (values < high), values, np.nan)[index], np.nan)

    # Firmware before 2025 logs the undulation: height above sea level minus height above the ellipsoid.
    above_m, undulation_m = logged("AEl", _UNKNOWN_M, np.inf), logged("Und", _UNKNOWN_M, np.inf)
    ellipsoidal_m = np.where(np.isfinite(above_m), above_m, fixes.column("Alt") - undulation_m)
    far = np.abs(ellipsoidal_m - fixes.column("Alt")) > MAX_GEOID_SEPARATION_M
    if far.any():
        losses.append(
            f"{np.count_nonzero(far)} ellipsoidal heights of {fixes.stream} were left out: they differ by more than "
            f"{MAX_GEOID_SEPARATION_M:.0f} m from the height above sea level"
        )
    sample_s = logged("SMS", 0.0, np.inf) / 1e3
    delay_s = fixes.time_ns / NS_PER_S - sample_s
    columns |= {
        "ellipsoidal_m": np.where(far, np.nan, ellipsoidal_m),
        "sigma_horizontal_m": logged("HAcc", 0.0, _LARGEST_ACCURACY_M),
        "sigma_vertical_m": logged("VAcc", 0.0, _LARGEST_ACCURACY_M),
        "sample_s": np.where((delay_s >= 0.0) & (delay_s <= _MAX_LOGGING_DELAY_S), sample_s, np.nan),
    }
    return replace(fixes, columns=columns)


def find_time_base(seen: Sequence[MessageTable]) -> TimeBase:
    """The time base, from the first receiver with GPS time.

    GPA.SMS, the arrival time at the driver, has less jitter than the time of the GPS message. Both include the
    latency of the receiver (GPS1_DELAY_MS). Source: ArduPilot, AP_GPS.cpp (update_instance, Write_GPS),
    GPS_Backend.cpp (check_new_itow), AP_NavEKF3_Measurements.cpp (readGpsData).
    """
    for fixes in seen:
        old = "GWk" not in fixes.columns
        week, ms = fixes.column("Week" if old else "GWk"), fixes.column("TimeMS" if old else "GMS")
        known = np.isfinite(week) & np.isfinite(ms)
        utc_ns = np.full(len(known), -1, np.int64)
        utc_ns[known] = utc_ns_from_gps(week[known].astype(np.int64), ms[known] / 1e3)
        # Of repeated samples only the first has the right time since boot.
        fresh = np.concatenate([[True], np.diff(utc_ns) != 0])
        good = (utc_ns > 0) & fresh
        sample_s = fixes.column("sample_s")
        sampled = good & np.isfinite(sample_s)
        by_sample = np.count_nonzero(sampled) >= _MIN_VALID_SHARE * np.count_nonzero(good)
        good = sampled if by_sample else good
        if not good.any():
            continue
        log_ns = fixes.time_ns[good]
        if by_sample:
            log_ns = np.rint(sample_s[good] * 1e3).astype(np.int64) * NS_PER_MS
        source = f"{fixes.stream} ({'GPA.SMS' if by_sample else 'time of the message'})"
        return boot_time_base(log_ns, utc_ns[good], source, late=True)
    return TimeBase("boot", problem="time since boot only: no GPS time in the log")


# A larger jump between two samples is a filter reset.
_JUMP_M, _JUMP_WITHIN_NS = 50.0, NS_PER_S
# A gap is longer than this, and longer than several sample intervals.
_GAP_NS, _GAP_SAMPLES = 2 * NS_PER_S, 5
# With GPS_AUTO_SWITCH = 2, the blend of both receivers is logged as a third one.
_BLEND = 2
# Old firmware, which does not log image numbers, reads the feedback pin only 50 times per second.
_TICK_NS, _TICK_TOLERANCE_NS, _FEWEST_TICKS = 20_000_000, 500_000, 5
_TICK_SIGMA_S = 0.020 / math.sqrt(12.0)


def read_streams(
    found: DataFlashMessages, seen: Sequence[MessageTable]
) -> tuple[tuple[PositionStream, ...], tuple[AttitudeStream, ...], tuple[ExposureStream, ...]]:
    """Positions, attitudes and exposures; the backup filter (AHR2) is used only when POS or ATT is missing."""
    barometer = next(((baro.time_ns, baro.columns["Alt"]) for baro in split_by_instance(found, "BARO", ("Alt",))), None)
    shots = {name: split_by_instance(found, name, ()) for name in ("CAM", "TRIG")}
    navigation = _drop_invalid_positions(split_by_instance(found, "POS", ("Lat", "Lng")))
    vehicle = split_by_instance(found, "ATT", ("Roll", "Pitch", "Yaw"))
    gimbals = split_by_instance(found, "MNT", ("Roll", "Pitch"))
    backup: list[MessageTable] = []
    if not (navigation and vehicle):
        backup = split_by_instance(found, "AHR2", ("Roll", "Pitch", "Yaw", "Lat", "Lng"))
    autopilot = Autopilot(found.parameters, parse_version(find_firmware(found.texts)))
    receivers = [_make_fixes(stream, autopilot) for stream in seen]
    parts = [fixes for number, fixes in receivers if number != _BLEND]
    receivers = [(number, describe_blend(fixes, parts, number == _BLEND)) for number, fixes in receivers]
    filters = [_make_positions(s, fused=bool(navigation)) for s in navigation or _drop_invalid_positions(backup)]
    filters = [describe_filter(stream, autopilot) for stream in filters]
    fixes, filters = correct_heights(receivers, filters, autopilot, found.losses)
    filters = [complete_positions(stream, fixes) for stream in filters]
    # Receivers are preferred to the backup filter, which may use dead reckoning.
    ranked = (*filters, *fixes) if navigation else (*fixes, *filters)
    positions = [complete_positions(stream, barometer=barometer) for stream in ranked]
    attitudes = [_make_attitudes(stream, "Yaw", "vehicle", "ned") for stream in vehicle or backup]
    shot_ns = [stream.time_ns for streams in shots.values() for stream in streams]
    for stream in gimbals:
        gimbal = _gimbal_attitudes(stream, shot_ns)
        attitudes += gimbal
        if not gimbal:
            found.losses.append(f"{stream.stream} has no yaw: its {len(stream.time_ns)} records were left out")
    mounts = {int(stream.columns["I"][0]): stream.stream for stream in gimbals}
    return tuple(positions), correct_gimbals(attitudes, autopilot, found.losses), _events(autopilot, shots, mounts)


def _drop_invalid_positions(streams: Sequence[MessageTable]) -> list[MessageTable]:
    placed = [stream.select(is_valid_position(stream.columns["Lat"], stream.columns["Lng"])) for stream in streams]
    return [stream for stream in placed if len(stream.time_ns)]


def _make_fixes(messages: MessageTable, autopilot: Autopilot) -> tuple[int, PositionStream]:
    """The number of a receiver, from 0, and its fixes at the times of their arrival, which the filter uses too."""
    number = 1 if messages.stream.startswith("GPS2") else int(messages.columns["I"][0])
    sample_s = messages.column("sample_s")
    sample_ns = np.rint(np.nan_to_num(sample_s) * 1e3).astype(np.int64) * NS_PER_MS
    arrival_ns = np.maximum.accumulate(np.where(np.isnan(sample_s), messages.time_ns, sample_ns))
    fixes = replace(_make_positions(messages), time_ns=arrival_ns, in_use=messages.column("U"))
    velocity_m_s = convert_course(messages.column("Spd"), messages.column("GCrs"))
    return number, describe_receiver(fixes, messages.columns["Status"], velocity_m_s, number, autopilot)


def _make_positions(stream: MessageTable, *, fused: bool = False) -> PositionStream:
    return PositionStream(
        stream=stream.stream,
        time_ns=stream.time_ns,
        latitude_deg=stream.columns["Lat"],
        longitude_deg=stream.columns["Lng"],
        amsl_m=stream.column("Alt"),
        # Old firmware logs the filter's height above home with each fix.
        above_home_m=stream.column("RelHomeAlt", "RelAlt", "RAlt"),
        ellipsoidal_m=stream.column("ellipsoidal_m"),
        sigma_horizontal_m=stream.column("sigma_horizontal_m"),
        sigma_vertical_m=stream.column("sigma_vertical_m"),
        segment=_segments(stream),
        fused=fused,
    )


def _segments(stream: MessageTable) -> Ints:
    """Starts a new segment after an outage, a gap or a jump."""
    time_ns, latitude, longitude = stream.time_ns, stream.columns["Lat"], stream.columns["Lng"]
    step_ns = np.diff(time_ns)
    north_m = np.diff(latitude) * M_PER_DEG
    east_m = (np.diff(longitude) + 180.0) % 360.0 - 180.0
    east_m = east_m * M_PER_DEG * np.cos(np.radians(latitude[1:]))
    broken = (np.hypot(north_m, east_m) > _JUMP_M) & (step_ns <= _JUMP_WITHIN_NS)
    if len(step_ns):
        broken |= step_ns > max(_GAP_NS, _GAP_SAMPLES * int(np.median(step_ns)))
    if "outage" in stream.columns:
        broken |= np.diff(stream.columns["outage"]) != 0
    return np.concatenate([[0], np.cumsum(broken)]).astype(np.int64)


def _make_attitudes(stream: MessageTable, yaw: str, of: Literal["vehicle", "gimbal"], frame: Frame) -> AttitudeStream:
    q_wxyz = quaternions_from_euler(*(np.radians(stream.columns[name]) for name in (yaw, "Pitch", "Roll")))
    return AttitudeStream(stream.stream, stream.time_ns, q_wxyz, of, frame, identity=stream.identity)


def _gimbal_attitudes(stream: MessageTable, shot_ns: Sequence[Nanoseconds]) -> list[AttitudeStream]:
    """The attitude of a gimbal; its yaw is relative to north if logged, otherwise relative to the vehicle.

    The firmware also logs an MNT message for each photo, with the time of the exposure but the angles of a later
    time. These are left out if there are others.
    """
    own = ~np.isin(stream.time_ns, np.concatenate([*shot_ns, np.empty(0, np.int64)]))
    if 2 * np.count_nonzero(own) >= len(own):
        stream = stream.select(own)
    frames: tuple[tuple[str, Literal["ned", "heading"]], ...] = (("YawE", "ned"), ("YawB", "heading"))
    for yaw, frame in frames:
        known = np.isfinite(stream.column(yaw))
        if known.any():
            return [_make_attitudes(stream.select(known), yaw, "gimbal", frame)]
    return []


def _events(
    autopilot: Autopilot, shots: dict[str, list[MessageTable]], mounts: dict[int, str]
) -> tuple[ExposureStream, ...]:
    """Exposures. CAM is the camera's feedback if a feedback pin is configured, otherwise the trigger command."""
    # Only cameras with a pin have TRIG messages.
    triggered = {int(stream.columns["I"][0]) for stream in shots["TRIG"]}
    out = []
    for name, streams in shots.items():
        for stream in streams:
            camera = int(stream.columns["I"][0])
            feedback = name == "CAM" and (camera in triggered or autopilot.has_feedback_pin(camera))
            logged = stream.column("Img")
            number = np.where(np.isfinite(logged), logged, -1.0).astype(np.int64)
            sigma_s = _feedback_sigma_s(stream) if feedback else TRIGGER_SIGMA_S
            # Two cameras may share the only gimbal.
            gimbal = mounts.get(autopilot.find_mount(camera), "") if len(mounts) > 1 else ""
            out.append(ExposureStream(stream.stream, stream.time_ns, number, feedback, sigma_s, gimbal=gimbal))
    return tuple(out)


def _feedback_sigma_s(shots: MessageTable) -> float:
    if "Img" in shots.columns or len(shots.time_ns) < _FEWEST_TICKS:
        return FEEDBACK_SIGMA_S
    phase_ns = (shots.time_ns - shots.time_ns[0] + _TICK_NS // 2) % _TICK_NS - _TICK_NS // 2
    return _TICK_SIGMA_S if np.all(np.abs(phase_ns) <= _TICK_TOLERANCE_NS) else FEEDBACK_SIGMA_S


_BINARY = b"\xa3\x95\x80"
_TEXT = re.compile(rb"^(?:\xef\xbb\xbf)?FMT, *\d+,", re.MULTILINE)
BEGINNING = re.compile(rb"\xa3\x95\x80\x80\x59FMT\0|FMT, *128, *89, *FMT,")
# The first message may be preceded by a few damaged bytes.
_WITHIN_BYTES = 512


def is_format(head: bytes, name: str) -> bool:  # noqa: ARG001 - the content decides: COLMAP's files end in .bin too
    """Whether a file begins with an FMT message, binary or as text."""
    return _is_binary(head) or _TEXT.search(head) is not None


def read(location: str) -> FlightLog:
    """Reads a DataFlash log.

    The yaw in ATT refers to true north: the firmware corrects the magnetic declination. Only the times of CAM and TRIG
    are used, because their poses are from the time of writing.

    Source: ArduPilot, LogStructure.h of AP_Logger, AP_GPS, AP_AHRS, AP_Camera, AP_Mount, AP_Baro.
    """
    found = DataFlashMessages()
    binary = _is_binary(read_source(location, _WITHIN_BYTES))
    # Opened again, because not all network streams can seek.
    with open_source(location) as stream:
        if binary:
            _BinaryParser(found).run(stream)
        else:
            _read_text_log(stream, found)
    seen = read_receivers(found)
    positions, attitudes, events = read_streams(found, seen)
    if not (positions or attitudes or events):
        counts = ", ".join(f"{count} {name}" for name, count in found.counts.most_common(12))
        raise InputError(
            "E-DATAFLASH-02", "no positions, attitudes or camera events in the DataFlash log", where=location,
            found="; ".join([counts or "no messages", *found.losses]),
            expected="messages GPS, POS, ATT, MNT or CAM with a time since boot",
            hint="download the log again; for the next flight, set LOG_BITMASK to log GPS, ATT and CAM",
        )  # fmt: skip
    firmware = find_firmware(found.texts)
    return FlightLog(
        location=location,
        format_name="ArduPilot DataFlash" if binary else "ArduPilot DataFlash (text)",
        counts=dict(found.counts),
        time_base=find_time_base(seen),
        positions=positions,
        attitudes=attitudes,
        exposures=events,
        losses=tuple(found.losses),
        metadata={"firmware": firmware, "parameters": len(found.parameters)},
        # Only planes have this parameter, whatever their maker calls the firmware.
        fixed_wing="Plane" in firmware or "TECS_CLMB_MAX" in found.parameters,
        is_cut=found.is_cut,
    )


def _is_binary(head: bytes) -> bool:
    return _BINARY in head[:_WITHIN_BYTES] and not _TEXT.match(head)
