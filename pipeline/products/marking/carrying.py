"""Carries a place from one photo into the others by matching, and cuts out what people need to check it."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Singles
from epitransfer.pipeline.inputs.images.reading import resize_image
from epitransfer.pipeline.products.marking.ground_views import GroundSquare, PosedPhoto
from epitransfer.pipeline.products.marking.targets import locate_peak

_REACH_PX = 16  # How far a photo may show a place from where the others put it
_LEAST_HALF_PX, _MOST_HALF_PX = 9, 60  # Of the patch that is matched
_PATCH_SHARE = 0.75  # Half of the patch, in sizes of the target: with the target's outline, and little more
LEAST_CORRELATION = 0.6
_JPEG_QUALITIES = (92, 80, 65, 50)


@dataclass(frozen=True, slots=True)
class Crop:
    """A part of a photo; the JPEG may have fewer pixels."""

    box_px: tuple[int, int, int, int]  # First column and row, width and height
    jpeg: bytes

    @classmethod
    def whole(cls, photo: PosedPhoto) -> Crop:
        """All of a photo, without its pixels."""
        return cls((0, 0, photo.camera.width, photo.camera.height), b"")


@dataclass(frozen=True, slots=True)
class CloseUpRequest:
    """What to cut out of a photo."""

    square: GroundSquare  # For matching
    pixel: Floats  # (2,) the middle of the crop
    half_px: int
    most_bytes: int


@dataclass(frozen=True, slots=True)
class CloseUp:
    """A place in one photo."""

    picture: Bytes  # Of the square
    valid: Bools
    crop: Crop


def square_around(place_m: Floats, slope: Floats, pixel_m: float, size_m: float) -> GroundSquare:
    """The square in which a thing of this size is matched."""
    cell_m = max(pixel_m, _PATCH_SHARE * size_m / _MOST_HALF_PX)
    half_px = max(math.ceil(_PATCH_SHARE * size_m / cell_m), _LEAST_HALF_PX)
    return GroundSquare(place_m, slope, cell_m, 2 * half_px + _REACH_PX)


def cut_close_up(photo: PosedPhoto, colours: Bytes, request: CloseUpRequest) -> CloseUp:
    """The picture for matching and the crop for people."""
    full = np.array(colours.shape[1::-1])
    size = np.minimum(2 * request.half_px + 1, full)
    left, top = np.clip(np.rint(request.pixel) - request.half_px, 0, full - size).astype(int).tolist()
    width, height = size.tolist()
    jpeg = _encode(np.ascontiguousarray(colours[top : top + height, left : left + width, ::-1]), request.most_bytes)
    return CloseUp(*request.square.rectify(photo, colours), Crop((left, top, width, height), jpeg))


def _encode(picture: Bytes, most_bytes: int) -> bytes:
    """The best JPEG of at most this size."""
    for quality in _JPEG_QUALITIES:
        jpeg = cv2.imencode(".jpg", picture, [cv2.IMWRITE_JPEG_QUALITY, quality])[1].tobytes()
        if len(jpeg) <= most_bytes or min(picture.shape[:2]) < 32:
            return jpeg
    return _encode(resize_image(picture, (picture.shape[1] * 3 // 4, picture.shape[0] * 3 // 4)), most_bytes)


def match_close_ups(close_ups: Sequence[CloseUp]) -> tuple[Floats, Floats]:
    """Where each picture shows the middle of the first one, (m, 2) px, and how well they correlate (m,).

    Each is matched to the first, then to the mean of all others that fit, which has less noise and blur.
    """
    pictures = [one.picture.astype(np.float32) for one in close_ups]
    middle = len(pictures[0]) // 2
    half = (middle - _REACH_PX) // 2
    pixels, correlations = np.full((len(pictures), 2), float(middle)), np.eye(len(pictures))[0]
    for _ in range(2):
        good = np.flatnonzero(correlations > LEAST_CORRELATION)
        patches = {k: _cut(pictures[k], pixels[k], half) for k in good}
        patches = {k: patch / (np.std(patch - patch.mean(axis=(0, 1))) + 1.0) for k, patch in patches.items()}
        for k, picture in enumerate(pictures):
            if others := [patch for other, patch in patches.items() if other != k]:
                near = picture[half:-half, half:-half]
                shift, correlations[k] = locate_peak(
                    cv2.matchTemplate(near, np.sum(others, axis=0), cv2.TM_CCOEFF_NORMED)
                )
                pixels[k] = shift + 2 * half
                # A target that the border of the photo cuts has another centre.
                if not _cut(close_ups[k].valid.astype(np.float32), pixels[k], half // 2).all():
                    correlations[k] = -1.0
        if correlations[0] <= LEAST_CORRELATION:
            return np.full_like(pixels, middle), np.eye(len(pictures))[0]
        pixels += middle - pixels[0]
    return pixels, correlations


def stack_close_ups(close_ups: Sequence[CloseUp], pixels: Floats) -> Bytes:
    """The mean of the pictures, each with its pixel of (m, 2) in the middle."""
    rows = zip(close_ups, pixels.tolist(), strict=True)
    shifted = [cv2.getRectSubPix(one.picture, one.valid.shape, pixel) for one, pixel in rows]
    return np.rint(np.mean(shifted, axis=0)).astype(np.uint8)


def _cut(picture: Singles, pixel: Floats, half: int) -> Singles:
    return np.asarray(cv2.getRectSubPix(picture, (2 * half + 1,) * 2, pixel.tolist()), np.float32)
