"""Points on the ground of the small survey with their true pixels, and its photos without good positions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import yaml
from PIL import Image

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.example.example import logged_pose
from epitransfer.pipeline.example.flight import frame_id
from epitransfer.pipeline.example.photos import exif_tags, save_untagged_photo
from epitransfer.pipeline.example.renderer import file_calibration
from epitransfer.pipeline.example.site import Site, enu_from_flight_axes
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from tests.support.flights import SMALL
from tests.support.scenes.survey_photos import FRAMES, SEED, survey_poses

SITE = Site.from_seed(SEED)
# Forward and right, m: the corners, the middle, and points between them.
SPREAD = ((10, -10), (80, -10), (80, 50), (10, 50), (45, 20), (30, 0), (60, 40), (65, 5), (25, 35))
ROW = ((10, 20), (45, 20), (80, 20))


def true_poses(model_from_enu: Similarity | None = None) -> dict[str, FirstPose]:
    """The poses of the survey by frame, in ENU or in the frame of a model."""
    poses, moved = survey_poses(), model_from_enu or Similarity(1.0, np.eye(3), np.zeros(3))
    each = zip(poses.rotation_enu_from_cam, poses.centre_in_enu_m, strict=True)
    return {
        frame_id(k): FirstPose(moved.rotation @ rotation, moved.points(centre), SMALL, 80.0 * moved.scale)
        for k, (rotation, centre) in enumerate(each)
    }


def mark_points(places: Sequence[tuple[float, float]] = SPREAD) -> list[GroundControlPoint]:
    """Points P0, P1, ... on the ground, ENU, with exact pixels in each photo that has them in its frame."""
    points = []
    for k, (east, north) in enumerate(enu_from_flight_axes(np.array(places, np.float64))):
        place = np.array([east, north, float(SITE.terrain.height(east, north))])
        rays = {name: (place - pose.centre) @ pose.rotation for name, pose in true_poses().items()}
        seen = {name: SMALL.project(ray) for name, ray in rays.items() if np.abs(ray[:2]).max() < ray[2]}
        seen = {name: pixel for name, pixel in seen.items() if SMALL.contains(pixel)}
        points.append(GroundControlPoint(f"P{k}", place, 0.02, tuple(seen), np.array([*seen.values()])))
    return points


def write_gcp_list(path: Path, crs: str, points: Sequence[GroundControlPoint], coordinates: Floats) -> Path:
    """Writes the marks of points with these coordinates (n, 3)."""
    rows = [
        f"{x:.9f} {y:.9f} {z:.4f} {u:.2f} {v:.2f} {frame}.JPG {point.name}"
        for point, (x, y, z) in zip(points, coordinates, strict=True)
        for frame, (u, v) in zip(point.frames, point.pixels, strict=True)
    ]
    path.write_text("\n".join([crs, *rows, ""]), encoding="utf-8")
    return path


def write_loose_photos(survey: Path, folder: Path, noise_m: float | None = None) -> None:
    """Copies the photos of the survey without attitudes; without positions, or with positions of this noise.

    `camera.yaml` beside them has the true lens. EXIF lacks its aspect ratio, which alone would cost 15 cm of height.
    """
    folder.mkdir(exist_ok=True)
    lens = {
        "image_width": SMALL.width,
        "image_height": SMALL.height,
        "camera_matrix": {"rows": 3, "cols": 3, "data": [SMALL.fx, 0, SMALL.cx, 0, SMALL.fy, SMALL.cy, 0, 0, 1]},
        "distortion_model": "plumb_bob",
        "distortion_coefficients": {"rows": 1, "cols": 5, "data": list(SMALL.distortion)},
    }
    (folder / "camera.yaml").write_text(yaml.safe_dump(lens), encoding="utf-8")
    poses, calibration = survey_poses(), file_calibration(SMALL)
    errors_m = np.random.default_rng(SEED).normal(0.0, noise_m or 0.0, (FRAMES, 3))
    noisy = replace(poses, centre_in_enu_m=poses.centre_in_enu_m + errors_m)
    for k in range(FRAMES):
        name = f"{frame_id(k)}.JPG"
        with Image.open(survey / name) as photo:
            if noise_m is None:
                save_untagged_photo(folder / name, np.asarray(photo), calibration, poses.exposure(k))
            else:
                photo.save(folder / name, quality=95, exif=exif_tags(calibration, logged_pose(SITE, noisy, k)))
