"""Variances from the inverse of a factorised matrix, on the unknowns of each front alone (Takahashi, 1973).

The inverse of a front follows from that of its parent, so this takes about as long as two factorisations.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np
from scipy.sparse import csr_array

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.compiled import unlocked
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.workers.threads import Step
from epitransfer.pipeline.refine.fronts import FactorFile, Front, Phase, append_steps, solve_upper


class SelectedInverse:
    """The variances of sparse rows whose unknowns lie together in a front."""

    def __init__(self, fronts: Sequence[Front], file: FactorFile, rows: csr_array, filled: Ints, homes: Ints) -> None:
        """`filled` (f,) are the rows with entries, and `homes` (f,) the fronts of their first unknowns."""
        self.variances = np.zeros(rows.shape[0])
        self._fronts = fronts
        self._file = file
        self._sparse = rows.indptr.astype(np.int64), np.asarray(rows.indices, np.int32), np.asarray(rows.data)
        self._n_unknowns = rows.shape[1]
        self._rows_of = {front: filled[some] for front, some in rows_by_group(homes).items()}
        self._factors: dict[int, Floats] = {}  # (s, s + b) of each front
        self._own_inverses: dict[int, Floats] = {}  # (s, s) of its Cholesky factor
        self._inverses: dict[int, Floats] = {}  # (s + b, s + b)

    def list_steps(self, needed: Sequence[int]) -> list[Step]:
        """The steps that fill `variances`; `needed` are the fronts of the rows with their ancestors, in order."""
        steps: list[Step] = []
        last_steps: dict[int | None, list[int]] = {None: []}
        is_needed = frozenset(needed)
        for number in reversed(needed):
            front = self._fronts[number]
            phases = self._list_phases(number, [child for child in front.children if child in is_needed])
            last_steps[number] = [append_steps(steps, front, phases, last_steps[front.parent])]
        return steps

    def _list_phases(self, number: int, children: Sequence[int]) -> list[Phase]:
        front = self._fronts[number]
        own_tiles = front.split(front.size)
        later_tiles = front.split(len(front.later))
        passing_on = [
            partial(self._pass_on, number, child, tile)
            for child in children
            for tile in front.split(len(self._fronts[child].later))
        ]
        return [
            [partial(self._load, number, children)],
            [
                *(partial(self._invert_factor, number, tile) for tile in own_tiles),
                *(partial(self._regress, number, tile) for tile in later_tiles),
            ],
            [partial(self._fill_across, number, tile) for tile in later_tiles],
            [partial(self._fill_own, number, tile) for tile in own_tiles],
            [partial(self._measure_rows, number), *passing_on],
            [partial(self._release, number)],
        ]

    def _load(self, number: int, children: Sequence[int]) -> None:
        front = self._fronts[number]
        self._factors[number] = self._file.read(front)
        self._own_inverses[number] = np.eye(front.size)
        for other in [number, *children] if front.parent is None else children:
            self._inverses[other] = np.empty((self._fronts[other].width,) * 2)

    def _invert_factor(self, number: int, tile: slice) -> None:
        above = slice(0, tile.stop)
        solve_upper(self._factors[number][above, above], self._own_inverses[number][above, tile])

    def _regress(self, number: int, tile: slice) -> None:
        """Replaces the factors of later unknowns by how the own ones follow these, with the opposite sign."""
        factors = self._factors[number]
        solve_upper(factors[:, : len(factors)], factors[:, len(factors) :][:, tile])

    def _fill_across(self, number: int, tile: slice) -> None:
        size = self._fronts[number].size
        inverse = self._inverses[number]
        across = inverse[:size, size:][:, tile]
        across[...] = -(self._factors[number][:, size:] @ inverse[size:, size:][:, tile])
        np.copyto(inverse[size:, :size][tile], across.T)

    def _fill_own(self, number: int, tile: slice) -> None:
        size = self._fronts[number].size
        inverse = self._inverses[number]
        filled_columns = self._own_inverses[number][:, tile.start :]
        inverse[tile, :size] = filled_columns[tile] @ filled_columns.T
        inverse[tile, :size] -= inverse[tile, size:] @ self._factors[number][:, size:].T

    def _pass_on(self, number: int, child: int, tile: slice) -> None:
        places = self._fronts[child].places
        _copy_last_rows(self._inverses[child], tile.start, tile.stop, places, self._inverses[number])

    def _measure_rows(self, number: int) -> None:
        if number in self._rows_of:
            front = self._fronts[number]
            places = np.full(self._n_unknowns, -1, np.int32)
            places[front.list_unknowns()] = np.arange(front.width)
            rows = self._rows_of[number]
            _add_variances(self.variances, rows, *self._sparse, places, self._inverses[number])

    def _release(self, number: int) -> None:
        del self._factors[number], self._own_inverses[number], self._inverses[number]


@unlocked
def _copy_last_rows(inverse: Floats, start: int, stop: int, places: Ints, of_parent: Floats) -> None:
    """Fills some rows of the last block (b, b) of a front's inverse from their `places` (b,) in its parent's."""
    size = len(inverse) - len(places)
    for x in range(start, stop):
        row = of_parent[places[x]]
        for y in range(len(places)):
            inverse[size + x, np.uint64(size + y)] = row[np.uint64(places[y])]


@unlocked
def _add_variances(
    variances: Floats, rows: Ints, row_ends: Ints, columns: AnyArray, values: Floats, places: AnyArray, inverse: Floats
) -> None:
    """Unknowns outside the front have the place -1, and do not count."""
    for row in rows:
        for one in range(row_ends[row], row_ends[row + 1]):
            for other in range(row_ends[row], row_ends[row + 1]):
                x = places[columns[one]]
                y = places[columns[other]]
                if x >= 0 and y >= 0:
                    variances[row] += values[one] * values[other] * inverse[x, y]
