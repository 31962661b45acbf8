"""The covariance of a fit to a surface, from how its parts disagree (a block jackknife).

The weights of a fit only guess how far neighbours share their errors. Its residuals show it.
"""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.groups import rows_by_group

_SECTORS = 8


def split_into_sectors(places: Floats) -> list[Ints]:
    """The rows of places (n, 2+) in equal sectors about their middle. Neighbours share errors, so they stay together."""
    east, north = (places[:, :2] - places[:, :2].mean(axis=0)).T
    return np.array_split(np.argsort(np.arctan2(north, east)), _SECTORS)


def estimate_covariance(
    places: Floats, design: Floats, residuals: Floats, prior: Floats, figures: Floats, block_m: float
) -> Floats:
    """(f, f) of some linear `figures` (f, k) of the k unknowns of a least-squares fit.

    Its observations at `places` (m, 2+) have a `design` (m, k), and leave `residuals` (m,), in sigmas. `prior` (k, k) is
    the weight of all else that is known. Points, blocks or sectors may be independent, so the largest variance counts.
    """
    normal = design.T @ design + prior
    gain = np.linalg.solve(normal, figures.T)
    by_point = (design * residuals[:, None]) @ gain
    of_points = by_point.T @ by_point
    block = np.unique(places[:, :2] // block_m, axis=0, return_inverse=True)[1].ravel()
    variance = np.diag(of_points)
    for groups in (rows_by_group(block).values(), split_into_sectors(places)):
        moves = _leave_out(groups, design, residuals, normal) @ figures.T
        variance = np.maximum(variance, (len(moves) - 1) * np.mean(moves**2, axis=0))
    widening = np.sqrt(variance / np.maximum(np.diag(of_points), np.finfo(np.float64).tiny))
    return np.asarray(of_points * np.outer(widening, widening) + gain.T @ prior @ gain, np.float64)


def _leave_out(groups: Iterable[Ints], design: Floats, residuals: Floats, normal: Floats) -> Floats:
    """(g, k) by how much the unknowns change without each group of rows."""
    parts = ((design[rows], residuals[rows]) for rows in groups)
    return np.array([np.linalg.solve(normal - part.T @ part, -part.T @ left) for part, left in parts])
