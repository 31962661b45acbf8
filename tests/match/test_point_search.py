"""The search along epipolar lines on a wall with a box before it, which is drawn ray by ray."""

from dataclasses import replace

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.match.point_search import search_lines
from epitransfer.pipeline.match.sampling import pair_rows
from epitransfer.pipeline.match.tracker import Tracker

PINHOLE = Camera("pinhole", 640, 480, 500.0, 500.0, 319.5, 239.5)
CAMERAS = {
    "pinhole": PINHOLE,
    "barrel": replace(PINHOLE, model="brown", distortion=(-0.2, 0.05, 0.0, 0.0, 0.0)),
    "fisheye": replace(PINHOLE, model="fisheye", fx=420.0, fy=420.0, distortion=(0.0,) * 4),
    "rolling": replace(PINHOLE, turn_rad=(0.01, -0.02, 0.01)),
}
WALL_M, BOX_M = 20.0, 17.0
TEXTURE = 128.0 + 300.0 * cv2.GaussianBlur(np.random.default_rng(1).normal(size=(1500, 1500)), (0, 0), 2.5)


def points_seen(camera, pose, pixels):
    rays = camera.rays(pixels) @ pose.rotation.T
    box, wall = (pose.centre + rays * (z - pose.centre[2]) / rays[..., 2:] for z in (BOX_M, WALL_M))
    return np.where(np.abs(box[..., :2] - (4.0, 2.0)).max(axis=-1, keepdims=True) < 2.5, box, wall)


def draw(camera, pose):
    points = points_seen(camera, pose, np.dstack(np.meshgrid(np.arange(640.0), np.arange(480.0))))
    places = (30.0 * points[..., :2] + 200.0 * (WALL_M - points[..., 2:]) + 750.0).astype(np.float32)
    return cv2.remap(TEXTURE, places, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_WRAP).clip(0, 255).astype(np.uint8)


@pytest.mark.slow
@pytest.mark.parametrize("lens", CAMERAS)
@pytest.mark.parametrize("centre", [(4.0, 1.0, 0.0), (0.0, 0.0, -3.0), (0.3, 0.0, 3.0)])
def test_any_motion_finds_a_box_that_no_tie_point_shows(lens, centre):
    camera, sigmas = CAMERAS[lens], PoseSigmas(np.full(3, 0.1), np.full(3, 0.005))
    ref = MeasuredPose(np.eye(3), np.zeros(3), sigmas, sigmas)
    src = MeasuredPose(rotation_from_vector(np.array([0.02, -0.05, 0.6])), np.array(centre), sigmas, sigmas)
    tracker = Tracker(640, 14.0, True, 4.0, WALL_M, None)
    one, other = (tracker.prepare(draw(camera, pose), camera, pose) for pose in (ref, src))
    ties = np.array([(u, v, WALL_M) for u in (50.0, 600.0) for v in (50.0, 430.0)])
    # With twins everywhere, the optical flow is not used.
    found = tracker.match(
        replace(one, tie_points=ties, twins=1.0), replace(other, pose=replace(src, centre=src.centre + 0.03))
    )
    found = found.take(found.inlier)
    points = points_seen(camera, ref, found.ref_px)
    error = np.linalg.norm(camera.project((points - src.centre) @ src.rotation) - found.src_px, axis=1)
    assert len(error) > 600
    assert np.count_nonzero(points[:, 2] < 18.0) > 40
    assert np.median(error) < 0.05
    assert np.mean(error > 1.0) < 0.02


def test_correlations_are_those_of_opencv():
    ref, src = (np.ascontiguousarray(TEXTURE[k : k + 60, :200].clip(0, 255), np.uint8) for k in (0, 1))
    pixel, ends = np.array([[100.0, 30.0]]), np.array([[[-30.0, 0.0]], [[30.0, 0.0]]])
    found, best, second = search_lines(pair_rows(ref), pair_rows(src), pixel, pixel, *ends, np.eye(2)[None])
    scores = cv2.matchTemplate(src[26:35, 63:138], ref[26:35, 96:105], cv2.TM_CCOEFF_NORMED)[0]
    peaks = np.sort(scores[1:-1][(scores[1:-1] > scores[:-2]) & (scores[1:-1] > scores[2:])])
    assert found[0] == pytest.approx((67 + scores.argmax(), 30.0), abs=0.5)
    assert (best[0], second[0]) == pytest.approx((peaks[-1], peaks[-2]), abs=0.02)


def test_lines_of_any_kind_stay_inside_the_image():
    rng = np.random.default_rng(2)
    image = rng.integers(0, 256, (40, 50), np.uint8)
    pieces = [rng.normal(20.0, 30.0, (3000, 2)) for _ in range(4)] + [rng.normal(size=(3000, 2, 2))]
    for values in pieces:
        values.flat[rng.integers(values.size, size=300)] = rng.choice([np.nan, np.inf, -np.inf, 0.0, 1e30], 300)
    found, best, _ = search_lines(pair_rows(image), pair_rows(image), *pieces)
    assert np.count_nonzero(best > -1.0) > 10
    assert np.all((found[best > -1.0] >= 4.0) & (found[best > -1.0] <= (45.0, 35.0)))
