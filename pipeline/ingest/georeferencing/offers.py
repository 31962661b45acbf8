"""What each source knows of a photo: its time, its position, its attitude. `pose_choice` chooses among these offers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

import numpy as np

from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, rotation_from_quaternion
from epitransfer.pipeline.ingest.georeferencing.camera_clock import ClockMatch
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses, photo_attitude
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.flight_log import FEEDBACK_SIGMA_S, UNIX_EPOCH, PositionStream, Subject
from epitransfer.pipeline.inputs.readers.interpolation import rotations_at
from epitransfer.pipeline.inputs.readers.photos.dji_tags import (
    PhotoAttitude,
    PhotoPosition,
    PositionAccuracy,
    PositionTrust,
)
from epitransfer.pipeline.inputs.readers.photos.mrk import ExposureMark
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

_NO_ATTITUDE = (
    "has its position, but neither it nor the photo has the attitude of the camera: add the columns yaw_deg, "
    "pitch_deg, roll_deg (conventions: docs/conventions.md), or use original photos with their tags"
)
# Ranks the time in a list above the date of a file, and below an exposure that a log or a mark has recorded.
_LISTED_TIME_SIGMA_S = 1.0
HEIGHTS = ("absolute_m", "relative_m", "ellipsoidal_m")
Vector = tuple[float, float, float]


@dataclass(frozen=True, slots=True)
class Place:
    """A position with its heights, their datum and the sigmas of its receiver; `PhotoRecord` explains the fields."""

    position: PhotoPosition | None = None
    position_accuracy: PositionAccuracy = field(default_factory=PositionAccuracy)
    absolute_m: float | None = None
    relative_m: float | None = None
    ellipsoidal_m: float | None = None
    absolute_datum: str = ""
    absolute_by_gnss: bool = False
    local_m: Vector | None = None
    local_sigma_m: tuple[float, ...] | None = None


@dataclass(frozen=True, slots=True)
class TimingSigmas:
    """What an uncertain time and the interpolation add to the three sigmas of a position, m, or an attitude, deg."""

    own: Floats = field(default_factory=lambda: np.zeros(3))  # Differs from photo to photo
    shared: Floats = field(default_factory=lambda: np.zeros(3))


@dataclass(frozen=True, slots=True)
class Offer:
    """What one source knows of one photo."""

    source: str  # For the user; empty if it only says why no log has the photo
    log: LogStreams | None = None
    problem: str = ""  # Why it has no whole pose

    time: datetime | None = None  # UTC
    time_source: str = ""
    time_sigma_s: float = np.inf

    place: Place | None = None
    subject: Subject = "camera"  # Whose place it is
    place_timing: TimingSigmas | None = None  # None if the place belongs to the photo, not to a time
    delay_sigmas_s: tuple[float, ...] = ()  # Between exposure and place, shared and own; empty if unknown
    velocity_m_s: Vector | None = None
    lever_arm_m: tuple[float, ...] = ()  # From the antenna to the camera, ENU, if it was measured in flight
    lever_sigma_m: float = 0.0  # On each axis, once the place is carried to the camera
    lever_doubt: str = ""  # What is unknown of the way to the camera, and what to do

    attitude: PhotoAttitude | None = None
    attitude_sigmas_deg: Vector | None = None  # If stated
    attitude_timing: TimingSigmas | None = None
    turn_deg_s: Vector | None = None
    enu_from_body: Floats | None = None

    @property
    def is_processed(self) -> bool:
        """Whether it comes from a list or a solution, which was made after the flight."""
        return bool(self.log and self.log.positions and self.log.positions.subject != "body")


def offer_tags(photo: PhotoRecord) -> Offer:
    """What the file itself says."""
    place = Place(**{name: getattr(photo, name) for name in Place.__slots__})
    return Offer(
        "corrected EXIF" if photo.trust is PositionTrust.CORRECTED_EXIF else "the tags",
        problem=photo.pose_problem,
        time=photo.time,
        time_source=photo.time_source,
        place=place if photo.position or photo.local_m else None,
        velocity_m_s=photo.velocity_m_s,
        attitude=photo.attitude,
        attitude_sigmas_deg=photo.attitude_sigmas_deg,
        turn_deg_s=photo.turn_deg_s,
    )


def offer_mark(photo: PhotoRecord, mark: ExposureMark) -> Offer:
    """What DJI's exposure mark says. Its position is that of the camera, and is zero without a fix."""
    position = PhotoPosition(mark.latitude_deg, mark.longitude_deg, "mrk position", trust=PositionTrust.MARK)
    fix = PositionAccuracy(mark.quality, mark.sigma_east_m, mark.sigma_north_m, mark.sigma_up_m)
    place = Place(position, fix, mark.height_m, photo.relative_m, None, ELLIPSOIDAL, photo.absolute_by_gnss)
    return Offer(
        "the .MRK file",
        time=mark.time,
        time_source="mrk",
        time_sigma_s=0.0,
        place=place if mark.latitude_deg or mark.longitude_deg else None,
        lever_arm_m=mark.lever_arm_m,
    )


