"""The kept surface, and what it says of places without points."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest
import rasterio
import shapely
from scipy.ndimage import distance_transform_edt

from epitransfer.pipeline.core.export_settings import ContourInterval
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.depth_files import read_depth_map, write_depth_map, write_local_sigma
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.measuring.volume import ScaleErrors, measure_each
from epitransfer.pipeline.products.rasters.contours import trace_contours
from epitransfer.pipeline.products.rasters.coverage import count_coverage
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import add_unseen, build_terrain
from epitransfer.pipeline.products.rasters.unseen import DepthMap, fill_crowns
from tests.support.flights import epitransfer
from tests.support.scenes.park import CAMERA, DOWN, RAYS, SHED, TREE, Park, write_park_maps
from tests.support.scenes.suburb import Plant, build_suburb, write_suburb
from tests.support.scenes.terrain_scenes import CORNER, NOISE_M, write_heights
from tests.support.scenes.town_photos import store_photo

XY = np.mgrid[-15.9:16:0.2, -11.9:12:0.2].reshape(2, -1).T
# No point lies below the tree, or on the plain roof.
SEEN = XY[(np.hypot(*(XY - TREE).T) > 3.0) & (np.abs(XY - SHED).max(axis=1) > 3.0)]


@pytest.fixture(scope="module")
def surface(tmp_path_factory: pytest.TempPathFactory) -> Surface:
    folder = tmp_path_factory.mktemp("park")
    points = write_heights(folder / "points", SEEN, 0.01 * SEEN[:, 0], 1.0)
    return Surface.build(points, Work(scratch=folder), maps=write_park_maps(folder, tree_sigma_m=8.0))


def around(middle: tuple[float, float], half_m: float) -> Grid:
    return Grid.covering((*(CORNER + middle - half_m), *(CORNER + middle + half_m)), 0.2)


def test_a_plain_roof_is_filled_at_its_height(surface: Surface) -> None:
    roof = surface.read(around(SHED, 2.2))
    assert not roof.is_measured.any()
    np.testing.assert_allclose(roof.height_m, 4.0, atol=0.1)


@pytest.mark.parametrize("sigmas_m", [[1.2] * 6, [0.3] * 3 + [3.0] * 3])
def test_maps_that_guess_alike_keep_their_sigmas(tmp_path: Path, sigmas_m: list[float]) -> None:
    """All give a plain roof the height of the ground."""
    points = write_heights(tmp_path / "points", SEEN, 0.0 * SEEN[:, 0], 1.0)
    maps = write_park_maps(tmp_path)
    for one, sigma_m in zip(maps, sigmas_m, strict=True):
        depth_m, others_m = read_depth_map(one.path)
        write_depth_map(one.path, np.full_like(depth_m, 40.0), np.where(depth_m < 39.0, sigma_m, others_m))
    roof = Surface.build(points, Work(scratch=tmp_path), maps=maps).read(around(SHED, 1.0))
    assert np.abs(roof.height_m).max() < 0.1
    np.testing.assert_allclose(roof.sigma_m, np.sqrt(np.mean(np.square(sigmas_m))), rtol=0.2)


@pytest.mark.costly
def test_drawn_depths_do_not_count_as_maps_that_agree(tmp_path: Path) -> None:
    points = write_heights(tmp_path / "points", SEEN, 0.01 * SEEN[:, 0], 1.0)
    write_local_sigma(tmp_path / "drawn.png", np.full((CAMERA.height, CAMERA.width), np.inf, np.float32))
    first, *others = write_park_maps(tmp_path)
    maps = [first, *(replace(one, local=tmp_path / "drawn.png") for one in others)]
    roof = Surface.build(points, Work(scratch=tmp_path), maps=maps).read(around(SHED, 2.2))
    assert roof.height_m.max() < 0.5
    assert 2.0 * roof.sigma_m.min() > 3.5


def test_two_sigma_reach_the_top_of_an_unseen_tree_but_not_far_above(surface: Surface) -> None:
    middle, lawn = surface.read(around(TREE, 0.5)), surface.read(around((0.0, 0.0), 2.0))
    assert np.abs(middle.height_m).max() < 0.2
    # The crown ends at 7 m.
    assert 7.0 < 2.0 * middle.sigma_m.min() < 2.0 * middle.sigma_m.max() < 16.0
    np.testing.assert_allclose(lawn.sigma_m, NOISE_M, rtol=0.01)


@pytest.mark.costly
def test_a_tree_with_texture_but_no_match_gets_a_crown(tmp_path: Path) -> None:
    points = write_heights(tmp_path / "points", SEEN, 0.01 * SEEN[:, 0], 1.0)
    surface = Surface.build(points, Work(scratch=tmp_path), maps=write_park_maps(tmp_path))
    middle, lawn = surface.read(around(TREE, 0.5)), surface.read(around((-2.0, 0.0), 2.0))
    assert middle.crown.all()
    np.testing.assert_allclose(middle.height_m, 7.0, atol=1.0)
    assert 0.5 < middle.sigma_m.min() <= middle.sigma_m.max() < 2.0
    assert lawn.is_measured.any()
    assert lawn.height_m.max() < 0.1


@pytest.mark.parametrize(("ray_m", "point_m", "top_m"), [(40.0, 12.0, 12.0), (40.0, np.nan, np.nan), (9.0, 4.0, 9.0)])
def test_a_crown_is_as_high_as_its_points_or_its_rays(ray_m: float, point_m: float, top_m: float) -> None:
    """Rays as high as the cameras say nothing. Points far below the rays are chance."""
    away_m = 0.5 * np.hypot(*np.mgrid[-40:41, -40:41])
    floor_m = np.zeros(away_m.shape, np.float32)
    measured_m = np.select([away_m < 1.0, away_m < 4.0], [point_m, np.nan], floor_m)
    rays_m = np.where(away_m < 4.0, ray_m, floor_m)
    failures = np.select([away_m < 4.5, away_m < 6.0], [4.0, 1.0], floor_m)
    crown_m = fill_crowns(0.5, 40.0, floor_m, measured_m, rays_m, np.array([failures, floor_m, floor_m]))[0]
    np.testing.assert_allclose(crown_m[40, 43], top_m, atol=0.5)
    assert np.isnan(crown_m[away_m > 4.5]).all()
    # Photos from the north-east see the tree before ground that lies south-west of it. Points pin it.
    leaning_m = fill_crowns(0.5, 40.0, floor_m, measured_m, rays_m, np.array([failures, *[0.3 * failures] * 2]))[0]
    cells = 3 if top_m == ray_m else 0
    np.testing.assert_array_equal(leaning_m, np.roll(crown_m, (-cells, cells), (0, 1)))


@pytest.mark.parametrize(("points_m", "is_tree"), [(25.0, True), (110.0, False)])
def test_chance_points_near_the_horizon_raise_no_crown_from_the_sea(points_m, is_tree):
    flat_m = np.zeros((60, 60), np.float32)
    measured_m, failures = flat_m.copy(), np.zeros((3, 60, 60), np.float32)
    measured_m[10:50, 10:50] = np.nan
    measured_m[30, 28:33] = points_m
    failures[0, 10:50, 10:50] = 5.0
    crown_m = fill_crowns(2.0, 118.0, flat_m, measured_m, flat_m + 30.0, failures)[0]
    assert np.isfinite(crown_m).any() == is_tree


@pytest.mark.costly
def test_volumes_allow_for_the_tree(surface: Surface) -> None:
    discs = [shapely.Point(CORNER + at).buffer(4.0) for at in (TREE, (0.0, 6.0))]
    areas = [Area("", (shapely.get_coordinates(one),)) for one in discs]
    (tree, lawn), _ = measure_each(surface.points, areas, ScaleErrors(0.0, 0.0), surface=surface)
    true_m3 = np.pi * 3.0**2 * (4.0 + 2.0)
    assert 0.7 < (true_m3 - tree.volume_m3) / tree.sigma_m3 < 2.5
    assert "is filled" in tree.warning
    assert lawn.sigma_m3 < 1.0
    assert not lawn.warning


def test_a_contour_is_marked_where_it_crosses_the_tree(surface: Surface, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("epitransfer.pipeline.products.rasters.contours._STRETCH_CELLS", 5.5)
    terrain = add_unseen(build_terrain(surface.points, Work()), surface, Work())
    lines = trace_contours(replace(terrain, height=terrain.height + 0.08), ContourInterval(1.0, False), None, Work())
    before, below, behind = lines.lines.to_pylist()
    assert (before["is_filled"], below["is_filled"], behind["is_filled"]) == (False, True, False)
    assert shapely.from_wkb(below["geometry"]).length == pytest.approx(6.0, abs=1.0)
    assert below["sigma_m"] > 2.0 > 10.0 * before["sigma_m"]


def test_the_shares_are_those_of_the_areas(surface: Surface) -> None:
    def read(window: Grid):
        return surface.read(window).is_measured, surface.read(window).is_known

    area = shapely.box(*np.add(CORNER, [(-16.0, -12.0), (24.0, 12.0)]).ravel())
    found = count_coverage(around((0.0, 0.0), 30.0), read, lambda window: np.ones(window.shape, bool), area)
    cells_m2 = np.array([found.measured, found.filled, found.missing]) * 0.2**2
    np.testing.assert_allclose(cells_m2, (32 * 24 - 9 * np.pi - 36, 9 * np.pi + 36, 8 * 24), rtol=0.03)


def test_a_roof_goes_on_in_the_hole_of_a_depth_map(tmp_path: Path) -> None:
    hall = Park(0, np.zeros((0, 3)), np.array([[6.0, 0.0, 5.0, 12.0]]))
    hit, kind = hall.cast(np.array([0.0, 0.0, 40.0]), RAYS)
    depth_m = np.where(np.arange(400) > 280, np.nan, 40.0 - hit[..., 2])
    write_depth_map(tmp_path / "depth.tif", depth_m, 0.001 * depth_m)
    image = store_photo(tmp_path / "photo.png", cv2.merge([(60 + 60 * kind).astype(np.uint8)] * 3))
    found = DepthMap(tmp_path / "depth.tif", PlacedPhoto(image, CAMERA, np.array([0.0, 0.0, 40.0]), DOWN))
    # The roof hides the ground up to 15.7 m.
    places = np.array([[14.0, 0.0, 0.0], [17.0, 0.0, 0.0], [14.0, 9.0, 0.0], [10.0, 0.0, 12.0]])
    assert found.look_at(places, tmp_path)[1].tolist() == [True, False, False, False]
    assert found.look_at(np.array([[-5.0, 0.0, 0.0], [17.0, 0.0, 0.0]]), tmp_path)[0].tolist() == [False, True]


@pytest.mark.slow
def test_a_park_from_its_photos(tmp_path: Path) -> None:
    park, run = Park.from_seed(1), tmp_path / "run"
    done = epitransfer("run", *park.write(tmp_path), "--out", run, "--dense", "--jobs", 1)
    assert done.returncode == 0, done.stderr
    assert "% of the cells with a point" in (run / "report/index.html").read_text(encoding="utf-8")
    assert "% missing" in epitransfer("export", run, "--to", tmp_path / "a.tif", "--jobs", 1).stdout
    # The report and the export share one overview.
    assert [*run.rglob("overview")] == [run / "products/surface/overview"]
    cells = park.compare(tmp_path / "a.tif")
    error, sigma = np.abs(cells["filled"])
    assert np.mean(error < 2.0 * sigma) > 0.9
    error, sigma = np.abs(cells["filled, trees"])
    assert np.median(error) < 1.5
    # Four trees scatter more than the five parks of the benchmark.
    assert 0.55 < np.mean(error < sigma) < 0.92
    assert np.mean(np.abs(cells["open lawn"][0]) > 2.0) < 0.005
    assert np.abs(cells["plain yard"][0]).max() < 0.5
    assert np.mean(np.abs(cells["plain roofs"][0]) < 0.5) > 0.85
    assert np.median(cells["measured"][1]) < 1.1 * np.median(pq.read_table(run / "dense/points")["sigma_z_m"])


@pytest.mark.slow
def test_the_sigmas_of_a_shed_of_one_colour_reach_its_roof(tmp_path: Path) -> None:
    """Its outline is the foot of a wall on one side, and nothing shows where the roof begins."""
    park, run = replace(Park.from_seed(2), rib_m=np.inf), tmp_path / "run"
    epitransfer("run", *park.write(tmp_path), "--out", run, "--dense", "--to", "dense", "--jobs", 1).check_returncode()
    error_m, sigma_m = park.compare_sheds(tmp_path, run)
    assert np.mean(error_m > 3.0 * sigma_m) < 0.04
    assert np.mean(error_m < sigma_m) < 0.85


@pytest.mark.slow
def test_rippled_water_grows_no_tree(tmp_path: Path) -> None:
    """It has texture and no match, like leaves. But its outline lies on the ground in every photo."""
    park, run = replace(Park.from_seed(2), has_ripples=True), tmp_path / "run"
    epitransfer("run", *park.write(tmp_path), "--out", run, "--dense", "--to", "dense", "--jobs", 1).check_returncode()
    epitransfer("export", run, "--to", tmp_path / "a.tif", "--jobs", 1).check_returncode()
    cells = park.compare(tmp_path / "a.tif")
    assert np.abs(cells["plain yard"][0]).max() < 0.5
    assert np.median(np.abs(cells["filled, trees"][0])) < 1.5


@pytest.mark.slow
def test_no_crown_stands_on_the_lawn_behind_the_rim_of_a_thin_flight(tmp_path: Path) -> None:
    site, run = build_suburb(2), tmp_path / "run"
    inputs = write_suburb(site, tmp_path, is_thin=True)
    epitransfer("run", *inputs, "--out", run, "--dense", "--to", "dense").check_returncode()
    epitransfer("export", run, "--to", tmp_path / "surface.tif").check_returncode()
    with rasterio.open(tmp_path / "surface.tif") as file:
        height, xy = file.read(1), np.column_stack(file.xy(*np.indices(file.shape).reshape(2, -1)))
    hits = site.cast(np.column_stack([xy, np.full(len(xy), 50.0)]), np.tile([1e-9, 1e-9, -1.0], (len(xy), 1)))
    errors, things = height - 50.0 + hits.distance.reshape(height.shape), hits.object_id.reshape(height.shape)
    is_open = (distance_transform_edt(things < 0) * file.res[0] > 1.5) & np.isfinite(height)
    assert np.mean(errors[is_open] > 2.0) < 0.001
    is_plant = np.isin(things, [k for k, one in enumerate(site.solids) if isinstance(one, Plant)])
    # It is 0.41 to 0.45, by the sparse points that happen to seed the search.
    assert np.mean(np.abs(errors[is_plant]) < 2.0) > 0.4


def test_a_filled_wood_does_not_count_as_covered_by_sparse_points(tmp_path: Path) -> None:
    xy = np.random.default_rng(0).uniform(-50.0, 50.0, (10_000, 2))
    xy = xy[np.abs(xy).max(axis=1) > 30.0]
    surface = Surface.build(write_heights(tmp_path / "points", xy, 0.01 * xy[:, 0]), Work(scratch=tmp_path))
    site = shapely.box(*(CORNER - 50.0), *(CORNER + 50.0))
    assert surface.measure_cover(site) == pytest.approx(1.0 - 0.6**2, abs=0.06)
