"""Estimates from its residuals how noisy a flight's log is (variance components).

Each variance is a sum of squared residuals over their redundancy (Förstner 1979). The usual value counts too, so a
short flight stays near it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.flight.network import RTK_M, AdjustmentState
from epitransfer.pipeline.refine.flight.systematic_errors import CLOCK, DRIFTS
from epitransfer.pipeline.refine.sparse_cholesky import Covariances

# The usual value of a noise level counts like this number of residuals. It is small, because real logs differ tenfold.
_USUAL_COUNT = 2.0
# The same for the errors that a log may not have at all: the walk of its positions, and a delay of its clock.
_OPTIONAL_COUNT = 0.5
# These keep this share of their usual sigma, so that they can grow again.
_LEAST_FACTOR = 0.02
# With more photos, a walk or a clock whose sigma still falls hardly moves the map, and is not worth a further round.
_SMALL_FLIGHT = 200
_SAME_WALK = np.array([[1.0, 1.0, 0.0], [1.0, 1.0, 0.0], [0.0, 0.0, 1.0]])


class _Residuals(NamedTuple):
    """The m costs of one kind at the minimum, with r rows each."""

    square: Floats  # (m, r) in squared sigmas
    redundancy: Floats  # (m, r) what the square is on average if the sigma is right


def estimate_noise(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances, step: Mapping[int, Floats] | None = None
) -> tuple[BundleProblem, float]:
    """The problem with the noise that its residuals show, and the largest change of a sigma, as a logarithm.

    `step` leads from the state to the minimum, if it is not there.
    """
    of_log, of_constants, of_drift, of_walk, *of_turns = _find_residuals(problem, state, covariances, step)
    least = np.minimum(problem.least_sigma / problem.own_sigma, 1.0)
    own = np.maximum(_noise_factors(problem, state, of_log), least)
    drift = _drift_factors(problem, of_drift)
    walk, jumps = _walk_factors(problem, of_walk)
    clock, jitter = _clock_factor(problem, of_constants), _jitter_factor(problem, state, of_log)
    turn = _turn_factor(problem, *of_turns) if of_turns else 1.0
    # An error of the clock also moves the frames whose velocity is uncertain.
    sigma, shift_m = problem.own_sigma * own, problem.shared.clock_shift_sigma_m * own[:, 3:]
    later = clock / problem.clock_factor
    sigma[:, 3:] = np.sqrt(sigma[:, 3:] ** 2 + (later**2 - 1.0) * shift_m**2)
    optional = np.maximum([*(walk / problem.walk_factors), later], problem.n_frames > _SMALL_FLIGHT)
    changes = own, drift / problem.drift_factors, optional, turn, jitter
    found = replace(
        problem,
        own_sigma=sigma,
        turn_sigma_rad=problem.turn_sigma_rad * turn,
        shared=replace(problem.shared, clock_shift_sigma_m=shift_m * later),
        drift_factors=drift,
        walk_factors=walk,
        jump_factors=jumps,
        jumped_m=_sum_jumps(problem, state, step, jumps),
        clock_factor=clock,
        jitter_s=problem.jitter_s * jitter,
    )
    return found, max(float(np.abs(np.log(some)).max()) for some in changes)


def _find_residuals(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances, step: Mapping[int, Floats] | None
) -> list[_Residuals]:
    """Those of the log, the constant errors, the drifts, the walk, and the turns if there are any."""
    kinds = [
        [(problem.log_keys(), problem.log_derivatives(state), problem.own_errors(state))],
        [problem.constant_prior(state)],
        [*problem.drift_priors(state)],
        [*problem.walk_priors(state)],
        *([[problem.turn_prior(state)]] if problem.turning else []),
    ]
    # All at once: they need the same parts of the inverse.
    variances = iter(covariances.of_rows(*((keys, rows) for kind in kinds for keys, rows, _ in kind)))
    found = []
    for kind in kinds:
        residuals = np.vstack([values for *_, values in kind])
        if step:
            residuals += np.vstack([_follow_step(keys, rows, step) for keys, rows, _ in kind])
        found.append(_Residuals(residuals**2, np.maximum(1.0 - np.vstack([next(variances) for _ in kind]), 0.0)))
    return found


def _follow_step(keys: Ints, rows: Floats, step: Mapping[int, Floats]) -> Floats:
    """(m, r) what a step adds to residuals with the keys (m, k) and the derivatives (m, r, s)."""
    return np.einsum("mrs,ms->mr", rows, np.hstack([[step[key] for key in column] for column in keys.T.tolist()]))


def _noise_factors(problem: BundleProblem, state: AdjustmentState, residuals: _Residuals) -> Floats:
    """(n, 6) factors for `own_sigma`: one each for yaw, pitch, roll, level position and height, apart for RTK."""
    weight = _weigh_residuals(problem, state)
    weight[:, 3:5] *= 1.0 - problem.whiten_jitter()[1]
    kind = np.where(np.median(problem.own_sigma[:, 3:], axis=1) < RTK_M, 5, 3)
    groups = np.column_stack([np.tile([0, 1, 2], (len(kind), 1)), kind, kind, kind + 1])
    square, redundancy = (np.bincount(groups.ravel(), (weight * some).ravel(), 7) + _USUAL_COUNT for some in residuals)
    return np.where(problem.measured, np.sqrt(square / redundancy)[groups], 1.0)


def _jitter_factor(problem: BundleProblem, state: AdjustmentState, residuals: _Residuals) -> float:
    """The factor for `jitter_s`, from its share in each level residual."""
    weight = _weigh_residuals(problem, state)[:, 3:5] * problem.whiten_jitter()[1]
    square, redundancy = (np.sum(weight * some[:, 3:5]) + _USUAL_COUNT for some in residuals)
    return float(np.sqrt(square / redundancy))


def _weigh_residuals(problem: BundleProblem, state: AdjustmentState) -> Floats:
    """(n, 6) weights of the residuals of the log. A single wrong position must not count as noise of all."""
    return np.repeat(problem.log_weights(state), 3, axis=1) ** 2 * problem.measured


def _drift_factors(problem: BundleProblem, steps: _Residuals) -> Floats:
    """(d,) new `drift_factors`, from the steps (k, d) between the knots. A flight is too short to show less drift."""
    square, redundancy = np.sum(steps, axis=1)
    same = np.equal.outer(DRIFTS, DRIFTS)
    found = (same @ (square * problem.drift_factors**2) + _USUAL_COUNT) / (same @ redundancy + _USUAL_COUNT)
    return np.sqrt(np.maximum(found, 1.0))


def _walk_factors(problem: BundleProblem, steps: _Residuals) -> tuple[Floats, Floats]:
    """New `walk_factors` and `jump_factors`, from the start of the walk and its steps (n, 3).

    Each step is a variance component of its own, which the usual step holds like `jump_degrees` residuals.
    """
    walk = _optional_factors(problem, problem.walk_factors, *(np.sum(steps, axis=1) @ _SAME_WALK))
    # Logged heights always drift, and a short flight cannot tell that from a tilt.
    walk[2] = max(walk[2], 1.0)
    square, redundancy = (steps.square[1:] * problem.jump_factors**2).sum(axis=1), steps.redundancy[1:].sum(axis=1)
    is_step = problem.shared.walk.correlation.any(axis=1)
    excess = is_step * np.maximum(square - redundancy, 0.0) / (redundancy + problem.options.jump_degrees)
    # A clear jump keeps its size in metres when the walk changes.
    kept = (problem.walk_factors / walk) ** (2.0 * excess / (1.0 + excess))[:, None]
    return walk, np.sqrt(1.0 + excess[:, None] * kept)


def _sum_jumps(
    problem: BundleProblem, state: AdjustmentState, step: Mapping[int, Floats] | None, jump_factors: Floats
) -> Floats:
    """New `jumped_m`: of each step, the part that the usual walk does not explain. Each take-off starts at zero."""
    walk, keys = problem.shared.walk, range(problem.key_of_walk, problem.key_of_constant)
    walk_m = state.walk_m + (np.array([step[key] for key in keys]) if step else 0.0)
    jumps_m = np.diff(walk_m[walk.steps], axis=1)[:, 0] * (1.0 - jump_factors**-2.0)
    takeoffs = np.split(jumps_m, np.flatnonzero(~walk.correlation.any(axis=1)))
    return np.vstack([np.cumsum(some, axis=0) for some in takeoffs])


def _clock_factor(problem: BundleProblem, constants: _Residuals) -> float:
    """The new `clock_factor`. It may grow, since some cameras tag a position that is seconds old."""
    if CLOCK not in problem.shared.names:
        return 1.0
    square, redundancy = np.array(constants)[:, 0, problem.shared.names.index(CLOCK)]
    factor = float(_optional_factors(problem, problem.clock_factor, square, redundancy))
    return max(factor, 1.0) if problem.shared.is_delay_certain else factor


def _optional_factors(problem: BundleProblem, factors: Floats | float, square: Floats, redundancy: Floats) -> Floats:
    """New factors for the sigmas of errors that a log may not have. An unknown that only fits noise costs accuracy."""
    by_chance = problem.options.chance_squares * np.minimum(redundancy, 1.0)
    ratio = (square + _OPTIONAL_COUNT) / (redundancy + by_chance + _OPTIONAL_COUNT)
    # Towards zero, Förstner's steps are too short. These are twice as long.
    return np.maximum(factors * np.minimum(ratio, np.sqrt(ratio)), _LEAST_FACTOR)


def _turn_factor(problem: BundleProblem, turns: _Residuals) -> float:
    """The factor for `turn_sigma_rad`. A camera without a gimbal turns ten times as much as one with it."""
    square, redundancy = (np.sum(some[problem.turn_sigma_rad > 0.0]) + _USUAL_COUNT for some in turns)
    return float(np.sqrt(square / redundancy))
