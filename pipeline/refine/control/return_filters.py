"""Chooses among the returns of a survey by their neighbours on a grid: spikes, the top, and the ground."""

from __future__ import annotations

import numpy as np
from scipy.ndimage import grey_closing, grey_erosion, rank_filter

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import argmin_by_group
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS

# Widths of cells, in spacings of the returns: nearly all of the first have a return, and most of the second one from
# the ground.
_TOP_SPACINGS, _GROUND_SPACINGS = 2.0, 4.0
_MOST_CELLS = 4_000_000
# A spike fills at most so many cells of a window of this width. The corner of a roof fills more.
_SPIKE_CELLS = 4
_WINDOW_CELLS = 5
# A spike stands out by more than a cell's width, and by more than a car or a bush does.
_LEAST_SPIKE_M = 2.0


def find_spikes(returns: Floats, spacing_m: float) -> Bools:
    """(n,) whether returns (n, 3) lie far above or below nearly all around them: birds, multipath, faulty cells."""
    cell_m = _size_top_cells(returns, spacing_m)
    cell, shape = _number_cells(returns, cell_m)
    is_spike = np.zeros(len(returns), np.bool_)
    for heights_m in (returns[:, 2], -returns[:, 2]):
        top_m = _grid_tops(heights_m, cell, shape)
        around_m = rank_filter(top_m, -1 - _SPIKE_CELLS, _WINDOW_CELLS, mode="constant", cval=-np.inf).ravel()[cell]
        is_spike |= np.isfinite(around_m) & (heights_m > around_m + max(cell_m, _LEAST_SPIKE_M))
    return is_spike


def find_top_returns(returns: Floats, spacing_m: float, noise_m: float) -> Bools:
    """(n,) whether returns (n, 3) lie on the surface that a photo shows (a canopy model without pits), or on a wall."""
    cell_m = _size_top_cells(returns, spacing_m)
    cell, shape = _number_cells(returns, cell_m)
    top_m = _grid_tops(returns[:, 2], cell, shape)
    # The closing fills the holes in a crown. The erosion keeps slopes, walls and the ground at their feet.
    lowest_m = grey_erosion(grey_closing(top_m, (3, 3)), (3, 3))
    return np.asarray(returns[:, 2] > lowest_m.ravel()[cell] - max(cell_m, MISTAKE_SIGMAS * noise_m))


def select_lowest(returns: Floats, spacing_m: float) -> Floats:
    """(m, 3) the lowest of the returns (n, 3) at each place: ground and roofs, whatever their classes."""
    return returns[argmin_by_group(returns[:, 2], _number_cells(returns, _GROUND_SPACINGS * spacing_m)[0])]


def _size_top_cells(returns: Floats, spacing_m: float) -> float:
    return max(_TOP_SPACINGS * spacing_m, float(np.sqrt(np.ptp(returns[:, :2], axis=0).prod() / _MOST_CELLS)))


def _grid_tops(heights_m: Floats, cell: Ints, shape: tuple[int, int]) -> Floats:
    """The highest of the heights (n,) in each cell; -inf for none."""
    top_m = np.full(shape, -np.inf)
    np.maximum.at(top_m.ravel(), cell, heights_m)
    return top_m


def _number_cells(returns: Floats, cell_m: float) -> tuple[Ints, tuple[int, int]]:
    column, row = (((axis - axis.min()) / cell_m).astype(np.int64) for axis in returns.T[:2])
    return column * (row.max() + 1) + row, (column.max() + 1, row.max() + 1)
