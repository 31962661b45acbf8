"""Writes the simulated flight as an ArduPilot log (.BIN)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import numpy as np

from pipeline.geometry.arrays import AnyArray, Floats
from pipeline.readers.gps_time import GPS_EPOCH, leap_seconds
from pipeline.simulation.flight import SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M, SimulatedLog

FIRMWARE = "ArduCopter V4.5.0 (simulated)"
# Type, format characters and fields of each message, as in the firmware's LogStructure.h.
MESSAGES: Mapping[str, tuple[int, str, str]] = {
    "FMT": (128, "BBnNZ", "Type,Length,Name,Format,Columns"),
    "MSG": (129, "QZ", "TimeUS,Message"),
    "PARM": (130, "QNff", "TimeUS,Name,Value,Default"),
    "GPS": (131, "QBBIHBcLLeffffB", "TimeUS,I,Status,GMS,GWk,NSats,HDop,Lat,Lng,Alt,Spd,GCrs,VZ,Yaw,U"),
    "GPA": (132, "QBCCCCfBIHfHH", "TimeUS,I,VDop,HAcc,VAcc,SAcc,YAcc,VV,SMS,Delta,Und,RTCMFU,RTCMFD"),
    "POS": (133, "QLLfff", "TimeUS,Lat,Lng,Alt,RelHomeAlt,RelOriginAlt"),
    "ATT": (134, "QccccCCCCB", "TimeUS,DesRoll,Roll,DesPitch,Pitch,DesYaw,Yaw,ErrRP,ErrYaw,AEKF"),
    "MNT": (135, "QBfffffffff", "TimeUS,I,DRoll,Roll,DPitch,Pitch,DYawB,YawB,DYawE,YawE,Dist"),
    "CAM": (136, "QBHIHLLeeeccC", "TimeUS,I,Img,GPSTime,GPSWeek,Lat,Lng,Alt,RelAlt,GPSAlt,R,P,Y"),
    "TRIG": (137, "QBHIHLLeeeccC", "TimeUS,I,Img,GPSTime,GPSWeek,Lat,Lng,Alt,RelAlt,GPSAlt,R,P,Y"),
}
# Stored type and unit of each format character.
_FIELD_TYPES = {
    "B": ("u1", 1.0), "H": ("<u2", 1.0), "I": ("<u4", 1.0), "Q": ("<u8", 1.0), "f": ("<f4", 1.0), "n": ("S4", 1.0),
    "N": ("S16", 1.0), "Z": ("S64", 1.0), "c": ("<i2", 0.01), "C": ("<u2", 0.01), "e": ("<i4", 0.01),
    "L": ("<i4", 1e-7),
}  # fmt: skip
_HEADER_FIELDS = (("head", "S2"), ("kind", "u1"))
_MAGIC = b"\xa3\x95"
_FIX_3D = 3
# Delay from the receiver's sample to its message, and from the exposure to its CAM message.
_LATENCY_US, _FEEDBACK_US = 120_000, 8_000
_GPS_MS, _WEEK_MS = 200, 604_800_000
_SATELLITES, _HDOP = 17, 0.7
# Delay from the trigger command to the exposure.
_SHUTTER_LAG_US = 30_000
# ATT and MNT are logged at 10 Hz by default.
_ATTITUDE_INTERVAL_S = 0.1
# The camera reports exposures through a pin. The receiver has the default settings.
_PARAMETERS = (
    ("CAM1_TYPE", 1.0), ("CAM1_FEEDBAK_PIN", 54.0), ("MNT1_TYPE", 1.0), ("GPS_TYPE", 1.0), ("GPS_DRV_OPTIONS", 0.0),
)  # fmt: skip


def resample_attitudes(recording: SimulatedLog, interval_s: float) -> SimulatedLog:
    """The flight with attitudes at the rate of a logger."""
    time_s = np.arange(recording.attitude_s[0], recording.attitude_s[-1], interval_s)
    vehicle_rad, gimbal_rad = (
        np.column_stack([np.interp(time_s, recording.attitude_s, np.unwrap(angle)) for angle in angles.T])
        if len(angles)
        else angles
        for angles in (recording.vehicle_rad, recording.gimbal_rad)
    )
    return replace(recording, attitude_s=time_s, vehicle_rad=vehicle_rad, gimbal_rad=gimbal_rad)


def encode_dataflash(recording: SimulatedLog) -> bytes:
    """Encodes the flight as a DataFlash log, with times in whole microseconds since boot.

    As in the firmware, CAM has the time of the exposure but the latest position and attitude at the time of writing. An
    extra MNT message with the same time comes with it. TRIG is the command before it.

    Source: ArduPilot, LogStructure.h of AP_Logger, AP_GPS, AP_AHRS, AP_Camera and AP_Mount; AP_Camera_Logging.cpp.
    """
    recording = resample_attitudes(recording, _ATTITUDE_INTERVAL_S)
    position_us, attitude_us = (_microseconds(t) for t in (recording.position_s, recording.attitude_s))
    written_us = _microseconds(recording.trigger_s) + _FEEDBACK_US
    commanded_us = _microseconds(recording.trigger_s) - _SHUTTER_LAG_US
    fixes, accuracies = _receiver(recording)
    blocks = [
        (fixes["TimeUS"], fixes),
        (accuracies["TimeUS"], accuracies),
        (position_us, _positions(recording, position_us)),
        (attitude_us, _attitudes(recording, attitude_us)),
        (commanded_us, _camera("TRIG", recording, commanded_us, commanded_us, fixes)),
        (written_us, _camera("CAM", recording, written_us - _FEEDBACK_US, written_us, fixes)),
    ]
    if len(recording.gimbal_rad):
        gimbal = _gimbal(attitude_us, recording.vehicle_rad, recording.gimbal_rad)
        with_photo = gimbal[_latest(attitude_us, written_us)]
        with_photo["TimeUS"] = written_us - _FEEDBACK_US
        blocks += [(attitude_us, gimbal), (written_us, with_photo)]
    began_us = int(min(times[0] for times, rows in blocks if len(rows)))
    return b"".join([*_header_messages(began_us), *_sort_by_write_time(blocks)])


def encode_messages(name: str, **columns: AnyArray | float | bytes | str) -> AnyArray:
    """Encodes messages as (n,) records; columns are (n,) or one value for all, in the unit of the field name."""
    kind, letters, fields = MESSAGES[name]
    layout = [(field, *_FIELD_TYPES[letter]) for field, letter in zip(fields.split(","), letters, strict=True)]
    n = max(len(np.atleast_1d(np.asarray(column))) for column in columns.values())
    rows = np.zeros(n, np.dtype([*_HEADER_FIELDS, *((field, stored) for field, stored, _ in layout)]))
    rows["head"], rows["kind"] = _MAGIC, kind
    for field, stored, unit in layout:
        if field in columns:
            value = columns[field]
            whole = np.dtype(stored).kind in "iu"
            rows[field] = np.rint(np.asarray(value, np.float64) / unit) if whole and unit != 1.0 else value
    return rows


def _header_messages(time_us: int) -> list[bytes]:
    rows = []
    for name, (kind, letters, fields) in MESSAGES.items():
        length = 3 + sum(np.dtype(_FIELD_TYPES[letter][0]).itemsize for letter in letters)
        rows.append(encode_messages("FMT", Type=kind, Length=length, Name=name, Format=letters, Columns=fields))
    rows.append(encode_messages("MSG", TimeUS=time_us, Message=FIRMWARE))
    rows += [encode_messages("PARM", TimeUS=time_us, Name=n, Value=v, Default=0.0) for n, v in _PARAMETERS]
    return [row.tobytes() for row in rows]


def _sort_by_write_time(blocks: Sequence[tuple[AnyArray, AnyArray]]) -> list[bytes]:
    written = [
        (int(time), number, row.tobytes())
        for number, (times, rows) in enumerate(blocks)
        for time, row in zip(times, rows, strict=True)
    ]
    return [message for _, _, message in sorted(written)]


def _microseconds(seconds: Floats) -> AnyArray:
    return np.rint(np.asarray(seconds) * 1e6).astype(np.int64)


def _receiver(recording: SimulatedLog) -> tuple[AnyArray, AnyArray]:
    which = np.array(recording.gnss_rows)
    sample_s = recording.position_s[which]
    time_us = _microseconds(sample_s) + _LATENCY_US
    gps_ms = np.rint(recording.utc_ns(sample_s) / 1e6).astype(np.int64) + _gps_minus_unix_ms(recording.boot_utc_ns)
    north, east, down = recording.velocity_ned_m_s[which].T
    course = np.degrees(np.arctan2(east, north)) % 360.0
    fixes = encode_messages(
        "GPS", TimeUS=time_us, Status=_FIX_3D, GMS=gps_ms % _WEEK_MS, GWk=gps_ms // _WEEK_MS, NSats=_SATELLITES,
        HDop=_HDOP, Lat=recording.latitude_deg[which], Lng=recording.longitude_deg[which], Alt=recording.amsl_m[which],
        Spd=np.hypot(north, east), GCrs=course, VZ=down, U=1,
    )  # fmt: skip
    accuracies = encode_messages(
        "GPA", TimeUS=time_us, VDop=1.1, HAcc=SIGMA_HORIZONTAL_M, VAcc=SIGMA_VERTICAL_M, SAcc=0.1, VV=1,
        SMS=np.rint(sample_s * 1e3), Delta=_GPS_MS, Und=(recording.amsl_m - recording.ellipsoidal_m)[which],
    )  # fmt: skip
    return fixes, accuracies


def _gps_minus_unix_ms(utc_ns: int) -> int:
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=utc_ns // 1000)
    return 1000 * leap_seconds(moment) - round(GPS_EPOCH.timestamp() * 1000)


def _positions(recording: SimulatedLog, time_us: AnyArray) -> AnyArray:
    return encode_messages(
        "POS", TimeUS=time_us, Lat=recording.latitude_deg, Lng=recording.longitude_deg, Alt=recording.amsl_m,
        RelHomeAlt=recording.above_home_m, RelOriginAlt=recording.above_home_m,
    )  # fmt: skip


def _attitudes(recording: SimulatedLog, time_us: AnyArray) -> AnyArray:
    yaw, pitch, roll = np.degrees(recording.vehicle_rad).T
    return encode_messages(
        "ATT", TimeUS=time_us, DesRoll=roll, Roll=roll, DesPitch=pitch, Pitch=pitch, DesYaw=yaw % 360.0,
        Yaw=yaw % 360.0, AEKF=3,
    )  # fmt: skip


def _gimbal(time_us: AnyArray, vehicle_rad: Floats, gimbal_rad: Floats) -> AnyArray:
    yaw, pitch, roll = np.degrees(gimbal_rad).T
    from_nose = _wrap_degrees(yaw - np.degrees(vehicle_rad[:, 0]))
    # The gimbal is controlled in the earth's frame, so there is no desired yaw relative to the body.
    return encode_messages(
        "MNT", TimeUS=time_us, DRoll=roll, Roll=roll, DPitch=pitch, Pitch=pitch, DYawB=np.nan, YawB=from_nose,
        DYawE=_wrap_degrees(yaw), YawE=_wrap_degrees(yaw), Dist=np.nan,
    )  # fmt: skip


def _latest(sampled_us: AnyArray, at_us: AnyArray) -> AnyArray:
    return np.clip(np.searchsorted(sampled_us, at_us, "right") - 1, 0, None)


def _camera(name: str, recording: SimulatedLog, time_us: AnyArray, written_us: AnyArray, fixes: AnyArray) -> AnyArray:
    place, turned = (_latest(_microseconds(t), written_us) for t in (recording.position_s, recording.attitude_s))
    fix = fixes[_latest(fixes["TimeUS"], written_us)]
    yaw, pitch, roll = np.degrees(recording.vehicle_rad[turned]).T
    return encode_messages(
        name, TimeUS=time_us, Img=np.arange(1, len(written_us) + 1), GPSTime=fix["GMS"],
        GPSWeek=fix["GWk"], Lat=recording.latitude_deg[place], Lng=recording.longitude_deg[place],
        Alt=recording.amsl_m[place], RelAlt=recording.above_home_m[place], GPSAlt=fix["Alt"] * 0.01, R=roll, P=pitch,
        Y=yaw % 360.0,
    )  # fmt: skip


def _wrap_degrees(degrees: Floats) -> Floats:
    return (degrees + 180.0) % 360.0 - 180.0
