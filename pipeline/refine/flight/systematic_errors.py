"""Models the errors of a log that many frames share: constant ones, those of each take-off, and those that drift."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import compress

import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.motion import choose_velocities, list_sorties, number_sorties
from epitransfer.pipeline.core.geometry.poses import DRIFT_HOLDS_S, DRIFT_SHARE, LEVER_SIGMA_M, TAG_AGE_S, MeasuredPose
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions

BORESIGHT = ("boresight_yaw_rad", "boresight_pitch_rad", "boresight_roll_rad")
CLOCK = "clock_s"
LEVER = ("lever_forward_m", "lever_right_m", "lever_down_m")
POSITION = ("position_east_m", "position_north_m", "position_up_m")
BAROMETER = "barometer_scale"
STEP = "takeoff_step_m"
_CLOCK_SIGMA_S = 0.3
# The log states one sigma for all that its frames share. No single cause gets more than this share: half the variance.
ONE_CAUSE = 0.5**0.5
_KNOT_EVERY_S = DRIFT_HOLDS_S / 2.0
# How long the errors of a take-off hold: to its end.
_TAKEOFF_HOLDS_S = 1e5
# Photos without times count as taken in their order, at this interval. Times that are rounded to seconds may be equal.
_USUAL_STEP_S, _LEAST_STEP_S = 2.0, 0.02
_ENU = np.eye(3)
_LEVEL, _UP = _ENU[:, :2], _ENU[:, 2:]

_WITHIN_A_MINUTE = ("yaw", "height", "tilt", "tilt")
_WITH_EACH_TAKEOFF = ("horizon", "horizon", "mount", "mount", "mount", "place", "place", "start height")
DRIFTS = _WITHIN_A_MINUTE + _WITH_EACH_TAKEOFF
"""The errors that change, and are estimated at the knots. Those with the same name are axes of one error."""
_HOLDS_S = np.where(np.isin(DRIFTS, _WITHIN_A_MINUTE), DRIFT_HOLDS_S, _TAKEOFF_HOLDS_S)
_NONE = 1e-9


@dataclass(frozen=True, slots=True)
class ReceiverWalk:
    """The error of the logged positions that wanders from photo to photo (a Gauss-Markov process)."""

    steps: Ints  # (n - 1, 2) frames that follow each other, take-off by take-off
    correlation: Floats  # (n - 1, 3) of the errors of both; 0 at a new take-off

    @property
    def first(self) -> int:
        """The frame at which the walk starts."""
        return int(self.steps[0, 0]) if len(self.steps) else 0


@dataclass(frozen=True, slots=True)
class SystematicErrors:
    """Model of the systematic errors of n frames."""

    names: tuple[str, ...]  # C names of the constant errors, with units
    sigma: Floats  # (c,) of their priors; the means are zero
    jacobian: Floats  # (n, 6, c) their effect on each frame's rotation (rad) and shift (m), ENU
    knot_s: Floats  # (k,) times at which the DRIFTS are estimated, take-off by take-off
    drift_sigma_m: Floats  # (3,) usual size of the `walk`: east, north, up
    knot_index: Ints  # (n,) knot before each frame
    knot_weight: Floats  # (n,) weight of the knot after it
    clock_shift_sigma_m: Floats  # (n, 3) shift by a clock error if the velocity is uncertain
    further_sigma: Floats = field(default_factory=lambda: np.zeros(0))  # (d - 1,) of the DRIFTS after the yaw
    drift_jacobian: Floats = field(default_factory=lambda: np.zeros((0, 6, 0)))  # (n, 6, d) effect of the DRIFTS
    knot_takeoff: Ints = field(default_factory=lambda: np.zeros(0, np.int64))  # (k,) take-off of each knot
    walk: ReceiverWalk = field(default_factory=lambda: ReceiverWalk(np.zeros((0, 2), np.int64), np.zeros((0, 3))))
    is_delay_certain: bool = False  # Whether the log is known to have a delay, as that of an autopilot is
    velocity_m_s: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (n, 3) 0 where no position is measured
    unsteady_m_s: Floats = field(default_factory=lambda: np.zeros((0, 3)))  # (n, 3) its sigmas

    @property
    def drift_correlation(self) -> Floats:
        """(k - 1, d) correlation of the DRIFTS between neighbouring knots; none between take-offs."""
        apart_s = np.where(np.diff(self.knot_takeoff) == 0, np.diff(self.knot_s), np.inf)
        return np.exp(-apart_s[:, None] / _HOLDS_S)


@dataclass(frozen=True, slots=True)
class _Error:
    """One row of the model: an error with a axes, and what a unit of each axis does to n cameras."""

    axes: Sequence[str]
    sigma: ArrayLike  # (a,), or one for all axes
    turns: ArrayLike = 0.0  # (n, 3, a) or (3, a), ENU, rad
    shifts: ArrayLike = 0.0  # (n, 3, a) or (3, a), ENU, m


@dataclass(frozen=True, slots=True)
class _PositionErrors:
    """Sigmas of the errors that the positions of n frames share, by cause."""

    delay_s: float
    velocity_m_s: Floats  # (n, 3) by which a delay moves each frame
    unsteady_m_s: Floats  # (n, 3) its sigmas
    lever_m: float
    drift_m: Floats  # (3,) of the receiver's walk
    offset_m: Floats  # (3,) of its constant error
    is_stated: bool  # Whether the log has the sigmas of delay and lever arm


def _split_position_errors(
    poses: Sequence[MeasuredPose], time_s: Floats, centre_m: Floats, receiver_m: Floats
) -> _PositionErrors:
    """`centre_m` (n, 3) are the best centres, and `receiver_m` (3,) the usual `receiver_sigma_m`."""
    velocity, unsteady = choose_velocities(poses, centre_m, time_s)
    drift_m = np.minimum(np.median([pose.largest_drift_m for pose in poses], axis=0), DRIFT_SHARE * receiver_m)
    rest_m2 = receiver_m**2 - drift_m**2
    stated = {row: pose.offsets for row, pose in enumerate(poses) if pose.offsets}
    is_stated = 2 * len(stated) > len(poses)
    if is_stated:
        delay_s = float(np.median([offsets.delay_s for offsets in stated.values()]))
        lever_m = float(np.median([offsets.lever_arm_m for offsets in stated.values()]))
        # The logged velocity is that at the exposure. It changes only as much as it can during the delay.
        velocity[[*stated]] = [offsets.velocity_m_s for offsets in stated.values()]
        unsteady[[*stated]] *= min(1.0, delay_s / _USUAL_STEP_S)
    else:
        most_m = ONE_CAUSE * np.sqrt(np.mean(receiver_m[:2] ** 2))
        speed = np.sqrt(np.mean(np.sum(velocity**2, axis=1)))
        delay_s = min(_CLOCK_SIGMA_S, most_m / speed) if speed > 0.0 else 0.0
        lever_m = min(LEVER_SIGMA_M, most_m)
        rest_m2 -= np.mean((delay_s * velocity) ** 2, axis=0) + lever_m**2
    # The offset is what the other causes leave of the log's variance, but has at least half its sigma.
    offset_m = np.sqrt(np.maximum(rest_m2, (receiver_m / 2.0) ** 2))
    if receiver_m.all() and 2 * sum(pose.is_plain_tag for pose in poses) > len(poses):
        hidden_s = _measure_hidden_age(velocity, unsteady, list_sorties(poses), receiver_m[0])
        offset_m = np.hypot(offset_m, hidden_s * velocity.mean(axis=0))
        delay_s = max(delay_s, np.sqrt(max(TAG_AGE_S**2 - hidden_s**2, 0.0)))
    return _PositionErrors(delay_s, velocity, unsteady, lever_m, drift_m, offset_m, is_stated)


def _measure_hidden_age(velocity_m_s: Floats, unsteady_m_s: Floats, sorties: Ints, receiver_m: float) -> float:
    """The sigma of the age of plain tags, as far as no turn within a sortie reveals it, s. It shifts the whole map.

    The adjustment would take the noise of the velocities (n, 3) for a turn. So only changes beyond two sigmas count.
    """
    changes_m_s = np.vstack(
        [velocity_m_s[rows] - velocity_m_s[rows].mean(axis=0) for rows in rows_by_group(sorties).values()]
    )
    beyond_m2_s2 = np.maximum(np.sum(changes_m_s**2 - (2.0 * unsteady_m_s) ** 2, axis=0), 0.0).sum()
    return float((TAG_AGE_S**-2 + beyond_m2_s2 / receiver_m**2) ** -0.5)


def _stack(errors: Sequence[_Error], n: int) -> tuple[list[str], Floats, Floats]:
    """The names, sigmas (c,) and effects (n, 6, c) of all axes."""
    sigmas, effects = [], []
    for error in errors:
        shape = n, 3, len(error.axes)
        sigmas.append(np.broadcast_to(error.sigma, len(error.axes)))
        effects.append(np.hstack([np.broadcast_to(error.turns, shape), np.broadcast_to(error.shifts, shape)]))
    return [axis for error in errors for axis in error.axes], np.concatenate(sigmas), np.dstack(effects)


def model_systematic_errors(
    poses: Sequence[MeasuredPose],
    time_s: Floats,
    first_m: Floats | None = None,
    options: AdjustmentOptions = DEFAULT_OPTIONS,
    measured: Bools | bool = True,
) -> SystematicErrors:
    """Builds the model from the logged sigmas and the exposure times (n,), NaN if unknown.

    `first_m` (n, 3) are the centres that the photos show.
    `measured` (n, 6) says which values are measurements. The others share no error of the gimbal or the clock.
    """
    centre_m = np.stack([pose.centre for pose in poses])
    gimbal = np.stack([pose.error_axes for pose in poses])
    body = np.stack([level_axes(pose.rotation) for pose in poses])
    heights_m = _barometric_heights(poses, first_m, options.least_climb_m)
    takeoff = number_sorties(poses, centre_m, time_s) * options.sortie_errors

    measured = np.broadcast_to(measured, (len(poses), 6))
    stated = np.array([[*at.common.gimbal_rad, *at.receiver_sigma_m] for at in poses])
    common = _median_of_measured(stated, measured)
    common_rad, common_m = common[:3], common[3:]
    # In velocities between the logged positions, their own noise and jumps would look like a delay of the clock.
    of_positions = _split_position_errors(poses, time_s, centre_m if first_m is None else first_m, common_m)
    velocity = of_positions.velocity_m_s * measured[:, 3:]
    datum_m = np.median([pose.datum_sigma_m for pose in poses], axis=0)
    # Tilt and horizon are one cause, the gimbal.
    most_rad = ONE_CAUSE**2 * common_rad[1:].min()
    tilt_rad, horizon_rad = np.minimum(np.radians([options.tilt_drift_deg, options.horizon_deg]), most_rad)
    noise_rad = np.median([pose.own.gimbal_rad[1:] for pose in poses])
    if common_m.any() and noise_rad > np.radians(options.horizon_deg):
        tilt_rad, horizon_rad = np.maximum([tilt_rad, horizon_rad], options.tilt_per_noise * noise_rad)
    of_takeoff = ONE_CAUSE if takeoff.any() else 0.0
    sortie_factors = _rate_receivers(stated[:, 3:], measured[:, 3:], takeoff)[:, :, None]

    constants = [
        _Error(BORESIGHT, common_rad, turns=gimbal),
        _Error([CLOCK], of_positions.delay_s, shifts=velocity[:, :, None]),
        _Error(LEVER, of_positions.lever_m, shifts=body),
        _Error(POSITION, np.hypot(of_positions.offset_m, datum_m), shifts=_ENU),
        _Error([BAROMETER], options.barometer_scale * heights_m.any(), shifts=_UP * heights_m[:, None, None]),
    ]
    # Only the first poses show how much the compass drifts: see `BundleProblem.yaw_drift_rad`.
    compass = _Error(["yaw"], 0.0, turns=_UP)
    further = [
        # A smooth drift beside the walk; only another plausible model has it: see `error_model`.
        _Error(["height"], 0.0, shifts=_UP),
        _Error(["tilt"] * 2, tilt_rad, turns=gimbal[:, :, 1:]),
        _Error(["horizon"] * 2, horizon_rad, turns=_LEVEL),
        _Error(["mount"] * 3, of_takeoff * common_rad, turns=gimbal),
        _Error(["place", "place", "start height"], of_takeoff * common_m, shifts=sortie_factors * _ENU),
    ]
    if all(pose.body_axes is not None for pose in poses):
        # A mount and a delay are all that such poses share.
        body, turn_rad_s = np.array([pose.body_axes for pose in poses]), np.array([pose.turn_rad_s for pose in poses])
        constants[:3] = [
            _Error(BORESIGHT, common_rad.max(), turns=body[:, :, ::-1]),
            _Error([CLOCK], of_positions.delay_s, turns=turn_rad_s[:, :, None], shifts=velocity[:, :, None]),
            _Error(LEVER, of_positions.lever_m, shifts=body),
        ]
        further = [replace(error, sigma=0.0) for error in further]

    names, sigma, effect = _stack(constants, len(poses))
    drift_effect = _stack([compass, *further], len(poses))[2]
    if not measured[:, :3].all():
        kept = gimbal * measured[:, None, :3] @ np.linalg.pinv(gimbal)
        effect[:, :3], drift_effect[:, :3] = kept @ effect[:, :3], kept @ drift_effect[:, :3]
    used = (sigma > _NONE) & (np.abs(effect).max(axis=(0, 1)) > _NONE)
    knot_s, knot_takeoff, knot_index, knot_weight = _place_knots(time_s, takeoff)
    return SystematicErrors(
        names=tuple(compress(names, used)),
        sigma=sigma[used],
        jacobian=effect[:, :, used],
        clock_shift_sigma_m=of_positions.delay_s * of_positions.unsteady_m_s,
        drift_sigma_m=of_positions.drift_m,
        further_sigma=_stack(further, len(poses))[1],
        drift_jacobian=drift_effect,
        knot_s=knot_s,
        knot_takeoff=knot_takeoff,
        knot_index=knot_index,
        knot_weight=knot_weight,
        walk=_model_walk(time_s, takeoff, np.array([DRIFT_HOLDS_S, DRIFT_HOLDS_S, options.height_holds_s])),
        is_delay_certain=of_positions.is_stated,
        velocity_m_s=velocity,
        unsteady_m_s=of_positions.unsteady_m_s * measured[:, 3:],
    )


def _median_of_measured(values: Floats, measured: Bools) -> Floats:
    """(k,) medians of the values (n, k) that are measured; of all, where none is."""
    return np.nanmedian(np.where(measured | ~measured.any(axis=0), values, np.nan), axis=0)


def _rate_receivers(sigmas_m: Floats, measured: Bools, takeoff: Ints) -> Floats:
    """(n, 3) factors for the own error of each sortie; above 1 where its `sigmas_m` (n, 3) exceed those of most photos.

    The errors that all photos share have the usual sigmas, so the sortie must carry the rest.
    """
    usual_m = _median_of_measured(sigmas_m, measured)
    factors = np.ones_like(sigmas_m)
    for rows in rows_by_group(takeoff).values():
        own_m = _median_of_measured(sigmas_m[rows], measured[rows])
        is_worse = measured[rows].any(axis=0) & (own_m > usual_m) & (usual_m > _NONE)
        ratio = np.divide(own_m, usual_m, out=np.ones(3), where=is_worse)
        factors[rows] = np.sqrt(1.0 + (ratio**2 - 1.0) / ONE_CAUSE**2)
    return factors


def _model_walk(time_s: Floats, takeoff: Ints, holds_s: Floats) -> ReceiverWalk:
    order = np.lexsort((time_s, takeoff))
    apart_s = np.maximum(np.nan_to_num(np.diff(time_s[order]), nan=_USUAL_STEP_S), _LEAST_STEP_S)
    correlation = np.exp(-apart_s[:, None] / holds_s) * (np.diff(takeoff[order]) == 0)[:, None]
    return ReceiverWalk(np.column_stack([order[:-1], order[1:]]), correlation)


def _barometric_heights(poses: Sequence[MeasuredPose], first_m: Floats | None, least_climb_m: float) -> Floats:
    """(n,) the usual height above take-off, and the climbs from there that log and photos both show."""
    logged = np.array([pose.barometric_m for pose in poses])
    climb = logged - np.median(logged)
    seen = climb if first_m is None else first_m[:, 2] - np.median(first_m[:, 2])
    return np.median(logged) + climb * (np.minimum(np.abs(climb), np.abs(seen)) > least_climb_m)


def level_axes(rotation: Floats) -> Floats:
    """(3, 3) columns: level forward, level right and down of a camera, ENU."""
    right = rotation[:, 0] * (1.0, 1.0, 0.0)
    length = float(np.linalg.norm(right))
    right = right / length if length > _NONE else np.array([1.0, 0.0, 0.0])
    return np.stack([np.cross([0.0, 0.0, 1.0], right), right, [0.0, 0.0, -1.0]], axis=1)


def _place_knots(time_s: Floats, takeoff: Ints) -> tuple[Floats, Ints, Ints, Floats]:
    """Times (k,) and take-offs (k,) of the knots; the knot (n,) before each frame, and the weight (n,) of the next."""
    knot_s, knot_takeoff, place = list[float](), list[int](), np.zeros(len(time_s))
    for number, rows in rows_by_group(takeoff).items():
        known = time_s[rows][np.isfinite(time_s[rows])]
        first, last = (known.min(), max(known.max(), known.min() + 1.0)) if len(known) else (0.0, _KNOT_EVERY_S)
        steps = int(np.ceil((last - first) / _KNOT_EVERY_S))
        share = np.nan_to_num((time_s[rows] - first) / (last - first))
        before, weight = np.divmod(steps * np.minimum(share, 1.0 - _NONE), 1.0)
        # A pause needs no knots. It lasts years if only some photos have the time of a log.
        needed = np.union1d(before, before + 1.0)
        place[rows] = len(knot_s) + np.searchsorted(needed, before) + weight
        knot_s += (first + needed * (last - first) / steps).tolist()
        knot_takeoff += [number] * len(needed)
    return np.array(knot_s), np.array(knot_takeoff), place.astype(np.int64), place % 1.0
