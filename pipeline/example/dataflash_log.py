"""Writes the simulated flight as an ArduPilot log (.BIN)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, gimbal_angles, ned_from_frd
from epitransfer.pipeline.example.autopilot import SimulatedAutopilot, equip_example
from epitransfer.pipeline.example.flight import SimulatedLog
from epitransfer.pipeline.inputs.readers.flight_log import FIX_3D, HeightSource
from epitransfer.pipeline.inputs.readers.gps_time import GPS_EPOCH, leap_seconds

FIRMWARE = "ArduCopter V4.6.2 (simulated)"
# Type, format characters and fields of each message, as in the firmware's LogStructure.h.
MESSAGES: Mapping[str, tuple[int, str, str]] = {
    "FMT": (128, "BBnNZ", "Type,Length,Name,Format,Columns"),
    "MSG": (129, "QZ", "TimeUS,Message"),
    "PARM": (130, "QNff", "TimeUS,Name,Value,Default"),
    "GPS": (131, "QBBIHBcLLeffffB", "TimeUS,I,Status,GMS,GWk,NSats,HDop,Lat,Lng,Alt,Spd,GCrs,VZ,Yaw,U"),
    "GPA": (132, "QBCCCCfBIHeHH", "TimeUS,I,VDop,HAcc,VAcc,SAcc,YAcc,VV,SMS,Delta,AEl,RTCMFU,RTCMFD"),
    "POS": (133, "QLLfff", "TimeUS,Lat,Lng,Alt,RelHomeAlt,RelOriginAlt"),
    "ATT": (134, "QffffffB", "TimeUS,DesRoll,Roll,DesPitch,Pitch,DesYaw,Yaw,AEKF"),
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
_RTK_FIXED = 6
# Delay from the arrival of a fix to its message, and from the exposure to its CAM message.
_LOGGED_AFTER_US, _FEEDBACK_US = 26_000, 8_000
_GPS_MS, _WEEK_MS = 200, 604_800_000
_SATELLITES, _HDOP = 17, 0.7
# ATT and MNT are logged at 10 Hz by default.
_ATTITUDE_INTERVAL_S = 0.1
# The firmware's delay of a u-blox receiver, if the parameter is 0.
_DEFAULT_DELAY_S = 0.12
_HEIGHT_SOURCES = {HeightSource.BAROMETER: 1, HeightSource.RANGE_FINDER: 2, HeightSource.RECEIVER: 3}
_FEEDBACK_PIN = 54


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


def encode_dataflash(recording: SimulatedLog, autopilot: SimulatedAutopilot | None = None) -> bytes:
    """Encodes the flight as a DataFlash log, with times in whole microseconds since boot; by default as the example's.

    As in the firmware, CAM has the time of the exposure but the latest position and attitude at the time of writing,
    and TRIG is the command before it. Without a hot shoe, CAM is the command. An extra MNT message comes with each.

    Source: ArduPilot, LogStructure.h of AP_Logger, AP_GPS, AP_AHRS, AP_Camera and AP_Mount; AP_Camera_Logging.cpp.
    """
    autopilot = autopilot or equip_example(recording)
    receivers = [_receiver(recording, autopilot, number) for number in range(len(autopilot.receivers))]
    filtered = resample_attitudes(autopilot.filtered(recording), _ATTITUDE_INTERVAL_S)
    position_us, attitude_us = (_microseconds(t) for t in (filtered.position_s, filtered.attitude_s))
    blocks = [(rows["TimeUS"], rows) for messages in receivers for rows in messages]
    blocks += [(position_us, _positions(filtered, position_us)), (attitude_us, _attitudes(filtered, attitude_us))]
    commanded_us, exposed_us = _microseconds(autopilot.commands_s(recording)), _microseconds(recording.trigger_s)
    events = [("CAM", commanded_us, commanded_us)]
    if autopilot.has_hot_shoe:
        events = [("TRIG", commanded_us, commanded_us), ("CAM", exposed_us, exposed_us + _FEEDBACK_US)]
    for name, time_us, written_us in events:
        blocks.append((written_us, _camera(name, filtered, time_us, written_us, receivers[autopilot.in_use][0])))
    if len(filtered.gimbal_rad):
        gimbal = _gimbal(attitude_us, filtered.vehicle_rad, filtered.gimbal_rad)
        blocks.append((attitude_us, gimbal))
        for _, time_us, written_us in events:
            with_photo = gimbal[_latest(attitude_us, written_us)]
            with_photo["TimeUS"] = time_us
            blocks.append((written_us, with_photo))
    began_us = int(min(times[0] for times, rows in blocks if len(rows)))
    parameters = list_parameters(autopilot) | {"MNT1_TYPE": float(len(filtered.gimbal_rad) > 0)}
    return b"".join([*_header_messages(began_us, parameters), *_sort_by_write_time(blocks)])


def list_parameters(autopilot: SimulatedAutopilot) -> dict[str, float]:
    """ArduPilot's parameters for the camera, the receivers and the source of height."""
    delay_ms = 0.0 if autopilot.assumed_delay_s == _DEFAULT_DELAY_S else 1e3 * autopilot.assumed_delay_s
    parameters = {
        "CAM1_TYPE": 1.0,
        "CAM1_FEEDBAK_PIN": _FEEDBACK_PIN if autopilot.has_hot_shoe else -1.0,
        "EK3_SRC1_POSZ": _HEIGHT_SOURCES[autopilot.height_source],
        "GPS_DRV_OPTIONS": 0.0,
    }
    for number, receiver in enumerate(autopilot.receivers, 1):
        parameters |= {f"GPS{number}_TYPE": 1.0, f"GPS{number}_DELAY_MS": delay_ms}
        parameters |= {f"GPS{number}_POS_{axis}": m for axis, m in zip("XYZ", receiver.antenna_m, strict=True)}
    return parameters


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


