"""Reads the MAVLink messages of one vehicle, boot by boot of its autopilot, and relates its clock to UTC."""

from __future__ import annotations

import mmap
import re
import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, NamedTuple, TypeGuard

import numpy as np
import numpy.typing as npt

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Ints
from epitransfer.pipeline.inputs.readers.flight_log import (
    EARLIEST_UTC_NS,
    FIX_3D,
    MAX_DISORDER_NS,
    NS_PER_MS,
    NS_PER_US,
    Nanoseconds,
    TimeBase,
    boot_time_base,
    longest_ordered,
)

# Messages of one type: "at" (position in the file), "stamp" (arrival time, us since 1970, -1 if invalid), then the
# fields of the message.
MessageRows = npt.NDArray[np.void]
# System and component that sent a message.
Sender = tuple[int, int]

STAMP_BYTES = 8
# 2100-01-01.
LATEST_STAMP_US = 4_102_444_800_000_000
MAGIC_V1, MAGIC_V2 = 0xFE, 0xFD
_SIGNED, _SIGNATURE_BYTES, _CHECKSUM_BYTES = 0x01, 13, 2
# Stamp, header, payload, checksum and signature.
_SHORTEST, _LONGEST = 8 + 6 + 2, 8 + 10 + 255 + 2 + 13
# The possible start of a record after damage: a time stamp before 2100 and a magic byte. The checksum then rejects the
# few wrong matches.
_RECORD_START = re.compile(rb"\x00[\x00-\x0e].{6}[\xfd\xfe]", re.DOTALL)
# Number of message types listed in a warning.
_MAX_LISTED = 4


@dataclass(frozen=True, slots=True)
class Telemetry:
    """The content of a telemetry log."""

    counts: dict[str, int]  # By name, from all senders
    versions: list[int]  # MAVLink versions of the frames: 1, 2 or both
    rows: dict[tuple[str, Sender], MessageRows]  # Wanted messages by name and sender, in file order
    losses: list[str]  # See `FlightLog`
    is_cut: bool = False  # See `FlightLog`


class _Frame(NamedTuple):
    """A frame with a valid header; `end` is the start of the next record."""

    version: int
    ident: int
    sender: Sender
    begin: int
    payload: int
    sum_at: int
    end: int


def _parse_frame(data: bytes | mmap.mmap, at: int) -> _Frame | None:
    """Parses the frame header of a record; None if invalid."""
    if at + _SHORTEST > len(data):
        return None
    begin = at + STAMP_BYTES
    magic, length = data[begin], data[begin + 1]
    if magic == MAGIC_V1:
        payload, signature = begin + 6, 0
        ident, sender = data[begin + 5], (data[begin + 3], data[begin + 4])
    elif magic == MAGIC_V2 and begin + 10 <= len(data) and not data[begin + 2] & ~_SIGNED:
        payload, signature = begin + 10, _SIGNATURE_BYTES if data[begin + 2] else 0
        ident, sender = int.from_bytes(data[begin + 7 : payload], "little"), (data[begin + 5], data[begin + 6])
    else:
        return None
    end = payload + length + _CHECKSUM_BYTES + signature
    frame = _Frame(1 if magic == MAGIC_V1 else 2, ident, sender, begin, payload, payload + length, end)
    return frame if end <= len(data) else None


