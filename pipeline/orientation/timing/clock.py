"""Tests times of the photos in a log: the logged poses must fit the links between photos."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from pipeline.engine.work import Work
from pipeline.geometry.arrays import Floats
from pipeline.geometry.epipolar import epipolar_arc_distance
from pipeline.geometry.poses import CameraPose
from pipeline.georeferencing._track_offset import choose_offset
from pipeline.georeferencing.camera_clock import ClockMatch, PhotoTimes
from pipeline.georeferencing.camera_pose import camera_poses
from pipeline.georeferencing.clock_choice import ClockCandidate
from pipeline.georeferencing.log_streams import LogStreams
from pipeline.images.image_files import ImageFile
from pipeline.orientation.links import SMALL_FEATURES, LinkedPhoto, link_photos, unit_vectors
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.readers.flight_log import NS_PER_S
from pipeline.readers.remote_copies import find_copy

_CLOCK_SHARD = 8
_MOST_PAIRS, _FEWEST_PAIRS = 60, 5
_REACH_S, _STEP_S = 3.0, 0.05
# Larger errors of a pair say nothing about the clock.
_LARGEST_ERROR_RAD = np.radians(5.0)
_CLOCK_FLOOR_RAD = np.radians(0.1)
# Offsets that differ by more than this are rivals.
_APART_S = 0.5

_PairRays = tuple[int, int, Floats, Floats]
"""Indices of two photos, and (n, 3) unit rays of their matches in each camera."""


def _link_in_order(context: Work, photos: PhotoTimes, options: OrientationOptions) -> list[_PairRays]:
    """The rays of some pairs of photos that follow each other."""
    unknown = CameraPose(np.full((3, 3), np.nan), np.zeros(3))
    usable = {
        k: LinkedPhoto(
            k, ImageFile(find_copy(record.location, context.cache), record.sha256), record.camera.camera, unknown
        )
        for k, record in enumerate(photos.records)
        if record.camera is not None and not record.image_problem
    }
    steps = [(a, b) for skip in (1, 2) for a, b in zip(usable, list(usable)[skip:], strict=False)]
    chosen = np.unique(np.linspace(0, len(steps) - 1, min(len(steps), _MOST_PAIRS)).astype(int)).tolist()
    tried = [(usable[ref], usable[src]) for ref, src in sorted(steps[k] for k in chosen)]
    work = partial(link_photos, context.cache, SMALL_FEATURES, options=options)
    return [
        (link.ref, link.src, *link.rays(usable[link.ref].camera, usable[link.src].camera))
        for shard in context.map(work, tried, shard=_CLOCK_SHARD, label="clock")
        for link in shard
    ]


def measure_candidates(
    context: Work, photos: PhotoTimes, candidates: Sequence[ClockCandidate], options: OrientationOptions = ALL_RULES
) -> Floats:
    """How far the poses of c candidates miss the matches of p pairs of photos, (c, p) rad; NaN without poses."""
    pairs = _link_in_order(context, photos, options)
    return np.array([_pair_errors(pairs, one.streams, one.match, 0.0) for one in candidates])


def correct_clock_offset(
    context: Work, photos: PhotoTimes, streams: LogStreams, match: ClockMatch, options: OrientationOptions = ALL_RULES
) -> ClockMatch:
    """Corrects an unconfirmed clock offset so that the logged poses fit the matches, if the result is clear."""
    has_attitudes = np.any(np.isfinite(camera_poses(streams, match.log_ns).rotation))
    pairs = _link_in_order(context, photos, options) if has_attitudes else []
    if len(pairs) < _FEWEST_PAIRS:
        return match
    offsets = np.arange(-round(_REACH_S / _STEP_S), round(_REACH_S / _STEP_S) + 1, dtype=np.float64) * _STEP_S
    errors = np.array([_pair_errors(pairs, streams, match, offset) for offset in offsets.tolist()])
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
        anchors=len(pairs),
        note="",
    )


def _pair_errors(pairs: Sequence[_PairRays], streams: LogStreams, match: ClockMatch, offset_s: float) -> Floats:
    """Median epipolar error of each pair, rad, if all photos were taken `offset_s` later."""
    poses = camera_poses(streams, match.log_ns + round(offset_s * NS_PER_S))
    errors = []
    for ref, src, in_ref, in_src in pairs:
        towards = poses.centre_m[ref] - poses.centre_m[src]
        rays = in_ref @ poses.rotation[ref].T, in_src @ poses.rotation[src].T
        errors.append(np.median(epipolar_arc_distance(*rays, unit_vectors(towards))))
    return np.minimum(errors, _LARGEST_ERROR_RAD)
