"""The order in which the unknowns of a flight are eliminated.

A frame is connected to the frames that see the same ground. Nested dissection (George, 1973) cuts the flight in two
along a line of frames, and each half again. The frames on a line are eliminated after both halves. The work grows with
the cube of a line's length, so each is the shortest one across the middle of its part.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import numpy as np
from scipy.sparse import coo_array, csr_array
from scipy.sparse.csgraph import breadth_first_order, connected_components, dijkstra, maximum_flow

from epitransfer.pipeline.core.geometry.arrays import Bools, Ints

# Parts of a flight with at most 24 unknown vectors are not cut again.
_UNCUT = 24
# The share of a part at each end that is kept apart from the other end.
_END_SHARE = 0.3


def elimination_order(keys: Ints, costs: Iterable[Ints], first_shared: int) -> list[Ints]:
    """All unknown vectors in groups, in a good order for their elimination.

    Args:
        keys: Sorted keys (u,) of all unknown vectors.
        costs: The keys that each cost depends on.
        first_shared: Smallest key of the unknowns that are connected to nearly all others; they come last.
    """
    listed = list(costs)
    cost = np.repeat(np.arange(len(listed)), [len(some) for some in listed])
    at = cost, np.searchsorted(keys, np.concatenate([np.arange(0), *listed]))
    own, shared = np.split(np.arange(len(keys)), [np.searchsorted(keys, first_shared)])
    touched = csr_array(coo_array((np.ones(len(cost), np.float32), at), shape=(len(listed), len(keys))))[:, own]
    # The product tells which unknowns have a cost in common.
    groups = [*_dissect(csr_array(touched.T @ touched), own), shared]
    return [keys[group] for group in groups if len(group)]


def _dissect(graph: csr_array, nodes: Ints) -> Iterator[Ints]:
    """Groups of nodes in the order of their elimination."""
    if len(nodes) <= _UNCUT:
        yield nodes
        return
    part = graph[nodes][:, nodes]
    count, label = connected_components(part, directed=False)
    if count > 1:
        for k in range(count):
            yield from _dissect(graph, nodes[label == k])
        return
    one = breadth_first_order(part, 0, directed=False, return_predecessors=False)[-1]
    other = breadth_first_order(part, one, directed=False, return_predecessors=False)[-1]
    steps = dijkstra(part, directed=False, indices=[one, other], unweighted=True)
    along, n_end = np.argsort(steps[0] - steps[1], kind="stable"), round(_END_SHARE * len(nodes))
    before, beyond = _separate(part, along[:n_end], along[-n_end:])
    if not before.any() or not beyond.any():
        yield nodes
        return
    yield from _dissect(graph, nodes[before])
    yield from _dissect(graph, nodes[beyond])
    yield nodes[~before & ~beyond]


def _separate(graph: csr_array, first: Ints, last: Ints) -> tuple[Bools, Bools]:
    """The nodes on each side of the fewest nodes that block all paths from `first` to `last`.

    These limit the largest flow between both, if each node lets one unit pass from its entry to its exit (Menger).
    """
    n, edges = graph.shape[0], graph.tocoo()
    entries, source, sink = np.arange(n), 2 * n, 2 * n + 1
    tails = np.concatenate([entries, edges.row + n, np.full(len(first), source), last + n], dtype=np.int32)
    heads = np.concatenate([entries + n, edges.col, first, np.full(len(last), sink)], dtype=np.int32)
    capacities = np.where(np.arange(len(tails)) < n, 1, n).astype(np.int32)
    network = csr_array((capacities, (tails, heads)), shape=(sink + 1, sink + 1))
    spare = csr_array(network - maximum_flow(network, source, sink).flow)
    spare.eliminate_zeros()
    reached = np.zeros(sink + 1, np.bool_)
    reached[breadth_first_order(spare, source, return_predecessors=False)] = True
    return reached[n:source], ~reached[:n]
