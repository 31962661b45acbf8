"""The grid of buckets beside the distances to all points, and beside SciPy's tree where these are equal."""

import pickle

import numpy as np
import pytest
from scipy.spatial import cKDTree
from scipy.spatial.distance import cdist

from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree

SIZE_M = np.array([50.0, 50.0, 2.0])
SPREADS = {
    "even": lambda rng: SIZE_M * rng.random((2000, 3)),
    "clumped": lambda rng: SIZE_M * rng.random((2000, 3)) ** 8,
    "two patches": lambda rng: 0.1 * SIZE_M * rng.random((2000, 3)) + 40.0 * rng.integers(0, 2, (2000, 1)),
    "line": lambda rng: (50.0, 0.0, 0.0) * rng.random((200, 3)),
    "wall": lambda rng: (50.0, 0.01, 20.0) * rng.random((2000, 3)),
}


@pytest.mark.parametrize("count", [1, 12, 96])
@pytest.mark.parametrize("axes", [2, 3])
@pytest.mark.parametrize("spread", SPREADS)
def test_neighbours_are_those_of_all_distances_also_far_from_the_points(spread, axes, count):
    rng = np.random.default_rng(0)
    points = SPREADS[spread](rng)[:, :axes] + 4e5
    around = (SIZE_M * rng.uniform(-0.2, 1.2, (100, 3)))[:, :axes] + 4e5
    queries = np.vstack([points[:50], around, np.full((1, axes), -1e4)])
    distances, rows = (np.reshape(one, (-1, count)) for one in SurfaceTree(points).query(queries, count))
    apart = cdist(queries, points)
    np.testing.assert_allclose(distances, np.sort(apart, axis=1)[:, :count], rtol=1e-14)
    np.testing.assert_allclose(distances, np.take_along_axis(apart, rows, 1), rtol=1e-14)
    assert all(len(set(some)) == count for some in rows.tolist())


@pytest.mark.parametrize("count", [1, 3, 5, 12, 400, 401])
@pytest.mark.parametrize("cell_m", [0.0, 1.0])
def test_equal_distances_have_the_order_of_the_tree(cell_m, count):
    cells = cell_m * np.argwhere(np.ones((20, 20)))
    queries = np.vstack([cells, cells + 0.5, cells + np.array([0.5, 0.1])])
    found = pickle.loads(pickle.dumps(SurfaceTree(cells))).query(queries, count)  # noqa: S301
    expected = cKDTree(cells).query(queries, count)
    np.testing.assert_allclose(found[0], expected[0], rtol=1e-14)
    np.testing.assert_array_equal(found[1], expected[1])


def test_no_query_has_no_neighbours_and_one_without_a_place_is_refused():
    tree = SurfaceTree(np.eye(3))
    assert tree.query(np.zeros((0, 3)), 2)[1].shape == (0, 2)
    with pytest.raises(ValueError, match="finite"):
        tree.query(np.full((1, 3), np.nan))
