"""Tests rays against many triangles. A ray walks through the cells of a plan, and visits only their triangles."""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.nearest_places import choose_cell

_POINTS_PER_CELL = 3.0
_Vector = tuple[float, float, float]


class TriangleGrid(NamedTuple):
    """The t triangles between m points, by the c cells that their boxes touch."""

    corner: Floats  # (3,) of the box of the points, m
    cell_m: float
    width: int  # Cells in a row
    places: Floats  # (m, 3) in cells from the corner
    triangles: Ints  # (t, 3)
    starts: Ints  # (c + 1,) the limits of each cell in `members`, row by row
    members: Ints  # Rows of `triangles`
    heights: Floats  # (c, 2) the lowest and the highest corner of these

    @classmethod
    def of(cls, xyz: Floats, triangles: Ints) -> TriangleGrid:
        """From points (m, 3), and their rows (t, 3)."""
        columns = plain(xyz.T)
        corner = columns.min(axis=1)
        extent_m = (columns.max(axis=1) - corner)[:2]
        cell_m = choose_cell(extent_m, _POINTS_PER_CELL / len(xyz))
        width, height = ((extent_m / cell_m).astype(np.int64) + 1).tolist()
        places = plain((xyz - corner) / cell_m)
        triangles = plain(triangles, np.int64)
        heights = np.tile([np.inf, -np.inf], (width * height, 1))
        # The first pass counts, and the second one fills each cell from its end.
        starts = np.zeros(width * height + 1, np.int64)
        _enter_triangles(places, triangles, width, starts, np.zeros(0, np.int64), heights)
        starts = -np.cumsum(starts)
        members = np.empty(starts[-1], np.int64)
        _enter_triangles(places, triangles, width, starts, members, heights)
        return cls(corner, cell_m, width, places, triangles, starts, members, heights)

    def pierce(self, starts_m: Floats, ways_m: Floats, is_ignored: Bools | None = None) -> Floats:
        """(r,) the share of its way (r, 3) at which each ray passes a triangle; NaN if it passes none.

        That of a plumb ray is its last one. Triangles with an ignored corner (m,) do not count.
        """
        is_ignored = np.zeros(len(self.places), np.bool_) if is_ignored is None else is_ignored
        shares = np.full(len(starts_m), np.nan)
        rays = np.hstack([starts_m - self.corner, ways_m]) / self.cell_m
        cells = self.starts, self.members, self.heights
        _follow_rays(self.places, self.triangles, is_ignored, cells, self.width, plain(rays), shares)
        return shares


@in_place
def _enter_triangles(places: Floats, triangles: Ints, width: int, starts: Ints, members: Ints, heights: Floats) -> None:
    """Lowers the start of each cell for each of its triangles. `members` may be empty."""
    for triangle in range(len(triangles)):
        ax, ay, az = _read(places, triangles[triangle, 0], 0)
        bx, by, bz = _read(places, triangles[triangle, 1], 0)
        cx, cy, cz = _read(places, triangles[triangle, 2], 0)
        for row in range(int(min(ay, by, cy)), int(max(ay, by, cy)) + 1):
            for cell in range(row * width + int(min(ax, bx, cx)), row * width + int(max(ax, bx, cx)) + 1):
                starts[cell] -= 1
                if len(members):
                    members[starts[cell]] = triangle
                    heights[cell, 0] = min(heights[cell, 0], az, bz, cz)
                    heights[cell, 1] = max(heights[cell, 1], az, bz, cz)


@in_place
def _follow_rays(
    places: Floats, triangles: Ints, is_ignored: Bools, cells: tuple[Ints, Ints, Floats], width: int, rays: Floats,
    shares: Floats,
) -> None:  # fmt: skip
    """Each ray (r, 6) ends in the first cell with a hit (Amanatides and Woo, Eurographics 1987)."""
    starts, members, heights = cells
    for ray in range(len(rays)):
        start = _read(rays, ray, 0)
        way = _read(rays, ray, 3)
        column = math.floor(start[0])
        row = math.floor(start[1])
        entry = 0.0
        found = 0.0
        while entry < 1.0 and found == 0.0:
            across = _reach_border(column, start[0], way[0])
            along = _reach_border(row, start[1], way[1])
            leaving = min(across, along, 1.0)
            cell = row * width + column
            low = start[2] + min(entry * way[2], leaving * way[2])
            high = start[2] + max(entry * way[2], leaving * way[2])
            is_in_grid = 0 <= column < width and 0 <= cell < len(heights)
            if is_in_grid and heights[cell, 0] <= high and low <= heights[cell, 1]:
                for member in range(starts[cell], starts[cell + 1]):
                    found = max(found, _meet(places, triangles[members[member]], is_ignored, start, way))
            entry = leaving
            if across < along:
                column += 1 if way[0] > 0.0 else -1
            else:
                row += 1 if way[1] > 0.0 else -1
        if found > 0.0:
            shares[ray] = found


@inlined
def _reach_border(cell: int, start: float, way: float) -> float:
    """The share of its way at which a ray leaves a cell along one axis."""
    return (cell + (way > 0.0) - start) / way if way != 0.0 else math.inf


@inlined
def _meet(places: Floats, corners: Ints, is_ignored: Bools, start: _Vector, way: _Vector) -> float:
    """The share of its way at which a ray passes a triangle, or 0 (Moeller and Trumbore, JGT 2 (1), 1997)."""
    if is_ignored[corners[0]] or is_ignored[corners[1]] or is_ignored[corners[2]]:
        return 0.0
    first = _read(places, corners[0], 0)
    one = _subtract(_read(places, corners[1], 0), first)
    other = _subtract(_read(places, corners[2], 0), first)
    offset = _subtract(start, first)
    scale = 1.0 / _measure_volume(way, other, one)
    of_one = scale * _measure_volume(way, other, offset)
    of_other = scale * _measure_volume(offset, one, way)
    share = scale * _measure_volume(offset, one, other)
    is_inside = of_one > 0.0 and of_other > 0.0 and of_one + of_other < 1.0
    return share if is_inside and share < 1.0 else 0.0


@inlined
def _read(values: Floats, row: int, first: int) -> _Vector:
    return values[row, first], values[row, first + 1], values[row, first + 2]


@inlined
def _subtract(a: _Vector, b: _Vector) -> _Vector:
    return a[0] - b[0], a[1] - b[1], a[2] - b[2]


@inlined
def _measure_volume(a: _Vector, b: _Vector, c: _Vector) -> float:
    """The triple product."""
    return (a[1] * b[2] - a[2] * b[1]) * c[0] + (a[2] * b[0] - a[0] * b[2]) * c[1] + (a[0] * b[1] - a[1] * b[0]) * c[2]
