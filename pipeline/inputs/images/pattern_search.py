"""Finds what stays in place in grey photos from different places: a sensor's pattern, and obstacles."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from epitransfer.pipeline.inputs.images.fixed_pattern import extract_detail, fit_gain

# Photos are compared in 6 cells per side, so that neither a text nor a road decides.
_CELLS = 6
# A sensor's pattern makes the fine detail of two photos correlate by more.
# Measured: from 0.36 with one, up to 0.08 without.
_LEAST_CORRELATION = 0.15
# Ground that hardly moves correlates too, but its coarse detail does so better, by more than this.
_STILL_MARGIN = 0.1
# In a hover, detail of every size correlates by more.
_HOVER_CORRELATION = 0.7
# A pattern on plain ground does so too, but its fine detail correlates better than its coarse detail, by this.
_PLAIN_MARGIN = 0.03
# The scene itself stays partly in place if its coarse detail correlates by more: in a hover, or along a road, with the
# car ahead. Measured: 0.18 to 0.4 from a car, up to 0.03 from the air.
_STILL_CORRELATION = 0.08
# Coarse detail is the fine detail of an image that is 4 times smaller.
_COARSE = 4
# Side of the window in which the strength of the ground's texture is measured, px.
_TEXTURE_PX = 15
# Keeps the weight of a photo without the pattern above zero.
_LEAST_GAIN = 0.05
# An edge is fixed if the mean of its unit normals is longer. That allows one photo in ten without it.
_AGREEMENT = 0.8
# The number of photos times the square of that length exceeds this by chance in one of 10,000 pixels.
_BEYOND_CHANCE = 9.0
# A fixed edge is `_STEEPER` times as steep as the mean image usually is, and has `_LEAST_SLOPE` grey levels per px.
_STEEPER, _LEAST_SLOPE = 4.0, 1.0
# No ground shows where the slopes change by less than this share of the usual change.
_BLIND = 0.25
# The slope of a pixel depends on others within this distance.
_BLUR_PX = 2
# An obstacle has edges across its main direction, in 0.03 pixels per pixel of the image's longer side.
# A horizon, a road or a row of plants stays in place too, but has only one direction.
_LEAST_ACROSS = 0.03
# Gaps between letters are closed up to `_GAP` of the longer side, and the mask is `_MARGIN` wider than its edges.
_GAP, _MARGIN = 0.015, 0.004
# A larger part of the image that stays in place is a distant scene.
_LARGEST_SHARE = 0.35


def can_search(photos: Sequence[Bytes]) -> bool:
    """Whether photos (height, width) have one size, which leaves detail in each cell."""
    return len({grey.shape for grey in photos}) == 1 and min(photos[0].shape) >= 4 * _COARSE * _CELLS


def correlate_in_turn(photos: Iterable[Bytes]) -> Floats:
    """(n - 1, 2, cells) correlations of the fine and of the coarse detail of each photo and the next."""
    return np.array([_correlate(*pair) for pair in pairwise(map(_split_detail, photos))])


def shows_pattern(correlations: Floats) -> bool:
    """Whether the correlations (2, cells) of two photos are those of a sensor's pattern in most of the image."""
    fine, coarse = correlations
    moves = coarse < np.clip(_HOVER_CORRELATION, fine - _PLAIN_MARGIN, fine + _STILL_MARGIN)
    return bool(np.mean((fine > _LEAST_CORRELATION) & moves) > 0.5)


def _split_detail(grey: Bytes) -> tuple[Singles, Singles]:
    small = cv2.resize(grey.astype(np.float32), None, fx=1 / _COARSE, fy=1 / _COARSE, interpolation=cv2.INTER_AREA)
    fine, coarse = (extract_detail(cv2.blur(values.astype(np.float32), (2, 2)), 1.5) for values in (grey, small))
    return fine, coarse


def _correlate(one: Sequence[Singles], other: Sequence[Singles]) -> Floats:
    def cells(values: AnyArray) -> AnyArray:
        return cv2.resize(values, (_CELLS, _CELLS), interpolation=cv2.INTER_AREA).ravel()

    pairs = zip(one, other, strict=True)
    return np.array([cells(a * b) / np.sqrt(cells(a * a) * cells(b * b) + 1e-6) for a, b in pairs], np.float64)


