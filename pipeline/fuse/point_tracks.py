"""Which observations show the same point: the tracks of their pixels, checked by their places in the world."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import argmin_by_group, number_groups
from epitransfer.pipeline.core.geometry.poses import PoseCovariances
from epitransfer.pipeline.core.geometry.tracks import find_tracks, number_features
from epitransfer.pipeline.fuse.covariances import difference_covariances, squared_mahalanobis
from epitransfer.pipeline.fuse.depth_observations import DepthObservations

# Chi-square with 3 degrees of freedom at 99.9 %.
CHI_SQUARE_LIMIT = 16.27
# Sigma of the distance between two points that count as one, in pixel widths: neighbouring pixels are one width apart,
# or three on ground seen at 20 degrees.
_FOOTPRINTS = 1.5
# After 6 parts of a track, each further feature is a point of its own.
_MOST_SPLITS = 6


def assign_tracks(observed: DepthObservations, own: Floats | None, errors: PoseCovariances) -> Ints:
    """Assigns each observation (n,) to a track 0 .. m - 1.

    At an edge, neighbouring pixels show different points. So the features that contradict the best one of their track
    leave it together.
    """
    feature, track = assign_features(observed), observed.track
    if np.any(track < 0):
        # Runs of earlier versions have no `features`.
        track = find_tracks(observed.frames, observed.ref_px, observed.src_px)
    best = argmin_by_group(observed.sigma_m, feature)
    leader, left = best.copy(), np.arange(len(best))
    for _ in range(_MOST_SPLITS):
        rows = best[left]
        group = number_groups(track[rows])
        first = rows[argmin_by_group(observed.sigma_m[rows], group)][group]
        agree = are_consistent(observed, rows, first, own, errors)
        leader[left[agree]], left = first[agree], left[~agree]
        if not len(left):
            break
    return number_groups(leader)[feature]


def assign_features(observed: DepthObservations) -> Ints:
    """Assigns each observation (n,) to a feature, which is a pixel of a ref frame."""
    return number_features(observed.frames[:, 0], observed.ref_px)


def are_consistent(
    observed: DepthObservations, one: Ints, other: Ints, own: Floats | None, errors: PoseCovariances
) -> Bools:
    """Whether the observations in rows `one` and `other` (m,) may show the same point, given their covariances."""
    apart = observed.xyz.take(one, 0) - observed.xyz.take(other, 0)
    least = (_FOOTPRINTS * np.maximum(observed.footprint_m[one], observed.footprint_m[other])) ** 2
    # Most are near enough without any error.
    agree = np.einsum("ni,ni->n", apart, apart) <= CHI_SQUARE_LIMIT * least
    rest = np.flatnonzero(~agree)
    covariance = difference_covariances(observed, one[rest], other[rest], own, errors)
    agree[rest] = squared_mahalanobis(apart[rest], covariance + least[rest, None, None] * np.eye(3)) <= CHI_SQUARE_LIMIT
    return agree


def best_of_each_pair(observed: DepthObservations, track: Ints) -> Bools:
    """Selects the observation with the smallest sigma of each pair and track.

    Others of the same pair share its pose error, so that a mean would gain nothing, or show another point.
    """
    out = np.zeros(len(track), bool)
    out[argmin_by_group(observed.sigma_m, observed.pair * (track.max(initial=0) + 1) + track)] = True
    return out


def check_tracks(
    observed: DepthObservations, track: Ints, own: Floats | None, errors: PoseCovariances
) -> tuple[Bools, Bools]:
    """Which observations (n,) agree with the best one of their track, and which tracks (m,) have an agreeing majority.

    If most observations contradict the best one, the best of these replaces it once. A track without a majority is
    dropped, since nothing shows which observations are wrong.
    """
    count = np.bincount(track)
    best = argmin_by_group(observed.sigma_m, track)
    agree = np.ones(len(track), bool)

    def compare(rows: Ints) -> Bools:
        agree[rows] = are_consistent(observed, rows, best[track[rows]], own, errors)
        return 2 * np.bincount(track, agree) > count

    sound = compare(np.flatnonzero(count[track] > 1))
    against = np.flatnonzero(~sound[track] & ~agree)
    if len(against):
        best[np.unique(track[against])] = against[argmin_by_group(observed.sigma_m[against], track[against])]
        sound = compare(np.flatnonzero(~sound[track]))
    return agree, sound
