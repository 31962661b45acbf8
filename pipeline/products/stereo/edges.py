"""Moves the edges of a depth map to those of the photo, by a second search that knows what each source sees.

In the first search a foreground grows, because the background beside it is hidden in some sources. Here, each pixel has
its own choice of sources (Kang, Szeliski and Chai 2001).

1. Give each pixel two rivals: a far surface that it reaches without a change of colour, and the one behind an edge.
2. Score its own surface and the rivals in colour. A source counts only if its own map does not hide the place.
3. Choose by semi-global matching, in which an edge is cheap where the colour changes.
4. A pixel on an outline mixes two colours, and moves with the foreground. It takes the side that it looks like.
5. Near an edge, two sigmas reach the other side.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.lanes import LANES
from epitransfer.pipeline.products.stereo.consistency import STRIDE, enlarge_samples
from epitransfer.pipeline.products.stereo.edge_kernels import (
    EDGE_PX,
    PackedSources,
    score_pixels,
    spread_values,
    take_medians,
)
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.regions import Region
from epitransfer.pipeline.products.stereo.sweep import GreyView, match_tones, pack_sources
from epitransfer.pipeline.products.stereo.sweep_kernels import pick_of_three

# Beyond all inverse depths, and all costs of a path.
_HUGE = f32(1e9)
# The surface behind an edge is a rival within this square.
_BEHIND_SQUARE = np.ones((7, 7), np.uint8)
# The support of a pixel's own surface, as a byte; and what a score of 1 adds to that of a rival.
_EVEN, _UNIT = 128, 30.0
# The side of an edge is in doubt within this square.
_DOUBT_SQUARE = np.ones((3, 3), np.uint8)


@dataclass(frozen=True, slots=True)
class ColourView:
    """A view with its samples."""

    photo: GreyView
    colour: Bytes  # (rows, columns, 3) red, green and blue
    checked: Singles  # (rows, columns) the inverse depths that other maps confirm; else 0

    @classmethod
    def from_grey(cls, photo: GreyView, checked: Singles) -> ColourView:
        """For a photo without colours."""
        return cls(photo, np.dstack([photo.grey[::STRIDE, ::STRIDE]] * 3), checked)

    def crop(self, region: Region) -> ColourView:
        """The rectangle of a region, with all else masked."""
        colour = np.dstack(list(region.cut(self.colour.transpose(2, 0, 1), STRIDE)))
        return ColourView(self.photo.crop(region), colour, region.cut(self.checked, STRIDE))


@dataclass(frozen=True, slots=True)
class NearPhotos:
    """A view and its neighbours, in colour."""

    ref: ColourView
    sources: Sequence[ColourView] = ()  # Those in which it was searched, and the nearest others
    seeds: Floats | None = None  # (n, 3) sparse points that it sees, ENU; needed if there are sources


def search_edges(
    photos: NearPhotos, inverse: Singles, is_sure: Bools, is_hidden: Bools, step: float, options: DenseOptions
) -> tuple[Singles, Singles]:
    """The inverse depths (height, width) with sharp edges, and the sigmas that the doubt on their sides adds.

    `inverse` is 0 where it is unknown, and `step` is one pixel of parallax. Only pixels that are sure become rivals.
    One that may be hidden from the sources becomes unknown if they do not support its depth.
    """
    colours = _convert_colours(np.asarray(cv2.pyrUp(photos.ref.colour)), photos.ref.photo.grey)
    found, sources = inverse, _pack_sources(photos) if photos.sources else None
    if options.edge_search and sources:
        surfaces = np.array(
            [inverse, _spread_far(inverse, is_sure, colours, step, options), _look_behind(inverse, step)]
        )
        is_rival = [(cv2.absdiff(surface, inverse) > EDGE_PX * step) & (inverse > 0.0) for surface in surfaces[1:]]
        if photos.sources[1:]:
            is_rival[0] &= cv2.distanceTransform((~is_sure).view(np.uint8), cv2.DIST_L2, 3) < options.far_reach_px
        for surface, mask in zip(surfaces[1:], is_rival, strict=True):
            cv2.copyTo(inverse, (~mask).view(np.uint8), surface)
        supports = _rate_surfaces(sources, _as_words(colours), surfaces, is_rival, is_sure, step, options)
        found = _choose(surfaces, supports, colours, step, options) * (inverse > 0.0)
    if options.snap_radius_px:
        found = _snap_outlines(found, _as_words(colours), step, options)
    doubt = _measure_doubt(found, inverse, is_sure, step)
    if sources and is_hidden.any():
        found = found * ~_find_unsupported(sources, _as_words(colours), found, is_hidden, step, options)
    return found, doubt


def _find_unsupported(
    sources: PackedSources, words: AnyArray, inverse: Singles, asked: Bools, step: float, options: DenseOptions
) -> Bools:
    """Those of some pixels that score poorly, together with their neighbours among them."""
    places, excess = np.flatnonzero(asked), np.zeros(inverse.shape, f32)
    pixels = _list_pixels(places, words.shape[1])
    total, count = score_pixels(words, inverse, pixels, sources, f32(step), options.colours)
    excess.ravel()[places] = (total / np.maximum(count, 1.0))[: len(places)] - options.hidden_score
    return asked & (cv2.blur(excess, (3, 3)) < 0.0)


def _measure_doubt(found: Singles, before: Singles, is_sure: Bools, step: float) -> Singles:
    """Half the way to the other side of an edge. A pixel that has changed its side only has the depth of another.

    A guess that has changed its side may as well have stayed: a plain roof fits the depth of the ground too.
    """
    nearer, farther = cv2.dilate(found, _DOUBT_SQUARE) - found, found - _erode_known(found, _DOUBT_SQUARE)
    span = cv2.threshold(cv2.max(nearer, farther), EDGE_PX * step, 0.0, cv2.THRESH_TOZERO)[1]
    moved = np.minimum(cv2.absdiff(found, before), np.where(is_sure, f32(EDGE_PX * step), _HUGE))
    return np.asarray(f32(0.5) * cv2.max(span, moved), f32)


def _convert_colours(colour: Bytes, grey: Bytes) -> Bytes:
    """(height, width, 4) the bytes of words, with the given grey."""
    _, red, blue = cv2.split(cv2.cvtColor(colour, cv2.COLOR_RGB2YCrCb))
    return np.asarray(cv2.merge([np.ascontiguousarray(grey), red, blue, red]), np.uint8)


def _as_words(colours: Bytes) -> AnyArray:
    return colours.view(np.uint32).reshape(colours.shape[:2])


def _erode_known(inverse: Singles, square: Bytes) -> AnyArray:
    """The farthest known depth around each pixel."""
    return cv2.erode(inverse + _HUGE * (inverse == 0.0), square)


def _find_near_edges(inverse: Singles, step: float, square: Bytes) -> Bools:
    """The pixels within a square around an edge. A steep wall is none."""
    across, down = (np.abs(cv2.Sobel(inverse, -1, order, 2 - order, ksize=1)) for order in (0, 2))
    return cv2.dilate((np.maximum(across, down) > EDGE_PX * step).view(np.uint8), square) > 0


def _spread_far(inverse: Singles, is_sure: Bools, colours: Bytes, step: float, options: DenseOptions) -> AnyArray:
    """For each pixel, the inverse depth of a sure one that looks like it. Farther ones reach farther."""
    at = np.s_[::STRIDE, ::STRIDE]
    values = np.ascontiguousarray(inverse[at])
    farthest = _erode_known(values, np.ones((options.seed_samples,) * 2, np.uint8))
    before_px = np.minimum((values - farthest) / f32(step), f32(options.most_seed_px))
    costs = np.where(is_sure[at] & (values > 0.0), before_px, _HUGE)
    spread_values(costs, values, np.ascontiguousarray(cv2.GaussianBlur(colours, (3, 3), 0.0)[at]), options.colours)
    return enlarge_samples(values)


def _look_behind(inverse: Singles, step: float) -> AnyArray:
    """The map with its foregrounds shrunk."""
    return np.where(_find_near_edges(inverse, step, _BEHIND_SQUARE), _erode_known(inverse, _BEHIND_SQUARE), inverse)


def _pack_sources(photos: NearPhotos) -> PackedSources:
    ref, greys = photos.ref.photo, [one.photo for one in photos.sources]
    corners, mappings = pack_sources(ref, greys)
    shape = len(corners), corners.shape[1] // STRIDE, corners.shape[2] // STRIDE
    checked, words = np.zeros(shape, f32), np.zeros(shape, np.uint32)
    for number, one in enumerate(photos.sources):
        rows, columns = one.checked.shape
        checked[number, :rows, :columns] = one.checked
        words[number, :rows, :columns] = _as_words(_convert_colours(one.colour, one.colour[..., 0]))
    tones = np.array([match_tones(ref, one, np.asarray(photos.seeds)) for one in greys], f32)
    return PackedSources(corners, mappings, tones, checked, words)


def _list_pixels(places: AnyArray, width: int) -> AnyArray:
    """(2, m) the rows and columns of some places in a flattened image, padded to whole lanes."""
    return np.array(np.divmod(np.pad(places.astype(np.int32), (0, -len(places) % LANES)), width))


def _rate_surfaces(
    sources: PackedSources,
    words: AnyArray,
    surfaces: Singles,
    is_rival: Sequence[Bools],
    is_sure: Bools,
    step: float,
    options: DenseOptions,
) -> Bytes:
    """(3, height, width) the supports of the pixels' own surface and of their rivals.

    Away from edges, only some diagonals are scored. They count for the pixels between them too.
    """
    height, width = words.shape
    period = options.scored_diagonals
    is_diagonal = np.resize(np.arange(width) % period == np.arange(period)[:, None], (height, width))
    places = np.flatnonzero((is_rival[0] & is_diagonal) | is_rival[1])
    units = np.where(is_rival[1].take(places), _UNIT, _UNIT * period)

    def score(surface: Singles, some: AnyArray, unseen: AnyArray | float) -> AnyArray:
        pixels = _list_pixels(some, width)
        total, count = score_pixels(words, surface, pixels, sources, f32(step), options.colours)[:, : len(some)]
        return np.asarray((total + unseen) / (count + 1.0))

    own = score(surfaces[0], places, options.unseen_score)
    # No source sees a rival behind a true surface. So it must not win just because that surface is plain.
    unseen = np.minimum(options.unseen_share * own, options.unseen_score)
    own += options.sure_gain * is_sure.take(places)
    supports = np.full(surfaces.shape, _EVEN, np.uint8)
    for surface, mask, support in zip(surfaces[1:], is_rival, supports[1:], strict=True):
        rows = np.flatnonzero(mask.take(places))
        gain = score(surface, places[rows], unseen[rows]) - own[rows]
        support.ravel()[places[rows]] = np.clip(_EVEN + 0.5 + units[rows] * gain, 0, 255)
    return supports


def _choose(surfaces: Singles, supports: Bytes, colours: Bytes, step: float, options: DenseOptions) -> AnyArray:
    grey, red, blue, _ = cv2.split(cv2.morphologyEx(colours, cv2.MORPH_GRADIENT, np.ones((2, 2), np.uint8)))
    words = cv2.merge([*supports, cv2.max(grey, cv2.max(red, blue))]).view(np.int32).reshape(grey.shape)
    costs = _UNIT * options.slope_cost / step, _UNIT * options.edge_cost, options.edge_contrast
    return cv2.medianBlur(pick_of_three(words, surfaces, tuple(map(f32, costs))), 3)


def _snap_outlines(inverse: Singles, words: AnyArray, step: float, options: DenseOptions) -> Singles:
    """Gives the pixels at edges the weighted median of those around them that look alike."""
    places = np.flatnonzero(_find_near_edges(inverse, step, _DOUBT_SQUARE) & (inverse > 0.0))
    pixels, found = _list_pixels(places, inverse.shape[1]), inverse.copy()
    spacing = max(round(options.snap_radius_px / 3), 1)
    found.ravel()[places] = take_medians(words, inverse, pixels, spacing, options.colours)[: len(places)]
    return found
