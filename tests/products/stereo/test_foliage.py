"""A wavy canopy whose leaves differ in each photo, and whose boughs do not. The truth is its formula."""

from dataclasses import replace

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.consistency import STRIDE, CheckedDepths
from epitransfer.pipeline.products.stereo.foliage import add_foliage, sweep_foliage
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS
from epitransfer.pipeline.products.stereo.sweep import GreyView
from epitransfer.pipeline.products.stereo.views import PinholeView, grid_pixels

pytestmark = pytest.mark.slow

CAMERA, FLYING_M = Camera("pinhole", 480, 384, 400.0, 400.0, 239.5, 191.5), 40.0
CENTRES = [(0.0, 0.0), (-7.0, 0.5), (7.0, -1.0), (0.5, 7.0)]


def canopy_m(xy):
    return 10.0 + 1.5 * np.sin(xy[..., 0] / 3.0) * np.cos(xy[..., 1] / 4.0)


def noise(seed, shape, sigma_px):
    values = cv2.GaussianBlur(np.random.default_rng(seed).normal(size=shape).astype("f4"), (0, 0), sigma_px)
    return values / values.std()


def photograph(number, boughs_seed):
    pose = CameraPose(np.diag([1.0, -1.0, -1.0]), np.array([*CENTRES[number], FLYING_M]))
    view = PinholeView.from_camera(CAMERA, pose, np.zeros(3), 2)
    shape = view.pinhole.height, view.pinhole.width
    pixels, depth_m = np.argwhere(np.ones(shape))[:, ::-1], np.full(np.prod(shape), 30.0)
    for _ in range(12):
        depth_m = FLYING_M - canopy_m(view.points(pixels, depth_m))
    places = (10.0 * view.points(pixels, depth_m)[:, :2] + 400.0).astype("f4").reshape(*shape, 2)
    boughs = cv2.remap(noise(boughs_seed, (800, 800), 2.5), places, None, cv2.INTER_LINEAR)
    return GreyView(view, (110.0 + 14.0 * boughs + 25.0 * noise(100 + number, shape, 0.7)).clip(1, 255).astype("u1"))


def find_points(boughs_seeds, options=DENSE_OPTIONS):
    """The first photo's share of coarse samples with a point; their errors in m, and in sigmas."""
    photos = [photograph(*one) for one in enumerate(boughs_seeds)]
    view = photos[0].view
    # The sparse points lie on the ground, 10 m below.
    seeds = view.points(grid_pixels(view.pinhole, 4), np.full(16, FLYING_M))
    empty = np.zeros(np.array(photos[0].grey.shape) // STRIDE, np.float32)
    own, *others = (
        (ref.view, sweep_foliage(ref, [src for src in photos if src is not ref], seeds, empty, 1, options))
        for ref in photos
    )
    found, _ = add_foliage(CheckedDepths(empty, empty, empty, empty > 0.0), *own, others, 100.0, options)
    is_kept = found.inverse > 0.0
    depth_m = 1.0 / found.inverse[is_kept]
    points = view.points(STRIDE * np.argwhere(is_kept)[:, ::-1], depth_m)
    errors_m = np.abs(points[:, 2] - canopy_m(points))
    assert np.all(found.spacing[is_kept] == 2)
    return 4.0 * is_kept.mean(), errors_m, errors_m / (found.sigma[is_kept] * depth_m)


def test_boughs_give_points_far_above_the_sparse_ones():
    share, errors_m, misses = find_points([0] * 4)
    assert share > 0.8
    assert np.quantile(errors_m, 0.99) < 1.0
    assert 0.55 < np.mean(misses < 1.0) < 0.95


def test_photos_of_different_woods_give_hardly_any():
    assert find_points([1, 2, 3, 4])[0] < 0.005
    assert find_points([1, 2, 3, 4], replace(DENSE_OPTIONS, foliage_patch=0))[0] > 0.05
