"""Nearest neighbours by a grid of buckets in the plan. Among evenly spread places, that beats a k-d tree."""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, plain
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.groups import sort_by_group

UNDECIDED = -1
# A query searches at most so many cells to each side. Beyond them, a k-d tree is faster.
_MOST_REACH = 32
TIE = 1e-9
"""Distances that differ by less than this share may change their order by rounding."""


class Buckets(NamedTuple):
    """Places in the order of their cells, row by row."""

    points: Floats  # (m, 3) the heights are zero in the plan
    corner: Floats  # (2,) of the grid
    cell: float  # side of a cell
    rows: Ints  # (m,) as given
    starts: Ints  # (width * height + 1,) the first place of each cell
    width: int
    height: int

    @classmethod
    def sort(cls, places: Floats, per_cell: float) -> Buckets:
        """With about so many places (m, 2 or 3) in a cell."""
        columns = plain(places.T[:2])
        corner = columns.min(axis=1)
        cell = choose_cell(columns.max(axis=1) - corner, per_cell / len(places))
        column, row = ((columns - corner[:, None]) / cell).astype(np.int64)
        width = int(column.max()) + 1
        height = int(row.max()) + 1
        rows, filled = sort_by_group(row * width + column)
        starts = np.full(width * height + 1, len(places))
        starts[: len(filled)] = filled
        return cls(_with_heights(places.take(rows, 0)), corner, cell, rows, starts, width, height)

    def query(self, queries: Floats, count: int, most_tried: float = math.inf) -> tuple[Floats, Ints]:
        """As `find_neighbours`. The distances of a query that has tried too many places are infinite."""
        squares = np.empty((len(queries), count))
        nearest = np.zeros((len(queries), count), np.int64)
        # The first circle holds about one and a half times as many places as are wanted.
        reach = math.sqrt(0.5 * count * self.width * self.height / len(self.rows))
        # Distances keep the caller's unit. So whole pixels have exact ties, which every machine breaks alike.
        layout = *self.corner.tolist(), self.cell, reach, float(most_tried)
        wanted = _with_heights(queries)
        _fill_neighbours(self.points, self.starts, self.width, self.height, layout, wanted, squares, nearest)
        return np.sqrt(squares), self.rows[nearest]


def choose_cell(extent: Floats, share: float) -> float:
    """The side of cells that each hold this share of the places in a box (2,), also if all lie on a line."""
    return float(max(math.sqrt(extent.prod() * share), extent.max() * share)) or 1.0


def _with_heights(places: Floats) -> Floats:
    points = np.zeros((len(places), 3))
    points[:, : places.shape[1]] = places
    return points


def find_neighbours(places: Floats, queries: Floats, count: int) -> tuple[Floats, Ints]:
    """Distances and rows (n, count) of the places (m, 2) next to queries (n, 2), the nearest first.

    All must be finite, and `count` at most m.
    """
    return Buckets.sort(places, 0.5 * count).query(queries, count)


@in_place
def _fill_neighbours(
    places: Floats, starts: Ints, width: int, height: int, layout: tuple[float, ...], queries: Floats, squares: Floats,
    nearest: Ints,
) -> None:  # fmt: skip
    """Seeks within a circle, which grows until it holds enough places."""
    west, south, cell, first_reach, most_tried = layout
    last = squares.shape[1] - 1
    for query in range(len(queries)):
        u, v, w = queries[query, 0], queries[query, 1], queries[query, 2]
        x, y = (u - west) / cell, (v - south) / cell
        reach = first_reach
        found = tried = 0
        while found <= last and reach < math.inf and tried <= most_tried:
            left = min(max(int(x - reach), 0), width)
            right = min(max(int(x + reach) + 1, 0), width)
            limit = reach * reach * cell * cell
            found = 0
            for row in range(max(int(y - reach), 0), min(int(y + reach) + 1, height)):
                first = starts[row * width + left]
                end = starts[row * width + right]
                tried += 1 + end - first
                for place in range(first, end if tried <= most_tried else first):
                    across = places[place, 0] - u
                    down = places[place, 1] - v
                    up = places[place, 2] - w
                    square = across * across + down * down + up * up
                    if square < limit:
                        rank = min(found, last)
                        while rank > 0 and squares[query, rank - 1] > square:
                            squares[query, rank] = squares[query, rank - 1]
                            nearest[query, rank] = nearest[query, rank - 1]
                            rank -= 1
                        squares[query, rank] = square
                        nearest[query, rank] = place
                        found += 1
                        if found > last:
                            limit = squares[query, last]
            reach *= 1.6
        for rank in range(last + 1 if tried > most_tried else 0):
            squares[query, rank] = math.inf


def find_nearest_places(places: Floats, queries: Floats) -> Ints:
    """(n,) the row of the place (m, 2) that is nearest to each query (n, 2); `UNDECIDED` if it is far, or two are."""
    grid = Buckets.sort(places, 1.0)
    found = np.full(len(queries), UNDECIDED, np.int64)
    ordered, wanted = (plain((some - grid.corner) / grid.cell) for some in (grid.points[:, :2], queries))
    _fill_nearest(ordered, grid.rows, grid.starts, grid.width, grid.height, wanted, found)
    return found


@in_place
def _fill_nearest(
    places: Floats, numbers: Ints, starts: Ints, width: int, height: int, queries: Floats, found: Ints
) -> None:
    """Lengths are in cells, and the places are sorted by their cells, row by row."""
    for query in range(len(queries)):
        x, y = queries[query, 0], queries[query, 1]
        reach = 1.0
        while reach <= _MOST_REACH:
            left = min(max(int(x - reach), 0), width)
            right = min(max(int(x + reach) + 1, 0), width)
            least = second = np.inf
            nearest = 0
            for row in range(max(int(y - reach), 0), min(int(y + reach) + 1, height)):
                for place in range(starts[row * width + left], starts[row * width + right]):
                    squared = (places[place, 0] - x) ** 2 + (places[place, 1] - y) ** 2
                    nearest = place if squared < least else nearest
                    second = min(second, max(squared, least))
                    least = min(least, squared)
            least *= 1.0 + TIE
            if least < reach * reach:
                found[query] = numbers[nearest] if second > least else UNDECIDED
                break
            reach *= 2.0


def compile_neighbours() -> None:
    """Compiles the loop of `find_neighbours`, or reads it from disk."""
    find_neighbours(np.eye(2), np.eye(2), 1)


def compile_kernels() -> None:
    """Compiles the loop of `find_nearest_places`, or reads it from disk."""
    find_nearest_places(np.eye(2), np.eye(2))
