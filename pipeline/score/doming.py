"""The dome or bowl between a map and its reference: a robust quadratic, with a block jackknife for its sigma."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.facts import Estimate
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, geman_mcclure
from epitransfer.pipeline.refine.control.reference_surface import PLANE_ROUNDS
from epitransfer.pipeline.refine.control.surface_shift import quadratic_terms

_RIM_SHARE = 0.05  # of the points, the farthest from the middle
_SECTORS = 8  # neighbours share errors, so whole sectors are left out in turn
_CURVED = slice(3, 6)  # of the terms of a quadratic


def measure_dome(points: Floats, errors_m: Floats) -> Estimate:
    """By how much the height errors (n,) in the middle of points (n, 3) exceed those at their rim, m."""
    east, north, up = (points - points.mean(axis=0)).T
    terms = np.column_stack(quadratic_terms(east, north))
    # A wrong focal length stretches houses and hills, which is no dome.
    relief_m = up - errors_m
    relief_m -= terms @ np.linalg.lstsq(terms, relief_m)[0]
    design = np.column_stack([terms, relief_m])
    radius_m = np.hypot(east, north)
    is_on_rim = radius_m >= np.quantile(radius_m, 1.0 - _RIM_SHARE)
    at_rim = terms[is_on_rim, _CURVED].mean(axis=0)

    heights_m = []
    for sector in np.array_split(np.argsort(np.arctan2(north, east)), _SECTORS):
        rows = np.delete(np.arange(len(points)), sector)
        factors = fit_most(design[rows], errors_m[rows], geman_mcclure, PLANE_ROUNDS)
        heights_m.append(-at_rim @ factors[_CURVED])
    sigma_m = np.sqrt(_SECTORS - 1) * np.std(heights_m)
    return Estimate(value=float(np.mean(heights_m)), sigma=float(sigma_m))
