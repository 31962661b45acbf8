"""Estimates from its residuals how noisy a flight's log is (variance components).

Each variance is a sum of squared residuals over their redundancy (Förstner 1979). The usual value counts too, so a
short flight stays near it.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from pipeline.geometry.arrays import Floats
from pipeline.refinement.flight.bundle_problem import RTK_M, AdjustmentState, BundleProblem
from pipeline.refinement.flight.systematic_errors import DRIFTS
from pipeline.refinement.sparse_cholesky import Covariances

# The usual value of a noise level counts like so many residuals. Real logs differ tenfold, so these are few.
_USUAL_COUNT = 2.0
# The same for the rotation of a camera while it is read: two photos.
_USUAL_TURNS = 6.0
# A drift with a smaller sigma, m or rad, does not exist: that of RTK, or of a second take-off in a flight with one.
_NO_DRIFT = 2e-4


def estimate_noise(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances
) -> tuple[BundleProblem, float]:
    """The problem with the noise that its residuals show, and the largest change of a sigma, as a logarithm."""
    own, turn = estimate_own_factors(problem, state, covariances), _turn_factor(problem, state, covariances)
    drift = _drift_factors(problem, state, covariances)
    change = float(np.abs(np.log([*own.ravel(), *(drift / problem.drift_factors), turn])).max())
    sigmas = problem.own_sigma * own, problem.turn_sigma_rad * turn
    return replace(problem, own_sigma=sigmas[0], turn_sigma_rad=sigmas[1], drift_factors=drift), change


def estimate_own_factors(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> Floats:
    """(n, 6) factors for `own_sigma`: one each for yaw, pitch, roll, level position and height, apart for RTK."""
    # A single wrong position must not count as noise of all.
    weight = np.repeat(problem.log_weights(state), 3, axis=1) ** 2 * problem.measured
    kind = np.where(np.median(problem.own_sigma[:, 3:], axis=1) < RTK_M, 5, 3)
    groups = np.column_stack([np.tile([0, 1, 2], (len(kind), 1)), kind, kind, kind + 1])
    square, redundancy = (
        np.bincount(groups.ravel(), (weight * values).ravel(), 7) + _USUAL_COUNT
        for values in (problem.own_errors(state) ** 2, np.maximum(1.0 - _own_variances(problem, covariances), 0.0))
    )
    return np.where(problem.measured, np.sqrt(square / redundancy)[groups], 1.0)


def _own_variances(problem: BundleProblem, covariances: Covariances) -> Floats:
    """(n, 6) variances that the independent errors still have, in squared sigmas."""
    keys, ends = problem.log_keys(), np.cumsum([6, len(problem.shared.sigma), len(DRIFTS)])
    rows = np.split(problem.log_derivatives(), ends, axis=2)
    both = [(a, b) for a in range(4) for b in range(a, 4)]
    # Many frames share knots and constant errors.
    unique = [np.unique(keys[:, columns], axis=0, return_inverse=True) for columns in both]
    blocks, found = covariances.blocks(*(pairs for pairs, _ in unique)), np.zeros((problem.n_frames, 6))
    for (a, b), (_, which), block in zip(both, unique, blocks, strict=True):
        found += (1 + (a != b)) * np.sum((rows[a] @ block[which.reshape(-1)]) * rows[b], axis=2)
    return found


def _drift_factors(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> Floats:
    """(d,) new `drift_factors`, from the steps between the knots. A flight is too short to show a smaller drift."""
    knots, sigma = problem.key_of_knots + np.arange(len(problem.shared.knot_s)), problem.drift_sigmas()
    pairs = np.column_stack([knots, knots]), np.column_stack([knots[:-1], knots[1:]])
    own, between = (np.einsum("kdd->kd", blocks) / sigma**2 for blocks in covariances.blocks(*pairs))
    value, holds = state.drift / sigma, problem.shared.drift_correlation
    square = value[0] ** 2 + np.sum((value[1:] - holds * value[:-1]) ** 2 / (1.0 - holds**2), axis=0)
    left = own[0] + np.sum((own[1:] - 2.0 * holds * between + holds**2 * own[:-1]) / (1.0 - holds**2), axis=0)
    same, redundancy = np.equal.outer(DRIFTS, DRIFTS), np.maximum(len(knots) - left, 0.0)
    found = (same @ (square * problem.drift_factors**2) + _USUAL_COUNT) / (same @ redundancy + _USUAL_COUNT)
    return np.where(sigma > _NO_DRIFT * problem.drift_factors, np.sqrt(np.maximum(found, 1.0)), 1.0)


def _turn_factor(problem: BundleProblem, state: AdjustmentState, covariances: Covariances) -> float:
    """The factor for `turn_sigma_rad`. A camera without a gimbal turns ten times as much as one with it."""
    if not problem.turning:
        return 1.0
    frames = np.flatnonzero(problem.turn_sigma_rad > 0.0)
    sigma, keys = problem.turn_sigma_rad[frames, None], np.column_stack([frames, frames]) + problem.n_frames
    square = np.sum((state.turned[frames] / sigma) ** 2)
    redundancy = np.sum(np.maximum(1.0 - np.einsum("nii->ni", covariances.blocks(keys)[0]) / sigma**2, 0.0))
    return float(np.sqrt((square + _USUAL_TURNS) / (redundancy + _USUAL_TURNS)))
