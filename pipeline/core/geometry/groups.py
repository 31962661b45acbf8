"""Sums, minima and numbers of rows that belong to groups."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints

# Keys up to 8 times their number index a table; larger ones are sorted.
_TABLE = 8


def number_groups(keys: Ints) -> Ints:
    """(n,) numbers 0 .. m - 1 for keys (n,), in their order."""
    size = int(keys.max(initial=-1)) + 1
    if size > _TABLE * len(keys) or keys.min(initial=0) < 0:
        return np.unique(keys, return_inverse=True)[1]
    used = np.zeros(size, np.bool_)
    used[keys] = True
    return (np.cumsum(used) - 1)[keys]


def sort_by_group(group: Ints) -> tuple[Ints, Ints]:
    """The rows (n,) of the groups 0 .. m - 1, one group after the other, and the limits (m + 1,) of these."""
    # Sorting plain numbers is several times faster than finding their order.
    order = np.sort(group.astype(np.int64) << 32 | np.arange(len(group))) & 0xFFFFFFFF
    return order, np.concatenate([[0], np.cumsum(np.bincount(group))])


def rows_by_group(group: Ints) -> dict[int, Ints]:
    """The rows of each group (n,) that has some."""
    order, ends = sort_by_group(group)
    return {k: order[ends[k] : ends[k + 1]] for k in np.flatnonzero(np.diff(ends)).tolist()}


def sum_by_group(values: Floats, group: Ints) -> Floats:
    """Sums (m, ...) of the rows (n, ...) of each group (n,) 0 .. m - 1."""
    flat = values.reshape(len(values), math.prod(values.shape[1:]))
    columns = [np.bincount(group, flat[:, i]).astype(np.float64) for i in range(flat.shape[1])]
    return np.stack(columns, axis=1).reshape(-1, *values.shape[1:])


def argmin_by_group(value: Floats, group: Ints) -> Ints:
    """Row with the smallest value of each group, (m,); the first if equal."""
    group, value = number_groups(group), np.fmin(value, np.inf, dtype=np.float64)
    least = np.full(group.max(initial=-1) + 1, np.inf)
    np.minimum.at(least, group, value)
    rows, first = np.flatnonzero(value == least[group]), np.full(len(least), len(group))
    np.minimum.at(first, group[rows], rows)
    return first


def starts_group(keys: AnyArray) -> Bools:
    """Which rows (n, k) differ from the row before them; also the first row."""
    return np.concatenate([[True], np.any(keys[1:] != keys[:-1], axis=1)])[: len(keys)]


def label_components(ends: Ints, n_nodes: int) -> Ints:
    """(n,) the same number for nodes that links (m, 2) connect: 0, 1, ... in the order of their first nodes."""
    root, (one, other) = np.arange(n_nodes), ends.reshape(-1, 2).T
    while len(one):
        np.minimum.at(root, np.maximum(one, other), np.minimum(one, other))
        while np.any((higher := root[root]) != root):
            root = higher
        apart = root[one] != root[other]
        one, other = root[one[apart]], root[other[apart]]
    return number_groups(root)


def label_named_components(pairs: Sequence[Sequence[str]]) -> dict[str, int]:
    """As `label_components`, by the names of the nodes, in their sorted order."""
    names, ends = np.unique(pairs, return_inverse=True)
    return dict(zip(names.tolist(), label_components(ends, len(names)).tolist(), strict=True))


def label_loops(ends: Ints, count: int) -> Ints:
    """(count,) the same number for the nodes of a connected graph that stay connected without any one edge (m, 2).

    Each edge outside a spanning tree closes a loop with the tree's path between its ends.
    """
    edges = np.unique(np.sort(ends, axis=1), axis=0).tolist()
    neighbours: list[list[int]] = [[] for _ in range(count)]
    for one, other in edges:
        neighbours[one].append(other)
        neighbours[other].append(one)
    root = edges[0][0]
    parent, depth, reached = {root: root}, {root: 0}, [root]
    for node in reached:
        for other in (other for other in neighbours[node] if other not in parent):
            parent[other], depth[other] = node, depth[node] + 1
            reached.append(other)
    # The nodes whose edge to their parent lies on a loop.
    on_loop = set()
    for one, other in edges:
        path = [] if parent[one] == other or parent[other] == one else [one, other]
        while len(set(path)) == 2:
            path.sort(key=depth.__getitem__)
            on_loop.add(path[1])
            path[1] = parent[path[1]]
    return label_components(np.array([(node, parent[node]) for node in on_loop], np.int64), count)
