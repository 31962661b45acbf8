"""The grey values by which photos are matched.

A thermal camera may show its values in the colours of a rainbow. Their brightness rises and falls along that palette,
so a slight shift of the temperatures turns blobs into rings. The hue keeps the order of the values.
"""

from __future__ import annotations

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes

# Hues are in 1/256 of a turn from red. The palette is cut between its red end and its violet one.
_CUT_HUE = 235
_WARM, _GREEN, _COLD = (-21, 50), (60, 135), (145, 220)
# In a rainbow, nine in ten pixels are this saturated, and each of its three ranges has this share of them.
_LEAST_SATURATION, _LEAST_SHARE = 128, 0.01
# The hue also tells the brightness, to this median error. Light and shade do not.
_LARGEST_SCATTER = 0.12
_SAMPLE_PX, _HUES_PER_BIN = 64, 4


def convert_to_grey(colour: Bytes) -> Bytes:
    """(height, width) of an RGB image: its luminance, or its place along the palette if it is in rainbow colours."""
    if not _is_rainbow(colour):
        return np.asarray(cv2.cvtColor(colour, cv2.COLOR_RGB2GRAY), np.uint8)
    return np.asarray(np.uint8(_CUT_HUE) - cv2.cvtColor(colour, cv2.COLOR_RGB2HSV_FULL)[..., 0], np.uint8)


def _is_rainbow(colour: Bytes) -> bool:
    step = 1 + max(colour.shape) // _SAMPLE_PX
    sample = cv2.cvtColor(np.ascontiguousarray(colour[::step, ::step]), cv2.COLOR_RGB2HSV_FULL)
    hue, saturation, value = sample.reshape(-1, 3).T.astype(np.int64)
    if np.quantile(saturation, 0.1) < _LEAST_SATURATION:
        return False
    if any(np.mean((hue - low) % 256 < high - low) < _LEAST_SHARE for low, high in (_WARM, _GREEN, _COLD)):
        return False
    bins = hue // _HUES_PER_BIN
    usual = np.maximum(np.bincount(bins, value)[bins] / np.bincount(bins)[bins], 1.0)
    return bool(np.median(np.abs(value / usual - 1.0)) < _LARGEST_SCATTER)
