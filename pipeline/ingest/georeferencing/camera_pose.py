"""Poses of the camera or the LiDAR at any time of a log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Self

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    gimbal_angles,
    gimbal_error_axes,
    ned_from_frd,
    rotation_from_quaternion,
    vector_from_rotation,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, Mount
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import FRD_FROM_FLU, place_sensor
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    Frame,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
    SweepStream,
)
from epitransfer.pipeline.inputs.readers.interpolation import (
    HALF_SPEED_NS,
    Bracket,
    find_brackets,
    interpolate,
    rotations_at,
)
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoAttitude

# A larger angle between gimbal and stated mount is a contradiction; flexing and levelling stay below it.
LARGEST_MOUNT_ERROR_DEG = 5.0
# Half the time over which the angular rate is measured.
_HALF_NS = 50_000_000
_HEIGHTS, _SIGMAS = ("ellipsoidal_m", "amsl_m", "above_home_m"), ("sigma_horizontal_m", "sigma_vertical_m")
_FRD_FROM_AXES = {"flu": FRD_FROM_FLU, "frd": np.eye(3), "rdf": FRD_FROM_RDF}

PoseFunction = Callable[[Nanoseconds], tuple[Floats, Floats]]
"""From (n,) instants on the log's clock to rotations (n, 3, 3) and positions (n, 3) m; NaN where unknown."""


def interpolation_error(values: Floats, where: Bracket) -> Floats:
    """Estimates the error of linear interpolation from the change of slope, (k, d), not negative."""
    return _acceleration_error(lambda first, last: values[last] - values[first], where)


def rotation_interpolation_error(q_wxyz: Floats, where: Bracket) -> Floats:
    """Estimates the error of spherical interpolation, (k,) rad."""

    def turned(first: Ints, last: Ints) -> Floats:
        before, after = (rotation_from_quaternion(q_wxyz[index]) for index in (first, last))
        return vector_from_rotation(np.swapaxes(before, -1, -2) @ after)

    return np.linalg.norm(_acceleration_error(turned, where), axis=1)


def _acceleration_error(way: Callable[[Ints, Ints], Floats], where: Bracket) -> Floats:
    """Error of constant speed between samples, (k, d), from the speeds before, between and after."""

    def speeds(first: Ints, last: Ints) -> tuple[Floats, Floats, Bools]:
        step_s, known = where.step_s(first, last)
        moves = step_s > 0.0
        return way(first, last) / np.where(moves, step_s, 1.0)[:, None], step_s, known & moves

    middle, step_s, _ = speeds(where.left, where.right)
    out = np.zeros_like(middle)
    before, after = np.maximum(where.left - 1, 0), np.minimum(where.right + 1, len(where.stream.time_ns) - 1)
    for first, last in ((before, where.left), (where.right, after)):
        beside, apart_s, known = speeds(first, last)
        # Over a step h, a constant acceleration a causes an error of a w (1 - w) h^2 / 2.
        turned = np.abs(middle - beside) / np.maximum((step_s + apart_s) / 2.0, 1e-9)[:, None]
        missed = (0.5 * where.weight * (1.0 - where.weight) * step_s**2)[:, None] * turned
        out = np.fmax(out, np.where(known[:, None], missed, 0.0))
    return np.where(where.known[:, None], out, 0.0)


