"""Inner loops of the search at edges. They work on lists of pixels, LANES at a time.

A *word* is a colour in 32 bits: grey, red against grey, and blue against grey, from its lowest byte on.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled, in_place
from epitransfer.pipeline.core.geometry.lanes import (
    LANES,
    Lanes,
    add_up,
    gather,
    least,
    load,
    make_aligned,
    most,
    store,
    to_float,
    to_int,
    where,
)
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, ColourLimits
from epitransfer.pipeline.products.stereo.sweep_kernels import as_mapping, map_pixel, sample_grey, take_quantiles
from epitransfer.pipeline.products.stereo.views import PixelMapping
from epitransfer.pipeline.products.stereo.window_kernels import PLAIN_VARIANCE

EDGE_PX = 3.0
"""A larger step of parallax between two pixels is an edge."""
# The rows and columns of a window: every second pixel of 5 by 5. Its centre is tap 6.
_WINDOW = np.array([(row, column) for row in range(-2, 3) for column in range(-2, 3) if (row + column) % 2 == 0]).T
# Code that uses an array with gaps could not be kept on the disk.
_DOWN, _ACROSS = np.ascontiguousarray(_WINDOW, np.int32)
_TAPS = _WINDOW.shape[1]
# Those of a median: every second row and column of a disc.
_DISC = np.array([(row, column) for row in range(-3, 4) for column in range(-3, 4) if row**2 + column**2 <= 10]).T
_DISC_DOWN, _DISC_ACROSS = np.ascontiguousarray(_DISC, np.int32)
_DISC_TAPS = _DISC.shape[1]
_LIMITS = DENSE_OPTIONS.colours


class PackedSources(NamedTuple):
    """Some views, padded to one size."""

    corners: AnyArray  # (n, rows, columns) as from `pack_sources`
    mappings: Singles  # (n, 3, 6)
    tones: Singles  # (n, 2) gain and offset from their grey to that of the ref view
    checked: Singles  # (n, rows / 2, columns / 2) their confirmed inverse depths, or 0
    words: AnyArray  # likewise, their colours


class _Windows(NamedTuple):
    """The windows of LANES pixels; each array has the lanes of one tap after the other."""

    weights: Singles  # their sum is 1
    greys: Singles  # without their weighted mean
    inverses: Singles


@in_place
def spread_values(costs: Singles, values: Singles, colours: Bytes, limits: ColourLimits = _LIMITS) -> None:
    """Gives each pixel the value of the seed with the cheapest path to it, by a geodesic distance transform.

    `costs` (height, width) are those with which the paths start. A path pays for its length and for changes of colour.
    """
    height, width = costs.shape
    for way in (1, -1):
        for y in range(1, height) if way > 0 else range(height - 2, -1, -1):
            for x in range(1, width - 1) if way > 0 else range(width - 2, 0, -1):
                for path in range(4):
                    row, column = (y - way, x + path - 2) if path else (y, x - way)
                    cost = costs[row, column] + f32(limits.step_cost)
                    if cost >= costs[y, x]:
                        continue
                    change = f32(-limits.noise_levels)
                    for band in range(3):
                        change += abs(f32(colours[y, x, band]) - f32(colours[row, column, band]))
                    cost += most(change, f32(0))
                    if cost < costs[y, x]:
                        costs[y, x], values[y, x] = cost, values[row, column]


@compiled
def _unpack(word: Lanes) -> tuple[Lanes, Lanes, Lanes]:
    return to_float(word & 255), to_float(word >> 8 & 255), to_float(word >> 16 & 255)


@in_place
def _find_places(image: AnyArray, rows: Lanes, columns: Lanes) -> Lanes:
    """The places of pixels in the flattened image; its border is repeated."""
    height, width = image.shape
    return least(most(rows, 0), height - 1) * width + least(most(columns, 0), width - 1)


@compiled
def _weigh(one: Any, other: Any, likeness: float) -> Lanes:
    """The weight of a pixel, from two unpacked colours."""
    grey, red, blue = one[0] - other[0], one[1] - other[1], one[2] - other[2]
    return f32(1) / (f32(1) + (grey * grey + red * red + blue * blue) * f32(likeness**-2.0))


@in_place
def _fill_windows(
    words: AnyArray, surface: Singles, rows: Lanes, columns: Lanes, step: Any, likeness: float, out: _Windows
) -> Lanes:
    """Fills the windows of some pixels, which follow the surface but not its edges. Returns their variances."""
    centre = _find_places(words, rows, columns)
    colour, own = _unpack(gather(words, centre)), gather(surface, centre)
    total = mean = variance = own * f32(0)
    for tap in range(_TAPS):
        places = _find_places(words, rows + _DOWN[tap], columns + _ACROSS[tap])
        other, inverse = _unpack(gather(words, places)), gather(surface, places)
        weight = _weigh(colour, other, likeness)
        store(out.weights, tap * LANES, weight)
        store(out.greys, tap * LANES, other[0])
        store(out.inverses, tap * LANES, where(abs(inverse - own) < f32(EDGE_PX) * step, inverse, own))
        total, mean = total + weight, mean + weight * other[0]
    for at in range(0, _TAPS * LANES, LANES):
        weight, grey = load(out.weights, at) / total, load(out.greys, at) - mean / total
        store(out.weights, at, weight)
        store(out.greys, at, grey)
        variance = variance + weight * grey * grey
    return variance


@in_place
def _correlate(windows: _Windows, variance: Lanes, x: Lanes, y: Lanes, src: AnyArray, mapping: PixelMapping) -> Lanes:
    """The squared correlation of some windows with a source."""
    height, width = f32(src.shape[0]), f32(src.shape[1])
    mean = square = covariance = x * f32(0)
    for tap in range(_TAPS):
        inverse = load(windows.inverses, tap * LANES)
        u, v, _ = map_pixel(mapping, x + f32(_ACROSS[tap]), y + f32(_DOWN[tap]), inverse, f32(0.5) * height)
        grey = sample_grey(src, least(most(u, f32(0)), width - f32(1)), least(most(v, f32(0)), height - f32(1)))
        weighted = load(windows.weights, tap * LANES) * grey
        mean, square = mean + weighted, square + weighted * grey
        covariance = covariance + weighted * load(windows.greys, tap * LANES)
    common, noise = most(covariance + f32(PLAIN_VARIANCE), f32(0)), f32(2 * PLAIN_VARIANCE)
    return common * common / ((variance + noise) * (most(square - mean * mean, f32(0)) + noise))


@compiled
def score_pixels(
    words: AnyArray,
    surface: Singles,
    pixels: AnyArray,
    sources: PackedSources,
    step: Any,
    limits: ColourLimits = _LIMITS,
) -> Singles:
    """(2, n) the sum of the scores by the sources that see some pixels on a surface, and the number of these sources.

    `pixels` (2, n) are rows and columns, with n a multiple of LANES. `step` is one pixel of parallax.
    """
    out, size = np.empty((2, pixels.shape[1]), f32), _TAPS * LANES
    windows = _Windows(make_aligned(size), make_aligned(size), make_aligned(size))
    height, width = sources.corners.shape[1:]
    for i in range(0, pixels.shape[1], LANES):
        rows, columns = load(pixels[0], i), load(pixels[1], i)
        variance = _fill_windows(words, surface, rows, columns, step, limits.window_likeness, windows)
        centre, x, y = _find_places(words, rows, columns), to_float(columns), to_float(rows)
        (grey, red, blue), own = _unpack(gather(words, centre)), gather(surface, centre)
        total = count = zero = x * f32(0)
        for n in range(len(sources.corners)):
            mapping = as_mapping(sources.mappings[n])
            u, v, scale = map_pixel(mapping, x, y, own, f32(height / 2))
            is_inside = (scale > 0) & (u >= 0) & (v >= 0) & (u < width - 2) & (v < height - 2)
            u, v = where(is_inside, u, zero), where(is_inside, v, zero)
            sample = _find_places(sources.checked[n], to_int(f32(0.5) * v + f32(0.5)), to_int(f32(0.5) * u + f32(0.5)))
            seen, their_grey = gather(sources.checked[n], sample), sample_grey(sources.corners[n], u, v)
            nearer_px = where(seen > 0, (seen / scale - own) / (scale * step), zero)
            sees = is_inside & (nearer_px < f32(EDGE_PX)) & (their_grey > 0)
            if not add_up(where(sees, f32(1), zero)):
                continue
            _, their_red, their_blue = _unpack(gather(sources.words[n], sample))
            gain, offset = sources.tones[n, 0], sources.tones[n, 1]
            apart = abs(gain * their_grey + offset - grey) + abs(their_red - red) + abs(their_blue - blue)
            alike = most(f32(1) - apart * f32(1 / limits.centre_levels), zero)
            fit = _correlate(windows, variance, x, y, sources.corners[n], mapping)
            score = f32(0.5) * (alike + fit) - where(nearer_px < f32(-EDGE_PX), f32(limits.through_cost), zero)
            total, count = total + where(sees, score, zero), count + where(sees, f32(1), zero)
        store(out[0], i, total)
        store(out[1], i, count)
    return out


@compiled
def take_medians(
    words: AnyArray, inverse: Singles, pixels: AnyArray, spacing: int, limits: ColourLimits = _LIMITS
) -> Singles:
    """(n,) for pixels as in `score_pixels`, the median of the inverse depths around each that look like it."""
    out = np.empty(pixels.shape[1], f32)
    values, weights = make_aligned(_DISC_TAPS * LANES), make_aligned(_DISC_TAPS * LANES)
    for i in range(0, len(out), LANES):
        rows, columns = load(pixels[0], i), load(pixels[1], i)
        colour, total = _unpack(gather(words, _find_places(words, rows, columns))), to_float(rows) * f32(0)
        for tap in range(_DISC_TAPS):
            places = _find_places(words, rows + spacing * _DISC_DOWN[tap], columns + spacing * _DISC_ACROSS[tap])
            value = gather(inverse, places)
            weight = _weigh(colour, _unpack(gather(words, places)), limits.median_likeness)
            weight = where(value > 0, weight * weight, f32(0))
            store(values, tap * LANES, value)
            store(weights, tap * LANES, weight)
            total = total + weight
        store(out, i, take_quantiles(values, weights, f32(0.5) * total))
    return out
