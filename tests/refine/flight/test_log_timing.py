"""What the times of logged positions do to a flight: a delay, its jitter, and fixes that RTK has lost."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.poses import LogOffsets, PoseSigmas, common_covariance
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PositionAccuracy
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import pose_sigmas
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.refine.flight.systematic_errors import CLOCK, LEVER, POSITION, model_systematic_errors
from epitransfer.pipeline.refine.flight.timing_jitter import measure_steps
from tests.support.scenes import refinement_scenes as scenes

FRAMES, RTK_M, DELAY_S = 12, 0.014, 0.06
HEADING_RAD = np.radians(113.0)
FORWARD = np.array([np.sin(HEADING_RAD), np.cos(HEADING_RAD), 0.0])
RIGHT = np.cross(FORWARD, (0.0, 0.0, 1.0))
VELOCITY = np.tile(2.5 * FORWARD, (FRAMES, 1))
TRUTH = scenes.straight(FRAMES, "sideways")


def log_with_rtk(velocity, late_s, jitter_s=0.001):
    """The poses of an autopilot whose positions are `late_s` old."""
    errors = scenes.Errors.drawn(np.random.default_rng(0), FRAMES, replace(scenes.OWN, position_m=np.full(3, RTK_M)))
    errors.common[3:] = 0.0
    errors.own[:, 3:] -= velocity * np.reshape(late_s, (-1, 1))
    poses = {}
    for (name, pose), speed in zip(scenes.logged(TRUTH, errors).items(), velocity, strict=True):
        own = PoseSigmas(np.hypot(RTK_M, jitter_s * speed), scenes.OWN.gimbal_rad)
        common = PoseSigmas(np.sqrt(RTK_M**2 + 0.02**2 + (DELAY_S * speed) ** 2), scenes.COMMON.gimbal_rad)
        poses[name] = replace(pose, own=own, common=common, offsets=LogOffsets(speed, DELAY_S, jitter_s, 0.02))
    return poses


def adjust(poses, options=DEFAULT_OPTIONS):
    """The flight, the errors (n, 3) of its centres, and their covariances (n, 3, 3)."""
    pairs = scenes.chained(list(TRUTH), 3)
    matches = scenes.matches_by_pair(TRUTH, pairs, np.random.default_rng(1), 80)
    flight = scenes.refined_flight(scenes.log_of(poses, pairs), matches, options)
    off_m = np.array([flight.frames[name].placed.centre - pose.centre for name, pose in TRUTH.items()])
    return flight, off_m, np.array([flight.errors.between(name, name)[3:, 3:] for name in TRUTH])


@pytest.mark.costly
def test_along_one_strip_a_delay_is_a_shift_and_stays_in_the_sigmas():
    _, off_m, covariance = adjust(log_with_rtk(VELOCITY, DELAY_S))
    assert np.mean(off_m @ FORWARD) == pytest.approx(-2.5 * DELAY_S, abs=0.02)
    assert np.sqrt(FORWARD @ covariance @ FORWARD) == pytest.approx(2.5 * DELAY_S, rel=0.15)
    assert np.sqrt(RIGHT @ covariance @ RIGHT).max() < 0.05


@pytest.mark.costly
def test_changes_of_the_logged_speed_show_the_delay():
    velocity = VELOCITY * np.resize([0.3, 1.7], FRAMES)[:, None]
    flight, off_m, covariance = adjust(log_with_rtk(velocity, 0.1))
    (clock,) = (one for one in flight.systematic_errors if one.name == CLOCK)
    assert abs(clock.value - 0.1) < 3.0 * clock.sigma < 0.03
    assert np.abs(off_m @ FORWARD).max() < 3.0 * np.sqrt(FORWARD @ covariance @ FORWARD).max() < 0.15


@pytest.mark.costly
@pytest.mark.parametrize("ways", [[1.0], [1.0, 1.0, 1.0, -1.0, -1.0, -1.0]])
def test_the_sigmas_cover_two_drones_with_different_delays(ways):
    is_second = np.arange(FRAMES) >= FRAMES // 2
    velocity = 3.0 * VELOCITY * np.resize(ways, FRAMES)[:, None]
    poses = log_with_rtk(velocity, np.where(is_second, DELAY_S, 2.0 * DELAY_S))
    poses = {name: replace(poses[name], sortie=1 + int(second)) for name, second in zip(poses, is_second, strict=True)}
    _, off_m, covariance = adjust(poses)
    sigma_m = np.sqrt(FORWARD @ covariance @ FORWARD)
    assert np.all(np.abs(off_m @ FORWARD) < 2.0 * sigma_m)
    assert sigma_m.max() < 1.5 * 7.5 * DELAY_S


def test_a_delay_moves_opposite_strips_opposite_ways():
    one, back, *_ = log_with_rtk(VELOCITY * np.resize([1.0, -1.0], FRAMES)[:, None], 0.0).values()
    expected_m2 = RTK_M**2 + 0.02**2 - (2.5 * DELAY_S) ** 2
    assert FORWARD @ common_covariance(one, back)[3:, 3:] @ FORWARD == pytest.approx(expected_m2)


@pytest.mark.costly
def test_jitter_leaves_the_positions_their_accuracy_across_the_strip():
    poses = log_with_rtk(VELOCITY, np.random.default_rng(2).normal(0.0, 0.3, FRAMES), jitter_s=0.3)
    _, off_m, covariance = adjust(poses)
    _, _, without = adjust({name: replace(pose, offsets=None) for name, pose in poses.items()})
    sigma_m = np.sqrt(RIGHT @ covariance @ RIGHT).max()
    assert np.abs(off_m @ RIGHT).max() < 2.0 * sigma_m
    assert sigma_m < 0.5 * np.sqrt(RIGHT @ without @ RIGHT).max()


def test_the_steps_of_a_long_log_show_its_jitter():
    rng, velocity = np.random.default_rng(3), np.tile(6.0 * FORWARD, (400, 1))
    errors_m = (velocity * rng.normal(0.0, 0.3, (400, 1)) + rng.normal(0.0, 0.1, (400, 3)))[:, :2]
    # The median size of a difference between two normal errors, in their sigmas.
    median = 0.6745 * np.sqrt(2.0)
    assert measure_steps(errors_m, velocity, 30) == pytest.approx((median * 0.1, median * 0.3), rel=0.15)
    assert measure_steps(errors_m[:24], velocity[:24], 30) is None


@pytest.mark.costly
def test_frames_that_have_lost_the_rtk_fix_do_not_pull_the_others():
    poses = log_with_rtk(VELOCITY, 0.0)
    for name in list(poses)[-5:]:
        common = replace(poses[name].common, position_m=np.full(3, 0.6))
        poses[name] = replace(poses[name], centre=poses[name].centre + 0.4 * RIGHT, common=common)
    assert np.abs(adjust(poses)[1] @ RIGHT).max() < 0.08


@pytest.mark.costly
def test_the_noise_of_a_log_does_not_vanish():
    """Its residuals are smaller than the weight of the matches lets expect, so each round would ask for less."""
    poses = scenes.logged(TRUTH, scenes.Errors.none(FRAMES))
    found = adjust(poses)[0].noise_factors
    assert [found[name] for name in ("yaw", "pitch", "roll")] == pytest.approx([1.0] * 3)
    assert adjust(poses, replace(DEFAULT_OPTIONS, least_noise_share=0.0))[0].noise_factors["yaw"] < 0.3


def test_no_prior_is_zero_because_of_rtk_tags():
    sigmas = pose_sigmas("M3E", PositionAccuracy(50, 0.01, 0.01, 0.02), "ellipsoidal")
    own_m, whole_m = np.array(sigmas.own_position_m), np.array(sigmas.position_m)
    common = replace(scenes.COMMON, position_m=np.sqrt(whole_m**2 - own_m**2))
    poses = scenes.logged(TRUTH, scenes.Errors.none(FRAMES), replace(scenes.OWN, position_m=own_m), common)
    model = model_systematic_errors(list(poses.values()), 2.0 * np.arange(FRAMES))
    assert {CLOCK, *LEVER, *POSITION} <= {*model.names}
    assert model.drift_sigma_m.all()
