"""The colours of points, and how green they are."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles

COLOURS = ("red", "green", "blue")
DARK = 30.0
"""Added to the sum of the colours, so that the noise of a shadow is no colour."""
LEAF_GREENNESS = 0.06
"""Leaves are greener, also in the shade."""


def measure_greenness(table: pa.Table) -> Singles:
    """(n,) the greenness of points."""
    return compute_excess_green(*(table.column(name).to_numpy().astype(np.float32) for name in COLOURS))


def compute_excess_green(red: AnyArray, green: AnyArray, blue: AnyArray) -> Singles:
    """The excess green index (ExG); 0 for grey."""
    return np.asarray((2.0 * green - red - blue) / (red + green + blue + DARK), np.float32)
