"""What the distances of points from a surface show: their own noise, the errors of whole blocks, and a similarity.

The noise and the error of a block are variance components (Förstner 1979).
"""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.facts import SimilarityErrors
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats, Ints
from epitransfer.pipeline.refine.control.limits import FREE_M, OUTLIER_SIGMAS

# The stated sigma of the blocks counts like this number of them, and that of the points like this number of points.
_STATED_BLOCKS, _STATED_POINTS = 2.0, 10
# The degrees of freedom of a map: its place, rotation and scale.
N_SIMILARITY = 7
# The share of its noise that a point has in common with its group, as a variance, until the groups show it.
_SHARED_NOISE = 0.1
ALIKE = 3.0
"""Neighbouring groups may share errors too, so this many count as one in a weight. Measured on rendered sites."""
_ROUNDS = 30
# The sigmas of a map's shear in plan, and of the lean of its plumb lines.
_STRAIN, _LEAN = 0.007, 0.02
# A variance keeps at least this share in each round.
_LEAST_STEP = 0.1


def weigh_distances(off_m: Floats, own_m: Floats, group: Ints, stated_m: float) -> Floats:
    """(n,) sigmas with which distances count as independent: together, those of a group are no better than it.

    `own_m` (n,) is the expected noise of each, and `stated_m` the expected error that a group shares.
    """
    count = np.bincount(group)
    order = np.lexsort((off_m, group))
    first = np.cumsum(count) - count
    middle_m = (off_m[order[first + (count - 1) // 2]] + off_m[order[first + count // 2]]) / 2.0
    within = np.abs(off_m - middle_m[group]) / own_m
    # The median of a small group lies too near its points.
    shown = within[count[group] >= _STATED_POINTS]
    factor = SIGMA_PER_MAD * np.median(np.append(shown, np.full(_STATED_POINTS, 1.0 / SIGMA_PER_MAD)))
    # Cauchy's loss, for wrong matches and for small things that only one of both shows.
    variance = own_m**2 * (factor**2 + (within / OUTLIER_SIGMAS) ** 2)
    weight = np.bincount(group, 1.0 / variance)
    mean_m = np.bincount(group, off_m / variance) / weight
    shared_m2 = _estimate_shared_variances(mean_m, 1.0 / weight, count / weight, stated_m)
    return np.sqrt(ALIKE * variance * (1.0 + (shared_m2 * weight)[group]))


def _estimate_shared_variances(mean_m: Floats, noise_m2: Floats, own_m2: Floats, stated_m: float) -> Floats:
    """(g,) the variance that the mean of each group has beyond that of its noise.

    One part is the same everywhere. The other is a share of the variance `own_m2` of the group's usual point: matches
    of one patch of ground are wrong in the same way.
    """
    parts = np.array([np.ones(len(mean_m)), own_m2])
    stated = np.array([stated_m**2, _SHARED_NOISE])
    redundancy = len(mean_m) / (len(mean_m) + N_SIMILARITY)
    factors = stated
    for _ in range(_ROUNDS):
        shares = factors[:, None] * parts / (factors @ parts + noise_m2)
        squares = np.minimum(mean_m**2 / (factors @ parts + noise_m2), OUTLIER_SIGMAS**2)
        counts = redundancy * shares.sum(axis=1)
        found = factors * np.maximum(shares @ squares / counts, _LEAST_STEP)
        # A geometric mean, since the stated value may be ten times too large.
        factors = stated * (found / stated) ** (counts / (counts + _STATED_BLOCKS))
    # A group that is far off loses its weight, as a point does.
    return np.asarray(factors @ parts + (mean_m / OUTLIER_SIGMAS) ** 2 * (squares == OUTLIER_SIGMAS**2), np.float64)


def strain_terms(around_m: Floats, normals: Floats) -> Floats:
    """(n, 4) how far one sigma of each strain and lean of a map moves its points (n, 3) along some normals (n, 3).

    A wrong focal length distorts an oblique strip so. A similarity would then depend on where the slopes lie.
    """
    east, north, up = around_m.T
    to_east, to_north, _ = normals.T
    strain = np.column_stack([east * to_east - north * to_north, north * to_east + east * to_north])
    return np.hstack([_STRAIN * strain, _LEAN * up[:, None] * normals[:, :2]])


def similarity_terms(around: Floats, upward: Floats) -> Floats:
    """(n, 7) derivatives of distances from a surface by a shift, a rotation vector and the scale of a map.

    `around` (n, 3) are the points from the middle of the map, and `upward` (n, 3) the derivatives by the points.
    """
    return np.column_stack([upward, np.cross(around, upward), np.sum(upward * around, axis=1)])


def fit_similarity(points: Floats, upward: Floats, residuals: Floats, by_others: Floats) -> SimilarityErrors:
    """The shift, rotation and scale of a map that explain the distances (n,) of its points (n, 3) from a surface.

    Distances are in sigmas. `upward` (n, 3) are their derivatives by the points, and `by_others` (n, k) those by
    further errors of one sigma.
    """
    terms = similarity_terms(points - points.mean(axis=0), upward)
    design = np.column_stack([terms[:, :-1], by_others, terms[:, -1]])
    prior = np.append(np.full(3, FREE_M**-2.0), np.ones(design.shape[1] - 3))
    covariance = np.linalg.inv(design.T @ design + np.diag(prior))
    found = covariance @ design.T @ residuals
    sigma = np.sqrt(np.diag(covariance))
    return SimilarityErrors(
        scale=round(found[-1], 6),
        scale_sigma=float(f"{sigma[-1]:.3g}"),
        shift_m=found[:2].round(3).tolist(),
        shift_sigma_m=[float(f"{one:.3g}") for one in sigma[:2]],
    )
