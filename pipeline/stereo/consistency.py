"""Compares the depth map of a view with those of its neighbours, and averages the depths that agree."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import cv2
import numpy as np
from numpy import float32 as f32

from pipeline.geometry.arrays import AnyArray, Bools, Singles
from pipeline.geometry.compiled import compiled
from pipeline.stereo.options import DENSE_OPTIONS, DenseOptions
from pipeline.stereo.sweep_kernels import map_pixel
from pipeline.stereo.views import PinholeView, PixelMapping

# Every second row and column is compared and may give a point. Windows overlap, so the others add little.
STRIDE = 2
# Two depths agree if they differ by less than this number of sigmas.
_SIGMAS = 2.5
# They always agree within this share of the depth, which covers the errors of the poses.
_SHARE = 0.003
# More confirming maps than this add no proof: they come from the same photos.
_MOST_MAPS = 3
# Neighbouring samples belong to one patch if their depths differ by less than this share.
_PATCH_STEP = 0.03
_AGREE, _THROUGH, _WEIGHT, _CHANGE, _SQUARE, _BETTER = range(6)


@dataclass(frozen=True, slots=True)
class CheckedDepths:
    """The samples (height / STRIDE, width / STRIDE) of a view."""

    inverse: Singles  # Mean inverse depth of the maps that agree, 1/m; 0 if the sample is dropped
    sigma: Singles  # Of the matches, as a share of the depth
    n_maps: AnyArray  # Maps that agree, with this one
    is_best: Bools  # Whether the sample is kept, and none of these maps shows the place in more detail


@dataclass(frozen=True, slots=True)
class RawDepths:
    """The unchecked map of a view."""

    inverse: Singles  # (height, width) 1/m; 0 where unknown, negative where it is only a guess
    samples: Singles  # (2, height / STRIDE, width / STRIDE) its sigma and its support

    @classmethod
    def from_search(cls, found: Singles, options: DenseOptions = DENSE_OPTIONS) -> RawDepths:
        """A result of `search_depths`, in which what no other map could confirm is a guess."""
        usable = (found[2] >= options.least_support / _MOST_MAPS) & (found[1] / options.checked_sigma < found[0])
        return cls(np.where(usable, found[0], -found[0]), np.ascontiguousarray(found[1:, ::STRIDE, ::STRIDE]))


def check_depths(
    view: PinholeView,
    raw: RawDepths,
    neighbours: Iterable[tuple[PinholeView, RawDepths]],
    max_range_m: float,
    options: DenseOptions = DENSE_OPTIONS,
) -> CheckedDepths:
    """Keeps the depths that more maps confirm than look through."""
    inverse, (sigma, support) = np.maximum(raw.inverse[::STRIDE, ::STRIDE], 0.0), raw.samples
    variance = (sigma / np.maximum(inverse, 1e-9)) ** 2
    camera, sums = view.pinhole, np.zeros((6, *inverse.shape), f32)
    rows, columns = np.ogrid[: camera.height : STRIDE, : camera.width : STRIDE]
    slant = (1.0 + ((columns - camera.cx) / camera.fx) ** 2 + ((rows - camera.cy) / camera.fx) ** 2).astype(f32)
    planes = _fit_planes(view, np.abs(raw.inverse[::STRIDE, ::STRIDE]))
    foreshortening = f32(options.foreshortening)
    for other, theirs in neighbours:
        # How much larger the slope of the surface makes it in the other view.
        baseline_m = ((other.pose.centre - view.pose.centre) @ view.pose.rotation).astype(f32)
        facing, mapping = 1.0 - np.tensordot(baseline_m, planes, 1), view.mapping_to(other)
        terms = f32(other.pinhole.cx), f32(other.pinhole.cy), f32(other.pinhole.fx), f32(camera.fx), foreshortening
        _compare(inverse, variance, slant, facing, mapping, terms, theirs.inverse, theirs.samples[0], sums)
    agree, weight = sums[_AGREE], sums[_WEIGHT] + 1.0 / variance
    change = sums[_CHANGE] / weight
    scatter = np.maximum(sums[_SQUARE] / weight - change**2, 0.0)
    kept = (support * np.minimum(agree, _MOST_MAPS) >= options.least_support) & (agree > sums[_THROUGH])
    inverse = inverse * (1.0 + change)
    kept &= inverse >= np.sqrt(slant) / max_range_m
    kept &= (agree > 1.0) | _without_speckles(inverse, kept, options.smallest_pair_patch)
    sure = (agree - sums[_THROUGH] >= 2.0) & (support > options.sure_support)
    kept &= sure | _without_speckles(inverse, kept, options.smallest_patch)
    # The maps come from the same photos, so their mean gains less than that of independent ones.
    sigma = np.sqrt(np.sqrt(agree + 1.0) / weight + scatter)
    east, north = np.tensordot(view.pose.rotation[:2].astype(f32), planes, 1)
    grazing = inverse**2 < options.grazing_sine**2 * slant * (east**2 + north**2)
    is_best = kept & ((sums[_BETTER] < 1.0) | grazing)
    stands_out = (1.0 - _PATCH_STEP) * inverse > cv2.erode(np.where(kept, inverse, np.inf), np.ones((5, 5), np.uint8))
    is_best &= (sure & stands_out) | _without_speckles(inverse, is_best, options.stray_points)
    return CheckedDepths(inverse * kept, sigma, agree.astype(np.uint8) + 1, is_best)


def _fit_planes(view: PinholeView, inverse: Singles) -> Singles:
    """(3, rows, columns) the plane q of each sample, with inverse depth = q . ray."""
    camera, (rows, columns) = view.pinhole, np.ogrid[: len(inverse), : inverse.shape[1]]
    x, y = (cv2.Sobel(inverse, -1, k, 1 - k, scale=camera.fx / (8 * STRIDE)) for k in (1, 0))
    across, down = (
        (STRIDE * at - middle).astype(f32) / f32(camera.fx) for at, middle in ((columns, camera.cx), (rows, camera.cy))
    )
    return np.stack([x, y, inverse - x * across - y * down])


def _without_speckles(inverse: Singles, kept: Bools, size: int) -> Bools:
    levels = ((np.log(np.maximum(inverse, 1e-6)) + 15.0) * 1000.0).astype(np.int16) * kept
    return cv2.filterSpeckles(levels, 0, size, 1000.0 * _PATCH_STEP)[0] > 0


@compiled
def _compare(
    inverse: Singles,
    variance: Singles,
    slant: Singles,
    facing: Singles,
    mapping: PixelMapping,
    terms: tuple[f32, ...],
    theirs: Singles,
    their_sigmas: Singles,
    sums: Singles,
) -> None:
    """Adds the verdict of another map to `sums`; `slant` is the square of range over depth."""
    n, (cx, cy, focal, own_focal, foreshortening) = inverse.shape[1], terms
    height, width, stride = f32(theirs.shape[0]), f32(theirs.shape[1]), np.int32(theirs.shape[1])
    their_inverse, their_sigma = theirs.ravel(), their_sigmas.ravel()
    place, expected, better = np.empty(n, np.uint32), np.empty(n, f32), np.empty(n, f32)
    sample, seen, sigma = np.empty(n, np.uint32), np.empty(n, f32), np.empty(n, f32)
    agree, weight, change = np.empty(n, f32), np.empty(n, f32), np.empty(n, f32)
    for y in range(len(inverse)):
        for x in range(n):
            u, v, scale = map_pixel(mapping, f32(np.int32(STRIDE * x)), f32(STRIDE * y), inverse[y, x], height / f32(2))
            their_slant = f32(1) + ((u - cx) * (u - cx) + (v - cy) * (v - cy)) / (focal * focal)
            zoom = scale * focal / own_focal
            better[x] = f32((their_slant < slant[y, x] * zoom * zoom) & (facing[y, x] * scale > foreshortening))
            u, v = u + f32(0.5), v + f32(0.5)
            inside = (scale > f32(0)) & (u >= f32(0)) & (v >= f32(0)) & (u < width) & (v < height)
            i, j = np.int32(u if inside else f32(0)), np.int32(v if inside else f32(0))
            place[x], sample[x] = j * stride + i, (j >> 1) * (stride >> 1) + (i >> 1)
            expected[x] = inverse[y, x] * (scale if inside else f32(0))
        for x in range(n):
            seen[x], sigma[x] = their_inverse[place[x]], their_sigma[sample[x]]
        for x in range(n):
            both = (seen[x] > f32(0)) & (expected[x] > f32(0))
            # Differences count as shares of the depth in this view.
            depth = inverse[y, x] / (expected[x] * expected[x]) if both else f32(1)
            nearer, spread = (seen[x] - expected[x]) * depth, sigma[x] * depth * sigma[x] * depth
            limit = f32(_SIGMAS**2) * (variance[y, x] + spread) + f32(_SHARE**2)
            agrees = f32(both & (nearer * nearer < limit))
            agree[x], weight[x], change[x] = agrees, agrees / spread, agrees * nearer
            apart = nearer * nearer > f32(4) * limit
            sums[_THROUGH, y, x] += f32(both & apart & (nearer < f32(0)))
            # A finer map takes the point over if it agrees. If it only could see the point, two such maps are needed.
            better[x] *= f32(0.5) * (agrees + f32(both & ~apart))
        for x in range(n):
            sums[_AGREE, y, x] += agree[x]
            sums[_BETTER, y, x] += better[x]
        for x in range(n):
            sums[_WEIGHT, y, x] += weight[x]
            sums[_CHANGE, y, x] += weight[x] * change[x]
            sums[_SQUARE, y, x] += weight[x] * change[x] * change[x]
