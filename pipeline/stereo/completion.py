"""Gives the pixels between the confirmed depths a depth too, with a sigma that grows with the doubt.

These guesses are only for the maps. What lies at infinity, and what no other photo covers, stays empty.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from typing import Any

import cv2
import numpy as np
from numpy import float32 as f32

from pipeline.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from pipeline.geometry.compiled import compiled
from pipeline.stereo.consistency import STRIDE, CheckedDepths, RawDepths
from pipeline.stereo.options import DENSE_OPTIONS, DenseOptions
from pipeline.stereo.sweep import GreyView
from pipeline.stereo.sweep_kernels import WINDOW, map_pixel, parallax_rate
from pipeline.stereo.views import PinholeView, PixelMapping

# Depths belong to one surface if they differ by less than this parallax, px.
_SAME_PX = 1.0
# Sigma of a guess beside a measured depth, in pixels of parallax.
_GUESS_PX = 0.4
# A guess takes this quantile of the inverse depths around it: what one photo hides is in the background.
_QUANTILE = 0.4
# Pixels look alike if they differ by fewer grey levels than this. There, the weight of a neighbour is halved.
_LIKE_GREY = 8.0
# Weight in the median at an edge of a pixel on which the maps disagree.
_UNAGREED = 0.2
# Roughness and failed matches are judged in areas of this share of the longer side.
_AREA = 0.035
# Steps down and across to the eight neighbours. The last one is opposite to the first, and so on.
_DIRECTIONS = np.array([step for step in product((-1, 0, 1), repeat=2) if any(step)])
_WINDOW = np.ones((WINDOW, WINDOW), np.uint8)


@dataclass(frozen=True, slots=True)
class CompleteDepths:
    """The map (height, width) of a view."""

    inverse: Singles  # 1/m; 0 where unknown
    sigma: Singles  # Of matches and guesses, as a share of the depth
    largest_sigma: float  # Of a depth that is published, likewise

    def within(self, view: PinholeView, range_m: float) -> CompleteDepths:
        """Without the depths beyond a range."""
        if range_m == np.inf:
            return self
        camera, (rows, columns) = view.pinhole, np.ogrid[: len(self.inverse), : self.inverse.shape[1]]
        slant = np.sqrt(1.0 + ((columns - camera.cx) ** 2 + (rows - camera.cy) ** 2) / camera.fx**2)
        return replace(self, inverse=self.inverse * (self.inverse * range_m >= slant))

    def sample(self) -> AnyArray:
        """Inverse depths (height / STRIDE, width / STRIDE), known wherever a pixel of the sample is."""
        return cv2.dilate(self.inverse, np.ones((STRIDE, STRIDE), np.uint8), anchor=(0, 0))[::STRIDE, ::STRIDE]

    def resample(self, view: PinholeView, shared: Singles) -> Singles:
        """Depths and sigmas (2, height, width) of the resized photo, m; NaN where unknown.

        `shared` is the sigma of each sample from poses and lenses, as a share of its depth.
        """
        u, v = view.pixels_in_view()
        look_up = partial(cv2.remap, map1=u, map2=v, interpolation=cv2.INTER_NEAREST, borderMode=cv2.BORDER_REPLICATE)
        nearest, between = look_up(self.inverse), look_up(self.inverse, interpolation=cv2.INTER_LINEAR)
        variance = shared**2 + measure_roughness(self.inverse[::STRIDE, ::STRIDE])
        sigma = look_up(np.sqrt(self.sigma**2 + _enlarge(variance)))
        inside = (np.minimum(u, v) > -1.0) & (u < view.pinhole.width + 1) & (v < view.pinhole.height + 1)
        # Across an edge, an interpolation would leave the surface.
        inverse = np.where(np.abs(between - nearest) < 0.005 * nearest, between, nearest)
        depth_m = 1.0 / np.where(inside & (inverse > 0.0) & (sigma < self.largest_sigma), inverse, np.nan)
        return np.stack([depth_m, sigma * depth_m])


def complete_depths(
    ref: GreyView,
    raw: RawDepths,
    checked: CheckedDepths,
    others: Sequence[tuple[PinholeView, RawDepths]],
    up: Floats,
    options: DenseOptions = DENSE_OPTIONS,
) -> CompleteDepths:
    """The whole map of a view; `others` are those in which it was searched, and `up` (3,) is a unit vector."""
    inverse, (sigma, support) = np.abs(raw.inverse), map(_enlarge, raw.samples)
    agree, rate = np.zeros((2, *inverse.shape), f32)
    for other, theirs in others:
        _compare_parallax(inverse, ref.view.mapping_to(other), theirs.inverse, agree, rate)
    step, parallax_px = 1.0 / np.maximum(rate, 1e-6), inverse * rate
    covered, agreed = (rate > 0.0) & (ref.grey > 0), _in_patches(parallax_px, agree > 0.0, options.smallest_patch)

    # Confirmed: `check_depths` has kept a sample on the same surface.
    mean = _interpolate_samples(checked.inverse, inverse, _SAME_PX * step)
    confirmed = agreed & (mean > 0.0)
    inverse, sigma = np.where(confirmed, (mean, mean * _enlarge(checked.sigma)), (inverse, sigma))

    # Clear: confirmed, or well supported on a surface that is too large for chance.
    supported = covered & (support > options.least_support)
    at_infinity, large = supported & (parallax_px < options.infinity_px), STRIDE**2 * options.smallest_pair_patch
    clear = confirmed | _in_patches(parallax_px, at_infinity | (supported & agreed), large)
    textured = cv2.morphologyEx(ref.grey, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) > _LIKE_GREY
    unmatched = _find_unmatched(textured & ~clear, options)

    # Measured: confirmed, at infinity, or a sharp match that other maps share. All other pixels are guessed.
    sharp = cv2.blur(np.minimum(sigma * rate, 1.0), _WINDOW.shape) < options.match_sigma_px / len(others) ** 0.5
    shared = at_infinity | (sharp & (agree >= min(len(others), 2)))
    measured = confirmed | _in_patches(parallax_px, shared & (clear | ~unmatched), options.smallest_patch)
    spread = _fill(inverse, step, measured, agreed, textured & ~unmatched, ref.grey)
    gap_px = cv2.distanceTransform((~measured | at_infinity).astype(np.uint8), cv2.DIST_L2, 3).clip(max=sum(rate.shape))
    like_sky, sky = _find_sky(ref, inverse, gap_px, up, options)
    doubt = np.hypot((_GUESS_PX + options.guess_growth * gap_px) * step, spread)
    # Where the photos cannot tell, infinity lies within three sigma.
    sigma = np.where(measured, sigma, np.maximum(doubt, (like_sky | unmatched) * inverse / 3))

    infinite = _reach_infinity(inverse * rate, covered, options) & ~confirmed
    empty = ~covered | infinite | (sky & ~measured) | ~np.isfinite(sigma)
    if others[1:]:
        # Other photos show these places better.
        too_far = (inverse * rate < options.far_px) & ~confirmed
        hidden = textured & (spread > _SAME_PX * step) & (gap_px <= options.hidden_gap_px)
        empty |= too_far | hidden | _find_edges(inverse, step, options)
    else:
        edges = cv2.morphologyEx(inverse, cv2.MORPH_GRADIENT, _WINDOW) > _SAME_PX * step
        inverse = _snap_edges(inverse, edges, agreed, ref.grey, options.snap_radius_px)
    share = np.where(empty, 0.0, sigma) / np.maximum(inverse, 1e-9)
    return CompleteDepths(inverse * ~empty, share.astype(f32), options.largest_sigma if others[1:] else np.inf)


def _enlarge(samples: AnyArray) -> AnyArray:
    """The value of its sample for each pixel."""
    return samples.repeat(STRIDE, axis=1).repeat(STRIDE, axis=0)


def _interpolate_samples(samples: Singles, own: Singles, tolerance: Singles) -> AnyArray:
    """For each pixel, the mean of the samples around it, or else the nearest one; 0 if both differ from `own`."""
    nearest, weights = _enlarge(np.where(samples > 0.0, samples, np.nan)), np.full(STRIDE, 1.0 / STRIDE)
    mean = cv2.sepFilter2D(nearest, -1, weights, weights, anchor=(0, 0))
    return np.select([np.abs(values - own) < tolerance for values in (mean, nearest)], [mean, nearest])


def _in_patches(parallax_px: Singles, kept: Bools, size: int) -> Bools:
    """The kept pixels that lie on a surface of more than `size` pixels."""
    levels = (np.minimum(parallax_px, 2000.0) * 16.0 + 1.0).astype(np.int16) * kept
    return cv2.filterSpeckles(levels, 0, size, 16.0 * _SAME_PX)[0] > 0


def _reach_infinity(parallax_px: Singles, covered: Bools, options: DenseOptions) -> Bools:
    """The pixels at infinity, and those whose windows overlap theirs: ground lends parallax to the sky above it."""
    at_infinity = covered & (parallax_px < options.infinity_px)
    return cv2.dilate(at_infinity.astype(np.uint8), _WINDOW, iterations=2) > 0


def _find_edges(inverse: Singles, step: Singles, options: DenseOptions) -> Bools:
    """The pixels on both sides of a step in depth; each may show both surfaces."""
    bend = np.maximum(*(np.abs(cv2.Sobel(inverse, -1, k, 2 - k, ksize=1)) for k in (0, 2)))
    return (bend > 2.0 * _SAME_PX * step) & (bend / options.edge_step > inverse)


def _find_unmatched(failed: Bools, options: DenseOptions) -> Bools:
    """The areas in which most pixels failed to match: waves, things that move, or depths outside the search."""
    square = np.ones((2 * int(_AREA * max(failed.shape)) + 1,) * 2, np.uint8)
    unmatched = cv2.blur(failed.astype(f32), square.shape) > options.unmatched_share
    return cv2.dilate(unmatched.astype(np.uint8), square) > 0


def _find_sky(ref: GreyView, inverse: Singles, gap_px: AnyArray, up: Floats, options: DenseOptions) -> list[Bools]:
    """The wide, bright gaps above the horizon that reach the rim of the photo; and those of them beyond a room."""
    grey, inverse, gap_px = (values[::STRIDE, ::STRIDE] for values in (ref.grey, inverse, gap_px))
    radius_px = options.sky_radius * max(ref.grey.shape)
    cores = (gap_px > radius_px) & (grey > 0)
    count, labels = cv2.connectedComponents(cores.astype(np.uint8))

    def mean(values: AnyArray) -> Floats:
        return np.bincount(labels[cores], values, count) / np.maximum(np.bincount(labels[cores], minlength=count), 1)

    rays = ref.view.points(STRIDE * np.argwhere(cores)[:, ::-1], np.ones(cores.sum())) - ref.view.pose.centre
    at_rim = mean(cv2.erode(grey, _WINDOW, borderValue=0)[cores] == 0) > 0.0
    like_sky = at_rim & (mean(rays @ up) > 0.0) & (mean(grey[cores]) > cv2.mean(grey, grey)[0])
    found = like_sky, like_sky & (mean(inverse[cores]) * options.room_m < 1.0)
    # From its core, a gap grows back to the measured depths.
    square = np.ones((2 * int(min(radius_px, gap_px.max()) / STRIDE) + WINDOW,) * 2, np.uint8)
    return [_enlarge(cv2.dilate(gaps[labels].astype(np.uint8), square) > 0) for gaps in found]


def measure_roughness(inverse: Singles) -> AnyArray:
    """The relative variance of the depths around each sample, without their slope.

    A window measures the depth of its strongest texture. In foliage and at edges, that is not the depth of its centre.
    """
    side = 2 * max(int(_AREA * max(inverse.shape) / 2), 5) + 1
    known, size = (inverse > 0.0).astype(f32), (side, side)
    logs, share = np.log(np.maximum(inverse, 1e-9)) * known, np.maximum(cv2.blur(known, size), 1e-3)
    departure = (logs - cv2.blur(logs, size) / share) * known
    return np.maximum(cv2.blur(departure**2, size), 0.0) / share


@compiled
def _compare_parallax(inverse: Singles, mapping: PixelMapping, theirs: Singles, agree: Singles, rate: Singles) -> None:
    """Counts where another map agrees, guesses included, and raises `rate` to its parallax per inverse depth."""
    n, flat, stride = inverse.shape[1], theirs.ravel(), np.int32(theirs.shape[1])
    height, width = f32(theirs.shape[0]), f32(theirs.shape[1])
    place, seen, scales, rates = np.empty(n, np.uint32), np.empty(n, f32), np.empty(n, f32), np.empty(n, f32)
    for y in range(len(inverse)):
        for x in range(n):
            u, v, scale = map_pixel(mapping, f32(np.int32(x)), f32(y), inverse[y, x], height / f32(2))
            speed, u, v = parallax_rate(mapping, u, v, scale), u + f32(0.5), v + f32(0.5)
            inside = (scale > f32(0)) & (u >= f32(0)) & (v >= f32(0)) & (u < width) & (v < height)
            place[x] = np.int32(v if inside else f32(0)) * stride + np.int32(u if inside else f32(0))
            scales[x], rates[x] = scale if inside else f32(1), speed if inside else f32(0)
        for x in range(n):
            seen[x] = flat[place[x]]
        for x in range(n):
            apart_px = (abs(seen[x]) / scales[x] - inverse[y, x]) / scales[x] * rates[x]
            agree[y, x] += f32((rates[x] > f32(0)) & (seen[x] != f32(0)) & (abs(apart_px) < f32(_SAME_PX)))
            rate[y, x] = max(rate[y, x], rates[x])


@compiled
def _fill(inverse: Singles, step: Singles, measured: Bools, agreed: Bools, textured: Bools, grey: Bytes) -> Singles:
    """Guesses the other pixels from the nearest measured ones in eight directions; returns how much these differ.

    A pixel on which two maps agree keeps a depth among theirs, unless it is plain and they span a plane.
    `step` is one pixel of parallax.
    """
    (height, width), spread, reach = inverse.shape, np.zeros(inverse.shape, f32), _count_steps(measured)
    values, weights, lines = np.empty(8, f32), np.empty(8, f32), np.empty(4, f32)
    for y in range(height):
        for x in range(width):
            if measured[y, x]:
                continue
            own, same, steps = inverse[y, x], f32(_SAME_PX) * step[y, x], reach[y, x]
            total = highest = square = plane = f32(0)
            lowest = f32(np.inf)
            for k in range(8):
                j, i = y + steps[k] * _DIRECTIONS[k, 0], x + steps[k] * _DIRECTIONS[k, 1]
                # Near pixels, and those with the same grey, are most likely on the same surface.
                values[k], weights[k] = (
                    inverse[j, i],
                    _weigh(grey[j, i], grey[y, x]) * f32(steps[k] > 0) / f32(WINDOW + steps[k]),
                )
                if steps[k]:
                    total, lowest, highest = total + weights[k], min(lowest, values[k]), max(highest, values[k])
            for k in range(4):
                a, b = f32(steps[k]), f32(steps[7 - k])
                lines[k] = (values[k] * b + values[7 - k] * a) / (a + b) if a and b else np.nan
            # A plane spans the gap if three of the four lines between opposite directions meet.
            for k in range(4):
                a, b, c = lines[k - 1], lines[k - 2], lines[k - 3]
                if abs(a - b) < same and abs(b - c) < same and abs(a - c) < same:
                    plane = (a + b + c) / f32(3)
            keep = agreed[y, x] and lowest - same < own < highest + same and (textured[y, x] or not plane)
            value = own if keep else plane or _take_quantile(values, weights, f32(_QUANTILE) * total)
            for k in range(8):
                square += weights[k] * (values[k] - value) ** 2
            inverse[y, x], spread[y, x] = value, abs(plane - value) if plane else np.sqrt(square / total)
    return spread


@compiled
def _count_steps(measured: Bools) -> AnyArray:
    """(height, width, 8) steps to the next measured pixel in each direction; 0 if there is none."""
    height, width = measured.shape
    out = np.zeros((height, width, 8), np.int16)
    # The first four directions lead to pixels that come earlier, and the others to later ones.
    for way, first in ((1, 0), (-1, 4)):
        for y in range(height) if way > 0 else range(height - 1, -1, -1):
            for x in range(width) if way > 0 else range(width - 1, -1, -1):
                for k in range(first, first if measured[y, x] else first + 4):
                    j, i = y + _DIRECTIONS[k, 0], x + _DIRECTIONS[k, 1]
                    if 0 <= j < height and 0 <= i < width and (measured[j, i] or out[j, i, k]):
                        out[y, x, k] = out[j, i, k] + 1
    return out


@compiled
def _snap_edges(inverse: Singles, edges: Bools, agreed: Bools, grey: Bytes, radius: int) -> Singles:
    """Moves edges to those of the photo: a pixel takes the median of the depths around it that look like it."""
    out, side = inverse.copy(), 2 * radius + 1
    values, weights = np.empty(side**2, f32), np.empty(side**2, f32)
    for y in range(radius, len(inverse) - radius):
        for x in range(radius, inverse.shape[1] - radius):
            if edges[y, x]:
                for k in range(side**2):
                    at = y - radius + k // side, x - radius + k % side
                    values[k] = inverse[at]
                    weights[k] = _weigh(grey[at], grey[y, x]) * f32(1.0 if agreed[at] else _UNAGREED)
                out[y, x] = _take_quantile(values, weights, f32(0.5) * weights.sum())
    return out


@compiled
def _weigh(grey: Any, other: Any) -> Any:
    return f32(1) / (f32(1) + ((f32(grey) - f32(other)) / f32(_LIKE_GREY)) ** 2)


@compiled
def _take_quantile(values: Singles, weights: Singles, limit: Any) -> Any:
    """The largest value below which the weights sum to at most the limit."""
    found = f32(0)
    for k in range(len(values)):
        below = f32(0)
        for other in range(len(values)):
            below += weights[other] * f32(values[other] < values[k])
        found = max(found, values[k]) if below <= limit and weights[k] else found
    return found
