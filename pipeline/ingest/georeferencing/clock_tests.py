"""Tests times of the photos in a log: the logged poses must fit the matches between photos."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.epipolar import epipolar_arc_distance
from epitransfer.pipeline.ingest.georeferencing.camera_clock import ROUGH_OFFSET_S, ClockMatch
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.track_offset import choose_offset
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S

_FEWEST_PAIRS = 5
_STEP_S = 0.05
# Larger errors of a pair say nothing about the clock.
_LARGEST_ERROR_RAD = np.radians(5.0)
_CLOCK_FLOOR_RAD = np.radians(0.1)
# Offsets that differ by more than this are rivals.
_APART_S = 0.5
# A flight goes one way if its mean velocity has this share of its speed. Three strips there and back have a third.
_ONE_WAY_SHARE = 0.6
_HOVER_M_S = 0.1

PairRays = tuple[int, int, Floats, Floats]
"""Indices of two photos, and (n, 3) unit rays of their matches in each camera."""


def can_test_clock(streams: LogStreams, match: ClockMatch) -> bool:
    """Whether the log has attitudes at the times of the photos."""
    return bool(np.any(np.isfinite(camera_poses(streams, match.log_ns).rotation)))


def hides_clock_error(streams: LogStreams, match: ClockMatch) -> bool:
    """Whether the photos move mostly one way. A wrong clock then shifts the map, and hardly changes its shape."""
    poses = camera_poses(streams, match.log_ns)
    velocity_m_s = poses.velocity_m_s[np.isfinite(poses.centre_m + poses.velocity_m_s).all(axis=1)]
    if not len(velocity_m_s):
        return False
    speed_m_s = np.linalg.norm(velocity_m_s, axis=1).mean()
    return bool(np.linalg.norm(velocity_m_s.mean(axis=0)) > max(_ONE_WAY_SHARE * speed_m_s, _HOVER_M_S))


def refine_clock_offset(pairs: Sequence[PairRays], streams: LogStreams, match: ClockMatch) -> ClockMatch:
    """Corrects an unconfirmed clock offset so that the logged poses fit the matches, if the result is clear."""
    if len(pairs) < _FEWEST_PAIRS:
        return match
    n_steps = round(ROUGH_OFFSET_S / _STEP_S)
    offsets = np.arange(-n_steps, n_steps + 1, dtype=np.float64) * _STEP_S
    errors = np.array([measure_pair_errors(pairs, streams, match, offset) for offset in offsets.tolist()])
    # The photos of other flights are outside of this log at any offset.
    errors = errors[:, np.isfinite(errors).any(axis=0)]
    if errors.shape[1] < _FEWEST_PAIRS:
        return match
    # Unknown poses count as wrong ones.
    errors = np.nan_to_num(errors, nan=_LARGEST_ERROR_RAD)
    # The errors of the pairs have long tails: their sum is the likelihood of a Laplace distribution.
    costs = errors.sum(axis=1) / max(float(errors.mean(axis=1).min()), _CLOCK_FLOOR_RAD)
    found = choose_offset(offsets, costs, _APART_S)
    if not found or found[0] in {0, len(offsets) - 1}:
        return match
    offset_s, sigma_s = float(offsets[found[0]]), found[1]
    return replace(
        match,
        log_ns=match.log_ns + round(offset_s * NS_PER_S),
        sigma_s=np.full(len(match.sigma_s), sigma_s),
        method=f"{match.method}, corrected by matches between photos",
        offset_s=match.offset_s + offset_s,
        offset_sigma_s=sigma_s,
        anchors=errors.shape[1],
        note="",
        is_guess=False,
    )


def measure_pair_errors(
    pairs: Sequence[PairRays], streams: LogStreams, match: ClockMatch, offset_s: float = 0.0
) -> Floats:
    """Median epipolar error of each pair, rad, if all photos were taken `offset_s` later."""
    poses = camera_poses(streams, match.log_ns + round(offset_s * NS_PER_S))
    errors = []
    for ref, src, in_ref, in_src in pairs:
        towards = poses.centre_m[ref] - poses.centre_m[src]
        rays = in_ref @ poses.rotation[ref].T, in_src @ poses.rotation[src].T
        towards /= max(float(np.linalg.norm(towards)), 1e-12)
        errors.append(np.median(epipolar_arc_distance(*rays, towards)))
    return np.minimum(errors, _LARGEST_ERROR_RAD)
