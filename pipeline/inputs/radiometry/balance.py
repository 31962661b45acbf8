"""Balances overlapping photos: a radiometric block adjustment with one offset for each photo and band.

The orthophoto, the mesh and the points give it logarithms of colours; thermal maps give it temperatures.
Glare, shadows that have moved and hidden places are outliers, and lose their weight.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import cv2
import numpy as np
from scipy import sparse
from scipy.sparse.linalg import splu

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles

DARK = 8.0
"""Added to colours before their logarithm is taken, so that the ratios of dark ones stay tame."""
LOCAL = 0.5
"""The damping that evens out neighbours only. An exact solution would add up the glare of all photos to a ramp."""
WIDE = 0.004
"""The damping that carries an offset through a flight, but not what the overlaps hardly determine."""

_ROUNDS = 5
# A residual of so many times the median one has half the weight.
_OUTLIER_MEDIANS = 2.5
# Sigma of the smoothing of a gain, in cells.
_SMOOTH_CELLS = 2.0
# Larger local differences of the logarithm are parallax, hidden places or things that moved.
_LARGEST_RESIDUAL = 0.3


@dataclass(frozen=True, slots=True)
class SeenValues:
    """Values that photos show at places."""

    photos: Ints  # (n,) their numbers
    places: Ints  # (n,) any numbers that are equal for the same place
    values: AnyArray  # (n, bands)
    weights: AnyArray  # (n,) positive
    terms: AnyArray | None = None  # (n, k) functions of the pixel, whose factors all photos share


@dataclass(frozen=True, slots=True)
class Balance:
    """A value is that of its place, plus the offset of its photo, plus its terms times their factors."""

    offsets: Floats  # (photos, bands)
    factors: Floats  # (k, bands)
    agreed: Floats  # (n, bands) the value of the place of each observation
    weights: Floats = field(default_factory=lambda: np.zeros(0))  # (n,) with which they count at last


def solve_balance(seen: SeenValues, photos: int, damping: float = LOCAL, *, is_robust: bool = True) -> Balance:
    """Least squares, iteratively reweighted if robust. Each round is a damped step that eliminates the places."""
    count, bands = seen.values.shape
    rows, ones = np.arange(count), np.ones(count)
    design = sparse.csr_array((ones, (rows, seen.photos)), shape=(count, photos))
    if seen.terms is not None:
        design = sparse.hstack([design, sparse.csr_array(seen.terms)], format="csr")
    unknowns = np.zeros((design.shape[1], bands))
    if not count:
        return Balance(unknowns[:photos], unknowns[photos:], np.zeros((0, bands)))
    places = np.unique(seen.places, return_inverse=True)[1]
    of_place = sparse.csr_array((ones, (places, rows)))
    is_shared = np.bincount(places)[places] > 1
    priors = weights = seen.weights / np.mean(seen.weights, dtype=np.float64)

    def agree() -> tuple[Floats, Floats]:
        corrected = seen.values - design @ unknowns
        sums = np.asarray(of_place @ (weights[:, None] * corrected))
        agreed = (sums / np.bincount(places, weights)[:, None])[places]
        return agreed, corrected - agreed

    for _ in range(_ROUNDS if is_shared.any() else 0):
        weighted = sparse.diags_array(weights) @ design
        coupling, own = of_place @ weighted, design.T @ weighted
        normal = own - coupling.T @ sparse.diags_array(1.0 / np.bincount(places, weights)) @ coupling
        # A shared term is damped like one photo. So it explains what would otherwise be a ramp along a whole strip.
        strengths = own.diagonal()
        strengths[photos:] = strengths[:photos].mean()
        damped = normal + sparse.diags_array(damping * strengths + 1e-9)
        unknowns += splu(damped.tocsc()).solve(np.asarray(weighted.T @ agree()[1]))
        if is_robust:
            residuals = np.linalg.norm(agree()[1], axis=1)
            scale = _OUTLIER_MEDIANS * np.median(residuals[is_shared]) + 1e-4
            weights = priors / (1.0 + (residuals / scale) ** 2)
    return Balance(unknowns[:photos], unknowns[photos:], agree()[0], weights)


def fit_gain(own: Singles, mean: Singles, offset: AnyArray, shown: Bools) -> Singles:
    """Smooth factors (rows, columns, 3) from logarithms of colours to their mean; `offset` (3,) is the usual step."""
    residual = np.clip(mean - own - offset, -_LARGEST_RESIDUAL, _LARGEST_RESIDUAL) * shown[..., None]
    sums = cv2.GaussianBlur(np.dstack([residual, shown]), (0, 0), _SMOOTH_CELLS)
    return np.exp(offset + sums[..., :3] / (sums[..., 3:] + 1e-3))


def spread_gain(own: Singles, shown: Bools, agreed: AnyArray, offset: AnyArray) -> Singles:
    """As `fit_gain`, from what a `Balance` has for one photo: the values of its shown cells, and its offset."""
    mean = own.copy()
    mean[shown] = agreed
    return fit_gain(own, mean, -offset.astype(np.float32), shown)
