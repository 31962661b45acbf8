"""Reads PX4 logs (.ulg), also damaged ones: positions, attitudes, camera events and GPS time.

The library pyulog is not used, because it loses everything after some kinds of damage without a warning.
"""

from __future__ import annotations

import mmap
import re
import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.limits import ULOG_FIELDS, check_limit
from epitransfer.pipeline.inputs.readers.files import local_copy
from epitransfer.pipeline.inputs.readers.flight_log import (
    CUT,
    DELAY_SIGMA_S,
    E7_PER_DEG,
    FEEDBACK_SIGMA_S,
    FIX_3D,
    MM_PER_M,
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
    Receiver,
    TimeBase,
    boot_time_base,
    complete_positions,
    is_unit_quaternion,
    is_valid_position,
    normalize_quaternions,
    segment_numbers,
    unix_us,
    warn_left_out,
)
from epitransfer.pipeline.inputs.readers.gps_time import EARLIEST_LOG
from epitransfer.pipeline.inputs.readers.logs.autopilots import (
    FIXED_WING_TYPES,
    Autopilot,
    captures_are_feedback,
    correct_heights,
)
from epitransfer.pipeline.inputs.readers.logs.gimbals import correct_gimbals, gimbal_from_captures, yaw_frames
from epitransfer.pipeline.inputs.readers.logs.mavlink import LATEST_STAMP_US
from epitransfer.pipeline.inputs.readers.logs.receivers import describe_blend, describe_filter, describe_receiver
from epitransfer.pipeline.inputs.readers.stream_identity import StreamIdentity, StreamSubject

_FUSED = "vehicle_global_position"
_RECEIVERS = ("sensor_gps", "vehicle_gps_position", "sensor_gnss", "vehicle_gnss")
# These repeat the fixes that the filter gets: those of the selected receiver, or a blend.
_SELECTED = ("vehicle_gps_position", "vehicle_gnss")
_VEHICLE, _GIMBAL = "vehicle_attitude", "gimbal_device_attitude_status"
_CAPTURE, _TRIGGER = "camera_capture", "camera_trigger"
_HOME, _AIR = "home_position", "vehicle_air_data"
_TOPICS = frozenset({_FUSED, *_RECEIVERS, _VEHICLE, _GIMBAL, _CAPTURE, _TRIGGER, _HOME, _AIR})
# Information messages.
_NAMES = {"sys_name": "autopilot", "ver_hw": "hardware"}
_RELEASE = "ver_sw_release"
# The year 2096; later times are damaged.
_LAST_US = 4_000_000_000_000_000


def is_format(head: bytes, name: str) -> bool:  # noqa: ARG001 - the readers' common signature
    """Whether a file has the magic number of a ULog."""
    return head.startswith(_MAGIC)


