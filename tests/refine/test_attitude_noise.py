"""The matches show how steady logged attitudes are, on drawn poses without pixels."""

from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, Camera
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    MeasuredPose,
    PoseSigmas,
    frame_covariance,
    relative_pose,
)
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.refine.attitude_noise import find_noise_factor, measure_attitude_noise, scale_attitude_noise
from epitransfer.pipeline.refine.feature_tracks import PairInliers
from epitransfer.pipeline.refine.match_shards import PairRefiner

CAMERA = Camera("pinhole", 1600, 1200, 1200.0, 1200.0, 799.5, 599.5)
STATED = PoseSigmas(np.full(3, 0.001), np.radians([0.3, 0.3, 0.3]))


def fly(true_share, pitch_deg, count=60):
    """A shard of successive pairs, whose attitudes have this share of the stated noise."""
    rng = np.random.default_rng(0)
    true = {
        f"{k}": CameraPose(enu_from_cam(0.0, np.radians(pitch_deg), 0.0), np.array([0.0, 3.0 * k, 0.0]))
        for k in range(count)
    }
    logged = {}
    for name, pose in true.items():
        turned = pose.perturb(np.append(rng.normal(0.0, true_share * STATED.gimbal_rad), np.zeros(3)))
        logged[name] = MeasuredPose(turned.rotation, pose.centre, STATED, PoseSigmas(np.zeros(3), np.zeros(3)))
    log = Flight(dict.fromkeys(true), dict.fromkeys(true, CAMERA), logged)
    pairs = []
    for ref, src in pairwise(true):
        ref_px = rng.uniform((200.0, 200.0), (1400.0, 1000.0), (80, 2))
        points = true[ref].centre + rng.uniform(25.0, 40.0, (80, 1)) * CAMERA.rays(ref_px) @ true[ref].rotation.T
        src_px = rng.normal(CAMERA.project((points - true[src].centre) @ true[src].rotation), 0.1)
        noise = np.tile([0.01, 0.0, 0.01], (80, 1))
        pairs.append(PairInliers.from_pixels(FramePair(ref, ref, src), 80, ref_px, src_px, noise, log.cameras))
    return SimpleNamespace(log=log, load=lambda: pairs)


@pytest.mark.parametrize("pitch_deg", [-90.0, 0.0])
@pytest.mark.parametrize(("true_share", "expected"), [(0.1, 0.1), (0.3, 0.3), (1.0, 1.0), (3.0, 1.0)])
def test_only_noise_that_is_stated_far_too_large_is_corrected(pitch_deg, true_share, expected):
    factor = find_noise_factor(measure_attitude_noise(fly(true_share, pitch_deg)))
    assert factor == (1.0 if expected == 1.0 else pytest.approx(expected, rel=0.25))


def test_a_few_pairs_correct_nothing():
    assert find_noise_factor(measure_attitude_noise(fly(0.1, 0.0, count=6))) == 1.0


def test_each_pose_keeps_its_total_sigmas():
    log = fly(0.1, 0.0, count=2).log
    before, after = (list(one.logged_poses.values()) for one in (log, scale_attitude_noise(log, 0.1)))
    np.testing.assert_allclose(frame_covariance(after[0]), frame_covariance(before[0]), atol=1e-15)
    turns = [np.trace(relative_pose(*poses).covariance[:3, :3]) for poses in (before, after)]
    assert turns[1] == pytest.approx(0.01 * turns[0], rel=0.01)


def test_a_pair_alone_has_the_error_of_the_scale_of_its_trajectory():
    shard = fly(1.0, 0.0, count=2)
    lens_errors = dict.fromkeys(shard.log.cameras, np.zeros((len(LENS_PARAMETERS), 6)))
    refiner = PairRefiner(shard, "pair", None, replace(shard.log, lens_errors=lens_errors).lenses())
    exact, scaled = (replace(refiner, scale_sigma=sigma).refine_pair(shard.load()[0]) for sigma in (0.0, 0.01))
    assert np.sqrt(np.trace(scaled.covariance - exact.covariance)) == pytest.approx(0.03, rel=0.01)
