"""A k-d tree for points that cover a site. It asks a grid of buckets first."""

from __future__ import annotations

from functools import cached_property
from typing import Any

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.nearest_places import TIE, Buckets

# The points in a cell, and the most points and rows of cells that a query tries for each neighbour.
_PER_CELL, _MOST_TRIED = 3.0, 60


class SurfaceTree(cKDTree):
    """A k-d tree of points (m, 2 or 3) with the same neighbours, which it finds faster where they cover the plan.

    The tree decides far queries, and neighbours at equal distances. A distance may differ in its last bit.
    """

    def query(self, x: Any, k: Any = 1, **options: Any) -> Any:  # type: ignore[override]
        """As that of SciPy."""
        if options or not isinstance(k, int) or k >= self.n or np.ndim(x) != 2 or not np.isfinite(x).all():
            return super().query(x, k, **options)
        queries = np.asarray(x)
        distances, rows = self._buckets.query(queries, k + 1, _MOST_TRIED * (k + 4))
        is_decided = np.all(distances[:, 1:] > (1.0 + TIE) * distances[:, :-1], axis=1)
        distances = distances[:, :k].copy()
        rows = rows[:, :k].copy()
        if len(left := np.flatnonzero(~is_decided)):
            distances[left], rows[left] = super().query(queries[left], range(1, k + 1))
        return (distances, rows) if k > 1 else (distances[:, 0], rows[:, 0])

    @cached_property
    def _buckets(self) -> Buckets:
        return Buckets.sort(self.data, _PER_CELL)
