"""Inner loops of the dense search: from pixel to pixel, and along paths. They run in single precision, vectorised."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled, in_place
from epitransfer.pipeline.core.geometry.lanes import (
    LANE_NUMBERS,
    LANES,
    Lanes,
    find_least,
    gather,
    least,
    load,
    make_aligned,
    most,
    root,
    store,
    to_float,
    to_int,
    where,
)
from epitransfer.pipeline.products.stereo.views import PixelMapping

WINDOW = 5
MID_GREY = 128
# Grey levels squared. Windows with less variance than this show noise, and correlate with nothing.
NOISE_VARIANCE = 0.5
# Distance between the three places whose correlations give the subpixel position.
PROBE_PX = 0.6
# Sigma of a usual match, px.
MATCH_SIGMA_PX = 0.2
# A cost that no path reaches; eight of them fit into 16 bits.
_BARRED = 8_000


@compiled
def map_pixel(mapping: PixelMapping, x: Any, y: Any, inverse: Any, middle_row: Any) -> tuple[Any, Any, Any]:
    """The src column and row of a ref pixel with an inverse depth, and its depth in ref over that in src."""
    a, b, c = mapping
    u = a[0] * x + (a[1] * y + a[2]) + inverse * (a[3] + a[4] * y)
    v = b[0] * x + (b[1] * y + b[2]) + inverse * (b[3] + b[4] * y)
    w = c[0] * x + (c[1] * y + c[2]) + inverse * (c[3] + c[4] * y)
    early = f32(1) / w
    late = inverse * least(most(v * early - middle_row, -middle_row), middle_row)
    # The camera moves little during a photo, so the first order replaces a second division.
    scale = early - early * early * c[5] * late
    return (u + a[5] * late) * scale, (v + b[5] * late) * scale, scale


@in_place
def pack_corners_into(grey: Bytes, packed: AnyArray) -> None:
    """Each square of four pixels in one word, so that an interpolation needs one load; 0 outside the photo.

    The last row and column of `packed` are left as they are.
    """
    for y in range(grey.shape[0] - 1):
        upper, lower, out = grey[y], grey[y + 1], packed[y]
        for x in range(len(upper) - 1):
            a, b, c, d = np.uint32(upper[x]), np.uint32(upper[x + 1]), np.uint32(lower[x]), np.uint32(lower[x + 1])
            out[x] = np.uint32(a | b << 8 | c << 16 | d << 24) if (a > 0) & (b > 0) & (c > 0) & (d > 0) else 0


@compiled
def interpolate(four: Any, across: Any, down: Any) -> Any:
    """The grey value at a place within a word of `pack_corners_into`."""
    a, b = to_float(four & 255), to_float(four >> 8 & 255)
    c, d = to_float(four >> 16 & 255), to_float(four >> 24)
    upper, lower = a + across * (b - a), c + across * (d - c)
    return upper + down * (lower - upper)


@in_place
def sample_grey(words: AnyArray, u: Lanes, v: Lanes) -> Lanes:
    """The grey values at places within a result of `pack_corners_into`."""
    column, row = to_int(u), to_int(v)
    return interpolate(gather(words, row * words.shape[1] + column), u - to_float(column), v - to_float(row))


@compiled
def as_mapping(m: Singles) -> Any:
    """The PixelMapping of an array (3, 6)."""
    return (
        (m[0, 0], m[0, 1], m[0, 2], m[0, 3], m[0, 4], m[0, 5]),
        (m[1, 0], m[1, 1], m[1, 2], m[1, 3], m[1, 4], m[1, 5]),
        (m[2, 0], m[2, 1], m[2, 2], m[2, 3], m[2, 4], m[2, 5]),
    )


@compiled
def parallax_rate(mapping: PixelMapping, u: Any, v: Any, scale: Any) -> Any:
    """How fast a result of `map_pixel` moves with the inverse depth, in pixels of the coarser of both views."""
    a, b, c = mapping
    du, dv = a[3] - u * c[3], b[3] - v * c[3]
    return most(least(scale, f32(1)) * root(du * du + dv * dv), f32(1e-6))


@compiled
def pick_of_many(support: Bytes, ranges: AnyArray, grey: Bytes, slope: int, jumps: AnyArray) -> Singles:
    """Semi-global matching (Hirschmueller 2008) on eight paths: the best of surfaces in a row, with a fraction.

    `support` is (height, width, k), with k a multiple of LANES. A pixel takes a surface in its `ranges` (height, width,
    2), or 0 if it has none. The next surface costs `slope`, any other `jumps` (256,) of the change of grey.
    """
    (height, width, count), lane = support.shape, load(LANE_NUMBERS, 0)
    gains, total, out = support.ravel(), np.zeros(support.size, np.uint16), np.zeros((height, width), f32)
    size = count + LANES
    for way in (1, -1):
        # By the parity of the row, the column and the path. Columns and surfaces have a margin.
        costs, lowest = np.full((2 * (width + 2) * 4 + 1) * size, _BARRED, np.uint16), np.full(8 * (width + 2), _BARRED)
        written = np.zeros((2, width, 2), ranges.dtype)
        for y in range(height) if way > 0 else range(height - 1, -1, -1):
            for x in range(width) if way > 0 else range(width - 1, -1, -1):
                first, last, pixel = ranges[y, x, 0], ranges[y, x, 1], (y * width + x) * count
                own = 4 * ((y & 1) * (width + 2) + x + 1)
                if written[y & 1, x, 0] != first or written[y & 1, x, 1] != last:
                    written[y & 1, x, 0], written[y & 1, x, 1] = first, last
                    costs[own * size + LANES : (own + 4) * size] = _BARRED
                if first == last:
                    lowest[own : own + 4] = _BARRED
                    continue
                for path in range(4):
                    row, column = (y - way, x + path - 2) if path else (y, x - way)
                    other = grey[min(max(row, 0), height - 1), min(max(column, 0), width - 1)]
                    before, cheapest = 4 * ((row & 1) * (width + 2) + column + 1) + path, lane + _BARRED
                    base, jump = lowest[before], jumps[abs(np.int32(grey[y, x]) - np.int32(other))]
                    for k in range(first // LANES * LANES, last, LANES):
                        at = before * size + LANES + k
                        beside = least(load(costs, at - 1), load(costs, at + 1)) + slope
                        cost = (
                            least(least(load(costs, at), base + jump), beside) + (255 - base) - load(gains, pixel + k)
                        )
                        cost = where(lane < last - k, cost, _BARRED)
                        store(costs, (own + path) * size + LANES + k, cost)
                        store(total, pixel + k, load(total, pixel + k) + cost)
                        cheapest = least(cost, cheapest)
                    lowest[own + path] = find_least(cheapest)
                if way < 0:
                    out[y, x] = _find_cheapest(total[pixel:], first // LANES * LANES, last)
    return out


@in_place
def _find_cheapest(sums: AnyArray, first: int, last: int) -> Any:
    """The place of the lowest sum in a range, by a parabola through it and its neighbours."""
    lane = load(LANE_NUMBERS, 0)
    keys = lane + 2**30
    for k in range(first, last, LANES):
        keys = least(load(sums, k) * 1024 + lane + k, keys)
    k = int(find_least(keys) & 1023)
    a, b, c = f32(sums[max(k - 1, first)]), f32(sums[k]), f32(sums[min(k + 1, last - 1)])
    return f32(k) + f32(0.5) * (a - c) / most(a + c - b - b, f32(1))


@in_place
def _follow_path(line: Singles, forwards: bool, costs: Any, total: Singles) -> None:
    """Adds the costs of one path along lanes of pixels. Each has seven values in `line`, and three in `total`."""
    count, zero = len(line) // (7 * LANES), load(line, 0) * f32(0)
    old = before = zero, zero, zero
    for i in range(count):
        at = i if forwards else count - 1 - i
        own, sums = line[7 * LANES * at :], total[3 * LANES * at :]
        labels, lowest = (load(own, 0), load(own, LANES), load(own, 2 * LANES)), least(least(old[0], old[1]), old[2])
        limit, before = lowest + load(own, 6 * LANES), before if i else labels
        old = (
            _reach(old, before, labels[0], costs[0], limit) - lowest - load(own, 3 * LANES),
            _reach(old, before, labels[1], costs[0], limit) - lowest - load(own, 4 * LANES),
            _reach(old, before, labels[2], costs[0], limit) - lowest - load(own, 5 * LANES),
        )
        for k in range(3):
            store(sums, k * LANES, load(sums, k * LANES) + old[k])
        before = labels


@compiled
def _reach(old: Any, before: Any, label: Lanes, slope: Any, limit: Lanes) -> Lanes:
    """The lowest cost to come to a label from those of the pixel before."""
    first = least(old[0] + slope * abs(label - before[0]), old[1] + slope * abs(label - before[1]))
    return least(first, least(old[2] + slope * abs(label - before[2]), limit))


@in_place
def _sum_paths(
    words: AnyArray, labels: Singles, first: Lanes, step: int, costs: Any, line: Singles, total: Singles
) -> None:
    """Adds both paths through the pixels that follow those at `first`; `line` gets what `_follow_path` needs."""
    for i in range(len(line) // (7 * LANES)):
        own, word = line[7 * LANES * i :], gather(words, first + i * step)
        for k in range(3):
            store(own, k * LANES, gather(labels[k], first + i * step))
            store(own, (3 + k) * LANES, to_float(word >> 8 * k & 255))
        store(own, 6 * LANES, costs[1] * costs[2] / (costs[2] + to_float(word >> 24 & 255)))
    _follow_path(line, True, costs, total)
    _follow_path(line, False, costs, total)


@compiled
def pick_of_three(words: AnyArray, labels: Singles, costs: Any) -> Singles:
    """Semi-global matching on four paths, where each pixel has its own three `labels` (3, height, width).

    The bytes of `words` (height, width) are their supports, and the contrast. `costs` are that of a change per unit,
    that of an edge, and the contrast that halves it.
    """
    (height, width), lane = words.shape, load(LANE_NUMBERS, 0)
    strips, line = -(-height // LANES), make_aligned(7 * LANES * max(height, width))
    across, down = make_aligned(3 * LANES * width * strips).reshape(strips, -1), make_aligned(3 * LANES * height)
    for strip in range(strips):
        rows = least(lane + strip * LANES, height - 1)
        _sum_paths(words, labels, rows * width, 1, costs, line[: 7 * LANES * width], across[strip])
    out, best = np.empty((height, width), f32), make_aligned(LANES)
    for left in range(0, width, LANES):
        columns = least(lane + left, width - 1)
        for y in range(height):
            for k in range(3):
                store(down, (3 * y + k) * LANES, gather(across[y // LANES], (3 * columns + k) * LANES + y % LANES))
        _sum_paths(words, labels, columns, width, costs, line[: 7 * LANES * height], down)
        for y in range(height):
            a, b, c = load(down, 3 * y * LANES), load(down, (3 * y + 1) * LANES), load(down, (3 * y + 2) * LANES)
            own = line[7 * LANES * y :]
            store(best, 0, where(c < least(a, b), load(own, 2 * LANES), where(b < a, load(own, LANES), load(own, 0))))
            for x in range(min(LANES, width - left)):
                out[y, np.uint32(left + x)] = best[x]
    return out


@in_place
def _add_bends(
    before: Singles, own: Singles, after: Singles, tolerance: float, change: Singles, count: Singles
) -> None:
    for x in range(len(after)):
        bend = before[x] + after[x] - own[x] - own[x]
        weight = f32(abs(bend) < f32(2 * tolerance))
        change[x] += weight * bend
        count[x] += weight + weight


@compiled
def smooth_columns(values: Singles, radius: int, tolerance: float) -> Singles:
    """The mean of the pixels above and below that lie on a line with a pixel, so slopes and edges stay."""
    height, width = values.shape
    out, count = np.zeros((height, width), f32), np.empty(width, f32)
    for y in range(height):
        count.fill(1)
        own, change = values[y], out[y]
        for k in range(1, min(radius, y, height - 1 - y) + 1):
            _add_bends(values[y - k], own, values[y + k], tolerance, change, count)
        for x in range(width):
            change[x] = own[x] + change[x] / count[x]
    return out


@compiled
def smooth_rows(values: Singles, radius: int, tolerance: float) -> Singles:
    """Likewise, with the pixels to the left and right."""
    height, width = values.shape
    out, count = np.zeros((height, width), f32), np.empty(width, f32)
    for y in range(height):
        count.fill(1)
        own, change = values[y], out[y]
        for k in range(1, radius + 1):
            _add_bends(own, own[k:], own[2 * k :], tolerance, change[k:], count[k:])
        for x in range(width):
            change[x] = own[x] + change[x] / count[x]
    return out


@in_place
def take_quantiles(values: Singles, weights: Singles, limit: Lanes) -> Lanes:
    """In each lane, the largest value below which the weights sum to at most the limit."""
    found = zero = limit * f32(0)
    for k in range(0, len(values), LANES):
        value, below = load(values, k), zero
        for other in range(0, len(values), LANES):
            below = below + where(load(values, other) < value, load(weights, other), zero)
        found = where((limit >= below) & (load(weights, k) > 0), most(found, value), found)
    return found
