"""A sparse Cholesky solver for the normal equations of poses, lenses and common errors, with selected covariances.

The unknowns are eliminated in the groups of `nested_dissection`, so each step works with a small dense matrix.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise, product
from tempfile import TemporaryFile

import numpy as np
from scipy.linalg.blas import dsyrk, dtrsm
from scipy.sparse import csr_array, diags_array, vstack

from pipeline.geometry.arrays import AnyArray, Floats, Ints
from pipeline.geometry.compiled import in_place
from pipeline.geometry.groups import rows_by_group


@dataclass(frozen=True, slots=True)
class ReducedCameraSystem:
    """A quadratic cost of pose errors: error^T information error / 2 + gradient . error."""

    information: Floats  # (6 k, 6 k) for k frames; larger if lens parameters follow
    gradient: Floats  # (6 k,)


# Smallest share of an unknown's information that elimination must leave; less is rounding error.
_LEAST_PIVOT = 1e-14
_NOT_DETERMINED = "matches and log do not determine every pose (matrix singular or not finite)"
# Numbers that wait to be added to the matrix (8 MiB), and columns of the inverse that are computed together.
_WAITING, _COLUMNS = 1_000_000, 300


def _solve_lower(root: Floats, right: Floats, trans: int = 0) -> Floats:
    """Solves with a lower triangular matrix, or with its transpose. Values are checked once, not at every call."""
    if not right.size:
        return right
    return dtrsm(1.0, root.T, right.reshape(len(root), -1).T, side=1, trans_a=trans).T.reshape(right.shape)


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

    def split(self, values: Floats) -> dict[int, Floats]:
        """Values (n, ...) by key."""
        return dict(zip(self.keys.tolist(), np.split(values, self.ends[1:-1]), strict=True))


class LinearSystem:
    """The normal equations of a sparse least squares problem; each unknown is a vector with a key."""

    def __init__(self, units: Mapping[int, Floats], order: Sequence[Ints]) -> None:
        """Starts without any cost.

        Args:
            units: Scale of each unknown's components, by key. Matches determine rotations to a microradian and leave a
                flight free by metres; scaling by the prior sigmas keeps the digits.
            order: The keys in groups, from `elimination_order`.
        """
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
            raise np.linalg.LinAlgError(_NOT_DETERMINED)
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
        return Factors(self._information, self._unknowns.groups)


@dataclass(frozen=True, slots=True)
class _Front:
    """A group of unknowns, and the later ones that it is connected to after the elimination of the earlier ones."""

    own: slice
    later: Ints  # (b,)
    following: int | None  # The group of the first later one


class Factors:
    """Cholesky factors of the information, group by group.

    They are in a temporary file: those of ten thousand photos would need half a gigabyte of memory.
    """

    def __init__(self, information: csr_array, ends: Sequence[int]) -> None:
        """Factorises the information; raises LinAlgError if it is singular.

        Args:
            information: (n, n) upper half, in the order of elimination.
            ends: Limits of the groups.
        """
        self._ends = ends
        self._fronts: list[_Front] = []
        self._file, self._starts = TemporaryFile(), [0]  # noqa: SIM115 - closed with the object
        weakref.finalize(self, self._file.close)
        self._recent: dict[int, tuple[Floats, Floats]] = {}
        whole, place = information.diagonal(), np.zeros(ends[-1], np.int64)
        # What earlier groups leave for each group: unknowns and information.
        left: list[list[tuple[Ints, Floats]]] = [[] for _ in ends]
        for k, (start, end) in enumerate(pairwise(ends)):
            limits, size = information.indptr[start : end + 1], end - start
            column, values = (some[limits[0] : limits[-1]] for some in (information.indices, information.data))
            connected = np.zeros(len(whole), np.bool_)
            connected[np.concatenate([np.arange(start, end), column, *(at for at, _ in left[k])])] = True
            unknowns = np.flatnonzero(connected)
            place[unknowns] = np.arange(len(unknowns))
            # The upper half of a symmetric matrix: the rows of the group, and the square of the later ones.
            later = unknowns[size:]
            top, rest = np.zeros((size, len(unknowns))), np.zeros((len(later), len(later)))
            top[np.repeat(np.arange(size), np.diff(limits)), place[column]] = values
            for at, block in left[k]:
                _add_upper_half(top, rest, place[at], block)
            left[k].clear()
            root = _cholesky(top[:, :size].T, whole[start:end])
            ahead = _solve_lower(root, top[:, size:])
            following = int(np.searchsorted(ends, later[0], side="right")) - 1 if len(later) else None
            self._append(_Front(slice(start, end), later, following), root, ahead)
            if following is not None:
                left[following].append((later, dsyrk(-1.0, ahead.T, 1.0, rest.T, lower=1, overwrite_c=1).T))

    def _append(self, front: _Front, root: Floats, ahead: Floats) -> None:
        self._fronts.append(front)
        self._file.write(np.ascontiguousarray(root).data)
        self._file.write(np.ascontiguousarray(ahead).data)
        self._starts.append(self._file.tell())

    def weaken_last(self, factor: float) -> None:
        """Divides the information about the last group by a factor."""
        root, _ = self._read(len(self._fronts) - 1)
        self._file.seek(self._starts[-2])
        self._file.write((root / np.sqrt(factor)).data)

    def _read(self, k: int) -> tuple[Floats, Floats]:
        """Matrices of a group of s unknowns that b later ones are connected to.

        L (s, s), the Cholesky factor of its information; (s, b) L^-1 times the information between both.
        """
        size, later = self._ends[k + 1] - self._ends[k], len(self._fronts[k].later)
        both = np.empty(size * (size + later))
        self._file.seek(self._starts[k])
        self._file.readinto(both.data)
        return both[: size * size].reshape(size, size), both[size * size :].reshape(size, later)

    def solve(self, right: Floats) -> Floats:
        """Information^-1 times `right` (n, ...)."""
        found = right.copy()
        for k, front in enumerate(self._fronts):
            root, ahead = self._read(k)
            found[front.own] = _solve_lower(root, found[front.own])
            found[front.later] -= ahead.T @ found[front.own]
        for k, front in reversed([*enumerate(self._fronts)]):
            root, ahead = self._read(k)
            found[front.own] = _solve_lower(root, found[front.own] - ahead @ found[front.later], trans=1)
        return found

    def columns(self, own: Ints, wanted: Ints) -> tuple[Ints, Floats]:
        """Columns `own` (c,) of the inverse (r, c), and their rows (r,), which include `wanted`."""
        chain = self._chain(np.concatenate([own, wanted]))
        # The next call needs most of the same matrices.
        self._recent = {k: self._recent.get(k) or self._read(k) for k in chain}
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
                root, ahead = self._recent[k]
                found[here] = _solve_lower(root, found[here])
                found[later] -= ahead.T @ found[here]
        for k, here, later in reversed(steps):
            root, ahead = self._recent[k]
            found[here] = _solve_lower(root, found[here] - ahead @ found[later], trans=1)
        return rows, found

    def variances(self, rows: csr_array) -> Floats:
        """(r,) the diagonal of rows information^-1 rows^T, for rows (r, n) of costs that the information includes.

        Their unknowns lie together in a front. The inverse of each front follows from that of the next one (Takahashi,
        1973), so this takes about as long as two factorisations.
        """
        found, filled = np.zeros(rows.shape[0]), np.flatnonzero(np.diff(rows.indptr))
        first = np.minimum.reduceat(rows.indices, rows.indptr[filled])
        by_group = rows_by_group(np.searchsorted(self._ends, first, side="right") - 1)
        chain = self._chain(first)
        of_later = {k: np.zeros((0, 0)) for k in chain if self._fronts[k].following is None}
        before: dict[int | None, list[int]] = {}
        for k in chain:
            before.setdefault(self._fronts[k].following, []).append(k)
        for k in reversed(chain):
            front, inverse = self._fronts[k], _invert_front(*self._read(k), of_later.pop(k))
            unknowns = np.concatenate([np.arange(front.own.start, front.own.stop), front.later])
            for earlier in before.get(k, ()):
                at = np.searchsorted(unknowns, self._fronts[earlier].later)
                of_later[earlier] = inverse[at[:, None], at]
            if k in by_group:
                some = rows[filled[by_group[k]]][:, unknowns]
                found[filled[by_group[k]]] = some.multiply(some @ inverse).sum(axis=1)
        return found

    def _chain(self, unknowns: Ints) -> list[int]:
        """The groups of some unknowns, and all groups that these lead to."""
        waiting = set((np.searchsorted(self._ends, unknowns, side="right") - 1).tolist())
        found: set[int] = set()
        while waiting:
            k = waiting.pop()
            found.add(k)
            following = self._fronts[k].following
            if following is not None and following not in found:
                waiting.add(following)
        return sorted(found)


@in_place
def _add_upper_half(top: Floats, rest: Floats, places: Ints, block: Floats) -> None:
    """Adds a block (w, w) to the rising rows and columns `places` (w,) of a front with the rows `top` and `rest`."""
    for x in range(len(places)):
        skipped = 0 if places[x] < len(top) else len(top)
        row = top[places[x]] if places[x] < len(top) else rest[places[x] - skipped]
        for y in range(x, len(places)):
            row[np.uint64(places[y] - skipped)] += block[x, np.uint64(y)]


def _invert_front(root: Floats, ahead: Floats, of_later: Floats) -> Floats:
    """The covariance of a group and its later unknowns, from its factors and the covariance (b, b) of the latter."""
    back = _solve_lower(root, np.eye(len(root)), trans=1)
    follows = back @ -ahead
    across = follows @ of_later
    return np.block([[back @ back.T + across @ follows.T, across], [across.T, of_later]])


def _cholesky(left: Floats, whole: Floats) -> Floats:
    found: Floats = np.zeros_like(left)
    with suppress(np.linalg.LinAlgError):
        found = np.linalg.cholesky(left).astype(np.float64, copy=False)
    if not np.all(np.diag(found) ** 2 > _LEAST_PIVOT * whole):
        raise np.linalg.LinAlgError(_NOT_DETERMINED)
    return found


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
        ends, scale = self.unknowns.ends, self.unknowns.scale
        sizes = np.diff(ends)
        rows = [self.unknowns.rows[group] for group in groups]
        out = [np.empty((len(row), *(sizes[row[0]] if len(row) else (0, 0)))) for row in rows]
        every = np.concatenate(rows)
        group = np.repeat(np.arange(len(rows)), [len(row) for row in rows])
        place_in_group = np.concatenate([np.arange(len(row)) for row in rows])
        # Compute the columns of the unknown that is eliminated first: few others lie on the way from it.
        first = np.argmin(every, axis=1)
        column = every.min(axis=1)
        order = np.argsort(column, kind="stable")
        for some in self._batches(column[order]):
            chosen = order[some]
            own, which = np.unique(column[chosen], return_inverse=True)
            own_components = np.concatenate([np.arange(*ends[i : i + 2]) for i in own])
            starts = np.cumsum([0, *sizes[own]])[which.reshape(-1)]
            others = np.unique(ends[every[chosen]])
            # Without unknown lens parameters, the last unknown has no component.
            places, found = self.factors.columns(own_components, others[others < len(scale)])
            for k, turned in product(range(len(rows)), (0, 1)):
                mine = (group[chosen] == k) & (first[chosen] == turned)
                if not mine.any():
                    continue
                pair, at = chosen[mine], place_in_group[chosen[mine]]
                one, other = every[pair, turned], every[pair, 1 - turned]
                across = starts[mine][:, None] + np.arange(sizes[one[0]])
                down = np.searchsorted(places, ends[other])[:, None] + np.arange(sizes[other[0]])
                block = found[down[:, :, None], across[:, None, :]]
                block *= scale[self.unknowns.components(other)][:, :, None]
                block *= scale[self.unknowns.components(one)][:, None, :]
                out[k][at] = block if turned else block.swapaxes(1, 2)
        return out

    def _batches(self, column: Ints) -> Iterator[slice]:
        """Consecutive pairs (m,) whose unknowns in `column` have few components together."""
        new = np.concatenate([[True], column[1:] != column[:-1]])[: len(column)]
        size = np.cumsum(np.where(new, np.diff(self.unknowns.ends)[column], 0))
        edges = np.flatnonzero(new & (np.diff(size // _COLUMNS, prepend=0) > 0))
        for start, end in pairwise([0, *edges[edges > 0].tolist(), len(column)]):
            if end > start:
                yield slice(start, end)


def compile_kernels() -> None:
    """Compiles the loop for this machine, or reads it from disk."""
    _add_upper_half(np.zeros((1, 1)), np.zeros((0, 0)), np.zeros(1, np.int64), np.zeros((1, 1)))
