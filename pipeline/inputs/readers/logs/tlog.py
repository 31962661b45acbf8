"""Reads MAVLink telemetry logs (.tlog): positions, attitudes and exposures of one vehicle."""

from __future__ import annotations

import mmap
from contextlib import nullcontext
from dataclasses import replace
from typing import Any, Literal

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles
from epitransfer.pipeline.inputs.readers.files import local_copy
from epitransfer.pipeline.inputs.readers.flight_log import (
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
    Nanoseconds,
    PositionStream,
    TimeBase,
    after_first,
    complete_positions,
    is_unit_quaternion,
    is_valid_position,
    normalize_quaternions,
    order_unique,
    quaternions_from_euler,
    segment_numbers,
    warn_left_out,
)
from epitransfer.pipeline.inputs.readers.logs.autopilots import (
    FIXED_WING_TYPES,
    Autopilot,
    captures_are_feedback,
    correct_heights,
    decode_field,
    find_firmware,
    parse_version,
)
from epitransfer.pipeline.inputs.readers.logs.boots import join_boots
from epitransfer.pipeline.inputs.readers.logs.gimbals import correct_gimbals, gimbal_from_captures, yaw_frames
from epitransfer.pipeline.inputs.readers.logs.mavlink import (
    HOUR_NS,
    LATEST_STAMP_US,
    MAGIC_V1,
    MAGIC_V2,
    STAMP_BYTES,
    UNIX_FROM_US,
    MessageRows,
    Telemetry,
    Vehicle,
    boot_ns,
    find_vehicle,
    is_unix_time,
    log_from_utc,
    read_messages,
)
from epitransfer.pipeline.inputs.readers.logs.receivers import describe_filter, describe_receiver
from epitransfer.pipeline.inputs.readers.receiver_drift import convert_course
from epitransfer.pipeline.inputs.readers.stream_identity import StreamIdentity

_FORMAT_NAME = "MAVLink telemetry"
_WANTED = (
    "HEARTBEAT", "SYSTEM_TIME", "GLOBAL_POSITION_INT", "GPS_RAW_INT", "GPS2_RAW", "ATTITUDE", "ATTITUDE_QUATERNION",
    "GIMBAL_DEVICE_ATTITUDE_STATUS", "MOUNT_ORIENTATION", "MOUNT_STATUS", "CAMERA_FEEDBACK", "CAMERA_IMAGE_CAPTURED",
    "CAMERA_TRIGGER", "PARAM_VALUE", "STATUSTEXT", "AUTOPILOT_VERSION",
)  # fmt: skip
# 2000-01-01.
_EARLIEST_STAMP_US = 946_684_800_000_000


def is_format(head: bytes, name: str) -> bool:
    """Whether this is a telemetry log: by name, or by a time stamp before a MAVLink frame."""
    if name.lower().endswith(".tlog"):
        return True
    stamp_us = int.from_bytes(head[:STAMP_BYTES], "big")
    dated = _EARLIEST_STAMP_US <= stamp_us < LATEST_STAMP_US
    return dated and len(head) > STAMP_BYTES and head[STAMP_BYTES] in {MAGIC_V1, MAGIC_V2}


def read(location: str) -> FlightLog:
    """Reads the vehicle with the most positions in a telemetry log; times count from each boot of its autopilot."""
    with local_copy(location) as path, path.open("rb") as file:
        empty = not path.stat().st_size
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if not empty else nullcontext(b"") as data:
            telemetry = read_messages(data, _WANTED)
    if not telemetry.counts:
        raise InputError(
            "E-TLOG-01", "no MAVLink messages in the telemetry log", where=location,
            found=telemetry.losses[0] if telemetry.losses else "an empty file",
            expected="a .tlog file from a ground station, such as Mission Planner",
            hint="check that this is a telemetry log; if so, copy it again from the ground station",
        )  # fmt: skip
    vehicle = find_vehicle(telemetry)
    if vehicle is None:
        return FlightLog(
            location, _FORMAT_NAME, telemetry.counts, TimeBase("boot"),
            losses=(*telemetry.losses, "no autopilot sends its time since boot: positions and attitudes were not read"),
            metadata={"mavlink_versions": telemetry.versions},
        )  # fmt: skip
    boots = sorted((vehicle, *vehicle.other_boots), key=lambda boot: boot.clock.span)
    return join_boots([_read_boot(location, boot) for boot in boots], telemetry.losses)


