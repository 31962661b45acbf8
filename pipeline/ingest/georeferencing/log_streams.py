"""The best streams of one log, and the relation of its clock to UTC."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import TypeVar

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats
from epitransfer.pipeline.core.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    ned_from_frd,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import LARGEST_DRIFT
from epitransfer.pipeline.ingest.georeferencing.position_sources import ChosenPositions, Preference, choose_positions
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import (
    EARTH_FRAMES,
    FRD_FROM_FLU,
    SensorPlacement,
    place_sensor,
)
from epitransfer.pipeline.ingest.georeferencing.stream_choice import PoseRoles, PoseStream, StreamChoice
from epitransfer.pipeline.ingest.settings import MountConfig
from epitransfer.pipeline.inputs.readers.flight_log import (
    EARLIEST_SHARE,
    NS_PER_S,
    UNIX_EPOCH,
    AttitudeStream,
    ExposureStream,
    FlightLog,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
    nearest_index,
    segment_numbers,
)
from epitransfer.pipeline.inputs.readers.gps_time import LEAP_SECONDS_VALID_UNTIL, ZONE_STEP_S
from epitransfer.pipeline.inputs.readers.stream_identity import StreamSubject

# Shortest span over which drift can be separated from noise.
_FIT_DRIFT_SPAN_S = 120.0
_DRIFT_ANCHORS = 10
# Anchors further from the median than this many deviations are outliers, such as times before the first GNSS fix.
_OUTLIER_MADS = 6.0
_LEAST_TOLERANCE_S = 0.02
# Of the delay that even the earliest of late anchors have.
_LATE_SIGMA_S = 0.1
_ANCHOR_SIGMA_S = 0.001


@dataclass(frozen=True, slots=True)
class ClockFit:
    """Converts times of one clock to another."""

    offset_ns: int  # other clock minus this one, at `at_ns`
    drift: float = 0.0  # growth of the offset, s/s
    at_ns: int = 0  # time on this clock at which the offset holds
    sigma_s: float = 0.0  # one sigma of the offset
    residual_s: float | None = None  # root mean square of the anchors' residuals; None without anchors
    anchors: int = 0
    outliers: int = 0

    def apply(self, time_ns: Nanoseconds) -> Nanoseconds:
        """Converts (n,) times of this clock to the other one."""
        time_ns = np.asarray(time_ns, np.int64)
        slow = np.rint(self.drift * (time_ns - self.at_ns).astype(np.float64)).astype(np.int64)
        return time_ns + np.int64(self.offset_ns) + slow


def fit_clock(own_ns: Nanoseconds, other_ns: Nanoseconds, *, late: bool = False, drift: float = 0.0) -> ClockFit | None:
    """Fits a clock to another from (k,) common instants, None without any; see `TimeBase` for the keywords."""
    if not len(own_ns):
        return None
    own_ns, other_ns = np.asarray(own_ns, np.int64), np.asarray(other_ns, np.int64)
    difference_ns = other_ns - own_ns
    middle = int(np.median(difference_ns))
    at_ns = int(own_ns[len(own_ns) // 2])
    time_s = (own_ns - at_ns).astype(np.float64) / 1e9
    rest_s = (difference_ns - middle).astype(np.float64) / 1e9 - drift * time_s
    off_s = np.abs(rest_s - np.median(rest_s))
    tolerance_s = max(_OUTLIER_MADS * SIGMA_PER_MAD * float(np.median(off_s)), _LEAST_TOLERANCE_S)
    good = off_s <= tolerance_s + LARGEST_DRIFT * float(np.ptp(time_s))
    slope = _slope(time_s[good], rest_s[good])
    flat = rest_s - slope * time_s
    level = float(np.quantile(flat[good], EARLIEST_SHARE)) if late else float(np.median(flat[good]))
    residual_s = float(np.sqrt(np.mean((flat[good] - level) ** 2)))
    count = int(np.count_nonzero(good))
    # A clock with a gross drift has no steady rate, so its residuals do not average out.
    own_sigma_s = max(residual_s / np.sqrt(1 if drift else count), _ANCHOR_SIGMA_S)
    return ClockFit(
        middle + round(level * 1e9),
        slope + drift,
        at_ns,
        float(np.hypot(own_sigma_s, _LATE_SIGMA_S)) if late else float(own_sigma_s),
        residual_s,
        count,
        len(own_ns) - count,
    )


def _slope(time_s: Floats, rest_s: Floats) -> float:
    """Least-squares slope, or 0 if the anchors cannot show it."""
    if len(time_s) < _DRIFT_ANCHORS or np.ptp(time_s) < _FIT_DRIFT_SPAN_S:
        return 0.0
    centred = time_s - time_s.mean()
    slope = float(centred @ (rest_s - rest_s.mean()) / (centred @ centred))
    sigma = float(np.std(rest_s - slope * centred)) / float(np.sqrt(centred @ centred))
    # Slopes within their own error, or larger than any quartz drift, do not count.
    return slope if 3.0 * sigma < abs(slope) <= LARGEST_DRIFT else 0.0


_ALIKE = 0.8
_TOGETHER_NS = 200_000_000

# From a frame with y up (Motive's default) to one with z up: a quarter turn about x.
_Z_UP_FROM_Y_UP: Floats = np.array([[1.0, 0.0, 0.0], [0.0, 0.0, -1.0], [0.0, 1.0, 0.0]])

Stream = TypeVar("Stream", PositionStream, AttitudeStream, LocalPoseStream)


@dataclass(frozen=True, slots=True)
class Mount:
    """How a sensor is mounted on the vehicle, as stated by the user."""

    # yaw, pitch, roll of the optical axis in the body's axes (yaw 0 forward, pitch -90 deg down); None if not stated
    angles_rad: tuple[float, float, float] | None = None
    # (3,) from the logged position (antenna or body) to the sensor: forward, right, down
    lever_arm_m: tuple[float, float, float] = (0.0, 0.0, 0.0)

    @classmethod
    def of(cls, stated: MountConfig) -> Mount:
        """A missing angle is 0 if another angle is given."""
        angles_deg = (stated.yaw_deg, stated.pitch_deg, stated.roll_deg)
        if all(angle is None for angle in angles_deg):
            return cls(None, stated.lever_arm_m)
        yaw, pitch, roll = (float(np.radians(angle or 0.0)) for angle in angles_deg)
        return cls((yaw, pitch, roll), stated.lever_arm_m)

    @property
    def body_from_sensor(self) -> Floats | None:
        """(3, 3), both FRD; None without angles."""
        return None if self.angles_rad is None else ned_from_frd(*self.angles_rad)


@dataclass(frozen=True, slots=True)
class CameraOffsets:
    """The delay of a bag's own images, and the sigmas of what is unknown of their camera on a tracked body."""

    delay_s: float = 0.0  # added to their stamps
    delay_sigma_s: float = 0.0
    lever_sigma_m: float = 0.0  # on each axis
    boresight_sigma_rad: float = 0.0

    @property
    def delay_ns(self) -> int:
        """The same delay."""
        return round(1e9 * self.delay_s)

    @property
    def is_uncertain(self) -> bool:
        """Whether the adjustment has anything to estimate."""
        return bool(self.delay_sigma_s or self.lever_sigma_m or self.boresight_sigma_rad)


