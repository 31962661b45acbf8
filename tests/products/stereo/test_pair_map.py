"""The depth map of two arrays, against walls at known distances."""

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.stereo.pair_map import depth_map_from_pair

CAMERA = Camera("pinhole", 320, 240, 300.0, 300.0, 159.5, 119.5)
POSES = [CameraPose(np.eye(3), np.array([x, 0.0, 0.0])) for x in (0.0, 1.0)]
PLAIN, BOX, SKY = np.s_[160:210, 60:120], np.s_[110:180, 190:260], np.s_[:60]


def pattern(seed):
    noise = cv2.GaussianBlur(np.random.default_rng(seed).normal(size=(240, 320)), (0, 0), 1.5)
    return 110.0 + 30.0 * noise / noise.std()


def photos(wall_px, box_px):
    """A wall with a plain patch, a box before it, and the sky above; both are shifted by whole pixels."""
    wall, box = pattern(0), np.full((240, 320), np.nan)
    wall[PLAIN], wall[SKY], box[BOX] = 100.0, 220.0, pattern(1)[BOX]
    for k in (0, 1):
        near, far = np.roll(box, -k * box_px, axis=1), np.roll(wall, -k * wall_px, axis=1)
        noise = np.random.default_rng(k + 2).normal(size=far.shape)
        yield (np.where(np.isnan(near), far, near) + noise).clip(0, 255).astype(np.uint8)


@pytest.mark.slow
@pytest.mark.parametrize(("wall_px", "box_px"), [(20, 32), pytest.param(4, 9, id="far", marks=pytest.mark.slow)])
def test_plain_places_are_filled_edges_are_sharp_and_the_sky_is_empty(wall_px, box_px):
    depth, sigma = depth_map_from_pair(*photos(wall_px, box_px), CAMERA, *POSES, sigma_m=0, sigma_deg=0)
    truth = np.full((240, 320), 300.0 / wall_px)
    truth[BOX] = 300.0 / box_px
    right = np.abs(300.0 / depth - 300.0 / truth) < 1.0
    assert right[64:, 40:].mean() > 0.97
    assert right[PLAIN].mean() > 0.95
    assert right[BOX].mean() > 0.97
    assert np.isnan(depth[:50]).all()
    assert np.array_equal(np.isnan(depth), np.isnan(sigma))
    assert np.mean((np.abs(depth - truth) < 2.0 * sigma)[64:, 40:]) > 0.95
    assert np.nanmedian(sigma[PLAIN]) > 3.0 * np.nanmedian(sigma[80:140, 60:120])


def test_a_plain_bright_wall_in_a_room_gets_its_depth_with_a_large_sigma():
    # The photos of the sky, with a fifth of the baseline.
    poses = [CameraPose(pose.rotation, pose.centre / 5.0) for pose in POSES]
    depth, sigma = depth_map_from_pair(*photos(20, 32), CAMERA, *poses, sigma_m=0, sigma_deg=0)
    assert np.mean(np.abs(depth[:50, 40:] / 3.0 - 1.0) < 0.05) > 0.9
    assert np.nanmin((sigma / depth)[:50]) > 0.3


@pytest.mark.slow
def test_a_plain_floor_is_no_water():
    rows = np.arange(240)[:, None]
    truth_px = np.maximum(rows // 8, 15) + np.zeros(320, int)
    # The floor begins below the middle, and has a patterned border.
    scene = np.hstack([pattern(0), pattern(1)])
    scene[135:228, 70:290] = 90.0
    images = (scene[rows, np.arange(320) + shift] + pattern(k + 2) / 30.0 for k, shift in enumerate((0, truth_px)))
    depth, _ = depth_map_from_pair(*(image.clip(0, 255).astype(np.uint8) for image in images), CAMERA, *POSES)
    assert np.mean((np.abs(300.0 / depth - truth_px) < 1.0)[140:225, 100:280]) > 0.9


@pytest.mark.slow
def test_what_only_one_photo_shows_gets_a_large_sigma():
    left, right = photos(20, 32)
    left[70:150, 50:170] = pattern(5)[70:150, 50:170].clip(0, 255)
    depth, sigma = depth_map_from_pair(left, right, CAMERA, *POSES, sigma_m=0, sigma_deg=0)
    assert np.mean((sigma > 0.3 * depth)[75:145, 55:165]) > 0.9
    assert np.mean((sigma < 0.05 * depth)[195:, 140:]) > 0.9


@pytest.mark.slow
def test_a_smaller_search_gives_all_pixels_and_the_sigma_of_the_baseline():
    depth, sigma = depth_map_from_pair(*photos(20, 32), CAMERA, *POSES, sigma_m=0.02, max_image_px=200)
    assert depth.shape == (240, 320)
    assert np.nanmedian(depth[80:140, 60:120]) == pytest.approx(15.0, rel=0.1)
    assert 0.02 * 2**0.5 < np.nanmedian(sigma / depth) < 0.2


def test_bad_arguments_are_refused():
    images = list(photos(20, 32))
    with pytest.raises(UsageError, match="max_image_px"):
        depth_map_from_pair(*images, CAMERA, *POSES, max_image_px=0)
    with pytest.raises(EmptyResultError):
        depth_map_from_pair(*images, CAMERA, POSES[0], POSES[0])
