"""Flights that only pairs at a wide angle hold together: oblique photos beside nadir ones, and a loop with gaps."""

from dataclasses import replace
from datetime import timedelta

import numpy as np
import pandas as pd
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.example.flight import FIRST_EXPOSURE
from epitransfer.pipeline.example.photos import save_untagged_photo
from epitransfer.pipeline.example.renderer import CAMERA, Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import Site, enu_from_flight_axes

LAYOUTS = "oblique", "loop"
LENS = CAMERA.resize(640, 480)
_HEIGHT_M = 35.0
_SIGMA_M = 0.3
_SIGMA_DEG = 1.0
_FOCAL_SIGMA = 0.03


def _look_inwards(bearings_deg, tilt_deg):
    """Rows of east, north, yaw and pitch."""
    radius_m = _HEIGHT_M * np.tan(np.radians(tilt_deg))
    pitch = np.radians(tilt_deg - 90.0)
    return [(-radius_m * np.sin(yaw), -radius_m * np.cos(yaw), yaw, pitch) for yaw in np.radians(bearings_deg)]


def _plan(layout, site):
    """The true rotations and centres."""
    if layout == "oblique":
        rows = [(east, north, 0.0, -0.5 * np.pi) for east in (-6, 6) for north in (-12, -4, 4, 12)]
        rows += _look_inwards([0, 14, 28, 42], 45.0)
    else:
        rows = _look_inwards([start + 18 * k for start in (0, 180) for k in range(8)], 48.0)
    east, north, yaw, pitch = np.transpose(rows)
    middle_m = enu_from_flight_axes(np.array([45.0, 0.0]))
    up = np.full(len(rows), site.terrain.height(*middle_m) + _HEIGHT_M)
    return enu_from_cam(yaw, pitch, 0.0 * yaw), np.column_stack([east + middle_m[0], north + middle_m[1], up])


def write_flight(folder, layout, seed):
    """Writes photos with a rough focal length, and noisy poses; returns the words that name them in a run."""
    rng = np.random.default_rng([seed, LAYOUTS.index(layout)])
    site = Site.from_seed(seed)
    renderer = Renderer(LENS, camera_rays(LENS), Shader.from_site(site))
    factor = rng.normal(1.0, _FOCAL_SIGMA)
    tagged = replace(LENS, fx=factor * LENS.fx, fy=factor * LENS.fy)
    (folder / "photos").mkdir(parents=True, exist_ok=True)
    rows = []
    for k, (rotation, centre_m) in enumerate(zip(*_plan(layout, site), strict=True)):
        image = add_sensor_noise(renderer.render(rotation, centre_m)[0], rng)
        save_untagged_photo(
            folder / "photos" / f"{k:02d}.JPG", image, tagged, FIRST_EXPOSURE + timedelta(seconds=3 * k)
        )
        logged = Rotation.from_rotvec(rng.normal(0.0, _SIGMA_DEG, 3), degrees=True) * Rotation.from_matrix(rotation)
        rows.append((f"{k:02d}.JPG", *rng.normal(centre_m, _SIGMA_M), *logged.as_quat()))
    columns = "image", "x_m", "y_m", "z_m", "qx", "qy", "qz", "qw"
    pd.DataFrame(rows, columns=columns).to_csv(folder / "poses.csv", index=False)
    sigmas = f"--set=ingest.pose_sigma_m={_SIGMA_M}", f"--set=ingest.pose_sigma_deg={_SIGMA_DEG}"
    return [
        "--photos",
        folder / "photos",
        "--logs",
        folder / "poses.csv",
        *sigmas,
        "--set=refine.trajectory_scale_sigma=0",
    ]


def measure_errors(run, layout, seed):
    """(n, 3) errors of the points against the places that their pixels show, and their sigmas."""
    site = Site.from_seed(seed)
    points = pd.read_parquet(run / "points")
    errors_m = points[["x", "y", "z"]].to_numpy(copy=True)
    for k, (rotation, centre_m) in enumerate(zip(*_plan(layout, site), strict=True)):
        own = (points["frame_id"] == f"{k:02d}").to_numpy()
        rays = LENS.rays(points.loc[own, ["u", "v"]].to_numpy(np.float64)) @ rotation.T
        errors_m[own] -= centre_m + rays * site.cast(centre_m, rays).distance[:, None]
    return errors_m, points[["sigma_x_m", "sigma_y_m", "sigma_z_m"]].to_numpy()
