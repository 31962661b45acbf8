"""The inner loops of the dense search. They run in single precision, and are vectorised.

Windows are compared tile by tile. A tile is a flat array with rows of a fixed length, so a neighbour is a fixed offset
away, and the weights of its windows stay in the cache for all surfaces and sources.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy import float32 as f32
from numpy import int16 as i16

from pipeline.geometry.arrays import AnyArray, Bytes, Singles
from pipeline.geometry.compiled import compiled
from pipeline.stereo.views import PixelMapping

WINDOW = 5
MID_GREY = 128
# Grey levels squared. Windows with less variance than this show noise, and correlate with nothing.
NOISE_VARIANCE = 0.5
# Distance between the three places whose correlations give the subpixel position.
PROBE_PX = 0.6
# Sigma of a usual match, px.
MATCH_SIGMA_PX = 0.2
# A pair measures a depth if its correlation has a peak of this height.
_LOWEST_PEAK = 0.5
# The peak must lie within this number of probes.
_FARTHEST_PEAK = 1.5
# Independent pixels in a window.
_SAMPLES = 8.0
# Sigma of the best matches, px.
_BEST_PX = 0.05
# Two plain windows fit each other: this is added to their covariance, and twice as much to their variances.
_PLAIN = 0.15
# This share of the support comes from the central pixels alone.
_CENTRE_SHARE = 0.25
# It ends where they differ by this number of grey levels.
_CENTRE_GREY = 25.0
# The support that a source gives a place outside it: about that of a wrong match.
_CHANCE = 0.25
# The size of a tile includes a margin of half a window. Its windows begin at its first _WINDOWS cells.
_HALF, _COLUMNS, _ROWS = WINDOW // 2, 64, 28
_CELLS, _WINDOWS, _CENTRE = _COLUMNS * _ROWS, _COLUMNS * (_ROWS - 2 * _HALF), _HALF * _COLUMNS + _HALF
# Not a power of two, which would put all planes of weights into the same lines of the cache.
_PLANE = _WINDOWS + 16
_GREY, _MEAN, _VARIANCE = range(3)
# A cost that no path reaches.
_BARRED = 10_000


@compiled
def _least(a: Any, b: Any) -> Any:
    """One instruction, unlike `min`; gives b if a is NaN."""
    return a if a < b else b  # noqa: FURB136


@compiled
def _most(a: Any, b: Any) -> Any:
    return a if a > b else b  # noqa: FURB136


@compiled
def map_pixel(mapping: PixelMapping, x: Any, y: Any, inverse: Any, middle_row: Any) -> tuple[Any, Any, Any]:
    """The src column and row of a ref pixel with an inverse depth, and its depth in ref over that in src."""
    a, b, c = mapping
    u = a[0] * x + (a[1] * y + a[2]) + inverse * (a[3] + a[4] * y)
    v = b[0] * x + (b[1] * y + b[2]) + inverse * (b[3] + b[4] * y)
    w = c[0] * x + (c[1] * y + c[2]) + inverse * (c[3] + c[4] * y)
    late = inverse * _least(_most(v / w - middle_row, -middle_row), middle_row)
    scale = f32(1) / (w + c[5] * late)
    return (u + a[5] * late) * scale, (v + b[5] * late) * scale, scale


@compiled
def pack_corners(grey: AnyArray) -> AnyArray:
    """Each square of four pixels in one word, so that an interpolation needs one load; 0 outside the photo."""
    packed = np.zeros(grey.shape, np.uint32)
    for y in range(grey.shape[0] - 1):
        for x in range(grey.shape[1] - 1):
            a, b = np.uint32(grey[y, x]), np.uint32(grey[y, x + 1])
            c, d = np.uint32(grey[y + 1, x]), np.uint32(grey[y + 1, x + 1])
            packed[y, x] = a | b << 8 | c << 16 | d << 24 if min(a, b, c, d) else 0
    return packed


@compiled
def interpolate(four: Any, across: Any, down: Any) -> Any:
    """The grey value at a place within a word of `pack_corners`."""
    a, b = f32(np.int32(four & 255)), f32(np.int32(four >> 8 & 255))
    c, d = f32(np.int32(four >> 16 & 255)), f32(np.int32(four >> 24))
    upper, lower = a + across * (b - a), c + across * (d - c)
    return upper + down * (lower - upper)


@compiled
def _cut_tile(image: AnyArray, top: int, left: int, tile: Singles) -> None:
    """Copies a tile whose first window is centred on this pixel; the border of the image is repeated."""
    height, width = image.shape
    for j in range(_ROWS):
        row, out = image[min(max(top + j - _HALF, 0), height - 1)], tile[j * _COLUMNS :]
        if _HALF <= left <= width - _COLUMNS:
            part = row[left - _HALF :]
            for i in range(_COLUMNS):
                out[i] = part[i]
        else:
            for i in range(_COLUMNS):
                out[i] = row[min(max(left + i - _HALF, 0), width - 1)]


@compiled
def _weigh_windows(ref: Singles, likeness: float, weights: Singles) -> None:
    """Gives pixels the more weight in a window, the more they look like its centre (Yoon and Kweon 2006).

    `ref` (3, cells) comes with the grey values. It gets them centred, and the mean and variance of each window.
    """
    grey, mean, variance, centre = ref[_GREY], ref[_MEAN], ref[_VARIANCE], ref[_GREY, _CENTRE:]
    total, rate = np.full(_WINDOWS, 1e-9, f32), f32(likeness**-2.0)
    for tap in range(WINDOW**2):
        other, out = grey[tap // WINDOW * _COLUMNS + tap % WINDOW :], weights[tap * _PLANE :]
        for i in range(_WINDOWS):
            apart = other[i] - centre[i]
            out[i] = f32(other[i] > f32(0)) / (f32(1) + rate * apart * apart)
            total[i] += out[i]
    for i in range(_WINDOWS):
        total[i], mean[i], variance[i] = f32(centre[i] > f32(0)) / total[i], 0, 0
    for i in range(_CELLS):
        grey[i] -= f32(MID_GREY)
    for tap in range(WINDOW**2):
        other, out = grey[tap // WINDOW * _COLUMNS + tap % WINDOW :], weights[tap * _PLANE :]
        for i in range(_WINDOWS):
            out[i] *= total[i]
            mean[i] += out[i] * other[i]
            variance[i] += out[i] * other[i] * other[i]
    for i in range(_WINDOWS):
        variance[i] = _most(variance[i] - mean[i] * mean[i], f32(0))


@compiled
def as_mapping(m: Singles) -> Any:
    """The PixelMapping of an array (3, 6)."""
    return (
        (m[0, 0], m[0, 1], m[0, 2], m[0, 3], m[0, 4], m[0, 5]),
        (m[1, 0], m[1, 1], m[1, 2], m[1, 3], m[1, 4], m[1, 5]),
        (m[2, 0], m[2, 1], m[2, 2], m[2, 3], m[2, 4], m[2, 5]),
    )


@compiled
def _locate(i: int, top: int, left: int) -> tuple[Any, Any]:
    """The column and row of a cell."""
    return f32(np.int32(left - _HALF + i % _COLUMNS)), f32(np.int32(top - _HALF + i // _COLUMNS))


@compiled
def _correlate(
    ref: Singles,
    weights: Singles,
    src: AnyArray,
    mapping: PixelMapping,
    corner: tuple[int, int],
    inverse: Singles,
    out: Singles,
) -> bool:
    """Warps src onto a tile by inverse depths; returns whether it covers any of it.

    `out` (3, cells) gets each window's covariance with ref, its variance, and its central grey value: 0 outside src.
    """
    words, height, width = src.ravel(), f32(src.shape[0]), f32(src.shape[1])
    stride, last = np.int32(src.shape[1]), np.int32(src.size - 1)
    across, down, word = np.empty(_CELLS, f32), np.empty(_CELLS, f32), np.empty(_CELLS, np.uint32)
    seen = np.int32(0)
    for i in range(_CELLS):
        x, y = _locate(i, *corner)
        u, v, scale = map_pixel(mapping, x, y, _most(inverse[i], f32(0)), f32(0.5) * height)
        inside = (scale > f32(0)) & (u >= f32(0)) & (v >= f32(0)) & (u < width) & (v < height)
        u, v = u if inside else f32(0), v if inside else f32(0)
        column, row = np.int32(u), np.int32(v)
        across[i], down[i] = u - f32(column), v - f32(row)
        word[i] = np.int32(row * stride + column) if inside else last
        seen = np.int32(seen + inside)
    if not seen:
        out.fill(0)
        return False
    for i in range(_CELLS):
        word[i] = words[word[i]]
    warped, grey = np.zeros(_CELLS + WINDOW, f32), ref[_GREY]
    for i in range(_CELLS):
        warped[i] = interpolate(word[i], across[i], down[i]) - f32(MID_GREY)
    total, square, mixed = np.zeros(_WINDOWS, f32), np.zeros(_WINDOWS, f32), np.zeros(_WINDOWS, f32)
    for j in range(WINDOW):
        theirs, ours, factors = warped[j * _COLUMNS :], grey[j * _COLUMNS :], weights[j * WINDOW * _PLANE :]
        for i in range(_WINDOWS):
            a, b, c = total[i], square[i], mixed[i]
            for k in range(WINDOW):
                value = factors[k * _PLANE + i] * theirs[i + k]
                a, b, c = a + value, b + value * theirs[i + k], c + value * ours[i + k]
            total[i], square[i], mixed[i] = a, b, c
    mean, centre, covariance, variance, middle = ref[_MEAN], warped[_CENTRE:], out[0], out[1], out[2]
    for i in range(_WINDOWS):
        covariance[i], variance[i] = mixed[i] - mean[i] * total[i], _most(square[i] - total[i] * total[i], f32(0))
        middle[i] = centre[i] + f32(MID_GREY)
    return True


@compiled
def _add_support(ref: Singles, moments: Singles, tone: Singles, support: Singles) -> None:
    """Adds how well the windows of a source fit; `tone` is the gain and the offset from its grey values to ref's."""
    own, grey, covariance, variance, middle = ref[_VARIANCE], ref[_GREY, _CENTRE:], moments[0], moments[1], moments[2]
    gain, offset = tone[0], tone[1] - f32(MID_GREY)
    bias, noise = f32(_PLAIN), f32(2 * _PLAIN)
    for i in range(_WINDOWS):
        common = _most(covariance[i] + bias, f32(0))
        square = common * common / ((own[i] + noise) * (variance[i] + noise))
        alike = _most(f32(1) - abs(gain * middle[i] + offset - grey[i]) / f32(_CENTRE_GREY), f32(0))
        support[i] += square + f32(_CENTRE_SHARE) * (alike - square) if middle[i] > f32(0.5) else f32(_CHANCE)


