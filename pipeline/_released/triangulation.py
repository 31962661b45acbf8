"""Covers a square of heights with few triangles: a right-triangulated irregular network (RTIN).

Two triangles cover the square. A triangle is halved through the middle of its long side, together with its neighbour
at that side, so the mesh has no cracks. Errors are measured at every cell, and not only at these middles.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import lru_cache

import numpy as np

from pipeline.geometry.arrays import Floats, Ints, Singles


@dataclass(frozen=True, slots=True)
class _Level:
    """All triangles of one size. Cells are numbered row by row."""

    corners: Ints  # (n, 3) the ends of the long side, and the right angle; the halves of k are 2 k and 2 k + 1
    middles: Ints  # (n,) of the long sides
    cells: Ints  # (m, n) those in each triangle, with its sides
    weights: Floats  # (m, 3) of the corners at these cells


@lru_cache(maxsize=1)
def _levels(size: int) -> list[_Level]:
    """From two triangles to two for each square of four cells."""
    places = np.array([[(0, 0), (size, size), (0, size)], [(size, size), (0, 0), (size, 0)]])
    levels = []
    for _ in range(2 * int(math.log2(size)) + 1):
        corners = places[..., 0] * (size + 1) + places[..., 1]
        sides = places[0, :2] - places[0, 2]
        steps = int(np.abs(sides[0]).sum())
        along = np.argwhere(np.add.outer(np.arange(steps + 1), np.arange(steps + 1)) <= steps)
        along = along[(along @ sides % steps == 0).all(axis=1)]
        weights = np.column_stack([along, steps - along.sum(axis=1)])
        levels.append(_Level(corners, corners[:, :2].sum(axis=1) // 2, weights @ corners.T // steps, weights / steps))
        one, other, tip = places.swapaxes(0, 1)
        middle = (one + other) // 2
        places = np.stack([tip, one, middle, other, tip, middle], axis=1).reshape(-1, 3, 2)
    return levels


class Triangulation:
    """The meshes of heights (2^k + 1, 2^k + 1) for any tolerance. No triangle touches a NaN.

    Every cell of the border is a vertex, so that squares which share a border fit together.
    """

    def __init__(self, heights: Singles) -> None:
        self._levels, values = _levels(len(heights) - 1), heights.ravel().astype(np.float64)
        # For each triangle, its largest error; NaN if it touches a NaN.
        self._errors = [
            np.abs(values[level.cells] - level.weights @ values[level.corners.T]).max(axis=0) for level in self._levels
        ]
        # For each cell, the tolerance below which it is a vertex.
        need = np.pad(np.zeros(np.subtract(heights.shape, 2)), 1, constant_values=np.inf).ravel()
        of_halves = 0.0
        for level, errors in zip(self._levels[-2::-1], self._errors[-2::-1], strict=True):
            np.maximum.at(need, level.middles, np.maximum(np.where(np.isnan(errors), np.inf, errors), of_halves))
            of_halves = need[level.middles].reshape(-1, 2).max(axis=1)
        self._need, self._is_known = need, np.isfinite(values)

    def count_vertices(self, tolerances: Floats) -> Ints:
        """For each tolerance, the number of cells with a height that are vertices."""
        return np.count_nonzero(self._need[self._is_known] > tolerances[:, None], axis=1)

    def select(self, tolerance: float) -> tuple[Ints, float]:
        """The cells (n, 3) at the corners of the triangles, and their largest error.

        Corners run counter-clockwise if the first row is at the top.
        """
        triangles, largest, open_ones = [], 0.0, np.arange(2)
        for level, errors in zip(self._levels, self._errors, strict=True):
            is_halved = (self._need[level.middles[open_ones]] > tolerance) & (level is not self._levels[-1])
            kept = open_ones[~is_halved & np.isfinite(errors[open_ones])]
            triangles.append(level.corners[kept])
            largest = max(largest, errors[kept].max(initial=0.0))
            open_ones = (2 * open_ones[is_halved, None] + (0, 1)).ravel()
        return np.concatenate(triangles), float(largest)
