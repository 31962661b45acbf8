"""The window and the options of a fit of patches, as the compiled loops take them."""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Singles


class FitWindow(NamedTuple):
    """A square patch, row by row.

    Each row has one more pixel without weight at both ends, so that one loop over all pixels reaches their neighbours.
    """

    half: int  # half its side, without the middle pixel
    x: Singles  # (p,) columns, from -1 to 1
    y: Singles  # (p,) rows, from -1 to 1
    weights: Singles  # (p,) sum 1

    @classmethod
    @cache
    def from_half_size(cls, half: int, sigma: float) -> FitWindow:
        """A window with Gaussian weights; their sigma is in half sides."""
        y, x = np.mgrid[-half : half + 1, -half - 1 : half + 2] / half
        weights = np.where(np.abs(x) > 1.0, 0.0, np.exp(-(x * x + y * y) / (2.0 * sigma**2)))
        parts = (x, y, weights / weights.sum())
        return cls(half, *(np.ascontiguousarray(part, np.float32).ravel() for part in parts))


class FitOptions(NamedTuple):
    """Options of a fit."""

    affine: bool  # whether to fit the warp too; without it there is no covariance
    steps: int  # at most
    reach_px: float  # largest distance from the predicted place
    still_px: float  # the fit ends with a shorter step
    prior: float  # weight that damps changes of the warp
    # Patches whose squared gradients are below this share of their squared residuals show only noise in some direction;
    # their fit fails.
    noise_gradient: float = 0.0
    # Least correlation of both patches' gradients in the direction in which they are weakest.
    least_detail: float = 0.0
