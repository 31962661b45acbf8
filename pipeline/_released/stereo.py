"""Loops of the dense search, some with unweighted windows, and maps of the confirmed depths alone."""

from __future__ import annotations

import numpy as np
from numpy import float32 as f32

from pipeline.geometry.arrays import AnyArray, Bytes, Singles
from pipeline.geometry.compiled import compiled
from pipeline.geometry.lanes import least
from pipeline.stereo.completion import measure_roughness
from pipeline.stereo.consistency import STRIDE, CheckedDepths, RawDepths
from pipeline.stereo.sweep_kernels import MID_GREY, NOISE_VARIANCE, PROBE_PX, WINDOW, map_pixel, pack_corners_into
from pipeline.stereo.views import PinholeView, PixelMapping
from pipeline.stereo.window_kernels import Windows, find_peaks, find_tiles, score_tiles

_OUTSIDE, _LOWEST_PEAK, _FARTHEST_PEAK, _SAMPLES, _BEST_PX = 1e5, 0.5, 1.5, 8.0, 0.05
_PATCH_STEP = 0.03


@compiled
def add_support(
    ref: Singles, src: AnyArray, mapping: PixelMapping, box: tuple[int, ...], inverse: Singles, support: Singles
) -> None:
    """Warps src onto ref by inverse depths, and adds the squares of positive correlations to `support`.

    `ref` (3, height, width) holds the grey values, and the mean and inverse norm of each window. `src` comes from
    `pack_corners`. Only the box left, top, right, bottom is computed.
    """
    left, top, right, bottom = box
    n, words = right - left, src.ravel()
    height, width, last = f32(src.shape[0]), f32(src.shape[1]), np.int32(src.size - 1)
    stride = np.int32(src.shape[1])
    across, down, word = np.empty(n, f32), np.empty(n, f32), np.empty(n, np.uint32)
    warped, product = np.empty((WINDOW, n), f32), np.empty((WINDOW, n), f32)
    sums, squares, products = np.empty(n, f32), np.empty(n, f32), np.empty(n, f32)
    for y in range(top, bottom):
        row, grey, slot = inverse[y, left:right], ref[0, y, left:right], y % WINDOW
        for x in range(n):
            u, v, scale = map_pixel(mapping, f32(np.int32(x + left)), f32(y), row[x], f32(0.5) * height)
            inside = (scale > f32(0)) & (u >= f32(0)) & (v >= f32(0)) & (u < width) & (v < height)
            u, v = u if inside else f32(0), v if inside else f32(0)
            i, j = np.int32(u), np.int32(v)
            across[x], down[x] = u - f32(i), v - f32(j)
            word[x] = np.int32(j * stride + i) if inside else last
        for x in range(n):
            word[x] = words[word[x]]
        for x in range(n):
            four = word[x]
            a, b = f32(np.int32(four & 255)), f32(np.int32(four >> 8 & 255))
            c, d = f32(np.int32(four >> 16 & 255)), f32(np.int32(four >> 24))
            upper, lower = a + across[x] * (b - a), c + across[x] * (d - c)
            value = upper + down[x] * (lower - upper) - f32(MID_GREY)
            value = value if four else f32(_OUTSIDE)
            warped[slot, x], product[slot, x] = value, value * grey[x]
        if y - top < WINDOW - 1:
            continue
        for x in range(n):
            a, b, c, d, e = warped[0, x], warped[1, x], warped[2, x], warped[3, x], warped[4, x]
            sums[x], squares[x] = a + b + c + d + e, a * a + b * b + c * c + d * d + e * e
        for x in range(n):
            products[x] = product[0, x] + product[1, x] + product[2, x] + product[3, x] + product[4, x]
        mean, norm, out = ref[1, y - 2, left + 2 :], ref[2, y - 2, left + 2 :], support[y - 2, left + 2 :]
        for x in range(n - 4):
            total = sums[x] + sums[x + 1] + sums[x + 2] + sums[x + 3] + sums[x + 4]
            square = squares[x] + squares[x + 1] + squares[x + 2] + squares[x + 3] + squares[x + 4]
            mixed = products[x] + products[x + 1] + products[x + 2] + products[x + 3] + products[x + 4]
            common = max(mixed - mean[x] * total, f32(0)) * norm[x]
            found = common * common / (square - total * total * f32(WINDOW**-2.0) + f32(WINDOW**2 * NOISE_VARIANCE))
            out[x] += found if total < f32(_OUTSIDE / 2) else f32(0)


@compiled
def place_probes(mapping: PixelMapping, box: tuple[int, ...], inverse: Singles, probes: Singles) -> None:
    """Writes the inverse depths (2, height, width) that lie PROBE_PX to both sides on the epipolar line."""
    a, b, c = mapping
    left, top, right, bottom = box
    for y in range(top, bottom):
        row, far, near = inverse[y, left:], probes[0, y, left:], probes[1, y, left:]
        for x in range(right - left):
            u, v, scale = map_pixel(mapping, f32(np.int32(x + left)), f32(y), row[x], f32(0))
            du, dv = a[3] - u * c[3], b[3] - v * c[3]
            # In pixels of the coarser of both views.
            step = f32(PROBE_PX) / max(min(scale, f32(1)) * np.sqrt(du * du + dv * dv), f32(1e-6))
            far[x], near[x] = row[x] - step, row[x] + step


