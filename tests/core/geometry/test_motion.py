"""The velocities of exposures, on two strips whose true velocities are known."""

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.motion import choose_velocities
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from tests.support.scenes.survey_orientation import COMMON, OWN

NORTH_M = 14.0 * np.arange(5)
CENTRES_M = np.column_stack([np.repeat([0.0, 20.0], 5), [*NORTH_M, *NORTH_M[::-1]], np.zeros(10)])
TIMES_S = 2.0 * np.arange(10) + np.repeat([0.0, 3.0], 5)
TRUE_M_S = np.outer(np.repeat([7.0, -7.0], 5), (0.0, 1.0, 0.0))


def choose(logged):
    poses = [MeasuredPose(np.eye(3), np.zeros(3), OWN, COMMON, velocity_m_s=velocity) for velocity in logged]
    return choose_velocities(poses, CENTRES_M, TIMES_S)


def test_no_velocity_is_fitted_across_a_turn():
    velocity, sigma = choose([None] * 10)
    assert velocity == pytest.approx(TRUE_M_S)
    assert sigma[0] == pytest.approx(0.0)
    assert sigma[4, 1] > 1.0


def test_the_log_knows_that_the_drone_brakes_for_each_photo():
    assert choose(0.05 * TRUE_M_S)[0] == pytest.approx(0.05 * TRUE_M_S)


@pytest.mark.parametrize("logged", [0.0 * TRUE_M_S, -TRUE_M_S, TRUE_M_S[:, [1, 0, 2]]])
def test_placeholders_and_other_axes_give_way_to_the_path(logged):
    assert choose(logged)[0] == pytest.approx(TRUE_M_S)
