"""The multifrontal Cholesky factorisation. Threads share the branches of its tree, and the tiles of large fronts."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np
from scipy.linalg.lapack import dpotrf
from scipy.sparse import csr_array

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.compiled import unlocked
from epitransfer.pipeline.core.workers.threads import ONE_THREAD, Step, Threads
from epitransfer.pipeline.refine.fronts import (
    LEAST_SHARED_WORK,
    FactorFile,
    Front,
    Phase,
    append_steps,
    find_fronts,
    solve_upper,
)
from epitransfer.pipeline.refine.selected_inverse import SelectedInverse

NOT_DETERMINED = "matches and log do not determine every pose (matrix singular or not finite)"
# Smallest share of an unknown's information that elimination must leave; less is rounding error.
_LEAST_PIVOT = 1e-14


class Factors:
    """Cholesky factors of the information, group by group."""

    def __init__(self, information: csr_array, ends: Sequence[int], threads: Threads = ONE_THREAD) -> None:
        """Factorises the information; raises LinAlgError if it is singular.

        Args:
            information: (n, n) upper half, in the order of elimination.
            ends: Limits of the groups.
            threads: Their number changes no result.
        """
        self._ends = ends
        self._fronts = find_fronts(information, ends)
        self._file = FactorFile()
        self._recent: dict[int, Floats] = {}
        self.threads = threads if sum(front.work for front in self._fronts) > LEAST_SHARED_WORK else ONE_THREAD
        elimination = _Elimination(information, self._fronts, self._file)
        steps: list[Step] = []
        last_steps: list[int] = []
        for number, front in enumerate(self._fronts):
            needs = [last_steps[child] for child in front.children]
            last_steps.append(append_steps(steps, front, elimination.list_phases(number), needs))
        self.threads.run(steps)

    def weaken_last(self, factor: float) -> None:
        """Divides the information about the last group by a factor."""
        last = self._fronts[-1]
        self._file.write(last, self._file.read(last) / np.sqrt(factor))

    def solve(self, right: Floats) -> Floats:
        """Information^-1 times `right` (n, ...)."""
        found = np.array(right.reshape(len(right), -1), np.float64, order="C")
        for front in self._fronts:
            _substitute_forward(self._file.read(front), found, front.own, front.later)
        for front in reversed(self._fronts):
            _substitute_back(self._file.read(front), found, front.own, front.later)
        return found.reshape(right.shape)

    def columns(self, own: Ints, wanted: Ints) -> tuple[Ints, Floats]:
        """Columns `own` (c,) of the inverse (r, c), and their rows (r,), which include `wanted`."""
        chain = self._chain(np.concatenate([own, wanted]))
        # The next call needs most of the same matrices.
        recent = self._recent
        factors = self._recent = {k: recent[k] if k in recent else self._file.read(self._fronts[k]) for k in chain}
        del recent
        groups = [self._fronts[k].own for k in chain]
        rows = np.concatenate([np.arange(0), *(np.arange(group.start, group.stop) for group in groups)])
        ends = np.cumsum([0, *(group.stop - group.start for group in groups)]).tolist()
        steps = [
            (k, slice(*ends[i : i + 2]), np.searchsorted(rows, self._fronts[k].later)) for i, k in enumerate(chain)
        ]
        found = np.zeros((len(rows), len(own)))
        found[np.searchsorted(rows, own), np.arange(len(own))] = 1.0
        from_own = set(self._chain(own))
        for k, here, later in steps:
            if k in from_own:
                _substitute_forward(factors[k], found, here, later)
        for k, here, later in reversed(steps):
            _substitute_back(factors[k], found, here, later)
        return rows, found

    def variances(self, rows: csr_array) -> Floats:
        """(r,) the diagonal of rows information^-1 rows^T, for rows (r, n) of costs that the information includes."""
        filled = np.flatnonzero(np.diff(rows.indptr))
        first = np.minimum.reduceat(rows.indices, rows.indptr[filled])
        inverse = SelectedInverse(self._fronts, self._file, rows, filled, self._find_groups(first))
        self.threads.run(inverse.list_steps(self._chain(first)))
        return inverse.variances

    def _find_groups(self, unknowns: Ints) -> Ints:
        return np.searchsorted(self._ends, unknowns, side="right") - 1

    def _chain(self, unknowns: Ints) -> list[int]:
        """The groups of some unknowns, and all groups that these lead to."""
        waiting = set(self._find_groups(unknowns).tolist())
        found: set[int] = set()
        while waiting:
            k = waiting.pop()
            found.add(k)
            parent = self._fronts[k].parent
            if parent is not None and parent not in found:
                waiting.add(parent)
        return sorted(found)


def _substitute_forward(factors: Floats, values: Floats, own: slice, later: Ints) -> None:
    solve_upper(factors[:, : len(factors)], values[own], is_transposed=True)
    passed_on = np.matmul(factors[:, len(factors) :].T, values[own])
    _subtract_rows(values, later, passed_on)


def _substitute_back(factors: Floats, values: Floats, own: slice, later: Ints) -> None:
    known = np.take(values, later, axis=0)
    values[own] -= np.matmul(factors[:, len(factors) :], known)
    solve_upper(factors[:, : len(factors)], values[own])


class _Elimination:
    """The dense matrices of the fronts while they are factorised. Only their upper halves are used."""

    def __init__(self, information: csr_array, fronts: Sequence[Front], file: FactorFile) -> None:
        self._row_ends = information.indptr.astype(np.int64)
        self._columns = np.asarray(information.indices, np.int32)
        self._values = np.asarray(information.data, np.float64)
        self._diagonal = information.diagonal()
        self._fronts = fronts
        self._file = file
        self._rows: dict[int, Floats] = {}  # (s, s + b) of each front's own unknowns
        self._updates: dict[int, Floats] = {}  # (b, b) what each front leaves for its parent

    def list_phases(self, number: int) -> list[Phase]:
        front = self._fronts[number]
        tiles = front.split(len(front.later))
        return [
            [partial(self._factorize_own, number)],
            [partial(self._solve_tile, number, tile) for tile in tiles],
            [partial(self._store, number), *(partial(self._update_tile, number, tile) for tile in tiles)],
            [partial(self._release, number)],
        ]

    def _factorize_own(self, number: int) -> None:
        front = self._fronts[number]
        rows = self._rows[number] = np.empty((front.size, front.width))
        self._updates[number] = np.zeros((len(front.later),) * 2)
        places = np.empty(len(self._diagonal), np.int32)
        places[front.list_unknowns()] = np.arange(front.width)
        _fill_rows(rows, self._row_ends[front.own.start :], self._columns, self._values, places)
        self._add_children(front, rows, 0, slice(0, front.size))
        upper, failed_column = dpotrf(rows[:, : front.size])
        if failed_column or not np.all(upper.diagonal() ** 2 > _LEAST_PIVOT * self._diagonal[front.own]):
            raise np.linalg.LinAlgError(NOT_DETERMINED)
        rows[:, : front.size] = upper

    def _solve_tile(self, number: int, tile: slice) -> None:
        rows = self._rows[number]
        solve_upper(rows[:, : len(rows)], rows[:, len(rows) :][:, tile], is_transposed=True)

    def _update_tile(self, number: int, tile: slice) -> None:
        front = self._fronts[number]
        update = self._updates[number]
        ahead = self._rows[number][:, front.size :]
        self._add_children(front, update, front.size, tile)
        update[tile, tile] -= ahead[:, tile].T @ ahead[:, tile]
        update[tile, tile.stop :] -= ahead[:, tile].T @ ahead[:, tile.stop :]

    def _add_children(self, front: Front, matrix: Floats, first_place: int, tile: slice) -> None:
        for child in front.children:
            places = self._fronts[child].places
            _add_upper_half(matrix, first_place, tile.start, tile.stop, places, self._updates[child])

    def _store(self, number: int) -> None:
        self._file.write(self._fronts[number], self._rows[number])

    def _release(self, number: int) -> None:
        del self._rows[number]
        for child in self._fronts[number].children:
            del self._updates[child]


@unlocked
def _fill_rows(rows: Floats, row_ends: Ints, columns: AnyArray, values: Floats, places: AnyArray) -> None:
    """Makes sparse rows dense; `places` has the dense column of each sparse one."""
    for row in range(len(rows)):
        for column in range(rows.shape[1]):
            rows[row, column] = 0.0
        for entry in range(row_ends[row], row_ends[row + 1]):
            rows[row, places[columns[entry]]] = values[entry]


@unlocked
def _add_upper_half(matrix: Floats, first_place: int, start: int, stop: int, places: Ints, block: Floats) -> None:
    """Adds a block (w, w) with the rising `places` (w,) to some rows of a matrix that begins at `first_place`."""
    for x in range(len(places)):
        if start <= places[x] - first_place < stop:
            row = matrix[places[x] - first_place]
            for y in range(x, len(places)):
                row[np.uint64(places[np.uint64(y)] - first_place)] += block[x, np.uint64(y)]


@unlocked
def _subtract_rows(values: Floats, rows: Ints, subtracted: Floats) -> None:
    for x in range(len(rows)):
        for column in range(values.shape[1]):
            values[rows[x], column] -= subtracted[x, column]