def _read_boot(location: str, vehicle: Vehicle) -> FlightLog:
    telemetry, losses = vehicle.telemetry, list(vehicle.losses)
    metadata = _describe_vehicle(telemetry, vehicle)
    autopilot = _read_autopilot(vehicle)
    receivers = _read_receivers(vehicle, autopilot, losses)
    fused = [describe_filter(stream, autopilot) for stream in _read_filter(vehicle, losses)]
    fixes, fused = correct_heights(receivers, fused, autopilot, losses)
    logged = _read_attitudes(vehicle, losses, metadata)
    captures = list(vehicle.pop_component_messages("CAMERA_IMAGE_CAPTURED", "camera_id"))
    for label, own, rows in captures:
        # MAVLink does not define the frame of this attitude, so that of other senders is unknown.
        if own:
            logged += gimbal_from_captures(label, boot_ns(rows), rows["q"], logged, losses)
    attitudes = correct_gimbals(logged, autopilot, losses)
    for stream in attitudes:
        if stream.frame == "body":
            metadata.setdefault("gimbal_frames", {})[stream.stream] = "body: its angles compensate the vehicle's tilt"
    exposures = _read_exposures(vehicle, autopilot, captures, losses, metadata)
    return FlightLog(
        location=location,
        format_name=_FORMAT_NAME,
        counts=telemetry.counts,
        time_base=vehicle.base,
        positions=(*(complete_positions(stream, fixes) for stream in fused), *fixes),
        attitudes=attitudes,
        exposures=tuple(exposures),
        losses=tuple(losses),
        metadata=metadata,
        fixed_wing=vehicle.kind in FIXED_WING_TYPES,
        is_cut=telemetry.is_cut,
    )


# MAV_AUTOPILOT_PX4, MAV_PARAM_TYPE_INT32, FIRMWARE_VERSION_TYPE_OFFICIAL.
_PX4, _INT32, _OFFICIAL = 12, 6, 255


def _read_autopilot(vehicle: Vehicle) -> Autopilot:
    """Ground stations ask for parameters and version when they connect, which may be before the last restart."""

    def so_far(name: str) -> list[np.void]:
        rows = vehicle.telemetry.rows.get((name, vehicle.sender))
        return [] if rows is None else list(rows[rows["at"] < vehicle.clock.span[1]])

    parameters = {}
    for row in so_far("PARAM_VALUE"):
        # PX4 sends the bytes of an integer in this float; ArduPilot sends its value.
        value, as_bytes = row["param_value"], vehicle.autopilot == _PX4 and row["param_type"] == _INT32
        parameters[decode_field(row["param_id"])] = float(value.view(np.int32) if as_bytes else value)
    version = parse_version(find_firmware([decode_field(row["text"]) for row in so_far("STATUSTEXT")]))
    for row in so_far("AUTOPILOT_VERSION")[-1:]:
        major, minor, patch, stage = int(row["flight_sw_version"]).to_bytes(4, "big")
        version = (major, minor, patch, stage == _OFFICIAL) if major else version
    return Autopilot(parameters, version)


# A larger difference between the time of a receiver and the arrival of its message means a different clock.
_OTHER_CLOCK_NS = 5_000_000_000
# No aircraft climbs faster. ArduPilot sends heights above the start first, and above sea level once it has a fix.
_LEAP_M, _LEAP_M_S = 5.0, 50.0
# A receiver's speed, cm/s, and its direction, cdeg; and the value of both if they are not known.
_COURSE, _UNKNOWN = ("vel", "cog"), 0xFFFF