def read_messages(data: bytes | mmap.mmap, wanted: Collection[str]) -> Telemetry:
    """Reads the wanted messages of a telemetry log, by name, and skips damaged parts."""
    from pymavlink.dialects.v20 import ardupilotmega  # noqa: PLC0415 - heavy

    kinds: dict[int, Any] = ardupilotmega.mavlink_map
    sizes = {ident: kind.unpacker.size for ident, kind in kinds.items() if kind.msgname in wanted}
    raw: dict[tuple[int, Sender], bytearray] = {}
    counts: Counter[int] = Counter()
    versions: set[int] = set()
    losses: list[str] = []
    end = 0
    for frame in _valid_frames(data, kinds, ardupilotmega.x25crc, losses):
        end = frame.end
        counts[frame.ident] += 1
        versions.add(frame.version)
        if (size := sizes.get(frame.ident)) is not None:
            at = frame.begin - STAMP_BYTES
            stamp = int.from_bytes(data[at : frame.begin], "big")
            rows = raw.setdefault((frame.ident, frame.sender), bytearray())
            rows += struct.pack("<qq", at, stamp if stamp <= LATEST_STAMP_US else -1)
            # MAVLink 2 omits zeros at the end of a payload; newer dialects may have more fields.
            rows += data[frame.payload : min(frame.sum_at, frame.payload + size)].ljust(size, b"\0")
    named = {ident: kinds[ident].msgname if ident in kinds else f"UNKNOWN_{ident}" for ident in counts}
    messages = {(named[ident], who): np.frombuffer(rows, _layout(kinds[ident])) for (ident, who), rows in raw.items()}
    by_name = {named[i]: count for i, count in counts.most_common()}
    return Telemetry(by_name, sorted(versions), messages, losses, is_cut=0 < len(data) - end < _LONGEST)


def _valid_frames(data: bytes | mmap.mmap, kinds: dict[int, Any], checksum: Any, losses: list[str]) -> Iterator[_Frame]:
    """All intact frames; the damage is added to `losses` at the end."""
    seeds = {ident: bytes([kind.crc_extra]) for ident, kind in kinds.items()}

    def is_valid(frame: _Frame | None) -> TypeGuard[_Frame]:
        if frame is None:
            return False
        if frame.ident not in seeds:
            # The checksum of unknown messages cannot be computed. Check that another record follows instead.
            return frame.end == len(data) or _RECORD_START.match(data, frame.end) is not None
        found = data[frame.sum_at] | data[frame.sum_at + 1] << 8
        return bool(checksum(data[frame.begin + 1 : frame.sum_at] + seeds[frame.ident]).crc == found)

    at = 0
    wrong_sums: Counter[str] = Counter()
    gaps: list[tuple[int, int]] = []
    while at < len(data):
        frame = _parse_frame(data, at)
        if is_valid(frame):
            yield frame
            at = frame.end
            continue
        lost_at, at = at, at + 1
        while (start := _RECORD_START.search(data, at)) and not is_valid(_parse_frame(data, start.start())):
            at = start.start() + 1
        at = start.start() if start else len(data)
        if frame is not None and at == frame.end and frame.ident in kinds:
            wrong_sums[kinds[frame.ident].msgname] += 1
        elif start is not None or at - lost_at >= _LONGEST or not lost_at:
            gaps.append((lost_at, at))
    losses += _describe_damage(wrong_sums, gaps)


def _describe_damage(wrong_sums: Counter[str], gaps: list[tuple[int, int]]) -> Iterator[str]:
    if wrong_sums:
        most = ", ".join(f"{name} {count}" for name, count in wrong_sums.most_common(_MAX_LISTED))
        skipped = f"{wrong_sums.total()} messages with a wrong checksum were skipped ({most})"
        yield f"{skipped}: damaged, or from another MAVLink dialect"
    if gaps:
        lost = sum(end - begin for begin, end in gaps)
        yield f"{lost} bytes in {len(gaps)} damaged places were skipped, the first at byte {gaps[0][0]}"


def _layout(kind: Any) -> np.dtype[np.void]:
    """The columns of `MessageRows`."""
    codes = bytes(kind.native_format).decode().lstrip("<")
    fields: list[tuple[Any, ...]] = [("at", "<i8"), ("stamp", "<i8")]
    for name, code, length in zip(kind.ordered_fieldnames, codes, kind.array_lengths, strict=True):
        if code == "c":
            fields.append((name, f"S{max(length, 1)}"))
        else:
            fields.append((name, f"<{code}", (length,)) if length else (name, f"<{code}"))
    return np.dtype(fields)


