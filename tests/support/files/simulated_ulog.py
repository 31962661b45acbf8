"""Writes the simulated flight as a PX4 log (.ulg)."""

from __future__ import annotations

import struct
from dataclasses import replace
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.rotations import ned_from_frd, quaternion_from_rotation
from epitransfer.pipeline.example.autopilot import SimulatedAutopilot
from epitransfer.pipeline.example.dataflash_log import resample_attitudes
from epitransfer.pipeline.example.flight import SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M, SimulatedLog
from epitransfer.pipeline.inputs.readers.flight_log import HeightSource
from tests.support.files.simulated_tlog import PROMPT, latest_samples

_MAGIC = b"ULog\x01\x12\x35\x01"
_TYPES = {"u8": "uint64_t", "u4": "uint32_t", "u2": "uint16_t", "u1": "uint8_t", "i4": "int32_t", "i1": "int8_t",
          "f8": "double", "f4": "float", "b1": "bool"}  # fmt: skip
# Fields in the order of PX4 1.15: larger types first.
_TOPICS: dict[str, list[tuple[Any, ...]]] = {
    "home_position": [
        ("timestamp", "u8"), ("lat", "f8"), ("lon", "f8"), ("alt", "f4"), ("x", "f4"), ("y", "f4"), ("z", "f4"),
        ("yaw", "f4"), ("valid_alt", "b1"), ("valid_hpos", "b1"), ("valid_lpos", "b1"), ("manual_home", "b1"),
    ],
    "vehicle_global_position": [
        ("timestamp", "u8"), ("timestamp_sample", "u8"), ("lat", "f8"), ("lon", "f8"), ("alt", "f4"),
        ("alt_ellipsoid", "f4"), ("delta_alt", "f4"), ("eph", "f4"), ("epv", "f4"), ("terrain_alt", "f4"),
        ("lat_lon_reset_counter", "u1"), ("alt_reset_counter", "u1"), ("terrain_alt_valid", "b1"),
        ("dead_reckoning", "b1"),
    ],
    "sensor_gps": [
        ("timestamp", "u8"), ("timestamp_sample", "u8"), ("latitude_deg", "f8"), ("longitude_deg", "f8"),
        ("altitude_msl_m", "f8"), ("altitude_ellipsoid_m", "f8"), ("time_utc_usec", "u8"), ("device_id", "u4"),
        ("eph", "f4"), ("epv", "f4"), ("vel_n_m_s", "f4"), ("vel_e_m_s", "f4"), ("vel_d_m_s", "f4"),
        ("timestamp_time_relative", "i4"), ("fix_type", "u1"), ("vel_ned_valid", "b1"), ("satellites_used", "u1"),
    ],
    "vehicle_attitude": [
        ("timestamp", "u8"), ("timestamp_sample", "u8"), ("q", "f4", 4), ("delta_q_reset", "f4", 4),
        ("quat_reset_counter", "u1"),
    ],
    "camera_trigger": [("timestamp", "u8"), ("timestamp_utc", "u8"), ("seq", "u4"), ("feedback", "b1")],
    "camera_capture": [
        ("timestamp", "u8"), ("timestamp_utc", "u8"), ("lat", "f8"), ("lon", "f8"), ("seq", "u4"), ("alt", "f4"),
        ("ground_distance", "f4"), ("q", "f4", 4), ("result", "i1"),
    ],
}  # fmt: skip
_TOPICS["vehicle_gps_position"] = _TOPICS["sensor_gps"]
_INFO = (("char[3] sys_name", b"PX4"), ("char[11] ver_hw", b"PX4_FMU_V6C"), ("uint32_t ver_sw_release", 0x010F00FF))
_QUADCOPTER = 2
_HEIGHT_SOURCES = {HeightSource.BAROMETER: 0, HeightSource.RECEIVER: 1, HeightSource.RANGE_FINDER: 2}
# The default profile logs attitudes at 20 Hz, positions at the 5 Hz of the receiver, and sensor_gps at 1 Hz.
_ATTITUDE_INTERVAL_S, _FIXES_PER_S = 0.05, 5
_FIX_3D, _RTK_FIXED = 3, 6
# Delay from the sample to its publication by the filter.
_PUBLISHED_AFTER_US = 450