@compiled
def score_surfaces(
    grey: Bytes,
    likeness: float,
    sources: AnyArray,
    mappings: Singles,
    tones: Singles,
    surfaces: Singles,
    offsets: Singles,
    alike: float,
    unit: float,
) -> Bytes:
    """The support (height, width, k) by all sources for inverse depths, of which each gives up to `unit`.

    `surfaces` has k planes, or one for all `offsets` (k,). `sources` (n, rows, columns) come from `pack_corners`, and
    `mappings` (n, 3, 6) lead into them; `tones` (n, 2) are for `_add_support`. A surface that differs from the first
    one by less than `alike` in a whole tile is not tried there.
    """
    (height, width), count = grey.shape, len(offsets)
    out, scores = np.empty((height, width, count), np.uint8), np.empty((count, _PLANE), np.uint8)
    ref, weights = np.zeros((3, _CELLS + WINDOW), f32), np.empty(WINDOW**2 * _PLANE, f32)
    first, inverse = np.empty(_CELLS, f32), np.empty(_CELLS, f32)
    moments, support = np.empty((3, _PLANE), f32), np.empty(_WINDOWS, f32)
    for top in range(0, height, _ROWS - 2 * _HALF):
        for left in range(0, width, _COLUMNS - 2 * _HALF):
            _cut_tile(grey, top, left, ref[_GREY])
            _cut_tile(surfaces[0], top, left, first)
            _weigh_windows(ref, likeness, weights)
            for k in range(count):
                _cut_tile(surfaces[k % len(surfaces)], top, left, inverse)
                different, offset, score = np.int32(k == 0), offsets[k], scores[k]
                for i in range(_CELLS):
                    inverse[i] += offset
                    different = np.int32(different + (abs(inverse[i] - first[i]) >= f32(alike)))
                if not different:
                    for i in range(_WINDOWS):
                        score[i] = scores[0, i] - (scores[0, i] >> 3)
                    continue
                support.fill(0)
                for n in range(len(sources)):
                    _correlate(ref, weights, sources[n], as_mapping(mappings[n]), (top, left), inverse, moments)
                    _add_support(ref, moments, tones[n], support)
                for i in range(_WINDOWS):
                    score[i] = np.int32(_least(support[i] * f32(unit) + f32(0.5), f32(255)))
            _paste_scores(scores, top, left, out)
    return out


