"""Small fits that callers repeat with new weights. Unlike SciPy's, `fit_most` finds the scale of the errors too."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats


def huber(off: Floats) -> Floats:
    """Limits the pull of outliers."""
    return 1.0 / np.sqrt(np.maximum(1.0, off / 1.5))


def geman_mcclure(off: Floats) -> Floats:
    """Ignores outliers."""
    return 1.0 / (1.0 + (off / 2.0) ** 2)


def fit_most(design: Floats, values: Floats, weigh: Callable[[Floats], Floats], rounds: int) -> Floats:
    """Coefficients by reweighted least squares; `weigh` gets the residuals as multiples of their median."""
    weight: Floats = np.ones(len(values))
    for _ in range(rounds):
        found = np.linalg.lstsq(design * weight[:, None], values * weight, rcond=None)[0]
        off = np.abs(values - design @ found)
        weight = weigh(off / max(find_median(off), 1e-9))
    return found.astype(np.float64)


def find_median(values: Floats) -> float:
    """As `np.median` of a few finite values (n,), in a fifth of its time."""
    ordered = np.sort(values)
    return 0.5 * float(ordered[(len(values) - 1) // 2] + ordered[len(values) // 2]) if len(values) else np.nan


def best_rotation(ours: Floats, theirs: Floats) -> Floats:
    """The rotation that turns vectors (n, 3) nearest to others (Kabsch); long vectors weigh more."""
    left, _, right = np.linalg.svd(theirs.T @ ours)
    return (left * (1.0, 1.0, np.linalg.det(left @ right))) @ right