def _header_messages(time_us: int, parameters: Mapping[str, float]) -> list[bytes]:
    rows = []
    for name, (kind, letters, fields) in MESSAGES.items():
        length = 3 + sum(np.dtype(_FIELD_TYPES[letter][0]).itemsize for letter in letters)
        rows.append(encode_messages("FMT", Type=kind, Length=length, Name=name, Format=letters, Columns=fields))
    rows.append(encode_messages("MSG", TimeUS=time_us, Message=FIRMWARE))
    rows += [encode_messages("PARM", TimeUS=time_us, Name=n, Value=v, Default=0.0) for n, v in parameters.items()]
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


def _receiver(recording: SimulatedLog, autopilot: SimulatedAutopilot, number: int) -> tuple[AnyArray, AnyArray]:
    """The messages GPS and GPA. Only the time of week is that of the measurement."""
    receiver, arrived, which = autopilot.receivers[number], autopilot.fixes(recording, number), [*recording.gnss_rows]
    arrival_s = arrived.position_s[which]
    time_us = _microseconds(arrival_s) + _LOGGED_AFTER_US
    measured_ms = np.rint(arrived.utc_ns(arrival_s - receiver.delay_s) / 1e6).astype(np.int64)
    gps_ms = measured_ms + _gps_minus_unix_ms(arrived.boot_utc_ns)
    north, east, down = arrived.velocity_ned_m_s[which].T
    course = np.degrees(np.arctan2(east, north)) % 360.0
    fixes = encode_messages(
        "GPS", TimeUS=time_us, I=number, Status=_RTK_FIXED if receiver.is_rtk else FIX_3D, GMS=gps_ms % _WEEK_MS,
        GWk=gps_ms // _WEEK_MS, NSats=_SATELLITES, HDop=_HDOP, Lat=arrived.latitude_deg[which],
        Lng=arrived.longitude_deg[which], Alt=arrived.amsl_m[which], Spd=np.hypot(north, east), GCrs=course, VZ=down,
        U=number == autopilot.in_use,
    )  # fmt: skip
    accuracies = encode_messages(
        "GPA", TimeUS=time_us, I=number, VDop=1.1, HAcc=receiver.sigma_m[0], VAcc=receiver.sigma_m[1], SAcc=0.1, VV=1,
        SMS=np.rint(arrival_s * 1e3), Delta=_GPS_MS, AEl=arrived.ellipsoidal_m[which],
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
    """Servos report their angles to the airframe: the desired ones minus its lean. Source: AP_Mount_Servo.cpp."""
    body_from_gimbal = ned_from_frd(*vehicle_rad.T).swapaxes(1, 2) @ ned_from_frd(*gimbal_rad.T)
    pan_rad, *tilts_rad = gimbal_angles(ENU_FROM_NED @ body_from_gimbal @ FRD_FROM_RDF).T
    pitch, roll = np.degrees(tilts_rad)
    heading, body_pitch, body_roll = np.degrees(vehicle_rad).T
    cosine, sine = np.cos(pan_rad), np.sin(pan_rad)
    yaw = _wrap_degrees(heading + np.degrees(pan_rad))
    # The gimbal is controlled in the earth's frame, so there is no desired yaw relative to the body.
    return encode_messages(
        "MNT", TimeUS=time_us, DRoll=roll + cosine * body_roll + sine * body_pitch, Roll=roll,
        DPitch=pitch + cosine * body_pitch - sine * body_roll, Pitch=pitch, DYawB=np.nan,
        YawB=_wrap_degrees(np.degrees(pan_rad)), DYawE=yaw, YawE=yaw, Dist=np.nan,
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
