"""Writes the simulated flight as a MAVLink telemetry log (.tlog)."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.rotations import ned_from_frd, quaternion_from_rotation
from epitransfer.pipeline.example.autopilot import SimulatedAutopilot, SimulatedReceiver
from epitransfer.pipeline.example.dataflash_log import list_parameters
from epitransfer.pipeline.example.flight import SimulatedLog

_SYSTEM, _AUTOPILOT = 1, 1
_QUADROTOR, _ARDUPILOT, _ARMED, _ACTIVE = 2, 3, 0x80, 4
_FIX_3D, _RTK_FIXED, _SATELLITES = 3, 6, 19
# Roll and pitch are locked to the horizon; ArduPilot always sends the yaw relative to the vehicle.
_GIMBAL_FLAGS = 4 | 8 | 32
_REAL32 = 9
PROMPT = SimulatedAutopilot(
    (SimulatedReceiver(delay_s=0.0),), assumed_delay_s=0.0, applied_delay_s=0.0, has_hot_shoe=False, shutter_lag_s=0.0
)
"""An autopilot that logs a recording as it is."""
# Delay of the radio link, and its variation.
_LATENCY_US, _JITTER_US = 40_000, 12_000
_SEED = 158

# Time of sending, us since boot, and the message.
_TimedMessage = tuple[int, Any]


def encode_tlog(recording: SimulatedLog, autopilot: SimulatedAutopilot = PROMPT) -> bytes:
    """Encodes the flight as a telemetry log.

    The vehicle runs ArduPilot. Without a feedback pin, CAMERA_FEEDBACK is the trigger command, with its time in
    microseconds of UTC, the latest known pose, and no completed captures. Other times are milliseconds since boot.
    Nobody has asked `PROMPT` for its parameters.

    Source: https://mavlink.io/en/messages/ardupilotmega.html; MAVProxy, mavproxy.py, log_writer.
    """
    from pymavlink.dialects.v20 import ardupilotmega  # noqa: PLC0415 - heavy

    writer = ardupilotmega.MAVLink(None, srcSystem=_SYSTEM, srcComponent=_AUTOPILOT)
    sent = sorted(_messages(writer, recording, autopilot), key=lambda item: item[0])
    jitter_us = np.random.default_rng(_SEED).integers(0, _JITTER_US, len(sent))
    arrival_us = np.array([time_us for time_us, _ in sent]) + _LATENCY_US + jitter_us
    # The link keeps the order of messages.
    arrival_us = recording.boot_utc_ns // 1000 + np.maximum.accumulate(arrival_us)
    out = []
    for stamp_us, (_, message) in zip(arrival_us.tolist(), sent, strict=True):
        out.append(struct.pack(">Q", stamp_us) + message.pack(writer))
        writer.seq = (writer.seq + 1) % 256
    return b"".join(out)


def _fixes(writer: Any, recording: SimulatedLog, autopilot: SimulatedAutopilot) -> Iterator[_TimedMessage]:
    here = np.array(recording.gnss_rows)
    for number, receiver in enumerate(autopilot.receivers):
        arrived = autopilot.fixes(recording, number)
        north, east, _ = arrived.velocity_ned_m_s[here].T
        level_mm, up_mm = _to_integers(np.array(receiver.sigma_m), 1000.0).tolist()
        fixed = {"eph": 70, "epv": 110, "h_acc": level_mm, "v_acc": up_mm, "satellites_visible": _SATELLITES}
        fixed |= {"fix_type": _RTK_FIXED if receiver.is_rtk else _FIX_3D}
        fixed |= {"dgps_numch": 0, "dgps_age": 0} if number else {}
        encode = writer.gps2_raw_encode if number else writer.gps_raw_int_encode
        for time_ms, values in _rows(
            arrived.position_s[here], lat=_to_integers(arrived.latitude_deg[here], 1e7),
            lon=_to_integers(arrived.longitude_deg[here], 1e7), alt=_to_integers(arrived.amsl_m[here], 1000.0),
            alt_ellipsoid=_to_integers(arrived.ellipsoidal_m[here], 1000.0),
            vel=_to_integers(np.hypot(north, east), 100.0), cog=_heading_cdeg(np.arctan2(east, north)),
        ):  # fmt: skip
            # ArduPilot writes the time since boot here.
            yield time_ms * 1000, encode(time_usec=time_ms * 1000, **fixed, **values)


def _messages(writer: Any, flown: SimulatedLog, autopilot: SimulatedAutopilot) -> Iterator[_TimedMessage]:
    recording = autopilot.filtered(flown)
    first, last = int(np.ceil(recording.attitude_s[0])), int(recording.attitude_s[-1])
    parameters = {} if autopilot is PROMPT else list_parameters(autopilot)
    for index, (name, value) in enumerate(parameters.items()):
        yield first * 1_000_000, writer.param_value_encode(name.encode(), value, _REAL32, len(parameters), index)
    for second in range(first, last + 1):
        unix_us = recording.boot_utc_ns // 1000 + second * 1_000_000
        yield second * 1_000_000, writer.heartbeat_encode(_QUADROTOR, _ARDUPILOT, _ARMED, 0, _ACTIVE)
        yield second * 1_000_000, writer.system_time_encode(time_unix_usec=unix_us, time_boot_ms=second * 1000)

    latitude, longitude = _to_integers(recording.latitude_deg, 1e7), _to_integers(recording.longitude_deg, 1e7)
    amsl, velocity = _to_integers(recording.amsl_m, 1000.0), recording.velocity_ned_m_s
    heading = _heading_cdeg(np.interp(recording.position_s, recording.attitude_s, recording.vehicle_rad[:, 0]))
    north, east, down = _to_integers(velocity, 100.0).T
    above_home = _to_integers(recording.above_home_m, 1000.0)
    for time_ms, values in _rows(
        recording.position_s, lat=latitude, lon=longitude, alt=amsl, relative_alt=above_home, vx=north, vy=east,
        vz=down, hdg=heading,
    ):  # fmt: skip
        yield time_ms * 1000, writer.global_position_int_encode(time_boot_ms=time_ms, **values)

    yield from _fixes(writer, flown, autopilot)

    angles = recording.vehicle_rad
    # The angles are small, so their derivatives are close to the body's angular rates.
    rates = np.gradient(angles, recording.attitude_s, axis=0)
    for time_ms, values in _rows(
        recording.attitude_s, roll=angles[:, 2], pitch=angles[:, 1],
        yaw=np.arctan2(np.sin(angles[:, 0]), np.cos(angles[:, 0])), rollspeed=rates[:, 2], pitchspeed=rates[:, 1],
        yawspeed=rates[:, 0],
    ):  # fmt: skip
        yield time_ms * 1000, writer.attitude_encode(time_boot_ms=time_ms, **values)

    unknown = float("nan")
    from_nose = recording.gimbal_rad - angles[: len(recording.gimbal_rad)] * (1.0, 0.0, 0.0)
    for time_ms, values in _rows(
        recording.attitude_s[: len(from_nose)], q=quaternion_from_rotation(ned_from_frd(*from_nose.T))
    ):
        yield time_ms * 1000, writer.gimbal_device_attitude_status_encode(
            target_system=0, target_component=0, time_boot_ms=time_ms, flags=_GIMBAL_FLAGS,
            angular_velocity_x=unknown, angular_velocity_y=unknown, angular_velocity_z=unknown, failure_flags=0,
            delta_yaw=unknown, delta_yaw_velocity=unknown, gimbal_device_id=1, **values,
        )  # fmt: skip

    position, attitude = latest_samples(recording)
    yaw, pitch, roll = np.degrees(recording.vehicle_rad[attitude]).T
    event_s = recording.trigger_s if autopilot.has_hot_shoe else autopilot.commands_s(recording)
    exposed_us = np.rint(recording.utc_ns(event_s) / 1000.0).astype(np.int64)
    number = np.arange(len(exposed_us))
    for _, values in _rows(
        recording.trigger_s, time_usec=exposed_us, lat=latitude[position], lng=longitude[position],
        alt_msl=recording.amsl_m[position], alt_rel=recording.above_home_m[position], roll=roll, pitch=pitch,
        yaw=yaw % 360.0, img_idx=number + 1, completed_captures=(number + 1) * autopilot.has_hot_shoe,
    ):  # fmt: skip
        message = writer.camera_feedback_encode(target_system=0, cam_idx=0, foc_len=0.0, flags=0, **values)
        yield int(values["time_usec"] - recording.boot_utc_ns // 1000), message


def latest_samples(recording: SimulatedLog) -> tuple[Ints, Ints]:
    """Indices of the latest position and the latest attitude at each trigger."""
    position, attitude = (
        np.maximum(np.searchsorted(sampled_s, recording.trigger_s, side="right") - 1, 0)
        for sampled_s in (recording.position_s, recording.attitude_s)
    )
    return position, attitude


def _rows(time_s: Floats, **columns: AnyArray) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yields time (ms since boot) and fields of each message."""
    lists = {name: values.tolist() for name, values in columns.items()}
    for index, time_ms in enumerate(_to_integers(time_s, 1000.0).tolist()):
        yield time_ms, {name: values[index] for name, values in lists.items()}


def _to_integers(values: Floats, per_unit: float) -> AnyArray:
    return np.rint(values * per_unit).astype(np.int64)


def _heading_cdeg(yaw_rad: Floats) -> AnyArray:
    return _to_integers(np.degrees(yaw_rad) % 360.0, 100.0) % 36_000
