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

# The usual value of a noise level counts like this number of residuals. It is small, because real logs differ tenfold.
_USUAL_COUNT = 2.0


def estimate_noise(
    problem: BundleProblem, state: AdjustmentState, covariances: Covariances
) -> tuple[BundleProblem, float]:
    """The problem with the noise that its residuals show, and the largest change of a sigma, as a logarithm."""
    priors = [*problem.drift_priors(state), *([problem.turn_prior(state)] if problem.turning else [])]
    # All at once: they need the same parts of the inverse.
    log_rows = problem.log_keys(), problem.log_derivatives()
    of_log, *variances = covariances.of_rows(log_rows, *((keys, rows) for keys, rows, _ in priors))
    own, residuals = _own_factors(problem, state, of_log), [values for _, _, values in priors]
    drift = _drift_factors(problem, np.vstack(residuals[:2]), np.vstack(variances[:2]))
    turn = _turn_factor(problem, residuals[2], variances[2]) if problem.turning else 1.0
    change = float(np.abs(np.log([*own.ravel(), *(drift / problem.drift_factors), turn])).max())
    sigmas = problem.own_sigma * own, problem.turn_sigma_rad * turn
    return replace(problem, own_sigma=sigmas[0], turn_sigma_rad=sigmas[1], drift_factors=drift), change


def _own_factors(problem: BundleProblem, state: AdjustmentState, variances: Floats) -> Floats:
    """(n, 6) factors for `own_sigma`: one each for yaw, pitch, roll, level position and height, apart for RTK.

    `variances` (n, 6) are those that the independent errors still have, in squared sigmas.
    """
    # A single wrong position must not count as noise of all.
    weight = np.repeat(problem.log_weights(state), 3, axis=1) ** 2 * problem.measured
    kind = np.where(np.median(problem.own_sigma[:, 3:], axis=1) < RTK_M, 5, 3)
    groups = np.column_stack([np.tile([0, 1, 2], (len(kind), 1)), kind, kind, kind + 1])
    square, redundancy = (
        np.bincount(groups.ravel(), (weight * values).ravel(), 7) + _USUAL_COUNT
        for values in (problem.own_errors(state) ** 2, np.maximum(1.0 - variances, 0.0))
    )
    return np.where(problem.measured, np.sqrt(square / redundancy)[groups], 1.0)


def _drift_factors(problem: BundleProblem, residuals: Floats, variances: Floats) -> Floats:
    """(d,) new `drift_factors`, from the steps (k, d) between the knots. A flight is too short to show less drift."""
    square, redundancy = np.sum(residuals**2, axis=0), np.maximum(np.sum(1.0 - variances, axis=0), 0.0)
    same = np.equal.outer(DRIFTS, DRIFTS)
    found = (same @ (square * problem.drift_factors**2) + _USUAL_COUNT) / (same @ redundancy + _USUAL_COUNT)
    return np.sqrt(np.maximum(found, 1.0))


def _turn_factor(problem: BundleProblem, residuals: Floats, variances: Floats) -> float:
    """The factor for `turn_sigma_rad`. A camera without a gimbal turns ten times as much as one with it."""
    turning = problem.turn_sigma_rad > 0.0
    square, redundancy = np.sum(residuals[turning] ** 2), np.sum(np.maximum(1.0 - variances[turning], 0.0))
    return float(np.sqrt((square + _USUAL_COUNT) / (redundancy + _USUAL_COUNT)))
