"""The noise of logged positions that comes from their times: it moves each camera along its path, and not across.

A tag may hold a fix that is up to a second old, and a shutter opens sooner or later after its trigger. Taken as noise
in all directions, that would hide how well the positions hold the map across the strips.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.motion import LEAST_SPEED_M_S
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from epitransfer.pipeline.refine.flight.systematic_errors import SystematicErrors


def split_stated_jitter(poses: Sequence[MeasuredPose]) -> tuple[Floats, Floats]:
    """The sigmas (n,) of the jitter that the log states, and the own sigmas (n, 3) of the positions without it."""
    jitter_s = np.array([pose.offsets.jitter_s if pose.offsets else 0.0 for pose in poses])
    velocity = np.array([pose.offsets.velocity_m_s if pose.offsets else np.zeros(3) for pose in poses])
    level_m = jitter_s[:, None] * velocity * (1.0, 1.0, 0.0)
    own_m = np.array([pose.own.position_m for pose in poses])
    return jitter_s, np.sqrt(np.maximum(own_m**2 - level_m**2, 0.0))


def measure_steps(errors_m: Floats, velocity_m_s: Floats, fewest: float) -> tuple[float, float] | None:
    """The median step between the level errors (n, 2) of a log across the path, m, and what jitter adds along it, s.

    None if the camera mostly stands, or moves in fewer steps than `fewest`.
    """
    steps_m, mean_m_s = np.diff(errors_m, axis=0), (velocity_m_s[1:, :2] + velocity_m_s[:-1, :2]) / 2.0
    speed = np.linalg.norm(mean_m_s, axis=1)
    moves = speed > LEAST_SPEED_M_S
    if 2 * np.count_nonzero(moves) <= len(moves) or np.count_nonzero(moves) < fewest:
        return None
    forward = mean_m_s[moves] / speed[moves, None]
    along_m = np.median(np.abs(np.sum(steps_m[moves] * forward, axis=1)))
    across_m = np.median(np.abs(np.sum(steps_m[moves] * forward[:, ::-1] * (1.0, -1.0), axis=1)))
    return float(across_m), float(np.sqrt(max(along_m**2 - across_m**2, 0.0)) / np.median(speed[moves]))


def whiten_jitter(shared: SystematicErrors, level_sigma_m: Floats, jitter_s: Floats) -> tuple[Floats, Floats]:
    """From level errors in units of their sigmas (n, 2) to two independent ones of size 1 with the jitter, (n, 2, 2).

    Also returns the share (n, 2) that the jitter has in the variance of each.
    """
    moved, unsteady = (
        jitter_s[:, None] * speeds[:, :2] / level_sigma_m for speeds in (shared.velocity_m_s, shared.unsteady_m_s)
    )
    covariance = moved[:, :, None] * moved[:, None] + unsteady[:, :, None] ** 2 * np.eye(2)
    variances, axes = np.linalg.eigh(covariance)
    variances = np.maximum(variances, 0.0)
    return axes.swapaxes(1, 2) / np.sqrt(1.0 + variances)[:, :, None], variances / (1.0 + variances)
