"""Heights above take-off have the error of scale of their barometer."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import FramePair
from epitransfer.pipeline.refine.flight.systematic_errors import BAROMETER, model_systematic_errors
from tests.support.scenes.refinement_scenes import Errors, log_of, logged, matches_by_pair, placement, refined_flight

FRAMES, TOO_LOW = 12, 0.06


def flown(heights_m):
    """The true poses of two legs, and their log with a barometer in warm air."""
    rng = np.random.default_rng(0)
    centres = [(14.0 * (i // 6), 7.0 * (i % 6), heights_m[i // 6] + rng.normal(0.0, 0.5)) for i in range(FRAMES)]
    truth = {f"f{i:02d}": placement((0.0, -60.0, 0.0), centre) for i, centre in enumerate(centres)}
    poses = {
        name: replace(pose, centre=pose.centre / (1.0, 1.0, 1.0 + TOO_LOW) + rng.normal(0.0, 0.05, 3))
        for name, pose in logged(truth, Errors.none(FRAMES)).items()
    }
    names = list(truth)
    pairs = [FramePair(f"{k}~{j}", names[k], names[j]) for k in range(FRAMES) for j in (k - 1, k - 6) if j >= 0]
    return truth, log_of(poses, pairs), matches_by_pair(truth, pairs, rng, 150)


def height_error(truth, flight):
    frame = flight.frames["f09"]
    return frame.placed.centre[2] - truth["f09"].centre[2], np.sqrt(frame.covariance[5, 5])


@pytest.mark.slow
def test_two_heights_show_the_scale_and_with_it_the_height_of_the_map():
    truth, log, matches = flown((61.0, 31.0))
    before_m, _ = height_error(truth, refined_flight(log, matches))
    assert before_m < -TOO_LOW * 31.0
    flight = refined_flight(log.with_barometric_heights(0.0), matches)
    error_m, sigma_m = height_error(truth, flight)
    assert abs(error_m) < min(2.0 * sigma_m, 0.5 * abs(before_m))
    assert next(one.value for one in flight.systematic_errors if one.name == BAROMETER) == pytest.approx(
        TOO_LOW, abs=0.015
    )


@pytest.mark.slow
def test_one_height_keeps_the_map_in_place_and_widens_its_sigma():
    truth, log, matches = flown((50.0, 50.0))
    before_m, _ = height_error(truth, refined_flight(log, matches))
    error_m, sigma_m = height_error(truth, refined_flight(log.with_barometric_heights(0.0), matches))
    assert error_m == pytest.approx(before_m, abs=0.02)
    assert 1.5 < abs(error_m) / sigma_m < 2.5


def test_a_wrong_height_says_nothing_about_the_scale():
    truth, log, _ = flown((50.0, 50.0))
    poses = list(log.with_barometric_heights(0.0).logged_poses.values())
    poses[4] = replace(poses[4], barometric_m=0.0)
    model = model_systematic_errors(poses, 2.0 * np.arange(FRAMES), np.array([pose.centre for pose in truth.values()]))
    assert np.ptp(model.jacobian[:, 5, model.names.index(BAROMETER)]) == 0.0