@dataclass(frozen=True, slots=True)
class LogStreams:
    """A log with its best stream of each kind, and the camera's mount. It has global or local positions, never both."""

    log: FlightLog
    clock: ClockFit | None  # from the log's clock to UTC; None if unknown
    positions: PositionStream | None  # positions on earth; see `position_sources`
    vehicle: AttitudeStream | None
    gimbal: AttitudeStream | None
    local: LocalPoseStream | None
    events: tuple[ExposureStream, ...]  # camera events: feedback before triggers, long streams first
    body_from_camera: Floats | None  # (3, 3), both FRD, from the user or the log's fixed transforms
    lever_arm_m: Floats  # (3,) from the logged position to the camera, body FRD
    mount_stated: bool  # whether the user states the angles of the camera; they replace the gimbal
    up_from_local: Floats  # (3, 3) turns the axes of `local` so that z points up
    moving_arm: SensorPlacement | None = None  # replaces `lever_arm_m` where joints move the camera
    chosen: ChosenPositions | None = None  # where `positions` come from, in the log of an autopilot
    offsets: CameraOffsets = CameraOffsets()
    choices: Sequence[StreamChoice[PoseStream]] = ()  # of the streams that place the camera

    def with_zone(self, offset_s: float) -> LogStreams:
        """The same in UTC, if the log has a local time that needs about this offset."""
        if self.clock is None or not self.log.time_base.is_local:
            return self
        zone_s = round(offset_s / ZONE_STEP_S) * ZONE_STEP_S
        clock = replace(self.clock, offset_ns=self.clock.offset_ns + zone_s * NS_PER_S)
        return replace(self, clock=clock, log=replace(self.log, time_base=replace(self.log.time_base, is_local=False)))

    def with_y_up(self) -> LogStreams:
        """The same streams if y points up in the local frame."""
        return replace(self, up_from_local=_Z_UP_FROM_Y_UP)

    @property
    def track(self) -> PositionStream | LocalPoseStream | None:
        """The stream with the positions, on earth or in a local frame."""
        return self.positions if self.local is None else self.local

    def utc_from_log(self, log_ns: Nanoseconds) -> Nanoseconds:
        """Converts times to UTC; unchanged if the log's clock has no relation to UTC."""
        return self.clock.apply(log_ns) if self.clock is not None else np.asarray(log_ns, np.int64)

    def log_from_utc(self, utc_ns: Nanoseconds) -> Nanoseconds:
        """Converts UTC to the log's clock; unchanged if the log's clock has no relation to UTC."""
        if self.clock is None:
            return utc_ns
        guess = utc_ns - self.clock.offset_ns
        return guess - np.rint((self.clock.apply(guess) - utc_ns) / (1.0 + self.clock.drift)).astype(np.int64)

    def utc_datetime(self, log_ns: int) -> datetime | None:
        """The UTC of one instant; None if the log's clock has no relation to UTC."""
        if self.clock is None or self.log.time_base.is_local:
            return None
        return UNIX_EPOCH + timedelta(microseconds=int(self.utc_from_log(np.array([log_ns], np.int64))[0]) / 1000)

    def local_sigma_m(self, row: int = 0, at_ns: int | None = None) -> tuple[float, ...] | None:
        """Stated sigmas east, north, up of a local pose, by row or nearest time; NaN where there is none."""
        if self.local is None:
            return None
        if at_ns is not None:
            row = int(nearest_index(self.local.time_ns, np.array([at_ns]))[0])
        level, up = float(self.local.sigma_horizontal_m[row]), float(self.local.sigma_vertical_m[row])
        # With y up, the columns may mean either the axes or the directions.
        return (level, level, up) if self.up_from_local[2, 2] else (float(np.fmax(level, up)),) * 3

    @property
    def has_image_names(self) -> bool:
        """Whether its poses belong to named images, not to times."""
        return self.track is not None and any(self.track.image_names)


