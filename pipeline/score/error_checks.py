"""Measures the size of errors, and tests it against the sigmas of the same points."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.facts import ErrorCheck
from epitransfer.pipeline.core.geometry.arrays import Floats

FEWEST_ERRORS = 60
"""The robust sigma of so many errors is accurate to a quarter, nine times in ten."""
ONE_SIGMA_SHARE = 0.683


def check_errors(errors: Floats, predicted: Floats, of_reference: Floats) -> ErrorCheck | None:
    """Errors (n,) beside their sigmas (n,) from the map and from the reference; None if too few have these."""
    total = np.hypot(predicted, of_reference)
    is_known = np.isfinite(total)
    if is_known.sum() < FEWEST_ERRORS:
        return None
    sizes = np.abs(errors[is_known])
    return ErrorCheck(
        n=len(sizes),
        # Unlike a scaled median, this also holds for an error that all points share.
        measured=float(np.quantile(sizes, ONE_SIGMA_SHARE)),
        predicted=float(np.median(predicted[is_known])),
        of_reference=float(np.median(of_reference[is_known])),
        within_1_sigma=float(np.mean(sizes <= total[is_known])),
        within_2_sigma=float(np.mean(sizes <= 2.0 * total[is_known])),
    )
