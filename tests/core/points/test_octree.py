"""The levels of detail of points."""

import numpy as np
import pytest

from epitransfer.pipeline.core.points.octree import Octree

EDGE = 4096


def make_records(count):
    records = np.zeros(count, [("X", "i4"), ("Y", "i4"), ("Z", "i4"), ("row", "i4")])
    rng = np.random.default_rng(0)
    records["X"], records["Y"] = rng.integers(0, EDGE, (2, count))
    records["Z"], records["row"] = records["X"] // 3, np.arange(count)
    return records


def build_nodes(octree, records):
    nodes = {}
    for _, branch in octree.branches(records):
        for key, some in octree.nodes(branch):
            nodes.setdefault(key, set()).update(some["row"].tolist())
    return nodes


@pytest.mark.parametrize("branch_depth", [0, 2])
def test_a_point_takes_the_first_level_whose_cell_is_free(branch_depth):
    records, wanted, taken = make_records(3000), {}, set()
    for *place, row in records.tolist():
        depth = 0
        while (cell := (depth, *(one * 8 * 2**depth // EDGE for one in place))) in taken:
            depth += 1
        taken.add(cell)
        wanted.setdefault((depth, *(one // 8 for one in cell[1:])), set()).add(row)
    assert build_nodes(Octree(np.zeros(3), EDGE, branch_depth, node_bits=3), records) == wanted


def test_leaves_keep_few_points_together():
    records = make_records(3000)
    plain, leafy = (build_nodes(Octree(np.zeros(3), EDGE, 1, 3, most), records) for most in (0, 200))
    assert sorted(row for rows in leafy.values() for row in rows) == [*range(3000)]
    assert len(leafy) < 0.5 * len(plain)
    assert all((depth - 1, *(one // 2 for one in place)) in leafy for depth, *place in leafy if depth)