@compiled
def _paste_scores(scores: Bytes, top: int, left: int, out: Bytes) -> None:
    """Copies a tile's (k, cells) into (height, width, k)."""
    height, width, count = out.shape
    for j in range(min(_ROWS - 2 * _HALF, height - top)):
        for i in range(min(_COLUMNS - 2 * _HALF, width - left)):
            cell, pixel = np.uint32(j * _COLUMNS + i), out[top + j, left + i]
            for k in range(count):
                pixel[k] = scores[k, cell]


@compiled
def parallax_rate(mapping: PixelMapping, u: Any, v: Any, scale: Any) -> Any:
    """How fast a result of `map_pixel` moves with the inverse depth, in pixels of the coarser of both views."""
    a, b, c = mapping
    du, dv = a[3] - u * c[3], b[3] - v * c[3]
    return _most(_least(scale, f32(1)) * np.sqrt(du * du + dv * dv), f32(1e-6))


@compiled
def measure_peaks(grey: Bytes, likeness: float, sources: AnyArray, mappings: Singles, surface: Singles) -> Singles:
    """Sums (3, height, width) over the pairs whose correlation has a peak next to a surface; see `score_surfaces`.

    They are the weight, the weighted change of the inverse depth, and the support.
    """
    height, width = grey.shape
    out, sums, found = np.empty((3, height, width), f32), np.empty((3, _PLANE), f32), np.empty((3, _PLANE), f32)
    ref, weights = np.zeros((3, _CELLS + WINDOW), f32), np.empty(WINDOW**2 * _PLANE, f32)
    moments = np.empty((3, _PLANE), f32)
    inverse, steps, probe = np.empty(_CELLS, f32), np.empty(_CELLS, f32), np.empty(_CELLS, f32)
    for top in range(0, height, _ROWS - 2 * _HALF):
        for left in range(0, width, _COLUMNS - 2 * _HALF):
            _cut_tile(grey, top, left, ref[_GREY])
            _cut_tile(surface, top, left, inverse)
            _weigh_windows(ref, likeness, weights)
            sums.fill(0)
            for n in range(len(sources)):
                mapping = as_mapping(mappings[n])
                for i in range(_CELLS):
                    x, y = _locate(i, top, left)
                    u, v, scale = map_pixel(mapping, x, y, inverse[i], f32(0))
                    steps[i] = f32(PROBE_PX) / parallax_rate(mapping, u, v, scale)
                for side in range(3):
                    for i in range(_CELLS):
                        probe[i] = inverse[i] + f32(side - 1) * steps[i]
                    if not _correlate(ref, weights, sources[n], mapping, (top, left), probe, moments):
                        break
                    own, covariance, variance, middle = ref[_VARIANCE], moments[0], moments[1], moments[2]
                    correlation, noise = found[side], f32(NOISE_VARIANCE)
                    for i in range(_WINDOWS):
                        common = _most(covariance[i], f32(0)) if middle[i] > f32(0.5) else f32(0)
                        correlation[i] = common / np.sqrt((own[i] + noise) * (variance[i] + noise))
                else:
                    _add_peaks(found, steps[_CENTRE:], sums)
            _paste_planes(sums, top, left, out)
    return out