def select_streams(
    log: FlightLog,
    camera_frame: str | None = None,
    pose_topic: str | None = None,
    mount: Mount = Mount(),
    *,
    y_up: bool = False,
    position_source: Preference = "auto",
) -> LogStreams:
    """Selects the best streams of a log; by default for the log's own camera.

    The log's transforms replace what is missing in the mount. `y_up`: y points up in the local frame, not z.
    """
    frames = [camera_frame, *(stream.frame for stream in log.images), *(stream.frame for stream in log.cameras)]
    frame = next(filter(None, frames), "")
    roles = PoseRoles(log, frame, split_topics(pose_topic))
    positions, vehicle, local, choices = _choose_track(roles)
    gimbal = _best(roles.choose_gimbal())
    chosen = None
    receivers = [stream for stream in roles.select_named(log.positions) if stream.receiver]
    if positions and receivers and (positions.fused or positions.receiver):
        chosen = choose_positions(positions if positions.fused else None, receivers, vehicle, position_source)
        positions = chosen.stream
    placement = place_sensor(log, frame, local or vehicle, positions)
    body_from_camera, lever, moving_arm = None, np.zeros(3), None
    if fixed := _fixed_pose(placement):
        body_from_camera, lever = fixed[0] @ FRD_FROM_RDF.T, fixed[1]
    elif placement and (local or vehicle) and (joints := _gimbal_from_joints(placement)):
        gimbal, lever = gimbal or joints[0], joints[1]
        moving_arm = None if mount.angles_rad or any(mount.lever_arm_m) else placement
    stated, base = mount.body_from_sensor, log.time_base
    # The UTC in a fix is that of its measurement.
    age_ns = round(1e9 * chosen.clock_delay_s) if chosen and base.late else 0
    clock = fit_clock(base.anchor_log_ns - age_ns, base.anchor_utc_ns, late=base.late, drift=base.drift)
    return LogStreams(
        log,
        ClockFit(0, sigma_s=0.001) if base.epoch == "utc" else clock,
        positions,
        vehicle,
        gimbal,
        local,
        tuple(sorted(log.exposures, key=lambda e: (not e.feedback, -len(e.time_ns), e.stream))),
        body_from_camera if stated is None else stated,
        np.array(mount.lever_arm_m) if any(mount.lever_arm_m) else lever,
        stated is not None,
        _Z_UP_FROM_Y_UP if y_up else np.eye(3),
        moving_arm,
        chosen,
        choices=choices,
    )


def split_topics(setting: str | None) -> list[str]:
    """The topics in ingest.pose_topic."""
    return [] if setting is None else [name.strip() for name in setting.split(",")]


def _best(choice: StreamChoice[Stream] | None) -> Stream | None:
    return choice.best if choice else None


