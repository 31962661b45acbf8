"""The released loops of the dense search, on a wall whose depth is known."""

import cv2
import numpy as np
import pytest

from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.stereo import sweep_kernels as kernels
from pipeline.stereo.views import PinholeView


@pytest.mark.slow
def test_they_find_a_wall():
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(48, 72)), (0, 0), 1.0)
    wall, camera = (128 + 30 * noise / noise.std()).clip(1, 255).astype("u1"), Camera("pinhole", 64, 48, 80, 80, 32, 24)
    ref, src = (
        PinholeView.from_camera(camera, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3), 0) for x in (0, 1)
    )
    # 4 px of parallax, at 20 m.
    grey, inner = wall[:, :64].copy(), np.s_[8:40, 16:56]
    warps = kernels.pack_corners(wall[:, 4:68].copy())[None], np.array([ref.mapping_to(src)])
    flat, offsets = np.zeros((1, 48, 64), "f4"), np.arange(8, dtype="f4") / 80
    support = kernels.score_surfaces(grey, 20.0, *warps, np.float32([[1, 0]]), flat, offsets, 0.0, 100.0)
    best = kernels.pick_along_paths(support, grey, 10, np.full(256, 80, np.int16))
    assert np.abs(best[inner] - 4.0).max() < 0.3
    weight, change, _ = kernels.measure_peaks(grey, 20.0, *warps, flat[0] + np.float32(4.3 / 80))
    assert abs(4.3 + 80 * change[inner].sum() / weight[inner].sum() - 4.0) < 0.1

    labels, total = flat + offsets[:, None, None], np.zeros((8, 48, 64), "f4")
    kernels.add_vertical_paths(np.moveaxis(support, 2, 0).astype("f4", "C"), labels, flat[0] + 80, 800.0, 1, total)
    assert np.all(kernels.pick_cheapest(total, labels)[inner] == offsets[4])
