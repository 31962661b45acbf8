"""What is fixed in the images of a camera, and its removal from a photo.

The user's masks are obstacles like a leg or a text. Whatever takes colours or matches from a photo asks `shows_scene`
for some pixels, or `hidden_pixels` for all.
"""

from __future__ import annotations

import io
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.files.digests import digest_bytes
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles

# Sigma of the blur that separates a pattern's detail from the shading of the image, px.
DETAIL_PX = 8.0
# Where a sensor's pattern is as strong as the ground, so is its noise. A blur of this sigma weakens it, px.
_NOISE_PX = 1.0
# Offsets are stored in 16 steps per grey level.
_STEPS = 16
# Points keep this share of the longer side away from an obstacle: half a patch of the matchers.
_CLEARANCE = 0.007
# Longer side of the image in which an obstacle is painted over. It is too small to hold a feature.
_FILL_PX = 96
# Longer side of a stored mask. A pixel of it is a tenth of the clearance.
_MASK_PX = 1440


@dataclass(frozen=True, slots=True)
class FixedPattern:
    """What all photos of a camera have in common. Each array covers the whole image, at a size of its own."""

    offsets: Singles | None = None  # (height, width) grey levels that the sensor adds
    obstacles: Bools | None = None  # (height, width) where a leg, a text or a mask hides the scene

    def save(self, folder: Path) -> str:
        """Writes a file that is named after its content, and returns that name."""
        stream = io.BytesIO()
        np.save(stream, np.rint(_STEPS * (np.zeros(0) if self.offsets is None else self.offsets)).astype(np.int16))
        np.save(stream, np.zeros(0, np.bool_) if self.obstacles is None else self.obstacles)
        name = f"{digest_bytes(stream.getvalue())[:24]}.pattern"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(zlib.compress(stream.getvalue()))
        return name


@lru_cache(maxsize=4)
def _load(file: str) -> FixedPattern:
    if not file:
        return FixedPattern()
    data = Path(file).read_bytes()
    # Earlier versions did not compress it.
    stream = io.BytesIO(data if data.startswith(np.lib.format.MAGIC_PREFIX) else zlib.decompress(data))
    steps, obstacles = np.load(stream), np.load(stream)
    return FixedPattern(steps / np.float32(_STEPS) if steps.size else None, obstacles if obstacles.size else None)


def add_obstacles(file: str, masks: Sequence[Bools], size: tuple[int, int]) -> FixedPattern:
    """The pattern of a file, if any, with more obstacles. The photo has this width and height, and they any size."""
    pattern = _load(file)
    return replace(pattern, obstacles=join_masks([one for one in (*masks, pattern.obstacles) if one is not None], size))


def join_masks(masks: Sequence[Bools], size: tuple[int, int]) -> Bools:
    """What any of them hides, at the size that is stored for a photo of this width and height."""
    scale = min(_MASK_PX / max(size), 1.0)
    small = max(round(scale * size[0]), 1), max(round(scale * size[1]), 1)
    joined = np.zeros(small[::-1], np.bool_)
    for mask in masks:
        joined |= _resize_mask(mask, small)
    return joined


def remove_pattern(image: ImageFile, pixels: Bytes) -> Bytes:
    """A photo (height, width[, 3]) of any size without its sensor's pattern, and with its obstacles painted over."""
    pattern = _load(image.pattern)
    if pattern.obstacles is not None:
        pixels = _paint_over(pixels, pattern.obstacles)
    return pixels if pattern.offsets is None else subtract_offsets(pixels, pattern.offsets, _NOISE_PX)


def hidden_pixels(image: ImageFile, size: tuple[int, int]) -> Bools | None:
    """(height, width) where an obstacle hides the scene, for a width and height; None if there is none."""
    obstacles = _load(image.pattern).obstacles
    return None if obstacles is None else _resize_mask(obstacles, size)


def shows_scene(image: ImageFile, pixels: Floats, size: tuple[int, int]) -> Bools:
    """Whether pixels (n, 2) of a photo with this width and height are clear of its obstacles."""
    near = _find_near_obstacles(image.pattern)
    if near is None:
        return np.ones(len(pixels), np.bool_)
    last = np.array(near.shape[::-1]) - 1
    columns, rows = np.clip((np.nan_to_num(pixels) + 0.5) * (last + 1) / size, 0, last).astype(np.int64).T
    return np.asarray(near[rows, columns] == 0)


@lru_cache(maxsize=16)
def _find_near_obstacles(file: str) -> AnyArray | None:
    obstacles = _load(file).obstacles
    if obstacles is None:
        return None
    side = 2 * round(_CLEARANCE * max(obstacles.shape)) + 1
    return cv2.dilate(obstacles.astype(np.uint8), np.ones((side, side), np.uint8))


def subtract_offsets(pixels: Bytes, offsets: Singles, noise_px: float = 0.0) -> Bytes:
    """Removes a sensor's pattern from a photo (height, width[, 3]), and the stripes that change with each photo.

    `noise_px` is the sigma of a blur after that.
    """
    grey = (pixels if pixels.ndim == 2 else cv2.cvtColor(pixels, cv2.COLOR_RGB2GRAY)).astype(np.float32)
    offsets = _resize(offsets, (grey.shape[1], grey.shape[0]))
    change = fit_gain(extract_detail(grey), extract_detail(offsets)) * offsets
    rest = extract_detail(grey - change)
    change += np.median(rest, axis=0) + np.median(rest, axis=1, keepdims=True)
    clean = pixels - (change if pixels.ndim == 2 else change[..., None])
    return np.rint(np.clip(cv2.GaussianBlur(clean, (0, 0), noise_px) if noise_px else clean, 0, 255)).astype(np.uint8)


def extract_detail(grey: AnyArray, sigma_px: float = DETAIL_PX) -> Singles:
    """An image (height, width) minus its blurred copy."""
    values = grey.astype(np.float32)
    return np.asarray(values - cv2.GaussianBlur(values, (0, 0), sigma_px), np.float32)


def fit_gain(detail: Singles, pattern: Singles) -> float:
    """How strongly a photo shows a pattern. Thermal cameras scale each photo to its own range of temperatures."""
    # The ground disturbs the finest detail least.
    photo, wanted = extract_detail(detail, 1.0), extract_detail(pattern, 1.0)
    product, square = (float(np.sum(values * wanted, dtype=np.float64)) for values in (photo, wanted))
    return max(product / square, 0.0) if square > 0.0 else 0.0


def _paint_over(pixels: Bytes, obstacles: Bools) -> Bytes:
    size = pixels.shape[1], pixels.shape[0]
    small = max(1, _FILL_PX * size[0] // max(size)), max(1, _FILL_PX * size[1] // max(size))
    unknown = _resize_mask(obstacles, small).astype(np.uint8)
    fill = _resize(cv2.inpaint(_resize(pixels, small), unknown, 3.0, cv2.INPAINT_NS), size)
    hidden = _resize_mask(obstacles, size)
    return np.where(hidden if pixels.ndim == 2 else hidden[..., None], fill, pixels)


def _resize_mask(mask: Bools, size: tuple[int, int]) -> Bools:
    return np.asarray(_resize(mask.astype(np.uint8) * np.uint8(255), size) > 0)


def _resize(values: AnyArray, size: tuple[int, int]) -> AnyArray:
    return cv2.resize(values, size, interpolation=cv2.INTER_AREA if size[0] < values.shape[1] else cv2.INTER_LINEAR)