def read(location: str) -> FlightLog:
    """Reads a PX4 ULog of any firmware version.

    Source: PX4 user guide, "ULog File Format" (version 1) and the uORB message reference (VehicleGlobalPosition,
    SensorGps, SensorGnss, VehicleGnss, VehicleAttitude, GimbalDeviceAttitudeStatus, CameraCapture, CameraTrigger).
    """
    with local_copy(location) as path, path.open("rb") as file:
        head = file.read(_HEADER_BYTES)
        if len(head) < _HEADER_BYTES or not head.startswith(_MAGIC):
            raise _invalid_ulog_error(
                location, f"begins with {head!r}", "a ULog: the bytes 'ULog' 01 12 35, version and time"
            )
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            found = _UlogParser(data, location)
            found.run()
    if not found.counts:
        why = [CUT] if found.is_cut else found.losses[:1]
        raise _invalid_ulog_error(location, "; ".join(["no records", *why]), "logged topics")
    losses = found.losses
    tables = [subscription.table(losses) for subscription in found.subscriptions if subscription.data]
    tables.sort(key=lambda table: table.stream)
    home = _heights(_select(tables, _HOME), "alt", "valid_alt")
    barometer = _heights(_select(tables, _AIR), "baro_alt_meter", "")
    autopilot = Autopilot({key: value for key, value in found.values.items() if not isinstance(value, str)})
    receivers = list(_read_receivers(_select(tables, *_RECEIVERS), home, autopilot, losses))
    fused = [made for table in _select(tables, _FUSED) if (made := _positions(table, home, losses))]
    # The log for geotagging (SDLOG_MISSION) has position, attitude and UTC only in its captures.
    captures = _select(tables, _CAPTURE)
    if not receivers and not fused:
        fused = [made for table in captures if "lat" in table.columns and (made := _positions(table, home, losses))]
    fused = [describe_filter(stream, autopilot) for stream in fused]
    receivers, fused = correct_heights(list(enumerate(receivers)), fused, autopilot, losses)
    attitudes = list(_attitudes(tables, losses))
    for table in captures:
        attitudes += gimbal_from_captures(table.stream, table.time_ns, _quaternions(table), attitudes, losses)
    metadata: dict[str, Any] = {name: found.values[key] for key, name in _NAMES.items() if key in found.values}
    if isinstance(release := found.values.get(_RELEASE), int):
        metadata["firmware"] = _firmware_version(release)
    return FlightLog(
        location=location,
        format_name="PX4 ULog",
        counts=found.counts,
        time_base=_time_base(_select(tables, *_RECEIVERS), captures),
        positions=(
            *(complete_positions(stream, receivers, barometer) for stream in fused),
            *(complete_positions(stream, barometer=barometer) for stream in receivers),
        ),
        attitudes=correct_gimbals(attitudes, autopilot, losses),
        exposures=tuple(_exposures(tables, autopilot, losses)),
        losses=tuple(losses),
        metadata={**metadata, "dropouts": len(found.dropout_ms)},
        fixed_wing=autopilot.parameter("MAV_TYPE") in FIXED_WING_TYPES,
        is_cut=found.is_cut,
    )


def read_streamed_topics(
    tables: Mapping[str, MessageTable], losses: list[str]
) -> tuple[list[PositionStream], list[AttitudeStream]]:
    """The same topics from a bag, by their names there. A bag has no parameters."""
    fused, receivers, attitudes = [], [], []
    for name, table in tables.items():
        if table.stream in _RECEIVERS:
            fixes = _read_receivers([replace(table, identity=StreamIdentity())], None, Autopilot(), losses)
            receivers += [replace(one, stream=name, identity=table.identity, receiver=Receiver()) for one in fixes]
        elif table.stream == _FUSED and (found := _positions(table, None, losses)):
            fused.append(replace(found, stream=name, identity=table.identity, delay_sigma_s=DELAY_SIGMA_S))
        attitudes += [replace(one, stream=name) for one in _attitudes([table], losses)]
    return [*(complete_positions(one, receivers) for one in fused), *receivers], attitudes


def _select(tables: Iterable[MessageTable], *names: str) -> list[MessageTable]:
    """All instances of these topics."""
    return [table for name in names for table in tables if name in (table.stream, table.identity.topic)]


def _read_receivers(
    tables: Sequence[MessageTable], home: tuple[Nanoseconds, Floats] | None, autopilot: Autopilot, losses: list[str]
) -> Iterator[PositionStream]:
    """Source: PX4, VehicleGPSPosition.cpp, and EKF2::UpdateGpsSample."""
    parts: list[PositionStream] = []
    for table in tables:
        if (fixes := _positions(table, home, losses)) is None:
            continue
        rows = np.searchsorted(table.time_ns, fixes.time_ns)
        velocity_m_s = np.column_stack([table.column("vel_e_m_s", "vel_east"), table.column("vel_n_m_s", "vel_north")])
        slot = _find_slot(table, tables, autopilot)
        fixes = describe_receiver(fixes, table.column("fix_type")[rows], velocity_m_s[rows], slot, autopilot)
        if table.stream not in _SELECTED:
            parts.append(fixes)
        elif len(parts) > 1 and autopilot.parameter("SENS_GPS_MASK") != 0:
            # A blend has no device.
            fixes = describe_blend(fixes, parts, ~(table.column("device_id")[rows] > 0))
        # A time of the sample may already make up for the delay, or for a part of it.
        earlier_s = float(np.median(table.column("timestamp") * NS_PER_US - table.time_ns)) / NS_PER_S
        if fixes.receiver and earlier_s > 0.0:
            rest_s = fixes.receiver.delay_s - earlier_s if "EKF2_GPS_DELAY" in autopilot.parameters else 0.0
            fixes = replace(fixes, receiver=replace(fixes.receiver, delay_s=max(rest_s, 0.0)))
        yield replace(fixes, in_use=np.full(len(fixes.time_ns), float(table.stream in _SELECTED)))


