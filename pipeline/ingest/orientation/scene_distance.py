"""Measures how far away the scene is, from the matches of neighbouring photos."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from epitransfer.pipeline.ingest.orientation.links import FEWEST_MATCHES

# Largest relative error of the distance from one pair, and from the whole flight.
_LARGEST_OF_PAIR, _LARGEST = 1.5, 0.5
# Ground is level if `_LEVEL_SHARE` of the points are at one height below the camera, within `LEVEL_WITHIN` of it.
# Measured on flights: 0.96 to 1.0 of the points; in a room: 0.3 to 0.7.
LEVEL_WITHIN, _LEVEL_SHARE = 0.3, 0.85


class PairDistance(NamedTuple):
    """The distance of the scene from one pair of photos."""

    distance_m: float  # median distance between camera and points
    below_m: float  # median height of the camera above the points
    level_share: float  # share of the points that lie on one level
    turn_error_per_m: float  # one sigma of the relative attitude over the baseline, rad/m
    shift_error: float  # one sigma of the baseline over the baseline


def measure_points(points: Floats, ref: MeasuredPose, src: MeasuredPose) -> PairDistance | None:
    """The distance of the points (n, 3) of a pair, which are in ENU from the centre of ref; None if they are few."""
    if len(points) < FEWEST_MATCHES:
        return None
    distance_m, below_m = float(np.median(np.linalg.norm(points, axis=1))), -float(np.median(points[:, 2]))
    level = float(np.mean(np.abs(points[:, 2] + below_m) <= LEVEL_WITHIN * abs(below_m)))
    turn_rad = np.hypot(np.max(ref.own.gimbal_rad), np.max(src.own.gimbal_rad))
    shift_m = np.hypot(np.max(ref.own.position_m), np.max(src.own.position_m))
    baseline_m = float(np.linalg.norm(src.centre - ref.centre))
    return PairDistance(distance_m, below_m, level, float(turn_rad) / baseline_m, float(shift_m) / baseline_m)


def combine_pairs(pairs: Sequence[PairDistance]) -> dict[str, float | None] | None:
    """The distance of a flight's scene, its height above level ground, and their relative error, with two digits.

    None if the baselines are too short for the errors of the poses. The height is None if the scene is not level
    ground, as in a room or before a facade.
    """
    if not pairs:
        return None
    distances_m, _, _, turn_error_per_m, shift_error = np.array(pairs).T
    # A pair with a wrong attitude finds a wrong distance, so its error is judged at the distance that most pairs find.
    errors = np.hypot(turn_error_per_m * np.median(distances_m), shift_error)
    good = errors <= _LARGEST_OF_PAIR
    if not good.any() or (error := np.sum(errors[good] ** -2.0) ** -0.5) > _LARGEST:
        return None
    # A weighted median, since photos of two places may look alike, and their long baseline promises a precise distance.
    usual = np.quantile(np.array(pairs)[good], 0.5, axis=0, weights=1.0 / errors[good], method="inverted_cdf")
    distance_m, height_m, level_share = usual[:3]
    level = height_m > 0.0 and level_share >= _LEVEL_SHARE
    values = {"distance_m": distance_m, "above_ground_m": height_m, "relative_error": error}
    return {
        name: float(f"{value:.2g}") if level or name != "above_ground_m" else None for name, value in values.items()
    }
