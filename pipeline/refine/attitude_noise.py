"""How steady logged attitudes are from photo to photo, by the epipolar residuals under the logged poses."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.epipolar import linearise_epipolar
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas, relative_pose
from epitransfer.pipeline.refine.match_shards import MatchShard
from epitransfer.pipeline.refine.pair.relative_pose import LEAST_MATCHES

# Each pair shows about two of the angles.
_FEWEST_PAIRS = 10
# Chance does not explain residuals below this share of the expected ones.
_CLEARLY_LESS = 0.5
_NONE = np.zeros(3)


def measure_attitude_noise(shard: MatchShard) -> list[float]:
    """For each pair, its squared residuals over those that the stated noise of the attitudes alone would give."""
    ratios = []
    for matched in shard.load():
        ref, src = (shard.log.logged_poses[name] for name in (matched.pair.ref, matched.pair.src))
        pose = relative_pose(_keep_attitude_noise(ref), _keep_attitude_noise(src))
        if len(matched) < LEAST_MATCHES or not pose.centre.any():
            continue
        found = linearise_epipolar(matched.rays, pose.rotation.T, pose.centre)
        expected = np.einsum("ni,ij,nj->n", found.jacobian, pose.covariance, found.jacobian)
        ratios.append(float(np.median(found.sine**2 / np.maximum(expected, 1e-30))))
    return ratios


def find_noise_factor(ratios: Sequence[float]) -> float:
    """For the stated noise, from the ratios of all pairs; 1 unless it is clearly too large."""
    factor = float(np.sqrt(np.mean(ratios))) if len(ratios) >= _FEWEST_PAIRS else 1.0
    return factor if factor < _CLEARLY_LESS else 1.0


def scale_attitude_noise(log: Flight, factor: float) -> Flight:
    """The total sigmas stay: what is no noise may still be an error that all photos share."""
    poses = {}
    for name, pose in log.logged_poses.items():
        own_rad = factor * pose.own.gimbal_rad
        common_rad = np.sqrt(pose.common.gimbal_rad**2 + pose.own.gimbal_rad**2 - own_rad**2)
        own = replace(pose.own, gimbal_rad=own_rad)
        poses[name] = replace(pose, own=own, common=replace(pose.common, gimbal_rad=common_rad))
    return replace(log, logged_poses=poses)


def _keep_attitude_noise(pose: MeasuredPose) -> MeasuredPose:
    return MeasuredPose(pose.rotation, pose.centre, PoseSigmas(_NONE, pose.own.gimbal_rad), PoseSigmas(_NONE, _NONE))
