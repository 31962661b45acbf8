"""The grid of buckets beside the distances to all places."""

import numpy as np
import pytest
from scipy.spatial.distance import cdist

from epitransfer.pipeline.core.geometry.nearest_places import UNDECIDED, find_nearest_places, find_neighbours

SPREADS = {
    "even": lambda rng: rng.uniform(0.0, 50.0, (400, 2)),
    "clumped": lambda rng: 50.0 * rng.random((400, 2)) ** 4,
    "two patches": lambda rng: rng.uniform(0.0, 10.0, (400, 2)) + 40.0 * rng.integers(0, 2, (400, 1)),
    "line": lambda rng: rng.uniform(0.0, 50.0, (20, 2)) * (1.0, 0.0),
}


@pytest.mark.parametrize("spread", SPREADS)
def test_each_query_gets_its_nearest_place_also_beyond_the_rim(spread):
    rng = np.random.default_rng(0)
    places = SPREADS[spread](rng) + 4e6
    queries = rng.uniform(-10.0, 60.0, (3000, 2)) + 4e6
    np.testing.assert_array_equal(find_nearest_places(places, queries), cdist(queries, places).argmin(axis=1))


def test_ties_and_far_queries_are_left_to_the_caller():
    places = np.array([[0.0, 0.0], [2.0, 0.0], [2.0, 2.0], [2.0, 2.0]])
    queries = np.array([[1.0, 0.0], [2.0, 1.9], [1e4, 0.0], [-1e4, -1e4], [1.1, 0.0]])
    assert find_nearest_places(places, queries).tolist() == [*[UNDECIDED] * 4, 1]
    assert find_nearest_places(places[:1], queries[:1]).tolist() == [0]


@pytest.mark.parametrize("count", [1, 7, 200])
@pytest.mark.parametrize("spread", [(1.0, 1.0), (1e4, 0.01), (1.0, 0.0), (0.0, 0.0)])
def test_neighbours_are_those_of_all_distances_also_with_a_cluster_and_far_queries(spread, count):
    rng = np.random.default_rng(0)
    places = np.vstack([rng.normal(size=(100, 2)), 0.001 * rng.normal(size=(100, 2))]) * spread
    queries = np.vstack([places[::5], 3.0 * rng.normal(size=(40, 2)) * spread, [[1e6, -1e6]]])
    distances, rows = find_neighbours(places, queries, count)
    apart = np.linalg.norm(queries[:, None] - places, axis=2)
    np.testing.assert_allclose(distances, np.sort(apart, axis=1)[:, :count], rtol=1e-6, atol=1e-9)
    np.testing.assert_allclose(distances, np.take_along_axis(apart, rows, 1), rtol=1e-6, atol=1e-9)
    assert all(len(set(some)) == count for some in rows.tolist())
