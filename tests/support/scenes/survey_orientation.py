"""The true poses of a survey without photos, and the orientation that faultless photos would give."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import FirstPose, Flight, PhotoTags
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose, PoseSigmas
from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.refine.flight.focal_length import FreeFocal

HEIGHT_M, PER_STRIP = 50.0, 6
LENS = Camera("pinhole", 1600, 1200, 1400.0, 1400.0, 810.0, 590.0)
LENS_SIGMAS = LensSigmas(0.02, 0.001, 8.0, 4.0, 0.01)
OWN = PoseSigmas(np.full(3, 0.1), np.radians([0.3, 0.1, 0.1]))
COMMON = PoseSigmas(np.full(3, 1.0), np.radians([1.0, 0.5, 0.5]))
NO_TAGS = PhotoTags()


def attitude(yaw_deg: float, pitch_deg: float, roll_deg: float = 0.0) -> Floats:
    """(3, 3) enu_from_cam by SciPy: yaw is clockwise from north, and a pitch of -90 deg looks down."""
    return Rotation.from_euler("ZXZ", [-yaw_deg, pitch_deg - 90.0, roll_deg], degrees=True).as_matrix()


def true_poses(pitch_deg: float = -60.0) -> dict[str, CameraPose]:
    """Three strips, north and south in turn, with 10 m between the photos and 15 m between the strips."""
    rng, poses = np.random.default_rng(3), {}
    for number in range(3 * PER_STRIP):
        strip, step = divmod(number, PER_STRIP)
        place = (15.0 * strip, 10.0 * (PER_STRIP - 1 - step if strip % 2 else step), HEIGHT_M)
        angles_deg = rng.normal((180.0 * strip, pitch_deg, 0.0), 1.0)
        poses[f"f{number:02d}"] = CameraPose(attitude(*angles_deg), rng.normal(place, 0.3))
    return poses


def orientation_of(
    truth: Mapping[str, CameraPose],
    wrong: Mapping[str, CameraPose] | None = None,
    lens: Camera = LENS,
    focal_sigma: float = 0.01,
    common: PoseSigmas = COMMON,
    tags: PhotoTags = NO_TAGS,
) -> Orientation:
    """The photos show `truth` and `lens`. The log has the true poses, except for the `wrong` ones."""
    logged = {**truth, **(wrong or {})}
    flight = Flight(
        dict.fromkeys(truth),
        dict.fromkeys(truth, LENS),
        {name: MeasuredPose(pose.rotation, pose.centre, OWN, common) for name, pose in logged.items()},
        lens_sigmas=dict.fromkeys(truth, LENS_SIGMAS),
        photo_tags=dict.fromkeys(truth, tags),
        first_poses={name: FirstPose(pose.rotation, pose.centre, lens, HEIGHT_M) for name, pose in truth.items()},
    )
    covariances = dict.fromkeys(truth, np.radians(0.5) ** 2 * np.eye(3))
    focals = dict.fromkeys(truth, FreeFocal(lens.fx, focal_sigma))
    return Orientation(flight, [], {}, covariances=covariances, focals=focals)


def with_turned_pixels(pose: CameraPose, quarters: int) -> CameraPose:
    """The camera that takes the same photo, turned clockwise. Each quarter turn brings the top to the right."""
    right, down, forward = pose.rotation.T
    for _ in range(quarters):
        right, down = -down, right
    return CameraPose(np.column_stack([right, down, forward]), pose.centre)
