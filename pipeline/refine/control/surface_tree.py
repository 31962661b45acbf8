"""Nearest neighbours among points that cover a site, by a grid of buckets in the plan."""

from __future__ import annotations

from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.groups import sort_by_group

# A query tries so many circles, each with at most so many points per neighbour. Beyond that, the tree is faster.
_ATTEMPTS = 8
_CANDIDATES = 40
_UNDECIDED = -1


class _Buckets(NamedTuple):
    """Points in the order of their cells, row by row."""

    points: Floats  # (3, m); the heights are zero in the plan
    rows: Ints  # (m,) in the tree
    starts: Ints  # (width * height + 1,) the first point of each cell
    west: float
    south: float
    cell: float
    width: int
    height: int


class SurfaceTree(cKDTree):
    """A k-d tree of points (m, 2 or 3) with the same neighbours, which it finds faster where they cover the plan.

    The tree decides far queries, and neighbours at equal distances. A distance may differ in its last bit.
    """

    def query(self, x: Any, k: Any = 1, **options: Any) -> Any:  # type: ignore[override]
        """As that of SciPy."""
        if options or not isinstance(k, int) or k >= self.n or np.ndim(x) != 2:
            return super().query(x, k, **options)
        queries = np.zeros((len(x), 3))
        queries[:, : self.m] = x
        distances = np.zeros((len(x), k))
        rows = np.zeros((len(x), k), np.int64)
        most = _CANDIDATES * (k + 4)
        scratch = np.zeros(most), np.zeros(most, np.float32), np.zeros(most, np.int64)
        _fill_neighbours(self._buckets, queries, *scratch, distances, rows)
        if len(left := np.flatnonzero(rows[:, 0] == _UNDECIDED)):
            distances[left], rows[left] = super().query(queries[left, : self.m], range(1, k + 1))
        return (distances, rows) if k > 1 else (distances[:, 0], rows[:, 0])

    @cached_property
    def _buckets(self) -> _Buckets:
        extent = (self.maxes - self.mins)[:2]
        # About one point in a cell, also if all lie on a line.
        cell = float(max(np.sqrt(extent.prod() / self.n), extent.max() / self.n)) or 1.0
        column, row = (((self.data[:, axis] - self.mins[axis]) / cell).astype(np.int64) for axis in range(2))
        width = int(column.max()) + 1
        height = int(row.max()) + 1
        rows, filled = sort_by_group(row * width + column)
        starts = np.pad(filled, (0, width * height + 1 - len(filled)), "edge")
        points = np.zeros((3, self.n))
        points[: self.m] = self.data.take(rows, axis=0).T
        west, south = self.mins[:2].tolist()
        return _Buckets(points, rows, starts, west, south, cell, width, height)


@in_place
def _fill_neighbours(
    grid: _Buckets, queries: Floats, squares: Floats, keys: Singles, found: Ints, distances: Floats, rows: Ints
) -> None:
    """Seeks each query within a circle, whose size the query before proposes. Three arrays are scratch space."""
    count = rows.shape[1]
    usual = 0.5 * count * grid.cell**2
    proposed = usual
    for query in range(len(queries)):
        limit = proposed
        proposed = usual
        rows[query, 0] = _UNDECIDED
        for _ in range(_ATTEMPTS):
            inside = _collect(grid, queries[query], limit, squares, found)
            if inside > count:
                proposed = limit * (1.25 * count + 4.0) / inside
                _rank(grid, squares[:inside], keys[:inside], found, distances[query], rows[query])
                break
            limit *= 0.3 if inside < 0 else 2.0


@inlined
def _collect(grid: _Buckets, query: Floats, limit: float, squares: Floats, found: Ints) -> int:
    """Lists the points whose squared distance is below a limit; gives their number, or -1 if too many are near."""
    x, y, z = query[0], query[1], query[2]
    across, down = (x - grid.west) / grid.cell, (y - grid.south) / grid.cell
    reach = np.sqrt(limit) / grid.cell
    if not (-reach <= across <= grid.width + reach and -reach <= down <= grid.height + reach):
        return 0
    left = min(max(int(across - reach), 0), grid.width)
    right = min(int(across + reach) + 1, grid.width)
    inside = tried = 0
    for row in range(max(int(down - reach), 0), min(int(down + reach) + 1, grid.height)):
        first, last = grid.starts[row * grid.width + left], grid.starts[row * grid.width + right]
        tried += last - first
        if tried > len(found):
            return -1
        # Numba need not test an index without a sign.
        for point in range(np.uint64(first), np.uint64(last)):
            east, north, up = grid.points[0, point] - x, grid.points[1, point] - y, grid.points[2, point] - z
            square = east * east + north * north + up * up
            squares[np.uint64(inside)] = square
            found[np.uint64(inside)] = point
            inside += square < limit
    return inside


@inlined
def _rank(grid: _Buckets, squares: Floats, keys: Singles, found: Ints, distances: Floats, rows: Ints) -> None:
    """Writes the nearest points in their order. To count the nearer ones needs no branch, and so beats a sort."""
    for i in range(len(keys)):
        keys[i] = squares[i]
    n_ranked = sum_of_ranks = 0
    for i in range(len(keys)):
        rank = np.int32(0)
        for other in range(len(keys)):
            rank = np.int32(rank + (keys[other] < keys[i]))
        if rank < len(rows):
            distances[rank] = np.sqrt(squares[i])
            rows[rank] = grid.rows[found[i]]
            n_ranked += 1
            sum_of_ranks += int(rank)
    # Distances that are equal in single precision share a rank.
    if n_ranked != len(rows) or 2 * sum_of_ranks != n_ranked * (n_ranked - 1):
        rows[0] = _UNDECIDED
