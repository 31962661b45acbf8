"""Measures how far away the scene is, from the matches of neighbouring photos."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from pipeline.geometry.arrays import Bools, Floats
from pipeline.geometry.poses import MeasuredPose

_MOST_RAYS = 60


@dataclass(frozen=True, slots=True)
class MatchedRays:
    """Matched rays of two neighbouring photos."""

    in_ref: Floats  # (n, 3) of length 1, in the camera axes of ref
    in_src: Floats  # (n, 3) of length 1, in the camera axes of src
    ref: MeasuredPose
    src: MeasuredPose

    @property
    def towards(self) -> Floats:
        """(3,) unit vector from src to ref, ENU."""
        towards = self.ref.centre - self.src.centre
        return towards / max(float(np.linalg.norm(towards)), 1e-9)

    def sample(self) -> MatchedRays:
        """At most `_MOST_RAYS` of them."""
        rows = np.unique(np.linspace(0, len(self.in_ref) - 1, _MOST_RAYS).astype(int))
        return MatchedRays(self.in_ref[rows], self.in_src[rows], self.ref, self.src)


# Largest relative error of a pair, compared with the best pair and as such, and of the flight.
_COMPARED, _LARGEST_OF_PAIR, _LARGEST = 2.0, 1.5, 0.5
# Distances that differ by less than this factor, or by fewer sigmas, do not contradict each other.
_ALIKE, _SIGMAS = 2.0, 3.0
_FEWEST_POINTS = 15
# On level ground, nearly all points are at the same height below the camera, within this share of it. Measured on
# flights: 0.96 to 1.0 of the points; in a room: 0.3 to 0.7.
_LEVEL_WITHIN, _LEVEL_SHARE = 0.3, 0.85


class PairDistance(NamedTuple):
    """The distance of the scene from one pair of photos."""

    distance_m: float  # median distance between camera and points
    below_m: float  # median height of the camera above the points
    level_share: float  # share of the points that lie on one level
    turn_error_per_m: float  # one sigma of the relative attitude over the baseline, rad/m
    shift_error: float  # one sigma of the baseline over the baseline


def measure_pair(pair: MatchedRays) -> PairDistance | None:
    """Triangulates matched rays with the logged poses; None if too few rays meet."""
    to_point, other = pair.in_ref @ pair.ref.rotation.T, pair.in_src @ pair.src.rotation.T
    step = pair.src.centre - pair.ref.centre
    cosine = np.sum(to_point * other, axis=1)
    with np.errstate(divide="ignore", invalid="ignore"):
        # Distances along both rays to the place where they are closest.
        distance = (to_point @ step - cosine * (other @ step)) / (1.0 - cosine**2)
        meets = (distance > 0.0) & (cosine * distance - other @ step > 0.0)
    if np.count_nonzero(meets) < _FEWEST_POINTS:
        return None
    distance, drop = distance[meets], -distance[meets] * to_point[meets, 2]
    distance_m, below_m = float(np.median(distance)), float(np.median(drop))
    level = float(np.mean(np.abs(drop - below_m) <= _LEVEL_WITHIN * abs(below_m)))
    turn_rad = np.hypot(np.max(pair.ref.own.gimbal_rad), np.max(pair.src.own.gimbal_rad))
    shift_m = np.hypot(np.max(pair.ref.own.position_m), np.max(pair.src.own.position_m))
    baseline_m = float(np.linalg.norm(step))
    return PairDistance(distance_m, below_m, level, float(turn_rad) / baseline_m, float(shift_m) / baseline_m)


def combine_pairs(pairs: Sequence[PairDistance]) -> dict[str, float | None] | None:
    """The distance of a flight's scene, its height above level ground, and their relative error, with two digits.

    None if the baselines are too short for the errors of the poses. The height is None if the scene is not level
    ground, as in a room or before a facade.
    """
    if not pairs:
        return None
    distances_m, below_m, level_share, turn_error_per_m, shift_error = np.array(pairs).T
    # A pair with a wrong attitude finds a wrong distance, so its error is judged at the distance that most pairs find.
    errors = np.hypot(turn_error_per_m * np.median(distances_m), shift_error)
    good = _select_precise(distances_m, errors)
    if not good.any() or (error := np.median(errors[good]) / np.sqrt(np.count_nonzero(good))) > _LARGEST:
        return None
    height_m = np.median(below_m[good])
    level = height_m > 0.0 and np.median(level_share[good]) >= _LEVEL_SHARE
    values = {"distance_m": np.median(distances_m[good]), "above_ground_m": height_m, "relative_error": error}
    return {
        name: float(f"{value:.2g}") if level or name != "above_ground_m" else None for name, value in values.items()
    }


def _select_precise(distances_m: Floats, errors: Floats) -> Bools:
    """(n,) the pairs with the smallest relative errors, unless most others contradict them.

    Photos of two strips may look alike and show different places. Their long baseline promises a precise distance.
    """
    left = errors <= _LARGEST_OF_PAIR
    while left.any():
        good = left & (errors <= _COMPARED * errors[left].min())
        others = left & ~good
        if np.count_nonzero(others) <= np.count_nonzero(good):
            return good
        ratio = np.median(distances_m[good]) / np.median(distances_m[others])
        if abs(np.log(ratio)) <= max(np.log(_ALIKE), _SIGMAS * np.median(errors[others])):
            return good
        left = others
    return left
