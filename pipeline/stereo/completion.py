"""Gives the pixels between the confirmed depths a depth too, with a sigma that grows with the doubt.

These guesses are only for the maps. What lies at infinity, and what no other photo covers, stays empty.

A wide, bright gap above the horizon that reaches the rim is sky if its guess is beyond 10 m, and else the wall of a
room. Such a wall, and a wide area with texture but no match, such as waves, get a sigma of a third of the depth.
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
from pipeline.geometry.compiled import compiled, in_place
from pipeline.geometry.lanes import (
    LANE_NUMBERS,
    LANES,
    Lanes,
    add_up,
    gather,
    least,
    load,
    make_aligned,
    most,
    root,
    store,
    to_float,
    where,
)
from pipeline.stereo.consistency import STRIDE, CheckedDepths, RawDepths
from pipeline.stereo.options import DENSE_OPTIONS, DenseOptions
from pipeline.stereo.sweep import GreyView
from pipeline.stereo.sweep_kernels import WINDOW, map_pixel, parallax_rate
from pipeline.stereo.views import PinholeView, PixelMapping, grid_pixels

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
# Steps of parallax, for the search for patches.
_LEVELS_PER_PX = 16.0
# The bits of a pixel's kind, for `_fill`.
_MEASURED, _AGREED, _TEXTURED = 1, 2, 4
_NO_PLANE = f32(1e-30)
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

    def with_foliage(self, coarse: CheckedDepths) -> CompleteDepths:
        """With the depths of some coarse samples wherever these are surer."""
        inverse, sigma = (
            cv2.resize(one.astype(f32), self.inverse.shape[::-1], interpolation=cv2.INTER_NEAREST)
            for one in (coarse.inverse, coarse.sigma)
        )
        is_surer = (inverse > 0.0) & ((self.inverse == 0.0) | (sigma < self.sigma))
        return replace(
            self, inverse=np.where(is_surer, inverse, self.inverse), sigma=np.where(is_surer, sigma, self.sigma)
        )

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
        roughness = measure_roughness(self.inverse[::STRIDE, ::STRIDE])
        variance = shared**2 + roughness
        sigma = look_up(np.sqrt(self.sigma**2 + _enlarge(variance)))
        # Poses and lenses have the same errors in all maps, so they decide nothing.
        is_sure = look_up(self.sigma**2 + _enlarge(roughness)) < self.largest_sigma**2
        inside = (np.minimum(u, v) > -1.0) & (u < view.pinhole.width + 1) & (v < view.pinhole.height + 1)
        # Across an edge, an interpolation would leave the surface.
        inverse = np.where(np.abs(between - nearest) < 0.005 * nearest, between, nearest)
        depth_m = 1.0 / np.where(inside & (inverse > 0.0) & is_sure & np.isfinite(sigma), inverse, np.nan)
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
    levels = (np.minimum(parallax_px, 2000.0) * _LEVELS_PER_PX + 1.0).astype(np.int16)
    covered, agreed = (rate > 0.0) & (ref.grey > 0), _in_patches(levels, agree > 0.0, options.smallest_patch)

    # Confirmed: `check_depths` has kept a sample on the same surface.
    mean = _interpolate_samples(checked.inverse, inverse, _SAME_PX * step)
    confirmed = agreed & (mean > 0.0)
    cv2.copyTo(mean, confirmed.view(np.uint8), inverse)
    cv2.copyTo(mean * _enlarge(checked.sigma), confirmed.view(np.uint8), sigma)

    # Clear: confirmed, or well supported on a surface that is too large for chance.
    supported = covered & (support > options.least_support)
    at_infinity, large = supported & (parallax_px < options.infinity_px), STRIDE**2 * options.smallest_pair_patch
    clear = confirmed | _in_patches(levels, at_infinity | (supported & agreed), large)
    textured = cv2.morphologyEx(ref.grey, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) > _LIKE_GREY
    unmatched = _find_unmatched(textured & ~clear, options)

    # Measured: confirmed, at infinity, or a sharp match that other maps share. All other pixels are guessed.
    sharp = cv2.blur(np.minimum(sigma * rate, 1.0), _WINDOW.shape) < options.match_sigma_px / len(others) ** 0.5
    shared = at_infinity | (sharp & (agree >= min(len(others), 2)))
    measured = confirmed | _in_patches(levels, shared & (clear | ~unmatched), options.smallest_patch)
    kinds = measured * np.uint8(_MEASURED) | agreed * np.uint8(_AGREED) | (textured & ~unmatched) * np.uint8(_TEXTURED)
    flat = inverse.ravel(), step.ravel(), kinds.ravel(), ref.grey.astype(f32).ravel()
    inverse, spread = _fill(*flat, _count_steps(measured), inverse.shape[1]).reshape(2, *inverse.shape)
    gap_px = cv2.distanceTransform((~measured | at_infinity).astype(np.uint8), cv2.DIST_L2, 3).clip(max=sum(rate.shape))
    like_sky, sky = _find_sky(ref, inverse, gap_px, up, options)
    doubt = np.sqrt(((_GUESS_PX + options.guess_growth * gap_px) * step) ** 2 + spread**2)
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
    return cv2.resize(samples, None, fx=STRIDE, fy=STRIDE, interpolation=cv2.INTER_NEAREST)


def _interpolate_samples(samples: Singles, own: Singles, tolerance: Singles) -> AnyArray:
    """For each pixel, the mean of the samples around it, or else the nearest one; 0 if both differ from `own`."""
    nearest, weights = _enlarge(np.where(samples > 0.0, samples, np.nan)), np.full(STRIDE, 1.0 / STRIDE)
    mean = cv2.sepFilter2D(nearest, -1, weights, weights, anchor=(0, 0))
    out = np.zeros_like(own)
    for values in (nearest, mean):
        cv2.copyTo(values, (cv2.absdiff(values, own) < tolerance).view(np.uint8), out)
    return out


def _in_patches(levels: AnyArray, kept: Bools, size: int) -> Bools:
    """The kept pixels that lie on a surface of more than `size` pixels."""
    return cv2.filterSpeckles(levels * kept, 0, size, _LEVELS_PER_PX * _SAME_PX)[0] > 0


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
    unmatched = cv2.boxFilter(failed.view(np.uint8), cv2.CV_32F, square.shape) > options.unmatched_share
    if not unmatched.any():
        return unmatched
    return cv2.dilate(unmatched.astype(np.uint8), square) > 0


def _find_sky(ref: GreyView, inverse: Singles, gap_px: AnyArray, up: Floats, options: DenseOptions) -> list[Bools]:
    """The wide, bright gaps above the horizon that reach the rim of the photo; and those of them beyond a room."""
    grey, inverse, gap_px = (values[::STRIDE, ::STRIDE] for values in (ref.grey, inverse, gap_px))
    radius_px = options.sky_radius * max(ref.grey.shape)
    cores = (gap_px > radius_px) & (grey > 0)
    camera = ref.view.pinhole
    corners = camera.rays(grid_pixels(camera, 2)) @ ref.view.pose.rotation.T
    if not cores.any() or np.all(corners @ up <= 0.0):
        return [np.zeros(ref.grey.shape, np.bool_)] * 2
    count, labels = cv2.connectedComponents(cores.astype(np.uint8))

    def mean(values: AnyArray) -> Floats:
        return np.bincount(labels[cores], values, count) / np.maximum(np.bincount(labels[cores], minlength=count), 1)

    rays = ref.view.points(STRIDE * np.argwhere(cores)[:, ::-1], np.ones(cores.sum())) - ref.view.pose.centre
    at_rim = mean(cv2.erode(grey, _WINDOW, borderValue=0)[cores] == 0) > 0.0
    like_sky = at_rim & (mean(rays @ up) > 0.0) & (mean(grey[cores]) > cv2.mean(grey, grey)[0])
    found = like_sky, like_sky & (mean(inverse[cores]) * options.room_m < 1.0)
    # From its core, a gap grows back to the measured depths.
    square = np.ones((2 * int(min(radius_px, gap_px.max()) / STRIDE) + WINDOW,) * 2, np.uint8)
    return [_enlarge(cv2.dilate(gaps[labels].astype(np.uint8), square)) > 0 for gaps in found]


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
def _fill(inverse: Singles, step: Singles, kinds: Bytes, grey: Singles, steps: AnyArray, width: int) -> Singles:
    """Guesses the pixels that are not measured from the nearest measured ones in eight directions.

    Gives (2, pixels) the inverse depths, and how much those ones differ. All images are flat; `step` is one pixel of
    parallax, `steps` come from `_count_steps`. A pixel on which two maps agree keeps a depth among theirs, unless it is
    plain and they span a plane.
    """
    out, values, weights = np.empty((2, len(inverse)), f32), make_aligned(8 * LANES), make_aligned(8 * LANES)
    for first in range(0, len(inverse), LANES):
        i = min(first, len(inverse) - LANES)
        own, kind, same = load(inverse, i), load(kinds, i), f32(_SAME_PX) * load(step, i)
        value, spread = own, own * f32(0)
        total, lowest, highest, square = spread, spread + f32(np.inf), spread, spread
        if add_up(to_float(kind & _MEASURED)) < LANES:
            for k in range(8):
                count = load(steps[k], i)
                places = load(LANE_NUMBERS, 0) + i + count * (_DIRECTIONS[k, 0] * width + _DIRECTIONS[k, 1])
                # Near pixels, and those with the same grey, are most likely on the same surface.
                weight = _weigh(gather(grey, places) - load(grey, i)) / to_float(count + WINDOW)
                other, weight = gather(inverse, places), where(count > 0, weight, f32(0))
                lowest, highest = (
                    least(where(count > 0, other, lowest), lowest),
                    most(where(count > 0, other, highest), highest),
                )
                total = total + weight
                store(values, k * LANES, other)
                store(weights, k * LANES, weight)
            plane = _span_plane(values, steps, i, same)
            keep = (kind & _AGREED > 0) & (lowest - same < own) & (own < highest + same)
            keep = keep & ((kind & _TEXTURED > 0) | (plane < _NO_PLANE))
            guess = where(plane < _NO_PLANE, _take_quantiles(values, weights, f32(_QUANTILE) * total), plane)
            value = where(keep | (kind & _MEASURED > 0), own, guess)
            for k in range(0, 8 * LANES, LANES):
                square = square + load(weights, k) * (load(values, k) - value) * (load(values, k) - value)
            spread = where(
                kind & _MEASURED > 0, spread, where(plane < _NO_PLANE, root(square / total), abs(plane - value))
            )
        store(out[0], i, value)
        store(out[1], i, spread)
    return out


@in_place
def _span_plane(values: Singles, steps: AnyArray, i: int, same: Lanes) -> Lanes:
    """The inverse depth at which three of the four lines between opposite directions meet, or 0."""
    lines = (
        _span_line(values, steps, i, 0),
        _span_line(values, steps, i, 1),
        _span_line(values, steps, i, 2),
        _span_line(values, steps, i, 3),
    )
    plane = load(values, 0) * f32(0)
    for k in range(4):
        a, b, c = lines[(k + 3) % 4], lines[(k + 2) % 4], lines[(k + 1) % 4]
        plane = where((abs(a - b) < same) & (abs(b - c) < same) & (abs(a - c) < same), (a + b + c) / f32(3), plane)
    return plane


@in_place
def _span_line(values: Singles, steps: AnyArray, i: int, k: int) -> Lanes:
    a, b = to_float(load(steps[k], i)), to_float(load(steps[7 - k], i))
    return where(a * b > 0, (load(values, k * LANES) * b + load(values, (7 - k) * LANES) * a) / (a + b), f32(np.nan))


@in_place
def _take_quantiles(values: Singles, weights: Singles, limit: Lanes) -> Lanes:
    """In each lane, the largest value below which the weights sum to at most the limit."""
    found = zero = limit * f32(0)
    for k in range(0, len(values), LANES):
        value, below = load(values, k), zero
        for other in range(0, len(values), LANES):
            below = below + where(load(values, other) < value, load(weights, other), zero)
        found = where((limit >= below) & (load(weights, k) > 0), most(found, value), found)
    return found


@compiled
def _count_steps(measured: Bools) -> AnyArray:
    """(8, height * width) steps to the next measured pixel in each direction; 0 if there is none."""
    height, width = measured.shape
    out = np.zeros((8, height, width), np.int16)
    for k, (down, across) in enumerate(_DIRECTIONS):
        first, last = max(-across, 0), width - max(across, 0)
        for y in range(height - 1 - down, -1, -1) if down >= 0 else range(1, height):
            own, is_own, count = out[k, y, first:last], measured[y, first:last], last - first
            other, is_other = out[k, y + down, first + across :], measured[y + down, first + across :]
            if down:
                for x in range(count):
                    own[x] = (other[x] + 1) * ((is_other[x] | (other[x] > 0)) > is_own[x])
                continue
            steps = 0
            for x in range(count) if across < 0 else range(count - 1, -1, -1):
                steps = own[x] = (steps + 1) * ((is_other[x] | (steps > 0)) > is_own[x])
    return out.reshape(8, -1)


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
                    weights[k] = _weigh(f32(grey[at]) - f32(grey[y, x])) * f32(1.0 if agreed[at] else _UNAGREED)
                out[y, x] = _take_quantile(values, weights, f32(0.5) * weights.sum())
    return out


@compiled
def _weigh(apart: Any) -> Any:
    """The weight of a neighbour whose grey differs by so much."""
    return f32(1) / (f32(1) + apart * apart * f32(_LIKE_GREY**-2.0))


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