def encode_ulog(flown: SimulatedLog, autopilot: SimulatedAutopilot = PROMPT) -> bytes:
    """Encodes the flight as a ULog, with times in whole microseconds since boot.

    The topics are those of the default profile, which lacks the gimbal. camera_capture repeats each trigger command,
    with the latest known position and the latest attitude of the gimbal, or of the vehicle without one.

    Source: PX4 user guide, "ULog File Format"; uORB messages of PX4 1.15; logged_topics.cpp; CameraFeedback.cpp.
    """
    recording = autopilot.filtered(flown)
    commands = replace(recording, trigger_s=autopilot.commands_s(flown))
    fixes = [_gnss_fixes(flown, autopilot, number) for number in range(len(autopilot.receivers))]
    records = {
        "home_position": _home(recording),
        "vehicle_global_position": _global_positions(recording)[list(recording.gnss_rows)],
        "sensor_gps": fixes[0][::_FIXES_PER_S],
        "vehicle_gps_position": fixes[autopilot.in_use],
        "vehicle_attitude": _attitudes(resample_attitudes(recording, _ATTITUDE_INTERVAL_S)),
        "camera_trigger": _events("camera_trigger", commands),
        "camera_capture": _captures(recording if autopilot.has_hot_shoe else commands),
    }
    topics = [(topic, 0) for topic in records] + [("sensor_gps", number) for number in range(1, len(fixes))]
    tables = [*records.values(), *(rows[::_FIXES_PER_S] for rows in fixes[1:])]
    first_us = min(int(rows["timestamp"][0]) for rows in records.values() if len(rows))
    head = [_MAGIC + struct.pack("<Q", first_us), _message("B", bytes(40))]
    formats = [_message("F", f"{topic}:{_definition(topic)}".encode()) for topic in records]
    names = [_message("A", struct.pack("<BH", k, n) + topic.encode()) for n, (topic, k) in enumerate(topics)]
    values = [
        *(_key_value_message("I", *info) for info in _INFO),
        *(_key_value_message("P", *one) for one in _list_parameters(autopilot).items()),
    ]
    return b"".join([*head, *formats, *values, *names, *_sort_by_time(tables)])


def _list_parameters(autopilot: SimulatedAutopilot) -> dict[str, float]:
    """By type and name. PX4 1.15 knows one antenna and one delay."""
    antenna_m = autopilot.receivers[autopilot.in_use].antenna_m
    return {
        "int32_t CAM_CAP_FBACK": int(autopilot.has_hot_shoe),
        "int32_t MAV_TYPE": _QUADCOPTER,
        "int32_t EKF2_HGT_REF": _HEIGHT_SOURCES[autopilot.height_source],
        "float EKF2_GPS_DELAY": 1e3 * autopilot.assumed_delay_s,
        **{f"float EKF2_GPS_POS_{axis}": value for axis, value in zip("XYZ", antenna_m, strict=True)},
    }


def _sort_by_time(tables: list[AnyArray]) -> list[bytes]:
    data = []
    for number, rows in enumerate(tables):
        head = struct.pack("<HBH", rows.dtype.itemsize + 2, ord("D"), number)
        data += [(int(row["timestamp"]), number, head + row.tobytes()) for row in rows]
    return [message for _, _, message in sorted(data)]


def _message(kind: str, content: bytes) -> bytes:
    return struct.pack("<HB", len(content), ord(kind)) + content


def _key_value_message(kind: str, key: str, value: bytes | float) -> bytes:
    content = value if isinstance(value, bytes) else struct.pack("<f" if key.startswith("float") else "<I", value)
    return _message(kind, bytes([len(key)]) + key.encode() + content)


def _definition(topic: str) -> str:
    fields = ((name, _TYPES[code], count) for name, code, *count in _TOPICS[topic])
    return "".join(f"{kind}[{count[0]}] {name};" if count else f"{kind} {name};" for name, kind, count in fields)


