"""Compiled loops check no index and may reorder sums. Python runs their source on the same arguments, as an oracle."""

import copy
import inspect
import subprocess
import sys
from collections import defaultdict
from dataclasses import replace
from functools import partial

import cv2
import numpy as np
import pytest
from numba.core.dispatcher import Dispatcher

from epitransfer.pipeline.core.geometry.cameras import Camera, ray_derivatives
from epitransfer.pipeline.core.geometry.nearest_places import find_nearest_places
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose, PoseSigmas
from epitransfer.pipeline.example.flight import simulate_trajectory
from epitransfer.pipeline.example.renderer import Renderer, Shader, camera_rays
from epitransfer.pipeline.example.site import Site
from epitransfer.pipeline.example.surfaces import NoiseTexture
from epitransfer.pipeline.fuse import flight_fusion
from epitransfer.pipeline.ingest.orientation.quick_sift import detect_features
from epitransfer.pipeline.match.features import mutual_matches, root_sift
from epitransfer.pipeline.match.flow_matcher import sample_bilinear
from epitransfer.pipeline.match.tracker import Tracker
from epitransfer.pipeline.products.meshes import kernels
from epitransfer.pipeline.products.meshes.tiles import look_at
from epitransfer.pipeline.products.meshes.triangles import Mesh, MeshPart
from epitransfer.pipeline.products.meshes.views import draw_parts, project, projection_matrix
from epitransfer.pipeline.products.rasters import kernels as raster_kernels
from epitransfer.pipeline.products.rasters.grid import Grid, Relief
from epitransfer.pipeline.products.rasters.gridding import Layer, average_cells, fill_surface
from epitransfer.pipeline.products.rasters.ortho.kernels import add_squares, sample_cells
from epitransfer.pipeline.products.rasters.sight import Obstacles
from epitransfer.pipeline.products.stereo.completion import complete_depths
from epitransfer.pipeline.products.stereo.consistency import RawDepths, check_depths
from epitransfer.pipeline.products.stereo.drawing import LentMap, draw_maps
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS
from epitransfer.pipeline.products.stereo.rivals import measure_rivals
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.views import PinholeView
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree
from epitransfer.pipeline.score.lidar_depth import HeightField
from tests.support.scenes.refinement_scenes import (
    Errors,
    chained,
    log_of,
    logged,
    matches_by_pair,
    refined_flight,
    straight,
)

DEPTH_M = 20.0
CALLS_PER_LOOP = 3


def photos_of_a_wall(width, height):
    """Two photos 1 m apart, and their camera."""
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(height, 2 * width)), (0, 0), 1.6)
    wall = (128.0 + 40.0 * noise / noise.std()).clip(0, 255).astype(np.uint8)
    camera = Camera("pinhole", width, height, 86.0, 86.0, 0.5 * width, 0.5 * height)
    moved = np.array([[1.0, 0.0, -camera.fx / DEPTH_M], [0.0, 1.0, 0.0]])
    return (wall[:, :width].copy(), cv2.warpAffine(wall, moved, (width, height))), camera


def match():
    images, camera = photos_of_a_wall(112, 84)
    sigmas = PoseSigmas(np.full(3, 0.01), np.full(3, 0.001))
    tracker = Tracker(112, 16.0, True, 4.0, DEPTH_M, None)
    ref, src = (
        tracker.prepare(image, camera, MeasuredPose(np.eye(3), np.array([x, 0.0, 0.0]), sigmas, sigmas))
        for x, image in enumerate(images)
    )
    assert tracker.match(replace(ref, tie_points=np.array([[50.0, 40.0, DEPTH_M]])), src).inlier.sum() > 12
    tracker.match(ref, src)
    features = root_sift(detect_features(images[0][:56, :56].copy(), 10).descriptors)
    mutual_matches(features, features[::-1].copy())
    sample_bilinear(np.dstack(images).astype(float), np.array([[3.3, 4.7], [-5.0, 500.0], [np.nan, 0.0]]))


def refine_and_fuse():
    truth = straight(4)
    pairs = chained(list(truth))
    refined_flight(
        log_of(logged(truth, Errors.none(4)), pairs), matches_by_pair(truth, pairs, np.random.default_rng(0), 30)
    )
    flight_fusion.compile_kernels()
    returns, queries = np.random.default_rng(0).normal(size=(2, 100, 3))
    SurfaceTree(returns).query(2.0 * queries, 5)
    find_nearest_places(*np.random.default_rng(0).normal(size=(2, 50, 2)))


