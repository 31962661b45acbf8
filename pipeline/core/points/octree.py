"""Levels of detail of points: an octree in which each level adds points to those above it, as in COPC and Potree."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints

NodeKey = tuple[int, ...]
"""Depth, x, y, z."""

_DEEPEST = 14
# For the number of a cell along one axis; three such numbers fit into 64 bits.
_BITS = 21
_AXIS_MASK = (1 << _BITS) - 1


@dataclass(frozen=True, slots=True)
class Octree:
    """A cube, in the integer coordinates X, Y and Z of records.

    A node has `2 ** node_bits` cells along an edge. Each holds one point, and the others go to the next level.
    The tree is built in branches, the nodes of `branch_depth`. None may be smaller than a cell of the root.
    """

    corner: Floats  # (3,)
    edge: float
    branch_depth: int
    node_bits: int = 6  # at most 7
    leaf_points: int = 0  # within a branch, a node keeps all points that reach it if they are no more than this

    def nodes(self, records: AnyArray) -> Iterator[tuple[NodeKey, AnyArray]]:
        """Spreads the records of a branch over the nodes of all levels."""
        places = self._locate(records)
        rows = np.arange(len(records))
        for depth in range(_DEEPEST + 1):
            taken = np.full(len(rows), depth == _DEEPEST)
            taken[_find_firsts(_coarsen(places, depth + self.node_bits))] = True
            if self.leaf_points and depth >= self.branch_depth:
                for members in _group(_coarsen(places, depth)):
                    taken[members] |= len(members) <= self.leaf_points
            yield from _split(records, rows[taken], places[taken], depth)
            if taken.all():
                return
            rows = rows[~taken]
            places = places[~taken]

    def branches(self, records: AnyArray) -> Iterator[tuple[NodeKey, AnyArray]]:
        """The records in each branch."""
        return _split(records, np.arange(len(records)), self._locate(records), self.branch_depth)

    def _locate(self, records: AnyArray) -> Ints:
        """(n,) the finest cell of each record, with x in the highest bits and z in the lowest."""
        places = np.zeros(len(records), np.int64)
        for axis, low in zip("XYZ", self.corner, strict=True):
            share = (records[axis] - low) / self.edge
            places <<= _BITS
            places |= (share * (1 << _BITS)).astype(np.int64).clip(0, _AXIS_MASK)
        return places


def append_records(path: Path, records: AnyArray) -> None:
    """Collects the records of a branch or of a node on disk."""
    with path.open("ab") as stream:
        stream.write(records.tobytes())


def _coarsen(places: Ints, bits: int) -> Ints:
    """The same for cells of which `2 ** bits` lie along the cube."""
    kept = _AXIS_MASK ^ (_AXIS_MASK >> bits)
    return places & (kept << 2 * _BITS | kept << _BITS | kept)


def _find_firsts(cells: Ints) -> Ints:
    """The first row in each cell."""
    # Points come along a curve, so most share their cell with the one before them, and need no sorting.
    changes = np.flatnonzero(np.diff(cells, prepend=-1))
    return changes[np.unique(cells[changes], return_index=True)[1]]


def _group(cells: Ints) -> list[Ints]:
    """The rows in each cell."""
    order = np.argsort(cells, kind="stable")
    return np.split(order, np.flatnonzero(np.diff(cells[order])) + 1)


def _split(records: AnyArray, rows: Ints, places: Ints, depth: int) -> Iterator[tuple[NodeKey, AnyArray]]:
    """Some rows of the records by their nodes of one level; `places` are those of these rows."""
    for members in _group(_coarsen(places, depth)):
        place = int(places[members[0]])
        node = ((place >> axis * _BITS & _AXIS_MASK) >> (_BITS - depth) for axis in (2, 1, 0))
        yield (depth, *node), records.take(rows[members])
