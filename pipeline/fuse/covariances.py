"""Covariances of observations, of their differences and of their means, from those between the frames.

p is the vector of a point from ref, q that from src, v the ref ray, a the `normal` of its depth, and M = v a^T. With
the errors e of the translations and d of the rotations:

    dX = (I - M) e_ref + M e_src - (I - M) [p]x d_ref - M [q]x d_src + pixel errors = J pose errors + pixel errors

With the weights w of a mean, G_f = sum of w J_f for the photo f, and the covariances S of the poses:

    Cov = sum over f, g of G_f S_fg G_g^T + sum of w^2 pixel errors

Where one of these is not stored, an upper bound comes from `own`, the result of `observation_covariances`. With None,
it is computed for the few observations that need it.
"""

from __future__ import annotations

import math

import numpy as np
from scipy.sparse import csr_array

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.groups import number_groups, sort_by_group, sum_by_group
from epitransfer.pipeline.core.geometry.poses import LENS, PoseCovariances
from epitransfer.pipeline.fuse.depth_observations import DepthObservations


def error_sources(observed: DepthObservations, errors: PoseCovariances) -> Ints:
    """(n, 3) indices in `errors` of the ref frame, the src frame and the lens errors."""
    return np.column_stack([observed.frames, np.full(len(observed), errors.index[LENS])])


def error_factors(jacobian: Floats) -> Floats:
    """Splits Jacobians (n, 3, 18) by error source, (n, 3, 3, 6)."""
    return jacobian.reshape(-1, 3, 3, 6).transpose(0, 2, 1, 3)


def observation_covariances(observed: DepthObservations, errors: PoseCovariances) -> Floats:
    """(n, 3, 3) m^2 covariance of each observation."""
    rows, sources = np.arange(len(observed)), error_sources(observed, errors)
    found, known = _propagate(observed.jacobian, sources, rows, np.ones(len(rows)), np.arange(len(rows) + 1), errors)
    if not known.all():
        # The covariance between both frames is not stored: use an upper bound, three times the sum of the parts.
        factors, sources = error_factors(observed.jacobian[~known]), sources[~known]
        found[~known] = 3.0 * sum(group_covariances(factors[:, [i]], sources[:, [i]], errors)[0] for i in range(3))
    return found + observed.independent


def _own(observed: DepthObservations, rows: Ints, own: Floats | None, errors: PoseCovariances) -> Floats:
    return observation_covariances(observed.take(rows), errors) if own is None else own[rows]


def difference_covariances(
    observed: DepthObservations, one: Ints, other: Ints, own: Floats | None, errors: PoseCovariances
) -> Floats:
    """Covariances (m, 3, 3) in m^2 of the differences between the observations in rows `one` and `other` (m,)."""
    rows, signs = np.column_stack([one, other]).ravel(), np.tile([1.0, -1.0], len(one))
    sources, ends = error_sources(observed, errors), 2 * np.arange(len(one) + 1)
    found, known = _propagate(observed.jacobian, sources, rows, signs, ends, errors)
    found += observed.independent[one] + observed.independent[other]
    if not known.all():
        found[~known] = 2.0 * (_own(observed, one[~known], own, errors) + _own(observed, other[~known], own, errors))
    return found


def mean_covariances(
    observed: DepthObservations, weight: Floats, group: Ints, own: Floats | None, errors: PoseCovariances
) -> tuple[Floats, Floats]:
    """Covariances (m, 3, 3) in m^2 of weighted means of groups of observations; the weights of a group add up to 1.

    The second result is the part that no other point shares.
    """
    rows, ends = sort_by_group(group)
    found, known = _propagate(observed.jacobian, error_sources(observed, errors), rows, weight[rows], ends, errors)
    squares = csr_array((weight[rows] ** 2, rows, ends), shape=(len(found), len(rows)))
    alone = np.asarray(squares @ observed.independent.reshape(-1, 9)).reshape(-1, 3, 3)
    found += alone
    if len(rows := np.flatnonzero(~known[group])):
        bounds = _own(observed, rows, own, errors) * weight[rows, None, None]
        found[~known] = sum_by_group(bounds, number_groups(group[rows]))
    return found, alone


