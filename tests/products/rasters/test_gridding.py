"""Cells, gaps and walls of surfaces whose true heights are known."""

from pathlib import Path

import numpy as np
import pytest
import rasterio
from scipy.ndimage import gaussian_filter

from epitransfer.pipeline.products.rasters import surface
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import Layer, average_cells, fill_surface
from epitransfer.pipeline.products.rasters.walls import straighten_walls
from tests.support.scenes.terrain_scenes import CORNER, NOISE_M, write_heights

X, Y = (np.indices((200, 200)) - 99.5) * 0.2


def house_distance(x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """How far outside a house of 24 by 14 m places are; it is turned by 25 degrees."""
    turned = (x + 1j * y) * np.exp(1j * np.radians(25.0))
    return np.maximum(np.abs(turned.real) - 12.0, np.abs(turned.imag) - 7.0)


@pytest.mark.parametrize(("layer", "mean"), [(Layer.LOWEST, 0.1), (Layer.ALL, 4.1), (Layer.HIGHEST, 8.1)])
@pytest.mark.parametrize("heights", [[[0.0, 0.2, 8.0, 8.2]], [[0.0, 0.2], [8.0], [8.2]], [[8.2, 8.0], [0.2, 0.0]]])
def test_a_layer_does_not_depend_on_how_the_points_are_stored(layer: Layer, mean: float, heights) -> None:
    parts = [(np.zeros(len(z), int), np.full(len(z), 0.01), np.array([z])) for z in heights]
    count, _, means = average_cells(Grid(0.0, 0.0, 1.0, 1, 2), parts, 1, layer, 0.5)
    assert count.tolist() == [[4, 0]]
    np.testing.assert_allclose(means, [[[mean, np.nan]]])


def test_hidden_ground_stays_low_and_a_plain_roof_high() -> None:
    distance = house_distance(X, Y)
    truth = 0.1 * X + 9.0 * (distance < 0.0)
    hidden, plain = (distance > 0.0) & (distance < 4.0) & (Y > 0.0), distance < -3.0
    height, sigma = fill_surface(np.where(hidden | plain, np.nan, truth), 0.2)
    error = np.abs(height - truth)
    assert error[plain].max() < 0.1
    assert np.quantile(error[hidden], 0.95) < 0.4
    assert not sigma[~hidden & ~plain].any()
    # The roof might have gone on.
    assert np.median(sigma[hidden]) > 2.0 > sigma[plain].max()


def test_a_lane_without_points_stays_low() -> None:
    turned = (X + 1j * Y) * np.exp(1j * np.radians(22.0))
    lane = (np.abs(turned.real) < 8.0) & (np.abs(turned.imag) < 2.5)
    height, _ = fill_surface(np.where(lane, np.nan, 20.0 * (np.abs(turned.real) < 7.0)), 0.2)
    assert height[lane & (np.abs(turned.imag) < 1.5)].max() < 0.5


def test_walls_become_straight_and_keep_their_corners() -> None:
    noise, distance = gaussian_filter(np.random.default_rng(0).normal(size=X.shape), 2.0), house_distance(X, Y)
    rough = 9.0 * np.clip(0.5 - (distance + 0.2 * noise / noise.std()) / 0.4, 0.0, 1.0)
    before, after = (np.abs(one - 9.0 * (distance < 0.0)) for one in (rough, straighten_walls(rough.astype("f4"), 0.2)))
    assert after.sum() < 0.6 * before.sum()
    assert after[np.abs(distance) > 0.6].max() < 1.0


def test_a_round_tank_stays_round() -> None:
    tank = (9.0 * (np.hypot(X, Y) < 3.0)).astype(np.float32)
    np.testing.assert_array_equal(straighten_walls(tank, 0.2), tank)


@pytest.mark.slow
def test_the_surface_has_no_holes_and_marks_what_it_fills(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def truth(xy: np.ndarray) -> np.ndarray:
        return 0.05 * xy[:, 0] + 9.0 * (house_distance(*(xy - (20.0, 25.0)).T) < 0.0)

    rng = np.random.default_rng(0)
    xy = rng.uniform(0.0, (80.0, 50.0), (100_000, 2))
    # The pond is wider than a tile looks.
    xy = xy[np.hypot(*(xy - (58.0, 25.0)).T) > 16.0]
    points = write_heights(tmp_path / "points", xy, truth(xy) + rng.normal(0.0, NOISE_M, len(xy)), 0.2)
    surface.write_surface(points, tmp_path / "whole.tif")
    monkeypatch.setattr(surface, "TILE_CELLS", 160)
    surface.write_surface(points, tmp_path / "tiled.tif")
    with rasterio.open(tmp_path / "whole.tif") as file, rasterio.open(tmp_path / "tiled.tif") as tiled:
        assert (file.descriptions, file.res) == (("height", "sigma_height", "points"), (0.2, 0.2))
        np.testing.assert_allclose(tiled.read(1), file.read(1), atol=0.05)
        inner = np.indices((246, 396)).reshape(2, -1) + 2
        height, sigma, count = file.read()[:, *inner]
        error = np.abs(height - truth(np.column_stack(file.xy(*inner)) - CORNER))
    assert np.isfinite(height).all()
    in_pond = np.hypot(*(np.column_stack(file.xy(*inner)) - CORNER - (58.0, 25.0)).T) < 15.5
    assert not count[in_pond].any()
    assert np.mean(count[~in_pond] > 0) > 0.6
    assert np.quantile(error, 0.99) < 0.2
    assert np.mean(error < 2.0 * sigma) > 0.95
    assert np.median(sigma[count > 0]) < 1.1 * NOISE_M < np.quantile(sigma[count == 0], 0.05)
