"""An upper bound of the relative vertical error of a whole map, from the places where a reference shows it.

Open ground and roofs are not spread evenly, so their own scatter may hide a tilt or a dome. A quadratic carries these
to all points, and a block jackknife gives the sigma of the result.
"""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats
from epitransfer.pipeline.refine.control.jackknife import split_into_sectors
from epitransfer.pipeline.refine.control.surface_shift import quadratic_terms

_SIGMAS = 2.0


def bound_within_error(measured: Floats, errors_m: Floats, mapped: Floats) -> float:
    """From the errors (m,) of the heights at some places (m, 2), for all places (n, 2) of the map; in metres."""
    terms = np.column_stack(quadratic_terms(*np.vstack([measured, mapped]).T))
    of_measured, of_map = np.split(terms, [len(measured)])
    without_sector_m = [
        _measure_spread(np.delete(of_measured, sector, axis=0), np.delete(errors_m, sector), of_map)
        for sector in split_into_sectors(measured)
    ]
    sigma_m = np.sqrt(len(without_sector_m) - 1) * np.std(without_sector_m)
    return float(_measure_spread(of_measured, errors_m, of_map) + _SIGMAS * sigma_m)


def _measure_spread(of_measured: Floats, errors_m: Floats, of_map: Floats) -> float:
    """The larger of the standard deviation and the robust sigma, of the quadratic with its residuals."""
    factors = np.linalg.lstsq(of_measured, errors_m)[0]
    residuals_m = np.random.default_rng(0).choice(errors_m - of_measured @ factors, len(of_map))
    on_map_m = of_map @ factors + residuals_m
    robust_m = SIGMA_PER_MAD * np.median(np.abs(on_map_m - np.median(on_map_m)))
    return float(max(np.std(on_map_m), robust_m))
