"""Compiles the loops of the rasters, or reads them from disk, by using them on tiny arrays."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.products.rasters.grid import Grid, Relief
from epitransfer.pipeline.products.rasters.gridding import average_cells, fill_surface
from epitransfer.pipeline.products.rasters.ortho.kernels import add_squares, sample_cells
from epitransfer.pipeline.products.rasters.sight import Obstacles


def compile_kernels() -> None:
    """The loops that the map of every report needs."""
    grid, cells = Grid(0.0, 0.0, 1.0, 2, 2), np.arange(2)
    height = fill_surface(average_cells(grid, [(cells, np.ones(2), np.ones((1, 2)))], 1)[2][0], 1.0)[0]
    Obstacles([Relief(grid, height)]).hide(np.zeros((1, 3)), np.ones(3))
    sample_cells(height, grid, grid, cells, cells)
    add_squares(np.zeros((1, 1, 1, 1), np.uint8), np.zeros((1, 2), np.int64), np.zeros((1, 1, 1), np.uint8))
