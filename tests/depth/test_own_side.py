"""Neighbours confirm a depth on a gabled roof and at its eaves, but not one that lies off both sides."""

from itertools import combinations

import numpy as np
import pytest

from epitransfer.pipeline.depth.checks import fit_surface
from epitransfer.pipeline.depth.own_side import _fit_own_side, measure_off_side

PIXELS = np.mgrid[:480:12, :240:12].reshape(2, -1).T + np.random.default_rng(0).uniform(-3.0, 3.0, (800, 2))
FROM_RIDGE_PX = np.abs(PIXELS[:, 0] - 240.0)
DEPTH_M = np.where(FROM_RIDGE_PX < 90.0, 42.0 + 0.035 * FROM_RIDGE_PX, 50.0)


def measure(depth_m):
    sigma_m = np.full(len(depth_m), 0.01)
    off_plane = fit_surface(PIXELS, depth_m, sigma_m).distance
    return measure_off_side(PIXELS, depth_m, sigma_m, off_plane), off_plane


def test_the_edge_of_a_roof_is_confirmed_by_its_own_side():
    off_side, off_plane = measure(DEPTH_M)
    at_edges = off_plane > 0.01
    assert at_edges.sum() > 60
    assert np.mean(off_side[at_edges] < 0.006) > 0.8


@pytest.mark.parametrize("row", [110, 350])
def test_a_wrong_depth_is_alone_and_casts_no_doubt_on_its_neighbours(row):
    depth_m = DEPTH_M.copy()
    depth_m[row] *= 0.95
    assert np.flatnonzero((measure(depth_m)[0] > 0.006) & (measure(DEPTH_M)[0] <= 0.006)).tolist() == [row]


def test_the_best_plane_is_that_of_all_pairs_of_neighbours():
    around = np.random.default_rng(0).normal(size=(37, 10, 3)) * (20.0, 20.0, 0.001)
    around[0, :, 1] = 0.0
    expected = np.full(len(around), np.inf)
    for row, points in enumerate(around):
        for two in map(list, combinations(range(10), 2)):
            if abs(np.linalg.det(points[two, :2])) > 1.0:
                slope = np.linalg.solve(points[two, :2], points[two, 2])
                expected[row] = min(expected[row], np.sort(np.abs(points[:, :2] @ slope - points[:, 2]))[5])
    np.testing.assert_allclose(_fit_own_side(around), expected, rtol=1e-3)