@dataclass(frozen=True, slots=True)
class LoggedTrack:
    """The logged positions in metres."""

    stream: PositionStream | LocalPoseStream
    frame: EnuFrame | None  # at the middle position; None in a local frame
    position_m: Floats  # (n, 3) in `frame`, or in the local frame with z up

    @classmethod
    def from_streams(cls, streams: LogStreams) -> Self:
        """Uses the height with the fewest gaps, interpolated over them, or zero without any height."""
        if streams.local is not None:
            return cls(streams.local, None, streams.local.position_m @ streams.up_from_local.T)
        positions = streams.positions
        if positions is None:
            raise ValueError("the log has no positions")
        height = max(
            (getattr(positions, name) for name in (*_HEIGHTS, "barometric_m")),
            key=lambda h: np.count_nonzero(np.isfinite(h)),
        )
        known, row = np.isfinite(height), np.arange(len(height))
        height = np.interp(row, row[known], height[known]) if known.any() else np.zeros(len(height))
        place = positions.latitude_deg, positions.longitude_deg, height
        middle = [float(values[len(height) // 2]) for values in place]
        frame = EnuFrame(middle[0], middle[1], middle[2])
        return cls(positions, frame, frame.enu_from_geodetic(*place))


@dataclass(frozen=True, slots=True)
class CameraPoses:
    """Camera poses at k instants, and their errors from timing and interpolation."""

    # (k, 3, 3) enu_from_cam (RDF) at the log's middle position, or world_from_cam in a local frame; NaN if unknown
    rotation: Floats
    centre_m: Floats  # (k, 3) camera centres, ENU at the log's middle position, or in the local frame with z up
    positions: PositionStream | None  # the camera's positions and heights; None in a local frame
    velocity_m_s: Floats  # (k, 3) east, north, up
    turn_rad_s: Floats  # (k, 3) rotation vector of the camera per second, ENU; 0 where unknown
    angular_rate_rad_s: Floats  # (k, 3) size of that rotation about the yaw, pitch and roll axes of `gimbal_error_axes`
    interpolation_error_m: Floats  # (k, 3)
    interpolation_error_rad: Floats  # (k,)
    outside: Bools  # (k,) whether the instant is before or after the whole stream
    reason: tuple[str, ...]  # k reasons why there is no pose; empty where there is one
    source: str
    notes: tuple[str, ...] = ()
    fixed_to_aircraft: bool = False  # see `PhotoAttitude`
    # Instants at which the samples are too far apart to give a speed; `velocity_m_s` is only an upper limit there
    without_speed: frozenset[int] = frozenset()


def camera_poses(streams: LogStreams, at_ns: Nanoseconds) -> CameraPoses:
    """The camera's poses at (k,) instants on the clock of a log with positions."""
    local = streams.local
    track = LoggedTrack.from_streams(streams)
    stream, where = track.stream, find_brackets(track.stream, at_ns)
    path = partial(_camera_at, streams, track)
    rotation, centre_m = path(at_ns)
    before, after = (path(at_ns + k * _HALF_NS)[0] for k in (-1, 1))
    before_m, after_m = (path(at_ns + k * HALF_SPEED_NS)[1] for k in (-1, 1))
    seconds = 2.0 * _HALF_NS / 1e9
    way_m = _over_both_sides(after_m - before_m, after_m - centre_m, centre_m - before_m)
    velocity = way_m / (2.0 * HALF_SPEED_NS / 1e9)
    turn = _over_both_sides(_turn(before, after), _turn(rotation, after), _turn(before, rotation))
    about = np.abs(np.einsum("kij,ki->kj", gimbal_error_axes(np.nan_to_num(rotation)), turn)) / seconds
    gimbal = _gimbal(streams)
    missed_rad = np.zeros(len(at_ns))
    for attitudes in (local, gimbal, None if local or _is_absolute(gimbal) else streams.vehicle):
        if attitudes is not None:
            missed = rotation_interpolation_error(attitudes.q_wxyz, find_brackets(attitudes, at_ns))
            missed_rad = np.hypot(missed_rad, missed)
    aimed_by = gimbal or (None if local else streams.vehicle)
    return CameraPoses(
        rotation,
        centre_m,
        _positions_at(track, at_ns, centre_m, where),
        _fill_unknown(velocity),
        np.nan_to_num(turn / seconds),
        _fill_unknown(about),
        interpolation_error(track.position_m, where),
        missed_rad,
        ~where.known & ((at_ns < stream.time_ns[0]) | (at_ns > stream.time_ns[-1])),
        _reasons(at_ns, where, rotation, centre_m, _missing_attitude(streams)),
        f"{streams.log.format_name}: {' + '.join(part.stream for part in (stream, aimed_by) if part)}",
        check_gimbal_against_mount(streams, at_ns),
        fixed_to_aircraft=track.frame is not None and gimbal is None and streams.log.fixed_wing,
        without_speed=frozenset(np.flatnonzero(np.isnan(velocity[:, 0])).tolist()),
    )


def find_aims(streams: LogStreams, at_ns: Nanoseconds) -> Floats:
    """(k, 3, 3) attitudes of the camera; or those of the body, if the camera's place on it is unknown."""
    track = LoggedTrack.from_streams(streams)
    return (_body_at if _missing_attitude(streams) else _camera_at)(streams, track, at_ns)[0]


def _positions_at(track: LoggedTrack, at_ns: Nanoseconds, centre_m: Floats, where: Bracket) -> PositionStream | None:
    """The positions and heights of the camera, with the logged sigmas; None in a local frame."""
    logged = track.stream
    if track.frame is None or not isinstance(logged, PositionStream):
        return None
    latitude_deg, longitude_deg, _ = track.frame.geodetic_from_enu(centre_m)
    lever_up_m = centre_m[:, 2] - interpolate(track.position_m, where)[:, 2]
    columns: Any = {name: interpolate(getattr(logged, name), where) for name in (*_HEIGHTS, *_SIGMAS)}
    if not any(np.isfinite(getattr(logged, name)).any() for name in _HEIGHTS):
        # Older subtitles have only a barometer. Its zero is unknown, like that of many heights "above sea level".
        columns["amsl_m"] = interpolate(logged.barometric_m, where)
    columns |= {name: columns[name] + lever_up_m for name in _HEIGHTS}
    return PositionStream(logged.stream, at_ns, latitude_deg, longitude_deg, **columns)


def _body_at(streams: LogStreams, track: LoggedTrack, at_ns: Nanoseconds) -> tuple[Floats, Floats]:
    """Attitude (k, 3, 3) of the body (FRD) in ENU or the local frame, and its position (k, 3) m."""
    position_m = interpolate(track.position_m, find_brackets(track.stream, at_ns))
    if streams.local is None:
        return ENU_FROM_NED @ rotations_at(streams.vehicle, at_ns), position_m
    axes = _FRD_FROM_AXES[streams.local.axes]
    return streams.up_from_local @ rotations_at(streams.local, at_ns) @ axes.T, position_m


def _camera_at(streams: LogStreams, track: LoggedTrack, at_ns: Nanoseconds) -> tuple[Floats, Floats]:
    """Attitude (k, 3, 3) of the camera (RDF), and its centre (k, 3) m."""
    body, centre_m = _body_at(streams, track, at_ns)
    if streams.local is not None and streams.local.subject == "camera":
        return body @ FRD_FROM_RDF, centre_m
    if streams.moving_arm is not None:
        centre_m = centre_m + np.einsum("kij,kj->ki", body, streams.moving_arm.poses_at(at_ns)[1])
    elif any(streams.lever_arm_m):
        # The direction of the lever arm needs the body's attitude; without it the centre is NaN.
        centre_m = centre_m + body @ streams.lever_arm_m
    if (gimbal := _gimbal(streams)) is not None:
        aimed = ENU_FROM_NED @ ned_from_gimbal(rotations_at(gimbal, at_ns), gimbal.frame, ENU_FROM_NED.T @ body)
    else:
        aimed = body @ (np.full((3, 3), np.nan) if streams.body_from_camera is None else streams.body_from_camera)
    return aimed @ FRD_FROM_RDF, centre_m


def _gimbal(streams: LogStreams) -> AttitudeStream | None:
    """The gimbal that aims the camera. The user's mount replaces it; in a local frame it must refer to the body."""
    if streams.mount_stated or streams.gimbal is None:
        return None
    return streams.gimbal if streams.local is None or streams.gimbal.frame == "body" else None


def _is_absolute(gimbal: AttitudeStream | None) -> bool:
    return gimbal is not None and gimbal.frame == "ned"


def ned_from_gimbal(gimbal: Floats, frame: Frame, ned_from_body: Floats) -> Floats:
    """The gimbal's attitude in NED, (k, 3, 3), from `frame`_from_gimbal; the frame "ned" does not need the vehicle.

    Source: MAVLink common messages, GIMBAL_DEVICE_ATTITUDE_STATUS (flags for yaw in vehicle or earth frame).
    """
    if frame == "ned":
        return gimbal
    if frame == "heading":
        yaw = gimbal_angles(ENU_FROM_NED @ ned_from_body @ FRD_FROM_RDF)[..., 0]
        ned_from_body = ned_from_frd(yaw, 0.0, 0.0)
    return ned_from_body @ gimbal


def photo_attitude(rotation: Floats, source: str, *, fixed_to_aircraft: bool = False) -> PhotoAttitude:
    """The attitude of a photo from its rotation (3, 3), enu_from_cam."""
    yaw, pitch, roll = np.degrees(gimbal_angles(rotation)).tolist()
    return PhotoAttitude(yaw, pitch, roll, source, fixed_to_aircraft=fixed_to_aircraft)


def _missing_attitude(streams: LogStreams) -> str:
    """Why no instant has an attitude; empty if the log and the mount give one."""
    name, fixed = streams.log.format_name, streams.body_from_camera is not None
    if streams.local is not None:
        if fixed or _gimbal(streams) or streams.local.subject == "camera":
            return ""
        return (
            f"{streams.local.stream} has the poses of the vehicle, and the camera mount on it is unknown: "
            "--set 'ingest.mount={pitch_deg=0}' (looking forward), or use a bag with /tf_static"
        )
    if (streams.vehicle is not None and (fixed or streams.gimbal)) or _is_absolute(_gimbal(streams)):
        return ""
    if fixed or streams.gimbal:
        return f"{name} has no vehicle attitude: add the log that has it to ingest.logs"
    if streams.vehicle is None:
        return f"{name} has no attitude: add a log that has it to ingest.logs, or use photos with tags"
    return (
        "the log has the vehicle's attitude but no gimbal, and the camera mount is unknown: "
        "--set 'ingest.mount={pitch_deg=-90}' (straight down), or another angle such as {pitch_deg=-20}"
    )


def check_gimbal_against_mount(streams: LogStreams, at_ns: Nanoseconds) -> tuple[str, ...]:
    """A warning if the logged gimbal contradicts the mount that replaces it."""
    if not streams.mount_stated or streams.body_from_camera is None or streams.gimbal is None or streams.local:
        return ()
    body = rotations_at(streams.vehicle, at_ns)
    gimbal = ned_from_gimbal(rotations_at(streams.gimbal, at_ns), streams.gimbal.frame, body)
    angles = np.degrees(np.linalg.norm(_turn(gimbal, body @ streams.body_from_camera), axis=1))
    angles = angles[np.isfinite(angles)]
    if not len(angles) or np.median(angles) <= LARGEST_MOUNT_ERROR_DEG:
        return ()
    warning = (
        f"the gimbal stream {streams.gimbal.stream} differs from ingest.mount by {np.median(angles):.1f} deg (median); "
        "ingest.mount is used (remove its angles to use the gimbal)"
    )
    return (warning,)


def _turn(before: Floats, after: Floats) -> Floats:
    """Rotation vectors from one attitude to the other, (k, 3); NaN where one is unknown."""
    return vector_from_rotation(after @ np.swapaxes(before, -1, -2))


def _over_both_sides(whole: Floats, after: Floats, before: Floats) -> Floats:
    """The change over both sides of each instant; next to an end, a gap or a reset, twice that of the known side."""
    for side in (after, before):
        whole = np.where(np.isfinite(whole), whole, 2.0 * side)
    return whole


def _fill_unknown(values: Floats) -> Floats:
    """Replaces unknown values by the largest known one of their column, or 0."""
    known = np.isfinite(values)
    most = np.max(np.abs(np.where(known, values, 0.0)), axis=0, initial=0.0)
    return np.where(known, values, most)


def _reasons(
    at_ns: Nanoseconds, where: Bracket, rotation: Floats, centre_m: Floats, no_attitude: str
) -> tuple[str, ...]:
    name, (first, last) = where.stream.stream, where.stream.time_ns[[0, -1]].tolist()
    gap_s = where.step_s(where.left, where.right)[0]
    out = []
    for k, instant in enumerate(at_ns.tolist()):
        if instant < first and not where.known[k]:
            out.append(f"taken {(first - instant) / 1e9:.1f} s before {name} begins")
        elif instant > last and not where.known[k]:
            out.append(f"taken {(instant - last) / 1e9:.1f} s after {name} ends")
        elif not where.known[k]:
            out.append(f"taken in a gap of {gap_s[k]:.1f} s, or at a reset, of {name}")
        elif no_attitude or not np.all(np.isfinite(rotation[k])):
            out.append(no_attitude or "taken in a gap of the attitude")
        elif not np.all(np.isfinite(centre_m[k])):
            out.append("the log has no vehicle attitude at this time, which ingest.mount.lever_arm_m needs")
        else:
            out.append("")
    return tuple(out)


def sensor_poses(
    streams: LogStreams, sweeps: SweepStream, mount: Mount | None, origin: EnuFrame | None
) -> PoseFunction:
    """The LiDAR's poses as a function of time: world_from_sensor.

    `mount` is the LiDAR (forward-left-up axes) on the body; None to read it from the log. `origin` is the run's ENU
    frame; None for a local frame.
    """
    on_body = _body_from_lidar(streams, sweeps, mount)
    if streams.local is None and (streams.positions is None or streams.vehicle is None or origin is None):
        raise MissingInformationError(
            "E-BAG-23", "the position or attitude of the LiDAR is unknown", where=streams.log.location,
            found="no positions or no vehicle attitude", expected="both in the same bag as the LiDAR scans",
            hint="only the stage score needs these scans: set score.lidar to LiDAR tiles, or run without [score]",
        )  # fmt: skip
    track = LoggedTrack.from_streams(streams)
    if track.frame is not None and origin is not None:
        track = replace(track, position_m=origin.enu_from_ecef(track.frame.ecef_from_enu(track.position_m)))

    def poses_at(at_ns: Nanoseconds) -> tuple[Floats, Floats]:
        body, centre_m = _body_at(streams, track, at_ns)
        rotation, arm_m = on_body(at_ns)
        return body @ rotation, centre_m + (body @ arm_m[..., None])[..., 0]

    return poses_at


def _body_from_lidar(streams: LogStreams, sweeps: SweepStream, mount: Mount | None) -> PoseFunction:
    """Rotation and position of the LiDAR (FLU) on the body (FRD)."""
    if mount is not None:
        stated = mount.body_from_sensor
        return lambda _: (FRD_FROM_FLU if stated is None else stated @ FRD_FROM_FLU, np.array(mount.lever_arm_m))
    found = place_sensor(streams.log, sweeps.frame, streams.local or streams.vehicle, streams.positions)
    if found is None:
        raise MissingInformationError(
            "E-BAG-22", "the position of the LiDAR on the vehicle is unknown", where=streams.log.location,
            found=f"LiDAR scans in the frame {sweeps.frame or '(not named)'}, and no transform to it",
            expected="a transform from the vehicle to the LiDAR (/tf_static) in the bag",
            hint="--set 'ingest.lidar_mount={lever_arm_m=[0.0,0.0,0.0]}'; replace the zeros with the metres "
            "forward, right and down to the LiDAR, from the logged position (antenna or body)",
        )  # fmt: skip
    return found.poses_at
