"""The tree of a multifrontal factorisation, the file of its factors, and the division of its work into steps."""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import chain, pairwise
from tempfile import TemporaryFile
from threading import Lock

import numpy as np
from scipy.linalg.blas import dtrsm
from scipy.sparse import csr_array

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.workers.threads import Step

# So many multiplications take a few milliseconds, and so repay a step in another thread.
LEAST_SHARED_WORK = 10**8
# Rows or columns of a tile. Narrower ones slow BLAS down.
_TILE = 160

Phase = Sequence[Callable[[], object]]
"""Calls that may run at the same time."""


@dataclass(slots=True)
class Front:
    """A group of s unknowns, and the b later ones that it is connected to after the elimination of the earlier ones."""

    own: slice
    later: Ints  # (b,)
    children: Sequence[int]  # The fronts whose first later unknown is in this group
    first_byte: int  # Of its factors in the file
    parent: int | None = None
    places: Ints = field(default_factory=lambda: np.zeros(0, np.int64))  # (b,) of `later` in the parent's unknowns

    @property
    def size(self) -> int:
        """The number of its own unknowns."""
        return int(self.own.stop - self.own.start)

    @property
    def width(self) -> int:
        """The number of all its unknowns."""
        return self.size + len(self.later)

    @property
    def work(self) -> int:
        """About the number of multiplications that eliminate its unknowns."""
        return self.size * self.width**2

    def list_unknowns(self) -> Ints:
        """(s + b,) in rising order."""
        return np.concatenate([np.arange(self.own.start, self.own.stop), self.later])

    def split(self, count: int) -> list[slice]:
        """Tiles of so many rows or columns. They depend only on the data, and so do the last digits of the results."""
        n_tiles = max(1, count // _TILE) if self.work > LEAST_SHARED_WORK else 1
        return [slice(count * tile // n_tiles, count * (tile + 1) // n_tiles) for tile in range(n_tiles)]


def find_fronts(information: csr_array, ends: Sequence[int]) -> list[Front]:
    """The symbolic factorisation of an upper half (n, n), whose groups have these limits."""
    fronts: list[Front] = []
    children: list[list[int]] = [[] for _ in ends]
    is_connected = np.zeros(ends[-1], np.bool_)
    first_byte = 0
    for number, (start, end) in enumerate(pairwise(ends)):
        is_connected[information.indices[information.indptr[start] : information.indptr[end]]] = True
        for child in children[number]:
            is_connected[fronts[child].later] = True
        later = end + np.flatnonzero(is_connected[end:])
        is_connected[later] = False
        front = Front(slice(start, end), later, children[number], first_byte)
        unknowns = front.list_unknowns()
        for child in front.children:
            fronts[child].places = np.searchsorted(unknowns, fronts[child].later)
        if len(later):
            front.parent = int(np.searchsorted(ends, later[0], side="right")) - 1
            children[front.parent].append(number)
        fronts.append(front)
        first_byte += front.size * front.width * np.dtype(np.float64).itemsize
    return fronts


def append_steps(steps: list[Step], front: Front, phases: Sequence[Phase], needs: Sequence[int]) -> int:
    """Adds the phases of a front, each after the one before; returns the number of the step that ends the last."""
    if front.work <= LEAST_SHARED_WORK:
        steps.append(Step(list(chain.from_iterable(phases)), needs))
        return len(steps) - 1
    for phase in phases:
        first = len(steps)
        steps += [Step([call], needs) for call in phase]
        needs = range(first, len(steps))
    return len(steps) - 1


class FactorFile:
    """Holds the factors of all fronts: those of ten thousand photos would need half a gigabyte of memory."""

    def __init__(self) -> None:
        self._file = TemporaryFile()  # noqa: SIM115 - closed with the object
        weakref.finalize(self, self._file.close)
        self._seeking = Lock()

    def write(self, front: Front, rows: Floats) -> None:
        """`rows` (s, s + b) has the upper Cholesky factor U, then U^-T times the information to the later unknowns."""
        with self._seeking:
            self._file.seek(front.first_byte)
            self._file.write(rows.data)
            self._file.flush()

    def read(self, front: Front) -> Floats:
        """What `write` got."""
        rows = np.empty((front.size, front.width))
        if not rows.size:
            return rows
        if hasattr(os, "preadv"):
            os.preadv(self._file.fileno(), [rows.data], front.first_byte)
            return rows
        with self._seeking:
            self._file.seek(front.first_byte)
            self._file.readinto(rows.data)
        return rows


def solve_upper(upper: Floats, right: Floats, *, is_transposed: bool = False) -> None:
    """Replaces `right` (s, c) by U^-1 right, or by U^-T right."""
    if right.size:
        # Transposed, both have the order of Fortran. `solve_triangular` takes twice as long to rearrange them.
        right[...] = dtrsm(1.0, upper.T, right.T, side=1, lower=1, trans_a=is_transposed).T