@compiled
def _paste_planes(tile: Singles, top: int, left: int, out: Singles) -> None:
    """Copies a tile's (k, cells) into (k, height, width)."""
    count, height, width = out.shape
    for k in range(count):
        for j in range(min(_ROWS - 2 * _HALF, height - top)):
            row, cells = out[k, top + j, left:], tile[k, j * _COLUMNS :]
            for i in range(min(_COLUMNS - 2 * _HALF, width - left)):
                row[i] = cells[i]


@compiled
def _add_peaks(found: Singles, steps: Singles, sums: Singles) -> None:
    """Adds what one pair measures, from its correlations (3, cells) at the far probe, between, and at the near one."""
    behind, at, before, weights, changes, supports = found[0], found[1], found[2], sums[0], sums[1], sums[2]
    for i in range(_WINDOWS):
        a, b, c = behind[i], at[i], before[i]
        slope, bend = f32(0.5) * (c - a), _most(b + b - a - c, f32(1e-5))
        shift, step = slope / bend, _most(steps[i], f32(1e-9))
        peak = _least(b + f32(0.5) * slope * shift, f32(1))
        variance = f32(2 / _SAMPLES) * (f32(1) - peak) / bend + f32((_BEST_PX / PROBE_PX) ** 2)
        variance += f32(0.05) * shift * shift
        good = (peak > f32(_LOWEST_PEAK)) & (abs(shift) < f32(_FARTHEST_PEAK)) & (_least(a, c) > f32(0))
        weight = f32(good) / (variance * step * step)
        weights[i] += weight
        changes[i] += weight * shift * step
        supports[i] += f32(good) * peak * peak


