"""The depth map of one view: a search along the epipolar lines in several other views at once, from coarse to fine.

A candidate is a whole surface of inverse depths. The other views are warped by it, so that windows follow slopes. The
first level tries all depths around those of the sparse points; it is as fine as time allows. Finer levels try only the
last result, and the surfaces on both sides of its edges. Walls and poles come last.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

import cv2
import numpy as np
from scipy.ndimage import maximum_filter1d

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.lanes import LANES
from epitransfer.pipeline.products.stereo import sweep_kernels as kernels
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.regions import Region
from epitransfer.pipeline.products.stereo.views import PinholeView
from epitransfer.pipeline.products.stereo.walls import add_walls
from epitransfer.pipeline.products.stereo.window_kernels import (
    Windows,
    find_peaks,
    find_ranges,
    find_tiles,
    mark_tiles,
    score_tiles,
)

# The first search goes beyond the farthest sparse points by this share of their inverse depth.
_FARTHER = 0.1
# It goes further beyond the nearest ones, as trees often have none.
_NEARER = 0.4
_MOST_SURFACES = 320
# A first search at one of this number of finest levels is narrowed by a coarser one. Beyond them, poles vanish.
_NARROWED_LEVELS = 2
# Of the surfaces that are tried near a coarser result, this number lie behind it.
_BEHIND = 2
# With several sources, the surfaces of the first search are this parallax apart, px.
_APART_PX = 1.3
# Limit of pixels times surfaces in the first search. Each takes three bytes.
_MOST_CELLS = 140e6
# With several sources, limit of its comparisons per pixel of the map. A single source needs all detail.
_EFFORT = 200.0
# Cost of a change by one pixel of parallax, in units of the support by one view, per logarithm of its steepness.
_SLOPE_COST = 0.22
# An edge in a plain area costs this multiple of a change by one pixel.
_JUMP = 8.0
# At the highest contrast, it still costs this multiple.
_LEAST_JUMP = 1.5
# This difference of grey halves the cost of an edge, and the weight of a pixel in a window of the search.
_LIKENESS = 6.0
# Sigma of a surface that no pair measures, in pixels of parallax. Smoothing evens out smaller bends.
_UNMEASURED_PX = 0.7
# The supports of three reliefs, as bytes, where the first one has no edge and stays.
_STAYING = 0x707080
_EVERY_PIXEL, _EVERY_SECOND = Windows.from_stride(1), Windows.from_stride(2)


@dataclass(frozen=True, slots=True)
class GreyView:
    """A view with its grey values, which are 0 outside the photo."""

    view: PinholeView
    grey: AnyArray

    def halve(self) -> GreyView:
        """The next coarser level."""
        grey = cv2.resize(self.grey, None, fx=0.5, fy=0.5, interpolation=cv2.INTER_AREA)
        darkest = cv2.erode(self.grey, np.ones((2, 2), np.uint8))[1::2, 1::2]
        return GreyView(self.view.halve(1), grey * (darkest > 0))

    def crop(self, region: Region) -> GreyView:
        """The rectangle of a region, with all else masked."""
        return GreyView(region.crop(self.view), region.cut(self.grey) * region.cut(region.mask()))


def search_depths(
    ref: GreyView,
    sources: Sequence[GreyView],
    seeds: Floats,
    levels: int,
    options: DenseOptions = DENSE_OPTIONS,
    region: Region | None = None,
) -> Singles:
    """(3, height, width): inverse depth (1/m), its sigma, and the support by the sources, of which each gives up to 1.

    `seeds` (n, 3) are sparse points that ref sees, ENU. The views can be halved `levels` times. The inverse depth is 0
    where it is unknown. With a `region`, only that is searched, and the result is its rectangle.
    """
    plane, lowest, highest = _fit_plane(ref.view, seeds, options.main_plane if sources[1:] else options.main_plane / 2)
    step = measure_parallax_step(ref.view, [one.view for one in sources], seeds)
    beyond = options.range_margin * max(plane.shape) * step
    lowest, highest, infinity = lowest - beyond, highest + beyond, -float(np.median(plane[::4, ::4]))
    if lowest - infinity < options.infinity_range * (highest - lowest):
        lowest = max(min(lowest, infinity), -float(plane.max()))
    count = (highest - lowest) / step
    # Each level has an eighth of the cells of the one before.
    excess = max(count * plane.size / _MOST_CELLS, count * len(sources) / _EFFORT if sources[1:] else 0.0, 1.0)
    first = min(int(np.ceil(np.log2(excess) / 3.0)), levels)
    tones = np.array([match_tones(ref, src, seeds) for src in sources], np.float32)
    if region:
        ref, plane = ref.crop(region), region.cut(plane).copy()
    pyramid = [_Level(ref, sources, tones, plane, step, options, is_part=region is not None)]
    for _ in range(max(first, 1)):
        pyramid.append(pyramid[-1].halve())
    found = pyramid[first].refine(
        pyramid[first].sweep(lowest, highest, may_narrow=first < min(levels, _NARROWED_LEVELS))
    )
    coarse = found if first else pyramid[1].refine(np.ascontiguousarray((found[0] - plane)[::2, ::2]))
    for level in pyramid[:first][::-1]:
        coarse, found = found, level.refine(level.choose(_enlarge(found[0], level.step) - level.plane))
    np.maximum(found[2], options.inherited_support * cv2.resize(coarse[2], None, fx=2, fy=2), out=found[2])
    # A single source cannot tell a wall from a chance match.
    if options.walls and sources[1:]:
        add_walls(found, ref.view, ref.grey, pyramid[0].warps, step, options)
    found[0] *= (ref.grey > 0) & (found[0] > 0.0)
    return found


def _fit_plane(view: PinholeView, seeds: Floats, main_plane: float) -> tuple[AnyArray, float, float]:
    """The inverse depths (height, width) of the main plane, and the range to search around them."""
    pixels, depth_m = view.project(seeds)
    camera, middle, inverse = view.pinhole, pixels.mean(axis=0), 1.0 / depth_m
    terms, usual = np.column_stack([(pixels - middle) / camera.width, np.ones(len(seeds))]), np.median(inverse)
    weights = np.ones(len(seeds))
    for _ in range(8):
        # Least absolute errors. The damping keeps the plane from tilting about points in a row.
        weighted = terms.T * (weights / weights.sum())
        factors = np.linalg.solve(weighted @ terms + np.diag([1e-4, 1e-4, 0.0]), weighted @ inverse)
        rest = inverse - terms @ factors
        weights = 1.0 / np.maximum(np.abs(rest), 0.01 * usual)
    if np.median(np.abs(rest)) >= main_plane * np.median(np.abs(inverse - usual)):
        factors = np.array([0.0, 0.0, usual])
    rows, columns = np.ogrid[: camera.height, : camera.width]
    across, down = (columns - middle[0]) * factors[0] / camera.width, (rows - middle[1]) * factors[1] / camera.width
    plane = across.astype(np.float32) + (down + factors[2]).astype(np.float32)
    rest = inverse - np.maximum(terms @ factors, 0.0)
    lowest, highest = np.quantile(rest - _FARTHER * inverse, 0.003), np.quantile(rest + _NEARER * inverse, 0.997)
    return np.maximum(plane, 0.0), float(lowest), float(highest)


def measure_parallax_step(ref: PinholeView, sources: Sequence[PinholeView], seeds: Floats) -> float:
    """The change of the inverse depth that usually moves a match by one pixel."""
    rays = (seeds - ref.pose.centre) @ ref.pose.rotation
    centres = np.array([src.pose.centre - ref.pose.centre for src in sources]) @ ref.pose.rotation
    across_m = np.linalg.norm(centres[:, None, :2] - centres[:, None, 2:] * rays[:, :2] / rays[:, 2:], axis=2)
    return 1.0 / (ref.pinhole.fx * float(np.mean(across_m)))


def pack_sources(ref: GreyView, sources: Sequence[GreyView]) -> tuple[AnyArray, Singles]:
    """The packed corners (n, rows, columns) of some views, padded to one size, and the mappings (n, 3, 6) into them."""
    corners = np.zeros((len(sources), *np.max([src.grey.shape for src in sources], axis=0)), np.uint32)
    mappings = np.array([ref.view.mapping_to(src.view) for src in sources])
    for src, out, mapping in zip(sources, corners, mappings, strict=True):
        kernels.pack_corners_into(src.grey, out)
        # The rolling shutter counts rows from the middle of the padded array.
        mapping[:, 3] += mapping[:, 5] * (len(out) - len(src.grey)) / 2
    return corners, mappings


def match_tones(ref: GreyView, src: GreyView, seeds: Floats) -> tuple[float, float]:
    """Gain and offset that take the grey values of src to those of ref, from the surroundings of the seeds."""
    greys, corners = [], np.array([(-3, -3), (-3, 3), (3, -3), (3, 3)], np.float32)
    for photo in (ref, src):
        pixels = photo.view.project(seeds[:: 1 + len(seeds) // 1000])[0].astype(np.float32)
        around = np.nan_to_num(pixels[:, None] + corners, nan=-1.0)
        greys.append(cv2.remap(photo.grey, around[..., 0], around[..., 1], cv2.INTER_NEAREST))
    if not (both := np.all(greys, axis=0)).any():
        return 1.0, 0.0
    (low, their_low), (high, their_high) = np.quantile(np.array(greys)[:, both], (0.15, 0.85), axis=1)
    gain = (high - low + 1.0) / (their_high - their_low + 1.0)
    return gain, low - gain * their_low


def _enlarge(inverse: AnyArray, step: float) -> AnyArray:
    """A surface at twice the size, without ramps at its edges."""
    smooth, blocks = (
        cv2.resize(inverse, None, fx=2, fy=2, interpolation=how) for how in (cv2.INTER_LINEAR, cv2.INTER_NEAREST)
    )
    return np.where(np.abs(smooth - blocks) < step, smooth, blocks)


class _Level:
    """The views at one size. A relief is a surface of inverse depths minus the main plane."""

    def __init__(
        self,
        ref: GreyView,
        sources: Sequence[GreyView],
        tones: Singles,
        plane: AnyArray,
        step: float,
        options: DenseOptions,
        *,
        is_part: bool = False,
    ) -> None:
        self._options = options
        # Much of the rectangle around a region is masked. A whole photo has only a rim, which would save nothing.
        self._is_part = is_part
        self.plane, self.step, self._ref, self._sources, self._tones = plane, step, ref, sources, tones
        self.warps = pack_sources(ref, sources)
        # The less parallax the scene has, the steeper is a surface that changes by one pixel of it.
        self._slope = _SLOPE_COST * float(np.log1p(ref.view.pinhole.fx * step / max(plane.mean(), step)))
        self._jump = _JUMP * self._slope
        # Supports are bytes.
        self._unit = min(255.0 / len(sources), 100.0)

    def halve(self) -> _Level:
        """The next coarser level."""
        plane = cv2.resize(self.plane, None, fx=0.5, fy=0.5)
        return _Level(
            self._ref.halve(),
            [src.halve() for src in self._sources],
            self._tones,
            plane,
            2.0 * self.step,
            self._options,
            is_part=self._is_part,
        )

    def sweep(self, lowest: float, highest: float, *, may_narrow: bool = False) -> AnyArray:
        """The best relief between two limits."""
        apart_px = _APART_PX if self._sources[1:] else 1.0
        count = int(min((highest - lowest) / (apart_px * self.step) + 3, _MOST_SURFACES))
        offsets, apart = np.linspace(lowest, highest, count, dtype=np.float32, retstep=True)
        jumps = np.maximum(self._jump * _LIKENESS / (_LIKENESS + np.arange(256)), _LEAST_JUMP * self._slope)
        costs = round(apart_px * self._slope * self._unit), (jumps * self._unit).astype(np.int16)
        tried = self.list_tiles(count)
        if may_narrow and self._options.near_surfaces < count and self._sources[1:]:
            tried &= self._find_near(self.halve().sweep(lowest, highest), offsets)
        support = self.score(self.plane[None], offsets, tried)
        if self._options.plain_variance and not self._sources[1:]:
            self._add_coarse_support(support, offsets)
        ranges = find_ranges(tried, support.shape, skips_masked=self._is_part)
        best = kernels.pick_of_many(support, ranges, self._ref.grey, *costs)
        return cv2.medianBlur(offsets[0] + float(apart) * best, 3)

    def _find_near(self, coarse: AnyArray, offsets: Singles) -> Bools:
        """(k, rows, columns) the offsets that are worth trying in each tile, from a relief of the coarser level."""
        nearest = np.rint((coarse - offsets[0]) / (offsets[1] - offsets[0])).clip(0, len(offsets) - 1)
        labels = cv2.resize(nearest, self.plane.shape[::-1], interpolation=cv2.INTER_NEAREST).astype(np.int64)
        # Further towards the camera: the coarser level sees only the foot of a pole.
        size = int(self._options.near_surfaces)
        return maximum_filter1d(mark_tiles(labels, len(offsets)), size, axis=0, origin=(size - 1) // 2 - _BEHIND)

    def choose(self, relief: AnyArray) -> AnyArray:
        """The best of a relief and of those with its edges moved in and out."""
        window, reliefs = np.ones((7, 7), np.uint8), np.empty((3, *relief.shape), np.float32)
        reliefs[0] = relief
        cv2.erode(relief, window, reliefs[1])
        cv2.dilate(relief, window, reliefs[2])
        is_edge = cv2.max(relief - reliefs[1], reliefs[2] - relief) >= self.step
        tried = find_tiles(is_edge & (self._ref.grey > 0) if self._is_part else is_edge)
        contrast = cv2.morphologyEx(self._ref.grey, cv2.MORPH_GRADIENT, np.ones((2, 2), np.uint8))
        words = contrast.astype(np.int32) << 24 | _STAYING
        support = words.view(np.uint8).reshape(*relief.shape, 4)
        self.score(reliefs + self.plane, np.zeros(3, np.float32), np.array([tried] * 3), support)
        costs = self._unit * self._slope / self.step, self._unit * self._jump, _LIKENESS
        return cv2.medianBlur(kernels.pick_of_three(words, reliefs, tuple(map(np.float32, costs))), 3)

    def refine(self, relief: AnyArray) -> Singles:
        """As `search_depths`: the weighted mean of the pairs that find their best match next to this relief."""
        # A window measures only its mean offset, so it would keep the ripples of the relief.
        inverse, sums = self._smooth(relief, 3) + self.plane, np.empty((3, *relief.shape), np.float32)
        # Neighbouring windows measure nearly the same. A single source needs all of them against the noise.
        windows = (_EVERY_SECOND if self._sources[1:] else _EVERY_PIXEL)._replace(skips_masked=self._is_part)
        # The subpixel position needs more pixels than the search, so they may differ twice as much.
        peaks = find_peaks(self._ref.grey, windows, 2 * _LIKENESS, *self.warps, inverse)
        spread = partial(cv2.pyrUp, dstsize=relief.shape[::-1]) if self._sources[1:] else partial(_average, size=3)
        weight, change, support = map(spread, peaks)
        weight += (_UNMEASURED_PX * self.step) ** -2
        sums[0], sums[1] = inverse + change / weight, 1.0 / np.sqrt(weight)
        # The less a pixel measures, the more it follows its surroundings.
        pull = 1.0 / (1.0 + weight * (self._options.smooth_px * self.step * len(self._sources)) ** 2)
        sums[0] += pull * (self._smooth(sums[0], 7) - sums[0])
        # The wide mean evens out chance matches; the narrow one keeps an outline from supporting the sky beside it.
        wide = spread(_average(peaks[2], 3)) if self._sources[1:] else _average(peaks[2], 7)
        np.minimum(wide, 3.0 * support, out=sums[2])
        return sums

    def _add_coarse_support(self, support: AnyArray, offsets: Singles) -> None:
        """Mixes in the support at half the size, the more the plainer a place is: there, small windows match noise."""
        coarse, grey, side = self.halve(), self._ref.grey.astype(np.float32), 2 * kernels.WINDOW + 1
        variance = np.maximum(_average(grey**2, side) - _average(grey, side) ** 2, 0.0)
        wide = coarse.score(coarse.plane[None], offsets, coarse.list_tiles(len(offsets)))
        for y, share in enumerate(1.0 / (1.0 + variance[..., None] / self._options.plain_variance)):
            support[y] = (1.0 - share) * support[y] + share * wide[y // 2].repeat(2, axis=0) + 0.5

    def score(self, surfaces: Singles, offsets: Singles, tried: Bools, out: Bytes | None = None) -> Bytes:
        """The support (height, width, k or more) for some surfaces, or for one at several offsets."""
        grey = self._ref.grey
        out = np.zeros((*grey.shape, -(-len(offsets) // LANES) * LANES), np.uint8) if out is None else out
        windows = _EVERY_PIXEL._replace(skips_masked=self._is_part)
        score_tiles(grey, windows, _LIKENESS, *self.warps, self._tones, surfaces, offsets, tried, self._unit, out)
        return out

    def list_tiles(self, count: int) -> Bools:
        """(count, rows, columns) the tiles that show the photo, for each of some surfaces."""
        return np.array([find_tiles(self._ref.grey > 0)] * count)

    def _smooth(self, values: AnyArray, radius: int) -> AnyArray:
        tolerance = _UNMEASURED_PX * self.step
        return kernels.smooth_rows(kernels.smooth_columns(values, radius, tolerance), radius, tolerance)


def _average(values: AnyArray, size: int) -> AnyArray:
    """The mean of each window. The running sums of `cv2.blur` would carry the rounding of a huge value along."""
    weights = np.full(size, 1.0 / size, np.float32)
    return cv2.sepFilter2D(values, -1, weights, weights)