def _read_receivers(vehicle: Vehicle, autopilot: Autopilot, losses: list[str]) -> list[tuple[int, PositionStream]]:
    """Number and positions of each receiver, with the heights as logged."""
    receivers = []
    for number, name in enumerate(("GPS_RAW_INT", "GPS2_RAW")):
        rows = vehicle.pop_autopilot_messages(name)
        if rows is None:
            continue
        fixed = (rows["fix_type"] >= FIX_3D) & _has_position(rows)
        warn_left_out(losses, ~fixed & after_first(fixed), len(rows), name, "have no 3D fix")
        arrival_ns = vehicle.clock.estimate_boot_time(rows)
        logged_ns = _logged_times(rows, vehicle.base)
        own = (logged_ns >= 0) & (np.abs(logged_ns - arrival_ns) <= _OTHER_CLOCK_NS)
        time_ns = np.where(own, logged_ns, arrival_ns)
        index = order_unique(time_ns, fixed)
        rows, time_ns, outages = rows[index], time_ns[index], np.cumsum(~fixed)[index]
        if len(rows):
            stream = PositionStream(
                stream=name,
                time_ns=time_ns,
                latitude_deg=rows["lat"] / E7_PER_DEG,
                longitude_deg=rows["lon"] / E7_PER_DEG,
                ellipsoidal_m=_metres_or_nan(rows["alt_ellipsoid"]),
                amsl_m=rows["alt"] / MM_PER_M,
                sigma_horizontal_m=_metres_or_nan(rows["h_acc"]),
                sigma_vertical_m=_metres_or_nan(rows["v_acc"]),
                segment=segment_numbers(outages),
            )
            speed_m_s, course_deg = (np.where(rows[key] == _UNKNOWN, np.nan, rows[key] / 100.0) for key in _COURSE)
            velocity_m_s = convert_course(speed_m_s, course_deg)
            stream = describe_receiver(stream, rows["fix_type"], velocity_m_s, number, autopilot)
            if stream.receiver and np.mean(own[index]) < 0.5:
                stream = replace(stream, receiver=replace(stream.receiver, is_timed=False))
            receivers.append((number, stream))
    return receivers


def _read_filter(vehicle: Vehicle, losses: list[str]) -> list[PositionStream]:
    """The positions of the navigation filter, or none."""
    rows = vehicle.pop_autopilot_messages("GLOBAL_POSITION_INT")
    if rows is None:
        return []
    good = _has_position(rows)
    warn_left_out(losses, ~good & after_first(good), len(rows), "GLOBAL_POSITION_INT", "have no position")
    rows = rows[order_unique(boot_ns(rows), good)]
    if not len(rows):
        return []
    time_ns, amsl_m = boot_ns(rows), rows["alt"] / MM_PER_M
    most_m = _LEAP_M + _LEAP_M_S * np.diff(time_ns, prepend=time_ns[0]) / NS_PER_S
    fused = PositionStream(
        stream="GLOBAL_POSITION_INT",
        time_ns=time_ns,
        latitude_deg=rows["lat"] / E7_PER_DEG,
        longitude_deg=rows["lon"] / E7_PER_DEG,
        amsl_m=amsl_m,
        above_home_m=rows["relative_alt"] / MM_PER_M,
        segment=np.cumsum(np.abs(np.diff(amsl_m, prepend=amsl_m[0])) > most_m, dtype=np.int64),
        fused=True,
    )
    return [fused]


def _has_position(rows: MessageRows) -> Bools:
    return is_valid_position(rows["lat"] / E7_PER_DEG, rows["lon"] / E7_PER_DEG)


