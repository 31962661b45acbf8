"""The flight as `ingest` knows it: each photo with its time, its pose and its lens. It becomes `frames` at the end."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import partial

import numpy as np

from epitransfer.pipeline.core.flight import (
    OFFSET_SIGMAS,
    Flight,
    ImageFile,
    PhotoTags,
    build_measured_pose,
    rank_by_capture,
)
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from epitransfer.pipeline.core.geometry.rotations import (
    enu_from_cam,
    gimbal_angles,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PositionTrust
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord


def _unknown(size: int) -> Callable[[], Floats]:
    return partial(np.full, size, np.nan, np.float64)


@dataclass(frozen=True, slots=True)
class Frame:
    """One photo of a flight. Numbers that are not known are NaN."""

    frame_id: str
    camera_id: str = ""  # Empty if the photo has no lens
    sortie: int | None = None  # Its number; None if the photo cannot be read
    image: str = ""  # Its path from the folder of the photos
    image_sha256: str = ""
    other_lenses: Mapping[str, str] = field(default_factory=dict)  # The checksums of their images, by path
    fixed_pattern: str | None = None  # The file with what is fixed or masked in the image
    gyro_track: str | None = None  # See `PhotoRecord`
    time_ns: int | None = None  # Of the exposure, since 1970 UTC
    time_source: str = ""
    centre_m: Floats = field(default_factory=_unknown(3))  # East, north, up
    q_wxyz: Floats = field(default_factory=_unknown(4))  # enu_from_cam, at the origin
    geodetic: Floats = field(default_factory=_unknown(3))  # Latitude and longitude, deg; height, m
    angles_deg: Floats = field(default_factory=_unknown(3))  # Yaw, pitch, roll, against the vertical at the camera
    height_datum: str = ""
    is_barometric: bool = False  # Whether its height was measured from the take-off point, whatever its datum
    above_takeoff_m: float | None = None
    geoid_m: float | None = None  # What was added to the logged height
    velocity_m_s: Floats = field(default_factory=_unknown(3))  # East, north, up
    turn_deg_s: Floats = field(default_factory=_unknown(3))  # About these axes
    sigmas: Floats = field(default_factory=_unknown(6))  # Of east, north and up, m; of yaw, pitch and roll, deg
    own_sigmas: Floats = field(default_factory=_unknown(6))  # The part of these that other frames do not share
    offset_sigmas: Floats = field(default_factory=_unknown(len(OFFSET_SIGMAS)))  # Those of `LogOffsets`
    pose_source: str = ""
    logged_source: str = ""  # The same before the photos replaced any value
    position_replaced: bool = False
    usable: bool = True
    problem: str = ""  # Why it is not usable, or else what is unusual about it
    pose_problem: str = ""  # Why tags and logs give it no whole pose
    tags: PhotoTags = field(default_factory=PhotoTags)

    @property
    def has_position(self) -> bool:
        """Whether its centre is known."""
        return bool(np.isfinite(self.centre_m[0]))

    @property
    def has_attitude(self) -> bool:
        """Whether its rotation is known."""
        return bool(np.isfinite(self.q_wxyz[0]))

    def with_centre(self, centre_m: Floats, origin: EnuFrame | None) -> Frame:
        """The frame at another position. Without an origin, it has only a height."""
        geodetic = (np.nan, np.nan, centre_m[2]) if origin is None else origin.geodetic_from_enu(centre_m)
        return replace(self, centre_m=centre_m, geodetic=np.array(geodetic, np.float64))

    def with_rotation(self, rotation: Floats, origin: EnuFrame | None) -> Frame:
        """The frame with another enu_from_cam (3, 3) at the origin."""
        at_camera = rotation
        if origin is not None:
            latitude_deg, longitude_deg, _ = self.geodetic.tolist()
            here = EnuFrame(latitude_deg, longitude_deg, 0.0)
            at_camera = here.rotation_ecef_from_enu.T @ origin.rotation_ecef_from_enu @ rotation
        return replace(self, q_wxyz=quaternion_from_rotation(rotation), angles_deg=np.degrees(gimbal_angles(at_camera)))

    def without_attitude(self) -> Frame:
        """The frame whose rotation is unknown."""
        return replace(self, q_wxyz=np.full(4, np.nan), angles_deg=np.full(3, np.nan))

    def leave_out(self, problem: str) -> Frame:
        """The frame that no stage uses."""
        return replace(self, usable=False, problem=problem)


class PositionSource(Enum):
    """How the photos got their positions. It says how sure it is that these belong to them."""

    TAGS = auto()
    LIST = auto()  # By the names of the photos
    TIMED_LOG = auto()

    @classmethod
    def of(cls, records: Sequence[PhotoRecord]) -> PositionSource:
        """The least sure source of any photo."""
        logged = [record for record in records if record.trust is PositionTrust.NAMED_FILE]
        if any(record.timing for record in logged):
            return cls.TIMED_LOG
        return cls.LIST if logged else cls.TAGS


@dataclass(frozen=True, slots=True)
class LoggedFlight:
    """All frames, usable or not, in the order of their files."""

    frames: Sequence[Frame]
    lenses: Mapping[str, CameraCalibration]  # By camera_id
    images: Mapping[str, ImageFile] = field(default_factory=dict)  # Of the usable frames
    origin: EnuFrame | None = None  # None in a local frame, and without positions
    position_source: PositionSource = PositionSource.TIMED_LOG

    def list_usable(self) -> list[Frame]:
        """Sortie by sortie, each in order of time."""
        usable = (frame for frame in self.frames if frame.usable)
        return sorted(usable, key=lambda frame: (frame.sortie or 0, rank_by_capture(frame.frame_id, frame.time_ns)))

    def to_flight(self) -> Flight:
        """The usable frames in that order, for the orientation."""
        frames = self.list_usable()
        turn_rad_s = _list_turn_rates(frames)
        cameras = {}
        for frame in frames:
            camera = self.lenses[frame.camera_id].camera
            turn_rad = camera.readout_s * turn_rad_s[frame.frame_id]
            cameras[frame.frame_id] = replace(camera, turn_rad=tuple(turn_rad.tolist()))
        return Flight(
            time_ns={frame.frame_id: frame.time_ns for frame in frames},
            cameras=cameras,
            logged_poses=self._measure_poses(frames),
            images=self.images,
            lens_sigmas={frame.frame_id: self.lenses[frame.camera_id].sigmas for frame in frames},
            turn_rad_s=turn_rad_s,
            camera_ids={frame.frame_id: frame.camera_id for frame in frames},
            photo_tags={frame.frame_id: frame.tags for frame in frames},
        )

    def _measure_poses(self, frames: Sequence[Frame]) -> dict[str, MeasuredPose]:
        """All heights get the same undulation, as in `remove_geoid_slope`."""
        added_m = np.array([frame.geoid_m for frame in self.frames], np.float64)
        mean_m = np.nanmean(added_m) if np.isfinite(added_m).any() else np.nan
        rotations = rotation_from_quaternion(np.reshape([frame.q_wxyz for frame in frames], (-1, 4)))
        poses = {}
        for frame, rotation in zip(frames, rotations, strict=True):
            slope_m = 0.0 if frame.geoid_m is None else np.nan_to_num(frame.geoid_m - mean_m)
            poses[frame.frame_id] = build_measured_pose(
                rotation,
                frame.centre_m - (0.0, 0.0, slope_m),
                frame.sigmas,
                frame.own_sigmas,
                frame.time_ns,
                frame.velocity_m_s,
                frame.offset_sigmas,
                frame.sortie,
            )
        return poses


def _list_turn_rates(frames: Sequence[Frame]) -> dict[str, Floats]:
    """(3,) on the axes of each camera, rad/s; zero if unknown."""
    angles_rad = np.radians(np.reshape([frame.angles_deg for frame in frames], (-1, 3)))
    about_enu = np.radians(np.reshape([frame.turn_deg_s for frame in frames], (-1, 3)))
    on_axes = np.nan_to_num(np.einsum("nji,nj->ni", enu_from_cam(*angles_rad.T), about_enu))
    return {frame.frame_id: rate for frame, rate in zip(frames, on_axes, strict=True)}
