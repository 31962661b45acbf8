"""Groups, components and nearest pixels, against SciPy and plain loops."""

import numpy as np
import pytest
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.groups import argmin_by_group, label_components, label_loops
from epitransfer.pipeline.core.geometry.tracks import join_tracks, nearest_pixels


@pytest.mark.parametrize("links", [0, 150, 400])
def test_components_are_those_of_scipy(links):
    ends = np.random.default_rng(0).integers(0, 300, (links, 2))
    graph = coo_array((np.ones(links), ends.T), shape=(300, 300))
    np.testing.assert_array_equal(label_components(ends, 300), connected_components(graph, directed=False)[1])


@pytest.mark.parametrize("pieces", [1, 7])
def test_links_in_pieces_give_the_components_of_scipy(pieces):
    ends = np.random.default_rng(0).integers(0, 300, (200, 2))
    label = connected_components(coo_array((np.ones(200), ends.T), shape=(300, 300)), directed=False)[1]
    first = np.unique(label, return_index=True)[1]
    np.testing.assert_array_equal(join_tracks(300, np.array_split(ends, pieces)), first[label])


@pytest.mark.parametrize("step", [1, -3, 10**12])
def test_the_first_smallest_row_of_each_group_is_found(step):
    value, group = np.random.default_rng(1).integers(0, 9, (2, 200)) * [[1], [step]]
    want = [min(np.flatnonzero(group == key), key=value.__getitem__) for key in sorted(set(group))]
    assert argmin_by_group(value, group).tolist() == want


def test_nearest_pixels_are_those_of_a_tree():
    rng = np.random.default_rng(2)
    known = rng.uniform(-20.0, (4000.0, 10.0), (3000, 2))
    wanted = known + rng.normal(0.0, 1.5, known.shape)
    distance, row = cKDTree(known).query(wanted)
    wanted[0], distance[0] = np.nan, np.inf
    np.testing.assert_array_equal(nearest_pixels(known, wanted, 1.5)[0], np.where(distance < 1.5, row, -1))


@pytest.mark.parametrize("seed", range(20))
def test_loops_stay_connected_without_any_one_edge(seed):
    rng = np.random.default_rng(seed)
    tree = {(int(rng.integers(node)), node) for node in range(1, 14)}
    edges = np.array(sorted(tree | {tuple(sorted(rng.choice(14, 2, replace=False))) for _ in range(seed % 6)}))
    edges = rng.permutation(14)[edges]
    together = np.ones((14, 14), np.bool_)
    for row in range(len(edges)):
        joined = np.eye(14)
        joined[tuple(np.delete(edges, row, axis=0).T)] = 1.0
        together &= np.linalg.matrix_power(joined + joined.T, 14) > 0.0
    labels = label_loops(np.vstack([edges, edges[:3, ::-1]]), 14)
    assert np.array_equal(labels == labels[:, None], together)