@compiled
def pick_along_paths(support: Bytes, grey: Bytes, slope: int, jumps: AnyArray) -> Singles:
    """Semi-global matching (Hirschmueller 2008) on eight paths: the best of k surfaces in a row, with a fraction.

    `support` is (height, width, k). The next surface costs `slope`, any other `jumps` (256,) of the change of grey.
    """
    height, width, count = support.shape
    total, out = np.zeros((height, width, count), i16), np.empty((height, width), f32)
    for way in (1, -1):
        # By the parity of the row, the path and the column. Columns and surfaces have a margin.
        costs, lowest = np.zeros((2, 4, width + 2, count + 2), i16), np.zeros((2, 4, width + 2), i16)
        costs[..., 0] = costs[..., -1] = _BARRED
        for y in range(height) if way > 0 else range(height - 1, -1, -1):
            for x in range(width) if way > 0 else range(width - 1, -1, -1):
                gain, sums = support[y, x], total[y, x]
                for path in range(4):
                    row, column = (y - way, x + path - 2) if path else (y, x - way)
                    other = grey[min(max(row, 0), height - 1), min(max(column, 0), width - 1)]
                    old, new = costs[row & 1, path, column + 1], costs[y & 1, path, x + 1]
                    base, least = lowest[row & 1, path, column + 1], i16(_BARRED)
                    limit = i16(base + jumps[abs(np.int32(grey[y, x]) - np.int32(other))])
                    for k in range(count):
                        best = _least(_least(old[k + 1], limit), i16(_least(old[k], old[k + 2]) + i16(slope)))
                        cost = i16(best - base - gain[k])
                        new[k + 1], sums[k], least = cost, i16(sums[k] + cost), _least(cost, least)
                    lowest[y & 1, path, x + 1] = least
                if way < 0:
                    key = np.int32(2**30)
                    for k in range(count):
                        key = _least(np.int32(np.int32(sums[k]) * 1024 + k), key)
                    k = int(key & 1023)
                    a, b, c = f32(sums[max(k - 1, 0)]), f32(sums[k]), f32(sums[min(k + 1, count - 1)])
                    out[y, x] = f32(k) + f32(0.5) * (a - c) / _most(a + c - b - b, f32(1))
    return out


