"""Planes through groups of points, beside NumPy's least squares and its singular values."""

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.planes import fit_heights, fit_normals

GROUPS = np.random.default_rng(0).normal(size=(20, 9, 3)) * (3.0, 2.0, 0.5) + (5e5, 4e6, 100.0)


def test_heights_are_those_of_least_squares():
    places = GROUPS[:, 0, :2] + 1.0
    planes = fit_heights(GROUPS)
    for number, (points, place) in enumerate(zip(GROUPS, places, strict=True)):
        design = np.column_stack([np.ones(9), points[:, :2] - place])
        solution, squares, *_ = np.linalg.lstsq(design, points[:, 2])
        assert [planes.height_at(places)[number], *planes.slope[number]] == pytest.approx(solution, abs=1e-6)
        assert planes.above[:, number] == pytest.approx(points[:, 2] - design @ solution, abs=1e-6)
        assert planes.scatter[number] == pytest.approx(np.sqrt(squares[0] / 6))
        assert np.linalg.inv(planes.moments[number]) == pytest.approx(np.linalg.inv(design.T @ design)[1:, 1:], 1e-5)


@pytest.mark.parametrize(("direction", "slope"), [((1.0, 1.0, 4.0), (2.0, 2.0)), ((0.0, 0.0, 1.0), (0.0, 0.0))])
def test_a_plane_is_level_across_points_on_a_line(direction, slope):
    assert fit_heights(np.outer(np.arange(6.0), direction)[None]).slope[0] == pytest.approx(slope, abs=1e-5)


def test_normals_point_up_along_the_least_spread():
    middle, normals, variances = fit_normals(GROUPS)
    _, lengths, axes = np.linalg.svd(GROUPS - GROUPS.mean(axis=1, keepdims=True))
    np.testing.assert_allclose(middle, GROUPS.mean(axis=1))
    np.testing.assert_allclose(normals, axes[:, 2] * np.sign(axes[:, 2, 2:]), atol=1e-6)
    np.testing.assert_allclose(variances, lengths[:, ::-1] ** 2 / 9, rtol=1e-6)
