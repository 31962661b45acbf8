"""Depth maps of a floating roof over sloping ground; the photos are ray-cast here, with OpenCV's lens models."""

from dataclasses import replace

import cv2
import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose, relative_pose_with_covariance
from epitransfer.pipeline.core.geometry.transfer import VirtualView, transfer_depths
from epitransfer.pipeline.products.stereo.completion import complete_depths
from epitransfer.pipeline.products.stereo.consistency import STRIDE, RawDepths, check_depths
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.sweep_kernels import map_pixel
from epitransfer.pipeline.products.stereo.view_selection import plan_views
from epitransfer.pipeline.products.stereo.views import PinholeView

BROWN = Camera("brown", 320, 240, 260.0, 263.0, 163.0, 117.0, (-0.15, 0.04, 0.002, -0.001, 0.0))
FISHEYE = Camera("fisheye", 320, 240, 175.0, 175.0, 160.0, 120.0, (0.02, -0.01, 0.0, 0.0))
ROLLING = replace(BROWN, readout_s=0.05, turn_rad=(0.01, -0.015, 0.01))
SIDEWAYS = [(0, 0, 0), (3, 0, 0), (-3, 0.5, 0), (0, 3, 0.5), (0.5, -3, 0)]
TOWARDS = [(0, 0, 0), (0, 0, -4), (0, 0, 4), (0, 0, -8)]
PIXELS = np.stack(np.meshgrid(np.arange(320.0), np.arange(240.0)), axis=-1).reshape(-1, 2)


def texture(seed, points):
    noise = np.random.default_rng(seed).normal(size=(512, 512)).astype(np.float32)
    image = 128.0 + sum(50.0 * size * cv2.GaussianBlur(noise, (0, 0), size) for size in (1.2, 4.0))
    at = (points[..., :2] * 10.0).astype(np.float32)
    return cv2.remap(image, at, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REFLECT)


def in_pond(points, margin_m=0.0):
    return np.all(np.abs(points[..., :2] - (-8.0, 0.0)) < 7.0 - margin_m, axis=-1)


def cast(camera, pose, velocity):
    """Depths and points of all pixels. The world's z axis points away from the cameras."""
    undistort = cv2.fisheye.undistortPoints if camera.model == "fisheye" else cv2.undistortPoints
    xy = undistort(PIXELS[:, None], camera.calibration_matrix, np.array(camera.distortion)).reshape(-1, 2)
    share = (PIXELS[:, 1:] + 0.5) / 240 - 0.5
    rays = Rotation.from_rotvec(share * camera.turn_rad).apply(np.column_stack([xy, np.ones(len(xy))]))
    rays, start = rays / rays[:, 2:] @ pose.rotation.T, pose.centre + share * camera.readout_s * velocity
    ground, roof = (30.0 - start @ (0.1, 0.0, 1.0)) / (rays @ (0.1, 0.0, 1.0)), (24.0 - start[:, 2]) / rays[:, 2]
    depth = np.where(np.all(np.abs((start + roof[:, None] * rays)[:, :2] - (7.0, 3.0)) < 3.0, axis=1), roof, ground)
    return depth.reshape(240, 320), (start + depth[:, None] * rays).reshape(240, 320, 3)


def first_map(camera, centres, pond=None):
    """Depth, sigma, true depth, true points and dense points of the first photo. No seed lies on the roof."""
    rng, photos, truths = np.random.default_rng(0), {}, []
    for k, centre in enumerate(centres):
        pose = CameraPose(Rotation.from_rotvec(rng.normal(0.0, 0.04, 3)).as_matrix(), np.array(centre, float))
        velocity = rng.normal(0.0, 10.0, 3) * (1.0, 1.0, 0.0)
        depth, points = cast(camera, pose, velocity)
        grey = np.where(points[..., 2] < 24.01, texture(1, points), texture(0, points))
        grey = np.where(in_pond(points), pond(k, points), grey) if pond else grey
        grey = (grey * (1.0 - 0.08 * k) + rng.normal(0.0, 1.0, grey.shape)).clip(0, 255).astype(np.uint8)
        view = PinholeView.from_camera(camera, pose, velocity, 2)
        photos[str(k)] = GreyView(view, view.undistort(grey, grey)[0])
        truths.append((depth, points))
    seeds = truths[0][1][40:200:20, 40:280:20]
    views = {name: photo.view for name, photo in photos.items()}
    plans = list(plan_views(views, {("0", name): seeds[seeds[..., 2] > 25.0] for name in list(views)[1:]}))
    raw = {
        name: RawDepths.from_search(search_depths(photos[name], [photos[src] for src in plan.sources], plan.seeds, 2))
        for name, plan in zip(photos, plans, strict=True)
    }
    others = [(views[name], raw[name]) for name in plans[0].neighbours]
    checked = check_depths(views["0"], raw["0"], others, 200.0)
    whole = complete_depths(photos["0"], raw["0"], checked, others, np.array([0.0, 0.0, -1.0]))
    kept = checked.inverse > 0.0
    dense = views["0"].points(STRIDE * np.argwhere(kept)[:, ::-1], 1.0 / checked.inverse[kept])
    return *whole.resample(views["0"], np.zeros_like(checked.sigma)), *truths[0], dense


