"""Finds the gaps of a raster of heights that its file does not declare.

A patch of one value is a gap if a step surrounds it: of over 1 m for the value 0, and of over 10 m for the lowest or
highest value near the site. A map service that resamples such a raster also blends that value into the cells around it.
"""

from __future__ import annotations

import numpy as np
import scipy

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats

# A patch of one value is no ground if so high a step surrounds it: for 0, and for the lowest or highest value.
_ZERO_STEP_M, _EXTREME_STEP_M = 1.0, 10.0
# The range of a site leaves out this share of its heights at each end.
_WILD_SHARE = 0.05
# Hardly any tree or house is higher.
_HIGHEST_OBJECT_M = 100.0
# A service that enlarges a raster spreads a blend over so many cells. Its last ones are too faint to stand out.
_BLEND_CELLS = 12
_FAINT_CELLS = 3


def remove_fill(z_m: Floats, is_zero: Bools) -> None:
    """Sets the heights in undeclared gaps to NaN, and those that are blended with the value of any gap."""
    z_m[_find_fill(z_m, is_zero & np.isfinite(z_m), _ZERO_STEP_M)] = np.nan
    if np.isfinite(z_m).any():
        z_m[_find_low_plateau(z_m)] = np.nan
        low_m = np.nanmin(z_m)
        high_m = np.nanmax(z_m)
        # On level ground, both are patches; the one that is less like a height goes first.
        for value_m in (low_m, high_m) if low_m < 0.0 else (high_m, low_m):
            z_m[_find_fill(z_m, z_m == value_m, _EXTREME_STEP_M)] = np.nan
        z_m[_find_blends(z_m)] = np.nan


def _find_low_plateau(z_m: Floats) -> Bools:
    """The cells with the commonest value up to 0, if it lies far below the site. A blend hides their step."""
    is_repeated = (z_m[:, 1:] == z_m[:, :-1]) & (z_m[:, 1:] <= 0.0)
    values_m, counts = np.unique(z_m[:, 1:][is_repeated], return_counts=True)
    commonest_m = values_m[np.argmax(counts)] if len(counts) else np.nan
    is_plateau = z_m == commonest_m
    others_m = z_m[np.isfinite(z_m) & ~is_plateau]
    is_low = len(others_m) > 0 and commonest_m < np.quantile(others_m, _WILD_SHARE) - _EXTREME_STEP_M
    return np.asarray(is_plateau & is_low)


def _find_fill(z_m: Floats, same: Bools, step_m: float) -> Bools:
    """Of cells with the same value, the patches that are above or below their neighbours by more than a step."""
    others = np.isfinite(z_m) & ~same
    if not same.any() or not others.any():
        return np.zeros_like(same)
    patch, count = scipy.ndimage.label(same)
    above_m = z_m - z_m[same][0]
    sums, edges = np.zeros((2, count + 1))
    for here, beside in (np.s_[:-1], np.s_[1:]), (np.s_[:, :-1], np.s_[:, 1:]):
        for inner, outer in (here, beside), (beside, here):
            edge = same[inner] & others[outer]
            sums += np.bincount(patch[inner][edge], above_m[outer][edge], count + 1)
            edges += np.bincount(patch[inner][edge], minlength=count + 1)
    # A patch without neighbours is compared with the most similar height.
    steps_m = np.where(edges > 0, np.abs(sums) / np.maximum(edges, 1), np.abs(above_m[others]).min())
    return np.asarray(same & (steps_m > step_m)[patch])


def _find_blends(z_m: Floats) -> Bools:
    """The cells beside gaps that lie far outside the range of the site, with their neighbours."""
    is_gap = np.isnan(z_m)
    if not is_gap.any():
        return is_gap
    low_m, high_m = np.quantile(z_m[~is_gap], [_WILD_SHARE, 1.0 - _WILD_SHARE])
    range_m = high_m - low_m
    is_wild = (z_m < low_m - max(range_m, _EXTREME_STEP_M)) | (z_m > high_m + max(range_m, _HIGHEST_OBJECT_M))
    is_blend = is_wild & scipy.ndimage.maximum_filter(is_gap, 2 * _BLEND_CELLS + 1)
    return np.asarray(scipy.ndimage.maximum_filter(is_blend, 2 * _FAINT_CELLS + 1), np.bool_)
