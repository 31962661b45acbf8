"""The released loops of the dense search, on a wall whose depth is known."""

import cv2
import numpy as np
import pytest

from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.stereo import consistency
from pipeline.stereo import sweep_kernels as kernels
from pipeline.stereo.edge_kernels import spread_values
from pipeline.stereo.views import PinholeView

NOISE = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(48, 72)), (0, 0), 1.0)
WALL = (128 + 30 * NOISE / NOISE.std()).clip(1, 255).astype("u1")
CAMERA = Camera("pinhole", 64, 48, 80, 80, 32, 24)
# 4 px of parallax, at 20 m.
REF, SRC = (
    PinholeView.from_camera(CAMERA, CameraPose(np.eye(3), np.array([x, 0.0, 0.0])), np.zeros(3), 0) for x in (0, 1)
)


@pytest.mark.slow
def test_they_find_a_wall():
    grey, inner = WALL[:, :64].copy(), np.s_[8:40, 16:56]
    warps = kernels.pack_corners(WALL[:, 4:68].copy())[None], np.array([REF.mapping_to(SRC)])
    flat, offsets = np.zeros((1, 48, 64), "f4"), np.arange(8, dtype="f4") / 80
    support = kernels.score_surfaces(grey, 20.0, *warps, np.float32([[1, 0]]), flat, offsets, 0.0, 100.0)
    best = kernels.pick_along_paths(support, grey, 10, np.full(256, 80, np.int16))
    assert np.abs(best[inner] - 4.0).max() < 0.3
    weight, change, _ = kernels.measure_peaks(grey, 20.0, *warps, flat[0] + np.float32(4.3 / 80))
    assert abs(4.3 + 80 * change[inner].sum() / weight[inner].sum() - 4.0) < 0.1

    labels, total = flat + offsets[:, None, None], np.zeros((8, 48, 64), "f4")
    kernels.add_vertical_paths(np.moveaxis(support, 2, 0).astype("f4", "C"), labels, flat[0] + 80, 800.0, 1, total)
    assert np.all(kernels.pick_cheapest(total, labels)[inner] == offsets[4])


@pytest.mark.slow
def test_three_probes_find_the_wall_in_a_brighter_photo():
    ref, src = WALL[None, :, :64] - np.float32(128), kernels.pack_corners(cv2.add(WALL[:, 4:68], 20))
    mapping, box, inverse = REF.mapping_to(SRC), (0, 0, 64, 40), np.full((48, 64), 4.3 / 80, "f4")
    probes, support, sums = (np.zeros((count, 48, 64), "f4") for count in (2, 3, 3))
    kernels.place_probes(mapping, box, inverse, probes)
    assert 80 * probes[:, 20, 30] == pytest.approx([3.7, 4.9])
    for surface, out in zip((probes[0], inverse, probes[1]), support, strict=True):
        kernels.add_support(ref, src, mapping, box, surface, out)
    assert not support[:, :, :3].any()
    assert not support[:, 40:].any()
    kernels.add_peaks(support, box, probes, sums)
    weight, change, peak = sums[:, 8:36, 16:56]
    assert np.sqrt(np.mean((4.3 + 80 * change / weight - 4.0) ** 2)) < 0.05
    assert peak.mean() == pytest.approx(1.0, abs=0.02)


@pytest.mark.slow
def test_confirmed_samples_become_the_depths_of_the_photo():
    inverse = np.tile(np.repeat(np.float32([0.0, 1 / 20]), 16), (24, 1))
    sigma, shared = np.full((24, 32), 0.003, "f4"), np.full((24, 32), 0.004, "f4")
    checked = consistency.CheckedDepths(inverse, sigma, np.full((24, 32), 2), inverse > 0)
    raw = consistency.RawDepths(np.full((48, 64), 1 / 20, "f4"), np.zeros((2, 24, 32), "f4"))
    depth_m, sigma_m = consistency.resample_to_photo(REF, raw, checked, shared)
    assert np.isnan(depth_m[:, :30]).all()
    assert depth_m[:, 34:60] == pytest.approx(20.0)
    assert sigma_m[:, 34:60] == pytest.approx(0.1, rel=0.01)


@pytest.mark.slow
def test_the_loops_at_edges_need_no_limits():
    costs, values = np.full((4, 6), 1e9, np.float32), np.zeros((4, 6), np.float32)
    costs[1, 1], values[1, 1] = 0.0, 7.0
    spread_values(costs, values, np.zeros((4, 6, 3), np.uint8))
    assert values[1, 4] == 7.0
    assert costs[1, 4] == pytest.approx(3 * 0.6)
