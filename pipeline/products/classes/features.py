"""Measures what tells roofs from crowns in each cell: height, scatter about a plane, and colour."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.points.colours import COLOURS, DARK, compute_excess_green
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import Layer, average_cells, resample
from epitransfer.pipeline.products.rasters.ground import GROUND_M
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import TerrainModel

# Along the longer side of the terrain.
_SAMPLE_CELLS = 200


@dataclass(frozen=True, slots=True)
class CellFeatures:
    """The arrays are (rows, columns). What comes from the highest layer of points is NaN in cells without points."""

    cell_m: float
    median_sigma_m: float  # local, of the ground of the whole site
    is_known: Bools  # the surface has a height
    is_crown: Bools  # this height is that of a crown which could not be matched
    is_gap: Bools  # no point is near
    height_m: Singles  # of the surface above the terrain
    sigma_height_m: Singles  # local
    top_m: Singles  # of the highest layer above the terrain
    east_m: Floats  # of that layer, from the north-west corner of the window
    north_m: Floats
    up_m: Floats  # z of the CRS, times its unit
    sigma_m: Singles  # local, of one of its points
    greenness: Singles
    contrast: Singles | float = np.inf  # scatter of the brightness of the greenish points around, as a share

    @classmethod
    def measure(cls, surface: Surface, terrain: TerrainModel, window: Grid) -> CellFeatures:
        """Reads only the points in the window."""
        units = metres_per_unit(surface.points.crs)
        cells = surface.read(window)
        ground_m = read_layer(terrain.grid, terrain.height, window) * np.float32(units[2])
        parts = _read_points(surface.points, window)
        means = average_cells(window, parts, 9, Layer.HIGHEST, GROUND_M)[2]
        up_m, east_m, north_m, sigma_m, bright, bright2, *colours = means
        greenness = compute_excess_green(*colours)
        crown_m, sigma_crown_m = surface.overview.read_crowns(window)
        return cls(
            cell_m=float(window.cell * units[0]),
            median_sigma_m=_find_median_sigma(terrain),
            is_known=cells.is_known,
            is_crown=np.isfinite(crown_m) & ~(up_m > crown_m - sigma_crown_m),
            is_gap=cells.sigma_gap_m > 0.0,
            height_m=cells.height_m - ground_m,
            sigma_height_m=cells.sigma_local_m,
            top_m=(up_m - ground_m).astype(np.float32),
            east_m=east_m,
            north_m=north_m,
            up_m=up_m,
            sigma_m=sigma_m.astype(np.float32),
            greenness=greenness,
            contrast=_measure_contrast(bright, bright2, greenness > 0.0),
        )


def _measure_contrast(mean: Floats, mean_square: Floats, among: Bools) -> Singles:
    """The standard deviation in 3 x 3 cells, from the moments of a logarithm in each; 0 where none of them counts."""
    count, total, squares = (cv2.blur(np.where(among, one, 0.0), (3, 3)) for one in (1.0, mean, mean_square))
    count = np.maximum(count, 1e-6)
    return np.asarray(np.sqrt(np.maximum(squares / count - (total / count) ** 2, 0.0)), np.float32)


def _find_median_sigma(terrain: TerrainModel) -> float:
    """From a sample that is the same for all tiles."""
    sample = (slice(None, None, 1 + max(terrain.grid.shape) // _SAMPLE_CELLS),) * 2
    sigmas_m, is_measured = terrain.sigma_local_m[sample], terrain.measured[sample]
    return float(np.median(sigmas_m[is_measured] if is_measured.any() else sigmas_m))


def read_layer(grid: Grid, layer: AnyArray, window: Grid) -> Singles:
    """Interpolates a layer on another grid; reads only the cells there. Beyond its edge, it continues."""
    around = Grid.covering(window.box, grid.cell).padded(1)
    rows, columns = (
        np.arange(part.start, part.stop).clip(0, count - 1)
        for part, count in zip(grid.slices(around), grid.shape, strict=True)
    )
    return resample(layer[np.ix_(rows, columns)], around, window)


def _read_points(points: PointDataset, window: Grid) -> Iterator[tuple[Ints, AnyArray, AnyArray]]:
    """The parts for `average_cells`, without the worst points."""
    units = metres_per_unit(points.crs)
    corner = np.array([window.west, window.north, 0.0])
    for whole in points.within(window.box, ("sigma_local_m", *COLOURS)):
        table = whole.filter(whole.column("quality").to_numpy() < WORST_QUALITY)
        xyz = coordinates(table)
        cell, inside = window.cell_numbers(xyz)
        east_m, north_m, up_m = ((xyz - corner) * units).T
        sigma_m, *colours = (table.column(name).to_numpy() for name in ("sigma_local_m", *COLOURS))
        bright = np.log(np.sum(colours, axis=0, dtype=np.float64) + DARK)
        values = np.array([up_m, east_m, north_m, sigma_m, bright, bright**2, *colours]).compress(inside, axis=1)
        yield cell, values[3], values
