"""The compiled loops of the gridding and of the search of gaps. Import it late: the compiler is slow to import."""

from __future__ import annotations

import math

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined

# Rows and columns from a cell to its neighbour in each direction.
_DOWN, _ACROSS = (-1, -1, 0, -1, 1, 1, 0, 1), (0, -1, 1, 1, 0, 1, -1, -1)


@in_place
def add_points(
    cell: Ints, sigma: Floats, columns: Floats, sign: int, reach: Floats, limit: Floats, count: Ints, sums: Floats
) -> None:
    """Adds the weights and weighted values of points to `sums`, unless `sign` times their height is below `limit`.

    Each point first raises the limit of its cell to `reach` below itself.
    """
    for i in range(len(cell)):
        count[cell[i]] += 1
        limit[cell[i]] = max(limit[cell[i]], sign * columns[0, i] - reach[i])
    for at in cell:
        # A cell may have points in several parts.
        if sign * sums[1, at] < limit[at] * sums[0, at]:
            for k in range(len(sums)):
                sums[k, at] = 0.0
    for i in range(len(cell)):
        if sign * columns[0, i] >= limit[cell[i]]:
            weight = 1.0 / (sigma[i] * sigma[i])
            sums[0, cell[i]] += weight
            for k in range(len(columns)):
                sums[k + 1, cell[i]] += weight * columns[k, i]


@in_place
def look_around(height: Singles, gap: Bools, last: Ints, sides: Singles, cells: Singles) -> None:
    """The first height (n, 8) in eight directions from the cells of a gap, and its distance; infinite without one.

    `last` (8, rows + columns), all -1, keeps the row of the last height along each line; along a row, its column.
    """
    rows, columns = height.shape
    number = 0
    for r in range(rows):
        for c in range(columns):
            lines = c, c - r + rows, r + c, r
            if gap[r, c]:
                _look_back(height, r, c, (0, 1, 3, 6), lines, last, sides[number], cells[number])
                number += 1
            elif math.isfinite(height[r, c]):
                last[0, c], last[1, lines[1]], last[3, r + c], last[6, r] = r, r, r, c
    for r in range(rows - 1, -1, -1):
        for c in range(columns - 1, -1, -1):
            lines = c, c - r + rows, r + c, r
            if gap[r, c]:
                number -= 1
                _look_back(height, r, c, (4, 5, 7, 2), lines, last, sides[number], cells[number])
            elif math.isfinite(height[r, c]):
                last[4, c], last[5, lines[1]], last[7, r + c], last[2, r] = r, r, r, c


@inlined
def _look_back(
    height: Singles,
    r: int,
    c: int,
    rays: tuple[int, ...],
    lines: tuple[int, ...],
    last: Ints,
    sides: Singles,
    cells: Singles,
) -> None:
    for k in range(4):
        ray, found = rays[k], last[rays[k], lines[k]]
        steps = abs(found - (r if _DOWN[ray] else c))
        sides[ray] = height[r + steps * _DOWN[ray], c + steps * _ACROSS[ray]] if found >= 0 else np.inf
        cells[ray] = steps * (math.sqrt(2.0) if ray % 2 else 1.0) if found >= 0 else np.inf


@in_place
def interpolate_sides(
    sides: Singles,
    cells: Singles,
    step: float,
    slope: float,
    is_hidden: bool,
    found: Singles,
) -> None:
    """The mean (2, n) of those sides (n, 8) that belong to one surface, and the scatter of all sides about it.

    They do if they differ by less than `step`, and `slope` for each cell between them. A hidden place with only one low
    side stays NaN: it lies in a lane or on a roof, as its neighbours will show.
    """
    for i in range(len(sides)):
        chosen = _choose_side(sides[i], is_hidden)
        level, way = sides[i, chosen], cells[i, chosen]
        joined = total = first = second = weights = 0.0
        is_undecided = False
        for ray in range(8):
            if sides[i, ray] < np.inf:
                # Weights of one over the distance keep a plane plane.
                off, weight = float(sides[i, ray] - level), 1.0 / cells[i, ray]
                joins = abs(off) < step + slope * (cells[i, ray] + way)
                joined, total = joined + joins * weight, total + joins * weight * off
                weights, first, second = weights + weight, first + weight * off, second + weight * off * off
                is_undecided |= is_hidden and off < 0.0 and not joins
        mean = total / joined if joined else 0.0
        found[0, i] = level + mean if joined and not is_undecided else np.nan
        found[1, i] = math.sqrt(max((second - 2.0 * mean * first) / weights + mean * mean, 0.0)) if joined else 0.0


@inlined
def _choose_side(sides: Singles, is_hidden: bool) -> int:
    """The middle one. If hidden, the second lowest: the lowest may be a wrong match, or lie beyond a roof's notch."""
    count = chosen = 0
    for ray in range(8):
        count += sides[ray] < np.inf
    rank = min(count // 2, 1) if is_hidden else count // 2
    for ray in range(8):
        lower = 0
        for other in range(8):
            lower += (sides[other] < sides[ray]) | ((sides[other] == sides[ray]) & (other < ray))
        chosen = ray if lower == rank else chosen
    return chosen


@in_place
def find_lowest_rays(sights: Singles, x: Singles, y: Singles, step: float, slopes: Singles, drops: Singles) -> None:
    """How far the lowest of some rays (3, n) has dropped at each x (columns,) and y (rows,) from their start.

    Along each spoke, it is the steepest of those that end farther out. `slopes` (rings, spokes) starts infinite.
    """
    rings, spokes = slopes.shape
    for i in range(sights.shape[1]):
        ring, spoke, radius = _locate(sights[0, i], sights[1, i], step, slopes)
        slopes[ring, spoke] = min(slopes[ring, spoke], sights[2, i] / radius)
    for ring in range(rings - 2, -1, -1):
        for spoke in range(spokes):
            slopes[ring, spoke] = min(slopes[ring, spoke], slopes[ring + 1, spoke])
    for r in range(len(y)):
        for c in range(len(x)):
            ring, spoke, radius = _locate(x[c], y[r], step, slopes)
            drops[r, c] = slopes[ring, spoke] * radius


@inlined
def _locate(x: float, y: float, step: float, slopes: AnyArray) -> tuple[int, int, float]:
    """Ring, spoke and radius. Spokes are even along the edges of a diamond, which spares the arc tangent."""
    rings, spokes = slopes.shape
    radius, turn = max(math.sqrt(x * x + y * y), 0.5 * step), 0.25 - 0.25 * x / max(abs(x) + abs(y), 1e-9)
    return min(int(radius / step), rings - 1), min(int((turn if y >= 0.0 else 1.0 - turn) * spokes), spokes - 1), radius
