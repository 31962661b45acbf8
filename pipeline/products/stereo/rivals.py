"""Finds the places at which other depths fit the photos as well: a uniqueness test, for ribs, panels and crop rows.

A pattern that repeats matches again after each period. The photos of a survey are evenly spaced, so all sources share
such a wrong match, and other maps confirm it. The first search cannot tell: it is coarse, and tries only some depths.
So patches of the finished map try all depths around their own, at the full size. Each window of a patch is normalised
by itself, so that the faint texture of a road counts as much as its kerb.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.lanes import LANES, add_up, least, load, most, where
from epitransfer.pipeline.products.stereo.consistency import STRIDE
from epitransfer.pipeline.products.stereo.edge_kernels import EDGE_PX
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.sweep import GreyView, pack_sources
from epitransfer.pipeline.products.stereo.sweep_kernels import (
    NOISE_VARIANCE,
    as_mapping,
    map_pixel,
    parallax_rate,
    sample_grey,
)

# A patch has 3 by 3 windows, and a window every second pixel of 8 by 8.
_WINDOW_PX, _PATCH_PX = 8, 24
_WINDOWS, _CENTRE = 9, 4
_TAPS = _WINDOW_PX**2 // 2
# The depths that a patch tries are this parallax apart, px.
_STEP_PX = 0.5
# A part of a patch, in some of its sources, may have this much more misfit than the whole.
_SLACK = f32(0.3)
# Depths belong to one surface if they differ by less than this share.
_SAME_SHARE = 0.02
_AROUND = np.ones((3, 3), np.uint8)
_COLUMN, _ROW, _INVERSE, _PATTERN = range(4)


def measure_rivals(ref: GreyView, sources: Sequence[GreyView], inverse: Singles, options: DenseOptions) -> Singles:
    """The sigma that rivals add to each sample of a map (height, width), as a share of its depth; 0 without any.

    Two sigmas are the root mean square of the distances to the rivals.
    """
    found = np.zeros((3, *(-(-side // _PATCH_PX) for side in inverse.shape)), f32)
    own = np.ascontiguousarray(ref.grey), np.ascontiguousarray(inverse, f32)
    limits = f32(options.rival_reach), f32(options.rival_ratio), f32(options.rival_misfit)
    _try_patches(*own, *pack_sources(ref, sources), limits, np.empty((_WINDOWS, 4, _TAPS), f32), found)
    return _spread_sigmas(found, inverse[::STRIDE, ::STRIDE], options)


def _spread_sigmas(patches: Singles, inverse: Singles, options: DenseOptions) -> Singles:
    """The sigmas of the samples, from their inverse depths and the results of `_try_patches`.

    A patch at the rim of a clear pattern has no rivals. Its samples share the pattern's error if they share its depth.
    """
    sigma, misfit, middle = patches
    if not sigma.any():
        return np.zeros(inverse.shape, f32)
    patch = np.ix_(*(np.arange(size) * STRIDE // _PATCH_PX for size in inverse.shape))
    nearest = cv2.dilate(np.where(sigma > 0.0, middle, 0.0), _AROUND) * (1.0 + _SAME_SHARE)
    farthest = cv2.erode(np.where(sigma > 0.0, middle, np.inf), _AROUND) * (1.0 - _SAME_SHARE)
    is_alike = (farthest[patch] < inverse) & (inverse < nearest[patch])
    largest = np.maximum(sigma, cv2.dilate(sigma * (misfit < options.pattern_misfit), _AROUND))
    return np.asarray(largest[patch] * is_alike, f32)


@in_place
def _try_patches(
    grey: Bytes,
    inverse: Singles,
    sources: AnyArray,
    mappings: Singles,
    limits: tuple[f32, ...],
    patch: Singles,
    out: Singles,
) -> None:
    """`out` (3, rows, columns) gets the results of `_try_depths`, and the inverse depth in the middle of each patch."""
    height, width = grey.shape
    for row, column in np.ndindex(out.shape[1], out.shape[2]):
        top = min(row * _PATCH_PX, height - _PATCH_PX)
        left = min(column * _PATCH_PX, width - _PATCH_PX)
        if min(top, left) >= 0 and _cut_patch(grey, inverse, top, left, patch):
            out[0, row, column], out[1, row, column] = _try_depths(patch, sources, mappings, limits)
            out[2, row, column] = inverse[top + _PATCH_PX // 2, left + _PATCH_PX // 2]


@in_place
def _cut_patch(grey: Bytes, inverse: Singles, top: int, left: int, patch: Singles) -> bool:
    """Fills (windows, 4, taps) columns, rows, inverse depths, and greys of mean 0 and variance 1; False at a gap."""
    middle = inverse[top + _PATCH_PX // 2, left + _PATCH_PX // 2]
    for k in range(_WINDOWS):
        window = patch[k]
        total = square = f32(0)
        for tap in range(_TAPS):
            down, across = divmod(2 * tap, _WINDOW_PX)
            y = top + k // 3 * _WINDOW_PX + down
            x = left + k % 3 * _WINDOW_PX + across + down % 2
            if not grey[y, x]:
                return False
            window[_COLUMN, tap], window[_ROW, tap] = x, y
            # A patch follows the slope of the map, but not its edges.
            window[_INVERSE, tap] = inverse[y, x] if abs(inverse[y, x] - middle) < _SAME_SHARE * middle else middle
            window[_PATTERN, tap] = grey[y, x]
            total += window[_PATTERN, tap]
            square += window[_PATTERN, tap] ** 2
        mean = total / f32(_TAPS)
        scale = f32(1) / np.sqrt(square / f32(_TAPS) - mean * mean + f32(NOISE_VARIANCE))
        for tap in range(_TAPS):
            window[_PATTERN, tap] = (window[_PATTERN, tap] - mean) * scale
    return bool(middle > 0)


@in_place
def _try_depths(patch: Singles, sources: AnyArray, mappings: Singles, limits: tuple[f32, ...]) -> tuple[Any, Any]:
    """The sigma that the rivals of a patch add, as a share of its depth; and the misfit of the best one."""
    reach, ratio, worst = limits
    usual_px, least_px, n = _measure_parallax(patch[_CENTRE], sources, mappings)
    if reach * usual_px < EDGE_PX:
        return f32(0), f32(1)
    step = f32(_STEP_PX) / usual_px
    # A rival lies up to half a step beside the depths that are tried, so the own depth is judged there too.
    own = f32(0)
    for side in (-0.5, 0.5):
        own += f32(0.5) * _measure_patch(patch, sources, mappings, f32(side) * step, f32(1))
    limit = min(ratio * own, worst)
    # The source with the least parallax rules out most depths, a whole pixel of it at a time.
    run = max(int(f32(1) / (max(least_px, f32(1)) * step)), 1)
    last = int(reach / step)
    count = square = f32(0)
    best = f32(1)
    for first in range(-int(last / (1 + reach)), last + 1, run):
        change = f32(first + (run - 1) / 2) * step
        if _measure_misfit(patch[_CENTRE], sources[n : n + 1], mappings[n:], change, f32(1)) > limit + _SLACK:
            continue
        for k in range(first, min(first + run, last + 1)):
            change = f32(k) * step
            if abs(k) * _STEP_PX <= EDGE_PX:
                continue
            misfit = _measure_patch(patch, sources, mappings, change, limit)
            if misfit < limit:
                best = min(misfit, best)
                count += f32(1)
                square += change * change
    return f32(0.5) * np.sqrt(square / max(count, f32(1))), best


@in_place
def _measure_parallax(window: Singles, sources: AnyArray, mappings: Singles) -> tuple[Any, Any, int]:
    """The mean and the least parallax of a window in the sources that cover it, px; and the source of the least."""
    height, width = f32(sources.shape[1]), f32(sources.shape[2])
    inverse = window[_INVERSE, 0]
    total = count = f32(0)
    least_px = f32(np.inf)
    nearest = 0
    for n in range(len(sources)):
        mapping = as_mapping(mappings[n])
        u, v, scale = map_pixel(mapping, window[_COLUMN, 0], window[_ROW, 0], inverse, height / f32(2))
        if scale > 0 and 0 <= u < width and 0 <= v < height:
            parallax_px = inverse * parallax_rate(mapping, u, v, scale)
            total += parallax_px
            count += f32(1)
            if parallax_px < least_px:
                least_px = parallax_px
                nearest = n
    return total / max(count, f32(1)), least_px, nearest


@in_place
def _measure_patch(patch: Singles, sources: AnyArray, mappings: Singles, change: Any, limit: Any) -> Any:
    """The mean misfit of its windows; 1 as soon as that is well beyond `limit`."""
    total = f32(0)
    for k in range(len(patch)):
        total += _measure_misfit(patch[k], sources, mappings, change, limit + _SLACK)
        if total > limit * f32(k + 2) + _SLACK:
            return f32(1)
    return total / f32(len(patch))


@in_place
def _measure_misfit(window: Singles, sources: AnyArray, mappings: Singles, change: Any, limit: Any) -> Any:
    """One minus the mean correlation with the sources, if the inverse depths change by a share.

    It is 1 as soon as the sources so far are beyond `limit`.
    """
    height, width = f32(sources.shape[1]), f32(sources.shape[2])
    total = count = f32(0)
    for n in range(len(sources)):
        mapping = as_mapping(mappings[n])
        first = second = product = outside = load(window[_PATTERN], 0) * f32(0)
        for k in range(0, _TAPS, LANES):
            inverse = load(window[_INVERSE], k) * (f32(1) + change)
            u, v, scale = map_pixel(mapping, load(window[_COLUMN], k), load(window[_ROW], k), inverse, height / f32(2))
            # The last row and column are outside the photo.
            grey = sample_grey(
                sources[n], least(most(u, f32(0)), width - f32(1)), least(most(v, f32(0)), height - f32(1))
            )
            outside = where((scale > 0) & (u >= 0) & (v >= 0) & (grey > 0), outside, f32(1))
            first = first + grey
            second = second + grey * grey
            product = product + grey * load(window[_PATTERN], k)
        if add_up(outside):
            continue
        mean = add_up(first) / f32(_TAPS)
        variance = add_up(second) / f32(_TAPS) - mean * mean + f32(NOISE_VARIANCE)
        total += f32(1) - max(add_up(product) / (f32(_TAPS) * np.sqrt(variance)), f32(0))
        count += f32(1)
        if total > limit * count:
            return f32(1)
    return total / count if count else f32(1)
