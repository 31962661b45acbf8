"""Whether a corner may be hidden in a further photo, as far as the other corners of its ref frame show."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.depth.completion.options import CompletionOptions

_QUADRANTS = 4


@dataclass(frozen=True, slots=True)
class CornerSurface:
    """The m corners of a ref frame, each on a small plane."""

    xy: Floats  # (m, 2) of their rays
    inverse_depth: Floats  # (m,)
    slope: Floats  # (m, 2) of the inverse depth

    def find_hidden(self, rows: Ints, src_px: Floats, parallax_px: Floats, options: CompletionOptions) -> Bools:
        """(n,) whether some corners lie, in src, among others that stand in front of their planes.

        `src_px` (m, 2) are the places of all corners. `parallax_px` (n,) is the shift there per unit of inverse depth.
        """
        least = options.hiding_px / parallax_px[:, None]
        in_src = _find_nearest(np.nan_to_num(src_px, nan=1e9), rows, options.neighbours)
        is_covered = np.any(self._measure_relief(rows, in_src) > least, axis=1)
        # The ground would hide every wrong point below it. So a corner at the bottom of a pit has no excuse.
        in_ref = _find_nearest(self.xy, rows, options.pit_neighbours)
        quadrant = (self.xy[in_ref] > self.xy[rows, None]) @ (1, 2)
        is_rim = self._measure_relief(rows, in_ref) > least
        is_in_pit = np.all([np.any(is_rim & (quadrant == one), axis=1) for one in range(_QUADRANTS)], axis=0)
        return np.asarray(is_covered & ~is_in_pit)

    def _measure_relief(self, rows: Ints, others: Ints) -> Floats:
        """(n, k) how far some corners (n, k) stand in front of the planes of `rows` (n,), as an inverse depth."""
        steps = self.xy[others] - self.xy[rows, None]
        of_plane = self.inverse_depth[rows, None] + np.einsum("nki,ni->nk", steps, self.slope[rows])
        return np.asarray(self.inverse_depth[others] - of_plane)


def _find_nearest(places: Floats, rows: Ints, count: int) -> Ints:
    tree = cKDTree(places, balanced_tree=False, compact_nodes=False)
    return np.asarray(tree.query(places[rows], min(count + 1, len(places)))[1])
