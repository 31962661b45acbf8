"""Roof edges, the weights of blocks and the check of size and position, against a generated town."""

import numpy as np
import pytest

from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface
from epitransfer.pipeline.refine.control.surface_errors import fit_similarity, weigh_distances

HOUSES = np.array([(x, y) for x in (-30.0, 0.0, 30.0) for y in (-30.0, 0.0, 30.0)])
HALF_M, ROOF_M, EAVES_M, NOISE_M = 6.0, 7.0, 0.4, 0.03
OUTWARD = np.array([(1.0, 0.0), (0.0, 1.0), (-1.0, 0.0), (0.0, -1.0)])


def heights(xy, half_m):
    return ROOF_M * np.any(np.abs(xy[:, None] - HOUSES).max(axis=2) < half_m, axis=1)


def survey(rng, trees=False):
    """From straight above, so without walls."""
    xy = rng.uniform(-45.0, 45.0, (50_000, 2))
    z = heights(xy, HALF_M + EAVES_M) * (rng.uniform(0.7, 1.3, len(xy)) if trees else 1.0)
    return ReferenceSurface(np.column_stack([xy, z + rng.normal(0.0, NOISE_M, len(xy))]), 0.05, 30.0)


def town(rng):
    """1,000 points on ground and roofs, then 500 on walls; their covariances, and the normals of the walls."""
    xy, outward = rng.uniform(-42.0, 42.0, (1000, 2)), rng.choice(OUTWARD, 500)
    along = outward[:, ::-1] * rng.uniform(-HALF_M, HALF_M, (500, 1))
    walls = np.column_stack([rng.choice(HOUSES, 500) + HALF_M * outward + along, rng.uniform(1.0, 6.0, 500)])
    points = np.vstack([np.column_stack([xy, heights(xy, HALF_M)]), walls])
    return points + rng.normal(0.0, 0.02, points.shape), np.tile(0.02**2 * np.eye(3), (1500, 1, 1)), outward


@pytest.mark.slow
def test_walls_are_found_under_the_edges_of_roofs_but_not_of_trees():
    rng = np.random.default_rng(0)
    points, covariance, outward = town(rng)
    found = survey(rng).compare(points, covariance)
    is_found = found.under_edge[1000:]
    assert is_found.mean() > 0.6
    assert found.under_edge[:1000].mean() < 0.005
    assert np.median(found.above_m[1000:][is_found]) == pytest.approx(-EAVES_M, abs=0.06)
    assert np.median(np.linalg.norm(found.upward[1000:, :2] - outward, axis=1)[is_found]) < 0.05
    assert not survey(rng, trees=True).compare(points, covariance).under_edge.any()


def test_roof_edges_show_size_and_position_and_roofs_on_flat_ground_count():
    rng = np.random.default_rng(1)
    points, covariance, _ = town(rng)
    points = 0.99 * points + (0.3, -0.2, 0.0)
    surface = survey(rng)
    found = surface.compare(points, covariance)

    def fit(is_used):
        rows = np.flatnonzero(is_used)
        sigma_m = surface.weigh(points, found, rows)
        eaves = (found.under_edge[rows] / sigma_m)[:, None]
        return fit_similarity(points[rows], found.upward[rows] / sigma_m[:, None], found.above_m[rows] / sigma_m, eaves)

    assert found.unchanged[:1000][points[:1000, 2] > 6.0].mean() > 0.7
    check = fit(found.unchanged | found.under_edge)
    assert check.scale == pytest.approx(-0.01, abs=0.001)
    assert check.shift_m == pytest.approx([0.3, -0.2], abs=0.07)
    assert max(check.shift_sigma_m) < 0.2
    assert min(fit(found.unchanged).shift_sigma_m) > 10.0


@pytest.mark.parametrize("block_m", [0.01, 0.05, 0.15])
def test_the_weights_follow_the_errors_of_the_blocks_not_the_data_sheet(block_m):
    rng, group = np.random.default_rng(2), np.repeat(np.arange(300), 40)
    off_m = rng.normal(0.0, block_m, 300)[group] + rng.normal(0.0, 0.02, len(group))
    sigma_m = weigh_distances(off_m, np.full(len(group), 0.08), group, 0.05)
    of_block_m = np.bincount(group, sigma_m**-2.0) ** -0.5
    # Three blocks count as one.
    assert np.median(of_block_m) == pytest.approx(np.sqrt(3.0 * (block_m**2 + 0.02**2 / 40)), rel=0.15)
