"""Gives the pixels between the confirmed depths a depth too, with a sigma that grows with the doubt.

These guesses are only for the maps. The sky, what lies at infinity, and what no other photo covers stay empty.
A wall that may be sky, and a wide area with texture but no match, such as waves, get a sigma of a third of the depth.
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

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled, in_place
from epitransfer.pipeline.core.geometry.lanes import (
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
from epitransfer.pipeline.products.stereo.consistency import STRIDE, CheckedDepths, RawDepths, enlarge_samples
from epitransfer.pipeline.products.stereo.edge_kernels import EDGE_PX
from epitransfer.pipeline.products.stereo.edges import ColourView, NearPhotos, search_edges
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.plain_regions import PlainPixels
from epitransfer.pipeline.products.stereo.regions import Region
from epitransfer.pipeline.products.stereo.sky import find_sky
from epitransfer.pipeline.products.stereo.sweep import GreyView
from epitransfer.pipeline.products.stereo.sweep_kernels import WINDOW, map_pixel, parallax_rate, take_quantiles
from epitransfer.pipeline.products.stereo.views import PinholeView, PixelMapping

# Depths belong to one surface if they differ by less than this parallax, px.
_SAME_PX = 1.0
# Sigma of a guess beside a measured depth, in pixels of parallax.
_GUESS_PX = 0.4
# A guess takes this quantile of the inverse depths around it: what one photo hides is in the background.
_QUANTILE = 0.4
# Pixels look alike if they differ by fewer grey levels than this. There, the weight of a neighbour is halved.
_LIKE_GREY = 8.0
# Roughness and failed matches are judged in areas of this share of the longer side.
_AREA = 0.035
# Amid confirmed samples, more roughness than this share of the depth comes from an edge nearby, and does not count.
_INNER_ROUGHNESS = 0.02
# The largest sigma of a plain or ribbed place, as a share of its depth. With more, the surface takes it for a tree.
_OPEN_SIGMA = f32(0.2)
# Steps down and across to the eight neighbours. The last one is opposite to the first, and so on.
_DIRECTIONS = np.array([step for step in product((-1, 0, 1), repeat=2) if any(step)])
# Steps of parallax, for the search for patches.
_LEVELS_PER_PX = 16.0
# The bits of a pixel's kind, for `_fill`.
_MEASURED, _AGREED, _TEXTURED = 1, 2, 4
_NO_PLANE = f32(1e-30)
# The inverse depth that stands for the sky.
_SKY = f32(1e-9)
# What gets it farther from the sky than this square reaches is only unknown.
_SKY_REACH = np.ones((25, 25), np.uint8)
_WINDOW = np.ones((WINDOW, WINDOW), np.uint8)


@dataclass(frozen=True, slots=True)
class CompleteDepths:
    """The map (height, width) of a view."""

    inverse: Singles  # 1/m; 0 where unknown
    sigma: Singles  # Of matches and guesses, as a share of the depth
    largest_sigma: float  # Of a depth that is published, likewise
    is_overruled: Bools | None = None  # The samples that are sky, or belong to another surface than the search found
    is_sky: Bools | None = None  # Of the pixels
    is_confirmed: Bools | None = None  # Of the samples
    is_drawn: Bools | None = None  # Of the pixels: those that come from other maps

    @classmethod
    def unknown(cls, view: PinholeView) -> CompleteDepths:
        """A map without any depth."""
        inverse, sigma = np.zeros((2, view.pinhole.height, view.pinhole.width), f32)
        return cls(inverse, sigma, np.inf)

    def paste(self, region: Region, inverse: Singles, sigma: Singles) -> CompleteDepths:
        """The map of a whole view: that of the rectangle of a region, and a result of `draw_maps` around the region."""
        own = region.paste(self.inverse)
        # What the search left empty stays so, except at the region's border: the medians cut its corners.
        is_inner = cv2.erode(region.mask().view(np.uint8), _WINDOW) > 0
        is_drawn = (own == 0.0) & ~is_inner
        return CompleteDepths(
            np.where(is_drawn, enlarge_samples(inverse), own),
            np.where(is_drawn, enlarge_samples(sigma), region.paste(self.sigma)),
            self.largest_sigma,
            is_sky=None if self.is_sky is None else region.paste(self.is_sky),
            is_confirmed=None if self.is_confirmed is None else region.paste(self.is_confirmed, STRIDE),
            is_drawn=is_drawn,
        )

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
        if self.is_sky is not None:
            is_surer &= ~self.is_sky
        return replace(
            self, inverse=np.where(is_surer, inverse, self.inverse), sigma=np.where(is_surer, sigma, self.sigma)
        )

    def with_patterns(self, is_pattern: Bools) -> CompleteDepths:
        """Samples that fit several depths lose the sigma of those that fit none."""
        is_open = enlarge_samples(is_pattern.view(np.uint8)) > 0
        return replace(self, sigma=np.where(is_open, np.minimum(self.sigma, _OPEN_SIGMA), self.sigma))

    def sample(self) -> AnyArray:
        """Inverse depths (height / STRIDE, width / STRIDE), known wherever a pixel of the sample is."""
        return cv2.dilate(self.inverse, np.ones((STRIDE, STRIDE), np.uint8), anchor=(0, 0))[::STRIDE, ::STRIDE]

    def resample_sky(self, view: PinholeView) -> Bools | None:
        """The sky (height, width) of the resized photo; None if it has none."""
        if self.is_sky is None or not self.is_sky.any():
            return None
        u, v = view.pixels_in_view()
        return cv2.remap(self.is_sky.view(np.uint8), u, v, cv2.INTER_NEAREST, borderMode=cv2.BORDER_REPLICATE) > 0

    def resample(self, view: PinholeView, shared: Singles) -> Singles:
        """Depths and sigmas (2, height, width) of the resized photo, m; NaN where unknown.

        `shared` is the sigma of each sample from poses and lenses, as a share of its depth.
        """
        return self.resample_with_local(view, shared)[0]

    def resample_with_local(self, view: PinholeView, shared: Singles) -> tuple[Singles, AnyArray]:
        """As `resample`; and the sigmas (height, width) of the matches and guesses alone, as shares of the depths.

        These are infinite where the map is drawn.
        """
        u, v = view.pixels_in_view()
        look_up = partial(cv2.remap, map1=u, map2=v, interpolation=cv2.INTER_NEAREST, borderMode=cv2.BORDER_REPLICATE)
        nearest, between = look_up(self.inverse), look_up(self.inverse, interpolation=cv2.INTER_LINEAR)
        roughness = measure_roughness(self.inverse[::STRIDE, ::STRIDE])
        if self.is_confirmed is not None:
            is_inner = cv2.erode(self.is_confirmed.view(np.uint8), _WINDOW) > 0
            np.minimum(roughness, _INNER_ROUGHNESS**2, out=roughness, where=is_inner)
        local = look_up(self.sigma)
        own_variance = local**2 + look_up(enlarge_samples(roughness))
        sigma = np.sqrt(own_variance + look_up(enlarge_samples(np.square(shared, dtype=f32))))
        # Poses and lenses have the same errors in all maps, so they decide nothing.
        is_sure = own_variance < self.largest_sigma**2
        inside = (np.minimum(u, v) > -1.0) & (u < view.pinhole.width + 1) & (v < view.pinhole.height + 1)
        # Across an edge, an interpolation would leave the surface.
        inverse = np.where(np.abs(between - nearest) < 0.005 * nearest, between, nearest)
        depth_m = 1.0 / np.where(inside & (inverse > 0.0) & is_sure & np.isfinite(sigma), inverse, np.nan)
        if self.is_drawn is not None:
            local[look_up(self.is_drawn.view(np.uint8)) > 0] = np.inf
        return np.stack([depth_m, sigma * depth_m]), local


@dataclass(frozen=True, slots=True)
class _Matches:
    """What the search and the other maps say of the pixels (height, width) of a view."""

    inverse: Singles  # 1/m
    sigma: Singles  # 1/m
    rate: Singles  # Pixels of parallax per inverse depth; 0 where no other photo covers the pixel
    agreed: Bools  # Another map agrees, be it only with a guess
    confirmed: Bools  # `check_depths` has kept a sample on the same surface
    measured: Bools  # Confirmed, at infinity, or a sharp match that other maps share. All other pixels are guessed
    at_infinity: Bools
    textured: Bools
    unmatched: Bools  # In a wide area with texture but no match


def complete_depths(
    ref: GreyView,
    raw: RawDepths,
    checked: CheckedDepths,
    others: Sequence[tuple[PinholeView, RawDepths]],
    up: Floats,
    options: DenseOptions = DENSE_OPTIONS,
    photos: NearPhotos | None = None,
) -> CompleteDepths:
    """The whole map of a view; `others` are those in which it was searched, and `up` (3,) is a unit vector.

    Without `photos`, the edges and the sky are found from the grey values of this view alone.
    """
    samples = np.s_[::STRIDE, ::STRIDE]
    photos = photos or NearPhotos(ColourView.from_grey(ref, checked.inverse))
    matches = _judge_matches(ref, raw, checked, others, options)
    covered, has_depth = (matches.rate > 0.0) & (ref.grey > 0), matches.measured & ~matches.at_infinity
    inverse, sigma, is_hidden = _guess_gaps(matches, ref.grey, options)
    sky = find_sky(photos, inverse[samples], has_depth[samples], up, options)
    # Where the photos cannot tell, infinity lies within three sigma.
    cannot_tell = enlarge_samples(sky.is_alike) | (matches.unmatched & ~matches.measured)
    sigma = np.maximum(sigma, cannot_tell * inverse / f32(3))

    # The sky takes part in the search at the edges, as the farthest surface.
    is_sky = enlarge_samples(sky.is_sky) & (ref.grey > 0)
    inverse = np.maximum(inverse, 2 * _SKY) * (covered & np.isfinite(sigma))
    inverse[is_sky] = _SKY
    step = 1.0 / float(np.median(matches.rate[::8, ::8][covered[::8, ::8]].tolist() or [1.0]))
    is_hidden &= len(others) > 1
    sharp, doubt = search_edges(photos, inverse, has_depth | is_sky, is_hidden, step, options)
    is_moved = (np.abs(sharp - inverse) > EDGE_PX * step) | (sharp == _SKY)
    if others[1:] and options.plain_regions:
        plain = PlainPixels(~matches.textured, ~matches.measured, sharp * (sharp > _SKY))
        hidden_edges = plain.spread_hidden_edges(doubt, options)
        plain_doubt = np.maximum(hidden_edges, plain.measure_scatter(matches.inverse))
        doubt = np.maximum(doubt, np.minimum(plain_doubt, _OPEN_SIGMA * plain.inverse))
        is_moved |= hidden_edges > 0.0
    # A steep wall is too narrow for this search, so its samples stay. Its pixels form no patch.
    is_overruled = (is_moved & matches.confirmed & matches.agreed) | (sharp == _SKY)
    is_sky = (sharp == _SKY) & (cv2.dilate(is_sky.view(np.uint8), _SKY_REACH) > 0)

    confirmed, parallax_px = matches.confirmed & ~is_moved, sharp * matches.rate
    is_open = _reach_infinity(parallax_px, covered & (sharp > _SKY), options)
    # With several sources, other photos show a far place better.
    is_open |= parallax_px < (options.far_px if others[1:] else 0.0)
    is_known = (sharp > _SKY) & (confirmed | ~is_open)
    share = np.where(is_known, np.maximum(sigma, doubt), f32(0)) / np.maximum(sharp, _SKY)
    largest_sigma = options.largest_sigma if others[1:] else np.inf
    return CompleteDepths(
        sharp * is_known,
        share.astype(f32),
        largest_sigma,
        is_overruled[samples],
        is_sky,
        np.ascontiguousarray(confirmed[samples]),
    )


def _judge_matches(
    ref: GreyView,
    raw: RawDepths,
    checked: CheckedDepths,
    others: Sequence[tuple[PinholeView, RawDepths]],
    options: DenseOptions,
) -> _Matches:
    inverse, (sigma, support) = np.abs(raw.inverse), map(enlarge_samples, raw.samples)
    agree, rate = np.zeros((2, *inverse.shape), f32)
    for other, theirs in others:
        _compare_parallax(inverse, ref.view.mapping_to(other), theirs.inverse, agree, rate)
    parallax_px = inverse * rate
    levels = (np.minimum(parallax_px, 2000.0) * _LEVELS_PER_PX + 1.0).astype(np.int16)
    agreed = _in_patches(levels, agree > 0.0, options.smallest_patch)

    mean = _interpolate_samples(checked.inverse, inverse, _SAME_PX / np.maximum(rate, 1e-6))
    confirmed = mean > 0.0
    cv2.copyTo(mean, confirmed.view(np.uint8), inverse)
    cv2.copyTo(mean * enlarge_samples(checked.sigma), confirmed.view(np.uint8), sigma)

    # Clear: confirmed, or well supported on a surface that is too large for chance.
    supported = (rate > 0.0) & (ref.grey > 0) & (support > options.least_support)
    at_infinity, large = supported & (parallax_px < options.infinity_px), STRIDE**2 * options.smallest_pair_patch
    clear = confirmed | _in_patches(levels, at_infinity | (supported & agreed), large)
    textured = cv2.morphologyEx(ref.grey, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) > _LIKE_GREY
    unmatched = _find_unmatched(textured & ~clear, options)

    sharp = cv2.blur(np.minimum(sigma * rate, 1.0), _WINDOW.shape) < options.match_sigma_px / len(others) ** 0.5
    shared = at_infinity | (sharp & (agree >= min(len(others), 2)))
    measured = confirmed | _in_patches(levels, shared & (clear | ~unmatched), options.smallest_patch)
    return _Matches(inverse, sigma, rate, agreed, confirmed, measured, at_infinity, textured, unmatched)


def _guess_gaps(matches: _Matches, grey: Bytes, options: DenseOptions) -> tuple[Singles, Singles, Bools]:
    """The inverse depths (height, width) of all pixels and their sigmas; and those that only this photo may show."""
    measured, step = matches.measured, 1.0 / np.maximum(matches.rate, 1e-6)
    kinds = measured * np.uint8(_MEASURED) | matches.agreed * np.uint8(_AGREED)
    kinds |= (matches.textured & ~matches.unmatched) * np.uint8(_TEXTURED)
    flat: list[AnyArray] = [matches.inverse.ravel(), step.ravel(), kinds.ravel(), grey.astype(f32).ravel()]
    found = _fill(flat[0], flat[1], flat[2], flat[3], _count_steps(measured), grey.shape[1])
    inverse, spread = found.reshape(2, *grey.shape)
    is_gap = ~measured | matches.at_infinity
    gap_px = cv2.distanceTransform(is_gap.view(np.uint8), cv2.DIST_L2, 3).clip(max=sum(grey.shape))
    doubt = np.sqrt(((_GUESS_PX + options.guess_growth * gap_px) * step) ** 2 + spread**2)
    is_hidden = matches.textured & (spread > _SAME_PX * step) & (gap_px <= options.hidden_gap_px)
    return inverse, np.where(measured, matches.sigma, doubt), is_hidden


def _interpolate_samples(samples: Singles, own: Singles, tolerance: Singles) -> AnyArray:
    """For each pixel, the mean of the samples around it, or else the nearest one; 0 if both differ from `own`."""
    nearest, weights = enlarge_samples(np.where(samples > 0.0, samples, np.nan)), np.full(STRIDE, 1.0 / STRIDE)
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


def _find_unmatched(failed: Bools, options: DenseOptions) -> Bools:
    """The areas in which most pixels failed to match: waves, things that move, or depths outside the search."""
    square = np.ones((2 * int(_AREA * max(failed.shape)) + 1,) * 2, np.uint8)
    unmatched = cv2.boxFilter(failed.view(np.uint8), cv2.CV_32F, square.shape) > options.unmatched_share
    if not unmatched.any():
        return unmatched
    return cv2.dilate(unmatched.astype(np.uint8), square) > 0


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
            guess = where(plane < _NO_PLANE, take_quantiles(values, weights, f32(_QUANTILE) * total), plane)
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
def _weigh(apart: Any) -> Any:
    """The weight of a neighbour whose grey differs by so much."""
    return f32(1) / (f32(1) + apart * apart * f32(_LIKE_GREY**-2.0))
