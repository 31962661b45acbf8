"""The released steps of the orthophoto that made their heights from points, and not from the surface."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np
import pyarrow as pa

from pipeline.flight import Flight, numpy_columns
from pipeline.geodesy.crs import FrameTransform
from pipeline.geodesy.units import metres_per_unit
from pipeline.geometry.arrays import Floats, Singles
from pipeline.rasters.grid import Grid, Relief
from pipeline.rasters.gridding import Layer, average_cells, fill_surface, resample
from pipeline.rasters.ortho.drape import Drape
from pipeline.rasters.ortho.views import CoarseSite, view_site
from pipeline.rasters.surface import SurfaceCells
from pipeline.rasters.walls import straighten_walls


def survey_site(flight: Flight, transform: FrameTransform, sample: pa.Table, total: int) -> CoarseSite:
    """The site from an even sample of its `total` points."""
    xy = numpy_columns(sample, ("x", "y"))
    cell = max(2.0 * float(np.sqrt(np.ptp(xy, axis=0).prod() / len(xy))), 1e-3 * float(np.ptp(xy, axis=0).max()), 1e-3)
    grid = Grid.covering((*xy.min(axis=0), *xy.max(axis=0)), cell)
    height = fill_surface(_highest([sample], metres_per_unit(transform.crs), grid), cell)[0]
    return view_site(flight, transform, sample, total, Relief(grid, height))


def drape_from_points(points: Iterable[pa.Table], units_m: Floats, grid: Grid, coarse: Relief | Singles) -> Drape:
    """The surface through the highest points; `coarse` counts in large gaps, and beyond the grid."""
    coarse, top = coarse if isinstance(coarse, Relief) else Relief(grid, coarse), _highest(points, units_m, grid)
    height, sigma = fill_surface(top, grid.cell, resample(coarse.height, coarse.grid, grid))
    layers = np.array([straighten_walls(height, grid.cell), sigma, sigma, sigma]) * units_m[0]
    cells = SurfaceCells(*np.array([*layers, np.isfinite(top), np.ones_like(top)], np.float32))
    return Drape.from_surface(cells, float(units_m[0]), grid, coarse)


def _highest(points: Iterable[pa.Table], units_m: Floats, grid: Grid) -> Floats:
    places = (numpy_columns(table, ("x", "y", "z")) * (units_m / units_m[0]) for table in points)
    located = ((*grid.cell_numbers(xyz), xyz) for xyz in places)
    parts = ((cells, np.full(len(cells), 0.5 * grid.cell), xyz[None, inside, 2]) for cells, inside, xyz in located)
    return average_cells(grid, parts, 1, Layer.HIGHEST)[2][0]