def search_densely():
    images, camera = photos_of_a_wall(48, 24)
    views = [
        PinholeView.from_camera(camera, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3), 1)
        for x in (0.0, 1.0)
    ]
    ref, src = (GreyView(view, view.undistort(image, image)[0]) for view, image in zip(views, images, strict=True))
    seeds = np.random.default_rng(0).uniform((-2.0, -2.0, DEPTH_M - 1.0), (2.0, 2.0, DEPTH_M + 1.0), (20, 3))
    raw, other = (RawDepths.from_search(search_depths(one, [two], seeds, 1)) for one, two in ((ref, src), (src, ref)))
    # With several sources, walls are sought too; the plain stripe gives them a place to start.
    striped = GreyView(ref.view, np.where(np.arange(ref.grey.shape[1]) // 6 == 4, np.uint8(90), ref.grey))
    search_depths(striped, [src, src], seeds, 1)
    checked = check_depths(views[0], raw, [(views[1], other)], 200.0)
    whole = complete_depths(ref, raw, checked, [(views[1], other)], np.array([0.0, -1.0, 0.0]))
    whole.resample(views[0], np.zeros_like(checked.sigma))
    measure_rivals(ref, [src], whole.inverse, replace(DENSE_OPTIONS, rival_reach=1.0))
    draw_maps(views[1], [LentMap(views[0], checked.inverse, checked.sigma)])


def use_lenses():
    fisheye = Camera("fisheye", 320, 240, 175.0, 175.0, 160.0, 120.0, (0.02, -0.01, 0.0, 0.0))
    folded = replace(fisheye, model="brown", distortion=(-0.4, 0.0, 0.002, -0.001, 0.0), turn_rad=(0.01, -0.015, 0.01))
    rational = replace(folded, model="rational", distortion=(0.1, 0.0, 0.0, 0.0, 0.0, 0.2, 0.01, 0.0))
    for camera in (fisheye, folded, rational):
        rays = camera.rays(np.random.default_rng(0).uniform(0.0, 240.0, (20, 2)))
        camera.project(rays)
        ray_derivatives(camera, rays)


def render():
    camera = Camera("pinhole", 24, 18, 17.0, 17.0, 12.0, 9.0)
    site = Site.from_seed(7)
    poses = simulate_trajectory(site.terrain, 4, 7)
    # Without shadows, which take long.
    shader = Shader(site, NoiseTexture.from_seed(7), np.ones((2, 2), np.float32), np.zeros(2), 1.0)
    Renderer(camera, camera_rays(camera), shader).render(poses.rotation_enu_from_cam[1], poses.centre_in_enu_m[1])


def mesh():
    view = look_at(np.array([[0.0, 0.0, 0.0], [8.0, 8.0, 8.0]]), np.array([0.1, 0.2, -1.0]), 0.5)
    corners = np.random.default_rng(0).uniform(-4.0, 12.0, (12, 3, 3))
    found, size = Mesh.from_corners(corners), (view.pinhole.height, view.pinhole.width)
    places = np.random.default_rng(1).random((36, 2), np.float32)
    depths = draw_parts(view, [(MeshPart(found, places, b""), np.arange(48, dtype=np.uint8).reshape(4, 4, 3))])[1]
    sight, first = np.dstack([depths, np.ones(size, np.float32)]), np.zeros(3, np.int64)
    kernels.rate_triangles(project(view, found.vertices), found.triangles, np.ones(12), sight, np.zeros(12, np.float32))
    sums, distances = np.zeros((1, 2, 512), np.float32), np.zeros((8, 8, 16), np.float32)
    kernels.add_distances(projection_matrix(view), sight, first[None], first[:1], sums)
    heights = np.where(np.eye(8), np.nan, 7.5).astype(np.float32)
    kernels.average_distances(sums, np.array([[[0, -1]]]), heights, (2, 0.06, 0.25), distances, distances > 0.0)
    kernels.blur_line(distances.ravel(), 3, np.float32([0.6, 0.15, 0.05]), np.zeros(distances.size, np.float32))


def rasters():
    rng, grid = np.random.default_rng(0), Grid(0.0, 20.0, 1.0, 20, 24)
    parts = [(rng.integers(0, 400, 200), np.full(200, 0.1), 3.0 * rng.random((2, 200)))] * 2
    heights = average_cells(grid, parts, 2, Layer.HIGHEST)[2][0]
    fill_surface(heights, 0.1, np.zeros(grid.shape))
    heights = fill_surface(heights, 0.1)[0]
    Obstacles([Relief(grid, heights)]).hide(rng.uniform((-2, -2, 0), (26, 22, 4), (50, 3)), np.array([30.0, 9.0, 20.0]))
    HeightField(np.zeros(2), 1.0, heights).cast(
        np.array([26.0, 9.0, 9.0]), rng.normal(size=(200, 3)), np.full(200, 40.0)
    )
    sample_cells(heights, grid, grid.padded(2), np.arange(24), np.arange(24), beyond=0.0)
    add_squares(np.full((2, 2, 2, 3), 200, np.uint8), np.array([[0, 1], [0, 1]]), np.zeros((2, 4, 3), np.uint8))
    sights, (x, y) = rng.uniform(-9.0, 9.0, (3, 50)).astype(np.float32), np.float32(rng.uniform(-12.0, 12.0, (2, 5)))
    raster_kernels.find_lowest_rays(sights, x, y, 1.0, np.full((14, 8), np.inf, "f4"), np.zeros((5, 5), "f4"))


def arrays_in(value):
    if isinstance(value, tuple):
        return [array for part in value for array in arrays_in(part)]
    # The unused part of a loop's scratch array may hold any bits, also a signalling NaN.
    with np.errstate(invalid="ignore"):
        return [] if value is None else [np.asarray(value, float)]


def drop_places(loop, result, arguments):
    """A sample right on a pixel may fall to either side, with the same grey value. Only scratch arrays show it."""
    names = inspect.signature(loop.py_func).parameters
    is_sampling = loop.__name__ in {"_fit_patches", "_search_lines"}
    kept = (value for name, value in zip(names, arguments, strict=False) if name not in {"indices", "shares"})
    return result, tuple(kept if is_sampling else arguments)


@pytest.mark.costly
@pytest.mark.parametrize("work", [match, refine_and_fuse, search_densely, use_lenses, render, mesh, rasters])
def test_python_gives_the_results_of_the_compiled_loops(work, monkeypatch):
    # Loops that call others can be compiled only before these are replaced.
    work()
    modules = [module for name, module in sys.modules.items() if name.startswith("epitransfer.pipeline.")]
    loops = [(module, *item) for module in modules for item in vars(module).items() if isinstance(item[1], Dispatcher)]
    calls = defaultdict(list)

    def recorded(loop, *arguments):
        before, result = copy.deepcopy(arguments), loop(*arguments)
        calls[loop].append((before, copy.deepcopy((result, arguments))))
        return result

    for module, name, loop in loops:
        monkeypatch.setattr(module, name, partial(recorded, loop))
    work()
    for module, name, loop in loops:
        monkeypatch.setattr(module, name, loop.py_func)
    assert calls
    for loop, made in calls.items():
        for arguments, expected in made[:CALLS_PER_LOOP]:
            with np.errstate(all="ignore"):
                found = loop.py_func(*arguments), arguments
            results = (arrays_in(drop_places(loop, *one)) for one in (found, expected))
            for ours, theirs in zip(*results, strict=True):
                size = np.abs(theirs[np.isfinite(theirs)]).max(initial=0.0)
                # Scores are rounded to bytes. A peak's weight is a second difference of nearly equal correlations in
                # single precision, which keeps a digit less.
                slack = {"score_tiles": 1.0, "find_peaks": 3e-3 * size}.get(loop.__name__, 1e-4 * size)
                np.testing.assert_allclose(ours, theirs, rtol=1e-3, atol=slack, err_msg=loop.__name__)


@pytest.mark.slow
def test_a_second_process_compiles_nothing():
    command = [sys.executable, "-c", "from epitransfer.stages.commands import workers; workers.compile_all()"]
    subprocess.run(command, check=True)
    assert subprocess.run(command, check=True, capture_output=True, text=True).stderr == ""
