"""Vegetation indices of calibrated bands."""

from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import Singles

INDEX_COLOURS = ((-1.0, "#4b3a8c"), (0.0, "#b5563c"), (0.3, "#f0dc82"), (0.6, "#78b456"), (1.0, "#0b4d26"))
"""Values and their colours, for styles and legends."""


def normalised_difference(near_infrared: Singles, other: Singles) -> Singles:
    """(near_infrared - other) / (near_infrared + other), from -1 to 1; NaN where a band is unknown or both are black.

    Both bands need the same scale. Noise below the black level counts as black.
    """
    high, low = np.maximum(near_infrared, 0.0), np.maximum(other, 0.0)
    with np.errstate(invalid="ignore"):
        return np.asarray((high - low) / (high + low), np.float32)
