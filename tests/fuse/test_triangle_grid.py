"""Rays through a grid of triangles, against a solution of every ray with every triangle."""

import numpy as np
import pytest

from epitransfer.pipeline.fuse.triangle_grid import TriangleGrid


def solve_all(corners, starts, ways):
    """(r, t) the share of each way at which it passes each triangle, or NaN."""
    edges = corners[:, 1:] - corners[:, :1]
    matrices = np.concatenate(np.broadcast_arrays(edges[None, :, :1], edges[None, :, 1:], -ways[:, None, None]), axis=2)
    u, v, share = np.linalg.solve(matrices.swapaxes(2, 3), (starts[:, None] - corners[:, 0])[..., None])[..., 0].T
    return np.where((u > 0) & (v > 0) & (u + v < 1) & (share > 0) & (share < 1), share, np.nan).T


def scatter_triangles(rng):
    corners = rng.uniform((500, -40, 0), (560, 0, 20), (300, 1, 3)) + rng.normal(0.0, 2.5, (300, 3, 3))
    return corners, TriangleGrid.of(corners.reshape(-1, 3), np.arange(900).reshape(-1, 3))


@pytest.mark.parametrize("seed", range(3))
def test_a_ray_from_anywhere_meets_the_triangles_that_are_not_ignored(seed):
    rng = np.random.default_rng(seed)
    corners, grid = scatter_triangles(rng)
    starts, ends = rng.uniform((470, -70, -10), (590, 30, 30), (2, 600, 3))
    ways = (ends - starts) * rng.choice([[1, 1, 1], [0, 1, 1], [1, 0, 0]], 600)
    is_ignored = rng.random(900) < 0.1
    true = solve_all(corners[~is_ignored.reshape(-1, 3).any(axis=1)], starts, ways)
    is_hit = np.isfinite(true).any(axis=1)
    found = grid.pierce(starts, ways, is_ignored)
    assert 50 < is_hit.sum() < 550
    assert np.array_equal(np.isfinite(found), is_hit)
    assert np.nanmin(np.abs(true - found[:, None])[is_hit], axis=1).max() < 1e-9


def test_a_plumb_ray_gets_the_highest_triangle():
    rng = np.random.default_rng(0)
    corners, grid = scatter_triangles(rng)
    starts = rng.uniform((500, -40, -5), (560, 0, 5), (500, 3))
    ways = np.tile([0.0, 0.0, 40.0], (500, 1))
    true = solve_all(corners, starts, ways)
    assert (np.isfinite(true).sum(axis=1) > 1).sum() > 20
    np.testing.assert_allclose(grid.pierce(starts, ways), np.fmax.reduce(true, axis=1))


def test_points_without_triangles_hide_nothing():
    grid = TriangleGrid.of(np.zeros((5, 3)), np.zeros((0, 3), int))
    assert np.isnan(grid.pierce(-np.eye(3), 2.0 * np.eye(3))).all()
