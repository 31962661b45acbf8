"""The terrain is tested at the checkpoints on the ground, as its file has it."""

import numpy as np
import pytest
import rasterio
from pyproj import CRS
from scipy.ndimage import map_coordinates

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.terrain import TerrainModel, write_terrain

GRID = Grid(0.0, 40.0, 1.0, 40, 40)


def make_terrain(height):
    """Ground was seen in the western half."""
    everywhere, sigma_m = np.ones(GRID.shape, bool), np.full(GRID.shape, 0.1)
    return TerrainModel(
        GRID, CRS("EPSG:32617+5703"), height, sigma_m, sigma_m, everywhere & (np.arange(40) < 20), everywhere
    )


@pytest.mark.parametrize(
    ("x", "z", "surface_z", "counts"),
    [
        pytest.param(30.0, 6.0, 6.0, False, id="roof"),
        pytest.param(10.0, 6.0, 0.0, False, id="corner of a roof"),
        pytest.param(30.0, 1.0, 1.0, False, id="platform"),
        pytest.param(30.0, 1.0, 0.0, True, id="heap in a gap"),
        pytest.param(10.0, 0.5, 0.5, True, id="smoothed heap"),
        pytest.param(30.0, -3.0, 5.0, True, id="ground under trees"),
        pytest.param(50.0, 0.1, 0.1, False, id="off the map"),
    ],
)
def test_only_checkpoints_on_the_ground_count(x, z, surface_z, counts):
    errors_m = make_terrain(np.zeros(GRID.shape)).measure_errors(
        {"a": np.array([x, 9.0, z])}, None, {"a": surface_z - z}
    )
    assert errors_m == ({"a": -z} if counts else {})


@pytest.mark.parametrize("cell", [None, 5.0])
def test_the_errors_are_those_of_the_file(tmp_path, cell):
    terrain = make_terrain(np.random.default_rng(0).uniform(0.0, 1.0, GRID.shape))
    write_terrain(
        terrain, tmp_path / "t.tif", Grid.covering((0.0, 1.0, 39.0, 40.0), cell or 1.0), Work(scratch=tmp_path)
    )
    with rasterio.open(tmp_path / "t.tif") as file:
        row, column = (40.0 - 21.3) / file.res[0], 12.8 / file.res[0]
        expected = map_coordinates(file.read(1), [[row - 0.5], [column - 0.5]], order=1).item()
    assert terrain.measure_errors({"a": np.array([12.8, 21.3, 0.0])}, cell, {})["a"] == pytest.approx(
        expected, abs=0.01
    )
