"""Depths of foliage, which the fine search cannot match: a plane sweep that compares light and shade in wide windows.

Leaves move, and twigs lie at many depths, so no small window looks the same in two photos. Whole boughs do, faintly.

1. Take the wide places of a view that have texture and yet no checked depth, at a coarse size.
2. Correlate their pattern with the sources, with its sign. A wrong depth then gets 0, as does one outside a source.
3. The depths that correlate nearly as well as the best give the sigma. In a crown, that is its roughness.
4. Check these maps against each other as the fine ones are, and add what stays to the fine samples.

Lengths are in pixels of the coarse size, or in its samples of 2 by 2.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.lanes import LANES, add_up, gather, load, store, to_int, where
from epitransfer.pipeline.products.stereo.consistency import STRIDE, CheckedDepths, RawDepths, check_depths
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.sweep import GreyView, measure_parallax_step
from epitransfer.pipeline.products.stereo.sweep_kernels import map_pixel
from epitransfer.pipeline.products.stereo.views import PinholeView, PixelMapping

# Narrower places are hidden behind an edge.
_LEAST_AREA = np.ones((3, 3), np.uint8)


def count_halvings(view: PinholeView, levels: int, options: DenseOptions = DENSE_OPTIONS) -> int:
    """How often a view that can be halved `levels` times is halved for the sweep."""
    longer_px = max(view.pinhole.width, view.pinhole.height)
    return min(max(int(np.ceil(np.log2(longer_px / options.foliage_longest_px))), 0), levels - 1)


def sweep_foliage(
    ref: GreyView, sources: Sequence[GreyView], seeds: Floats, known: Singles, halvings: int, options: DenseOptions
) -> RawDepths:
    """The coarse map of a view. The `known` inverse depths of its fine samples stay in it, without support."""
    ref, *sources = (_reduce(one, halvings) for one in (ref, *sources[: options.foliage_sources]))
    size = ref.grey.shape[1] // STRIDE, ref.grey.shape[0] // STRIDE
    share = cv2.resize((known > 0.0).astype(f32), size, interpolation=cv2.INTER_AREA)
    is_open = share < options.foliage_known_share
    found = np.zeros((3, *share.shape), f32)
    found[0] = cv2.resize(known, size, interpolation=cv2.INTER_NEAREST_EXACT) * ~is_open
    found[1] = step = measure_parallax_step(ref.view, [one.view for one in sources], seeds)
    # Without the measured things, whose outlines would lend them their depth.
    pattern, contrast = _find_pattern(ref.grey * _enlarge(is_open), options)
    is_open &= contrast[::STRIDE, ::STRIDE] > options.foliage_contrast
    if (is_open := cv2.morphologyEx(is_open.view(np.uint8), cv2.MORPH_OPEN, _LEAST_AREA) > 0).any():
        farthest, nearest = np.quantile(1.0 / ref.view.project(seeds)[1], (0.01, 0.99)) * (
            options.foliage_farther,
            options.foliage_nearer,
        )
        count = min(LANES * int(np.ceil((nearest - farthest) / step / LANES)), options.foliage_planes)
        planes, apart = np.linspace(farthest, nearest, count, dtype=f32, retstep=True)
        products = _correlate(ref.view, pattern, sources, is_open, planes, options)
        plane, sigma, support = _pick_planes(products, is_open, options)
        found[:, is_open] = (farthest + apart * plane) * (support > 0.0), apart * sigma, support
    return RawDepths.from_search(np.array([_enlarge(layer) for layer in found]), _for_foliage(options))


def add_foliage(
    fine: CheckedDepths,
    view: PinholeView,
    raw: RawDepths,
    neighbours: Iterable[tuple[PinholeView, RawDepths]],
    max_range_m: float,
    options: DenseOptions,
) -> tuple[CheckedDepths, CheckedDepths]:
    """The fine samples with one more for each coarse one that other maps confirm; and these coarse ones."""
    halvings = round(np.log2(view.pinhole.width / raw.inverse.shape[1]))
    others = (
        (other.halve(round(np.log2(other.pinhole.width / its.inverse.shape[1]))), its) for other, its in neighbours
    )
    coarse = check_depths(view.halve(halvings), raw, others, max_range_m, _for_foliage(options))
    factor = 2**halvings
    at = np.s_[factor // 2 :: factor, factor // 2 :: factor]
    is_new = (coarse.inverse > 0.0) & (fine.inverse[at] == 0.0)

    def join(own: AnyArray, new: AnyArray) -> AnyArray:
        both = own.copy()
        both[at][is_new] = new[is_new]
        return both

    spacing = np.ones(fine.inverse.shape, np.uint8)
    spacing[at][is_new] = factor
    depths = join(fine.inverse, coarse.inverse), join(fine.sigma, coarse.sigma)
    return CheckedDepths(*depths, join(fine.n_maps, coarse.n_maps), join(fine.is_best, coarse.is_best), spacing), coarse


def _for_foliage(options: DenseOptions) -> DenseOptions:
    """Those for the checks of a coarse map."""
    return replace(
        options,
        checked_sigma=options.foliage_sigma,
        smallest_patch=options.foliage_patch,
        smallest_pair_patch=2 * options.foliage_patch,
        grazing_sine=0.0,
    )


def _reduce(view: GreyView, halvings: int) -> GreyView:
    for _ in range(halvings):
        view = view.halve()
    return view


def _enlarge(samples: AnyArray) -> AnyArray:
    return samples.repeat(STRIDE, axis=0).repeat(STRIDE, axis=1)


def _find_pattern(grey: AnyArray, options: DenseOptions) -> tuple[Singles, Singles]:
    """Light and shade with a mean of 0 and a variance of up to 1; and their contrast. Both are 0 where the grey is."""
    fine_px, wide_px = options.foliage_boughs_px
    shade = np.log(grey + f32(options.foliage_dark_levels))
    weight = (grey > 0).astype(f32)
    fine, wide = (cv2.GaussianBlur(weight, (0, 0), sigma_px) + f32(1e-6) for sigma_px in (fine_px, wide_px))

    def blur(values: AnyArray, sigma_px: float) -> AnyArray:
        return cv2.GaussianBlur(values * weight, (0, 0), sigma_px)

    pattern = weight * (blur(shade, fine_px) / fine - blur(shade, wide_px) / wide)
    variance = blur(pattern**2, wide_px) / wide
    return pattern / np.sqrt(variance + f32(options.foliage_contrast**2)), weight * np.sqrt(variance)


def _correlate(
    view: PinholeView,
    pattern: Singles,
    sources: Sequence[GreyView],
    is_open: Bools,
    planes: Singles,
    options: DenseOptions,
) -> Singles:
    """(open samples, planes) the mean product of the patterns in each sample, summed over the sources."""
    samples, products = np.ascontiguousarray(np.argwhere(is_open)), np.zeros((is_open.sum(), len(planes)), f32)
    for src in sources:
        theirs = _find_pattern(src.grey, options)[0]
        _add_products(pattern, samples, view.mapping_to(src.view), theirs, planes, products)
    return products


@in_place
def _add_products(
    pattern: Singles, samples: Ints, mapping: PixelMapping, theirs: Singles, planes: Singles, products: Singles
) -> None:
    height, width = theirs.shape
    for n in range(len(samples)):
        for first in range(0, len(planes), LANES):
            inverse, total = load(planes, first), load(products[n], first)
            zero = inverse * f32(0)
            for k in range(STRIDE * STRIDE):
                y, x = STRIDE * samples[n, 0] + k // STRIDE, STRIDE * samples[n, 1] + k % STRIDE
                u, v, scale = map_pixel(mapping, f32(x), f32(y), inverse, f32(height / 2))
                inside = (scale > 0) & (u >= 0) & (v >= 0) & (u < width - 1) & (v < height - 1)
                if not add_up(where(inside, f32(1), zero)):
                    break
                column, row = to_int(where(inside, u + f32(0.5), zero)), to_int(where(inside, v + f32(0.5), zero))
                product = gather(theirs, row * width + column) * (pattern[y, x] * f32(1 / STRIDE**2))
                total = total + where(inside, product, zero)
            store(products[n], first, total)


def _pick_planes(products: Singles, is_open: Bools, options: DenseOptions) -> Singles:
    """(3, open samples) the best plane, its sigma, and the correlation there; that is 0 at an end of the sweep."""
    left, top, columns, rows = cv2.boundingRect(is_open.view(np.uint8))
    is_open = is_open[top : top + rows, left : left + columns]
    volume: AnyArray = np.zeros((rows, columns, products.shape[1]), f32)
    volume[is_open] = products
    window, surroundings = (options.foliage_window,) * 2, (options.foliage_around,) * 2
    volume = cv2.blur(cv2.blur(volume, window), window)
    correlations = volume[is_open]
    squares = np.square(np.maximum(volume, 0.0, out=volume), out=volume)
    around = cv2.blur(cv2.blur(cv2.blur(squares, surroundings), surroundings)[is_open], (5, 1))
    scores = correlations + f32(options.foliage_surroundings) * np.sqrt(np.maximum(around, 0.0))
    best, rows_at, numbers = scores.argmax(axis=1), np.arange(len(scores)), np.arange(scores.shape[1], dtype=f32)
    weights = np.maximum(scores - f32(options.foliage_rival_share) * scores[rows_at, best, None], 0.0)
    total, first, second = (weights @ numbers.astype(np.float64)[:, None] ** (0, 1, 2)).T
    mean = first / (total + 1e-12)
    sigma = np.sqrt(np.maximum(second / (total + 1e-12) - mean**2, 0.0) + options.foliage_least_sigma**2)
    is_inner = (best > 0) & (best < scores.shape[1] - 1)
    # Between two rivals, their mean would lie in the air.
    return np.array([np.clip(mean, best - 0.5, best + 0.5), sigma, correlations[rows_at, best] * is_inner], f32)
