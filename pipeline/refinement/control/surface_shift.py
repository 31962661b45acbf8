"""The shift and the bend between two surfaces of one site, most of which has not changed. Lengths are in metres."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from scipy.spatial import cKDTree

from pipeline.geometry.arrays import Bools, Floats
from pipeline.geometry.robust_fit import fit_most, geman_mcclure, huber
from pipeline.refinement.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS

SEARCH_M = 12.0
"""The largest horizontal shift that is tried, along each axis."""
SAMPLE_POINTS = 1500
"""The number of points that stand for a whole surface."""
_STEP_M = 1.0  # between the shifts that are tried
_ROUNDS = 20  # of the robust fit of a bend


def search_shift(points: Floats, tree: cKDTree, heights: Floats, sigma_m: float) -> Floats:
    """(2, 3) the level shift that best brings points (n, 3) onto a surface, and the smallest one that fits as well.

    The surface has `heights` (m,) at the places of `tree`.
    """
    points, steps = points[:: 1 + len(points) // SAMPLE_POINTS], np.arange(-SEARCH_M, SEARCH_M + _STEP_M, _STEP_M)
    shifts = np.stack(np.meshgrid(steps, steps, 0.0), axis=-1).reshape(-1, 3)
    terms = np.column_stack(quadratic_terms(*points.T[:2]))
    above_m = points[:, 2] - heights[tree.query(points[:, :2] + shifts[:, None, :2])[1]]
    off_m = np.array([some - terms @ fit_most(terms, some, huber, 4) for some in above_m])
    scale_m = OUTLIER_SIGMAS * max(float(np.median(np.abs(off_m), axis=1).min()), sigma_m)
    cost = np.log1p((off_m / scale_m) ** 2)
    worse = cost - cost[best := np.argmin(cost.sum(axis=1))]
    as_good = shifts[worse.mean(axis=1) <= MISTAKE_SIGMAS * worse.std(axis=1) / np.sqrt(len(points))]
    return np.array([shifts[best], as_good[np.argmin(np.linalg.norm(as_good, axis=1))]])


def fit_bend(
    x: Floats, y: Floats, difference: Floats, used: Bools, others: Sequence[Floats] = (), sigma: Floats | float = 1.0
) -> tuple[Floats, Floats]:
    """The part of a difference that a quadratic and `others` explain in most used places, and the factors of `others`.

    Small errors of lens and attitudes tilt and bend a map. All arrays broadcast to the shape of `used`.
    """
    terms = (*others, *quadratic_terms(x, y))
    *design, values = (np.broadcast_to(term / sigma, used.shape)[used] for term in (*terms, difference))
    factors = fit_most(np.column_stack(design), values, geman_mcclure, _ROUNDS)
    return np.asarray(sum(factor * term for factor, term in zip(factors, terms, strict=True))), factors[: len(others)]


def quadratic_terms(x: Floats, y: Floats) -> list[Floats]:
    """The six terms of a quadratic in east and north, the constant first."""
    u, v = ((axis - axis.mean()) / max(x.std(), y.std()) for axis in (x, y))
    return [np.ones_like(u), u, v, u * u, u * v, v * v]