def _choose_track(
    roles: PoseRoles,
) -> tuple[PositionStream | None, AttitudeStream | None, LocalPoseStream | None, list[StreamChoice[PoseStream]]]:
    """Positions, attitudes and local poses, and the choices that place the camera.

    Positions on earth come before local poses, unless the user names these.
    """
    poses = roles.log.poses
    on_earth = None if any(map(roles.is_named, poses)) else roles.choose_positions()
    if on_earth is None:
        local = roles.choose_local_poses(poses)
        return None, _best(roles.choose_vehicle()), _best(local), [local] if local else []
    # Poses that know where north is give attitudes too.
    northed = roles.choose_local_poses([stream for stream in poses if stream.parent.lower() in EARTH_FRAMES])
    of_poses = None
    if northed and northed.best.subject == "body" and northed.best.identity.subject is not StreamSubject.SETPOINT:
        of_poses = _as_attitudes(northed.best)
    vehicle = roles.choose_vehicle(of_poses)
    choices: list[StreamChoice[PoseStream] | None] = [on_earth, vehicle]
    if vehicle and vehicle.best is of_poses:
        choices.append(northed)
    return on_earth.best, _best(vehicle), None, [choice for choice in choices if choice]


def _as_attitudes(poses: LocalPoseStream) -> AttitudeStream:
    q_wxyz = quaternion_from_rotation(ENU_FROM_NED.T @ rotation_from_quaternion(poses.q_wxyz) @ FRD_FROM_FLU)
    return AttitudeStream(
        poses.stream, poses.time_ns, q_wxyz, "vehicle", "ned", poses.segment, child=poses.child, identity=poses.identity
    )


def clock_problem(log: FlightLog, clock: ClockFit | None) -> str:
    """Problems of a log's clock; empty if there are none."""
    problems = [log.time_base.problem] if log.time_base.problem else []
    if clock is None and not problems:
        problems.append("the log has only the time since boot, no UTC")
    if clock is not None and clock.outliers:
        problems.append(f"{clock.outliers} time anchors were outliers")
    if clock is not None and log.time_base.epoch == "boot" and len(log.time_base.anchor_utc_ns):
        last_s = float(np.median(log.time_base.anchor_utc_ns)) / 1e9
        if last_s > LEAP_SECONDS_VALID_UNTIL.timestamp():
            problems.append(f"leap seconds are only known until {LEAP_SECONDS_VALID_UNTIL:%Y-%m-%d}")
    return "; ".join(problems)


def select_gimbal(streams: LogStreams, events: ExposureStream | None) -> tuple[LogStreams, str]:
    """The streams with the gimbal of the camera that made these exposures; and a warning if that stays unknown."""
    used = streams.gimbal
    if used is None or streams.mount_stated:
        return streams, ""
    gimbals = {one.stream: one for one in streams.log.attitudes if one.subject == "gimbal" and len(one.time_ns)}
    if events is not None and events.gimbal in gimbals:
        others = (one for one in streams.events if one.gimbal != events.gimbal)
        if not any(_coincide(events, one) for one in others):
            return replace(streams, gimbal=gimbals[events.gimbal]), ""
    # The instances of one message, such as MNT[0] and MNT[1], are different devices.
    of_message = [gimbal for gimbal in gimbals.values() if gimbal.identity.topic == used.identity.topic]
    unused = [gimbal.stream for gimbal in of_message if gimbal.identity.instance != used.identity.instance]
    if not unused:
        return streams, ""
    return streams, (
        f"{streams.log.name} has several gimbals, and does not say which one carried this camera. {used.stream} is "
        f"used, {', '.join(unused)} is not; where its angles do not fit, the photos correct them"
    )


def _coincide(events: ExposureStream, other: ExposureStream) -> bool:
    """Whether two cameras are triggered together, so that their times do not tell them apart."""
    return bool(np.mean(nearest_index(other.time_ns, events.time_ns, _TOGETHER_NS) >= 0) > _ALIKE)


def _fixed_pose(placement: SensorPlacement | None) -> tuple[Floats, Floats] | None:
    if placement is None or placement.moving:
        return None
    rotation, arm_m = placement.poses_at(np.zeros(1, np.int64))
    return rotation[0], arm_m[0]


def _gimbal_from_joints(placement: SensorPlacement) -> tuple[AttitudeStream, Floats] | None:
    """The attitudes of a camera that moves on the body, and its median lever arm; None if they are never known."""
    time_ns = np.unique(np.concatenate([joint.time_ns for joint in placement.moving]))
    rotation, arm_m = placement.poses_at(time_ns)
    known = np.isfinite(arm_m).all(axis=1)
    if not known.any():
        return None
    name = " + ".join(dict.fromkeys(joint.stream for joint in placement.moving))
    q_wxyz = quaternion_from_rotation(rotation[known] @ FRD_FROM_RDF.T)
    segment = segment_numbers(np.cumsum(~known)[known])
    return AttitudeStream(name, time_ns[known], q_wxyz, "gimbal", "body", segment), np.median(arm_m[known], axis=0)
