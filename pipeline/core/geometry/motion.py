"""The velocity of the camera at each exposure: as logged, or else from its path."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.paths import guess_sorties
from epitransfer.pipeline.core.geometry.poses import MeasuredPose

# A slower camera shows no error of a time: its direction is mostly noise.
LEAST_SPEED_M_S = 0.5

# No survey drone flies faster.
_FASTEST_M_S = 60.0
# Velocities are not estimated across longer gaps.
_LONGEST_GAP_S = 15.0
_NEIGHBOURS = 2
# The path turns where two steps differ by more than this angle.
_TURN_RAD = np.radians(45.0)
# The noise of a receiver decides the direction of a shorter step.
_LEAST_STEP_M = 2.0
# Logged velocities are on other axes if their median part across or against the path is larger.
_LARGEST_SIDEWAYS_M_S = 1.0


def list_sorties(poses: Iterable[MeasuredPose]) -> Ints:
    """(n,) the stored sortie of each pose; 0 if it is unknown."""
    return np.array([pose.sortie or 0 for pose in poses], np.int64)


def number_sorties(poses: Sequence[MeasuredPose], centre_m: Floats, time_s: Floats) -> Ints:
    """(n,) from 0. Earlier runs have not stored them, so times and positions must show theirs."""
    numbers = [pose.sortie for pose in poses]
    if None in numbers:
        return guess_sorties(time_s, centre_m)
    return np.unique(np.array(numbers, np.int64), return_inverse=True)[1]


def choose_velocities(poses: Sequence[MeasuredPose], centre_m: Floats, time_s: Floats) -> tuple[Floats, Floats]:
    """As `velocities`, but with the logged velocity of each pose that has one.

    Only the log knows that a drone stops for each photo, or brakes at the end of a strip.
    """
    velocity, sigma = velocities(centre_m, time_s, number_sorties(poses, centre_m, time_s))
    rows = [row for row, pose in enumerate(poses) if pose.velocity_m_s is not None]
    logged = np.array([poses[row].velocity_m_s for row in rows])
    # Nothing but zeros may be a placeholder.
    if logged.any() and _follow_path(logged, velocity[rows]):
        velocity[rows] = logged
    return velocity, sigma


def measure_corner_sigmas(poses: Sequence[MeasuredPose], centre_m: Floats, time_s: Floats) -> Floats:
    """(n,) m/s: at a corner of its path, a camera may fly either way. 0 elsewhere, or with a logged velocity."""
    sigma = np.zeros(len(poses))
    for frames in list_legs(time_s, centre_m, number_sorties(poses, centre_m, time_s)):
        for place in _find_corners(centre_m[frames])[1:-1]:
            near = frames[place - 1 : place + 2]
            if poses[frames[place]].velocity_m_s is None and np.all((step_s := np.diff(time_s[near])) > 0.0):
                before, after = np.diff(centre_m[near], axis=0) / step_s[:, None]
                sigma[frames[place]] = np.linalg.norm(after - before) / 2.0
    return sigma


def _follow_path(logged: Floats, of_path: Floats) -> bool:
    """Whether most logged velocities (n, 3) point along those of the path, as far as these are known."""
    speed = np.linalg.norm(of_path, axis=1, keepdims=True)
    forward = of_path / np.maximum(speed, 1e-9)
    along = np.maximum(np.sum(logged * forward, axis=1, keepdims=True), 0.0)
    sideways = np.where(speed > 0.0, logged - along * forward, 0.0)
    return bool(np.median(np.linalg.norm(sideways, axis=1)) < _LARGEST_SIDEWAYS_M_S)


def velocities(centre_m: Floats, time_s: Floats, sortie: Ints | None = None) -> tuple[Floats, Floats]:
    """Velocities (n, 3) m/s from lines through a few neighbouring positions, and the sigmas of their residuals.

    Two positions are not enough: the drone shakes between exposures by more than they show. No line passes a turn.
    The time is NaN if unknown; the velocity is zero without near neighbours.
    """
    velocity = np.zeros_like(centre_m)
    sigma = np.full_like(centre_m, np.nan)
    for frames in list_legs(time_s, centre_m, guess_sorties(time_s, centre_m) if sortie is None else sortie):
        corners = _find_corners(centre_m[frames])
        for place, frame in enumerate(frames):
            straight = frames[_find_straight_neighbours(place, corners)]
            since_s = time_s[straight] - time_s[straight].mean()
            if not since_s @ since_s > 0.0:
                continue
            velocity[frame] = since_s @ centre_m[straight] / (since_s @ since_s)
            # Near a turn, the drone brakes or banks. So the steps beyond it count for the sigma.
            near = frames[max(place - _NEIGHBOURS, 0) : place + _NEIGHBOURS + 1]
            step_s = np.diff(time_s[near])
            steps_m_s = np.diff(centre_m[near], axis=0)[step_s > 0.0] / step_s[step_s > 0.0, None]
            sigma[frame] = np.std(steps_m_s, axis=0)
    # Assume the usual speed if a frame has no neighbours.
    is_fitted = np.isfinite(sigma[:, 0])
    sigma[~is_fitted] = np.sqrt(np.mean(velocity[is_fitted] ** 2, axis=0)) if is_fitted.any() else 0.0
    return velocity, sigma


def _find_corners(centre_m: Floats) -> Ints:
    """The rows at which a path (n, 3) starts, turns or ends."""
    steps_m = np.diff(centre_m, axis=0)
    length_m = np.linalg.norm(steps_m, axis=1)
    is_sharp = np.sum(steps_m[:-1] * steps_m[1:], axis=1) < np.cos(_TURN_RAD) * length_m[:-1] * length_m[1:]
    is_long = np.minimum(length_m[:-1], length_m[1:]) > _LEAST_STEP_M
    return np.array([0, *(1 + np.flatnonzero(is_sharp & is_long)), len(steps_m)])


def _find_straight_neighbours(place: int, corners: Ints) -> slice:
    """The nearest rows on the straight stretch of a row. A corner belongs to the longer of its two stretches."""
    before = place - corners[corners < place].max(initial=0)
    after = corners[corners > place].min(initial=corners[-1]) - place
    if place in corners and before < after:
        before = 0
    elif place in corners and (after < before or after > 1):
        # Only between two single steps, as on a small circle, both count.
        after = 0
    return slice(place - min(before, _NEIGHBOURS), place + min(after, _NEIGHBOURS) + 1)


def _split_at_gaps(rows: Ints, time_s: Floats, centre_m: Floats) -> list[Ints]:
    """The stretches of a sortie, in order of time, without a gap or a wrong position between their frames."""
    rows = rows[np.argsort(time_s[rows], kind="stable")]
    # Times rounded to seconds may be equal for several frames.
    step_s = np.diff(time_s[rows])
    step_m = np.linalg.norm(np.diff(centre_m[rows], axis=0), axis=1)
    is_near = (step_s <= _LONGEST_GAP_S) & (step_m <= _FASTEST_M_S * (step_s + 1.0))
    return np.split(rows, np.flatnonzero(~is_near) + 1)


def list_legs(time_s: Floats, centre_m: Floats, sortie: Ints) -> list[Ints]:
    """The rows of each stretch of a path along which velocities can be estimated."""
    known = np.flatnonzero(np.isfinite(time_s))
    return [
        leg for rows in rows_by_group(sortie[known]).values() for leg in _split_at_gaps(known[rows], time_s, centre_m)
    ]