def _find_slot(table: MessageTable, tables: Sequence[MessageTable], autopilot: Autopilot) -> int:
    """The number of a receiver in the parameters: by its device, or else by the instance of its own topic."""
    device = np.median(table.column("device_id"))
    for slot in range(2):
        if device and device == autopilot.parameter(f"SENS_GNSS{slot}_ID", f"SENS_GPS{slot}_ID"):
            return slot
    of_device = (one for one in tables if one.stream not in _SELECTED and np.median(one.column("device_id")) == device)
    own = next(of_device, table) if table.stream in _SELECTED else table
    return int(own.identity.instance or 0)


def _positions(
    table: MessageTable, home: tuple[Nanoseconds, Floats] | None, losses: list[str]
) -> PositionStream | None:
    """The positions of the navigation filter or of a receiver; None without a fix."""
    fused = table.stream.startswith((_FUSED, _CAPTURE))
    latitude = _scaled_column(table, ("latitude_deg", "latitude"), "lat", E7_PER_DEG)
    longitude = _scaled_column(table, ("longitude_deg", "longitude"), "lon", E7_PER_DEG)
    if np.all(np.isnan(latitude)) or np.all(np.isnan(longitude)):
        losses.append(f"{table.stream} has no latitude or longitude: its {len(table)} records were left out")
        return None
    # Fields that older firmware does not have are NaN, which counts as True.
    fixed = table.column("lat_lon_valid") != 0 if fused else table.column("fix_type") >= FIX_3D
    possible = is_valid_position(latitude, longitude)
    warn_left_out(losses, fixed & ~possible, len(table), table.stream, "have an impossible position")
    index = np.flatnonzero(fixed & possible)
    if not len(index):
        return None
    amsl = _scaled_column(table, ("altitude_msl_m", "altitude_msl"), "alt", MM_PER_M)
    ellipsoidal = _scaled_column(table, ("altitude_ellipsoid_m", "altitude_ellipsoid"), "alt_ellipsoid", MM_PER_M)
    heights_good = table.column("alt_valid") != 0
    breaks = np.cumsum(~fixed) + _resets(table, "lat_lon_reset_counter", "alt_reset_counter", "selection_count")
    time_ns = table.time_ns[index]
    amsl = _plausible_heights(np.where(heights_good, amsl, np.nan)[index])
    above_home = np.full(len(index), np.nan)
    if home is not None:
        above_home = amsl - home[1][np.maximum(np.searchsorted(home[0], time_ns, side="right") - 1, 0)]
    horizontal, vertical = (table.column(name)[index] for name in ("eph", "epv"))
    return PositionStream(
        stream=table.stream,
        time_ns=time_ns,
        latitude_deg=latitude[index],
        longitude_deg=longitude[index],
        ellipsoidal_m=_plausible_heights(np.where(heights_good, ellipsoidal, np.nan)[index]),
        amsl_m=amsl,
        above_home_m=above_home,
        sigma_horizontal_m=np.where((horizontal > 0.0) & np.isfinite(horizontal), horizontal, np.nan),
        sigma_vertical_m=np.where((vertical > 0.0) & np.isfinite(vertical), vertical, np.nan),
        segment=segment_numbers(breaks[index]),
        fused=fused,
    )


def _scaled_column(table: MessageTable, names: Sequence[str], old: str, per_unit: float) -> Floats:
    """(n,) values of a field, or of its older version, which may be in integer units."""
    whole = table.columns.keys().isdisjoint(names) and old in table.columns and table.columns[old].dtype.kind in "iu"
    return table.column(*names, old) / (per_unit if whole else 1.0)


def _resets(table: MessageTable, *counters: str) -> Ints:
    """(n,) number of changes of these counters so far."""
    changes = [segment_numbers(table.columns[name]) for name in counters if name in table.columns]
    return np.sum([np.zeros(len(table), np.int64), *changes], axis=0)


