"""The cameras that a registration places, and the error of the depths that they show."""

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.score.ray_errors import DepthView, RayErrors, measure_whole_error
from epitransfer.pipeline.score.reference import FrameView
from epitransfer.pipeline.score.registered_cameras import CameraPlacement
from tests.support.scenes.score_scenes import CAMERA

COUNT = 400
NOISE = 0.001


def test_a_camera_returns_to_where_it_was_before_the_map_was_moved():
    true = CameraPose(Rotation.from_euler("xz", [160, 30], degrees=True).as_matrix(), np.array([40.0, -20.0, 60.0]))
    true_middle_m = np.array([5.0, 3.0, 1.0])
    similarity = np.array([1.0, -2.0, 3.0, 0.002, -0.001, 0.003, 0.01])
    turn = Rotation.from_rotvec(similarity[3:6]).as_matrix()
    middle_m = true_middle_m + similarity[:3]
    mapped = CameraPose(turn @ true.rotation, middle_m + 1.01 * turn @ (true.centre - true_middle_m))
    placement = CameraPlacement(middle_m, similarity, np.eye(7), np.ones(7, bool))
    placed = placement.place(FrameView("f", CAMERA, mapped, np.eye(6))).pose
    assert placed.centre == pytest.approx(true.centre)
    assert placed.rotation == pytest.approx(true.rotation)


def view(common, sigma):
    error = common + np.random.default_rng(0).normal(0.0, NOISE, COUNT)
    zeros = dict.fromkeys(RayErrors._fields, np.zeros(COUNT))
    return DepthView(RayErrors(**zeros | {"error": error, "sigma": np.full(COUNT, NOISE)}), sigma)


def test_two_of_three_true_errors_lie_within_the_sigma():
    rng = np.random.default_rng(1)
    within = []
    for common, of_cameras in rng.normal(0.0, (0.01, 0.002), (150, 2)):
        true = np.quantile(np.abs(view(common, 0.0).rays.error), 0.683)
        facts = measure_whole_error(view(common + of_cameras, 0.002), None, has_scale=True, has_lens=True)
        within.append(abs(facts.depth.measured - true) < facts.depth_sigma)
    assert 0.6 < np.mean(within) < 0.8


@pytest.mark.parametrize(("has_scale", "has_lens"), [(False, True), (True, False)])
def test_without_a_scale_or_a_lens_only_rtk_measures_the_depths(has_scale, has_lens):
    by_fit = view(0.0, 0.04)
    for by_log in (None, view(0.03, 0.03)):
        facts = measure_whole_error(by_fit, by_log, has_scale=has_scale, has_lens=has_lens)
        assert (facts.depth, facts.shared_depth_sigma) == (None, 0.04)
    facts = measure_whole_error(by_fit, view(0.03, 0.001), has_scale=has_scale, has_lens=has_lens)
    assert (facts.depth_basis, facts.depth.measured) == ("delivered", pytest.approx(0.03, abs=NOISE))
    assert facts.depth_sigma == pytest.approx(0.001, rel=0.1)


def test_the_sigma_spans_both_if_rtk_and_the_lens_contradict_each_other():
    facts = measure_whole_error(view(0.0, 0.003), view(0.02, 0.001), has_scale=True, has_lens=True)
    assert facts.depth.measured == pytest.approx(NOISE, rel=0.15)
    assert facts.depth_sigma == pytest.approx(0.02, rel=0.1)


def test_rough_positions_do_not_widen_the_sigma_however_far_off_they_are():
    facts = measure_whole_error(view(0.01, 0.002), view(0.2, 0.03), has_scale=True, has_lens=True)
    assert (facts.depth_basis, facts.depth_sigma) == ("registered", pytest.approx(0.002, rel=0.1))
