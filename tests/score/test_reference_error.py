"""The error of a reference, from depth images of a corridor with planted errors."""

from __future__ import annotations

from itertools import combinations
from pathlib import Path

import cv2
import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.score.reference import DepthImages, FrameDepthImage, FrameView
from epitransfer.pipeline.score.reference_error import ReferenceAccuracy, measure_accuracy

CAMERA = Camera("pinhole", 200, 150, 120.0, 120.0, 99.5, 74.5, ())
V, U = np.mgrid[:150, :200].astype(float)


def corridor(u: np.ndarray, v: np.ndarray, forward_m: float = 0.0) -> np.ndarray:
    """Depths in a box 6 m wide and 4 m high that ends at 7 m."""
    return 1.0 / np.maximum(np.maximum(abs(u - 99.5) / 3.0, abs(v - 74.5) / 2.0) / 120.0, 1.0 / (7.0 - forward_m))


def measured(folder: Path, share: float, px: float, pose_scale: float = 1.0) -> ReferenceAccuracy:
    rng, views = np.random.default_rng(0), []
    for step, name in enumerate("abc"):
        # Smooth errors, which the scatter of neighbours does not show.
        errors = gaussian_filter(rng.normal(size=(3, 150, 200)), (0, 5, 5), mode="wrap")
        scale, right, down = errors / errors.std(axis=(1, 2), keepdims=True)
        depth = corridor(U + px * right, V + px * down, 0.5 * step) * (1.0 + share * scale)
        cv2.imwrite(str(folder / f"{name}.png"), np.rint(depth * 5000.0).astype(np.uint16))
        pose = CameraPose(np.eye(3), np.array([0.0, 0.0, 0.5 * step * pose_scale]))
        views.append(FrameView(name, CAMERA, pose, np.eye(6)))
    images = DepthImages({name: str(folder / f"{name}.png") for name in "abc"}, 5000.0, 50.0)
    return measure_accuracy(images, views, combinations("abcd", 2))


@pytest.mark.slow
@pytest.mark.parametrize(("share", "px"), [(0.005, 0.0), (0.0, 0.5), (0.005, 1.0)])
def test_planted_errors_are_found(tmp_path: Path, share: float, px: float) -> None:
    found = measured(tmp_path, share, px)
    assert found.n_pairs == 3
    assert found.depth_share == pytest.approx(share, abs=0.001)
    assert found.offset_px == pytest.approx(px, abs=0.2)


def test_errors_of_our_poses_are_not_blamed_on_the_reference(tmp_path: Path) -> None:
    found = measured(tmp_path, 0.0, 0.0, pose_scale=1.1)
    assert found.n_pairs == 3
    assert found.depth_share < 1e-4
    assert found.offset_px < 0.01


def test_images_without_overlap_measure_nothing(tmp_path: Path) -> None:
    found = measured(tmp_path, 0.005, 1.0, pose_scale=100.0).metrics()
    assert (found["n_pairs"], found["depth_share"], found["depth_share_from"]) == (0, 0.0, None)


def test_a_stated_offset_replaces_the_measured_one_and_counts_on_slopes_only() -> None:
    pixels = np.array([[100.0, 135.0], [100.0, 75.0]])
    reference = FrameDepthImage(CAMERA, corridor(U, V), 50.0).depths_at(pixels)
    accuracy = ReferenceAccuracy(0.0, 0.3, 5).with_stated(2.0, None)
    u, v = pixels.T
    expected = corridor(u, v - 1.0) - corridor(u, v + 1.0)
    assert accuracy.sigma_m(CAMERA, pixels, reference) == pytest.approx(expected, abs=1e-4)
    assert accuracy.metrics()["registration_from"] == "score.registration_sigma_px"