def offer_row(streams: LogStreams, row: int) -> Offer:
    """What a list says in the row that names a photo."""
    source = f"{streams.log.format_name}: {streams.track and streams.track.stream}"
    rotation, place = np.full((3, 3), np.nan), None
    if streams.local is not None:
        rotation = streams.up_from_local @ rotation_from_quaternion(streams.local.q_wxyz[row])
        centre_m = streams.up_from_local @ streams.local.position_m[row]
        if np.isfinite(rotation).all():
            place = Place(local_m=tuple(centre_m.tolist()), local_sigma_m=streams.local_sigma_m(row))
    elif streams.positions is not None:
        place = _read_place(streams, source, streams.positions, row)
        if streams.gimbal is not None:
            rotation = ENU_FROM_NED @ rotation_from_quaternion(streams.gimbal.q_wxyz[row]) @ FRD_FROM_RDF
    attitude = photo_attitude(rotation, source) if np.isfinite(rotation).all() else None
    problem = "" if attitude else f"{streams.log.name} {_NO_ATTITUDE}"
    return Offer(streams.log.name, streams, problem, time_source="log name", place=place, attitude=attitude)


def offer_rows(
    streams: LogStreams, rows: Mapping[str, int], photos: Mapping[str, PhotoRecord], clock_offset_s: float
) -> dict[str, Offer]:
    """What a list says of the photos that it names, with their times; all by the location of the photo."""
    offers = {name: offer_row(streams, row) for name, row in rows.items()}
    dates = {name: date + timedelta(seconds=clock_offset_s) for name in rows if (date := photos[name].time)}
    for name, time in _read_listed_times(streams, rows, dates).items():
        source = offers[name].time_source
        if streams.log.time_base.epoch != "utc" and name in dates:
            source += f", {photos[name].time_source}"
        offers[name] = replace(offers[name], time=time, time_source=source, time_sigma_s=_LISTED_TIME_SIGMA_S)
    return offers


