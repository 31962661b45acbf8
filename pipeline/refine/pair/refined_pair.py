"""The result of the refinement for a pair and for a frame: poses, covariances and residuals.

A relative pose also corrects both absolute ones. S is their covariance, L converts their errors to those of the
relative pose, and G G^T is the information of the matches:

    K = S L^T G (G^T L S L^T G + I)^-1
    remaining error = (I - K G^T L) error of the log + K noise
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import (
    CameraPose,
    PairPoses,
    joint_covariance,
    relative_pose,
)
from epitransfer.pipeline.refine.feature_tracks import PairInliers

NONE, PAIR, FLIGHT = "none", "pair", "flight"
NO_INLIER = "no match agrees with the logged pose"


@dataclass(frozen=True, slots=True)
class ResidualStatistics:
    """Absolute epipolar residuals of a pair's inliers, in pixels of src."""

    n: int
    rms_px: float | None  # None without inliers
    median_px: float | None  # None without inliers

    @classmethod
    def from_residuals(cls, residuals_px: Floats) -> ResidualStatistics:
        """Statistics of residuals (n,)."""
        if not residuals_px.size:
            return cls(0, None, None)
        rms, median = float(np.sqrt(np.mean(residuals_px**2))), float(np.median(residuals_px))
        return cls(residuals_px.size, rms, median)


@dataclass(frozen=True, slots=True)
class RefinedPair:
    """A pair's poses after refinement."""

    placed: PairPoses  # Both cameras, and how their errors depend on the frames'
    covariance: Floats  # (12, 12) of both cameras
    mode: str  # NONE, PAIR or FLIGHT
    before: ResidualStatistics  # With the logged poses
    after: ResidualStatistics  # With the refined poses
    moved_sigmas: float | None = None  # Distance from the logged pose; None if the pair keeps it
    problem: str = ""  # Why the pair keeps its logged pose, or a warning
    # (12, 6) covariance of both cameras with the main lens errors; None if they are independent
    by_lens: Floats | None = None


def keep_logged_pose(log: Flight, matched: PairInliers, problem: str = "") -> RefinedPair:
    """A pair with its logged poses; `problem` says why it was not refined."""
    ref, src = log.logged_poses[matched.pair.ref], log.logged_poses[matched.pair.src]
    residual = ResidualStatistics.from_residuals(matched.residuals_px(relative_pose(ref, src)))
    problem = problem if len(matched) else NO_INLIER
    placed, covariance = PairPoses.from_camera_poses(ref, src), joint_covariance(ref, src)
    return RefinedPair(placed, covariance, NONE, residual, residual, None, problem)


@dataclass(frozen=True, slots=True)
class RefinedFrame:
    """A frame's pose after refinement."""

    placed: CameraPose
    covariance: Floats  # (6, 6) of rotation (rad) and shift (m), ENU
    refined: bool = False  # Whether matches or control points contributed
    problem: str = ""  # A warning
    attitude_overruled: bool = False  # Whether its logged attitude lost its weight in the adjustment
    position_overruled: bool = False
