"""The errors of logged positions neither scale nor bend good photos, and copies of first poses are no measurements."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.cameras import LensSigmas
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from tests.support.scenes import refinement_scenes as scenes
from tests.support.scenes.refinement_scenes import CAMERA, DEG, OWN
from tests.support.shortcuts import refine_flight
from tests.support.truth.receiver_errors import RECEIVERS, measure_scale

N = 16
COMMON = PoseSigmas(np.array([1.5, 1.5, 3.0]), np.array([2.5, 1.5, 1.0]) * DEG)
# One strip to the north, on a straight line.
TRUTH = {f"f{k:02d}": scenes.placement((0.0, -70.0, 0.0), (0.0, 5.0 * k, 31.0)) for k in range(N)}
TRUE_M = np.array([pose.centre for pose in TRUTH.values()])
PAIRS = scenes.chained(list(TRUTH), 3)
NEAR = np.transpose(np.triu_indices(N, 1))


@pytest.fixture(scope="module")
def tracks():
    matches = scenes.matches_by_pair(TRUTH, PAIRS, np.random.default_rng(0), 60, noise=0.1)
    return [TrackShard.of(tracks_by_ref(matches, TRUTH))]


def log_with(errors_m, own=OWN, common=COMMON, time_s=None):
    rows = zip(TRUTH.items(), TRUE_M + errors_m, strict=True)
    poses = {name: MeasuredPose(pose.rotation, centre, own, common) for (name, pose), centre in rows}
    return scenes.log_of(poses, PAIRS, time_s)


def with_copies(log, replaced):
    return replace(
        log, first_poses={n: FirstPose(p.rotation, p.centre, CAMERA, 33.0, replaced) for n, p in TRUTH.items()}
    )


def centres(flight):
    return np.array([frame.placed.centre for frame in flight.frames.values()])


@pytest.mark.slow
@pytest.mark.parametrize(("receiver", "most"), [("only noisy", 1.1), ("walks", 1.1), ("jumps", 0.4)])
def test_the_scale_is_no_worse_than_that_of_a_plain_similarity(tracks, receiver, most):
    scales = []
    for seed in range(5):
        errors_m = RECEIVERS[receiver](np.random.default_rng(seed), N)
        flight = refine_flight(log_with(errors_m), tracks, NEAR)
        scales.append([measure_scale(TRUE_M, some) - 1.0 for some in (centres(flight), TRUE_M + errors_m)])
    own, plain = np.linalg.norm(scales, axis=0)
    assert own < most * plain


@pytest.mark.slow
@pytest.mark.parametrize("jump_m", [(0.0, 0.0, 2.0), (0.0, 3.0, 0.0), (0.0, 0.0, 20.0)])
def test_a_jump_of_the_last_third_leaves_the_map_as_it_is(tracks, jump_m):
    flight = refine_flight(with_copies(log_with(np.outer(np.arange(N) > 10, jump_m)), (False,) * 3), tracks, NEAR)
    assert flight.converged
    assert np.ptp(centres(flight) - TRUE_M, axis=0).max() < 0.1


@pytest.mark.costly
def test_a_strip_without_attitudes_keeps_the_roll_of_its_first_poses_with_their_sigma(tracks):
    stated = PoseSigmas(COMMON.position_m, np.full(3, 3.0 * DEG))
    errors_m = 3.0 * RECEIVERS["walks"](np.random.default_rng(0), N)
    frame = refine_flight(with_copies(log_with(errors_m, common=stated), (True, True, False)), tracks, NEAR).frames[
        "f08"
    ]
    assert abs(scenes.off(frame.placed, TRUTH["f08"])[1]) < 0.2 * DEG
    assert np.sqrt(frame.covariance[1, 1]) == pytest.approx(3.0 * DEG, rel=0.1)


@pytest.mark.slow
def test_an_uncertain_principal_point_leaves_no_tilt_of_the_map_open(tracks):
    log = log_with(0.0, common=PoseSigmas(COMMON.position_m, np.full(3, 3.0 * DEG)))
    lenses = dict.fromkeys(TRUTH, LensSigmas(0.0, 0.0, 3.0 * DEG * CAMERA.fx, 0.0, 0.0))
    flight = refine_flight(with_copies(replace(log, lens_sigmas=lenses), (True, True, False)), tracks, NEAR)
    # The positions hold the slope of the strip. A tilt of 3 degrees would put its ends 3.9 m apart in height.
    heights = flight.errors.joint("f00", "f15")[np.ix_([5, 11], [5, 11])]
    # A line through N heights of sigma s has ends that differ by s * sqrt(12 (N - 1) / (N (N + 1))).
    of_line = OWN.position_m[2] * np.sqrt(12.0 * (N - 1) / (N * (N + 1)))
    assert 0.9 * of_line < np.sqrt([1.0, -1.0] @ heights @ [1.0, -1.0]) < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("time_s", [None, dict.fromkeys(TRUTH, np.nan)])
def test_photos_without_positions_keep_their_shape(tracks, time_s):
    own, common = PoseSigmas(np.full(3, 1.0), OWN.gimbal_rad), PoseSigmas(np.zeros(3), COMMON.gimbal_rad)
    errors_m = RECEIVERS["walks"](np.random.default_rng(0), N)
    flight = refine_flight(with_copies(log_with(errors_m, own, common, time_s), (True,) * 3), tracks, NEAR)
    steps_m = np.linalg.norm(np.diff(centres(flight), axis=0), axis=1)
    assert flight.converged
    assert not flight.systematic_errors
    assert steps_m == pytest.approx(steps_m.mean(), abs=0.01)


@pytest.mark.slow
def test_an_uncertain_vertical_tilts_the_whole_map_about_its_middle(tracks):
    level, tilted = (refine_flight(log_with(0.0), tracks, NEAR, tilt_sigma_rad=sigma) for sigma in (0.0, 0.1))
    added = tilted.errors.joint("f00", "f15") - level.errors.joint("f00", "f15")
    assert np.diag(added)[:6] == pytest.approx([0.01, 0.01, 0.0, 0.0, 0.0, 3.75**2], rel=0.01, abs=1e-4)
    assert added[5, 11] == pytest.approx(-(3.75**2), rel=0.01)
    # A turn about east lowers the south end.
    assert added[0, 5] == pytest.approx(-0.375, rel=0.01)