@compiled
def add_peaks(support: Singles, box: tuple[int, ...], probes: Singles, sums: Singles) -> None:
    """Adds what one pair measures, from its support (3, height, width) at the far probe, between, and at the near one.

    `sums` (3, height, width) holds the weight, the weighted change of the inverse depth, and the support.
    """
    left, top, right, bottom = box
    for y in range(top, bottom):
        behind, at, before = support[0, y, left:], support[1, y, left:], support[2, y, left:]
        far, near = probes[0, y, left:], probes[1, y, left:]
        weights, changes, supports = sums[0, y, left:], sums[1, y, left:], sums[2, y, left:]
        for x in range(right - left):
            a, b, c = np.sqrt(behind[x]), np.sqrt(at[x]), np.sqrt(before[x])
            slope, bend = f32(0.5) * (c - a), max(b + b - a - c, f32(1e-5))
            shift, step = slope / bend, max(f32(0.5) * (near[x] - far[x]), f32(1e-9))
            peak = min(b + f32(0.5) * slope * shift, f32(1))
            variance = f32(2 / _SAMPLES) * (f32(1) - peak) / bend + f32((_BEST_PX / PROBE_PX) ** 2)
            variance += f32(0.05) * shift * shift
            good = (peak > f32(_LOWEST_PEAK)) & (abs(shift) < f32(_FARTHEST_PEAK)) & (min(a, c) > f32(0))
            weight = f32(good) / (variance * step * step)
            weights[x] += weight
            changes[x] += weight * shift * step
            supports[x] += f32(good) * peak * peak


def resample_to_photo(view: PinholeView, raw: RawDepths, checked: CheckedDepths, shared: Singles) -> Singles:
    """Depths and sigmas (2, height, width) of the resized photo, m; NaN where unknown.

    `shared` is the sigma of each sample from poses and lenses, as a share of its depth.
    """
    u, v = view.pixels_in_view()
    variance = checked.sigma**2 + shared**2 + measure_roughness(raw.inverse[::STRIDE, ::STRIDE])
    return _resample(u, v, raw.inverse, checked.inverse, np.sqrt(variance))


@compiled
def _resample(u: Singles, v: Singles, own: Singles, inverse: Singles, sigma: Singles) -> Singles:
    """Interpolates between the samples on the surface that the pixel's own depth selects, so edges stay sharp."""
    out = np.full((2, u.shape[0], u.shape[1]), np.nan, f32)
    height, width = own.shape
    for y in range(u.shape[0]):
        for x in range(u.shape[1]):
            if not (0 <= u[y, x] < width - STRIDE and 0 <= v[y, x] < height - STRIDE):
                continue
            wanted = own[np.uint32(v[y, x] + f32(0.5)), np.uint32(u[y, x] + f32(0.5))]
            across, down = u[y, x] / f32(STRIDE), v[y, x] / f32(STRIDE)
            left, top = np.uint32(across), np.uint32(down)
            across, down = across - f32(left), down - f32(top)
            weights = mean = spread = f32(0)
            for j in range(2):
                for i in range(2):
                    value = inverse[top + j, left + i]
                    if abs(value - wanted) < f32(_PATCH_STEP) * wanted:
                        weight = (across if i else f32(1) - across) * (down if j else f32(1) - down)
                        weights += weight
                        mean += weight * value
                        spread += weight * sigma[top + j, left + i]
            if weights > f32(0.2):
                out[0, y, x], out[1, y, x] = weights / mean, spread / mean
    return out


def pack_corners(grey: Bytes) -> AnyArray:
    """The result of `pack_corners_into`."""
    pack_corners_into(grey, packed := np.zeros(grey.shape, np.uint32))
    return packed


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
    """As `score_tiles`, but (height, width, k); a surface is tried where it differs from the first by `alike`."""
    moved = (surfaces[k % len(surfaces)] + offset for k, offset in enumerate(offsets))
    tried = np.array([find_tiles(np.abs(one - surfaces[0]) >= alike) for one in moved])
    tried[0] = True
    found = score_tiles(
        grey, Windows.from_stride(1), likeness, sources, mappings, tones, surfaces, offsets, tried, unit
    )
    return np.ascontiguousarray(found.transpose(1, 2, 0))


def measure_peaks(grey: Bytes, likeness: float, sources: AnyArray, mappings: Singles, surface: Singles) -> Singles:
    """As `find_peaks`, at every pixel."""
    return find_peaks(grey, Windows.from_stride(1), likeness, sources, mappings, surface)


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
                        best[x] = least(least(from_a, from_b), least(from_c, best[x]))
                for x in range(width):
                    new[k, x] = best[x] - old_lowest[x] - support[k, y, x]
                for x in range(width):
                    new_lowest[x] = least(new[k, x], new_lowest[x])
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
