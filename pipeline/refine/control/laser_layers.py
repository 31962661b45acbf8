"""A laser sees through crowns, and a camera does not. This parts its returns into those on top and those below."""

from __future__ import annotations

import numpy as np
from scipy.ndimage import grey_closing, grey_erosion

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import argmin_by_group
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS

# Widths of cells, in spacings of the returns: nearly all of the first have a return, and most of the second one from
# the ground.
_TOP_SPACINGS, _GROUND_SPACINGS = 2.0, 4.0
_MOST_CELLS = 4_000_000


def find_top_returns(returns: Floats, spacing_m: float, noise_m: float) -> Bools:
    """(n,) whether returns (n, 3) lie on the surface that a photo shows (a canopy model without pits), or on a wall."""
    cell_m = max(_TOP_SPACINGS * spacing_m, np.sqrt(np.ptp(returns[:, :2], axis=0).prod() / _MOST_CELLS))
    cell, shape = _number_cells(returns, cell_m)
    top_m = np.full(shape, -np.inf)
    np.maximum.at(top_m.ravel(), cell, returns[:, 2])
    # The closing fills the holes in a crown. The erosion keeps slopes, walls and the ground at their feet.
    lowest_m = grey_erosion(grey_closing(top_m, (3, 3)), (3, 3))
    return np.asarray(returns[:, 2] > lowest_m.ravel()[cell] - max(cell_m, MISTAKE_SIGMAS * noise_m))


def select_lowest(returns: Floats, spacing_m: float) -> Floats:
    """(m, 3) the lowest of the returns (n, 3) at each place: ground and roofs, whatever their classes."""
    return returns[argmin_by_group(returns[:, 2], _number_cells(returns, _GROUND_SPACINGS * spacing_m)[0])]


def _number_cells(returns: Floats, cell_m: float) -> tuple[Ints, tuple[int, int]]:
    column, row = (((axis - axis.min()) / cell_m).astype(np.int64) for axis in returns.T[:2])
    return column * (row.max() + 1) + row, (column.max() + 1, row.max() + 1)
