"""What a tower hides, beside the exact intersection of lines with a box."""

import numpy as np
import pytest

from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.sight import Obstacles, Relief

LOW, HIGH = np.array([-6.0, -4.0, 0.0]), np.array([6.0, 4.0, 25.0])


def relief(grid: Grid) -> Relief:
    x, y = grid.centres()
    return Relief(grid, np.float32(HIGH[2] * np.outer(np.abs(y) < HIGH[1], np.abs(x) < HIGH[0])))


def crosses_tower(places: np.ndarray, eye: np.ndarray, wider: float) -> np.ndarray:
    ends = np.array([LOW - wider, HIGH + wider])[:, None] - places
    shares = np.sort(ends / (eye - places), axis=0)
    return shares[0].max(axis=1).clip(min=0.0) < shares[1].min(axis=1)


@pytest.mark.parametrize("eye", [(-30.0, 3.0, 60.0), (25.0, 0.5, 50.0), (1.0, -1.0, 40.0), (8.0, 20.0, 20.0)])
@pytest.mark.parametrize("fine", [Grid(-40.0, 40.0, 0.1, 800, 800), Grid(10.0, 40.0, 0.1, 800, 300)])
def test_a_tower_hides_the_ground_also_from_beyond_the_fine_relief(eye: tuple[float, ...], fine: Grid) -> None:
    places = np.random.default_rng(0).uniform((-39.0, -39.0, 0.1), (39.0, 39.0, 0.1), (20_000, 3))
    hidden = Obstacles([relief(fine), relief(Grid(-50.0, 50.0, 0.5, 200, 200))]).hide(places, np.array(eye))
    surely, perhaps = (crosses_tower(places, np.array(eye), wider) for wider in (-0.2, 0.2))
    assert surely.sum() > 1000
    assert hidden[surely].all()
    assert not hidden[~perhaps].any()