def _rows(topic: str, time_us: AnyArray) -> AnyArray:
    """Records of a topic with their times; all other fields are zero."""
    dtype = np.dtype([(name, f"<{code}", *count) for name, code, *count in _TOPICS[topic]])
    rows = np.zeros(len(time_us), dtype)
    rows["timestamp"] = time_us
    return rows


def _microseconds(seconds: Floats) -> AnyArray:
    return np.rint(np.asarray(seconds) * 1e6).astype(np.uint64)


def _home(recording: SimulatedLog) -> AnyArray:
    rows = _rows("home_position", _microseconds(recording.position_s[:1]))
    rows["lat"], rows["lon"] = recording.latitude_deg[0], recording.longitude_deg[0]
    rows["alt"] = recording.amsl_m[0] - recording.above_home_m[0]
    rows["valid_alt"] = rows["valid_hpos"] = True
    return rows


def _global_positions(recording: SimulatedLog) -> AnyArray:
    sampled = _microseconds(recording.position_s)
    rows = _rows("vehicle_global_position", sampled + np.uint64(_PUBLISHED_AFTER_US))
    rows["timestamp_sample"] = sampled
    rows["lat"], rows["lon"] = recording.latitude_deg, recording.longitude_deg
    rows["alt"], rows["alt_ellipsoid"] = recording.amsl_m, recording.ellipsoidal_m
    rows["eph"], rows["epv"] = SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M
    return rows


def _gnss_fixes(flown: SimulatedLog, autopilot: SimulatedAutopilot, number: int) -> AnyArray:
    recording, receiver = autopilot.fixes(flown, number), autopilot.receivers[number]
    which = list(recording.gnss_rows)
    rows = _rows("sensor_gps", _microseconds(recording.position_s[which]))
    rows["latitude_deg"], rows["longitude_deg"] = recording.latitude_deg[which], recording.longitude_deg[which]
    rows["altitude_msl_m"], rows["altitude_ellipsoid_m"] = recording.amsl_m[which], recording.ellipsoidal_m[which]
    rows["vel_n_m_s"], rows["vel_e_m_s"], rows["vel_d_m_s"] = recording.velocity_ned_m_s[which].T
    measured_us = rows["timestamp"].astype(np.int64) - round(1e6 * receiver.delay_s)
    rows["time_utc_usec"] = recording.boot_utc_ns // 1000 + measured_us
    rows["eph"], rows["epv"] = receiver.sigma_m
    rows["fix_type"] = _RTK_FIXED if receiver.is_rtk else _FIX_3D
    rows["device_id"], rows["satellites_used"], rows["vel_ned_valid"] = number + 1, 17, True
    return rows


def _quaternions(angles_rad: Floats) -> Floats:
    return quaternion_from_rotation(ned_from_frd(*angles_rad.T))


def _attitudes(recording: SimulatedLog) -> AnyArray:
    sampled = _microseconds(recording.attitude_s)
    rows = _rows("vehicle_attitude", sampled + np.uint64(_PUBLISHED_AFTER_US))
    rows["timestamp_sample"], rows["q"] = sampled, _quaternions(recording.vehicle_rad)
    return rows


def _events(topic: str, recording: SimulatedLog) -> AnyArray:
    rows = _rows(topic, _microseconds(recording.trigger_s))
    rows["timestamp_utc"] = (recording.boot_utc_ns // 1000) + rows["timestamp"].astype(np.int64)
    rows["seq"] = np.arange(len(rows))
    return rows


def _captures(recording: SimulatedLog) -> AnyArray:
    rows = _events("camera_capture", recording)
    at, turned = latest_samples(recording)
    rows["lat"], rows["lon"] = recording.latitude_deg[at], recording.longitude_deg[at]
    rows["alt"], rows["ground_distance"] = recording.amsl_m[at], -1.0
    aimed_rad = recording.gimbal_rad if len(recording.gimbal_rad) else recording.vehicle_rad
    rows["q"], rows["result"] = _quaternions(aimed_rad[turned]), 1
    return rows
