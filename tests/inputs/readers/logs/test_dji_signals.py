"""Echoes of the photo flag, and the zero of the gimbal's heading."""

import numpy as np
import pytest

from epitransfer.pipeline.inputs.readers.flight_log import MessageTable
from epitransfer.pipeline.inputs.readers.logs.dji_signals import align_gimbal, drop_echoes


@pytest.mark.parametrize("step_s", [0.7, 1.0, 2.0])
def test_each_flag_of_an_uneven_timer_is_a_photo(step_s):
    for seed in range(20):
        steps_s = np.random.default_rng(seed).normal(step_s, 0.2, 100)
        assert len(drop_echoes(np.int64(1e9 * np.cumsum(steps_s)))) == 100


def test_echoes_count_as_one_photo():
    rises_s = np.array([10.0, 11.0, 11.9, 20.0, 21.0, 30.0, 40.0, 40.8])
    assert (drop_echoes(np.int64(1e9 * rises_s)) / 1e9).tolist() == [10.0, 20.0, 30.0, 40.0]


@pytest.mark.parametrize(("logged_deg", "kept_deg"), [(90.0, 90.0), (-89.0, -89.0), (12.0, 0.0), (165.0, 0.0)])
def test_a_gimbal_that_looks_aside_is_not_turned_back(logged_deg, kept_deg):
    compass_deg = np.linspace(0.0, 120.0, 50)
    table = MessageTable("OSD", np.arange(50), {"vehicle_yaw": compass_deg, "gimbal_yaw": compass_deg + logged_deg})
    assert align_gimbal(table, {}).column("gimbal_yaw") == pytest.approx(compass_deg + kept_deg, abs=1e-9)