def _read_listed_times(
    streams: LogStreams, rows: Mapping[str, int], dates: Mapping[str, datetime]
) -> dict[str, datetime]:
    """Times that count from an unknown start take it from the dates of the files; without these, they are unknown."""
    if streams.track is None:
        return {}
    time_ns = streams.track.time_ns
    elapsed = {name: timedelta(microseconds=int(time_ns[row]) / 1000) for name, row in rows.items()}
    if len(set(elapsed.values())) <= max(1, len(elapsed) // 2):
        # The list has no times, or they are rounded too much to order the photos.
        return {}
    starts = [UNIX_EPOCH]
    if streams.log.time_base.epoch != "utc":
        starts = sorted(date - elapsed[name] for name, date in dates.items())
    if not starts:
        return {}
    median_start = starts[len(starts) // 2]
    return {name: median_start + elapsed[name] for name in rows}


def offer_track(streams: LogStreams, match: ClockMatch, time_source: str) -> Iterator[Offer | None]:
    """What a log says at the time of each photo; None for one outside of it."""
    logged = streams.positions
    # Joints and poses in a local frame lead to the camera already.
    is_carried = logged is None or streams.moving_arm is not None
    poses = camera_poses(streams if is_carried else replace(streams, lever_arm_m=np.zeros(3)), match.log_ns)
    enu_from_body = ENU_FROM_NED @ rotations_at(streams.vehicle, match.log_ns)

    own_s = np.minimum(match.own_s, match.sigma_s)
    offset_s = np.sqrt(match.sigma_s**2 - own_s**2)
    shared_s = np.hypot(offset_s, match.lag_sigma_s)
    unknown = streams.offsets
    of_local_s = unknown.delay_sigma_s if unknown.is_uncertain else np.nan
    delay_s = np.hypot(shared_s, logged.delay_sigma_s if logged else of_local_s)
    own_m = np.hypot(poses.velocity_m_s * own_s[:, None], poses.interpolation_error_m)
    shared_m = np.abs(poses.velocity_m_s) * np.hypot(np.fmax(delay_s, shared_s), match.hidden_s)[:, None]
    rate_deg_s = np.degrees(poses.angular_rate_rad_s)
    # The vehicle sways, so a late shutter turns each photo another way.
    swayed_deg = rate_deg_s * np.hypot(own_s, match.lag_sigma_s)[:, None]
    own_deg = np.hypot(swayed_deg, np.degrees(poses.interpolation_error_rad)[:, None])
    shared_deg = np.hypot(rate_deg_s * offset_s[:, None], np.degrees(unknown.boresight_sigma_rad))
    of_clock_s = streams.clock.sigma_s if streams.clock and not streams.log.time_base.is_local else np.inf
    utc_sigma_s = np.hypot(np.hypot(own_s, shared_s), of_clock_s)

    for k, log_ns in enumerate(match.log_ns.tolist()):
        problem = match.reason[k] or poses.reason[k]
        if match.reason[k] or np.isnan(poses.centre_m[k]).any():
            yield None if poses.outside[k] else Offer(streams.log.name, streams, problem)
            continue
        if poses.positions is None:
            place = Place(local_m=tuple(poses.centre_m[k].tolist()), local_sigma_m=streams.local_sigma_m(at_ns=log_ns))
        else:
            place = _read_place(streams, poses.source, poses.positions, k)
        attitude = None
        if np.isfinite(poses.rotation[k]).all():
            attitude = photo_attitude(poses.rotation[k], poses.source, fixed_to_aircraft=poses.fixed_to_aircraft)
        has_speed = k not in poses.without_speed
        # The effect of a delay needs the speed, unless the time is exact.
        has_delay = np.isfinite(delay_s[k]) and (has_speed or match.sigma_s[k] <= FEEDBACK_SIGMA_S)
        yield Offer(
            streams.log.name,
            streams,
            problem,
            time=streams.utc_datetime(log_ns),
            time_source="log event" if match.event[k] >= 0 else time_source,
            time_sigma_s=utc_sigma_s[k],
            place=place,
            subject=logged.subject if logged and not is_carried else "camera",
            place_timing=TimingSigmas(own_m[k], shared_m[k]),
            delay_sigmas_s=(float(delay_s[k]), float(own_s[k])) if has_delay else (),
            velocity_m_s=tuple(poses.velocity_m_s[k].tolist()) if has_speed else None,
            lever_sigma_m=unknown.lever_sigma_m,
            attitude=attitude,
            attitude_timing=TimingSigmas(own_deg[k], shared_deg[k]),
            turn_deg_s=tuple(np.degrees(poses.turn_rad_s[k]).tolist()),
            enu_from_body=enu_from_body[k] if np.isfinite(enu_from_body[k]).all() else None,
        )


def _read_place(streams: LogStreams, source: str, positions: PositionStream, row: int) -> Place:
    columns = ("amsl_m", "above_home_m", "ellipsoidal_m", "sigma_horizontal_m", "sigma_vertical_m")
    amsl, above_home, ellipsoidal, horizontal, vertical = (
        float(value) if np.isfinite(value := getattr(positions, name)[row]) else None for name in columns
    )
    latitude, longitude = float(positions.latitude_deg[row]), float(positions.longitude_deg[row])
    position = PhotoPosition(latitude, longitude, source, trust=PositionTrust.NAMED_FILE)
    accuracy = PositionAccuracy(sigma_horizontal_m=horizontal, sigma_vertical_m=vertical)
    datum = streams.log.metadata.get("height_datum") or ""
    return Place(position, accuracy, ellipsoidal if datum == ELLIPSOIDAL else amsl, above_home, ellipsoidal, datum)
