"""The errors that poses give a depth and its point, for two cameras side by side."""

from types import SimpleNamespace

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import CameraPose, PoseCovariances
from epitransfer.pipeline.core.geometry.rotations import skew
from epitransfer.pipeline.products.stereo.dense_errors import estimate_shared_errors
from epitransfer.pipeline.products.stereo.view_selection import ViewPlan
from epitransfer.pipeline.products.stereo.views import PinholeView

CAMERA, BASELINE = Camera("pinhole", 320, 240, 300.0, 300.0, 159.5, 119.5), np.array([4.0, 0.0, 0.0])
POINTS = np.array([[12.0, -8.0, 40.0], [-5.0, 3.0, 25.0]])


def estimate(of_ref, of_src):
    """The errors of POINTS from one error of sigma 1, which turns and shifts (6,) each camera."""
    poses = {"ref": CameraPose(np.eye(3), np.zeros(3)), "src": CameraPose(np.eye(3), BASELINE)}
    own, between = np.array([np.outer(of_ref, of_ref), np.outer(of_src, of_src)]), np.outer(of_ref, of_src)[None]
    covariances = PoseCovariances.with_lens_errors(list(poses), own, np.array([[0, 1]]), between, np.zeros((2, 6, 6)))
    flight = SimpleNamespace(refined_poses=poses, pose_covariances=covariances)
    lenses = dict.fromkeys(poses, SeenLens(CAMERA, np.zeros((10, 6)), np.zeros(3)))
    views = {name: PinholeView.from_camera(CAMERA, pose, np.zeros(3), 1) for name, pose in poses.items()}
    return estimate_shared_errors(flight, lenses, views, ViewPlan("ref", POINTS, ("src",), ("src",), ()), POINTS)


@pytest.mark.parametrize(("turn", "shift"), [((0, 0, 0), (1, 2, 3)), ((0.02, -0.03, 0.01), (0, 0, 0))])
def test_moving_both_cameras_moves_the_points_but_changes_no_depth(turn, shift):
    errors = estimate(np.r_[turn, shift], np.r_[turn, shift + np.cross(turn, BASELINE)])
    moves = shift + POINTS @ skew(np.array(turn, float)).T
    assert errors.covariance == pytest.approx(moves[:, :, None] * moves[:, None], abs=1e-6)
    assert errors.depth_share == pytest.approx(0.0, abs=1e-6)


def test_a_depth_shares_the_error_of_the_baseline():
    assert estimate(np.zeros(6), np.r_[0.0, 0.0, 0.0, 0.01 * BASELINE]).depth_share == pytest.approx(0.01, rel=1e-3)
