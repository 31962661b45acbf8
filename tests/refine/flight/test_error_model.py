"""A block of nadir photos under the errors of real logs: its level, its focal length, and their sigmas."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from epitransfer.pipeline.refine.flight.systematic_errors import DRIFTS, model_systematic_errors
from tests.support.scenes.refinement_scenes import DEG, OWN, log_of, matched, named, placement, seen_in
from tests.support.shortcuts import refine_flight

TRUE = Camera("pinhole", 1600, 1200, 1100.0, 1100.0, 799.5, 599.5)
COMMON = PoseSigmas(np.array([1.5, 1.5, 0.5]), np.array([2.5, 1.5, 1.0]) * DEG)
ALONG, STRIPS, HEIGHT_M = 6, 4, 50.0
TIME_S = 3.0 * np.arange(ALONG * STRIPS)


def flown(errors=0.0, *, time_s=TIME_S, focal=1.0, pitch_deg=-90.0, strips=STRIPS):
    """The true poses and the refined flight; `errors` (n, 6) are added to the log, ENU, rad and m."""
    rng, truth = np.random.default_rng(0), {}
    for k in range(ALONG * strips):
        strip, step = divmod(k, ALONG)
        north_m = 18.0 * (ALONG - 1 - step if strip % 2 else step)
        angles = (180.0 * (strip % 2), pitch_deg if k % 2 else -90.0, 0.0)
        truth[f"f{k:02d}"] = placement(angles, (25.0 * strip, north_m, HEIGHT_M))
    off = errors + rng.normal(size=(len(truth), 6)) * np.r_[[0.08 * DEG] * 3, OWN.position_m]
    moved = {name: at.perturb(row) for (name, at), row in zip(truth.items(), off, strict=True)}
    poses = {name: MeasuredPose(at.rotation, at.centre, OWN, COMMON) for name, at in moved.items()}
    pairs = [
        named(a, b) for a in truth for b in truth if b < a and np.linalg.norm(truth[a].centre - truth[b].centre) < 32
    ]
    given = replace(TRUE, fx=focal * TRUE.fx, fy=focal * TRUE.fy)
    cameras, points = dict.fromkeys(truth, given), rng.uniform((-40, -50, 0), (115, 140, 3), (1200, 3))
    seen, found = {name: seen_in(at, points, TRUE) for name, at in truth.items()}, []
    for pair in pairs:
        (ref_px, in_ref), (src_px, in_src) = seen[pair.ref], seen[pair.src]
        both = in_ref & in_src
        noisy, covariance = (
            src_px[both] + rng.normal(0.0, 0.1, (both.sum(), 2)),
            np.tile([0.01, 0, 0.01], (both.sum(), 1)),
        )
        found.append(matched(pair, ref_px[both], noisy, covariance, cameras))
    log = log_of(poses, pairs, dict(zip(truth, time_s, strict=False)))
    log = replace(log, cameras=cameras, lens_sigmas=dict.fromkeys(truth, LensSigmas(0.04, 0.0002, 8.0, 8.0, 0.0)))
    return truth, refine_flight(
        log, [TrackShard.of(tracks_by_ref(found, truth))], np.transpose(np.triu_indices(len(truth), 1))
    )


def tilt(truth, flight, ends=("f00", "f23")):
    """The error of the height difference between two photos, and its sigma, m."""
    first, last = (flight.frames[name].placed.centre[2] - truth[name].centre[2] for name in ends)
    weights = np.eye(12)[11] - np.eye(12)[5]
    return last - first, np.sqrt(weights @ flight.errors.joint(*ends) @ weights)


@pytest.mark.slow
def test_a_horizon_that_leans_to_one_side_does_not_tilt_the_map():
    error_m, sigma_m = tilt(*flown(np.r_[0.0, 1.0 * DEG, 0.0, 0.0, 0.0, 0.0]))
    assert abs(error_m) < min(0.35 * 75.0 * DEG, 2.0 * sigma_m)


@pytest.mark.slow
def test_several_strips_show_a_barometer_that_drifts():
    error_m, sigma_m = tilt(*flown(3.0 * np.outer(TIME_S / TIME_S[-1], np.eye(6)[5])))
    assert abs(error_m) < min(1.0, 2.0 * sigma_m)


@pytest.mark.slow
def test_where_gimbal_and_heights_disagree_the_difference_is_error():
    """Along one strip, nothing tells which of them is right."""
    ends, drift = ("f00", "f05"), 3.0 * np.outer(np.linspace(0.0, 1.0, ALONG), np.eye(6)[5])
    (_, agreed_m), (error_m, sigma_m) = (tilt(*flown(errors, strips=1), ends) for errors in (0.0, drift))
    assert sigma_m > 2.0 * agreed_m
    assert abs(error_m) < 3.0 * sigma_m


@pytest.mark.slow
def test_a_second_take_off_has_its_own_heights():
    second = np.arange(len(TIME_S)) >= 2 * ALONG
    error_m, _ = tilt(*flown(2.0 * np.outer(second, np.eye(6)[5]), time_s=TIME_S + 300.0 * second))
    assert abs(error_m) < 0.5


def test_take_offs_are_told_apart_by_pauses_and_by_drones_that_fly_together():
    def count(east_m, time_s):
        poses = [MeasuredPose(np.eye(3), np.array([east, 0.0, 50.0]), OWN, COMMON) for east in east_m]
        return len(set(model_systematic_errors(poses, time_s).knot_takeoff))

    k = np.arange(20)
    assert count(5.0 * k, 2.0 * k + 60.0 * (k > 9)) == 1
    assert count(5.0 * k, 2.0 * k + 200.0 * (k > 9)) == 2
    assert count(5.0 * k + 900.0 * (k % 2), 2.0 * k) == 2


def test_a_plain_receiver_keeps_its_sigma_beside_more_photos_with_rtk():
    rtk = replace(COMMON, position_m=np.full(3, 0.02))
    poses = [
        MeasuredPose(np.eye(3), np.array([5.0 * k, 0.0, 50.0]), OWN, COMMON if k > 14 else rtk, sortie=1 + (k > 14))
        for k in range(20)
    ]
    errors = model_systematic_errors(poses, 2.0 * np.arange(20))
    east = DRIFTS.index("place")
    of_sortie_m = errors.drift_jacobian[:, 3, east] * errors.further_sigma[east - 1]
    assert of_sortie_m[15:] == pytest.approx(1.5, rel=0.01)
    assert 0.01 < of_sortie_m[:15].max() < 0.02


@pytest.mark.slow
def test_nadir_photos_keep_the_given_focal_length_with_its_whole_sigma():
    _, flight = flown(focal=1.03)
    assert flight.converged
    assert flight.cameras["f00"].fx == pytest.approx(1.03 * TRUE.fx, rel=1e-4)
    assert np.sqrt(flight.lens_errors["f00"].covariance[0, 0]) == pytest.approx(0.04, rel=0.01)
    assert np.linalg.norm(flight.lens_errors["f00"].main[0]) == pytest.approx(0.04, rel=0.02)


@pytest.mark.slow
def test_oblique_photos_find_it():
    _, flight = flown(focal=1.03, pitch_deg=-65.0)
    sigma = np.sqrt(flight.lens_errors["f00"].covariance[0, 0])
    assert abs(flight.cameras["f00"].fx / TRUE.fx - 1.0) < 3.0 * sigma < 0.01
