"""The released grid of heights, made from today's `PointCells`."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from pipeline.geodesy.units import metres_per_unit
from pipeline.geometry.arrays import Floats, Ints
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.grid import Grid
from pipeline.rasters.gridding import PointCells
from pipeline.rasters.surface import cell_size, check_good_points


@dataclass(frozen=True, slots=True)
class SurfaceModel:
    """Heights on a grid, with the first row in the north; NaN without points."""

    west: float  # x of the left edge
    north: float  # y of the upper edge
    cell_m: float  # edge of a cell, in the unit of the CRS
    height: Floats  # (rows, columns) in the CRS
    sigma_m: Floats  # (rows, columns) of the height, with what the whole map shares
    sigma_local_m: Floats  # (rows, columns) of the height, without it
    count: Ints  # (rows, columns) number of points

    @classmethod
    def from_points(cls, points: PointDataset, cell_m: float | None = None) -> SurfaceModel:
        """The whole surface at once; the size of cells follows the density of the points."""
        check_good_points(points)
        return cls.of_window(points, Grid.covering(points.box, cell_m or cell_size(points)))

    @classmethod
    def of_window(cls, points: PointDataset, grid: Grid) -> SurfaceModel:
        """Weighted means of the points in each cell of a grid; reads only the points there."""
        cells = PointCells.from_points(points, grid)
        height, local = cells.height_m / metres_per_unit(points.crs)[2], cells.sigma_local_m
        return cls(grid.west, grid.north, grid.cell, height, np.hypot(local, cells.sigma_common_m), local, cells.count)
