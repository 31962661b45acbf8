"""The central data model: a flight with frames, cameras, poses and pairs, loaded from the tables."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.files.tables import row_runs
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera, LensSigmas
from epitransfer.pipeline.core.geometry.datum import FlightDatum
from epitransfer.pipeline.core.geometry.matches import MatchRays, SeenLens, lens_effects
from epitransfer.pipeline.core.geometry.motion import choose_velocities
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    LogOffsets,
    MeasuredPose,
    PairPoses,
    PoseCovariances,
    PoseSigmas,
    RelativePose,
)
from epitransfer.pipeline.core.geometry.rotations import (
    enu_from_cam,
    quaternion_from_rotation,
    rotation_from_quaternion,
)
from epitransfer.pipeline.core.texts import numbered
from epitransfer.schemas import PAIRS, POSE_COVARIANCES, POSES

_POSITION = ("east_m", "north_m", "up_m")
_QUATERNION = ("qw", "qx", "qy", "qz")
_GEODETIC = ("latitude_deg", "longitude_deg", "height_m")
_ANGLES = ("yaw_deg", "pitch_deg", "roll_deg")
_VELOCITY = ("velocity_east_m_s", "velocity_north_m_s", "velocity_up_m_s")
_TURN_RATE = ("turn_east_deg_s", "turn_north_deg_s", "turn_up_deg_s")
TURN = ("turn_right_deg", "turn_down_deg", "turn_forward_deg")
_SIGMA_POSITION = ("sigma_east_m", "sigma_north_m", "sigma_up_m")
_SIGMA_GIMBAL = ("sigma_yaw_deg", "sigma_pitch_deg", "sigma_roll_deg")
OFFSET_SIGMAS = ("sigma_delay_s", "own_sigma_delay_s", "sigma_lever_arm_m", "sigma_drift_m")
# Positions with a smaller sigma were corrected.
_RTK_M = 0.5
_SIGMA_UNITS = np.repeat([1.0, np.radians(1.0)], 3)
Value = TypeVar("Value")


@dataclass(frozen=True, slots=True)
class FramePair:
    """A selected pair."""

    pair_id: str
    ref: str  # frame_id of the frame that gets the depth
    src: str  # frame_id of the other frame


# Errors of a first pose against its neighbours, as an angle; with the distance of the scene, also of its position.
_FIRST_POSE_SIGMA_RAD = 0.005
REPLACED = ("yaw_replaced", "tilt_replaced", "position_replaced")


@dataclass(frozen=True, slots=True)
class FirstPose(CameraPose):
    """The pose and lens that the tie points give a frame: a start for the later stages, and no measurement."""

    camera: Camera
    distance_m: float  # Median depth of its tie points
    # Whether the logged yaw, tilt and position were missing or wrong, and are copies of this pose
    replaced: tuple[bool, ...] = (False, False, False)


@dataclass(frozen=True, slots=True)
class PhotoTags:
    """What tags and settings tell about how a photo was taken, besides its pose."""

    orientation: int = 1  # The EXIF tag by which a viewer turns the pixels upright
    has_plain_gnss: bool = False  # Whether its height is only EXIF's, with no barometer and no RTK
    has_constant_attitude: bool = False  # Whether its attitude was dropped, because the camera did not measure it
    above_takeoff_m: float = 0.0  # 0 if unknown
    mount_rad: tuple[float, float, float] | None = None  # Yaw, pitch and roll on its vehicle, as the user states them


# Enough to compare the heights all over a map.
_SPREAD_PAIRS = 12


@dataclass(frozen=True, slots=True)
class Flight:
    """The usable frames of a run by frame_id, and its selected pairs by pair_id.

    Fields whose table was not loaded are empty.
    """

    time_ns: Mapping[str, int | None]  # Exposure times since 1970 UTC; None if unknown
    # The camera of each frame: refined if `refined_cameras` was loaded, otherwise as given
    cameras: Mapping[str, Camera]
    logged_poses: Mapping[str, MeasuredPose]  # Poses and their sigmas from the log
    refined_poses: Mapping[str, CameraPose] = field(default_factory=dict)
    pose_covariances: PoseCovariances = field(default_factory=lambda: PoseCovariances.from_blocks((), ()))
    pairs: Mapping[str, FramePair] = field(default_factory=dict)
    images: Mapping[str, ImageFile] = field(default_factory=dict)
    lens_sigmas: Mapping[str, LensSigmas] = field(default_factory=dict)  # Accuracy of each frame's camera as given
    # (10, 6) how independent errors of one sigma change the lens parameters of each frame's camera
    lens_errors: Mapping[str, Floats] = field(default_factory=dict)
    # (3,) logged rotation of each frame's camera, on its own axes
    turn_rad_s: Mapping[str, Floats] = field(default_factory=dict)
    # Of the frames that do not start from their logged poses
    first_poses: Mapping[str, FirstPose] = field(default_factory=dict)
    tie_points: Mapping[str, Floats] = field(default_factory=dict)  # (n, 3) column, row and depth (m), by frame
    # Only if an adjustment is held to other poses than the logged ones, such as the log in the datum of control points
    prior_poses: Mapping[str, MeasuredPose] = field(default_factory=dict)
    # Only while the photos are oriented
    photo_tags: Mapping[str, PhotoTags] = field(default_factory=dict)
    camera_ids: Mapping[str, str] = field(default_factory=dict)  # Equal cameras share a lens unless these differ

    @classmethod
    def from_tables(cls, tables: Mapping[str, pa.Table], images: Mapping[str, ImageFile] | None = None) -> Flight:
        """The flight from `frames` and any of `cameras`, `refined_cameras`, `poses`, `pose_covariances`, `pairs`."""
        frames = tables["frames"]
        usable = frames.filter(frames.column("usable"))
        ids = usable.column("frame_id").to_pylist()
        cameras: dict[str, Camera] = {}
        sigmas: dict[str, LensSigmas] = {}
        errors: dict[str, Floats] = {}
        turn_rates = np.radians(numpy_columns(usable, _TURN_RATE))
        on_axes = np.nan_to_num(np.einsum("nji,nj->ni", _rotations_at_camera(usable), turn_rates))
        turn_rad_s = dict(zip(ids, on_axes, strict=True))
        table = tables.get("refined_cameras", tables.get("cameras"))
        if table is not None:
            by_id, sigmas_by_id = cameras_from_table(table), lens_sigmas_from_table(table)
            of_frame = dict(zip(ids, usable.column("camera_id").to_pylist(), strict=True))
            turns = {frame: by_id[camera].readout_s * turn_rad_s[frame] for frame, camera in of_frame.items()}
            if "poses" in tables:
                refined = np.radians(numpy_columns(tables["poses"], TURN))
                turns |= zip(tables["poses"].column("frame_id").to_pylist(), refined, strict=True)
            cameras = {
                frame: replace(by_id[camera], turn_rad=tuple(turns[frame].tolist()))
                for frame, camera in of_frame.items()
            }
            sigmas = {frame: sigmas_by_id[camera] for frame, camera in of_frame.items()}
            if "lens_errors" in table.column_names:
                by_camera = np.array(table.column("lens_errors").to_pylist()).reshape(-1, len(LENS_PARAMETERS), 6)
                errors_by_id = dict(zip(table.column("camera_id").to_pylist(), by_camera, strict=True))
                errors = {frame: errors_by_id[camera] for frame, camera in of_frame.items()}
        return cls(
            dict(zip(ids, usable.column("time").cast(pa.int64()).to_pylist(), strict=True)),
            cameras,
            measured_poses_from_table(frames),
            camera_poses_from_table(tables.get("poses", POSES.empty_table())),
            pose_covariances_from_table(tables.get("pose_covariances", POSE_COVARIANCES.empty_table())),
            {pair.pair_id: pair for pair in selected_pairs(tables.get("pairs", PAIRS.empty_table()))},
            images or {},
            sigmas,
            errors,
            turn_rad_s,
            camera_ids=dict(zip(ids, usable.column("camera_id").to_pylist(), strict=True)),
        )

    def with_first_poses(self, frames: pa.Table, poses: pa.Table, cameras: pa.Table, points: pa.Table) -> Flight:
        """The flight with the tables `first_poses`, `first_cameras` and `tie_points` of its `frames`."""
        lenses = cameras_from_table(cameras)
        camera_ids = dict(zip(numpy_column(frames, "frame_id"), numpy_column(frames, "camera_id"), strict=True))
        first = {}
        for row, pose in zip(poses.to_pylist(), _camera_poses(poses), strict=True):
            name, replaced = row["frame_id"], tuple(row[column] for column in REPLACED)
            camera = replace(lenses[camera_ids[name]], turn_rad=self.cameras[name].turn_rad)
            first[name] = FirstPose(pose.rotation, pose.centre, camera, row["distance_m"], replaced)
        by_frame = {
            name: numpy_columns(points[rows], ("u", "v", "depth_m")) for name, rows in row_runs(points, "frame_id")
        }
        return replace(self, first_poses=first, tie_points=by_frame)

    def with_barometric_heights(self, origin_m: float) -> Flight:
        """The flight whose heights are those above take-off, with the origin of its frame at this height."""
        poses = {name: replace(one, barometric_m=origin_m + one.centre[2]) for name, one in self.logged_poses.items()}
        return replace(self, logged_poses=poses)

    @property
    def priors(self) -> Mapping[str, MeasuredPose]:
        """The poses that an adjustment is held to; its frames are theirs."""
        return self.prior_poses or self.logged_poses

    def start_poses(self) -> dict[str, MeasuredPose]:
        """The poses that guide a search, by frame: the first pose, or else the prior."""
        poses = dict(self.priors)
        sigma, nothing = np.full(3, _FIRST_POSE_SIGMA_RAD), PoseSigmas(np.zeros(3), np.zeros(3))
        for name, first in self.first_poses.items():
            own = PoseSigmas(sigma * first.distance_m, sigma)
            poses[name] = MeasuredPose(first.rotation, first.centre, own, nothing, poses[name].time_s)
        return poses

    def start_cameras(self) -> dict[str, Camera]:
        """The cameras that guide a search, by frame: the first lens, or else the given one."""
        return {**self.cameras, **{name: first.camera for name, first in self.first_poses.items()}}

    def subset(self, frames: Iterable[str], pairs: Iterable[FramePair] = ()) -> Flight:
        """Some frames and pairs. Workers get only those of their shard, so that their memory is limited."""
        names = list(frames)
        by_frame = {
            name: select(getattr(self, name), names)
            for name in (column.name for column in fields(self))
            if name not in ("pairs", "pose_covariances")
        }
        of_pairs = {pair.pair_id: pair for pair in pairs}
        return replace(self, pose_covariances=self.pose_covariances.subset(names), pairs=of_pairs, **by_frame)

    def lenses(self) -> dict[str, SeenLens]:
        """The lenses of all frames."""
        velocities = self.velocities()
        return {
            frame: SeenLens(camera, self.lens_errors[frame], velocities[frame])
            for frame, camera in self.cameras.items()
        }

    def match_rays(
        self, pair: FramePair, ref_px: Floats, src_px: Floats, covariance_px2: Floats, lenses: Mapping[str, SeenLens]
    ) -> MatchRays:
        """The rays of matches (n, 2) with covariances (n, 3), and what the lenses do to them."""
        ref, src = lenses[pair.ref], lenses[pair.src]
        rays = MatchRays.from_pixels(ref_px, src_px, ref.camera, src.camera, covariance_px2)
        cam_from_enu = self.refined_poses[pair.ref].rotation.T
        return replace(rays, lens=lens_effects(ref, src, ref_px, src_px, cam_from_enu))

    def spread_pairs(self) -> list[FramePair]:
        """A few pairs from all parts of the flight."""
        pairs = list(self.pairs.values())
        return [pairs[i] for i in np.unique(np.linspace(0, len(pairs) - 1, _SPREAD_PAIRS).astype(int))] if pairs else []

    def velocities(self) -> dict[str, Floats]:
        """(3,) m/s ENU of every frame: as logged, or else from the logged positions."""
        centres = np.array([pose.centre for pose in self.priors.values()]).reshape(-1, 3)
        times = self.time_s
        time_s = np.array([times[name] for name in self.priors], np.float64)
        velocity_m_s, _ = choose_velocities(list(self.priors.values()), centres, time_s)
        return dict(zip(self.priors, velocity_m_s, strict=True))

    @property
    def time_s(self) -> dict[str, float]:
        """Exposure times since 1970 UTC; NaN if unknown."""
        return {name: np.nan if time is None else time * 1e-9 for name, time in self.time_ns.items()}


def select(values: Mapping[str, Value], names: Iterable[str]) -> dict[str, Value]:
    """The values with these names, without those that are missing."""
    return {name: values[name] for name in names if name in values}


def frames_of_pairs(pairs: Iterable[FramePair]) -> list[str]:
    """The frames of some pairs, each once."""
    return list(dict.fromkeys(frame for pair in pairs for frame in (pair.ref, pair.src)))


def capture_order(frames: pa.Table) -> Ints:
    """The rows of `frames` by `rank_by_capture`."""
    times_ns = frames.column("time").cast(pa.int64()).to_pylist()
    keys = list(map(rank_by_capture, frames.column("frame_id").to_pylist(), times_ns))
    return np.array(sorted(range(len(keys)), key=keys.__getitem__), np.int64)


def rank_by_capture(frame_id: str, time_ns: int | None) -> tuple[Any, ...]:
    """Sorts frames by time, and else by name; 9 comes before 10."""
    return time_ns is None, time_ns, numbered(frame_id)


def numpy_column(table: pa.Table, name: str) -> AnyArray:
    """A column as an array; null becomes NaN in float columns."""
    return table.column(name).to_numpy(zero_copy_only=False)


def numpy_columns(table: pa.Table, names: tuple[str, ...]) -> Floats:
    """Float columns as an (n, len(names)) array."""
    return np.stack([np.asarray(numpy_column(table, name), np.float64) for name in names], axis=-1)


def cameras_from_table(table: pa.Table) -> dict[str, Camera]:
    """The cameras of `cameras` or `refined_cameras` by camera_id."""
    names = ("model", "width", "height", "fx", "fy", "cx", "cy", "readout_s")
    return {
        row["camera_id"]: Camera(
            **{name: row[name] for name in names},
            distortion=tuple(row["distortion"]),
            residual_distortion=tuple(row.get("residual_distortion") or ()),
        )
        for row in table.to_pylist()
    }


def lens_sigmas_from_table(table: pa.Table) -> dict[str, LensSigmas]:
    """The accuracy of the cameras as given, by camera_id."""
    names = ("focal", "aspect", "centre_px", "distortion_px", "readout_s")
    return {row["camera_id"]: LensSigmas(*(row[f"sigma_{name}"] for name in names)) for row in table.to_pylist()}


def measured_poses_from_table(table: pa.Table) -> dict[str, MeasuredPose]:
    """The logged poses of the usable rows of `frames`, by frame_id."""
    table = table.filter(table.column("usable"))
    rotation, centre = _rotations(table), numpy_columns(table, _POSITION)
    sigmas = numpy_columns(table, _SIGMA_POSITION + _SIGMA_GIMBAL)
    own_sigmas = numpy_columns(table, tuple(f"own_{name}" for name in _SIGMA_POSITION + _SIGMA_GIMBAL))
    times_ns = table.column("time").cast(pa.int64()).to_pylist()
    velocity = numpy_columns(table, _VELOCITY)
    offsets = numpy_columns(table, OFFSET_SIGMAS)
    sorties = table.column("sortie").to_pylist() if "sortie" in table.column_names else [None] * len(table)
    poses = map(build_measured_pose, rotation, centre, sigmas, own_sigmas, times_ns, velocity, offsets, sorties)
    marked = (
        replace(one, is_plain_tag=True) if is_plain else one
        for one, is_plain in zip(poses, _find_plain_tags(table), strict=True)
    )
    return dict(zip(table.column("frame_id").to_pylist(), marked, strict=True))


def _find_plain_tags(frames: pa.Table) -> list[bool]:
    """Drones that know the time of their positions also tag their height above take-off, or have RTK.

    A photo that only its matches place shares the age of the tags around it.
    """
    sources = frames.column("pose_source").to_pylist()
    is_exif = np.array([source.startswith("exif position") for source in sources], np.bool_)
    is_unlogged = np.array([not source for source in frames.column("logged_source").to_pylist()], np.bool_)
    is_untagged = is_unlogged & np.array(frames.column("position_replaced").to_pylist(), np.bool_)
    is_plain = np.isnan(numpy_column(frames, "above_takeoff_m")) & (numpy_column(frames, "sigma_east_m") > _RTK_M)
    is_plain &= is_exif
    are_most_plain = 2 * np.count_nonzero(is_plain) > np.count_nonzero(~is_untagged)
    return list(is_plain | (is_untagged & are_most_plain))


def build_measured_pose(
    rotation: Floats,
    centre_m: Floats,
    sigmas: Floats,
    own_sigmas: Floats,
    time_ns: int | None,
    velocity_m_s: Floats,
    offset_sigmas: Floats,
    sortie: int | None,
) -> MeasuredPose:
    """From the values of a frame, NaN where unknown. The sigmas (6,) are those of position, m, and attitude, deg."""
    total = sigmas * _SIGMA_UNITS
    own = own_sigmas * _SIGMA_UNITS
    common = np.sqrt(np.maximum(total**2 - own**2, 0.0))
    return MeasuredPose(
        rotation,
        centre_m,
        PoseSigmas(own[:3], own[3:]),
        PoseSigmas(common[:3], common[3:]),
        np.nan if time_ns is None else time_ns * 1e-9,
        offsets=None
        if np.isnan(offset_sigmas[0])
        else LogOffsets(np.nan_to_num(velocity_m_s), *offset_sigmas.tolist()),
        velocity_m_s=velocity_m_s if np.isfinite(velocity_m_s).all() else None,
        sortie=sortie,
    )


def remove_geoid_slope(frames: pa.Table) -> pa.Table:
    """`frames` with the same undulation added to all heights, so that the datum does not change how photos are matched.

    The flight then tilts by some centimetres per kilometre, which does not matter for a start.
    """
    added_m = numpy_column(frames, "geoid_m")
    if np.isnan(added_m).all():
        return frames
    slope_m = np.nan_to_num(added_m - np.nanmean(added_m))
    for name in ("height_m", "up_m"):
        values = pc.subtract(frames.column(name), pa.array(slope_m))
        frames = frames.set_column(frames.column_names.index(name), frames.field(name), values)
    return frames


def places_from_table(frames: pa.Table) -> dict[str, tuple[EnuFrame | None, Floats]]:
    """Camera centre, and rotation (3, 3) from the camera to east, north and up there, of the usable rows of `frames`.

    Unlike the poses in ENU, they do not depend on the other photos. In a local frame the place is None.
    """
    table = frames.filter(frames.column("usable"))
    rows = zip(numpy_columns(table, _GEODETIC).tolist(), _rotations_at_camera(table), strict=True)
    places = [(None if np.isnan(place[0]) else EnuFrame(*place), rotation) for place, rotation in rows]
    return dict(zip(table.column("frame_id").to_pylist(), places, strict=True))


def _rotations_at_camera(table: pa.Table) -> Floats:
    return enu_from_cam(*np.radians(numpy_columns(table, _ANGLES)).T)


def _rotations(table: pa.Table, role: str = "") -> Floats:
    return rotation_from_quaternion(numpy_columns(table, tuple(role + name for name in _QUATERNION)))


def camera_poses_from_table(table: pa.Table) -> dict[str, CameraPose]:
    """The refined poses of `poses` by frame_id."""
    return dict(zip(table.column("frame_id").to_pylist(), _camera_poses(table), strict=True))


def overruled_poses_from_table(table: pa.Table) -> dict[str, CameraPose]:
    """The logged poses in `first_poses` by frame_id, with NaN for what the photos did not overrule."""
    return dict(zip(table.column("frame_id").to_pylist(), _camera_poses(table, "overruled_"), strict=True))


def frame_covariances_from_table(table: pa.Table) -> dict[str, Floats]:
    """The (6, 6) covariances of `poses` by frame_id: rotation vector (rad), then centre (m), ENU."""
    found = np.array(table.column("cov").to_pylist(), np.float64).reshape(-1, 6, 6)
    return dict(zip(table.column("frame_id").to_pylist(), found, strict=True))


def _camera_poses(table: pa.Table, role: str = "") -> list[CameraPose]:
    centre = numpy_columns(table, tuple(role + name for name in _POSITION))
    return [CameraPose(*row) for row in zip(_rotations(table, role), centre, strict=True)]


def camera_pose_row(pose: CameraPose, role: str = "") -> dict[str, object]:
    """The columns of a pose; `role` is a prefix of their names."""
    values = (*quaternion_from_rotation(pose.rotation), *pose.centre)
    return {role + name: float(value) for name, value in zip((*_QUATERNION, *_POSITION), values, strict=True)}


def pair_poses_from_table(table: pa.Table) -> dict[str, PairPoses]:
    """The poses of both cameras of each pair in `relative_poses`, by pair_id."""
    matrices = [
        [default if value is None else np.reshape(value, default.shape) for value in table.column(name).to_pylist()]
        for name, default in (("gain", np.eye(12, 18)), ("noise", np.zeros((12, 12))))
    ]
    rows = zip(_camera_poses(table, "ref_"), _camera_poses(table, "src_"), *matrices, strict=True)
    return dict(zip(table.column("pair_id").to_pylist(), (PairPoses(*row) for row in rows), strict=True))


def pose_covariances_from_table(table: pa.Table) -> PoseCovariances:
    """The covariances in `pose_covariances`."""
    frames = pc.unique(table.column("frame_id"))
    ends = (pc.index_in(table.column(name), frames).to_numpy() for name in ("frame_id", "other_frame_id"))
    pairs = np.stack([*ends], axis=1).astype(np.int64)
    blocks = np.asarray(table.column("cov").combine_chunks().flatten()).reshape(-1, 6, 6)
    return replace(PoseCovariances.from_arrays(frames.to_pylist(), (pairs, blocks)), datum=_datum_from_table(table))


def _datum_from_table(table: pa.Table) -> FlightDatum | None:
    names = "datum_centre_m", "datum_cov", "with_datum"
    if names[0] not in table.column_names:
        return None
    centre, covariance, with_frames = (pc.list_flatten(table.column(name)).to_numpy() for name in names)
    return FlightDatum(centre, covariance.reshape(7, 7), with_frames.reshape(-1, 6, 7)) if len(centre) else None


def selected_pairs(table: pa.Table) -> list[FramePair]:
    """The selected rows of `pairs`, in the order of the table."""
    kept = table.filter(table.column("selected"))
    names = (kept.column(name).to_pylist() for name in ("pair_id", "ref_frame_id", "src_frame_id"))
    return [FramePair(*row) for row in zip(*names, strict=True)]


def split_by_pair(matches: pa.Table) -> Iterator[tuple[str, pa.Table]]:
    """The rows of each pair, in the table's order."""
    ids = pa.table({"pair_id": matches["pair_id"].cast(pa.string())})
    return ((pair_id, matches[rows]) for pair_id, rows in row_runs(ids, "pair_id"))