def _metres_or_nan(millimetres: AnyArray) -> Floats:
    """Metres; 0 means unknown and becomes NaN."""
    return np.where(millimetres == 0, np.nan, millimetres / MM_PER_M)


def _logged_times(rows: MessageRows, base: TimeBase) -> Nanoseconds:
    """Times since boot from the field "time_usec", which holds Unix time or time since boot; -1 if unknown."""
    usec = rows["time_usec"]
    dated = is_unix_time(usec)
    since_boot = (usec > 0) & (usec < UNIX_FROM_US)
    time_ns = np.full(len(rows), -1, np.int64)
    time_ns[dated] = log_from_utc(base, usec[dated].astype(np.int64) * NS_PER_US)
    time_ns[since_boot] = usec[since_boot].astype(np.int64) * NS_PER_US
    return time_ns


def _read_attitudes(vehicle: Vehicle, losses: list[str], metadata: dict[str, Any]) -> list[AttitudeStream]:
    out: list[AttitudeStream] = []
    angles, quaternions = (vehicle.pop_autopilot_messages(name) for name in ("ATTITUDE", "ATTITUDE_QUATERNION"))
    if quaternions is not None and (angles is None or len(quaternions) > len(angles)):
        q = np.stack([quaternions[name] for name in ("q1", "q2", "q3", "q4")], axis=1)
        out += _make_attitudes("ATTITUDE_QUATERNION", boot_ns(quaternions), q, "vehicle", "ned")
    elif angles is not None:
        q = quaternions_from_euler(angles["yaw"], angles["pitch"], angles["roll"])
        out += _make_attitudes("ATTITUDE", boot_ns(angles), q, "vehicle", "ned")
    return [*out, *_read_gimbals(vehicle, losses, metadata)]


def _read_gimbals(vehicle: Vehicle, losses: list[str], metadata: dict[str, Any]) -> list[AttitudeStream]:
    out: list[AttitudeStream] = []
    messages = {}
    for label, own, rows in vehicle.pop_component_messages("GIMBAL_DEVICE_ATTITUDE_STATUS", "gimbal_device_id"):
        messages[label] = "GIMBAL_DEVICE_ATTITUDE_STATUS"
        time_ns = boot_ns(rows) + _clock_shift_ns(vehicle, label, rows, metadata, own=own)
        ned, heading = yaw_frames(rows["flags"])
        warn_left_out(losses, ~ned & ~heading, len(rows), label, "name two reference frames")
        out += _make_attitudes(label, time_ns, rows["q"], "gimbal", "ned", ned)
        out += _make_attitudes(label, time_ns, rows["q"], "gimbal", "heading", heading)
    for label, own, rows in vehicle.pop_component_messages("MOUNT_ORIENTATION"):
        messages[label] = "MOUNT_ORIENTATION"
        time_ns = boot_ns(rows) + _clock_shift_ns(vehicle, label, rows, metadata, own=own)
        absolute = rows["yaw_absolute"].astype(np.float64)
        # Senders without an absolute yaw always send 0.
        known = np.isfinite(absolute) & bool(np.any(np.isfinite(absolute) & (absolute != 0.0)))
        yaw = np.where(known, absolute, rows["yaw"].astype(np.float64))
        q = quaternions_from_euler(*(np.radians(angle) for angle in (yaw, rows["pitch"], rows["roll"])))
        out += _make_attitudes(label, time_ns, q, "gimbal", "ned", known)
        out += _make_attitudes(label, time_ns, q, "gimbal", "heading", ~known)
    for label, _, rows in vehicle.pop_component_messages("MOUNT_STATUS"):
        messages[label] = "MOUNT_STATUS"
        # The message does not name its reference frame.
        time_ns = vehicle.clock.estimate_boot_time(rows)
        pitch, roll, yaw = (np.radians(rows[f"pointing_{axis}"] / 100.0) for axis in "abc")
        out += _make_attitudes(label, time_ns, quaternions_from_euler(yaw, pitch, roll), "gimbal", "heading")
        metadata.setdefault("gimbal_frames", {})[label] = "heading: assumed"
    identities = {label: StreamIdentity(message, instance=label) for label, message in messages.items()}
    return [replace(gimbal, identity=identities[gimbal.stream]) for gimbal in out]


