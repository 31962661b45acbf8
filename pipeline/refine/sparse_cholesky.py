"""A sparse Cholesky solver for the normal equations of poses, lenses and common errors, with selected covariances.

The unknowns are eliminated in the groups of `nested_dissection`, so each step works with a small dense matrix.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product

import numpy as np
from scipy.sparse import csr_array, diags_array, vstack

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints, plain
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.workers.threads import ONE_THREAD, Step, Threads
from epitransfer.pipeline.refine.factors import NOT_DETERMINED, Factors


@dataclass(frozen=True, slots=True)
class ReducedCameraSystem:
    """A quadratic cost of pose errors: error^T information error / 2 + gradient . error."""

    information: Floats  # (6 k, 6 k) for k frames; larger if lens parameters follow
    gradient: Floats  # (6 k,)


# Numbers that wait to be added to the matrix (8 MiB), and columns of the inverse that are computed together.
_WAITING, _COLUMNS = 1_000_000, 300


@dataclass(frozen=True, slots=True)
class SummedCosts:
    """Some rows of the upper half of the normal equations, in the units of the unknowns."""

    rows: Ints  # (r,)
    counts: Ints  # (r,) of the entries in each
    columns: AnyArray  # (e,)
    values: Floats  # (e,)
    gradient: Floats  # (r,)


SumCosts = Callable[[Sequence[Sequence[int]], Sequence[ReducedCameraSystem]], SummedCosts]


@in_place
def _add_cost(upper: Floats, total_gradient: Floats, places: Ints, information: Floats, gradient: Floats) -> None:
    for x in range(len(places)):
        total_gradient[places[x]] += gradient[x]
        for y in range(len(places)):
            if places[x] <= places[y]:
                upper[places[x], places[y]] += information[x, y]


@dataclass(frozen=True, slots=True)
class _Unknowns:
    """Unknown vectors, one after the other in the order of their elimination."""

    keys: Ints  # (u,)
    rows: Ints  # Place of each vector in `keys`, by key
    ends: Ints  # (u + 1,) limits of the vectors' components
    scale: Floats  # (n,) of the components
    groups: Sequence[int]  # Limits of the groups' components

    @classmethod
    def of(cls, units: Mapping[int, Floats], order: Sequence[Ints]) -> _Unknowns:
        keys = np.concatenate(order)
        rows = np.zeros(keys.max() + 1, np.int64)
        rows[keys] = np.arange(len(keys))
        scales = [units[key] for key in keys.tolist()]
        ends = np.cumsum([0, *(len(scale) for scale in scales)])
        groups = ends[np.cumsum([0, *(len(group) for group in order)])].tolist()
        return cls(keys, rows, ends, np.concatenate(scales), groups)

    def components(self, rows: Ints) -> Ints:
        """(m, s) numbers of the components of vectors with the same size."""
        return self.ends[rows][:, None] + np.arange(self.ends[rows[0] + 1] - self.ends[rows[0]])

    def components_of_costs(self, keys: Ints) -> AnyArray:
        """(m, s) numbers of the components of m costs with keys (m, k); all keys in a column have the same size."""
        # Small integers halve the memory of the entries that wait.
        return np.concatenate([self.components(column) for column in self.rows[keys].T], axis=1, dtype=np.int32)

    def sum_costs(self, keys: Sequence[Sequence[int]], costs: Sequence[ReducedCameraSystem]) -> SummedCosts:
        """The sum of some costs, each with the keys of its unknowns. It is quick if they share most of these."""
        of_costs = [self._list_components(self.rows[list(some)]) for some in keys]
        components = np.unique(np.concatenate([np.arange(0), *of_costs]))
        information = np.zeros((len(components),) * 2)
        gradient = np.zeros(len(components))
        for own, cost in zip(of_costs, costs, strict=True):
            _add_cost(
                information, gradient, np.searchsorted(components, own), plain(cost.information), plain(cost.gradient)
            )
        scale = self.scale[components]
        row, column = np.nonzero(information)
        values = information[row, column] * scale[row] * scale[column]
        counts = np.bincount(row, minlength=len(components))
        return SummedCosts(components, counts, components.astype(np.int32)[column], values, gradient * scale)

    def _list_components(self, rows: Ints) -> Ints:
        """Of vectors with any sizes, one after the other."""
        sizes = self.ends[rows + 1] - self.ends[rows]
        return np.arange(sizes.sum()) + np.repeat(self.ends[rows + 1] - np.cumsum(sizes), sizes)

    def split(self, values: Floats) -> dict[int, Floats]:
        """Values (n, ...) by key."""
        return dict(zip(self.keys.tolist(), np.split(values, self.ends[1:-1]), strict=True))


class LinearSystem:
    """The normal equations of a sparse least squares problem; each unknown is a vector with a key."""

    def __init__(self, units: Mapping[int, Floats], order: Sequence[Ints], threads: Threads = ONE_THREAD) -> None:
        """Starts without any cost.

        Args:
            units: Scale of each unknown's components, by key. Matches determine rotations to a microradian and leave a
                flight free by metres; scaling by the prior sigmas keeps the digits.
            order: The keys in groups, from `elimination_order`.
            threads: For the factorisation and the covariances.
        """
        self._threads = threads
        self._unknowns = _Unknowns.of(units, order)
        size = len(self._unknowns.scale)
        self._gradient = np.zeros(size)
        self._information = csr_array((size, size))
        self._waiting: list[tuple[AnyArray, Floats]] = []
        self._n_waiting = 0

    def add_rows(self, keys: Ints | Sequence[Sequence[int]], blocks: Floats, right: Floats) -> None:
        """Adds m groups of whitened rows A x = right, with keys (m, k), A (m, r, s), right (m, r).

        All keys in a column have the same size.
        """
        turned = blocks.swapaxes(1, 2)
        self._add(np.asarray(keys), turned @ blocks, -np.einsum("mrs,mr->ms", blocks, right))

    def add_quadratics(self, keys: Sequence[Sequence[int]], costs: Sequence[ReducedCameraSystem]) -> None:
        """Adds quadratic costs, with the keys of the unknowns of each.

        Those with the same number of keys are added together; the sizes of their unknowns are the same, too.
        """
        for count in sorted({len(some) for some in keys}):
            chosen = [i for i, some in enumerate(keys) if len(some) == count]
            information = np.stack([costs[i].information for i in chosen])
            self._add(np.array([keys[i] for i in chosen]), information, np.stack([costs[i].gradient for i in chosen]))

    @property
    def sum_costs(self) -> SumCosts:
        """A function for workers, whose results `add_sums` takes."""
        return self._unknowns.sum_costs

    def add_sums(self, sums: Iterable[SummedCosts]) -> None:
        """Adds them a few at a time, which limits the memory."""
        waiting: list[SummedCosts] = []
        n_waiting = 0
        for some in sums:
            self._gradient[some.rows] += some.gradient
            waiting.append(some)
            n_waiting += len(some.values)
            if n_waiting > max(_WAITING, self._information.nnz // 4):
                self._add_rows_of(waiting)
                waiting = []
                n_waiting = 0
        if waiting:
            self._add_rows_of(waiting)

    def _add_rows_of(self, sums: Sequence[SummedCosts]) -> None:
        size = len(self._gradient)
        rows = np.concatenate([some.rows for some in sums], dtype=np.int32)
        ends = np.cumsum(np.concatenate([[0], *(some.counts for some in sums)]), dtype=np.int32)
        columns = np.concatenate([some.columns for some in sums])
        stacked = csr_array((np.concatenate([some.values for some in sums]), columns, ends), shape=(len(rows), size))
        # A sparse product adds the rows of the same unknown without sorting.
        of_row = csr_array((np.ones(len(rows)), (rows, np.arange(len(rows), dtype=np.int32))), shape=(size, len(rows)))
        added = of_row @ stacked
        self._information = csr_array(self._information + added) if self._information.nnz else added

    def add_system(self, other: LinearSystem, factor: float) -> None:
        """Adds the costs of a system with the same unknowns, times a factor."""
        other._add_waiting()
        given, units = other._information, self._unknowns.scale / other._unknowns.scale
        # Only the values are copied: ten thousand photos have a hundred megabytes of indices and values.
        scaled = csr_array((factor * given.data, given.indices, given.indptr), shape=given.shape)
        if np.any(units != 1.0):
            scaled.data *= units[given.indices]
            scaled.data *= np.repeat(units, np.diff(given.indptr))
        self._information = csr_array(self._information + scaled) if self._information.nnz else scaled
        self._gradient += factor * units * other._gradient

    def _add(self, keys: Ints, information: Floats, gradient: Floats) -> None:
        at = self._unknowns.components_of_costs(keys)
        scale = self._unknowns.scale[at]
        np.add.at(self._gradient, at, gradient * scale)
        self._waiting.append((at, information))
        self._n_waiting += information.size
        if self._n_waiting > _WAITING:
            self._add_waiting()

    def _add_waiting(self) -> None:
        if not self._waiting:
            return
        # The rows of all costs, one below the other. A sparse product adds those of the same unknown without sorting.
        scale, places = self._unknowns.scale, [at for at, _ in self._waiting]
        row = np.concatenate([at.ravel() for at in places])
        columns = np.concatenate([np.repeat(at, at.shape[1], axis=0).ravel() for at in places])
        ends = np.cumsum(np.concatenate([[0], *(np.full(at.size, at.shape[1]) for at in places)]), dtype=np.int32)
        values = np.concatenate([values.ravel() for _, values in self._waiting])
        of_row = csr_array((scale[row], (row, np.arange(len(row), dtype=np.int32))), shape=(len(scale), len(row)))
        added = of_row @ csr_array((values, columns, ends), shape=(len(row), len(scale)))
        # The matrix is symmetric, so its upper half is enough.
        added.data *= scale[added.indices] * (added.indices >= np.repeat(np.arange(len(scale)), np.diff(added.indptr)))
        self._information = csr_array(self._information + added)
        self._waiting.clear()
        self._n_waiting = 0

    def damp(self, share: float) -> None:
        """Increases the diagonal by a share of itself (Marquardt), which shortens the step."""
        self._add_waiting()
        if share:
            self._information = csr_array(self._information + diags_array(share * self._information.diagonal()))

    def predicted_gain(self, step: Mapping[int, Floats]) -> float:
        """By how much the step of `solve` lowers the cost, if the problem is linear."""
        values = np.concatenate([step[key] for key in self._unknowns.keys.tolist()]) / self._unknowns.scale
        return float(-0.5 * self._gradient @ values)

    def solve(self) -> dict[int, Floats]:
        """The values of all unknowns at the minimum."""
        return self._solve(self._factorize())

    def solve_with_covariances(self, surplus: float) -> tuple[dict[int, Floats], Covariances]:
        """The results of `solve` and `covariances` from one factorisation."""
        factors = self._factorize()
        values = self._solve(factors)
        factors.weaken_last(surplus)
        return values, Covariances(self._unknowns, factors)

    def _solve(self, factors: Factors) -> dict[int, Floats]:
        values = -factors.solve(self._gradient)
        # One more step removes the rounding errors of the first.
        upper = self._information
        product = upper @ values + upper.T @ values - upper.diagonal() * values
        values -= factors.solve(self._gradient + product)
        if not np.all(np.isfinite(values)):
            raise np.linalg.LinAlgError(NOT_DETERMINED)
        return self._unknowns.split(values * self._unknowns.scale)

    def covariances(self, surplus: float = 1.0) -> Covariances:
        """Covariances at the minimum.

        Those of the last group, which all photos share, are larger by the factor `surplus`. The rest, given that group,
        stays as it is.
        """
        factors = self._factorize()
        factors.weaken_last(surplus)
        return Covariances(self._unknowns, factors)

    def _factorize(self) -> Factors:
        self._add_waiting()
        return Factors(self._information, self._unknowns.groups, self._threads)


@dataclass(frozen=True, slots=True)
class Covariances:
    """Selected blocks of the inverse information."""

    unknowns: _Unknowns
    factors: Factors  # Of the information, in their units

    def block(self, key: int) -> Floats:
        """Covariance of an unknown."""
        (found,) = self.blocks(np.array([(key, key)]))
        return found[0]

    def with_key(self, key: int) -> dict[int, Floats]:
        """Covariances of one unknown with every unknown, by key."""
        (own,) = self.unknowns.components(self.unknowns.rows[[key]])
        right = np.zeros((len(self.unknowns.scale), len(own)))
        right[own, np.arange(len(own))] = self.unknowns.scale[own]
        found = self.factors.solve(right) * self.unknowns.scale[:, None]
        return {one: block.T for one, block in self.unknowns.split(found).items()}

    def multiply(self, *parts: tuple[Ints, Floats]) -> list[Floats]:
        """The product with k columns. Each part has keys (m,) and their rows (m, s, k), and gets the same rows."""
        scale = self.unknowns.scale[:, None]
        places = [self.unknowns.components(self.unknowns.rows[keys]) for keys, _ in parts]
        right = np.zeros((len(scale), parts[0][1].shape[2]))
        for place, (_, rows) in zip(places, parts, strict=True):
            right[place] = rows
        found = scale * self.factors.solve(scale * right)
        return [found[place] for place in places]

    def of_sums(self, sums: Sequence[Mapping[int, Floats]]) -> Floats:
        """Covariance (m, m) of m weighted sums of unknowns, each given as its weights by key."""
        right = np.zeros((len(self.unknowns.scale), len(sums)))
        for column, weights in enumerate(sums):
            for key, values in weights.items():
                right[self.unknowns.components(self.unknowns.rows[[key]])[0], column] = values
        right *= self.unknowns.scale[:, None]
        return right.T @ self.factors.solve(right)

    def of_rows(self, *costs: tuple[Ints, Floats]) -> list[Floats]:
        """Variances (m, r) of A x, for keys (m, k) and rows A (m, r, s) as they were added to the system.

        For whitened rows, this is the share of their noise that the unknowns take up; the rest is their redundancy.
        """
        scale, parts = self.unknowns.scale, []
        for keys, blocks in costs:
            at = self.unknowns.components_of_costs(keys)
            values, columns = blocks * scale[at][:, None], np.repeat(at, blocks.shape[1], axis=0)
            ends = np.arange(len(columns) + 1) * at.shape[1]
            parts.append(csr_array((values.ravel(), columns.ravel(), ends), shape=(len(columns), len(scale))))
        rows = csr_array(vstack(parts, format="csr"))
        rows.eliminate_zeros()
        found = np.split(self.factors.variances(rows), np.cumsum([part.shape[0] for part in parts])[:-1])
        return [some.reshape(blocks.shape[:2]) for some, (_, blocks) in zip(found, costs, strict=True)]

    def blocks(self, *groups: Ints) -> list[Floats]:
        """Covariances between pairs of unknowns.

        Each group (m, 2) has pairs of the same two sizes a and b, and gets an array (m, a, b).
        """
        sizes = np.diff(self.unknowns.ends)
        rows = [self.unknowns.rows[group] for group in groups]
        out = [np.empty((len(row), *(sizes[row[0]] if len(row) else (0, 0)))) for row in rows]
        pairs = np.concatenate(rows)
        group = np.repeat(np.arange(len(rows)), [len(row) for row in rows])
        place_in_group = np.concatenate([np.arange(len(row)) for row in rows])
        # Compute the columns of the unknown that is eliminated first: few others lie on the way from it.
        column = pairs.min(axis=1)
        order = np.argsort(column, kind="stable")
        batches = (order[some] for some in self._batches(column[order]))
        fill = partial(self._fill_blocks, out)
        self.factors.threads.run([Step([partial(fill, pairs[at], group[at], place_in_group[at])]) for at in batches])
        return out

    def _fill_blocks(self, out: Sequence[Floats], pairs: Ints, group: Ints, place_in_group: Ints) -> None:
        """Writes the covariances of some pairs (m, 2) of unknowns to their places in the arrays of their groups."""
        ends = self.unknowns.ends
        scale = self.unknowns.scale
        sizes = np.diff(ends)
        first = np.argmin(pairs, axis=1)
        own, which = np.unique(pairs.min(axis=1), return_inverse=True)
        own_components = np.concatenate([np.arange(*ends[i : i + 2]) for i in own])
        starts = np.cumsum([0, *sizes[own]])[which.reshape(-1)]
        others = np.unique(ends[pairs])
        # Without unknown lens parameters, the last unknown has no component.
        places, found = self.factors.columns(own_components, others[others < len(scale)])
        for k, turned in product(range(len(out)), (0, 1)):
            mine = (group == k) & (first == turned)
            if not mine.any():
                continue
            one = pairs[mine, turned]
            other = pairs[mine, 1 - turned]
            across = starts[mine][:, None] + np.arange(sizes[one[0]])
            down = np.searchsorted(places, ends[other])[:, None] + np.arange(sizes[other[0]])
            block = found[down[:, :, None], across[:, None, :]]
            block *= scale[self.unknowns.components(other)][:, :, None]
            block *= scale[self.unknowns.components(one)][:, None, :]
            out[k][place_in_group[mine]] = block if turned else block.swapaxes(1, 2)

    def _batches(self, column: Ints) -> Iterator[slice]:
        """Consecutive pairs (m,) whose unknowns in `column` have few components together."""
        new = np.concatenate([[True], column[1:] != column[:-1]])[: len(column)]
        size = np.cumsum(np.where(new, np.diff(self.unknowns.ends)[column], 0))
        edges = np.flatnonzero(new & (np.diff(size // _COLUMNS, prepend=0) > 0))
        for start, end in pairwise([0, *edges[edges > 0].tolist(), len(column)]):
            if end > start:
                yield slice(start, end)


def compile_kernels() -> None:
    """Compiles the loops for this machine, or reads them from disk."""
    factors = Factors(csr_array(np.array([[2.0, 1.0], [0.0, 2.0]])), [0, 1, 2])
    factors.solve(np.ones(2))
    _add_cost(np.zeros((1, 1)), np.zeros(1), np.zeros(1, np.int64), np.zeros((1, 1)), np.zeros(1))
    factors.variances(csr_array(np.eye(2)))
