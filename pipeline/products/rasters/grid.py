"""The grid of a raster, and its windows."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles

MOST_CELLS = 4_000_000_000
"""The largest raster; docs/exports.md states it."""
TILE_CELLS = 1024
"""The edge of the tiles in which rasters are computed."""


@dataclass(frozen=True, slots=True)
class Grid:
    """Square cells with the first row in the north, in the unit of a CRS. A window of a grid is a grid too."""

    west: float  # x of the left edge
    north: float  # y of the upper edge
    cell: float  # edge of a cell
    rows: int
    columns: int

    @classmethod
    def covering(cls, box: Sequence[float], cell: float) -> Grid:
        """The grid around a box (west, south, east, north). Its edges are multiples of `cell`, so maps line up."""
        west, south, east, north = (edge / cell for edge in box)
        left, top = math.floor(west), math.ceil(north)
        return cls(left * cell, top * cell, cell, top - math.ceil(south) + 1, math.floor(east) - left + 1)

    @property
    def shape(self) -> tuple[int, int]:
        """Rows and columns."""
        return self.rows, self.columns

    @property
    def box(self) -> tuple[float, float, float, float]:
        """West, south, east, north."""
        return self.west, self.north - self.rows * self.cell, self.west + self.columns * self.cell, self.north

    def window(self, row: int, column: int, rows: int, columns: int) -> Grid:
        """Some cells, from a row and a column on; they may lie outside."""
        return Grid(self.west + column * self.cell, self.north - row * self.cell, self.cell, rows, columns)

    def padded(self, cells: int) -> Grid:
        """The grid with more cells on each side."""
        return self.window(-cells, -cells, self.rows + 2 * cells, self.columns + 2 * cells)

    def with_cell(self, cell: float) -> Grid:
        """The same corner with other cells; the last ones may reach beyond it."""
        rows, columns = (math.ceil(count * self.cell / cell - 1e-6) for count in self.shape)
        return Grid(self.west, self.north, cell, rows, columns)

    def overlap(self, window: Grid) -> Grid:
        """The part of a window that lies inside."""
        rows, columns = (
            range(count)[max(part.start, 0) : max(part.stop, 0)]
            for part, count in zip(self.slices(window), self.shape, strict=True)
        )
        return self.window(rows.start, columns.start, len(rows), len(columns))

    def tiles(self, size: int) -> list[Grid]:
        """Windows of at most `size` by `size` cells, row by row."""
        return [
            self.window(row, column, min(size, self.rows - row), min(size, self.columns - column))
            for row in range(0, self.rows, size)
            for column in range(0, self.columns, size)
        ]

    def slices(self, window: Grid) -> tuple[slice, slice]:
        """The rows and columns of a window that lies inside."""
        row, column = round((self.north - window.north) / self.cell), round((window.west - self.west) / self.cell)
        return slice(row, row + window.rows), slice(column, column + window.columns)

    def centres(self) -> tuple[Floats, Floats]:
        """The x (columns,) and y (rows,) of the middles of the cells."""
        across, down = ((np.arange(count, dtype=np.float64) + 0.5) * self.cell for count in (self.columns, self.rows))
        return self.west + across, self.north - down

    def locate(self, xy: Floats) -> tuple[Floats, Floats]:
        """Row and column of points (..., 2); the middle of the first cell is (0.5, 0.5)."""
        return (self.north - xy[..., 1]) / self.cell, (xy[..., 0] - self.west) / self.cell

    def cell_numbers(self, xy: Floats) -> tuple[Ints, Bools]:
        """The cells, counted row by row, of the points (n, 2) that lie inside; and which points these are."""
        row, column = (np.floor(index).astype(np.int64) for index in self.locate(xy))
        inside = (row >= 0) & (row < self.rows) & (column >= 0) & (column < self.columns)
        return (row * self.columns + column)[inside], inside


@dataclass(frozen=True, slots=True)
class Relief:
    """Heights (rows, columns) without gaps, in the unit of x and y."""

    grid: Grid
    height: Singles


def check_size(grid: Grid, crs: CRS, most: int = MOST_CELLS) -> None:
    """Refuses a raster with too many cells."""
    if grid.rows * grid.columns > most:
        cell_m = grid.cell * metres_per_unit(crs)[0]
        raise UsageError(
            "E-EXPORT-08", "the raster would be too large",
            found=f"{grid.columns:,} by {grid.rows:,} cells of {cell_m:.3g} m", expected=f"at most {most:,} cells",
            hint=f"--cell {round_up(1.01 * cell_m * math.sqrt(grid.rows * grid.columns / most)):g} or more",
        )  # fmt: skip


def round_up(length: float) -> float:
    """The next length that is 1, 2 or 5 times a power of ten."""
    power = math.floor(math.log10(length))
    return next(step for digit in (1, 2, 5, 10, 20) if (step := float(f"{digit}e{power}")) >= length)
