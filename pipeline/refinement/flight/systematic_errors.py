"""Models the errors of a log that many frames share: constant ones, those of each take-off, and those that drift."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from pipeline.geometry.arrays import Floats, Ints
from pipeline.geometry.groups import rows_by_group
from pipeline.geometry.poses import DRIFT_HOLDS_S, DRIFT_M, DRIFT_SHARE, MeasuredPose, split_legs, velocities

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
_KNOT_EVERY_S = 30.0
# A change of batteries takes longer.
_BETWEEN_TAKEOFFS_S = 120.0
# Fewer photos that are far from the others have wrong positions; they are no second drone.
_FEWEST_OF_DRONE = 3
# How long the errors of a take-off hold: to its end.
_TAKEOFF_HOLDS_S = 1e5
# Of the common sigmas of mount and position: the share by which each take-off has its own.
_TAKEOFF_SHARE = 0.7
# A gimbal reports what it believes. Its pitch and roll drift: by 0.1 to 1.4 deg on five real flights.
_TILT_DRIFT_RAD = np.radians(0.4)
# Its horizon also leans towards one side of the site, whatever the heading: by 0.1 to 2.5 deg on these flights.
_HORIZON_RAD = np.radians(0.5)
# Both are at most this share of the common sigma of the attitudes. Without a gimbal, they are this share of the noise.
_TILT_SHARE = 0.5

DRIFTS = (
    "level", "level", "height", "yaw", "tilt", "tilt",
    "horizon", "horizon", "mount", "mount", "mount", "place", "place", "start height",
)  # fmt: skip
"""The errors that are estimated at the knots. The first six change within a minute, the others with each take-off.

Those with the same name are axes of one error.
"""
_HOLDS_S = np.where(np.arange(len(DRIFTS)) < 6, DRIFT_HOLDS_S, _TAKEOFF_HOLDS_S)
_NONE = 1e-9


@dataclass(frozen=True, slots=True)
class SystematicErrors:
    """Model of the systematic errors of n frames."""

    names: tuple[str, ...]  # C names of the constant errors, with units
    sigma: Floats  # (c,) of their priors; the means are zero
    jacobian: Floats  # (n, 6, c) their effect on each frame's rotation (rad) and shift (m), ENU
    knot_s: Floats  # (k,) times at which the DRIFTS are estimated, take-off by take-off
    drift_sigma_m: Floats  # (3,) east, north, up
    knot_index: Ints  # (n,) knot before each frame
    knot_weight: Floats  # (n,) weight of the knot after it
    clock_shift_sigma_m: Floats  # (n, 3) shift by a clock error if the velocity is uncertain
    most_drift_m: Floats | float = 0.0  # (3,) only for a released function
    further_sigma: Floats = field(default_factory=lambda: np.zeros(0))  # (d - 4,) of the DRIFTS after the yaw
    drift_jacobian: Floats = field(default_factory=lambda: np.zeros((0, 6, 0)))  # (n, 6, d) effect of the DRIFTS
    knot_takeoff: Ints = field(default_factory=lambda: np.zeros(0, np.int64))  # (k,) take-off of each knot

    @property
    def drift_correlation(self) -> Floats:
        """(k - 1, d) correlation of the DRIFTS between neighbouring knots; none between take-offs."""
        apart_s = np.where(np.diff(self.knot_takeoff) == 0, np.diff(self.knot_s), np.inf)
        return np.exp(-apart_s[:, None] / _HOLDS_S)


def model_systematic_errors(
    poses: Sequence[MeasuredPose], time_s: Floats, first_m: Floats | None = None
) -> SystematicErrors:
    """Builds the model from the logged sigmas and the exposure times (n,), NaN if unknown.

    `first_m` (n, 3) are the centres that the photos show; the clock may be as far off as they suggest.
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
        delay_s = _find_delay(first_m - [pose.centre for pose in poses], velocity)
        sigma[3] = clock_s = max(clock_s, abs(delay_s))
    by_scale = np.outer(_barometric_heights(poses, first_m), np.eye(6)[5])
    effect, sigma = np.dstack([effect, by_scale]), np.append(sigma, _BAROMETER_SIGMA * by_scale.any())
    names = np.array([*BORESIGHT, CLOCK, *LEVER, *POSITION, BAROMETER])
    used = sigma > _NONE
    takeoff = _number_takeoffs(np.stack([pose.centre for pose in poses]), time_s)
    knot_s, knot_takeoff, before, share = _place_knots(time_s, takeoff)
    of_takeoff = _TAKEOFF_SHARE * bool(takeoff.any()) * np.concatenate([common_rad, common_m])
    tilt_rad = np.minimum([_TILT_DRIFT_RAD] * 2 + [_HORIZON_RAD] * 2, _TILT_SHARE * common_rad[1:].min())
    if (noise_rad := np.median([pose.own.gimbal_rad[1:] for pose in poses])) > _HORIZON_RAD and common_m.any():
        tilt_rad = np.maximum(tilt_rad, _TILT_SHARE * noise_rad)
    turns, shifts = np.eye(6)[:, :3], np.eye(6)[:, 3:]
    on_gimbal = [np.hstack([shifts, turns[:, 2:], one[:, 1:3], turns[:, :2], one[:, :3], shifts]) for one in effect]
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
        np.concatenate([tilt_rad, of_takeoff]),
        np.array(on_gimbal),
        knot_takeoff,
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