UNIX_FROM_US = EARLIEST_UTC_NS // NS_PER_US
HOUR_NS = 3_600_000_000_000
# A clock that jumps back further was restarted. Packets that arrive out of order differ by less.
_LEAP_MS = MAX_DISORDER_NS // NS_PER_MS
# After a gap in reception, a larger difference to the ground station's clock means that the autopilot was restarted.
_OTHER_START_MS = 60_000
# Number of messages before and after a restart that must confirm it.
_RESTART_MESSAGES = 5
# Number of messages before and after a message without a time, used to estimate its time.
_NEIGHBOURS = 8
_BATCH = 1 << 16
# Number of SYSTEM_TIME messages before and after a UTC time, used to convert it to the log's clock.
_ANCHORS = 30
# Arrival times that differ more from the median are damaged; they have no checksum.
_STAMP_NS = 10_000_000_000
_ARRIVAL_WINDOW_NS = 60_000_000_000
_DATED = ("SYSTEM_TIME", "GPS_RAW_INT", "CAMERA_IMAGE_CAPTURED")


def find_restarts(at: Ints, stamp_us: Ints, boot_ms: Ints) -> Ints:
    """Finds the first message after each restart of the autopilot, (k,) positions in the log.

    The messages are given by position, sorted, arrival time (-1 if unknown) and time since boot, (n,).
    """
    steps_ms = np.diff(boot_ms)
    leaps = np.flatnonzero(np.abs(steps_ms) > _LEAP_MS) + 1
    leaps = leaps[(leaps >= _RESTART_MESSAGES) & (leaps <= len(at) - _RESTART_MESSAGES)]
    before = leaps[:, None] + np.arange(-_RESTART_MESSAGES, 0)
    after = leaps[:, None] + np.arange(_RESTART_MESSAGES)
    falls = boot_ms[after].max(axis=1) + _LEAP_MS < boot_ms[before].min(axis=1)
    # Also find restarts during a gap in reception, after which the time since boot is larger than before.
    late_before, late_after = (stamp_us[side] // 1000 - boot_ms[side] for side in (before, after))
    later = late_after.min(axis=1) - late_before.max(axis=1) > _OTHER_START_MS
    return at[leaps[falls | ((steps_ms[leaps - 1] > 0) & later)]]


@dataclass(frozen=True, slots=True)
class BootClock:
    """The clock of the autopilot between two restarts."""

    span: tuple[int, int]  # Positions in the log where this boot begins and ends
    at: Ints  # (n,) positions of the messages with a time since boot, sorted
    boot_ns: Nanoseconds  # (n,) times since boot
    arrival_delay_ns: Nanoseconds  # (n,) arrival time minus time since boot; the median where the arrival is unknown

    def estimate_boot_time(self, rows: MessageRows) -> Nanoseconds:
        """Estimates the time since boot of messages without one, (m,) ns.

        This is the arrival time minus the delay of neighbouring messages, limited by the times of the messages before
        and after: on a slow link, arrival times jitter by a second, but the order is correct.
        """
        return _in_batches(self._of_arrival, rows)

    def _of_arrival(self, rows: MessageRows) -> Nanoseconds:
        last = len(self.at) - 1
        right = np.searchsorted(self.at, rows["at"])
        near = np.clip(right[:, None] + np.arange(-_NEIGHBOURS, _NEIGHBOURS), 0, last)
        delay = np.median(self.arrival_delay_ns[near], axis=1).astype(np.int64)
        one, other = self.boot_ns[np.clip(right - 1, 0, last)], self.boot_ns[np.clip(right, 0, last)]
        earliest, latest = np.minimum(one, other), np.maximum(one, other)
        sent = np.where(rows["stamp"] >= 0, rows["stamp"] * NS_PER_US - delay, (earliest + latest) // 2)
        return np.clip(sent, earliest, latest)


def make_boot_clock(rows: MessageRows, span: tuple[int, int]) -> BootClock | None:
    """The clock of one boot, from messages with "time_boot_ms"; None without messages in this span of the log."""
    here = _during(span, rows)
    if here is None:
        return None
    rows = here[longest_ordered(boot_ns(here))]
    stamped = rows["stamp"] >= 0
    late_ns = rows["stamp"] * NS_PER_US - boot_ns(rows)
    late_ns[~stamped] = int(np.median(late_ns[stamped])) if stamped.any() else 0
    return BootClock(span, rows["at"], boot_ns(rows), late_ns)


def boot_ns(rows: MessageRows) -> Nanoseconds:
    """(n,) times since boot of messages with the field "time_boot_ms"."""
    return rows["time_boot_ms"].astype(np.int64) * NS_PER_MS


def is_unix_time(time_us: AnyArray) -> Bools:
    """Which fields hold microseconds since 1970, (n,); smaller numbers are times since boot."""
    return (time_us >= UNIX_FROM_US) & (time_us < LATEST_STAMP_US)


def _during(span: tuple[int, int], rows: MessageRows | None) -> MessageRows | None:
    """The messages in a span of the log; None without any."""
    first, behind = (0, 0) if rows is None else np.searchsorted(rows["at"], span).tolist()
    return rows[first:behind] if rows is not None and behind > first else None


def find_time_base(
    clock: BootClock, system_time: MessageRows | None, gps: MessageRows | None, captures: MessageRows | None = None
) -> TimeBase:
    """The time base of a boot, from the first of these messages that has UTC, else from the ground station's clock."""
    if system_time is not None:
        rows = system_time[is_unix_time(system_time["time_unix_usec"]) & (system_time["time_boot_ms"] > 0)]
        if len(rows):
            utc_ns = rows["time_unix_usec"].astype(np.int64) * NS_PER_US
            return boot_time_base(boot_ns(rows), utc_ns, "SYSTEM_TIME", late=False)
    if gps is not None:
        rows = gps[is_unix_time(gps["time_usec"]) & (gps["fix_type"] >= FIX_3D)]
        if len(rows):
            utc_ns = rows["time_usec"].astype(np.int64) * NS_PER_US
            return boot_time_base(clock.estimate_boot_time(rows), utc_ns, "GPS_RAW_INT", late=True)
    if captures is not None:
        rows = captures[is_unix_time(captures["time_utc"]) & (captures["time_boot_ms"] > 0)]
        if len(rows):
            # The autopilot has set its clock by a fix, when that arrived.
            return boot_time_base(boot_ns(rows), rows["time_utc"].astype(np.int64) * NS_PER_US, _DATED[2], late=True)
    return _time_base_from_arrivals(clock)


def _time_base_from_arrivals(clock: BootClock) -> TimeBase:
    """Uses the arrival time of the message with the least delay in each minute as UTC.

    `TimeBase.late` stays False, because here UTC is late and not the log's clock.
    """
    stamped = np.abs(clock.arrival_delay_ns - np.median(clock.arrival_delay_ns)) <= _STAMP_NS
    log_ns, late_ns = clock.boot_ns[stamped], clock.arrival_delay_ns[stamped]
    if not len(late_ns) or np.median(late_ns) <= 0:
        return TimeBase("boot", problem="UTC is unknown: neither autopilot nor ground station logged it")
    minute = log_ns // _ARRIVAL_WINDOW_NS
    order = np.lexsort((late_ns, minute))
    best = order[np.unique(minute[order], return_index=True)[1]]
    return TimeBase(
        "boot",
        log_ns[best],
        log_ns[best] + late_ns[best],
        source="arrival times (clock of the ground station)",
        problem="the autopilot did not log UTC: times include the error of the ground station's clock and the link "
        "delay",
    )


def log_from_utc(base: TimeBase, utc_ns: Nanoseconds) -> Nanoseconds:
    """Converts UTC to time since boot, (n,) ns; -1 where UTC is not known within an hour."""
    anchors = base.anchor_utc_ns
    if not len(anchors):
        return np.full(len(utc_ns), -1, np.int64)
    # Relative to the first anchor, because floats are not precise enough for ns since 1970.
    first_ns = int(anchors[0] - base.anchor_log_ns[0])

    def convert(utc_ns: Nanoseconds) -> Nanoseconds:
        right = np.searchsorted(anchors, utc_ns)
        near = np.clip(right[:, None] + np.arange(-_ANCHORS, _ANCHORS), 0, len(anchors) - 1)
        offset_ns = (anchors - base.anchor_log_ns - first_ns)[near]
        # The largest offset belongs to the arrival with the least delay.
        offset = np.max(offset_ns, axis=1) if base.late else np.median(offset_ns, axis=1).astype(np.int64)
        apart = np.min(np.abs(anchors[near] - utc_ns[:, None]), axis=1)
        return np.asarray(np.where(apart <= HOUR_NS, utc_ns - first_ns - offset, -1))

    return _in_batches(convert, utc_ns)


def _in_batches(convert: Callable[[Any], Nanoseconds], items: AnyArray) -> Nanoseconds:
    """Converts (n,) items piece by piece, because each is compared with many neighbours."""
    parts = [convert(items[begin : begin + _BATCH]) for begin in range(0, len(items), _BATCH)]
    return np.concatenate(parts) if parts else np.empty(0, np.int64)


_POSITION = "GLOBAL_POSITION_INT"
# Messages with the autopilot's time since boot.
_TIMED = (_POSITION, "ATTITUDE", "ATTITUDE_QUATERNION", "SYSTEM_TIME")
_NO_AUTOPILOT = 8
# MAV_TYPE of components that are not vehicles: antenna tracker, ground station, onboard controller, gimbal, ADS-B,
# camera, charging station, FLARM, servo, remote ID, battery, parachute, log, OSD, IMU, GPS, winch, lamp, gripper.
_NO_VEHICLE = (5, 6, 18, 26, 27, 30, 31, 32, 33, 34, 36, 37, 38, 39, 40, 41, 42, 44, 48)


@dataclass(frozen=True, slots=True)
class Vehicle:
    """The selected vehicle of a log."""

    sender: Sender  # Its autopilot
    autopilot: int  # MAV_AUTOPILOT, -1 if unknown
    kind: int  # MAV_TYPE, -1 if unknown
    clock: BootClock  # The selected boot
    base: TimeBase  # Relation of its clock to UTC
    telemetry: Telemetry  # The whole log
    other_autopilots: tuple[Sender, ...]
    losses: tuple[str, ...]  # See `FlightLog`
    other_boots: tuple[Vehicle, ...] = ()  # Those with positions

    def pop_autopilot_messages(self, name: str) -> MessageRows | None:
        """Removes and returns the messages of one type from the autopilot during this boot; None without any."""
        return _during(self.clock.span, self.telemetry.rows.pop((name, self.sender), None))

    def pop_component_messages(self, name: str, device: str = "") -> Iterator[tuple[str, bool, MessageRows]]:
        """Removes messages of this boot; yields name of the stream, whether the autopilot sent it, and its messages.

        There is one stream for each component, and for each `device`, the field with the device number.
        """
        groups: dict[tuple[int, int], MessageRows] = {}
        for system, component in [sender for message, sender in self.telemetry.rows if message == name]:
            if system != self.sender[0] or (system, component) in self.other_autopilots:
                continue
            here = _during(self.clock.span, self.telemetry.rows.pop((name, (system, component))))
            if here is not None:
                numbers = np.unique(here[device]).tolist() if device else [0]
                for number in numbers:
                    groups[component, number] = here[here[device] == number] if len(numbers) > 1 else here
        several = len(groups) > 1
        for component, number in sorted(groups):
            which = f"[{component}.{number}]" if device else f"[{component}]"
            label = name + which if several else name
            yield label, component == self.sender[1], groups.pop((component, number))


def find_vehicle(telemetry: Telemetry) -> Vehicle | None:
    """Selects the vehicle with the most positions, in its longest boot; None if none sends its time since boot."""
    autopilots = _find_autopilots(telemetry)
    if not any((_POSITION, sender) in telemetry.rows for sender in autopilots):
        autopilots |= {sender: (-1, -1) for name, sender in telemetry.rows if name in _TIMED}
    # Ties go to the lowest number.
    ranked = sorted(autopilots, key=lambda sender: (-len(_boot_times(telemetry, sender, _POSITION)), sender))
    for sender in ranked:
        timed = np.concatenate([_boot_times(telemetry, sender, name) for name in _TIMED])
        timed = timed[np.argsort(timed["at"], kind="stable")]
        others, boots = tuple(other for other in autopilots if other != sender), list[Vehicle]()
        for span in _find_boots(timed, _boot_times(telemetry, sender, _POSITION)):
            if clock := make_boot_clock(timed, span):
                dated = (_during(span, telemetry.rows.get((name, sender))) for name in _DATED)
                base, losses = find_time_base(clock, *dated), _other_boot_warnings(timed, clock)
                losses = losses if boots else [*_other_autopilot_warnings(telemetry, others), *losses]
                # Each boot removes the messages that it has read.
                own = replace(telemetry, rows=dict(telemetry.rows)) if boots else telemetry
                boots.append(Vehicle(sender, *autopilots[sender], clock, base, own, others, tuple(losses)))
        if boots:
            return replace(boots[0], other_boots=tuple(boots[1:]))
    return None


def _find_autopilots(telemetry: Telemetry) -> dict[Sender, tuple[int, int]]:
    """MAV_AUTOPILOT and MAV_TYPE of each sender of an autopilot heartbeat."""
    found = {}
    for name, sender in sorted(telemetry.rows):
        if name == "HEARTBEAT":
            rows = telemetry.rows[name, sender]
            flying = rows[(rows["autopilot"] != _NO_AUTOPILOT) & ~np.isin(rows["type"], _NO_VEHICLE)]
            if len(flying):
                found[sender] = (int(flying["autopilot"][-1]), int(flying["type"][-1]))
    return found


def _boot_times(telemetry: Telemetry, sender: Sender, name: str) -> MessageRows:
    """Position in the log, arrival and time since boot of a sender's messages, without positions at (0, 0)."""
    columns = ["at", "stamp", "time_boot_ms"]
    layout = np.dtype([(column, np.int64) for column in columns])
    rows = telemetry.rows.get((name, sender))
    if rows is None:
        return np.zeros(0, layout)
    placed = rows[(rows["lat"] != 0) | (rows["lon"] != 0)] if name == _POSITION else rows
    return placed[columns].astype(layout)


def _find_boots(timed: MessageRows, positions: MessageRows) -> list[tuple[int, int]]:
    """Spans in the log of the boots with positions, the longest first; of all boots if none has any."""
    begins = find_restarts(timed["at"], timed["stamp"], timed["time_boot_ms"])
    spans = list(pairwise([0, *begins.tolist(), np.iinfo(np.int64).max]))
    counts = np.bincount(np.searchsorted(begins, (positions if len(positions) else timed)["at"], side="right"))
    longest = np.argsort(-counts, kind="stable")[: np.count_nonzero(counts)]
    return [spans[number] for number in longest]


def _other_boot_warnings(timed: MessageRows, clock: BootClock) -> list[str]:
    """Warns about a few messages of another boot within this one."""
    here = timed[(timed["at"] >= clock.span[0]) & (timed["at"] < clock.span[1])]
    expected = np.interp(here["at"], clock.at, clock.boot_ns)
    strays = int(np.count_nonzero(np.abs(here["time_boot_ms"] * NS_PER_MS - expected) > MAX_DISORDER_NS))
    return [f"{strays} messages of another boot of the autopilot were left out"] if strays else []


def _other_autopilot_warnings(telemetry: Telemetry, others: tuple[Sender, ...]) -> list[str]:
    warnings = []
    for system, component in sorted(others):
        counts = {name: len(rows) for (name, sender), rows in telemetry.rows.items() if sender == (system, component)}
        listed = ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))
        warnings.append(f"another autopilot (system {system}, component {component}) was left out: {listed}")
    return warnings
