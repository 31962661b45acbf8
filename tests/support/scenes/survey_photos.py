"""A small nadir survey with exact tags."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, gimbal_angles, rotation_from_vector
from epitransfer.pipeline.example.example import logged_pose
from epitransfer.pipeline.example.flight import FORWARD, Trajectory, frame_id
from epitransfer.pipeline.example.photos import save_photo
from epitransfer.pipeline.example.renderer import Renderer, Shader, add_sensor_noise, camera_rays, file_calibration
from epitransfer.pipeline.example.site import FLIGHT_HEADING_RAD, Site, enu_from_flight_axes
from tests.support.flights import SMALL

FRAMES, SEED = 8, 7


def survey_poses(size: float = 1.0, frames: int = FRAMES, sway: float = 1.0) -> Trajectory:
    """Two lines, there and back, of a camera that looks down. Without `sway`, it keeps its tilt and its height."""
    rng, (line, step) = np.random.default_rng(SEED), np.divmod(np.arange(frames), frames // 2)
    back = line == 1
    level = enu_from_flight_axes(np.column_stack([30.0 * np.where(back, frames // 2 - 1 - step, step), 40.0 * line]))
    heading = FLIGHT_HEADING_RAD + np.pi * back
    unsteady = sway * np.radians(rng.normal(0.0, (2.0, 1.0, 3.0), (frames, 3)))
    aircraft = enu_from_cam(*(unsteady + np.column_stack([heading, np.zeros((frames, 2))])).T)
    return Trajectory(
        time_s=2.0 * np.arange(frames) + 40.0 * line,
        leg=(FORWARD,) * frames,
        centre_in_enu_m=np.column_stack([size * level, np.full(frames, 80.0)])
        + sway * rng.normal(0.0, size, (frames, 3)),
        angles_rad=gimbal_angles(aircraft @ rotation_from_vector(np.array([-0.5 * np.pi, 0.0, 0.0]))),
        velocity_m_s=np.zeros((frames, 3)),
    )


def write_survey(
    folder: Path, camera: Camera = SMALL, size: float = 1.0, frames: int = FRAMES, sway: float = 1.0
) -> tuple[Path, Trajectory]:
    """The folder with the photos of `survey_poses`, and these poses."""
    site, true_poses = Site.from_seed(SEED), survey_poses(size, frames, sway)
    folder.mkdir(exist_ok=True)
    calibration = file_calibration(SMALL)
    renderer = Renderer(camera, camera_rays(camera), Shader.from_site(site))
    for k in range(frames):
        picture, _ = renderer.render(true_poses.rotation_enu_from_cam[k], true_poses.centre_in_enu_m[k], None)
        image = add_sensor_noise(picture, np.random.default_rng(k))
        save_photo(folder / f"{frame_id(k)}.JPG", image, calibration, logged_pose(site, true_poses, k))
    return folder, true_poses