def _make_attitudes(
    label: str,
    time_ns: Nanoseconds,
    q_wxyz: Floats | Singles,
    subject: Literal["vehicle", "gimbal"],
    frame: Frame,
    here: Bools | None = None,
) -> list[AttitudeStream]:
    """A stream of the attitudes in one reference frame, with a new segment after each change of the frame; or none."""
    here = np.ones(len(time_ns), np.bool_) if here is None else here
    # Gimbals send NaN when the attitude is unknown.
    good = order_unique(time_ns, is_unit_quaternion(q_wxyz) & here)
    if not len(good):
        return []
    segment = segment_numbers(np.cumsum(np.diff(here, prepend=False))[good])
    return [AttitudeStream(label, time_ns[good], normalize_quaternions(q_wxyz[good]), subject, frame, segment)]


# CAMERA_FEEDBACK_FLAGS: video frame; confirmed by the camera; a trigger without feedback.
_VIDEO, _CLOSED_LOOP, _OPEN_LOOP = 1, 3, 4
# ArduPilot sends the time of the feedback pin in 32 bits of microseconds: it starts again after 71.6 minutes.
_WRAP_US = 1 << 32
# Error of UTC when it is known only from arrival times, which include the delay of the link.
_ARRIVAL_SIGMA_S = 0.2


