"""A house and a pole, seen steeply from above; the truth is the ray cast of their solids."""

import cv2
import numpy as np
import pytest
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.example.solids import Building, Pole
from epitransfer.pipeline.products.stereo.consistency import STRIDE, RawDepths, check_depths
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.views import PinholeView

CAMERA = Camera("pinhole", 400, 320, 400.0, 400.0, 199.5, 159.5)
GROUND = Building(0.0, 0.0, 99.0, 99.0, 0.0, -1.0, 0.0)
HOUSE, POLE = Building(9.0, 0.0, 4.0, 3.0, 0.0, -1.0, 7.0), Pole(-6.0, 4.0, 0.25, -1.0, 6.0)
CENTRES = [(0.0, 0.0), (-4.0, 0.5), (3.0, -3.0), (0.5, 4.0), (-2.0, -4.0)]


def cast(view, pixels):
    """The depths of pixels (n, 2)."""
    rays = view.pinhole.rays(pixels) @ view.pose.rotation.T
    return np.min([solid.cast(view.pose.centre, rays)[0] for solid in (GROUND, HOUSE, POLE)], axis=0)


def photograph(centre):
    pose = CameraPose(np.diag([1.0, -1.0, -1.0]), np.array([*centre, 30.0]))
    view, rng = PinholeView.from_camera(CAMERA, pose, np.zeros(3), 2), np.random.default_rng(0)
    pixels = np.argwhere(np.ones((view.pinhole.height, view.pinhole.width)))[:, ::-1].astype(float)
    points = view.points(pixels, cast(view, pixels)).astype(np.float32)
    waves = rng.normal(0.0, (6.0, 6.0, 1.5), (30, 3)).astype(np.float32)
    grey = 128.0 + 8.0 * np.sin(points @ waves.T + np.arange(30, dtype=np.float32)).sum(axis=1)
    return GreyView(
        view, cv2.GaussianBlur(grey.reshape(view.pinhole.height, -1), (0, 0), 0.5).clip(1, 255).astype("u1")
    )


@pytest.mark.slow
def test_walls_and_poles_get_points_with_honest_sigmas():
    photos = [photograph(centre) for centre in CENTRES]
    seeds = np.random.default_rng(0).uniform((-8.0, -8.0, -0.1), (4.0, 8.0, 0.1), (50, 3))
    maps = [
        (ref.view, RawDepths.from_search(search_depths(ref, [src for src in photos if src is not ref], seeds, 2)))
        for ref in photos
    ]
    points, misses = [], []
    for view, raw in maps:
        checked = check_depths(view, raw, [other for other in maps if other[0] is not view], 100.0)
        pixels, depth_m = STRIDE * np.argwhere(checked.is_best)[:, ::-1], 1.0 / checked.inverse[checked.is_best]
        points.append(view.points(pixels, depth_m))
        misses.append(np.abs(cast(view, pixels.astype(float)) / depth_m - 1.0) / checked.sigma[checked.is_best])
    points, misses = np.vstack(points), np.concatenate(misses)
    tree, along = cKDTree(points), np.linspace(0.0, 1.0, 20)
    wall = [(6.0, 7.0 * a - 3.5, 0.5 + 6.0 * b) for a in along for b in along]
    assert np.mean(tree.query(wall)[0] < 0.25) > 0.9
    assert np.mean(tree.query([(-5.8, 3.85, 0.5 + 5.0 * a) for a in along])[0] < 0.25) > 0.9
    upright = (points[:, 2] > 0.5) & (points[:, 2] < 6.5)
    on_house = np.abs(np.max(np.abs(points[:, :2] - (9.0, 0.0)) - (3.0, 4.0), axis=1)) < 0.25
    on_pole = np.hypot(points[:, 0] + 6.0, points[:, 1] - 4.0) < 0.5
    assert np.mean((on_house | on_pole)[upright]) > 0.98
    assert np.mean(misses[upright] < 2.0) > 0.9
    assert np.median(misses[upright]) > 0.15
