"""Absolute and relative poses, and their covariances within and between frames."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import invalid_argument
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, to_finite_numbers
from epitransfer.pipeline.core.geometry.datum import FlightDatum
from epitransfer.pipeline.core.geometry.rotations import gimbal_error_axes, rotation_from_vector, skew

# The error of a GNSS receiver is a constant plus a drift, which changes within about a minute: its size, its largest
# share of the common error, and how long it holds.
DRIFT_M, DRIFT_SHARE, DRIFT_HOLDS_S = 0.3, 0.8, 60.0
# Sigma of a lever arm that nobody has measured, on each axis.
LEVER_SIGMA_M = 0.1
# Stands for the main lens errors among the frames of `PoseCovariances`.
LENS = ""
TAG_AGE_S = 3.0**-0.5
"""A plain tag is the last fix of a receiver that gives one each second. This is the root mean square of its age."""


@dataclass(frozen=True, slots=True)
class PoseSigmas:
    """Standard deviations of a pose."""

    position_m: Floats  # (3,) along east, north, up
    gimbal_rad: Floats  # (3,) of yaw, pitch, roll


@dataclass(frozen=True, slots=True, init=False)
class CameraPose:
    """A camera's pose in ENU; those of several cameras if the arrays have a leading axis."""

    rotation: Floats  # (3, 3) enu_from_cam, camera RDF
    centre: Floats  # (3,) m

    def __init__(self, rotation: Any, centre: Any = None) -> None:
        """Takes arrays or lists. Without a centre, the first argument is the whole pose, as in `split_pose`."""
        if centre is None:
            rotation, centre = split_pose(rotation, "pose")
        for name, given in (("rotation", rotation), ("centre", centre)):
            numbers = given if isinstance(given, np.ndarray) else to_finite_numbers(given)
            if numbers is not given and not numbers.size:
                raise invalid_argument(name, repr(given), "a list or an array of finite numbers")
            object.__setattr__(self, name, numbers)

    def perturb(self, error: Floats) -> CameraPose:
        """Applies a small error (6,) or errors (n, 6): rotation vector (rad) and shift (m) in ENU."""
        return CameraPose(rotation_from_vector(error[..., :3]) @ self.rotation, self.centre + error[..., 3:])


def split_pose(given: object, name: str) -> tuple[Floats, Floats]:
    """The rotation and the centre of a user's matrix world_from_cam (4, 4) or (3, 4), or of a frame of cameras.json."""
    matrix = to_finite_numbers(given.get("model_from_cam") if isinstance(given, Mapping) else given)
    if matrix.shape not in {(3, 4), (4, 4)} or not np.allclose(matrix[3:], (0, 0, 0, 1)):
        expected = "CameraPose(rotation (3, 3), centre (3,)), world_from_cam (4, 4), or a frame of cameras.json"
        raise invalid_argument(name, repr(given), expected)
    return matrix[:3, :3], matrix[:3, 3]


@dataclass(frozen=True, slots=True)
class LogOffsets:
    """Sigmas of the offsets in time and space between a logged position and its camera. They move each another way."""

    velocity_m_s: Floats  # (3,) ENU
    delay_s: float  # Of the constant time between the exposure and the position
    jitter_s: float  # Of the part of that time that differs from photo to photo
    lever_arm_m: float  # On each axis
    drift_m: float = np.nan  # Of the receiver's wander on each level axis, if it was measured; a part of its error

    @property
    def variance_m2(self) -> Floats:
        """(3,) of the two constant ones, along east, north, up."""
        return (self.delay_s * self.velocity_m_s) ** 2 + self.lever_arm_m**2


