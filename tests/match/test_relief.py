"""Further corners are matched around what stands up, and nowhere else."""

from dataclasses import replace

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.match.tracker import Tracker


def test_a_box_gets_more_matches_and_the_ground_keeps_its_spacing():
    noise = np.random.default_rng(0).integers(0, 256, (2, 150, 200), np.uint8)
    ground, roof = (cv2.resize(one, (800, 600), interpolation=cv2.INTER_CUBIC) for one in noise)
    # 3 m apart and 30 m up: the ground moves by 60 px, and a roof of 5 m by 72.
    images = ground[:480, :640].copy(), ground[:480, 60:700].copy()
    images[0][200:280, 300:380] = images[1][200:280, 228:308] = roof[:80, :80]
    sigmas = PoseSigmas(np.full(3, 0.02), np.full(3, 0.002))
    poses = [MeasuredPose(np.diag([1.0, -1.0, -1.0]), np.array([x, 0.0, 30.0]), sigmas, sigmas) for x in (0.0, 3.0)]
    camera, tracker = Camera("pinhole", 640, 480, 600.0, 600.0, 319.5, 239.5), Tracker(640, 20.0, True, 4.0, 30.0, 0.0)
    counts = []
    for one in (replace(tracker, relief=None), tracker):
        found = one.match(*map(one.prepare, images, [camera] * 2, poses))
        found = found.take(found.inlier)
        from_box_px = np.abs(found.ref_px - (339.5, 239.5)).max(axis=1) - 40.0
        off_px = (found.ref_px - found.src_px)[:, 0] - np.where(from_box_px < 0.0, 72.0, 60.0)
        assert np.abs(off_px[np.abs(from_box_px) > 2.0]).max() < 1.0
        counts.append([np.sum(from_box_px < 0.0), np.sum(from_box_px > 60.0)])
    on_box, far_away = np.divide(counts[1], counts[0])
    assert on_box > 2.0
    assert 1.0 <= far_away < 1.02