def relative_pose_row(pair_id: str, pose: RelativePose) -> dict[str, object]:
    """The columns of a relative pose in `relative_poses`."""
    q = quaternion_from_rotation(pose.rotation)
    return {
        "pair_id": pair_id,
        **{name: float(value) for name, value in zip(_QUATERNION, q, strict=True)},
        **{name: float(value) for name, value in zip(("tx", "ty", "tz"), pose.translation, strict=True)},
        "cov": pose.covariance.ravel().tolist(),
        "cov_lens": None if pose.by_lens is None else pose.by_lens.ravel().tolist(),
    }


def relative_poses_from_table(table: pa.Table) -> dict[str, RelativePose]:
    """The relative poses in `relative_poses` by pair_id."""
    rotation, translation = _rotations(table), numpy_columns(table, ("tx", "ty", "tz"))
    covariance = np.array(table.column("cov").to_pylist(), np.float64).reshape(-1, 6, 6)
    by_lens = [None if one is None else np.array(one).reshape(6, 6) for one in table.column("cov_lens").to_pylist()]
    rows = (RelativePose(*row) for row in zip(rotation, translation, covariance, by_lens, strict=True))
    return dict(zip(table.column("pair_id").to_pylist(), rows, strict=True))


@dataclass(frozen=True, slots=True)
class ImageFile:
    """The image of a frame."""

    location: str  # Path or URL
    sha256: str  # Checksum at ingest
    pattern: str = ""  # Path of the file with what is fixed in the image; its name is a checksum
    other_lenses: tuple[ImageFile, ...] = field(default=(), compare=False)  # Their photos of the same exposure

    @property
    def pixel_key(self) -> str:
        """Names the pixels that matchers see."""
        return self.sha256 + Path(self.pattern).stem
