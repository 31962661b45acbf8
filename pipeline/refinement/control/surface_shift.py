"""The shift and the bend between two surfaces of one site, most of which has not changed. Lengths are in metres."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
from scipy.ndimage import label
from scipy.spatial import cKDTree

from pipeline.geometry.arrays import Bools, Floats
from pipeline.geometry.robust_fit import fit_most, geman_mcclure, huber
from pipeline.refinement.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS

SEARCH_M = 12.0
"""The largest horizontal shift that is tried, along each axis."""
SAMPLE_POINTS = 1500
"""The number of points that stand for a whole surface."""
_STEP_M = 1.0  # between the shifts that are tried
_RIVAL_POINTS = 500  # are enough to show a pattern that covers a site
_RIVAL_SHARE = 0.75  # of the cost of one step; half a step costs less
_ROUNDS = 20  # of the robust fit of a bend


def search_shift(points: Floats, tree: cKDTree, heights: Floats, sigma_m: float) -> Floats:
    """(2, 3) the level shift that best brings points (n, 3) onto a surface, and the smallest one that fits as well.

    The surface has `heights` (m,) at the places of `tree`.
    """
    shifts, cost = _try_shifts(points, tree, heights, sigma_m)
    worse = cost - cost[best := np.argmin(cost.sum(axis=1))]
    as_good = shifts[worse.mean(axis=1) <= MISTAKE_SIGMAS * worse.std(axis=1) / np.sqrt(cost.shape[1])]
    return np.array([shifts[best], as_good[np.argmin(np.linalg.norm(as_good, axis=1))]])


def find_rival_shifts(points: Floats, tree: cKDTree, heights: Floats, sigma_m: float) -> Floats:
    """(r, 3) other places where points fit that lie on a surface now, as on rows of trees or of solar panels."""
    shifts, cost = _try_shifts(points[:: 1 + len(points) // _RIVAL_POINTS], tree, heights, sigma_m)
    length_m = np.linalg.norm(shifts, axis=1)
    here = np.argmin(length_m)
    worse = cost - cost[here]
    mean = worse.mean(axis=1)
    # Another place may lie between the shifts that are tried, so it need only fit better than one step from here.
    step = np.argmax(np.where(length_m == _STEP_M, mean, -np.inf))
    if mean[step] <= OUTLIER_SIGMAS * worse[step].std() / np.sqrt(cost.shape[1]):
        return np.zeros((0, 3))
    is_low = (mean < mean[step]).reshape(math.isqrt(len(shifts)), -1)
    hollow = np.asarray(label(is_low, np.ones((3, 3)))[0]).ravel()
    return shifts[(hollow != hollow[here]) & (mean < _RIVAL_SHARE * mean[step])]


def _try_shifts(points: Floats, tree: cKDTree, heights: Floats, sigma_m: float) -> tuple[Floats, Floats]:
    """The shifts (s, 3) of a square grid, and the robust cost (s, p) of some of the points after each."""
    points, steps = points[:: 1 + len(points) // SAMPLE_POINTS], np.arange(-SEARCH_M, SEARCH_M + _STEP_M, _STEP_M)
    shifts = np.stack(np.meshgrid(steps, steps, 0.0), axis=-1).reshape(-1, 3)
    terms = np.column_stack(quadratic_terms(*points.T[:2]))
    above_m = points[:, 2] - heights[tree.query(points[:, :2] + shifts[:, None, :2])[1]]
    off_m = np.array([some - terms @ fit_most(terms, some, huber, 4) for some in above_m])
    scale_m = OUTLIER_SIGMAS * max(float(np.median(np.abs(off_m), axis=1).min()), sigma_m)
    return shifts, np.log1p((off_m / scale_m) ** 2)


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
