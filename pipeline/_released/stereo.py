"""Earlier loops of the dense search, and maps of the confirmed depths alone."""

from __future__ import annotations

import numpy as np
from numpy import float32 as f32

from pipeline.geometry.arrays import AnyArray, Bytes, Singles
from pipeline.geometry.compiled import compiled
from pipeline.geometry.lanes import LANES, least
from pipeline.stereo.completion import CompleteDepths
from pipeline.stereo.consistency import CheckedDepths, RawDepths, enlarge_samples
from pipeline.stereo.sweep_kernels import (
    MID_GREY,
    PROBE_PX,
    map_pixel,
    pack_corners_into,
    parallax_rate,
    pick_of_many,
)
from pipeline.stereo.views import PinholeView, PixelMapping
from pipeline.stereo.window_kernels import (
    _BEST_PX,
    _CENTRE_SHARE,
    _FARTHEST_PEAK,
    _LOWEST_PEAK,
    _SAMPLES,
    Windows,
    find_peaks,
    find_tiles,
    score_tiles,
)


def add_support(
    ref: Singles, src: AnyArray, mapping: PixelMapping, box: tuple[int, ...], inverse: Singles, support: Singles
) -> None:
    """Adds the squared correlations of `score_surfaces` for one source, within the box left, top, right, bottom.

    `ref[0]` (height, width) holds the centred grey values. `src` comes from `pack_corners`.
    """
    left, top, right, bottom = box
    grey = np.rint(ref[0] + MID_GREY).astype(np.uint8)
    # With this tone, no central pixels are alike, and only the correlation counts.
    tone, unit = (0.0, -255.0), 255.0 / (1.0 - _CENTRE_SHARE)
    warps = src[None], np.array([mapping], f32), np.array([tone], f32)
    score = score_surfaces(grey, np.inf, *warps, inverse[None], np.zeros(1, f32), 0.0, unit)[..., 0]
    u, v, _ = _map_pixels(mapping, inverse, f32(len(src) / 2))
    is_covered = (np.minimum(u, v) >= 0.0) & (u < src.shape[1] - 1) & (v < src.shape[0] - 1)
    support[top:bottom, left:right] += (score * is_covered / f32(255))[top:bottom, left:right]


def place_probes(mapping: PixelMapping, box: tuple[int, ...], inverse: Singles, probes: Singles) -> None:
    """Writes the inverse depths (2, height, width) that lie PROBE_PX to both sides on the epipolar line."""
    left, top, right, bottom = box
    step = PROBE_PX / _map_pixels(mapping, inverse, f32(0))[2]
    probes[:, top:bottom, left:right] = np.array([inverse - step, inverse + step])[:, top:bottom, left:right]


@compiled
def _map_pixels(mapping: PixelMapping, inverse: Singles, middle_row: f32) -> Singles:
    """(3, height, width) the src column, the src row and the `parallax_rate` of each pixel."""
    out = np.empty((3, inverse.shape[0], inverse.shape[1]), f32)
    for y, x in np.ndindex(inverse.shape):
        u, v, scale = map_pixel(mapping, f32(x), f32(y), inverse[y, x], middle_row)
        out[:, y, x] = u, v, parallax_rate(mapping, u, v, scale)
    return out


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
    del raw
    inverse, sigma = (enlarge_samples(one.astype(f32)) for one in (checked.inverse, checked.sigma))
    return CompleteDepths(inverse, sigma, np.inf).resample(view, shared)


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
    """As `score_tiles` for all tiles; `alike` has no effect."""
    del alike
    tried, out = np.array([find_tiles(grey >= 0)] * len(offsets)), np.zeros((*grey.shape, len(offsets)), np.uint8)
    score_tiles(grey, Windows.from_stride(1), likeness, sources, mappings, tones, surfaces, offsets, tried, unit, out)
    return out


def pick_along_paths(support: Bytes, grey: Bytes, slope: int, jumps: AnyArray) -> Singles:
    """As `pick_of_many`, among all surfaces."""
    count = support.shape[2]
    ranges = np.full((*grey.shape, 2), (0, count), np.int16)
    return pick_of_many(np.pad(support, ((0, 0), (0, 0), (0, -count % LANES))), ranges, grey, slope, jumps)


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


def pick_cheapest(total: Singles, labels: Singles) -> Singles:
    """The label (height, width) with the lowest cost."""
    return np.take_along_axis(labels, total.argmin(axis=0)[None], axis=0)[0]