@compiled
def add_vertical_paths(
    support: Singles, labels: Singles, jump: Singles, slope: float, reach: int, total: Singles
) -> None:
    """Adds the costs of the paths from above and below of semi-global matching (Hirschmueller 2008) to `total`.

    Each pixel has its own candidates `labels` (k, height, width). A change costs `slope` per unit, and at most `jump`.
    Candidates whose indices differ by more than `reach` always cost `jump`.
    """
    count, height, width = support.shape
    old, new, best = np.empty((count, width), f32), np.empty((count, width), f32), np.empty(width, f32)
    old_lowest, new_lowest, rate = np.empty(width, f32), np.empty(width, f32), f32(slope)
    for step in (1, -1):
        new.fill(0)
        new_lowest.fill(0)
        for i in range(height):
            y = i if step > 0 else height - 1 - i
            before = y - step if i else y
            old, new, old_lowest, new_lowest = new, old, new_lowest, old_lowest
            new_lowest.fill(1e9)
            for k in range(count):
                last = min(k + reach, count - 1)
                for x in range(width):
                    best[x] = old_lowest[x] + jump[y, x]
                for a in range(max(k - reach, 0), last + 1, 3):
                    b, c = min(a + 1, last), min(a + 2, last)
                    for x in range(width):
                        from_a = old[a, x] + rate * abs(labels[k, y, x] - labels[a, before, x])
                        from_b = old[b, x] + rate * abs(labels[k, y, x] - labels[b, before, x])
                        from_c = old[c, x] + rate * abs(labels[k, y, x] - labels[c, before, x])
                        best[x] = _least(_least(from_a, from_b), _least(from_c, best[x]))
                for x in range(width):
                    new[k, x] = best[x] - old_lowest[x] - support[k, y, x]
                for x in range(width):
                    new_lowest[x] = _least(new[k, x], new_lowest[x])
                    total[k, y, x] += new[k, x]


@compiled
def pick_cheapest(total: Singles, labels: Singles) -> Singles:
    """The label (height, width) with the lowest cost."""
    count, height, width = total.shape
    out, lowest = np.zeros((height, width), f32), np.empty(width, f32)
    for y in range(height):
        lowest.fill(1e9)
        for k in range(count):
            for x in range(width):
                new, old = labels[k, y, x], out[y, x]
                out[y, x] = new if total[k, y, x] < lowest[x] else old
                lowest[x] = min(lowest[x], total[k, y, x])
    return out


@compiled
def smooth_columns(values: Singles, radius: int, tolerance: float) -> Singles:
    """The mean of the pixels above and below that lie on a line with a pixel, so slopes and edges stay."""
    height, width = values.shape
    out, count = np.zeros((height, width), f32), np.empty(width, f32)
    for y in range(height):
        count.fill(1)
        own, change = values[y], out[y]
        for k in range(1, min(radius, y, height - 1 - y) + 1):
            above, below = values[y - k], values[y + k]
            for x in range(width):
                bend = above[x] + below[x] - own[x] - own[x]
                weight = f32(abs(bend) < f32(2 * tolerance))
                change[x] += weight * bend
                count[x] += weight + weight
        for x in range(width):
            change[x] = own[x] + change[x] / count[x]
    return out
