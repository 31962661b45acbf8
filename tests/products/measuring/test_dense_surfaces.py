"""Surface, volumes and changes from dense points, whose neighbours share their errors."""

from pathlib import Path

import numpy as np
import pytest
import rasterio
import shapely
from scipy.ndimage import gaussian_filter

from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.measuring.changes import compare_surfaces
from epitransfer.pipeline.products.measuring.volume import ScaleErrors, read_gap_sigmas
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import PointCells
from epitransfer.pipeline.products.rasters.surface import Surface, write_surface
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.scenes.terrain_scenes import CORNER, NOISE_M, ground, houses, write_heights
from tests.support.scenes.volume_scenes import measure_all

XY = (np.indices((320, 320)).reshape(2, -1).T + 0.5) * 0.25
CORRELATION_M = 1.0


def errors(seed: int, width_m: float = 0.4) -> np.ndarray:
    field = gaussian_filter(np.random.default_rng(seed).normal(size=(320, 320)), width_m / 0.25).ravel()
    return NOISE_M * field / field.std()


def test_more_points_in_a_cell_do_not_make_it_more_accurate(tmp_path: Path) -> None:
    points = write_heights(tmp_path / "points", XY, errors(0), CORRELATION_M)
    cells = PointCells.from_points(points, Grid.covering(points.box, 1.0))
    assert 0.7 < np.nanstd(cells.height_m / np.hypot(cells.sigma_local_m, cells.sigma_common_m)) < 1.1


@pytest.mark.costly
def test_each_point_is_in_one_tile_of_the_surface(tmp_path: Path) -> None:
    xy = np.random.default_rng(0).integers(0, (2500, 20), (5000, 2)) * 0.25
    write_surface(write_heights(tmp_path / "points", xy, 0.5 * xy[:, 0]), tmp_path / "s.tif", 0.25)
    with rasterio.open(tmp_path / "s.tif") as file:
        height, _, count = file.read()
        assert file.overviews(1)
        np.testing.assert_allclose(height[rasterio.transform.rowcol(file.transform, *(CORNER + xy).T)], 0.5 * xy[:, 0])
    assert np.nansum(count) == len(xy)


@pytest.mark.slow
@pytest.mark.parametrize("width_m", [0.4, 1.5])
def test_sigmas_of_volumes_hold_for_shared_errors(tmp_path: Path, width_m: float) -> None:
    """Sixteen cones; the wider errors reach farther than the run states."""
    cones = np.clip(2.0 - 0.5 * np.linalg.norm(XY % 20.0 - 10.0, axis=1), 0.0, None)
    points = write_heights(tmp_path / "points", XY, cones + errors(1, width_m), CORRELATION_M)
    discs = shapely.buffer(shapely.points(CORNER + 10.0 + 20.0 * np.indices((4, 4)).reshape(2, -1).T), 5.0)
    found = measure_all(points, [Area("", (shapely.get_coordinates(one),)) for one in discs], ScaleErrors(0.0, 0.0))
    off = [(one.volume_m3 - np.pi * 4.0**2 * 2.0 / 3.0) / one.sigma_m3 for one in found]
    assert 0.35 < np.sqrt(np.mean(np.square(off))) < 1.3
    assert found[0].n_points == pytest.approx(16.0 * np.pi * 5.0**2, rel=0.03)


@pytest.mark.slow
def test_a_shift_of_several_cells_does_not_move_houses(tmp_path: Path) -> None:
    def flown(seed: int, shift: tuple[float, float], added: np.ndarray | float) -> PointDataset:
        z = ground(XY) + houses(XY) + errors(seed) + added
        return write_heights(tmp_path / str(seed), XY + shift, z, CORRELATION_M)

    slab = np.all(np.abs(XY - (40.0, 60.0)) < 5.0, axis=1)
    changes = compare_surfaces(flown(2, (0.0, 0.0), 0.0), flown(3, (3.3, -2.4), 1.0 + 0.5 * slab))
    np.testing.assert_allclose(changes.shift_m, (3.3, -2.4, 1.0), atol=0.25)
    largest, *others = changes.areas
    assert abs(largest.volume_m3 - 50.0) < 2.0 * largest.sigma_m3 < 8.0
    assert sum(abs(one.volume_m3) for one in others) < 5.0


def test_gaps_in_cells_of_millimetres_do_not_depend_on_the_window(tmp_path):
    """The command and the web map read other windows. The wall is farther from the gap than their margins reach."""
    cells = np.indices((400, 60)).reshape(2, -1).T + 0.5
    cells = cells[np.abs(cells - 30.0).max(axis=1) > 15.0]
    heights = 3.0 * (cells[:, 0] > 350.0) + 1.0 * (cells[:, 0] > 45.0)
    surface = Surface.build(write_heights(tmp_path / "points", 0.005 * cells, heights, correlation_m=0.01), Work())
    window = Grid.covering(np.r_[CORNER, np.add(CORNER, 0.3)], surface.grid.cell).overlap(surface.grid)
    gap_m = read_gap_sigmas(surface, window)
    assert gap_m.any()
    np.testing.assert_array_equal(gap_m, read_gap_sigmas(surface, surface.grid)[surface.grid.slices(window)])


def test_an_uncertain_crown_stands_on_the_surface_with_its_sigma(tmp_path):
    lawn = XY[(XY < 30.0).all(axis=1)]
    crown = lawn[np.linalg.norm(lawn - 15.0, axis=1) < 3.0]
    x, y = (CORNER + np.concatenate([lawn, crown])).T
    is_crown = np.arange(len(x)) >= len(lawn)
    sigma = np.where(is_crown, 7.0, NOISE_M).astype(np.float32)
    quality = np.where(is_crown, 4, 1).astype(np.uint8)
    columns = {"x": x, "y": y, "z": 7.0 * is_crown, "sigma_local_m": sigma, "sigma_z_m": sigma, "quality": quality}
    write_points(tmp_path / "points", synthetic_columns(len(x)) | columns)

    write_surface(PointDataset(tmp_path / "points", CORRELATION_M), tmp_path / "s.tif", 0.5)

    with rasterio.open(tmp_path / "s.tif") as file:
        on_crown, on_lawn = file.sample([CORNER + 15.0, CORNER + 5.0], [1, 2])
    assert on_crown == pytest.approx([7.0, 7.0], abs=0.1)
    assert on_lawn == pytest.approx([0.0, NOISE_M], abs=0.02)
