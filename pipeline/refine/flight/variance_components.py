"""Solves an adjustment in rounds: the residuals of each give the weights of the next."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.refine.flight.bundle_problem import ROUGH_GAIN, BundleProblem
from epitransfer.pipeline.refine.flight.error_model import (
    choose_inflation,
    doubt_focal_lengths,
    find_open_boresight,
    find_open_focal_lengths,
)
from epitransfer.pipeline.refine.flight.lost_photos import leave_out_doubtful_photos
from epitransfer.pipeline.refine.flight.network import ROBUST_SCALE, AdjustmentState
from epitransfer.pipeline.refine.flight.noise_levels import estimate_noise
from epitransfer.pipeline.refine.flight.takeoff_steps import TakeoffSteps
from epitransfer.pipeline.refine.sparse_cholesky import LinearSystem

# Robust scale of the matches at the start, in sigmas.
_WIDEST = 200.0
# Most rounds that only estimate weights.
_ROUGH_ROUNDS = 3
# Most estimates of the log's noise in one round; each is one linear step.
_NOISE_STEPS = 3
# The weights have settled if no sigma changes by a larger share.
_SETTLED = 0.1
# The last round ends when a step lowers the cost by less than this per frame.
_LAST_GAIN = 0.005


@dataclass(slots=True)
class Solution:
    """An adjustment at its minimum."""

    problem: BundleProblem  # with the estimated weights
    state: AdjustmentState
    of_matches: LinearSystem | None  # their normal equations; large, so a step that replaces them drops them first


def solve_with_variance_components(problem: BundleProblem, steps: TakeoffSteps | None) -> Solution:
    """From the initial poses, whose matches may be far off."""
    term_sigmas = np.where(problem.lenses.focal_sigmas > 0.0, problem.options.residual_distortion, 0.0)
    problem, state = problem.with_residual_terms(problem.start(), term_sigmas)
    inflated = replace(problem, inflation=max(choose_inflation(problem), problem.options.least_inflation))
    # Only matches that fit may count: the noise of rough poses passes for tilts, which would determine a focal length.
    held = find_open_focal_lengths(inflated, state, inflated.linearise_matches(state, ROBUST_SCALE))
    # From logged poses, the matches need their whole weight to pull a wrong position back.
    start = inflated if problem.first else problem
    return solve_rounds(replace(start, held=held), state, _WIDEST, steps)


def solve_rounds(
    problem: BundleProblem, state: AdjustmentState, scale: float = ROBUST_SCALE, steps: TakeoffSteps | None = None
) -> Solution:
    """From a state whose matches are within `scale` sigmas. Rough rounds find the weights and the outliers."""
    of_matches: LinearSystem | None = None
    for _ in range(_ROUGH_ROUNDS):
        before = problem
        of_matches = problem.solve(state, scale, known=of_matches, least_gain=ROUGH_GAIN * problem.n_frames)
        if scale > ROBUST_SCALE:
            problem = doubt_focal_lengths(problem, state, of_matches)
        scale = ROBUST_SCALE
        problem, change = _estimate_weights(problem, state, of_matches)
        if steps:
            problem = steps.keep_significant(problem, state, of_matches)
            steps = None
            change = np.inf
        problem = leave_out_doubtful_photos(replace(problem, set_aside=problem.wrong_pairs(state)))
        if problem.set_aside != before.set_aside:
            of_matches = None
        elif state.converged and change < _SETTLED and _has_same_weights(problem, before):
            break
    return solve_exactly(problem, state, of_matches)


def solve_exactly(problem: BundleProblem, state: AdjustmentState, known: LinearSystem | None = None) -> Solution:
    """With fixed weights. `known` are the normal equations of the matches at this state."""
    of_matches = problem.solve(state, ROBUST_SCALE, known=known, least_gain=_LAST_GAIN * problem.n_frames)
    return Solution(problem, state, of_matches)


def _estimate_weights(
    problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem
) -> tuple[BundleProblem, float]:
    """Also returns the largest change of a sigma, as a logarithm."""
    problem = replace(problem, inflation=choose_inflation(problem))
    problem = replace(problem, held=find_open_focal_lengths(problem, state, of_matches))
    problem, change = _weigh_log_and_priors(problem, state, of_matches)
    for group in problem.groups:
        problem, group_change = group.weigh(problem, state)
        change = max(change, group_change)
    return problem, change


def _weigh_log_and_priors(
    problem: BundleProblem, state: AdjustmentState, of_matches: LinearSystem
) -> tuple[BundleProblem, float]:
    """Together, because noise and drift of a log explain the same residuals."""
    lenses = problem.lenses
    options = problem.options
    drift_factors = problem.drift_factors
    change = 0.0
    for _ in range(_NOISE_STEPS):
        # Each step starts from the round's drifts: a drift that grew at every step would absorb wrong control points.
        problem = replace(problem, drift_factors=drift_factors, fixed_boresight=frozenset())
        step, covariances = problem.step_with_covariances(state, of_matches)
        if options.log_noise:
            problem, change = estimate_noise(problem, state, covariances, step)
        if change < _SETTLED:
            break
    problem = replace(problem, fixed_boresight=find_open_boresight(problem, covariances))
    weighed = lenses.reweigh(state.lens, covariances.block(problem.key_of_lens), options.wrong_lens_sigmas)
    factors = weighed.sigma[lenses.unknown] / lenses.sigma[lenses.unknown]
    return replace(problem, lenses=weighed), max(change, np.abs(np.log(factors)).max(initial=0.0))


def _has_same_weights(problem: BundleProblem, before: BundleProblem) -> bool:
    """Whether the matches have the same weight, and the same focal lengths are held."""
    return problem.inflation == before.inflation and np.array_equal(problem.held, before.held)
