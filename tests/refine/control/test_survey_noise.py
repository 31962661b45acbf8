"""Blunders and noise of control points; benchmarks/simulated/rough_control.py draws many more networks."""

import numpy as np
import pytest

from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Comparison
from epitransfer.pipeline.refine.control.survey_noise import estimate_survey_noise
from epitransfer.pipeline.refine.flight.control_path import NO_DATUM
from tests.support.truth.control_draws import draw_control


def survey(seed, noise_m=0.02, wrong_m=0.0, count=9, datums=SAME_DATUMS):
    """Points that state 2 cm, in a map that is exact but for a shift of 1 m."""
    rng = np.random.default_rng(seed)
    ours_m = rng.uniform(0.0, (100.0, 100.0, 5.0), (count, 3))
    off_m = rng.normal(0.0, noise_m, (count, 3)) + wrong_m
    covariance = np.kron(np.ones((count, count)), np.eye(3)) + 0.02**2 * np.eye(3 * count)
    compared = Comparison(ours_m, ours_m + off_m, covariance, [f"p{k}" for k in range(count)])
    return estimate_survey_noise(compared, np.full((count, 3), 0.02), datums), off_m


def test_the_noise_is_the_sample_variance():
    found, off_m = survey(0, (0.3, 0.3, 0.9))
    east, north, up = off_m.var(axis=0, ddof=1)
    assert found.noise_m == pytest.approx(np.sqrt([(east + north) / 2.0, up]))
    assert [(one.count, one.redundancy, one.passed) for one in found.groups] == [(18, 16.0, False), (9, 8.0, False)]
    assert not found.blunders
    assert not found.shared_m.any()


def test_sound_points_keep_their_sigmas():
    found = [survey(seed)[0] for seed in range(30)]
    assert all(one.noise_m is None and not one.contradictions for one in found)


@pytest.mark.parametrize(("noise_m", "rows"), [(0.02, [3]), (0.02, [1, 6]), (0.3, [3])])
def test_blunders_are_named_and_are_no_noise(noise_m, rows):
    found, _ = survey(1, noise_m, np.outer(np.isin(np.arange(9), rows), (6.0, 0.0, 0.0)))
    assert sorted(found.blunders) == [f"p{row}" for row in rows]
    assert found.groups[0].used_sigma == pytest.approx(noise_m, rel=0.3)


def test_four_heights_without_a_log_cannot_tell_which_is_wrong():
    found, _ = survey(2, wrong_m=np.outer([1, 0, 0, 0], (0.0, 0.0, 0.5)), count=4, datums=NO_DATUM)
    assert not found.blunders
    assert found.noise_m[1] > 0.1


def test_a_rough_survey_may_be_as_far_off_as_it_is_from_the_log():
    assert survey(3, 1.0, (0.0, 0.0, 6.0))[0].shared_m == pytest.approx([0.0, 0.0, 6.0], abs=0.7)
    assert not survey(3, 0.02, (0.0, 0.0, 6.0))[0].shared_m.any()


@pytest.mark.costly
@pytest.mark.parametrize("has_log", [True, pytest.param(False, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("kind", "words"),
    [
        pytest.param("sound", "", marks=pytest.mark.slow),
        pytest.param("rough", "most are far worse than stated", marks=pytest.mark.slow),
        ("blunder", "p0 alone"),
    ],
)
def test_control_takes_one_way_to_the_verdict(kind, words, has_log):
    found = draw_control(kind, 0, has_log=has_log, count=8)
    assert found.reasons.startswith(words)
    assert bool(found.reasons) == bool(words)
    assert found.left_out == ("p0",) * (kind == "blunder")
    assert found.off < 3.0