def _read_exposures(
    vehicle: Vehicle,
    autopilot: Autopilot,
    captures: list[tuple[str, bool, MessageRows]],
    losses: list[str],
    metadata: dict[str, Any],
) -> list[ExposureStream]:
    out: list[ExposureStream] = []

    def add(
        label: str, rows: MessageRows, time_ns: Nanoseconds, number: str, here: Bools, *, feedback: bool, sigma_s: float
    ) -> None:
        index = np.flatnonzero(here & (time_ns >= 0))
        # Messages may arrive twice, over two links or because they were sent again.
        numbers = rows[number].astype(np.int64)
        index = index[np.lexsort((numbers[index], time_ns[index]))]
        index = index[(np.diff(time_ns[index], prepend=-1) != 0) | (np.diff(numbers[index], prepend=-1) != 0)]
        if len(index):
            urls = rows["file_url"][index] if "file_url" in (rows.dtype.names or ()) else ()
            names = tuple(decode_field(url) for url in urls)
            sigma_s = max(sigma_s, FEEDBACK_SIGMA_S if feedback else TRIGGER_SIGMA_S)
            out.append(ExposureStream(label, time_ns[index], numbers[index], feedback, sigma_s, names))

    def known_times(label: str, rows: MessageRows, time_ns: Nanoseconds) -> Nanoseconds:
        known = (time_ns >= 0) & (np.abs(time_ns - vehicle.clock.estimate_boot_time(rows)) <= HOUR_NS)
        warn_left_out(losses, ~known, len(known), label, "have no time on the autopilot's clock")
        return np.where(known, time_ns, -1)

    def utc_sigma_s(rows: MessageRows) -> float:
        dated = bool(np.any(rows["time_usec"] >= UNIX_FROM_US))
        return _ARRIVAL_SIGMA_S if dated and vehicle.base.source != "SYSTEM_TIME" else 0.0

    for label, _, rows in vehicle.pop_component_messages("CAMERA_FEEDBACK", "cam_idx"):
        photos = rows[rows["flags"] != _VIDEO]
        time_ns, wrap_ns = _logged_times(photos, vehicle.base), _WRAP_US * NS_PER_US
        wraps = np.maximum((vehicle.clock.estimate_boot_time(photos) - time_ns + wrap_ns // 2) // wrap_ns, 0)
        short = (time_ns >= 0) & (photos["time_usec"] < _WRAP_US)
        time_ns = known_times(label, photos, time_ns + np.where(short, wraps * wrap_ns, 0))
        # ArduPilot always sends flag 0. It counts completed captures only with a pin (AP_Camera_Backend.cpp), and
        # MAVLink 1 lacks that field.
        by_pin = (photos["completed_captures"] > 0) | (short & autopilot.has_feedback_pin(int(rows["cam_idx"][0])))
        confirmed = (photos["flags"] == _CLOSED_LOOP) | (by_pin & (photos["flags"] != _OPEN_LOOP))
        add(label, photos, time_ns, "img_idx", confirmed, feedback=True, sigma_s=utc_sigma_s(photos))
        add(f"{label} (open loop)", photos, time_ns, "img_idx", ~confirmed, feedback=False, sigma_s=utc_sigma_s(photos))
    for label, _, rows in vehicle.pop_component_messages("CAMERA_TRIGGER"):
        time_ns = known_times(label, rows, _logged_times(rows, vehicle.base))
        add(label, rows, time_ns, "seq", time_ns >= 0, feedback=False, sigma_s=utc_sigma_s(rows))
    commands_ns = [stream.time_ns for stream in out if not stream.feedback]
    for label, own, rows in captures:
        shift_ns = _clock_shift_ns(vehicle, label, rows, metadata, own=own)
        # PX4 defines -1 for a camera without feedback.
        taken = np.isin(rows["capture_result"], (1, -1))
        warn_left_out(losses, ~taken, len(rows), label, "report a failed capture")
        photos = rows[taken]
        time_ns = known_times(label, photos, boot_ns(photos) + shift_ns)
        # A shift is estimated from arrival times, which are less precise.
        sigma_s = TRIGGER_SIGMA_S if shift_ns else 0.0
        reported = not own or captures_are_feedback(autopilot, time_ns, commands_ns)
        feedback = reported and bool(np.all(photos["capture_result"] == 1))
        add(label, photos, time_ns, "image_index", taken[taken], feedback=feedback, sigma_s=sigma_s)
    return out


# A component uses the autopilot's clock if both agree within this limit; it is larger when there are few messages.
_SAME_CLOCK_NS, _SAME_CLOCK_FEW_NS, _FEW = 100_000_000, 1_000_000_000, 100


def _clock_shift_ns(vehicle: Vehicle, label: str, rows: MessageRows, metadata: dict[str, Any], *, own: bool) -> int:
    """The autopilot's clock minus that of the component that sent these messages; 0 when they are the same."""
    shift_ns = 0 if own else int(np.median(vehicle.clock.estimate_boot_time(rows) - boot_ns(rows)))
    if abs(shift_ns) <= (_SAME_CLOCK_FEW_NS if len(rows) < _FEW else _SAME_CLOCK_NS):
        return 0
    text = f"{shift_ns / NS_PER_S:.2f} s behind the autopilot's clock, estimated from arrival times"
    metadata.setdefault("component_clocks", {})[label] = text
    return shift_ns


def _describe_vehicle(telemetry: Telemetry, vehicle: Vehicle) -> dict[str, Any]:
    from pymavlink.dialects.v20.ardupilotmega import enums  # noqa: PLC0415 - heavy

    system, component = vehicle.sender
    metadata: dict[str, Any] = {
        "system_id": system, "component_id": component, "mavlink_versions": telemetry.versions,
    }  # fmt: skip
    kinds = ("autopilot", "MAV_AUTOPILOT", vehicle.autopilot), ("vehicle_type", "MAV_TYPE", vehicle.kind)
    for key, enum, number in kinds:
        if number >= 0:
            metadata[key] = enums[enum][number].name if number in enums[enum] else f"{enum} {number}"
    return metadata