def _plausible_heights(values: Floats) -> Floats:
    return np.where(np.abs(values) < 1e5, values, np.nan)


def _heights(tables: Sequence[MessageTable], name: str, valid: str) -> tuple[Nanoseconds, Floats] | None:
    """Times and valid values of a height in the first table; None without any."""
    for table in tables[:1]:
        values = _plausible_heights(table.column(name))
        good = np.isfinite(values) & (table.column(valid) != 0)
        if good.any():
            return table.time_ns[good], values[good]
    return None


def _attitudes(tables: Sequence[MessageTable], losses: list[str]) -> Iterator[AttitudeStream]:
    for table in _select(tables, _VEHICLE):
        every = np.ones(len(table), np.bool_)
        yield from _make_attitudes(table, "vehicle", "ned", every, _resets(table, "quat_reset_counter"), losses)
    for table in _select(tables, _GIMBAL):
        ned, heading = yaw_frames(table.columns.get("device_flags", np.zeros(len(table), np.int64)))
        warn_left_out(losses, ~ned & ~heading, len(table), table.stream, "name two reference frames")
        breaks = segment_numbers(ned)
        yield from _make_attitudes(table, "gimbal", "ned", ned, breaks, losses)
        yield from _make_attitudes(table, "gimbal", "heading", heading, breaks, losses)


def _make_attitudes(
    table: MessageTable, of: Literal["vehicle", "gimbal"], frame: Frame, here: Bools, breaks: Ints, losses: list[str]
) -> Iterator[AttitudeStream]:
    """A stream of the attitudes in one reference frame, or none."""
    q = _quaternions(table)
    good = is_unit_quaternion(q)
    warn_left_out(losses, here & ~good, int(here.sum()), table.stream, "have an invalid rotation")
    index = np.flatnonzero(here & good)
    if len(index):
        q_wxyz = normalize_quaternions(q[index])
        segment = segment_numbers(breaks[index])
        identity = replace(table.identity, subject=StreamSubject[of.upper()])
        yield AttitudeStream(table.stream, table.time_ns[index], q_wxyz, of, frame, segment, identity=identity)


def _quaternions(table: MessageTable) -> Floats:
    return np.stack([table.column(f"q[{index}]") for index in range(4)], axis=-1)


def _exposures(tables: Sequence[MessageTable], autopilot: Autopilot, losses: list[str]) -> Iterator[ExposureStream]:
    triggers: list[ExposureStream] = []
    for table in _select(tables, _TRIGGER):
        confirmed = table.column("feedback") > 0
        triggers += _make_exposures(table, f"{table.stream} (feedback)", confirmed, True)
        triggers += _make_exposures(table, table.stream, ~confirmed, False)
    commands_ns = [stream.time_ns for stream in triggers if not stream.feedback]
    for table in _select(tables, _CAPTURE):
        # The result is -1 for a camera without feedback.
        result = table.column("result")
        warn_left_out(losses, result == 0, len(table), table.stream, "report a failed capture")
        feedback = captures_are_feedback(autopilot, table.time_ns, commands_ns) and not np.any(result < 0)
        yield from _make_exposures(table, table.stream, result != 0, feedback)
    yield from triggers


def _make_exposures(table: MessageTable, label: str, here: Bools, feedback: bool) -> Iterator[ExposureStream]:
    if here.any():
        number = table.columns.get("seq", np.full(len(table), -1))[here].astype(np.int64)
        yield ExposureStream(
            label, table.time_ns[here], number, feedback, FEEDBACK_SIGMA_S if feedback else TRIGGER_SIGMA_S
        )