def level_axes(rotation: Floats) -> Floats:
    """(3, 3) columns: level forward, level right and down of a camera, ENU."""
    right = rotation[:, 0] * (1.0, 1.0, 0.0)
    length = float(np.linalg.norm(right))
    right = right / length if length > _NONE else np.array([1.0, 0.0, 0.0])
    return np.stack([np.cross([0.0, 0.0, 1.0], right), right, [0.0, 0.0, -1.0]], axis=1)


def _number_takeoffs(centre_m: Floats, time_s: Floats) -> Ints:
    """(n,) the take-off of each frame: a new one after a long pause, and for a drone that flies at the same time."""
    takeoff, ends_s = np.zeros(len(time_s), np.int64), list[float]()
    known = np.flatnonzero(np.isfinite(time_s))
    order = known[np.argsort(time_s[known], kind="stable")]
    for rows in (order[leg] for leg in split_legs(time_s[order], centre_m[order])):
        pause_s = time_s[rows[0]] - np.array(ends_s)
        continued = np.flatnonzero(
            ((pause_s >= 0.0) | (len(rows) < _FEWEST_OF_DRONE)) & (pause_s <= _BETWEEN_TAKEOFFS_S)
        )
        takeoff[rows] = number = continued[-1] if len(continued) else len(ends_s)
        ends_s[number : number + 1] = [max([time_s[rows[-1]], *ends_s[number : number + 1]])]
    return takeoff


def _place_knots(time_s: Floats, takeoff: Ints) -> tuple[Floats, Ints, Ints, Floats]:
    """Times (k,) and take-offs (k,) of the knots; the knot (n,) before each frame, and the weight (n,) of the next."""
    knot_s, knot_takeoff, place = list[float](), list[int](), np.zeros(len(time_s))
    for number, rows in rows_by_group(takeoff).items():
        known = time_s[rows][np.isfinite(time_s[rows])]
        first, last = (known.min(), max(known.max(), known.min() + 1.0)) if len(known) else (0.0, _KNOT_EVERY_S)
        steps = int(np.ceil((last - first) / _KNOT_EVERY_S))
        share = np.nan_to_num((time_s[rows] - first) / (last - first))
        place[rows] = len(knot_s) + steps * np.minimum(share, 1.0 - _NONE)
        knot_s += np.linspace(first, last, steps + 1).tolist()
        knot_takeoff += [number] * (steps + 1)
    return np.array(knot_s), np.array(knot_takeoff), place.astype(np.int64), place % 1.0
