"""A red post before a wall with a faint pattern. The first search has made the post too wide."""

from dataclasses import replace

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.edges import ColourView, NearPhotos, search_edges
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS
from epitransfer.pipeline.products.stereo.sweep import GreyView
from epitransfer.pipeline.products.stereo.views import PinholeView, grid_pixels

pytestmark = pytest.mark.slow

CAMERA = Camera("pinhole", 240, 96, 200.0, 200.0, 120.0, 48.0)
# The parallax of both for a baseline of 1 m, px; and the columns of the post.
WALL_PX, POST_PX, POST = 10, 30, slice(100, 140)
STEP = 1.0 / CAMERA.fx


def pattern(seed):
    values = cv2.GaussianBlur(np.random.default_rng(seed).normal(size=(96, 400)), (0, 0), 1.0)
    return (25.0 * values / values.std())[..., None]


def photograph(x_m, paint):
    """With the true depths as its checked ones. `paint` are columns of the post that have the colour of the wall."""
    pose = CameraPose(np.eye(3), np.array([x_m, 0.0, 0.0]))
    view = PinholeView(CAMERA, CAMERA, pose, np.zeros(3))
    on_wall, on_post = (np.arange(240) + round(x_m * parallax) for parallax in (WALL_PX, POST_PX))
    is_post = (on_post >= POST.start) & (on_post < POST.stop)
    wall = (90.0, 150.0, 170.0) + pattern(0)[:, 50 + on_wall] / 12.0
    post = (160.0, 60.0, 50.0) + pattern(1)[:, 50 + on_post]
    post[:, np.isin(on_post, paint)] += (-70.0, 90.0, 120.0)
    colour = np.where(is_post[:, None], post, wall).clip(1, 255).astype(np.uint8)
    truth = np.tile(np.where(is_post, POST_PX, WALL_PX) * STEP, (96, 1)).astype(np.float32)
    grey = cv2.cvtColor(colour, cv2.COLOR_RGB2GRAY)
    return ColourView(GreyView(view, grey), colour[::2, ::2].copy(), truth[::2, ::2].copy()), truth


def search(grown_px, paint=(), options=DENSE_OPTIONS):
    (ref, truth), *others = (photograph(x_m, paint) for x_m in (0.0, -1.0, 1.0))
    photos = NearPhotos(
        ref, [one for one, _ in others], ref.photo.view.points(grid_pixels(CAMERA, 5), np.full(25, 20.0))
    )
    grown = cv2.dilate(truth, np.ones((1, 2 * grown_px + 1), np.uint8))
    found, sigma = search_edges(photos, grown, truth > 0.0, truth < 0.0, STEP, options)
    return np.abs(found - truth) / STEP, sigma / STEP


@pytest.mark.parametrize("grown_px", [0, 2, 15])
def test_the_post_gets_its_width_back(grown_px):
    error_px, sigma_px = search(grown_px)
    assert np.mean(np.sum(error_px > 1.0, axis=1)) < 1.5
    assert np.mean(error_px <= 2.0 * sigma_px + 1e-3) > 0.999
    # The sigma is large only at the edges.
    assert np.flatnonzero(np.median(sigma_px, axis=0) > 2.0).tolist() == pytest.approx([99, 100, 139, 140], abs=1)


def test_the_colours_alone_do_not_reach_so_far():
    error_px, _ = search(15, options=replace(DENSE_OPTIONS, edge_search=False))
    assert np.mean(np.sum(error_px > 1.0, axis=1)) > 20.0


def test_a_part_of_the_post_with_the_colour_of_the_wall_stays_where_it_matches():
    error_px, _ = search(0, paint=range(100, 115))
    assert np.mean(error_px[:, 103:115] < 1.0) > 0.95
