"""Vegetation indices of calibrated bands."""

from __future__ import annotations

import numpy as np

from pipeline.engine.export_settings import Index
from pipeline.geometry.arrays import Singles

INDEX_BANDS = {Index.NDVI: ("nir", "red"), Index.NDRE: ("nir", "rededge"), Index.GNDVI: ("nir", "green")}
INDEX_COLOURS = ((-1.0, "#4b3a8c"), (0.0, "#b5563c"), (0.3, "#f0dc82"), (0.6, "#78b456"), (1.0, "#0b4d26"))
"""Values and their colours, for styles and legends."""


def compute_index(bands: Singles) -> Singles:
    """(a - b) / (a + b) (..., 1) of two bands (..., 2), from -1 to 1; NaN where one is unknown or both are black.

    Both bands need the same scale. Noise below the black level counts as black.
    """
    high, low = np.split(np.maximum(bands, 0.0), 2, axis=-1)
    with np.errstate(invalid="ignore"):
        return np.asarray((high - low) / (high + low), np.float32)
