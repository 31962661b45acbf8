"""Compares the windows of a view with other views that are warped onto it, in single precision and vectorised.

The work goes tile by tile. A tile is a flat array, in which each tap of a window is a fixed offset away from the
window's number. The weights of its windows stay in the cache for all surfaces and sources.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled, in_place
from epitransfer.pipeline.core.geometry.lanes import (
    LANES,
    Lanes,
    add_up,
    least,
    load,
    make_aligned,
    most,
    root,
    store,
    where,
)
from epitransfer.pipeline.products.stereo.sweep_kernels import (
    MID_GREY,
    NOISE_VARIANCE,
    PROBE_PX,
    WINDOW,
    as_mapping,
    map_pixel,
    parallax_rate,
    sample_grey,
)
from epitransfer.pipeline.products.stereo.views import PixelMapping

# A pair measures a depth if its correlation has a peak of this height.
_LOWEST_PEAK = 0.5
# The peak must lie within this number of probes.
_FARTHEST_PEAK = 1.5
# Independent pixels in a window.
_SAMPLES = 8.0
# Sigma of the best matches, px.
_BEST_PX = 0.05
# Two plain windows fit each other: this is added to their covariance, and twice as much to their variances.
PLAIN_VARIANCE = 0.15
# This share of the support comes from the central pixels alone.
_CENTRE_SHARE = 0.25
# It ends where they differ by this number of grey levels.
_CENTRE_GREY = 25.0
# The support that a source gives a place outside it: about that of a wrong match.
_CHANCE = 0.25
# The size of a tile includes a margin of half a window.
_HALF, _COLUMNS, _ROWS = WINDOW // 2, 64, 28
_HEIGHT, _WIDTH = _ROWS - 2 * _HALF, _COLUMNS - 2 * _HALF
_CELLS = _COLUMNS * _ROWS
# The length of a row of cells, with room for the taps of the last windows.
_PLANE = _CELLS + LANES
_OUTSIDE = f32(0.5 - MID_GREY)  # Centred grey values are lower than this outside a photo.


class Windows(NamedTuple):
    """The layout of a tile."""

    stride: int  # Between the pixels that have a window
    number: int  # Of the windows in a tile, with some unused ones at the end of each row
    taps: Ints  # (k,) the cells of the first window; its centre comes first
    places: Singles  # (2, cells) the column and row of each cell, from the centre of the first window
    skips_masked: bool = False  # Whether pixels outside the photo get no work, and the support of chance

    @classmethod
    def from_stride(cls, stride: int) -> Windows:
        """A window at every pixel, or at every second one."""
        rows, columns = np.mgrid[:_ROWS, :_COLUMNS]
        # Pixels are sorted by their remainders first, so that the same taps of neighbouring windows are neighbours.
        order = np.lexsort([one.ravel() for one in (columns, rows, columns % stride, rows % stride)])
        cells = np.argsort(order).reshape(_ROWS, _COLUMNS)[:WINDOW, :WINDOW]
        taps = np.array([cells[_HALF, _HALF], *cells[cells != cells[_HALF, _HALF]]])
        places = np.array([columns.ravel()[order], rows.ravel()[order]], f32) - _HALF
        return cls(stride, _HEIGHT * _COLUMNS // stride**2, taps, places)


def find_tiles(mask: Bools) -> Bools:
    """(rows, columns) the tiles that have a pixel of a mask."""
    rows = np.array([mask[top : top + _HEIGHT].any(axis=0) for top in range(0, len(mask), _HEIGHT)])
    return np.logical_or.reduceat(rows, np.arange(0, mask.shape[1], _WIDTH), axis=1)


def mark_tiles(labels: Ints, count: int) -> Bools:
    """(count, rows, columns) the tiles that have a pixel with each label."""
    (rows, columns), marks = (
        np.ogrid[: len(labels), : labels.shape[1]],
        np.zeros((count, *find_tiles(labels > 0).shape), np.bool_),
    )
    marks[labels, rows // _HEIGHT, columns // _WIDTH] = True
    return marks


def find_ranges(tried: Bools, shape: tuple[int, ...], *, skips_masked: bool = False) -> AnyArray:
    """(height, width, 2) the first label that is tried in the tile of each pixel, and the one after the last."""
    ranges = np.dstack([tried.argmax(axis=0), len(tried) - tried[::-1].argmax(axis=0)]).astype(np.int16)
    if skips_masked:
        ranges[~tried.any(axis=0)] = 0
    return np.ascontiguousarray(ranges.repeat(_WIDTH, axis=1)[:, : shape[1]].repeat(_HEIGHT, axis=0)[: shape[0]])


@in_place
def _cut_tile(image: AnyArray, windows: Windows, top: int, left: int, tile: Singles) -> None:
    """Copies a tile whose first window is centred on this pixel; the border of the image is repeated."""
    (height, width), stride = image.shape, windows.stride
    count = _COLUMNS // stride
    for first in range(0, _CELLS, count):
        x, y = left + int(windows.places[0, first]), top + int(windows.places[1, first])
        row, out = image[min(max(y, 0), height - 1)], tile[first:]
        if not 0 <= x <= width - _COLUMNS:
            for i in range(count):
                out[i] = row[min(max(x + stride * i, 0), width - 1)]
        elif stride == 1:
            for i in range(_COLUMNS):
                out[i] = row[np.uint32(x + i)]
        else:
            for i in range(count):
                out[i] = row[np.uint32(x + stride * i)]


@in_place
def _paste_tile(tile: AnyArray, stride: int, top: int, left: int, out: AnyArray) -> None:
    """Copies a value of each window into an image with one pixel per window."""
    for j in range(min(_HEIGHT // stride, len(out) - top // stride)):
        row, cells = out[top // stride + j, left // stride :], tile[j * _COLUMNS // stride :]
        for i in range(min(_WIDTH // stride, len(row))):
            row[i] = cells[i]


@in_place
def _may_cover(src: AnyArray, mapping: PixelMapping, top: int, left: int, lowest: Any, highest: Any) -> bool:
    """False if a tile, between two inverse depths, lies beyond one border of src."""
    height, width, beyond = f32(src.shape[0]), f32(src.shape[1]), 15
    for corner in range(8):
        x, y = f32(left - _HALF + _COLUMNS * (corner & 1)), f32(top - _HALF + _ROWS * (corner >> 1 & 1))
        u, v, scale = map_pixel(mapping, x, y, most(highest if corner >> 2 else lowest, f32(0)), f32(0.5) * height)
        beyond &= ((u < 0) + 2 * (v < 0) + 4 * (u > width) + 8 * (v > height)) * (scale > 0)
    return beyond == 0


@compiled
def _find_range(inverse: Singles) -> tuple[Any, Any]:
    """The lowest and highest of some inverse depths, or 0 for a negative one. They sort like their bits."""
    bits, limits = inverse.view(np.int32), np.empty(2, np.int32)
    lowest = highest = bits[0]
    for i in range(len(bits)):
        lowest, highest = least(bits[i], lowest), most(bits[i], highest)
    limits[0], limits[1] = max(lowest, 0), max(highest, 0)
    return limits.view(f32)[0], limits.view(f32)[1]


class _Tile(NamedTuple):
    """A tile of the ref view, and its windows."""

    grey: Singles  # (cells,) centred
    weights: Singles  # Of all taps of the first LANES windows, then of the next ones
    scale: Singles  # (windows,) one over the sum of its weights
    mean: Singles
    variance: Singles
    warps: Bools  # (cells / LANES,) whether these cells need work
    compares: Bools  # Likewise, of the windows


@compiled
def _make_tile(windows: Windows) -> _Tile:
    n = windows.number
    return _Tile(
        make_aligned(_PLANE),
        make_aligned(n * len(windows.taps)),
        make_aligned(n),
        make_aligned(n),
        make_aligned(n),
        np.empty(_CELLS // LANES, np.bool_),
        np.empty(n // LANES, np.bool_),
    )


@in_place
def _weigh_windows(grey: Bytes, windows: Windows, top: int, left: int, likeness: float, tile: _Tile) -> None:
    """Fills a tile. Pixels get the more weight, the more they look like the centre (Yoon and Kweon 2006)."""
    _cut_tile(grey, windows, top, left, tile.grey)
    for i in range(0, _CELLS, LANES):
        tile.warps[i // LANES] = add_up(load(tile.grey, i)) > 0 or not windows.skips_masked
        store(tile.grey, i, load(tile.grey, i) - f32(MID_GREY))
    taps, rate = windows.taps, f32(likeness**-2.0)
    for i in range(0, windows.number, LANES):
        centre = load(tile.grey, i + taps[0])
        tile.compares[i // LANES] = add_up(centre) > -MID_GREY * LANES or not windows.skips_masked
        if not tile.compares[i // LANES]:
            continue
        total = first = second = centre * f32(0)
        for k in range(len(taps)):
            other = load(tile.grey, i + taps[k])
            apart = other - centre
            weight = where(other > _OUTSIDE, f32(1) / (f32(1) + rate * apart * apart), f32(0))
            store(tile.weights, i * len(taps) + k * LANES, weight)
            total, first, second = total + weight, first + weight * apart, second + weight * apart * apart
        scale = where(centre > _OUTSIDE, f32(1) / (total + f32(1e-9)), f32(0))
        first = first * scale
        store(tile.scale, i, scale)
        store(tile.mean, i, centre + first)
        store(tile.variance, i, most(second * scale - first * first, f32(0)))


@in_place
def _look_up(src: AnyArray, u: Lanes, v: Lanes, scale: Lanes) -> Lanes:
    """The centred grey values of src at a result of `map_pixel`."""
    height, width = f32(src.shape[0]), f32(src.shape[1])
    inside = (scale > f32(0)) & (u >= f32(0)) & (v >= f32(0)) & (u < width) & (v < height)
    # The last word of the first row is always outside the photo.
    u, v = where(inside, u, width - f32(1)), where(inside, v, f32(0))
    return sample_grey(src, u, v) - f32(MID_GREY)


@in_place
def _warp(
    src: AnyArray,
    mapping: PixelMapping,
    places: Singles,
    top: int,
    left: int,
    inverse: Singles,
    offset: Any,
    warps: Bools,
    out: Singles,
) -> None:
    """`out` (cells,) gets src on a surface that is moved by an offset."""
    for i in range(0, _CELLS, LANES):
        if not warps[i // LANES]:
            continue
        x, y, own = load(places[0], i) + f32(left), load(places[1], i) + f32(top), load(inverse, i) + offset
        u, v, scale = map_pixel(mapping, x, y, most(own, f32(0)), f32(len(src) / 2))
        store(out, i, _look_up(src, u, v, scale))


@compiled
def _add_tap(sums: Any, weight: Lanes, ours: Lanes, theirs: Lanes) -> Any:
    """The weighted sums of a source's values, of their squares, and of their products with ref's."""
    value = weight * theirs
    return sums[0] + value, sums[1] + value * theirs, sums[2] + value * ours


@in_place
def _take_moments(tile: _Tile, i: int, sums: Any) -> tuple[Lanes, Lanes]:
    """The covariance of some windows with a source, and the source's variance."""
    scale = load(tile.scale, i)
    mean = sums[0] * scale
    return sums[2] * scale - load(tile.mean, i) * mean, most(sums[1] * scale - mean * mean, f32(0))