@dataclass(frozen=True, slots=True)
class MeasuredPose(CameraPose):
    """A logged pose, with its accuracy."""

    own: PoseSigmas  # Sigmas of the error that is independent in each frame
    common: PoseSigmas  # Sigmas of the error that all frames of the flight share
    time_s: float = np.nan  # Of the exposure; without it, no part of the common error drifts
    # Sigmas of a constant offset to the datum of the map: east, north, up. Only the adjustment of a flight uses them.
    datum_sigma_m: tuple[float, ...] = (0.0, 0.0, 0.0)
    barometric_m: float = 0.0  # Height above take-off, if `centre` has its height from there; also for the adjustment
    offsets: LogOffsets | None = None  # Parts of `common` and `own`; None if the log does not state them
    # Only for a camera that is fixed to a tracked body: its axes forward, right, down (3, 3), and its turn rate (3,)
    body_axes: Floats | None = None
    turn_rad_s: Floats | None = None
    velocity_m_s: Floats | None = None  # (3,) ENU, if the log or the tags have it
    sortie: int | None = None  # The poses of one camera on one take-off have one number; None in earlier runs
    is_plain_tag: bool = False  # Whether its position is only in EXIF, from a camera that does not say how old it is

    @property
    def receiver_sigma_m(self) -> Floats:
        """(3,) the common sigmas of the position without the `offsets`."""
        if self.offsets is None:
            return self.common.position_m
        rest_m2 = self.common.position_m**2 - self.offsets.variance_m2
        # Without a receiver, only rounding is left.
        return np.sqrt(np.where(rest_m2 > 1e-12, rest_m2, 0.0))

    @property
    def largest_drift_m(self) -> Floats:
        """(3,) the usual drift of a receiver, or the measured one if that is larger."""
        level_m = np.fmax(DRIFT_M, self.offsets.drift_m if self.offsets else np.nan)
        return np.array([level_m, level_m, DRIFT_M])

    @property
    def error_axes(self) -> Floats:
        """(3, 3): columns are the ENU axes about which yaw, pitch and roll errors rotate the camera."""
        return _error_axes(tuple(self.rotation.ravel().tolist())).copy()


@lru_cache(maxsize=1024)
def _error_axes(rotation: tuple[float, ...]) -> Floats:
    """Every pair of a frame asks for them several times."""
    return gimbal_error_axes(np.reshape(rotation, (3, 3)))


@dataclass(frozen=True, slots=True)
class RelativePose:
    """The pose of src relative to ref."""

    rotation: Floats  # (3, 3) src_from_ref
    translation: Floats  # (3,) m: x_src = rotation @ x_ref + translation
    # (6, 6) of the src camera's error on the ref camera's axes: rotation vector (rad), then centre (m)
    covariance: Floats
    # (6, 6) covariance of that error with the main lens errors; None if they are independent
    by_lens: Floats | None = None

    @property
    def is_refined(self) -> bool:
        """Whether it was fitted to matches; only then does it depend on the lenses."""
        return self.by_lens is not None

    @property
    def centre(self) -> Floats:
        """(3,) m, the src camera's centre in the ref camera frame."""
        return -self.rotation.T @ self.translation


@dataclass(frozen=True, slots=True)
class PairPoses:
    """The final poses of a pair's cameras, and how their errors depend on the frames' errors.

    The errors of both cameras (rotation and shift of ref, then of src; ENU, rad and m) are `gain` times the errors of
    the two frames and of the lenses, whose covariances are in `PoseCovariances`, plus an independent error of the pair.
    """

    ref: CameraPose  # The frame that gets the depth
    src: CameraPose
    gain: Floats  # (12, 18) by the errors of both frames and the main lens errors; identity unless refined alone
    noise: Floats  # (12, 12) covariance of the pair's independent error; zero unless the pair was refined alone

    @classmethod
    def from_camera_poses(cls, ref: CameraPose, src: CameraPose) -> PairPoses:
        """A pair whose errors are those of its frames."""
        return cls(ref, src, np.eye(12, 18), np.zeros((12, 12)))


def relative_jacobian(ref: CameraPose, src: CameraPose) -> Floats:
    """Derivative (6, 12) of the relative pose by the errors of both cameras.

    With small world rotations d and shifts e of each camera, and Q = cam_from_enu of ref, the src camera rotates
    relative to ref by Q (d_src - d_ref), and its centre moves by Q (e_src - e_ref + B x d_ref), where B is the
    baseline. Columns: rotation and shift of ref, then of src, in ENU.
    """
    cam_from_enu = ref.rotation.T
    out = np.zeros((6, 12))
    out[:3, :3], out[:3, 6:9] = -cam_from_enu, cam_from_enu
    out[3:, :3] = cam_from_enu @ skew(src.centre - ref.centre)
    out[3:, 3:6], out[3:, 9:] = -cam_from_enu, cam_from_enu
    return out


