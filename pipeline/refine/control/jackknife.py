"""The covariance of a fit to a surface, from how its parts disagree (a block jackknife, after Bell and McCaffrey 2002).

The weights of a fit only guess how far neighbours share their errors. Its residuals show it.
"""

from __future__ import annotations

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group

_SECTORS = 8
_NEIGHBOURS = 12
# The median of independent values has pi / 2 times the variance of their mean.
_MEDIAN_VARIANCE = np.pi / 2.0 / _NEIGHBOURS
_TINY = 1e-12


def split_into_sectors(places: Floats) -> list[Ints]:
    """The rows of places (n, 2+) in equal sectors about their middle. Neighbours share errors, so they go together."""
    east, north = (places[:, :2] - places[:, :2].mean(axis=0)).T
    return np.array_split(np.argsort(np.arctan2(north, east)), _SECTORS)


def estimate_covariance(places: Floats, pulls: Floats, residuals: Floats, gain: Floats, block_m: float) -> Floats:
    """(f, f) what the observations at places (m, 2+) add to the covariance of some figures of a least-squares fit.

    `pulls` (m, k) is their design for unknowns whose normal matrix is the identity, and `gain` (k, f) turns these into
    the figures. The `residuals` (m,) are in sigmas. Errors may be shared by blocks or sectors; the worst case counts.
    """
    by_point = (pulls * residuals[:, None]) @ gain
    of_points = by_point.T @ by_point
    block = np.unique(places[:, :2] // block_m, axis=0, return_inverse=True)[1].ravel()
    variance = np.diag(of_points)
    for groups in (rows_by_group(block).values(), split_into_sectors(places)):
        moves = np.array([_measure_move(pulls[rows], residuals[rows]) for rows in groups]) @ gain
        variance = np.maximum(variance, np.sum(moves**2, axis=0))
    widening = np.sqrt(variance / np.maximum(np.diag(of_points), _TINY**2))
    return np.asarray(of_points * np.outer(widening, widening), np.float64)


def _measure_move(pulls: Floats, residuals: Floats) -> Floats:
    """(k,) by how much the errors of a group move the unknowns. The fit has followed it, and so hides some of them."""
    leverage, axes = np.linalg.eigh(pulls.T @ pulls)
    return np.asarray(axes @ (residuals @ pulls @ axes / np.sqrt(np.maximum(1.0 - leverage, _TINY))), np.float64)


def measure_shared_error(places: Floats, errors_m: Floats) -> float:
    """The sigma of what the errors (n,) at places (n, 2+) share with their neighbours."""
    near_m = errors_m[cKDTree(places[:, :2]).query(places[:, :2], _NEIGHBOURS)[1]]
    own_m = measure_spread(near_m[:, 0] - near_m[:, 1]) / np.sqrt(2.0)
    of_medians_m = measure_spread(np.median(near_m, axis=1))
    return float(np.sqrt(max(of_medians_m**2 - _MEDIAN_VARIANCE * own_m**2, 0.0)))


def measure_spread(values: Floats) -> float:
    """The robust sigma of values (n,) about their median."""
    return SIGMA_PER_MAD * float(np.median(np.abs(values - np.median(values))))
