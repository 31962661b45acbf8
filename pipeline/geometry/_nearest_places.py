"""Nearest neighbours in a plane by a grid of buckets, for a million queries among evenly spread places."""

from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import Floats, Ints, plain
from pipeline.geometry.compiled import in_place
from pipeline.geometry.groups import sort_by_group

UNDECIDED = -1
# A query searches at most so many cells to each side. Beyond them, a k-d tree is faster.
_MOST_REACH = 32
# Squared distances that differ by less than this share may change their order by rounding.
_TIE = 1e-9


def find_nearest_places(places: Floats, queries: Floats) -> Ints:
    """(n,) the row of the place (m, 2) that is nearest to each query (n, 2); `UNDECIDED` if it is far, or two are."""
    corner = places.min(axis=0)
    extent = places.max(axis=0) - corner
    # About one place in a cell, also if all lie on a line.
    cell = float(max(np.sqrt(extent.prod() / len(places)), extent.max() / len(places))) or 1.0
    in_cells = (places - corner) / cell
    column, row = in_cells.astype(np.int64).T
    width = int(column.max()) + 1
    height = int(row.max()) + 1
    order, starts = sort_by_group(row * width + column)
    starts = np.pad(starts, (0, width * height + 1 - len(starts)), "edge")
    found = np.full(len(queries), UNDECIDED, np.int64)
    _fill_nearest(plain(in_cells[order]), order, starts, width, height, plain((queries - corner) / cell), found)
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
            least *= 1.0 + _TIE
            if least < reach * reach:
                found[query] = numbers[nearest] if second > least else UNDECIDED
                break
            reach *= 2.0


def compile_kernels() -> None:
    """Compiles the loop, or reads it from disk."""
    find_nearest_places(np.eye(2), np.eye(2))