def joint_covariance(ref: MeasuredPose, src: MeasuredPose) -> Floats:
    """(12, 12) covariance of two logged poses: rotation and shift of ref, then of src, in ENU."""
    between = common_covariance(ref, src)
    return np.block([[frame_covariance(ref), between], [between.T, frame_covariance(src)]])


def frame_covariance(pose: MeasuredPose) -> Floats:
    """(6, 6) covariance of a logged pose: rotation and shift in ENU."""
    spread = _covariance_factor(pose, pose.own)
    return spread @ spread.T + common_covariance(pose, pose)


def common_covariance(one: MeasuredPose, other: MeasuredPose) -> Floats:
    """(6, 6) covariance between two frames, from the error that the flight shares: rotation and shift in ENU."""
    out = _covariance_factor(one, one.common) @ _covariance_factor(other, other.common).T
    if one.offsets and other.offsets:
        # A delay moves opposite strips opposite ways.
        delayed_m = [offsets.delay_s * offsets.velocity_m_s for offsets in (one.offsets, other.offsets)]
        levers_m2 = one.offsets.lever_arm_m * other.offsets.lever_arm_m
        out[3:, 3:] = np.outer(*delayed_m) + np.diag(one.receiver_sigma_m * other.receiver_sigma_m + levers_m2)
    apart_s = abs(one.time_s - other.time_s)
    if apart_s > 0.0:
        drift_m = [np.minimum(pose.largest_drift_m, DRIFT_SHARE * pose.receiver_sigma_m) for pose in (one, other)]
        out[3:, 3:] -= np.diag(drift_m[0] * drift_m[1] * (1.0 - np.exp(-apart_s / DRIFT_HOLDS_S)))
    return out


def _covariance_factor(pose: MeasuredPose, sigmas: PoseSigmas) -> Floats:
    out = np.zeros((6, 6))
    out[:3, :3], out[3:, 3:] = pose.error_axes * sigmas.gimbal_rad, np.diag(sigmas.position_m)
    return out


def relative_pose_with_covariance(ref: CameraPose, src: CameraPose, covariance: Floats) -> RelativePose:
    """The pose of src relative to ref, with a given covariance."""
    rotation = src.rotation.T @ ref.rotation
    return RelativePose(rotation, -src.rotation.T @ (src.centre - ref.centre), covariance)


def relative_pose(ref: MeasuredPose, src: MeasuredPose) -> RelativePose:
    """The pose of src relative to ref, with the covariance propagated to first order from both logged poses."""
    jacobian = relative_jacobian(ref, src)
    return relative_pose_with_covariance(ref, src, jacobian @ joint_covariance(ref, src) @ jacobian.T)


def invert_covariance(covariance: Floats) -> Floats:
    """Inverts a covariance of rotation and shift; exact components get a small variance."""
    scale = np.sqrt(np.maximum(np.diag(covariance), 1e-16))
    correlation = covariance / np.outer(scale, scale) + 1e-10 * np.eye(len(scale))
    return np.linalg.inv(correlation) / np.outer(scale, scale)


