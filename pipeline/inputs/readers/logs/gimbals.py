"""What the gimbal attitudes of an autopilot mean, in any log format: found by comparison with those of the vehicle."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.core.geometry.rotations import (
    ned_from_frd,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from epitransfer.pipeline.inputs.readers.flight_log import (
    NS_PER_MS,
    AttitudeStream,
    Nanoseconds,
    is_unit_quaternion,
    normalize_quaternions,
    order_unique,
)
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, rotations_at, slerp
from epitransfer.pipeline.inputs.readers.logs.autopilots import Autopilot

_YAW_LOCK, _YAW_IN_VEHICLE_FRAME, _YAW_IN_EARTH_FRAME = 16, 32, 64


def yaw_frames(flags: AnyArray) -> tuple[Bools, Bools]:
    """Whether yaw is relative to north, (n,), or to the heading, (n,), by GIMBAL_DEVICE_FLAGS; neither if invalid."""
    whole = np.asarray(flags).astype(np.int64)
    in_vehicle, in_earth = (whole & _YAW_IN_VEHICLE_FRAME) != 0, (whole & _YAW_IN_EARTH_FRAME) != 0
    # Older devices set neither flag; then the yaw lock decides.
    from_north = np.where(in_vehicle | in_earth, in_earth, (whole & _YAW_LOCK) != 0)
    both = in_vehicle & in_earth
    return from_north & ~both, ~from_north & ~both


# A capture has the latest attitude of the vehicle, which the log need not have. It differs from the interpolated one
# by less than this angle, plus the turn of the vehicle within this time.
_SAME_RAD, _LATEST_NS = np.radians(1.0), 100 * NS_PER_MS
# A few captures that differ by this much show a gimbal, even if it was silent for most of the flight.
_FAR_RAD, _FEWEST_FAR = np.radians(15.0), 3
# No vehicle flies a survey with its nose this far down.
_STEEPEST_RAD = np.radians(35.0)


def gimbal_from_captures(
    label: str, time_ns: Nanoseconds, q_wxyz: AnyArray, attitudes: Sequence[AttitudeStream], losses: list[str]
) -> list[AttitudeStream]:
    """The gimbal in the (n, 4) attitudes of PX4's captures; none if `attitudes` has one, or the camera is fixed.

    PX4 does not log the gimbal by default. A capture has its attitude in NED, or that of the vehicle if no gimbal
    reported within the last second. If the log has no other attitudes, the result may be that of the vehicle.
    Source: PX4, logged_topics.cpp and CameraFeedback.cpp.
    """
    if any(stream.subject == "gimbal" for stream in attitudes):
        return []
    index = order_unique(time_ns, is_unit_quaternion(q_wxyz))
    time_ns, q_wxyz = time_ns[index], normalize_quaternions(q_wxyz[index])
    # Senders without an attitude fill in the null rotation.
    if not q_wxyz[:, 1:].any():
        return []
    if not attitudes:
        looks_down = np.median(rotation_from_quaternion(q_wxyz)[:, 2, 0]) > np.sin(_STEEPEST_RAD)
        return [AttitudeStream(label, time_ns, q_wxyz, "gimbal" if looks_down else "vehicle", "ned", at_exposures=True)]
    vehicle = attitudes[0]
    before, now, after = (find_brackets(vehicle, time_ns + k * _LATEST_NS) for k in (-1, 0, 1))
    turn_rad = _angle_rad(vehicle.q_wxyz[before.left], vehicle.q_wxyz[after.right])
    apart_rad = _angle_rad(q_wxyz, slerp(vehicle.q_wxyz, now)) - turn_rad
    differs, same, far = apart_rad > _SAME_RAD, apart_rad <= _SAME_RAD, apart_rad > _FAR_RAD
    if differs.sum() <= same.sum() and far.sum() < _FEWEST_FAR:
        return []
    # A gimbal that looks ahead has the attitude of the vehicle at times, by chance.
    silent = same & (2 * far.sum() > differs.sum())
    if silent.any():
        losses.append(f"{silent.sum()} of {len(silent)} {label} messages have no attitude of the gimbal")
    return [AttitudeStream(label, time_ns[~silent], q_wxyz[~silent], "gimbal", "ned", at_exposures=True)]


def _angle_rad(q_wxyz: Floats, other_wxyz: Floats) -> Floats:
    return np.asarray(2.0 * np.arccos(np.minimum(np.abs(np.sum(q_wxyz * other_wxyz, axis=1)), 1.0)))


def correct_gimbals(
    attitudes: Sequence[AttitudeStream], autopilot: Autopilot, losses: list[str]
) -> tuple[AttitudeStream, ...]:
    """Moves gimbals that report the angles of their servos, not those to the horizon, into the frame "body"."""
    vehicle = next((stream for stream in attitudes if stream.subject == "vehicle"), None)
    on_px4_outputs = autopilot.parameter("MNT_MODE_OUT") == 0 and autopilot.parameter("MNT_MODE_IN") not in {None, -1}
    if on_px4_outputs and any(stream.subject == "gimbal" and stream.frame == "ned" for stream in attitudes):
        # Source: PX4, src/modules/gimbal/output_rc.cpp.
        losses.append("the gimbal's yaw may be wrong: with MNT_MODE_OUT = 0, PX4 logs servo commands as its attitude")
    return tuple(
        _correct_servo(stream, vehicle) if vehicle and stream.subject == "gimbal" else stream for stream in attitudes
    )


# Samples are compared over steps of about this time, if the tilt of the vehicle changes by at least this angle.
_STEP_NS, _TILT_RAD = 500 * NS_PER_MS, 0.005
_FEWEST_STEPS, _MOST_STEPS = 10, 20_000
# Another reading of the angles must shrink most steps of the camera to this share.
_STEADIER = 0.7


def _correct_servo(gimbal: AttitudeStream, vehicle: AttitudeStream) -> AttitudeStream:
    """Takes the reading of the angles under which the camera stays steady while the vehicle tilts.

    No message says that its angles are those of servos. ArduPilot sent these until October 2023 (pull request 25313).
    """
    rows = np.unique(gimbal.time_ns // _STEP_NS, return_index=True)[1][:_MOST_STEPS]
    logged, body = _without_heading(gimbal, vehicle, rows)
    tilting = _tilt_steps_rad(body) > _TILT_RAD
    if np.count_nonzero(tilting) < _FEWEST_STEPS:
        return gimbal
    steps_rad = [_tilt_steps_rad(reading(logged, body))[tilting] for reading in _SERVO_READINGS]
    best = int(np.argmin(np.sum(steps_rad, axis=1)))
    if np.mean(steps_rad[best] < _STEADIER * _tilt_steps_rad(logged)[tilting]) <= 0.5:
        return gimbal
    known = find_brackets(vehicle, gimbal.time_ns).known
    logged, body = _without_heading(gimbal, vehicle, known)
    q_wxyz = quaternion_from_rotation(np.swapaxes(body, 1, 2) @ _SERVO_READINGS[best](logged, body))
    return replace(gimbal, time_ns=gimbal.time_ns[known], q_wxyz=q_wxyz, frame="body", segment=gimbal.segment[known])


def _without_heading(gimbal: AttitudeStream, vehicle: AttitudeStream, rows: AnyArray) -> tuple[Floats, Floats]:
    """Attitudes (k, 3, 3) of gimbal and vehicle in the frame "heading", at some samples of the gimbal."""
    logged, body = rotation_from_quaternion(gimbal.q_wxyz[rows]), rotations_at(vehicle, gimbal.time_ns[rows])
    heading_from_ned = ned_from_frd(-np.arctan2(body[:, 1, 0], body[:, 0, 0]), 0.0, 0.0)
    return heading_from_ned @ logged if gimbal.frame == "ned" else logged, heading_from_ned @ body


def _tilt_steps_rad(level_from_frd: Floats) -> Floats:
    """How far the vertical moves in a frame between samples, (k - 1,); turns about the vertical do not count."""
    return np.asarray(np.linalg.norm(np.diff(level_from_frd[:, 2], axis=0), axis=1))


def _euler_rad(rotation: Floats) -> tuple[Floats, Floats, Floats]:
    """Yaw, pitch and roll; the pitch of a servo passes -90 deg, but its roll does not."""
    side = np.where(rotation[:, 2, 2] < 0.0, -1.0, 1.0)
    cosine = np.hypot(rotation[:, 2, 1], rotation[:, 2, 2])
    roll = np.where(cosine > 1e-5, np.arctan2(side * rotation[:, 2, 1], side * rotation[:, 2, 2]), 0.0)
    right = (rotation @ ned_from_frd(0.0, 0.0, -roll))[:, :, 1]
    return np.arctan2(-right[:, 0], right[:, 1]), np.arctan2(-rotation[:, 2, 0], side * cosine), roll


def _add_lean(servos: Floats, body: Floats, *, pans: bool) -> Floats:
    """Adds roll and pitch of the vehicle, which the firmware subtracted. Source: ArduPilot, AP_Mount_Servo.cpp."""
    (yaw, pitch, roll), (_, body_pitch, body_roll) = _euler_rad(servos), _euler_rad(body)
    cosine, sine = np.cos(yaw * pans), np.sin(yaw * pans)
    return ned_from_frd(
        yaw, pitch + cosine * body_pitch - sine * body_roll, roll + cosine * body_roll + sine * body_pitch
    )


# From the logged rotation and that of the vehicle to the attitude of the camera, all without the heading.
_SERVO_READINGS: tuple[Callable[[Floats, Floats], Floats], ...] = (
    lambda servos, body: body @ servos,
    lambda servos, body: _add_lean(servos, body, pans=True),
    lambda servos, body: _add_lean(servos, body, pans=False),
)
