"""Tests the mount that the user states against the photos. What the flight cannot show of it stays as given."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import select
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import (
    enu_from_cam,
    gimbal_angles,
    rotation_from_quaternion,
    vector_from_rotation,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.ingest.georeferencing.logged_flight import Frame, LoggedFlight
from epitransfer.pipeline.ingest.orientation.lens_revision import OrientedFlight
from epitransfer.pipeline.ingest.orientation.log_checks import LogVerdict, judge_log
from epitransfer.pipeline.ingest.orientation.model import Orientation, place_model
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.parts import stack_poses
from epitransfer.pipeline.ingest.orientation.vertical import tilt_errors

# A mount explains wrong attitudes if what it leaves would not count as wrong.
_WRONG_RAD = np.radians(ALL_RULES.wrong_angle_deg)
# Once the photos contradict a mount, each of its angles has this sigma.
_ROUGH_DEG = 4.0
# They do so by three sigmas of a logged tilt.
_TILTED_RAD = np.radians(3.0)


@dataclass(frozen=True, slots=True)
class MountCheck:
    """A mount that the photos contradict."""

    stated: Mount
    angles_rad: Floats  # Yaw, pitch and roll that fit; those stated if none is clearly wrong

    @property
    def n_wrong(self) -> int:
        """How many angles change."""
        return int(np.count_nonzero(self.angles_rad != self.stated.angles_rad))

    def describe(self) -> str:
        """For the user."""
        yaw, pitch, roll = np.round(np.degrees(self.angles_rad)).astype(int).tolist()
        lever = ", ".join(f"{value:g}" for value in self.stated.lever_arm_m)
        return (
            "ingest.mount does not fit the photos and is not used. These angles fit: "
            f"--set 'ingest.mount={{yaw_deg={yaw}, pitch_deg={pitch}, roll_deg={roll}, lever_arm_m=[{lever}]}}'"
        )

    def apply(self, flight: LoggedFlight) -> LoggedFlight:
        """One wrong angle is corrected. With several, no angle is trusted, and the photos give the attitudes."""
        stated_from_true = enu_from_cam(*np.array(self.stated.angles_rad)).T @ enu_from_cam(*self.angles_rad)

        def correct(frame: Frame) -> Frame:
            if self.n_wrong > 1 or not (frame.has_attitude and frame.has_position):
                return frame.without_attitude()
            frame = frame.with_rotation(rotation_from_quaternion(frame.q_wxyz) @ stated_from_true, flight.origin)
            return replace(frame, sigmas=np.hypot(frame.sigmas, np.repeat([0.0, _ROUGH_DEG], 3)))

        return replace(flight, frames=list(map(correct, flight.frames)))


def check_mount(model: OrientedFlight, mount: Mount) -> MountCheck | None:
    """None if it fits, or if no mount explains the wrong attitudes."""
    whole = model.oriented.model
    if mount.angles_rad is None or whole is None:
        return None
    # Short baselines fit any mount, so the log may have been kept. Their whole model does not.
    is_kept = model.found.is_log_kept
    found = place_model(model.oriented.graph.context, whole, model.options) if is_kept else model.found
    if check := fit_mount(list(judge_log(found, model.options).values()), mount):
        return check
    return MountCheck(mount, np.array(mount.angles_rad)) if is_kept or _is_tilted(found) else None


def fit_mount(verdicts: Sequence[LogVerdict], mount: Mount) -> MountCheck | None:
    """None unless most attitudes are wrong, all by one rotation."""
    offsets = np.array([one.logged_from_true for one in verdicts if one.yaw and np.isfinite(one.off_deg)])
    if mount.angles_rad is None or 2 * len(offsets) <= len(verdicts):
        return None
    mean = Rotation.from_matrix(offsets).mean().as_matrix()
    if np.median(np.linalg.norm(vector_from_rotation(mean.T @ offsets), axis=1)) > _WRONG_RAD:
        return None
    stated_rad = np.array(mount.angles_rad)
    return MountCheck(mount, _change_fewest(stated_rad, enu_from_cam(*stated_rad) @ mean))


def _is_tilted(found: Orientation) -> bool:
    """Whether the logged attitudes are so against the first poses, but too little to be replaced."""
    if not (first := found.flight.first_poses):
        return False
    logged = stack_poses(select(found.flight.logged_poses, first))
    return bool(_TILTED_RAD < np.median(tilt_errors(stack_poses(first).rotation, logged.rotation)) < _WRONG_RAD)


def _change_fewest(stated_rad: Floats, rotation: Floats) -> Floats:
    """Yaw, pitch and roll of a rotation (3, 3). If one changed angle explains it, the others stay as stated."""
    changes_rad = np.radians(np.arange(-180.0, 180.0))
    trials_rad = (stated_rad + changes_rad[:, None, None] * np.eye(3)).reshape(-1, 3)
    off_rad = np.linalg.norm(vector_from_rotation(rotation.T @ enu_from_cam(*trials_rad.T)), axis=1)
    return trials_rad[np.argmin(off_rad)] if off_rad.min() < _WRONG_RAD else np.array(gimbal_angles(rotation))
