"""Vegetation indices: of calibrated bands, and the VARI of colours (Gitelson and others, 2002)."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.export_settings import Index
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles

INDEX_BANDS = {Index.NDVI: ("nir", "red"), Index.NDRE: ("nir", "rededge"), Index.GNDVI: ("nir", "green")}
INDEX_COLOURS = ((-1.0, "#4b3a8c"), (0.0, "#b5563c"), (0.3, "#f0dc82"), (0.6, "#78b456"), (1.0, "#0b4d26"))
"""Values and their colours over the whole range of an index."""
VARI_COLOURS = ((-0.1, "#b5563c"), (0.05, "#f0dc82"), (0.2, "#78b456"), (0.4, "#0b4d26"))
"""The VARI of anything grey is 0, so its colours do not follow the values of a site."""
# The lowest and the highest values do not stretch the colours, in per cent.
_ENDS = (2.0, 98.0)
# Narrower ranges would only colour the noise.
_LEAST_RANGE = 0.05
# Of 255. In blue shadows, the denominator of the VARI passes through 0.
_LEAST_DENOMINATOR = 16.0


def spread_index_colours(values: AnyArray) -> list[tuple[float, str]]:
    """Rising values with their colours, from brown to green, which span these values of an index."""
    known = values[np.isfinite(values)]
    low, high = np.percentile(known, _ENDS).tolist() if known.size else (0.0, 1.0)
    span = max(high - low, _LEAST_RANGE)
    return [(round(low + share * span, 4), colour) for share, colour in INDEX_COLOURS if share >= 0.0]


def compute_vari(colours: Bytes) -> Singles:
    """(green - red) / (green + red - blue) of colours (..., 3), within -1 to 1."""
    red, green, blue = np.moveaxis(colours.astype(np.float32), -1, 0)
    denominator = np.maximum(green + red - blue, _LEAST_DENOMINATOR)
    return np.asarray(np.clip((green - red) / denominator, -1.0, 1.0), np.float32)


def compute_index(bands: Singles) -> Singles:
    """(a - b) / (a + b) (..., 1) of two bands (..., 2), from -1 to 1; NaN where one is unknown or both are black.

    Both bands need the same scale. Noise below the black level counts as black.
    """
    high, low = np.split(np.maximum(bands, 0.0), 2, axis=-1)
    with np.errstate(invalid="ignore"):
        return np.asarray((high - low) / (high + low), np.float32)
