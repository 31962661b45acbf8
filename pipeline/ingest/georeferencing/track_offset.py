"""Finds the offset of a camera's clock by positions: that which puts the tagged photos on the logged track."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.motion import LEAST_SPEED_M_S
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import FEWEST_MATCHES

_COARSE_STEP_S = 0.1
_FINE_STEP_S = 0.01
# Offsets tested at once, to limit memory.
_BLOCK = 10_000
_MOST_PHOTOS = 60
# Positions in photos are rounded and late. A track further away belongs to another flight.
_FARTHEST_M = 15.0
# Least sigma of a photo's distance to the track: rounding and receiver noise.
_LEAST_SIGMA_M = 0.5
# Offsets that differ by more than this are different solutions.
_APART_S = 3.0
# Any other solution must be less likely by this margin (log-odds).
OFFSET_MARGIN = 6.0
# Logged positions and attitudes are late by an unknown time. This lag is systematic, so averaging does not remove it.
_LAG_SIGMA_S = 0.1


@dataclass(frozen=True, slots=True)
class TrackOffset:
    """The offset found from photo positions: log clock minus photo clock, one sigma, and the number of photos used."""

    offset_s: float
    sigma_s: float
    anchors: int


def choose_offset(
    offsets_s: Floats, costs: Floats, apart_s: float, margin: float = OFFSET_MARGIN
) -> tuple[int, float] | None:
    """The index of the most likely offset, and its sigma, s; None if one more than `apart_s` away is nearly as likely.

    `costs` (n,) are negative log-likelihoods. `offsets_s` are (n,), or (n, 2) at the start and the end of a recording.
    """
    best = int(np.argmin(costs))
    away_s = np.abs(offsets_s - offsets_s[best]).reshape(len(costs), -1).max(axis=1)
    rise = costs - costs[best]
    if np.any(rise[away_s > apart_s] < margin):
        return None
    return best, float(np.hypot(away_s[rise < 0.5].max(), _LAG_SIGMA_S))


def fit_offset_to_track(photo_s: Floats, photo_m: Floats, track_s: Floats, track_m: Floats) -> TrackOffset | str:
    """Finds the clock offset that puts photos, (n, 2) m, on a track, (m, 2) m, or says why this is not possible."""
    if min(len(photo_s), len(track_s)) < FEWEST_MATCHES:
        return "the log's track is too short to match the photos to it"
    nearest_m = np.array([np.fmin.reduce(np.hypot(*(track_m - place_m).T)) for place_m in photo_m])
    near = np.flatnonzero(nearest_m <= _FARTHEST_M)
    if len(near) < FEWEST_MATCHES:
        return f"the photo positions are {np.median(nearest_m):.0f} m from the track at best"
    chosen = near[np.unique(np.linspace(0, len(near) - 1, min(len(near), _MOST_PHOTOS)).astype(np.int64))]
    photo_s = photo_s[chosen]
    photo_m = photo_m[chosen]

    def distances_m(offsets_s: Floats) -> Floats:
        at = photo_s + offsets_s[:, None]
        there = np.stack([np.interp(at, track_s, track_m[:, k]) for k in range(2)], axis=-1)
        outside = (at < track_s[0]) | (at > track_s[-1])
        return np.where(outside, np.inf, np.linalg.norm(there - photo_m, axis=-1))

    def costs_m2(offsets_s: Floats) -> Floats:
        return np.sum(np.minimum(distances_m(offsets_s), _FARTHEST_M) ** 2, axis=1)

    # At least three photos must be within the log; others may belong to another flight.
    coarse = np.arange(track_s[0] - photo_s[-3], track_s[-1] - photo_s[2] + _COARSE_STEP_S, _COARSE_STEP_S)
    if not len(coarse):
        return "the log's track is too short to match the photos to it"
    costs = np.concatenate([costs_m2(coarse[start : start + _BLOCK]) for start in range(0, len(coarse), _BLOCK)])
    fine = np.arange(-_APART_S, _APART_S, _FINE_STEP_S) + coarse[np.argmin(costs)]
    offsets_s = np.append(coarse, fine)
    costs = np.append(costs, costs_m2(fine))
    (apart_m,) = distances_m(offsets_s[[np.argmin(costs)]])
    inside = apart_m < _FARTHEST_M
    if np.count_nonzero(inside) < max(FEWEST_MATCHES, np.count_nonzero(np.isfinite(apart_m)) / 2):
        return f"the photo positions are {np.median(apart_m[np.isfinite(apart_m)]):.0f} m from the track at best"
    step_s = np.diff(track_s)
    speed = np.linalg.norm(np.diff(track_m, axis=0), axis=1)[step_s > 0] / step_s[step_s > 0]
    if not np.any(speed > LEAST_SPEED_M_S):
        return "the vehicle hardly moved, so positions cannot show the clock offset"
    sigma_m = max(float(np.median(apart_m[inside])) / np.sqrt(2.0 * np.log(2.0)), _LEAST_SIGMA_M)
    if not (choice := choose_offset(offsets_s, 0.5 * costs / sigma_m**2, _APART_S)):
        return "several offsets fit the photo positions equally well"
    best, sigma_s = choice
    return TrackOffset(float(offsets_s[best]), sigma_s, int(np.count_nonzero(inside)))