def estimate_offsets(read: Callable[[], Iterable[Bytes]]) -> Singles:
    """The grey levels (height, width) that a sensor adds; `read` gives the same photos with each call.

    It is their mean, in which plain ground counts most. The second pass knows the gain of each photo.
    """
    rough, _ = _average_photos(read(), None)
    detail, shading = _average_photos(read(), rough)
    return np.asarray(detail + shading - np.mean(shading), np.float32)


def _average_photos(photos: Iterable[Bytes], pattern: Singles | None) -> tuple[Singles, Singles]:
    """The mean detail and shading (height, width) of photos, at the gain of a pattern if there is one."""
    sums: AnyArray = np.zeros((3, 1, 1), np.float32)
    gains = 0.0
    for grey in photos:
        detail = extract_detail(grey)
        gain = 1.0 if pattern is None else max(fit_gain(detail, pattern), _LEAST_GAIN)
        ground = detail if pattern is None else detail - gain * pattern
        weight = gain / (cv2.blur(ground**2, (_TEXTURE_PX, _TEXTURE_PX)) + 1.0)
        sums, gains = sums + np.array([weight * detail, weight * gain, grey - detail]), gains + gain
    return sums[0] / sums[1], sums[2] / gains


def find_obstacles(photos: Sequence[Bytes], correlations: Floats) -> Bools | None:
    """(height, width) where something opaque stands in nearly all photos (height, width); None if nothing does.

    `correlations` (2, cells) are the usual ones between these photos.
    """
    if np.median(correlations[1]) > _STILL_CORRELATION and not shows_pattern(correlations):
        return None
    slope, normal, axis, change = _mean_slopes(photos)
    side, least = max(slope.shape), max(_AGREEMENT, np.sqrt(_BEYOND_CHANCE / len(photos)))
    blind = _grow(change < _BLIND * np.median(change[::4, ::4]), -_BLUR_PX)
    steep = np.abs(slope) > max(_STEEPER * np.median(np.abs(slope[::4, ::4])), _LEAST_SLOPE)
    # A grey leg is brighter than some ground and darker than other: only the axis of its edge is fixed.
    edges = (steep & (np.abs(normal) > least)) | ((np.abs(axis) > least) & _grow(blind, 3 * _BLUR_PX))
    gap = round(0.5 * _GAP * side)
    labels = cv2.connectedComponents(_grow(_grow(edges | _grow(blind, 2 * _BLUR_PX), gap), -gap).astype(np.uint8))[1]
    part, doubled = labels[edges], axis[edges]
    main = np.bincount(part, doubled.real) + 1j * np.bincount(part, doubled.imag)
    across = np.bincount(part, (doubled * main[part].conj()).real < 0.0)
    found = _grow(np.isin(labels, np.flatnonzero(across > _LEAST_ACROSS * side)), round(_MARGIN * side))
    return found if 0.0 < np.mean(found) < _LARGEST_SHARE else None


def _mean_slopes(photos: Sequence[Bytes]) -> tuple[AnyArray, AnyArray, AnyArray, AnyArray]:
    """Means (height, width) of the gradient, its direction and its doubled angle, all complex; and its scatter."""
    slope, normal, axis = np.zeros((3, *photos[0].shape), np.complex64)
    square = np.zeros(photos[0].shape, np.float32)
    for grey in photos:
        smooth = cv2.GaussianBlur(grey.astype(np.float32), (5, 5), 1.0)
        parts = [cv2.Sobel(smooth, cv2.CV_32F, dx, 1 - dx, scale=0.125) for dx in (1, 0)]
        gradient, length = cv2.merge(parts).view(np.complex64)[..., 0], np.sqrt(parts[0] ** 2 + parts[1] ** 2)
        # Rounded grey levels give plain areas no direction.
        unit = gradient * (1.0 / np.maximum(length, 0.5))
        slope += gradient
        normal += unit
        axis += unit * unit
        square += length * length
    slope, normal, axis, square = (values * np.float32(1.0 / len(photos)) for values in (slope, normal, axis, square))
    return slope, normal, axis, np.sqrt(np.maximum(square - np.abs(slope) ** 2, 0.0))


def _grow(mask: Bools, px: int) -> Bools:
    """A mask that is wider by some pixels on each side, or narrower if they are negative."""
    operation = cv2.dilate if px > 0 else cv2.erode
    return np.asarray(operation(mask.astype(np.uint8), np.ones((2 * abs(px) + 1,) * 2, np.uint8)), np.bool_)