def squared_mahalanobis(vectors: Floats, covariance: Floats) -> Floats:
    """(n,) squared lengths of vectors (n, 3) in units of their covariances (n, 3, 3)."""
    (x, y, z), (xx, xy, xz, _, yy, yz, _, _, zz) = vectors.T, covariance.reshape(-1, 9).T
    # Eliminate x, then y.
    by_y, by_z = xy / xx, xz / xx
    y, z, yy, yz, zz = y - by_y * x, z - by_z * x, yy - by_y * xy, yz - by_y * xz, zz - by_z * xz
    return x * x / xx + y * y / yy + (z - yz / yy * y) ** 2 / (zz - yz * yz / yy)


def group_covariances(factors: Floats, frames: Ints, errors: PoseCovariances) -> tuple[Floats, Bools]:
    """Covariance (m, 3, 3) of sum_k factors_k e_k, where e_k are frame errors, for groups of k frames.

    Takes factors (m, k, 3, 6) and frame indices (m, k), which may repeat. Also returns (m,) whether all covariances
    between the frames are stored; ignore the result of the others.
    """
    m, k = frames.shape
    jacobian = factors.swapaxes(1, 2).reshape(m, 3, 6 * k)
    return _propagate(jacobian, frames, np.arange(m), np.ones(m), np.arange(m + 1), errors)


def _propagate(
    jacobian: Floats, sources: Ints, rows: Ints, weights: Floats, ends: Ints, errors: PoseCovariances
) -> tuple[Floats, Bools]:
    """Covariances (m, 3, 3) of weighted sums of some rows of Jacobians (n, 3, 6 k) by the errors of frames (n, k).

    `ends` (m + 1,) are the limits of the sums in `rows` and `weights`. The results are those of `group_covariances`.
    """
    count, out = len(errors.index), np.zeros((len(ends) - 1, 3, 3))
    starts = np.searchsorted(errors.pair_keys, count * np.arange(count + 1))
    stored = starts, errors.pair_keys % count, plain(errors.blocks)
    terms = plain(jacobian, jacobian.dtype.type), plain(sources, np.int64), plain(rows, np.int64), weights
    _fill_covariances(terms, ends, stored, np.empty(count, np.int64), np.zeros((count, 3, 6)), out)
    known = ~np.isnan(out[:, 0, 0])
    out[~known] = 0.0
    return out + out.swapaxes(1, 2), known


@inlined
def _gather(terms: tuple[Floats, Ints, Ints, Floats], start: int, end: int, frames: Ints, factors: Floats) -> int:
    """Fills the different frames of a sum and their factors (3, 6); returns their number."""
    jacobian, sources, rows, weights = terms
    count = 0
    for i in range(start, end):
        row, weight = rows[i], weights[i]
        for s in range(sources.shape[1]):
            k = 0
            while k < count and frames[k] != sources[row, s]:
                k += 1
            for x in range(3):
                for a in range(6):
                    before = factors[k, x, a] if k < count else 0.0
                    factors[k, x, a] = before + weight * jacobian[row, x, 6 * s + a]
            frames[k], count = sources[row, s], max(count, k + 1)
    return count


@inlined
def _find_block(starts: Ints, others: Ints, one: int, other: int) -> int:
    """Place of the covariance of two frames, or -1."""
    low, size = starts[one], starts[one + 1] - starts[one]
    while size > 1:
        half = size >> 1
        low += half * (others[low + half] <= other)
        size -= half
    return low if size and others[low] == other else -1


@in_place
def _fill_covariances(
    terms: tuple[Floats, Ints, Ints, Floats], ends: Ints, stored: tuple[Ints, Ints, Floats], frames: Ints,
    factors: Floats, out: Floats,
) -> None:  # fmt: skip
    """Each covariance is `out` plus its transpose; NaN if a block is missing."""
    starts, others, blocks = stored
    for g in range(len(out)):
        count = _gather(terms, ends[g], ends[g + 1], frames, factors)
        for first in range(count):
            for second in range(first + 1):
                one, other = (first, second) if frames[first] < frames[second] else (second, first)
                block, share = _find_block(starts, others, frames[one], frames[other]), 0.5 if one == other else 1.0
                if block < 0:
                    out[g, 0, 0] = math.nan
                    continue
                for x in range(3):
                    p = q = r = 0.0
                    for b in range(6):
                        value = 0.0
                        for a in range(6):
                            value += factors[one, x, a] * blocks[block, a, b]
                        p += value * factors[other, 0, b]
                        q += value * factors[other, 1, b]
                        r += value * factors[other, 2, b]
                    out[g, x, 0] += share * p
                    out[g, x, 1] += share * q
                    out[g, x, 2] += share * r
