"""Selects the matches that agree with one pose of their pair. Runs leave this to the matcher and the adjustment."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from pipeline._released.poses import at_start
from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats
from pipeline.geometry.epipolar import in_front, linearise_epipolar
from pipeline.geometry.pair_fit import RelativePosePrior
from pipeline.geometry.poses import RelativePose, relative_pose
from pipeline.refinement.feature_tracks import PairInliers
from pipeline.refinement.pair.refined_pair import NO_INLIER
from pipeline.refinement.pair.relative_pose import (
    UndeterminedPose,
    fit_relative_pose,
    pose_inliers,
)

# Largest error of a faulty gimbal.
_ANY_TURN_RAD = 0.2


def select_consistent_matches(log: Flight, matched: PairInliers) -> tuple[PairInliers, str]:
    """Selects the matches of a pair that agree with one pose; if there are too few, returns none, and the reason."""
    if not len(matched):
        return matched, NO_INLIER
    pose = relative_pose(log.logged_poses[matched.pair.ref], log.logged_poses[matched.pair.src])
    try:
        return _inliers_of_any(matched, pose, fit_relative_pose(matched, pose).error[None]), ""
    except UndeterminedPose as refusal:
        if not refusal.doubtful:
            # Other frames may resolve the ambiguity.
            some = matched if refusal.errors is None else _inliers_of_any(matched, pose, refusal.errors)
            return some, ""
        reason = str(refusal)
    # Perhaps the log is wrong, by a GNSS jump or a gimbal error. Then the matches agree without it.
    length = float(np.linalg.norm(pose.centre))
    anywhere = replace(pose, covariance=np.diag([_ANY_TURN_RAD**2] * 3 + [length**2] * 3))
    try:
        found = fit_relative_pose(matched, anywhere)
    except UndeterminedPose:
        return matched.without_matches(), reason
    some = _inliers_of_any(matched, anywhere, found.error[None])
    return (some, "") if len(some) > 0.5 * len(matched) else (matched.without_matches(), reason)


def _inliers_of_any(matched: PairInliers, pose: RelativePose, errors: Floats) -> PairInliers:
    """Matches that agree with at least one of several errors (k, 6), in front of both cameras."""
    prior = RelativePosePrior.from_pose(pose)
    agree = pose_inliers(linearise_epipolar(matched.rays, *prior.apply_error(errors)))
    ahead = np.stack([in_front(matched.rays, *prior.apply_error(error)) for error in errors])
    return matched.take(np.flatnonzero(np.any(agree & ahead, axis=0)))


def select_matches(log: Flight, matched: Iterable[PairInliers]) -> tuple[list[PairInliers], dict[str, str]]:
    """The matches of several pairs that agree with each other, and the reason by pair whose matches are not used."""
    kept, reasons, start = [], {}, at_start(log)
    for one in matched:
        some, reason = select_consistent_matches(start, one)
        kept.append(some.without_rays())
        if reason:
            reasons[one.pair.pair_id] = reason
    return kept, reasons