@dataclass(frozen=True, slots=True)
class PoseCovariances:
    """Covariances (6, 6) between frames, and of frames with the main lens errors, which are the frame LENS."""

    index: Mapping[str, int]  # Index of each frame by name
    pair_keys: Ints  # (m,) sorted keys of the stored pairs: i * number of frames + j, with i <= j
    blocks: Floats  # (m, 6, 6): rotation and shift of frame i by those of frame j
    datum: FlightDatum | None = None  # Runs of earlier versions have none

    @classmethod
    def from_blocks(cls, frames: Sequence[str], known: Iterable[tuple[str, str, Floats]]) -> PoseCovariances:
        """Builds the covariances from blocks by frame names, also of each frame with itself."""
        number = {name: i for i, name in enumerate(frames)}
        listed = [(number[one], number[other], block) for one, other, block in known]
        pairs = np.array([pair for *pair, _ in listed], np.int64).reshape(-1, 2)
        return cls.from_arrays(frames, (pairs, np.array([block for *_, block in listed]).reshape(-1, 6, 6)))

    @classmethod
    def from_arrays(cls, frames: Sequence[str], *known: tuple[Ints, Floats]) -> PoseCovariances:
        """Builds the covariances from pairs of frame indices (m, 2) and their blocks (m, 6, 6)."""
        one, other = np.concatenate([pairs for pairs, _ in known]).T
        key = np.minimum(one, other) * len(frames) + np.maximum(one, other)
        order = np.argsort(key, kind="stable")
        # A large flight has hundreds of megabytes of them, so copy them only once.
        sorted_blocks = np.empty((len(key), 6, 6))
        places = np.split(np.argsort(order), np.cumsum([len(pairs) for pairs, _ in known])[:-1])
        for place, (_, blocks) in zip(places, known, strict=True):
            sorted_blocks[place] = blocks
        turned = (one > other)[order]
        sorted_blocks[turned] = sorted_blocks[turned].swapaxes(1, 2)
        return cls({name: i for i, name in enumerate(frames)}, key[order], sorted_blocks)

    @classmethod
    def from_measured_poses(cls, poses: Mapping[str, MeasuredPose], together: Ints) -> PoseCovariances:
        """Covariances of logged poses; `together` (m, 2) lists pairs of different frames whose covariance is needed."""
        listed = list(poses.values())
        own = np.array([frame_covariance(pose) for pose in listed]).reshape(-1, 6, 6)
        shared = np.array([common_covariance(listed[i], listed[j]) for i, j in together.tolist()]).reshape(-1, 6, 6)
        return cls.with_lens_errors(list(poses), own, together, shared, np.zeros((len(poses), 6, 6)))

    @classmethod
    def with_lens_errors(
        cls, frames: Sequence[str], own: Floats, together: Ints, between: Floats, by_lens: Floats
    ) -> PoseCovariances:
        """Covariances of n frames with themselves, between those in `together` (m, 2), and with the lens errors."""
        frame, lens = np.arange(len(frames)), np.full(len(frames), len(frames))
        return cls.from_arrays(
            [*frames, LENS],
            (np.column_stack([frame, frame]), own),
            (together, between),
            (np.column_stack([frame, lens]), by_lens),
            (np.full((1, 2), len(frames)), np.eye(6)[None]),
        )

    def subset(self, frames: Iterable[str]) -> PoseCovariances:
        """Only the covariances between these frames, and with the lens errors; the indices do not change."""
        count = max(len(self.index), 1)
        wanted = np.array(sorted({self.index[name] for name in (*frames, LENS) if name in self.index}), np.int64)
        # The keys of a frame follow each other.
        limits = np.searchsorted(self.pair_keys, count * np.column_stack([wanted, wanted + 1])).tolist()
        rows = np.concatenate([np.arange(0), *(np.arange(start, stop) for start, stop in limits)])
        kept = rows[np.isin(self.pair_keys[rows] % count, wanted)]
        return PoseCovariances(self.index, self.pair_keys[kept], self.blocks[kept], self.datum)

    def covariance_blocks(self, one: Ints, other: Ints) -> tuple[Floats, Bools]:
        """Covariances (..., 6, 6) between frames with these indices, and (...) whether each is stored."""
        wanted = np.minimum(one, other) * len(self.index) + np.maximum(one, other)
        if not len(self.pair_keys):
            return np.zeros((*wanted.shape, 6, 6)), np.zeros(wanted.shape, np.bool_)
        rows = np.minimum(np.searchsorted(self.pair_keys, wanted), len(self.pair_keys) - 1)
        blocks, turned = self.blocks[rows], one > other
        blocks[turned] = blocks[turned].swapaxes(1, 2)
        return blocks, self.pair_keys[rows] == wanted

    def between(self, one: str, other: str) -> Floats:
        """(6, 6) covariance between two frames; raises a KeyError if it is not stored."""
        blocks, known = self.covariance_blocks(np.array([self.index[one]]), np.array([self.index[other]]))
        if not known[0]:
            raise KeyError(f"no covariance between {one} and {other}")
        return blocks[0]

    def joint(self, ref: str, src: str) -> Floats:
        """(12, 12) covariance of two frames: rotation and shift of ref, then of src."""
        return self.of_frames((ref, src))

    def of_frames(self, names: Sequence[str]) -> Floats:
        """(6 k, 6 k) covariance of k frames; raises a KeyError if a part of it is not stored."""
        frames = np.array([self.index[name] for name in names])
        blocks, known = self.covariance_blocks(frames[:, None], frames[None])
        if not known.all():
            raise KeyError(f"no covariance between {' and '.join(names)}")
        return blocks.swapaxes(1, 2).reshape(6 * len(frames), -1)
