"""Functions, methods and classes that only released programs use, beside today's results."""

from dataclasses import replace
from operator import neg

import cv2
import laspy
import numba
import numpy as np
import pytest
from scipy.ndimage import maximum_filter

from pipeline._released import flight_truth, methods
from pipeline._released.export_formats import export_points
from pipeline._released.functions import control_points_in_enu, measure_volumes, next_step, read_areas
from pipeline._released.kernel_compiler import KernelCompiler, PartCompiler
from pipeline._released.surface_model import SurfaceModel
from pipeline._released.work import TileWork
from pipeline.engine.errors import EmptyResultError, InputError
from pipeline.geodesy.enu import EnuFrame
from pipeline.geodesy.vertical_datums import ELLIPSOIDAL
from pipeline.geometry.cameras import READOUT, Camera
from pipeline.geometry.matches import SeenLens
from pipeline.images.image_files import ImageFile
from pipeline.rasters.grid import Grid
from pipeline.rasters.ortho import views
from pipeline.rasters.ortho.drape import Drape
from pipeline.readers.text.control_points import parse_control_points
from tests.support.files.point_files import COMPOUND
from tests.support.scenes.terrain_scenes import write_heights
from tests.support.scenes.town_photos import LOCAL, TOWER_M, build_town
from tests.support.scenes.volume_scenes import EXACT, areas, ring, site
from tests.support.truth.flight_truth import FlightTruth

CAMERA = Camera("brown", 400, 300, 360.0, 360.0, 199.5, 149.5, (-0.1, 0.02, 0.001, -0.002, 0.0), readout_s=0.02)
XY = np.random.default_rng(0).uniform(-0.4, 0.4, (20, 2))


def test_tiles_are_still_mapped():
    assert list(TileWork().here().map(neg, range(3), "tiles")) == [0, -1, -2]


def test_volumes_raise_errors_for_what_is_skipped_today(tmp_path):
    points = site(tmp_path, 2)
    (found,) = measure_volumes(points, read_areas(areas(tmp_path / "a.geojson", ring(-15.0, 9.5)), COMPOUND), EXACT)
    assert found.volume_m3 == pytest.approx(np.pi * 8.0**2 * 4.0 / 3.0, rel=0.03)
    with pytest.raises(EmptyResultError, match="E-VOLUME-02"):
        measure_volumes(points, read_areas(areas(tmp_path / "b.geojson", ring(60.0, 5.0)), COMPOUND), EXACT)
    with pytest.raises(InputError, match="E-VOLUME-01"):
        read_areas(areas(tmp_path / "c.geojson", ring(-15.0, 9.5), ring(15.0, 9.5)[:2]), COMPOUND)


def test_control_points_are_placed_in_the_local_frame():
    listed = parse_control_points(b"EPSG:4326\n-78.3 37.5 125 10 20 a.jpg\n", "gcp_list.txt")
    places, _ = control_points_in_enu(listed, EnuFrame(37.5, -78.3, 120.0), "navd88", None, ELLIPSOIDAL, "key")
    assert places[0] == pytest.approx([0.0, 0.0, 5.0], abs=1e-6)


def test_no_sources_have_no_next_step():
    assert next_step([]) == ""


def test_points_are_exported_and_gridded(tmp_path):
    xy = np.indices((20, 20)).reshape(2, -1).T * 0.5 + 0.25
    points = write_heights(tmp_path / "points", xy, np.floor(xy[:, 0]))
    assert export_points(points, tmp_path / "p.las", is_ground=lambda table: table["z"].to_numpy() < 0.5) == 400
    assert np.sum(laspy.read(tmp_path / "p.las").classification == 2) == 40
    surface = SurfaceModel.from_points(points, 1.0)
    np.testing.assert_allclose(surface.height[surface.count > 0].reshape(10, 10), np.tile(np.arange(10.0), (10, 1)))


def test_a_drape_gives_its_highest_places_on_demand():
    height = np.random.default_rng(0).random((5, 300), np.float32)
    layers = Grid(0.0, 5.0, 1.0, 5, 300), height, height, height, (height, height), height, height > 2.0, height
    highest = maximum_filter(height, 193)
    for drape in (Drape(*layers), Drape(*layers, highest), replace(Drape(*layers, highest=highest), sigma=height)):
        np.testing.assert_array_equal(drape.highest, highest)


def test_the_site_and_the_drape_still_come_from_points(tmp_path):
    town = build_town(tmp_path, LOCAL, lambda _: ImageFile("", ""))
    site = views.survey_site(town.flight, LOCAL, views.sample_points(town.points, views.SITE_COLUMNS, 5000), 20_000)
    drape = Drape.from_points(town.points.tables(), site.units_m, Grid(0.0, 10.0, 0.25, 40, 60), site.relief)
    assert (len(site.views), drape.height[20, 20], drape.height[20, 55]) == (6, pytest.approx(TOWER_M), 0.0)


def test_distortion_is_that_of_opencv():
    zero, rays = np.zeros(3), np.column_stack([XY, np.ones(20)])
    expected, slopes = cv2.projectPoints(rays, zero, zero, np.eye(3), np.array(CAMERA.distortion))
    np.testing.assert_allclose(methods.distort(CAMERA, XY), expected[:, 0], atol=1e-9)
    np.testing.assert_allclose(methods.distort_with_slope(CAMERA, XY)[1], slopes[:, 3:5].reshape(-1, 2, 2), atol=1e-9)


def test_a_camera_moves_while_its_rows_are_read():
    errors = np.zeros((10, 6))
    errors[READOUT, 0] = 0.005
    lens = SeenLens(CAMERA, errors, np.array([10.0, 0.0, 0.0]))
    shift_m, of_rays, of_shift = methods.effects(lens, np.array([[50.0, 0.0], [50.0, 299.0]]))
    assert shift_m[1] - shift_m[0] == pytest.approx([0.2, 0.0, 0.0], rel=0.01)
    assert of_shift[..., 0] == pytest.approx(shift_m / 4.0)
    assert not of_rays.any()


@pytest.mark.parametrize("compiler", [KernelCompiler, PartCompiler])
def test_the_compilers_still_compile(compiler):
    assert numba.njit(pipeline_class=compiler)(lambda x: 2 * x)(21) == 42


def test_the_truth_of_an_example_is_read(small_flight):
    released, today = flight_truth.FlightTruth.of(small_flight), FlightTruth.of(small_flight)
    name, pixels = next(iter(today.poses)), 100.0 + 100.0 * XY
    np.testing.assert_array_equal(released.poses[name].centres(pixels), today.poses[name].centres(pixels))
    np.testing.assert_array_equal(released.depths(name, pixels), today.depths(name, pixels))
