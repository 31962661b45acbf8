"""The shift and the bend between two surfaces of one site, most of which has not changed. Lengths are in metres."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import scipy
from scipy.ndimage import gaussian_filter, label
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.nearest_places import UNDECIDED, find_nearest_places
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, geman_mcclure, huber
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, MOST_SCALE_ERROR, OUTLIER_SIGMAS

SEARCH_M = 12.0
"""Plain GNSS is seldom farther off, along each axis."""
SAMPLE_POINTS = 1500
"""The number of points that stand for a whole surface."""
_STEPS = 12  # the shifts that are tried one by one reach so many steps, along each axis
_CELL_STEPS = (1.0, 3.0)  # the cells of the correlation: for houses and trees, and for hills
_MOST_CELLS = 600  # along each axis
_FORM_CELLS = (0.7, 2.5)  # forms are what lies between Gaussians of these widths
_FORM_QUANTILE = 0.9  # higher forms are cut, so that one tower or one moved pile does not decide
_RIVAL_POINTS = 500  # are enough to show a pattern that covers a site
_RIVAL_SHARE = 0.75  # of the cost of one step; half a step costs less
_ROUNDS = 20  # of the robust fit of a bend
_SHIFT_ROUNDS = 4  # likewise, for each shift that is tried


def search_shift(points: Floats, tree: cKDTree, heights: Floats, sigma_m: float, step_m: float = 1.0) -> Floats:
    """(2, 3) the level shift that best brings points (n, 3) onto a surface, and the smallest one that fits as well.

    The surface has `heights` (m,) at the places of `tree`.
    """
    shifts = _list_shifts(step_m)
    return _choose_shifts(shifts, _try_shifts(points, shifts, tree, heights, sigma_m))


def search_turn(
    points: Floats, middle_m: Floats, tree: cKDTree, heights: Floats, sigma_m: float, step_m: float
) -> complex:
    """As `search_shift`, the smallest change of scale and the turn about a middle, as real and imaginary part."""
    around_m = (points - middle_m) @ (1.0, 1j, 0.0)
    changes = _list_shifts(step_m / np.abs(around_m).mean())
    changes = changes[np.linalg.norm(changes, axis=1) < MOST_SCALE_ERROR]
    _, least = _choose_shifts(changes, _try_shifts(points, changes, tree, heights, sigma_m, around_m))
    return complex(*least[:2])


def _choose_shifts(shifts: Floats, cost: Floats) -> Floats:
    worse = cost - cost[best := np.argmin(cost.sum(axis=1))]
    as_good = shifts[worse.mean(axis=1) <= MISTAKE_SIGMAS * worse.std(axis=1) / np.sqrt(cost.shape[1])]
    return np.array([shifts[best], as_good[np.argmin(np.linalg.norm(as_good, axis=1))]])


def list_far_shifts(points: Floats, returns: Floats, step_m: float) -> list[Floats]:
    """Level shifts (3,) of any length at which the small forms of points (n, 3) and returns (m, 3) correlate best."""
    finest_m = max(np.ptp(some[:, :2], axis=0).max() for some in (points, returns)) / _MOST_CELLS
    return [_correlate_forms(points, returns, steps * max(step_m, finest_m)) for steps in _CELL_STEPS]


def _correlate_forms(points: Floats, returns: Floats, cell_m: float) -> Floats:
    ours, theirs = _grid_forms(points, cell_m), _grid_forms(returns, cell_m)
    shape = np.add(ours.shape, theirs.shape) - 1
    # A plain sum of products, so that a small overlap cannot win by chance.
    spectrum = scipy.fft.rfft2(theirs, shape) * scipy.fft.rfft2(ours[::-1, ::-1], shape)
    peak = np.unravel_index(np.argmax(scipy.fft.irfft2(spectrum, shape)), shape)
    corners_m = returns[:, :2].min(axis=0) - points[:, :2].min(axis=0)
    return np.append(corners_m + cell_m * (np.subtract(peak, ours.shape) + 1), 0.0)


def measure_likeness(points: Floats, above_m: Floats, step_m: float) -> float:
    """The correlation of the forms of points (n, 3) with those of a surface, which they lie (n,) above."""
    cell_m = max(step_m, np.ptp(points[:, :2], axis=0).max() / _MOST_CELLS)
    ours = _grid_forms(points, cell_m)
    theirs = _grid_forms(points - np.outer(above_m, (0.0, 0.0, 1.0)), cell_m)
    return float(np.sum(ours * theirs) / (np.linalg.norm(ours) * np.linalg.norm(theirs) or 1.0))


def _grid_forms(points: Floats, cell_m: float) -> Floats:
    """(columns, rows) the heights of cells above their surroundings; 0 without points."""
    places = (points[:, :2] - points[:, :2].min(axis=0)) / cell_m
    # At the rim, a slope would pass for a form.
    heights = fit_heights(points[None]).above[:, 0]
    cells = places.astype(np.int64)
    counts, sums = np.zeros((2, *(cells.max(axis=0) + 1)))
    np.add.at(counts, (*cells.T,), 1.0)
    np.add.at(sums, (*cells.T,), heights)
    known = counts > 0.0
    means = sums / np.maximum(counts, 1.0)
    fine, coarse = (
        gaussian_filter(means, one)[known] / gaussian_filter(1.0 * known, one)[known] for one in _FORM_CELLS
    )
    limit = np.quantile(np.abs(fine - coarse), _FORM_QUANTILE)
    forms = np.zeros(known.shape)
    forms[known] = np.clip(fine - coarse, -limit, limit)
    return forms


def fits_better(points: Floats, shifts: Floats, tree: cKDTree, heights: Floats, sigma_m: float) -> bool:
    """Whether the first of two shifts (2, 3) brings points clearly nearer to a surface than the second."""
    first, second = _try_shifts(points, shifts, tree, heights, sigma_m)
    chance = OUTLIER_SIGMAS * np.std(second - first) / np.sqrt(len(first))
    return bool(first.mean() < second.mean() - chance)


def find_rival_shifts(points: Floats, tree: cKDTree, heights: Floats, sigma_m: float, step_m: float = 1.0) -> Floats:
    """(r, 3) other places where points fit that lie on a surface now, as on rows of trees or of solar panels."""
    shifts = _list_shifts(step_m)
    cost = _try_shifts(points[:: 1 + len(points) // _RIVAL_POINTS], shifts, tree, heights, sigma_m)
    length_m = np.linalg.norm(shifts, axis=1)
    here = np.argmin(length_m)
    worse = cost - cost[here]
    mean = worse.mean(axis=1)
    # Another place may lie between the shifts that are tried, so it need only fit better than one step from here.
    step = np.argmax(np.where(np.isclose(length_m, step_m), mean, -np.inf))
    if mean[step] <= OUTLIER_SIGMAS * worse[step].std() / np.sqrt(cost.shape[1]):
        return np.zeros((0, 3))
    is_low = (mean < mean[step]).reshape(math.isqrt(len(shifts)), -1)
    hollow = np.asarray(label(is_low, np.ones((3, 3)))[0]).ravel()
    return shifts[(hollow != hollow[here]) & (mean < _RIVAL_SHARE * mean[step])]


def _list_shifts(step_m: float) -> Floats:
    """(s, 3) a square grid."""
    steps = step_m * np.arange(-_STEPS, _STEPS + 1)
    return np.stack(np.meshgrid(steps, steps, 0.0), axis=-1).reshape(-1, 3)


def _try_shifts(
    points: Floats, shifts: Floats, tree: cKDTree, heights: Floats, sigma_m: float, lever: AnyArray | float = 1.0
) -> Floats:
    """(s, p) the robust cost of some of the points after each shift (s, 3), times their complex `lever` (n,)."""
    stride = 1 + len(points) // SAMPLE_POINTS
    moves = np.outer(np.broadcast_to(lever, len(points))[::stride], shifts @ (1.0, 1j, 0.0))
    points = points[::stride]
    terms = np.column_stack(quadratic_terms(*points.T[:2]))
    # Point by point, the queries stay in the processor's cache.
    moved = points[:, None, :2] + np.dstack([moves.real, moves.imag])
    nearest = _find_nearest(tree, moved.reshape(-1, 2)).reshape(moves.shape)
    above_m = points[:, 2] - heights[nearest].T
    # As `fit_most`, but for all shifts at once.
    products = np.reshape(terms[:, :, None] * terms[:, None], (len(terms), -1))
    weight: Floats = np.ones(above_m.shape)
    for _ in range(_SHIFT_ROUNDS):
        inverse = np.linalg.pinv(np.reshape(weight @ products, (-1, 6, 6)), hermitian=True)
        off_m = above_m - np.einsum("sij,sj->si", inverse, (weight * above_m) @ terms) @ terms.T
        size_m = np.abs(off_m)
        usual_m = _find_row_medians(size_m)
        weight = huber(size_m / np.maximum(usual_m, 1e-9)) ** 2
    scale_m = OUTLIER_SIGMAS * max(float(usual_m.min()), sigma_m)
    return np.log1p((off_m / scale_m) ** 2)


def _find_nearest(tree: cKDTree, queries: Floats) -> Ints:
    """(n,) the rows that `tree.query` gives for places (n, 2). Sorting into a grid pays only for many of them."""
    rows = find_nearest_places(tree.data, queries) if len(queries) > tree.n else np.full(len(queries), UNDECIDED)
    is_undecided = rows == UNDECIDED
    rows[is_undecided] = tree.query(queries[is_undecided])[1]
    return rows


def _find_row_medians(values: Floats) -> Floats:
    """(s, 1) as `np.median` of each row of finite values (s, p). NumPy sorts faster than it finds a median."""
    count = values.shape[1]
    return np.sort(values, axis=1)[:, [(count - 1) // 2, count // 2]].mean(axis=1, keepdims=True)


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
