"""Selects the matches that agree with one pose of their pair. Runs leave this to the matcher, whose test this is."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from pipeline.flight import Flight
from pipeline.matching.pair_matching import essential_matrix_inliers
from pipeline.refinement.feature_tracks import PairInliers
from pipeline.refinement.pair.refined_pair import NO_INLIER
from pipeline.refinement.pair.relative_pose import (
    _LEAST_AGREEING,
    LEAST_MATCHES,
    _agreement_limit,
)


def select_consistent_matches(log: Flight, matched: PairInliers) -> tuple[PairInliers, str]:
    """Selects the matches of a pair that agree with one pose; if there are too few, returns none, and the reason."""
    del log
    if not len(matched):
        return matched, NO_INLIER
    rays = matched.rays
    agree = essential_matrix_inliers(rays.ref[:, :2], rays.src[:, :2], _agreement_limit(rays))
    if agree.sum() < max(LEAST_MATCHES, _LEAST_AGREEING * len(matched)):
        return matched.without_matches(), f"too few matches agree with one pose: {agree.sum()} of {len(matched)}"
    return matched.take(np.flatnonzero(agree)), ""


def select_matches(log: Flight, matched: Iterable[PairInliers]) -> tuple[list[PairInliers], dict[str, str]]:
    """The matches of several pairs that agree with each other, and the reason by pair whose matches are not used."""
    kept, reasons = [], {}
    for one in matched:
        some, reason = select_consistent_matches(log, one)
        kept.append(some.without_rays())
        if reason:
            reasons[one.pair.pair_id] = reason
    return kept, reasons
