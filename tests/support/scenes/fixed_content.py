"""Random ground, and things to plant in all photos of a camera."""

from __future__ import annotations

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats


def ground(shape: tuple[int, int], seed: int, contrast: float = 30.0) -> Floats:
    """Grey levels around 120 with detail of several sizes."""
    rng = np.random.default_rng(seed)
    values = sum(sigma * cv2.GaussianBlur(rng.normal(size=shape), (0, 0), sigma) for sigma in (1.0, 2.0, 5.0))
    return 120.0 + contrast * values / np.std(values)


def sensor_pattern(shape: tuple[int, ...], seed: int) -> Floats:
    """Offsets of pixels and columns, in grey levels."""
    rng = np.random.default_rng(1000 + seed)
    return rng.normal(0.0, 10.0, shape[:2]) + rng.normal(0.0, 5.0, shape[1])


def paint_obstacles(photo: Bytes, leg_grey: int = 20) -> Bytes:
    """A copy of a photo with a leg at its lower right, a label on that, and a text at its upper left."""
    out, (height, width) = photo.copy(), photo.shape[:2]
    cv2.line(out, (width, height), (3 * width // 4, 2 * height // 3), (leg_grey,) * 3, width // 14)
    for text, place in (("CAM 1 ISO 100", (0.05, 0.12)), ("X4", (0.78, 0.74))):
        corner = round(place[0] * width), round(place[1] * height)
        cv2.putText(out, text, corner, cv2.FONT_HERSHEY_SIMPLEX, width / 800, (255,) * 3, max(1, width // 320))
    return out
