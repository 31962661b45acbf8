"""Models the errors that all frames share: boresight, clock, lever arm, GNSS bias and the scale of a barometer."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.poses import DRIFT_HOLDS_S, DRIFT_M, DRIFT_SHARE, MeasuredPose, velocities

BORESIGHT = ("boresight_yaw_rad", "boresight_pitch_rad", "boresight_roll_rad")
CLOCK = "clock_s"
LEVER = ("lever_forward_m", "lever_right_m", "lever_down_m")
POSITION = ("position_east_m", "position_north_m", "position_up_m")
BAROMETER = "barometer_scale"
# A barometer assumes a temperature of the air. Each 3 K of difference make its heights 1 % wrong.
_BAROMETER_SIGMA = 0.03
# Smaller differences in height are mostly noise and drift, which would pass for a scale.
_LEAST_CLIMB_M = 10.0
# No weather explains a larger share: the height is wrong, or that of another take-off.
_SAME_CLIMB = 0.25
_CLOCK_SIGMA_S = 0.3
_LEVER_SIGMA_M = 0.1
# Largest shares of clock and lever arm in the log's common level sigma.
_CLOCK_SHARE, _LEVER_SHARE = 0.7, 0.3
# Smallest share of the constant in the variance of the position.
_CONSTANT_SHARE = 0.3
# Share of the variance of the position errors that a delay must explain.
_DELAY_SHARE = 0.25
_KNOT_EVERY_S, _BETWEEN_FLIGHTS_S = 30.0, 600.0
# Distance in photos at which a drift shows beside the noise.
_FAR_PHOTOS = 4
_NONE = 1e-9


@dataclass(frozen=True, slots=True)
class SystematicErrors:
    """Model of the systematic errors of n frames."""

    names: tuple[str, ...]  # C names of the constant errors, with units
    sigma: Floats  # (c,) of their priors; the means are zero
    jacobian: Floats  # (n, 6, c) their effect on each frame's rotation (rad) and shift (m), ENU
    knot_s: Floats  # (k,) times at which the drift of the positions is estimated
    drift_sigma_m: Floats  # (3,) east, north, up
    knot_index: Ints  # (n,) knot before each frame
    knot_weight: Floats  # (n,) weight of the knot after it
    clock_shift_sigma_m: Floats  # (n, 3) shift by a clock error if the velocity is uncertain
    most_drift_m: Floats | float = 0.0  # (3,) limit of `widen_drift`

    @property
    def knot_correlation(self) -> Floats:
        """(k - 1,) correlation of the drift between neighbouring knots."""
        return np.exp(-np.diff(self.knot_s) / DRIFT_HOLDS_S)


def model_systematic_errors(
    poses: Sequence[MeasuredPose], time_s: Floats, first_m: Floats | None = None
) -> SystematicErrors:
    """Builds the model from the logged sigmas and the exposure times (n,), NaN if unknown.

    `first_m` (n, 3) are the centres that the photos show; clock and drift may be as large as they suggest.
    """
    velocity, rest = velocities(np.stack([pose.centre for pose in poses]), time_s)
    common_m = np.median([pose.common.position_m for pose in poses], axis=0)
    common_rad = np.median([pose.common.gimbal_rad for pose in poses], axis=0)
    # RTK positions are those of the exposures: their errors are independent, without clock and lever arm.
    level_m = float(np.sqrt(np.mean(common_m[:2] ** 2)))
    speed = float(np.sqrt(np.mean(np.sum(velocity**2, axis=1))))
    clock_s = min(_CLOCK_SIGMA_S, _CLOCK_SHARE * level_m / speed) if speed > 0.0 else 0.0
    sigma = np.array([*common_rad, clock_s, *[min(_LEVER_SIGMA_M, _LEVER_SHARE * level_m)] * 3, 0.0, 0.0, 0.0])
    effect = np.zeros((len(poses), 6, len(sigma)))
    for i, pose in enumerate(poses):
        effect[i, :3, :3] = pose.error_axes
        effect[i, 3:, 3] = velocity[i]
        effect[i, 3:, 4:7] = level_axes(pose.rotation)
        effect[i, 3:, 7:] = np.eye(3)
    drift_m = np.minimum(DRIFT_M, DRIFT_SHARE * common_m)
    # All parts together are the log's position variance.
    explained_m2 = np.mean(np.sum((effect[:, 3:] * sigma) ** 2, axis=2), axis=0) + drift_m**2
    sigma[7:] = np.sqrt(np.maximum(common_m**2 - explained_m2, _CONSTANT_SHARE * common_m**2))
    sigma[7:] = np.hypot(sigma[7:], np.median([pose.datum_sigma_m for pose in poses], axis=0))
    if first_m is not None:
        off_m = first_m - [pose.centre for pose in poses]
        delay_s = _find_delay(off_m, velocity)
        sigma[3] = clock_s = max(clock_s, abs(delay_s))
        # RTK positions do not drift.
        drift_m = np.maximum(drift_m, _find_drift((off_m - delay_s * velocity)[np.argsort(time_s, kind="stable")])) * (
            drift_m > _NONE
        )
    by_scale = np.outer(_barometric_heights(poses, first_m), np.eye(6)[5])
    effect, sigma = np.dstack([effect, by_scale]), np.append(sigma, _BAROMETER_SIGMA * by_scale.any())
    names = np.array([*BORESIGHT, CLOCK, *LEVER, *POSITION, BAROMETER])
    used = sigma > _NONE
    knot_s = _knots(time_s)
    before, share = _locate_knots(time_s, knot_s)
    return SystematicErrors(
        tuple(names[used].tolist()),
        sigma[used],
        effect[:, :, used],
        knot_s,
        drift_m,
        before,
        share,
        clock_s * rest,
        DRIFT_SHARE * common_m,
    )


def _barometric_heights(poses: Sequence[MeasuredPose], first_m: Floats | None) -> Floats:
    """(n,) the usual height above take-off, and the climbs from there that log and photos both show."""
    logged = np.array([pose.barometric_m for pose in poses])
    climb = logged - np.median(logged)
    seen = climb if first_m is None else first_m[:, 2] - np.median(first_m[:, 2])
    is_real = (np.abs(climb) > _LEAST_CLIMB_M) & (np.abs(seen - climb) < _SAME_CLIMB * np.abs(climb))
    return np.median(logged) + climb * is_real


def _find_delay(off_m: Floats, velocity: Floats) -> float:
    """The time in s that explains much of the errors (n, 3) of positions; 0 if none does."""
    off_m, velocity = off_m - off_m.mean(axis=0), velocity - velocity.mean(axis=0)
    along, square = np.sum(off_m * velocity), np.sum(velocity**2)
    return float(along / square) if along**2 > _DELAY_SHARE * square * np.sum(off_m**2) else 0.0


def _find_drift(off_m: Floats) -> Floats:
    """(3,) sigma of what consecutive errors (n, 3) have in common."""
    off_m = off_m - off_m.mean(axis=0)
    return np.sqrt(np.maximum(np.sum(off_m[1:] * off_m[:-1], axis=0), 0.0) / len(off_m))


def widen_drift(model: SystematicErrors, off_m: Floats, used: Bools) -> SystematicErrors:
    """The model with a larger drift if the errors (n, 3) of the `used` (n,) positions wander further than it allows.

    Noise gives the same differences between near and far photos; a drift makes them grow with the time.
    """
    time_s = np.interp(model.knot_index + model.knot_weight, np.arange(len(model.knot_s)), model.knot_s)
    rows = np.flatnonzero(used)[np.argsort(time_s[used], kind="stable")]
    if len(rows) < 3 * _FAR_PHOTOS:
        return model
    squares, shares = [], []
    for lag in (1, _FAR_PHOTOS):
        east, north, up = np.mean((off_m[rows[lag:]] - off_m[rows[:-lag]]) ** 2, axis=0)
        squares.append(np.array([0.5 * (east + north)] * 2 + [up]))
        shares.append(-2.0 * np.mean(np.expm1((time_s[rows[:-lag]] - time_s[rows[lag:]]) / DRIFT_HOLDS_S)))
    if shares[1] <= shares[0]:
        return model
    # Without the growth that noise gives by chance.
    growth = np.maximum(squares[1] - squares[0] * (1.0 + 1.0 / np.sqrt(len(rows))), 0.0)
    # Scale, rotation and clock of the map have taken up about two of the far differences.
    growth /= 1.0 - 2.0 * _FAR_PHOTOS / len(rows)
    found_m = np.minimum(np.sqrt(growth / (shares[1] - shares[0])), model.most_drift_m)
    return replace(model, drift_sigma_m=np.maximum(model.drift_sigma_m, found_m))


def level_axes(rotation: Floats) -> Floats:
    """(3, 3) columns: level forward, level right and down of a camera, ENU."""
    right = rotation[:, 0] * (1.0, 1.0, 0.0)
    length = float(np.linalg.norm(right))
    right = right / length if length > _NONE else np.array([1.0, 0.0, 0.0])
    return np.stack([np.cross([0.0, 0.0, 1.0], right), right, [0.0, 0.0, -1.0]], axis=1)


def _knots(time_s: Floats) -> Floats:
    """Times for the drift: about two per minute of flight, none between flights."""
    known = np.unique(time_s[np.isfinite(time_s)])
    if not len(known):
        return np.array([0.0, _KNOT_EVERY_S])
    out = []
    for flown in np.split(known, np.flatnonzero(np.diff(known) > _BETWEEN_FLIGHTS_S) + 1):
        first, last = float(flown[0]), float(flown[-1])
        count = max(2, int(np.ceil((last - first) / _KNOT_EVERY_S)) + 1)
        out.append(np.linspace(first, max(last, first + 1.0), count))
    return np.concatenate(out)


def _locate_knots(time_s: Floats, knots: Floats) -> tuple[Ints, Floats]:
    at = np.where(np.isfinite(time_s), time_s, knots[0])
    before = np.clip(np.searchsorted(knots, at, side="right") - 1, 0, len(knots) - 2)
    return before, np.clip((at - knots[before]) / (knots[before + 1] - knots[before]), 0.0, 1.0)
