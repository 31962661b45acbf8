"""The paper's fixed virtual views with the errors of a log, on points without pixels."""

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import NEAR_EPIPOLE, NEAR_TRIFOCAL_PLANE, DepthLimits, estimate_by_methods
from epitransfer.pipeline.depth.photo_depths import name_epipole, name_trifocal_plane

CAMERA = Camera("pinhole", 800, 600, 600.0, 600.0, 399.5, 299.5)
AXES = {"lateral": (1.0, 0.0, 0.0), "vertical": (0.0, 1.0, 0.0)}


def transfer(step_m, heading_deg, view, virtual_baseline_m="auto"):
    """A camera that looks 20 degrees down. Returns pixels, the step, and the fixed, adaptive and DLT's depths."""
    rng = np.random.default_rng(0)
    pixels = rng.uniform(0.0, (799.0, 599.0), (3000, 2))
    points = CAMERA.rays(pixels) * step_m * rng.uniform(5.0, 15.0, (3000, 1))
    step = Rotation.from_euler("yx", [heading_deg, 20.0], degrees=True).apply([0.0, 0.0, step_m])
    sigmas = np.repeat([np.radians(0.15), 0.015 * step_m], 3)
    error = sigmas * rng.normal(size=6)
    pose = RelativePose(Rotation.from_rotvec(error[:3]).as_matrix(), step + error[3:], np.diag(sigmas**2))
    src_px = CAMERA.project(points + step) + rng.normal(0.0, 0.2, pixels.shape)
    rays = MatchRays.from_pixels(pixels, src_px, CAMERA, CAMERA, np.tile([0.04, 0.0, 0.04], (3000, 1)))
    methods = f"epitransfer-{view}", "epitransfer", "dlt"
    limits = DepthLimits(0.25, np.inf)
    return pixels, step, *estimate_by_methods(methods, VirtualView.ADAPTIVE, virtual_baseline_m, rays, pose, limits)


def angles_deg(pixels, direction):
    rays = CAMERA.rays(pixels)
    return np.degrees(np.arccos(np.abs(rays @ direction) / np.linalg.norm(rays, axis=1) / np.linalg.norm(direction)))


def off_trifocal_plane_deg(pixels, step, view):
    return 90.0 - angles_deg(pixels, np.cross(step, AXES[view]))


@pytest.mark.parametrize("view", AXES)
@pytest.mark.parametrize("heading_deg", [0.0, 30.0, -45.0])
@pytest.mark.parametrize("step_m", [0.2, 2.0, 20.0])
def test_a_fixed_view_keeps_most_depths_outside_its_band(step_m, heading_deg, view):
    pixels, step, fixed, _, dlt = transfer(step_m, heading_deg, view)
    outside = off_trifocal_plane_deg(pixels, step, view) > 10.0
    assert fixed.kept[outside].sum() > 0.85 * dlt.kept[outside].sum() > 1000


def test_a_given_length_stays():
    _, _, fixed, _, dlt = transfer(20.0, 0.0, "lateral", virtual_baseline_m=1.0)
    assert fixed.kept.sum() < 0.2 * dlt.kept.sum()


def test_masked_depths_name_the_band_and_the_epipole():
    pixels, step, fixed, adaptive, _ = transfer(5.0, 0.0, "lateral")
    named = name_epipole(name_trifocal_plane(fixed, adaptive), pixels, CAMERA, step)
    off_plane, off_epipole = off_trifocal_plane_deg(pixels, step, "lateral"), angles_deg(pixels, step)
    assert set(named.reason[(off_plane < 1.0) & (off_epipole > 20.0)]) == {NEAR_TRIFOCAL_PLANE}
    assert set(named.reason[off_epipole < 2.0]) == {NEAR_EPIPOLE}
    assert off_plane[named.reason == NEAR_TRIFOCAL_PLANE].max() < 20.0
    assert np.array_equal(named.reason == "", fixed.kept)
