"""Robust least squares for values at the nodes of a graph, from their differences along its edges.

Rotation averaging and global positioning both come down to this. An edge that does not agree around its loops loses
its weight.
"""

from __future__ import annotations

import numpy as np
from scipy.sparse import csc_matrix
from scipy.sparse.linalg import splu

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import sum_by_group
from epitransfer.pipeline.core.geometry.robust_fit import find_median

# Of Cauchy's loss, in sigmas.
ROBUST_SCALE = 2.5
# Whether the loss of each step is convex. Huber's has one minimum; Cauchy's then ignores the outliers.
SCHEDULE = (True,) * 10 + (False,) * 5


def weigh_robustly(errors: Floats, *, is_convex: bool) -> Floats:
    """The weights of errors in sigmas, by Huber's loss or else by Cauchy's."""
    return 1.0 / np.maximum(errors, 1.0) if is_convex else 1.0 / (1.0 + (errors / ROBUST_SCALE) ** 2)


def average_differences(ends: Ints, differences: Floats, sigma: Floats, votes: Floats) -> tuple[Floats, Floats]:
    """As `fit_differences`, but robust; also returns the errors (m,) in sigmas.

    An edge that disagrees with others pulls by its `votes` (m,), however precise it claims to be.
    """
    values, errors = np.zeros(0), np.zeros(len(ends))
    for is_convex in SCHEDULE:
        values = fit_differences(ends, differences, votes * weigh_robustly(errors, is_convex=is_convex) / sigma)
        errors = np.linalg.norm(values[ends[:, 1]] - values[ends[:, 0]] - differences, axis=1) / sigma
    return values, errors


def fit_differences(ends: Ints, differences: Floats, weights: Floats) -> Floats:
    """Values (n, d) at the nodes of a graph, from the differences (m, d) along its edges (m, 2): second minus first."""
    weights = weights / find_median(weights)
    degree = np.bincount(ends.ravel(), weights.repeat(2))
    nodes = np.arange(len(degree))
    first, second = ends.T
    places = np.concatenate([first, second, nodes]), np.concatenate([second, first, nodes])
    laplacian = csc_matrix((np.concatenate([-weights, -weights, degree + 1e-10]), places))
    pulls = weights[:, None] * differences
    right = sum_by_group(np.vstack([-pulls, pulls]), ends.T.ravel())
    values = splu(laplacian, "MMD_AT_PLUS_A", 0.0, options={"SymmetricMode": True}).solve(right)
    return np.asarray(values - values.mean(axis=0))
