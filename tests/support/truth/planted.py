"""Logged poses with known errors."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from epitransfer.pipeline.core.flight import camera_pose_row
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose
from epitransfer.pipeline.core.geometry.rotations import gimbal_angles, rotation_from_vector
from tests.support.truth.flight_truth import TruePose

POSITION, GIMBAL = ("east_m", "north_m", "up_m"), ("yaw_deg", "pitch_deg", "roll_deg")


def pose_columns(pose: MeasuredPose) -> dict[str, object]:
    """The columns of `frames` with a pose and its sigmas, as in a local frame."""
    whole_m = np.hypot(pose.own.position_m, pose.common.position_m)
    whole_deg = np.degrees(np.hypot(pose.own.gimbal_rad, pose.common.gimbal_rad))
    own_deg = np.degrees(pose.own.gimbal_rad)
    angles = np.degrees(gimbal_angles(pose.rotation))
    return {
        # Matching would prefer a latitude to the position in ENU.
        "latitude_deg": None,
        "longitude_deg": None,
        "height_m": float(pose.centre[2]),
        **camera_pose_row(CameraPose(pose.rotation, pose.centre)),
        **dict(zip(GIMBAL, angles.tolist(), strict=True)),
        **{f"sigma_{name}": float(value) for name, value in zip(POSITION, whole_m, strict=True)},
        **{f"sigma_{name}": float(value) for name, value in zip(GIMBAL, whole_deg, strict=True)},
        **{f"own_sigma_{name}": float(value) for name, value in zip(POSITION, pose.own.position_m, strict=True)},
        **{f"own_sigma_{name}": float(value) for name, value in zip(GIMBAL, own_deg, strict=True)},
    }


def redrawn_poses(
    truth: Mapping[str, TruePose], logged: Mapping[str, MeasuredPose], rng: np.random.Generator
) -> dict[str, MeasuredPose]:
    """Poses as another log of the same flight would give them, with the errors that the table's sigmas say."""
    common_m, common_rad = rng.normal(size=3), rng.normal(size=3)
    out = {}
    for name, pose in logged.items():
        own_m, own_rad = rng.normal(size=3), rng.normal(size=3)
        shift = own_m * pose.own.position_m + common_m * pose.common.position_m
        turn = own_rad * pose.own.gimbal_rad + common_rad * pose.common.gimbal_rad
        true = truth[name]
        out[name] = MeasuredPose(turned(true.rotation, turn), true.centre + shift, pose.own, pose.common)
    return out


def turned(rotation: Floats, turn_rad: Floats) -> Floats:
    """An attitude (enu_from_cam) off by yaw, pitch and roll as `frames` defines them, written without the closed form.

    Yaw is about the vertical, pitch about the camera's right axis, roll about the level forward axis.
    """
    yaw, pitch, roll = turn_rad
    level_forward = np.cross([0.0, 0.0, 1.0], rotation[:, 0])
    level_forward /= np.linalg.norm(level_forward)
    out: Floats = (
        rotation_from_vector(np.array([0.0, 0.0, -yaw]))
        @ rotation_from_vector(roll * level_forward)
        @ rotation
        @ rotation_from_vector(np.array([pitch, 0.0, 0.0]))
    )
    return out