@in_place
def _add_support(tile: _Tile, warped: Singles, taps: Ints, tone: Singles, support: Singles) -> None:
    """Adds how much better than by chance a source fits; `tone` is the gain and offset from its grey to ref's."""
    gain, offset = tone[0], tone[1] + (tone[0] - f32(1)) * f32(MID_GREY)
    for i in range(0, len(support), LANES):
        if not tile.compares[i // LANES]:
            continue
        centre, middle = load(tile.grey, i + taps[0]), load(warped, i + taps[0])
        sums = middle, middle * middle, middle * centre
        for k in range(1, len(taps)):
            weight, cell = load(tile.weights, i * len(taps) + k * LANES), i + taps[k]
            sums = _add_tap(sums, weight, load(tile.grey, cell), load(warped, cell))
        covariance, variance = _take_moments(tile, i, sums)
        common, noise = most(covariance + f32(PLAIN_VARIANCE), f32(0)), f32(2 * PLAIN_VARIANCE)
        fit = common * common / ((load(tile.variance, i) + noise) * (variance + noise))
        apart = (gain * middle + offset - centre) * f32(1 / _CENTRE_GREY)
        alike = most(f32(1) - abs(apart), f32(0))
        added = fit + f32(_CENTRE_SHARE) * (alike - fit) - f32(_CHANCE)
        store(support, i, load(support, i) + where(middle > _OUTSIDE, added, f32(0)))


@compiled
def score_tiles(
    grey: Bytes,
    windows: Windows,
    likeness: float,
    sources: AnyArray,
    mappings: Singles,
    tones: Singles,
    surfaces: Singles,
    offsets: Singles,
    tried: Bools,
    unit: float,
    out: Bytes,
) -> None:
    """`out` (height, width, k) gets the support by all sources for inverse depths, of which each gives up to `unit`.

    `surfaces` has k planes, or one for all `offsets` (k,). `sources` (n, rows, columns) are packed corners, and
    `mappings` (n, 3, 6) lead into them; `tones` (n, 2) are for `_add_support`. Only the tiles that are `tried`
    (k, rows, columns) are written.
    """
    tile, support, score = _make_tile(windows), make_aligned(windows.number), np.empty(windows.number, np.uint8)
    inverse, warped = make_aligned(_CELLS), make_aligned(_PLANE)
    for row, column in np.ndindex(tried.shape[1], tried.shape[2]):
        top, left, cut, lowest, highest = row * _HEIGHT, column * _WIDTH, -1, f32(0), f32(0)
        for k, offset in enumerate(offsets):
            if not tried[k, row, column]:
                continue
            if cut < 0:
                _weigh_windows(grey, windows, top, left, likeness, tile)
            if cut != k % len(surfaces):
                cut = k % len(surfaces)
                _cut_tile(surfaces[cut], windows, top, left, inverse)
                lowest, highest = _find_range(inverse)
            support.fill(_CHANCE * len(sources))
            for n in range(len(sources)):
                src, mapping = sources[n], as_mapping(mappings[n])
                if _may_cover(src, mapping, top, left, lowest + min(offset, f32(0)), highest + offset):
                    _warp(src, mapping, windows.places, top, left, inverse, offset, tile.warps, warped)
                    _add_support(tile, warped, windows.taps, tones[n], support)
            for i in range(windows.number):
                score[i] = np.int32(least(support[i] * f32(unit) + f32(0.5), f32(255)))
            _paste_tile(score, 1, top, left, out[:, :, k])


@compiled
def find_peaks(
    grey: Bytes, windows: Windows, likeness: float, sources: AnyArray, mappings: Singles, surface: Singles
) -> Singles:
    """Sums (3, rows, columns) of each window over the pairs whose correlation has a peak next to a surface.

    They are the weight, the weighted change of the inverse depth, and the support. See `score_tiles`.
    """
    (height, width), stride = grey.shape, windows.stride
    out = np.zeros((3, -(-height // stride), -(-width // stride)), f32)
    tile, inverse = _make_tile(windows), make_aligned(_CELLS)
    sums, probes = make_aligned(3 * windows.number).reshape(3, -1), make_aligned(4 * _PLANE).reshape(4, -1)
    for top in range(0, height, _HEIGHT):
        for left in range(0, width, _WIDTH):
            _weigh_windows(grey, windows, top, left, likeness, tile)
            if not tile.compares.any():
                continue
            _cut_tile(surface, windows, top, left, inverse)
            lowest, highest = _find_range(inverse)
            sums.fill(0)
            for n in range(len(sources)):
                mapping = as_mapping(mappings[n])
                if _may_cover(sources[n], mapping, top, left, lowest, highest):
                    _warp_probes(sources[n], mapping, windows.places, top, left, inverse, tile.warps, probes)
                    _add_peaks(tile, probes, windows.taps, sums)
            for k in range(3):
                _paste_tile(sums[k], stride, top, left, out[k])
    return out


@in_place
def _warp_probes(
    src: AnyArray,
    mapping: PixelMapping,
    places: Singles,
    top: int,
    left: int,
    inverse: Singles,
    warps: Bools,
    out: Singles,
) -> None:
    """`out` (4, cells) gets src behind a surface, on it and before it, and the inverse depth between these probes."""
    columns, rows, behind, at, before, steps = places[0], places[1], out[0], out[1], out[2], out[3]
    for i in range(0, _CELLS, LANES):
        if not warps[i // LANES]:
            continue
        x, y, own = load(columns, i) + f32(left), load(rows, i) + f32(top), most(load(inverse, i), f32(0))
        u, v, scale = map_pixel(mapping, x, y, own, f32(len(src) / 2))
        share = parallax_rate(mapping, u, v, scale) * f32(1 / PROBE_PX)
        step = f32(1) / share
        near_u, near_v, _ = map_pixel(mapping, x, y, own + step, f32(len(src) / 2))
        # No probe lies beyond infinity.
        back = least(own * share, f32(1))
        store(behind, i, _look_up(src, u - back * (near_u - u), v - back * (near_v - v), scale))
        store(at, i, _look_up(src, u, v, scale))
        store(before, i, _look_up(src, near_u, near_v, scale))
        store(steps, i, step)


@in_place
def _correlate(tile: _Tile, i: int, sums: Any, middle: Lanes) -> Lanes:
    """The correlation of some windows with a source; 0 if it is negative, or the centre lies outside the source."""
    (covariance, variance), noise = _take_moments(tile, i, sums), f32(NOISE_VARIANCE)
    common = where(middle > _OUTSIDE, most(covariance, f32(0)), f32(0))
    return common / root((load(tile.variance, i) + noise) * (variance + noise))


@in_place
def _add_peaks(tile: _Tile, probes: Singles, taps: Ints, out: Singles) -> None:
    """Adds what one pair measures to the sums (3, windows) of `find_peaks`."""
    behind, at, before, steps, weights, changes, supports = (
        probes[0],
        probes[1],
        probes[2],
        probes[3],
        out[0],
        out[1],
        out[2],
    )
    for i in range(0, len(weights), LANES):
        if not tile.compares[i // LANES]:
            continue
        centre = i + taps[0]
        step, zero = most(load(steps, centre), f32(1e-9)), load(tile.scale, i) * f32(0)
        far = middle = near = zero, zero, zero
        for k in range(len(taps)):
            weight, cell = load(tile.weights, i * len(taps) + k * LANES), i + taps[k]
            ours = load(tile.grey, cell)
            far = _add_tap(far, weight, ours, load(behind, cell))
            middle = _add_tap(middle, weight, ours, load(at, cell))
            near = _add_tap(near, weight, ours, load(before, cell))
        a, b = _correlate(tile, i, far, load(behind, centre)), _correlate(tile, i, middle, load(at, centre))
        c = _correlate(tile, i, near, load(before, centre))
        slope, bend = f32(0.5) * (c - a), most(b + b - a - c, f32(1e-5))
        shift = slope / bend
        peak = least(b + f32(0.5) * slope * shift, f32(1))
        variance = f32(2 / _SAMPLES) * (f32(1) - peak) / bend + f32((_BEST_PX / PROBE_PX) ** 2)
        variance = variance + f32(0.05) * shift * shift
        good = (peak > f32(_LOWEST_PEAK)) & (shift * shift < f32(_FARTHEST_PEAK**2)) & (least(a, c) > f32(0))
        weight = where(good, f32(1) / (variance * step * step), f32(0))
        store(weights, i, load(weights, i) + weight)
        store(changes, i, load(changes, i) + weight * shift * step)
        store(supports, i, load(supports, i) + where(good, peak * peak, f32(0)))
