"""The compiled loop of the dense matchers."""

from __future__ import annotations

import math

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.compiled import compiled


@compiled
def interpolate(field: Floats, pixels: Floats) -> Floats:
    """Bilinear values (n, k) of a field (h, w, k) at pixels (n, 2); constant beyond the edge, NaN for NaN pixels."""
    height, width, channels = field.shape
    out = np.full((len(pixels), channels), np.nan)
    for i in range(len(pixels)):
        if math.isnan(pixels[i, 0]) or math.isnan(pixels[i, 1]):
            continue
        x, y = min(max(pixels[i, 0], 0.0), width - 1.0), min(max(pixels[i, 1], 0.0), height - 1.0)
        left, top = min(int(x), max(0, width - 2)), min(int(y), max(0, height - 2))
        right, bottom, a, b = min(left + 1, width - 1), min(top + 1, height - 1), x - left, y - top
        for k in range(channels):
            upper = (1.0 - a) * field[top, left, k] + a * field[top, right, k]
            lower = (1.0 - a) * field[bottom, left, k] + a * field[bottom, right, k]
            out[i, k] = (1.0 - b) * upper + b * lower
    return out