@pytest.mark.slow
@pytest.mark.parametrize(
    ("camera", "centres", "filled", "median"),
    [
        pytest.param(BROWN, SIDEWAYS, 0.9, 0.002, id="sideways"),
        pytest.param(BROWN, SIDEWAYS[:2], 0.75, 0.003, id="two photos"),
        pytest.param(BROWN, TOWARDS, 0.8, 0.004, id="towards the scene"),
        pytest.param(FISHEYE, SIDEWAYS, 0.9, 0.003, id="fisheye"),
        pytest.param(ROLLING, SIDEWAYS, 0.9, 0.002, id="rolling shutter"),
    ],
)
def test_depths_and_sigmas_fit_the_truth(camera, centres, filled, median):
    depth, sigma, truth, points, _ = first_map(camera, centres)
    known, error = np.isfinite(depth), np.abs(depth - truth)
    assert known.mean() > filled
    assert np.median((error / truth)[known]) < median
    assert np.mean((error / truth)[known] > 0.05) < 0.015
    assert np.mean(error[points[..., 2] < 24.01] < 0.5) > 0.8
    assert np.mean((error < 2.0 * sigma)[known]) > 0.9
    assert np.median((error / sigma)[known]) > 0.15


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, 5])
@pytest.mark.parametrize("pond", [lambda k, points: texture(k + 2, points), lambda *_: 90.0], ids=["waves", "plain"])
def test_water_gives_no_points_and_only_guesses_with_large_sigmas(pond, count):
    depth, sigma, truth, points, dense = first_map(BROWN, SIDEWAYS[:count], pond)
    water, land = in_pond(points, 1.0), ~in_pond(points)
    assert np.mean(in_pond(dense, 1.0)) < 0.02 * water.mean()
    assert np.isfinite(depth[land]).mean() > 0.7
    assert np.mean((np.abs(depth - truth) > 2.0 * sigma)[water]) < 0.03
    # The filter that the manual suggests. It lets some guesses through that are near the bank, and right.
    assert np.mean((sigma < 0.02 * depth)[in_pond(points, 1.5)]) < 0.02
    assert np.mean((np.abs(depth - truth) > 2.0 * sigma)[water] & (sigma < 0.02 * depth)[water]) < 0.005
    assert np.mean((sigma < 0.02 * depth)[land]) > 0.7


@pytest.mark.slow
def test_a_hovering_camera_gets_no_depths():
    assert np.isnan(first_map(BROWN, [(0, 0, 0), (0.01, 0, 0), (0, 0.01, 0)])[0]).all()


@pytest.mark.parametrize("virtual", VirtualView)
def test_the_searched_depth_is_the_epipolar_transfer_of_its_match(virtual):
    turned = CameraPose(Rotation.from_rotvec((0.1, -0.05, 0.3)).as_matrix(), np.array([1.0, 2.0, 3.0]))
    ref, src = (
        PinholeView.from_camera(BROWN, one, np.zeros(3), 1) for one in (CameraPose(np.eye(3), np.zeros(3)), turned)
    )
    u, v, _ = map_pixel(ref.mapping_to(src), *np.float32([40.0, 70.0, 1.0 / 25.0, 120.0]))
    rays = ref.pinhole.rays(np.array([[40.0, 70.0]])).T[:2], src.pinhole.rays(np.array([[u, v]])).T[:2]
    pose = relative_pose_with_covariance(ref.pose, src.pose, np.zeros((6, 6)))
    assert transfer_depths(*rays, pose, virtual) == pytest.approx(25.0, rel=1e-4)
