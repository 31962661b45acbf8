"""Compares the depth map of a view with those of its neighbours, and averages the depths that agree."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.lanes import LANES, add_up, gather, least, load, store, to_int, where
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.regions import Region
from epitransfer.pipeline.products.stereo.sweep_kernels import map_pixel
from epitransfer.pipeline.products.stereo.views import PinholeView, PixelMapping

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
    spacing: AnyArray | None = None  # Between a sample and the next one of its kind, in samples; by default 1

    def without(self, is_wrong: Bools) -> CheckedDepths:
        """Drops some samples."""
        return replace(self, inverse=self.inverse * ~is_wrong, is_best=self.is_best & ~is_wrong)

    def paste(self, region: Region) -> CheckedDepths:
        """The samples of a whole view, from those of the rectangle of a region."""
        layers = self.inverse, self.sigma, self.n_maps, self.is_best, self.spacing
        return CheckedDepths(*(region.paste(one, STRIDE) for one in layers if one is not None))


@dataclass(frozen=True, slots=True)
class RawDepths:
    """The unchecked map of a view."""

    inverse: Singles  # (height, width) 1/m; 0 where unknown, negative where it is only a guess
    samples: Singles  # (2, height / STRIDE, width / STRIDE) its sigma, and its support; see `finish_only`

    @classmethod
    def from_search(cls, found: Singles, options: DenseOptions = DENSE_OPTIONS) -> RawDepths:
        """A result of `search_depths`, in which what no other map could confirm is a guess."""
        usable = (found[2] >= options.least_support / _MOST_MAPS) & (found[1] / options.checked_sigma < found[0])
        return cls(np.where(usable, found[0], -found[0]), np.ascontiguousarray(found[1:, ::STRIDE, ::STRIDE]))

    @classmethod
    def unknown(cls, view: PinholeView) -> RawDepths:
        """A map without any depth."""
        height, width = view.pinhole.height, view.pinhole.width
        samples = np.zeros((2, height // STRIDE, width // STRIDE), f32)
        # Weights divide by the sigma.
        samples[0] = 1.0
        return cls(np.zeros((height, width), f32), samples)

    def finish_only(self, region: Region) -> None:
        """Makes the sigmas outside a region negative. Such samples confirm others, but take no point from them."""
        np.copysign(self.samples[0], region.mask(STRIDE) - f32(0.5), out=self.samples[0])

    def cut(self, region: Region) -> RawDepths:
        """The rectangle of a region, without the depths outside the region."""
        return RawDepths(region.cut(self.inverse) * region.cut(region.mask()), np.abs(region.cut(self.samples, STRIDE)))


def enlarge_samples(samples: AnyArray) -> AnyArray:
    """The value of its sample for each pixel."""
    return cv2.resize(samples, None, fx=STRIDE, fy=STRIDE, interpolation=cv2.INTER_NEAREST)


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
    camera = view.pinhole
    rows, columns = np.ogrid[: camera.height : STRIDE, : camera.width : STRIDE]
    slant = (1.0 + ((columns - camera.cx) / camera.fx) ** 2 + ((rows - camera.cy) / camera.fx) ** 2).astype(f32)
    planes = _fit_planes(view, np.abs(raw.inverse[::STRIDE, ::STRIDE]))
    own, sums = (np.zeros((count, -(-inverse.size // LANES) * LANES), f32) for count in (8, 6))
    for flat, values in zip(own, (columns, rows, inverse, variance, slant, *planes), strict=True):
        flat[: inverse.size].reshape(inverse.shape)[:] = values
    for other, theirs in neighbours:
        baseline_m, lens = (other.pose.centre - view.pose.centre) @ view.pose.rotation, other.pinhole
        terms = tuple(map(f32, (lens.cx, lens.cy, lens.fx, camera.fx, options.foreshortening, *baseline_m)))
        _compare(own, view.mapping_to(other), terms, theirs.inverse, theirs.samples[0], sums)
    sums = sums[:, : inverse.size].reshape(6, *inverse.shape)
    agree, weight = sums[_AGREE], sums[_WEIGHT] + 1.0 / variance
    change = sums[_CHANGE] / weight
    scatter = np.maximum(sums[_SQUARE] / weight - change**2, 0.0)
    kept = (support * np.minimum(agree, _MOST_MAPS) >= options.least_support) & (agree > sums[_THROUGH])
    inverse = inverse * (1.0 + change)
    kept &= inverse >= np.sqrt(slant) / max_range_m
    kept &= (agree > 1.0) | _without_speckles(inverse, kept, options.smallest_pair_patch)
    kept &= _without_speckles(inverse, kept, options.smallest_patch)
    # The maps come from the same photos, so their mean gains less than that of independent ones.
    sigma = np.sqrt(np.sqrt(agree + 1.0) / weight + scatter)
    east, north = np.tensordot(view.pose.rotation[:2].astype(f32), planes, 1)
    grazing = inverse**2 < options.grazing_sine**2 * slant * (east**2 + north**2)
    is_best = kept & ((sums[_BETTER] < 1.0) | grazing)
    is_best &= _without_speckles(inverse, is_best, options.stray_points)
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


@in_place
def _compare(
    own: Singles, mapping: PixelMapping, terms: tuple[f32, ...], theirs: Singles, their_sigmas: Singles, sums: Singles
) -> None:
    """Adds the verdict of another map to `sums` (6, samples).

    `own` (8, samples) has column, row, inverse depth, variance, the square of range over depth, and the plane.
    """
    cx, cy, focal, own_focal, foreshortening, right, down, ahead = terms
    (height, width), zero = theirs.shape, load(own[2], 0) * f32(0)
    for i in range(0, own.shape[1], LANES):
        inverse, variance, slant = load(own[2], i), load(own[3], i), load(own[4], i)
        u, v, scale = map_pixel(mapping, load(own[0], i), load(own[1], i), inverse, f32(height / 2))
        inside = (inverse > 0) & (scale > 0) & (u >= -0.5) & (v >= -0.5) & (u < width - 0.5) & (v < height - 0.5)
        if not add_up(where(inside, f32(1), zero)):
            continue
        column, row = (
            least(to_int(where(inside, u + f32(0.5), zero)), width - 1),
            least(to_int(where(inside, v + f32(0.5), zero)), height - 1),
        )
        seen, expected = gather(theirs, row * width + column), inverse * scale
        both = inside & (seen > 0)
        # Differences count as shares of the depth in this view.
        depth = where(both, inverse / (expected * expected), f32(1))
        sigma = gather(their_sigmas, (row >> 1) * (width >> 1) + (column >> 1)) * depth
        nearer, limit = (seen - expected) * depth, f32(_SIGMAS**2) * (variance + sigma * sigma) + f32(_SHARE**2)
        agrees, apart = both & (nearer * nearer < limit), nearer * nearer > f32(4) * limit
        count, weight = where(agrees, f32(1), zero), where(agrees, f32(1) / (sigma * sigma), zero)
        change = where(agrees, nearer, zero)
        their_slant, zoom = (
            f32(1) + ((u - cx) * (u - cx) + (v - cy) * (v - cy)) / (focal * focal),
            scale * focal / own_focal,
        )
        # How much larger the slope of the surface makes it in the other view.
        facing = f32(1) - right * load(own[5], i) - down * load(own[6], i) - ahead * load(own[7], i)
        is_finer = both & (sigma > 0) & (their_slant < slant * zoom * zoom) & (facing * scale > foreshortening)
        # A finer map takes the point over if it agrees. If it only could see the point, two such maps are needed.
        better = where(is_finer, f32(0.5) * (count + where(apart, zero, f32(1))), zero)
        through = where(both & apart & (nearer < 0), f32(1), zero)
        for k, added in enumerate((count, through, weight, weight * change, weight * change * change, better)):
            store(sums[k], i, load(sums[k], i) + added)
