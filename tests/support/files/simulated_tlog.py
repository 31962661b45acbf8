"""Writes the simulated flight as a MAVLink telemetry log (.tlog)."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import numpy as np

from pipeline.geometry.arrays import AnyArray, Floats, Ints
from pipeline.geometry.rotations import ned_from_frd, quaternion_from_rotation
from pipeline.simulation.flight import SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M, SimulatedLog

_SYSTEM, _AUTOPILOT = 1, 1
_QUADROTOR, _ARDUPILOT, _ARMED, _ACTIVE = 2, 3, 0x80, 4
_FIX_3D, _SATELLITES = 3, 19
# Roll and pitch are locked to the horizon; ArduPilot always sends the yaw relative to the vehicle.
_GIMBAL_FLAGS = 4 | 8 | 32
_SIGMAS_MM = round(SIGMA_HORIZONTAL_M * 1000), round(SIGMA_VERTICAL_M * 1000)
# Delay of the radio link, and its variation.
_LATENCY_US, _JITTER_US = 40_000, 12_000
_SEED = 158

# Time of sending, us since boot, and the message.
_TimedMessage = tuple[int, Any]


def encode_tlog(recording: SimulatedLog) -> bytes:
    """Encodes the flight as a telemetry log.

    The vehicle runs ArduPilot without a feedback pin: CAMERA_FEEDBACK is the trigger command, with its time in
    microseconds of UTC, the latest known pose, and no completed captures. Other times are milliseconds since boot.

    Source: https://mavlink.io/en/messages/ardupilotmega.html; MAVProxy, mavproxy.py, log_writer.
    """
    from pymavlink.dialects.v20 import ardupilotmega  # noqa: PLC0415 - heavy

    writer = ardupilotmega.MAVLink(None, srcSystem=_SYSTEM, srcComponent=_AUTOPILOT)
    sent = sorted(_messages(writer, recording), key=lambda item: item[0])
    jitter_us = np.random.default_rng(_SEED).integers(0, _JITTER_US, len(sent))
    arrival_us = np.array([time_us for time_us, _ in sent]) + _LATENCY_US + jitter_us
    # The link keeps the order of messages.
    arrival_us = recording.boot_utc_ns // 1000 + np.maximum.accumulate(arrival_us)
    out = []
    for stamp_us, (_, message) in zip(arrival_us.tolist(), sent, strict=True):
        out.append(struct.pack(">Q", stamp_us) + message.pack(writer))
        writer.seq = (writer.seq + 1) % 256
    return b"".join(out)


def _messages(writer: Any, recording: SimulatedLog) -> Iterator[_TimedMessage]:
    first, last = int(np.ceil(recording.attitude_s[0])), int(recording.attitude_s[-1])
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

    here = np.array(recording.gnss_rows)
    accuracies = {"eph": 70, "epv": 110, "h_acc": _SIGMAS_MM[0], "v_acc": _SIGMAS_MM[1]}
    for time_ms, values in _rows(
        recording.position_s[here], lat=latitude[here], lon=longitude[here], alt=amsl[here],
        alt_ellipsoid=_to_integers(recording.ellipsoidal_m[here], 1000.0),
        vel=_to_integers(np.hypot(velocity[here, 0], velocity[here, 1]), 100.0),
        cog=_heading_cdeg(np.arctan2(velocity[here, 1], velocity[here, 0])),
    ):  # fmt: skip
        # ArduPilot writes the time since boot here.
        yield (
            time_ms * 1000,
            writer.gps_raw_int_encode(
                time_usec=time_ms * 1000, fix_type=_FIX_3D, satellites_visible=_SATELLITES, **accuracies, **values
            ),
        )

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
    exposed_us = np.rint(recording.utc_ns(recording.trigger_s) / 1000.0).astype(np.int64)
    number = np.arange(len(exposed_us))
    for _, values in _rows(
        recording.trigger_s, time_usec=exposed_us, lat=latitude[position], lng=longitude[position],
        alt_msl=recording.amsl_m[position], alt_rel=recording.above_home_m[position], roll=roll, pitch=pitch,
        yaw=yaw % 360.0, img_idx=number + 1,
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