def _time_base(receivers: Sequence[MessageTable], captures: Sequence[MessageTable]) -> TimeBase:
    """The time base, from the receiver with the most UTC times; in a log without receivers, from the captures."""
    best = TimeBase("boot", problem="time since boot only: no receiver logged UTC")
    name = "time_utc_usec" if receivers else "timestamp_utc"
    for table in receivers or captures:
        utc_us = table.column(name)
        # UTC may arrive in a separate message; this field is the time difference.
        delay_us = np.nan_to_num(table.column("timestamp_time_relative"))
        time_us = table.columns["timestamp"].astype(np.int64) + np.rint(np.clip(delay_us, -1e7, 1e7)).astype(np.int64)
        good = (utc_us > unix_us(EARLIEST_LOG)) & (utc_us < LATEST_STAMP_US) & (time_us > 0)
        if np.count_nonzero(good) > len(best.anchor_log_ns):
            # Late, because the log times are arrival times at the autopilot; they scatter by tens of milliseconds.
            utc_ns = utc_us[good].astype(np.int64) * NS_PER_US
            best = boot_time_base(time_us[good] * NS_PER_US, utc_ns, f"{table.stream}.{name}", late=True)
    return best


def _firmware_version(release: int) -> str:
    """Source: PX4 user guide, "ULog File Format": ver_sw_release is 0xMMmmpptt."""
    major, minor, patch, stage = (release & 0xFFFFFFFF).to_bytes(4, "big")
    if stage < 64:
        return "development version"
    return f"v{major}.{minor}.{patch}" + (" (alpha)", " (beta)", " (RC)")[stage // 64 - 1] * (stage < 255)


_MAGIC = b"ULog\x01\x12\x35"
BEGINNING = re.compile(re.escape(_MAGIC))
_HEADER_BYTES = 16
_HEAD = struct.Struct("<HB")
_SYNC = b"\x08\x00S\x2f\x73\x13\x20\x25\x0c\xbb\x12"
_TYPES = {
    "int8_t": "i1", "uint8_t": "u1", "bool": "?", "char": "S1", "int16_t": "<i2", "uint16_t": "<u2", "int32_t": "<i4",
    "uint32_t": "<u4", "float": "<f4", "int64_t": "<i8", "uint64_t": "<u8", "double": "<f8",
}  # fmt: skip
# A message's size is 16 bits, and includes the number of its topic.
_MOST_BYTES = 0xFFFF - 2
_DEEPEST = 8
_FORMAT = re.compile(rb"([\w/-]+):((?:[\w/-]+(?:\[\d{1,5}\])? \w+;)*[\w/-]+(?:\[\d{1,5}\])? \w+;?)")
_FIELD = re.compile(r"([\w/-]+)(?:\[(\d+)\])? (\w+)")
_TOPIC = re.compile(rb"[\w/-]+")
_KEY = re.compile(rb"(char\[\d+\]|u?int32_t|float) (\w+)")
# Message types that can be recognised reliably after damage.
_SURE_KINDS = re.compile(rb"[DSFA]")
# Other types match 5 % of all bytes, so that several in a row are required.
_UNSURE_KINDS = frozenset(b"BIMPQRLCO")
_IN_A_ROW = 3


@dataclass(slots=True)
class _Subscription:
    """A logged topic."""

    label: str  # Topic name, with the instance if it is not the first
    layout: np.dtype[np.void] | None  # Fields of its records without padding; None for topics that are not wanted
    identity: StreamIdentity
    records: int = 0
    data: bytearray = field(default_factory=bytearray)

    def table(self, losses: list[str]) -> MessageTable:
        """The records in time order, with the time of the measurement if it was logged."""
        records = np.frombuffer(self.data, self.layout)
        columns = {name: records[name] for name in records.dtype.names or ()}
        stamps = columns["timestamp"]
        samples = columns.get("timestamp_sample", stamps)
        time_us = np.where((samples > 0) & (samples <= stamps), samples, stamps)
        good = (stamps > 0) & (stamps < _LAST_US)
        is_lost = ~good
        # A driver may announce its topic with one record of zeros.
        is_lost[0] &= any(self.data[: records.itemsize])
        warn_left_out(losses, is_lost, len(good), self.label, "have an impossible time")
        time_ns = np.where(good, time_us, 0).astype(np.int64) * NS_PER_US
        # vehicle_gnss nests a whole message of sensor_gnss.
        columns |= {name.removeprefix("receiver."): records[name] for name in columns if name.startswith("receiver.")}
        return MessageTable(self.label, time_ns, columns, self.identity).select(good).sort(losses)


class _UlogParser:
    """Reads all messages of a file."""

    def __init__(self, data: mmap.mmap, location: str) -> None:
        self.data, self.location = data, location
        self.end = len(data)
        self.counts: dict[str, int] = {}
        self.values: dict[str, str | int | float] = {}
        self.dropout_ms: list[int] = []
        self.losses: list[str] = []
        self.formats: dict[str, list[tuple[str, int, str]]] = {}
        self.subscriptions: list[_Subscription] = []
        # Records are recognised by their first five bytes: size, type, topic number.
        self.record_headers: dict[bytes, tuple[_Subscription, int]] = {}
        self.damage: Counter[str] = Counter()
        self.fields_read = 0
        self.is_cut = False

    def run(self) -> None:
        data, known = self.data, self.record_headers
        at = _HEADER_BYTES
        self._check_flags(at)
        while at < self.end:
            hit = known.get(data[at : at + 5])
            after = at + hit[1] if hit else self._read_other_message(at)
            if after > self.end or after < 0:
                at = self._skip_damage(at)
                continue
            if hit:
                hit[0].records += 1
                if hit[0].layout:
                    hit[0].data += data[at + 5 : at + 5 + hit[0].layout.itemsize]
            at = after
        self._sum_up()

    def _read_other_message(self, at: int) -> int:
        """Reads a message that is not a record of a known topic; returns its end, or -1 if it is damaged."""
        size = int.from_bytes(self.data[at : at + 2], "little")
        after = at + 3 + size
        if size == 0 or after > self.end:
            return -1
        kind = self.data[at + 2]
        if kind == ord("F"):
            return after if self._format(self.data[at:after]) else -1
        if kind == ord("A"):
            return after if self._subscribe(self.data[at:after]) else -1
        # Other types can only be checked by the message after them.
        if kind == ord("D") or not self._message_at(after):
            return -1
        if kind == ord("O") and size == 2:
            self.dropout_ms.append(int.from_bytes(self.data[at + 3 : after], "little"))
        if kind in b"IP" and not self.subscriptions:
            self._keep_value(self.data[at:after])
        return after

    def _message_at(self, at: int) -> bool:
        """Whether a message or the end of the file is here: one certain message, or several possible ones."""
        for _ in range(_IN_A_ROW):
            if at == self.end or self._is_certain_message(at):
                return True
            head = self.data[at : at + 3]
            after = at + 3 + int.from_bytes(head[:2], "little")
            if len(head) < 3 or head[2] not in _UNSURE_KINDS or head[:2] == b"\0\0" or after > self.end:
                return False
            at = after
        return True

    def _skip_damage(self, at: int) -> int:
        """Moves to the next certain message after damage."""
        place = at + 3
        while match := _SURE_KINDS.search(self.data, place):
            place = match.end()
            begin = match.start() - 2
            if self._is_certain_message(begin):
                self.damage.update(places=1, bytes=begin - at)
                return begin
        head = self.data[at : at + 3]
        is_message = len(head) < 3 or head[2] in _UNSURE_KINDS or _SURE_KINDS.match(head, 2) is not None
        self.is_cut = is_message and at + 3 + int.from_bytes(head[:2], "little") > self.end
        if not self.is_cut:
            self.damage["tail"] = self.end - at
        return self.end

    def _is_certain_message(self, at: int) -> bool:
        head = self.data[at : at + 11]
        if head[:5] in self.record_headers or head == _SYNC:
            return True
        size = int.from_bytes(head[:2], "little")
        content = self.data[at + 3 : at + 3 + size] if head[2:3] in {b"F", b"A"} else b""
        if head[2:3] == b"F":
            return len(content) == size and _FORMAT.fullmatch(content) is not None
        return len(content) == size and content[3:].decode("latin-1") in self.formats

    def _check_flags(self, at: int) -> None:
        """Raises an error if the optional flag message at the beginning has unknown flags."""
        content = self.data[at : at + 43]
        if content[2:3] != b"B" or len(content) < 43:
            return
        incompatible = content[11:19]
        # The first flag says that data were appended after a crash. They hold no positions.
        if incompatible[0] & ~1 or any(incompatible[1:]):
            raise _invalid_ulog_error(
                self.location, f"incompatible flags {incompatible.hex()}", "flags of ULog version 1"
            )

    def _format(self, message: bytes) -> bool:
        match = _FORMAT.fullmatch(message, 3)
        if match is None:
            return False
        name = match[1].decode()
        if name not in self.formats and not self.subscriptions:
            fields = _FIELD.findall(match[2].decode())
            self.formats[name] = [(kind, int(count or 0), text) for kind, count, text in fields]
        return True

    def _subscribe(self, message: bytes) -> bool:
        """Registers a topic, so that its records are recognised."""
        if len(message) < 7 or _TOPIC.fullmatch(message, 6) is None:
            return False
        topic, instance, number = message[6:].decode(), message[3], message[4:6]
        label = f"{topic}[{instance}]" if instance else topic
        check_limit(ULOG_FIELDS, self.fields_read, self.location)
        try:
            fields = self._fields(topic)
            most = np.dtype(fields).itemsize
        except ValueError as error:
            self.losses.append(f"all {label} records are lost: {error}")
            return True
        # Padding at the end may be missing in the records.
        while fields and fields[-1][0].startswith("_padding"):
            fields.pop()
        layout = np.dtype(fields)
        wanted = topic in _TOPICS
        if wanted and ("timestamp", "<u8") not in fields:
            self.losses.append(f"all {label} records were left out: no time stamps")
            wanted = False
        subscription = _Subscription(label, layout if wanted else None, StreamIdentity(topic, instance=str(instance)))
        self.subscriptions.append(subscription)
        for size in range(layout.itemsize + 2, most + 3):
            self.record_headers[_HEAD.pack(size, ord("D")) + number] = (subscription, size + 3)
        return True

    def _fields(self, topic: str) -> list[tuple[str, str]]:
        """Counts the fields of all topics, because a few bytes of nested definitions can describe millions."""
        fields, size = [], 0
        for name, kind in _flatten_fields(self.formats, topic):
            fields.append((name, kind))
            size += np.dtype(kind).itemsize
            self.fields_read += 1
            if size > _MOST_BYTES:
                raise ValueError(f"the definition of {topic} is damaged")
        return fields

    def _keep_value(self, message: bytes) -> None:
        match = _KEY.fullmatch(message, 4, 4 + message[3])
        if match is not None:
            name, value = match[2].decode(), message[match.end() :]
            if match[1].startswith(b"char"):
                self.values[name] = value.decode("utf-8", "replace")
            elif len(value) == 4:
                (self.values[name],) = struct.unpack("<f" if match[1] == b"float" else "<i", value)

    def _sum_up(self) -> None:
        for subscription in self.subscriptions:
            if subscription.records:
                self.counts[subscription.label] = self.counts.get(subscription.label, 0) + subscription.records
        if self.damage["places"]:
            self.losses.append(f"{self.damage['bytes']} bytes in {self.damage['places']} damaged places were skipped")
        if self.damage["tail"]:
            self.losses.append(f"the last {self.damage['tail']} bytes are damaged and were skipped")
        if self.dropout_ms:
            lost_s = sum(self.dropout_ms) / 1e3
            self.losses.append(f"the logger lost data {len(self.dropout_ms)} times, {lost_s:.3f} s in total")


def _flatten_fields(
    formats: dict[str, list[tuple[str, int, str]]], topic: str, depth: int = 0
) -> Iterator[tuple[str, str]]:
    """Names and numpy types of all fields of a topic, including nested ones; raises ValueError when damaged."""
    if depth > _DEEPEST or not formats.get(topic):
        raise ValueError(f"the definition of {topic} is missing or damaged")
    for kind, count, name in formats[topic]:
        for index in range(max(count, 1)):
            label = f"{name}[{index}]" if count else name
            if kind in _TYPES:
                yield label, _TYPES[kind]
            else:
                yield from ((f"{label}.{inner}", basic) for inner, basic in _flatten_fields(formats, kind, depth + 1))


def _invalid_ulog_error(location: str, found: str, expected: str) -> InputError:
    return InputError(
        "E-ULOG-01", "the ULog cannot be read", where=location, found=found, expected=expected,
        hint="copy it from the vehicle again, or check it with ulog_info (to install it: pip install pyulog)",
    )  # fmt: skip
