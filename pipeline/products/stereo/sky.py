"""Finds the sky in a view. Being plain, it matches at any depth, and so takes that of what stands before it.

1. Take the smooth regions that reach the rim of the photo, lie above the horizon, and have no measured depth.
   A wall goes on below the horizon.
2. Keep those that the other photos show alike in the same direction: the sky has no parallax.
3. Add what floats in them and has no measured depth either: clouds, and the sun.

Photos from almost the same place show a wall alike too. Their sky must also be bright, plain, and beyond a room.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Ints, Singles
from epitransfer.pipeline.products.stereo.consistency import STRIDE
from epitransfer.pipeline.products.stereo.edges import NearPhotos
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.views import PinholeView

# Nearer to its outline, a region shares the depths of what stands before it. In samples.
_INNER_SQUARE = np.ones((7, 7), np.uint8)
_SQUARE = np.ones((3, 3), np.uint8)


@dataclass(frozen=True, slots=True)
class SkySamples:
    """Masks (rows, columns) of the samples of a view."""

    is_sky: Bools
    is_alike: Bools  # Passes for sky, but may be the wall of a room


def find_sky(photos: NearPhotos, inverse: Singles, is_measured: Bools, up: Floats, options: DenseOptions) -> SkySamples:
    """`inverse` (rows, columns) has the measured and guessed inverse depths of the samples; `up` is a unit vector."""
    view, grey = photos.ref.photo.view, photos.ref.photo.grey[::STRIDE, ::STRIDE]
    if not options.sky or not view.shows_horizon(up):
        return SkySamples(*np.zeros((2, *grey.shape), np.bool_))
    colour, sines = cv2.GaussianBlur(photos.ref.colour, (3, 3), 0.0), _measure_elevations(view, up)
    is_inside = cv2.erode(grey, _SQUARE, iterations=2, borderValue=(0,)) > 0
    changes = _measure_changes(colour)
    cores = cv2.erode(((changes < options.sky_smooth_levels) & is_inside).view(np.uint8), _SQUARE)
    count, regions = cv2.connectedComponents(cores, connectivity=4)
    is_inner = cv2.erode(cores, _INNER_SQUARE) > 0
    inner = regions[is_inner]
    sizes = np.bincount(inner, minlength=count)

    def average(values: AnyArray) -> Floats:
        return np.bincount(inner, values[is_inner], count) / np.maximum(sizes, 1)

    is_sky = sizes > (options.sky_radius * max(grey.shape)) ** 2
    is_sky &= np.bincount(regions[cv2.erode(is_inside.view(np.uint8), _SQUARE, iterations=2) == 0], None, count) > 0
    is_sky &= (average(sines) > 0.0) & (average(sines < -options.sky_dip) < options.sky_below)
    is_sky &= average(is_measured) < options.solid_share
    is_sky &= (
        _rate_infinity(photos, colour, regions * (is_sky[regions] & is_inner), count, options) >= options.sky_agreement
    )
    is_alike = np.zeros_like(is_sky)
    apart_m = [float(np.linalg.norm(one.photo.view.pose.centre - view.pose.centre)) for one in photos.sources]
    if np.median(apart_m or [0.0]) < options.same_place_share * options.room_m:
        is_alike = is_sky & (average(grey) > np.mean(grey[is_inside]))
        is_sky = is_alike & (average(inverse) * options.room_m < 1.0) & (average(changes) < options.sky_plain_levels)
    sky = cv2.dilate(is_sky[regions].view(np.uint8), _SQUARE) > 0
    alike = (cv2.dilate(is_alike[regions].view(np.uint8), _SQUARE, iterations=4) > 0) & ~is_measured
    return SkySamples(_add_clouds(sky & (sines > -options.sky_dip), is_inside, is_measured, sines, options), alike)


def _measure_elevations(view: PinholeView, up: Floats) -> Singles:
    """(rows, columns) the sines of the angles between the rays of the samples and the horizon."""
    camera = view.pinhole
    right = ((np.arange(0, camera.width, STRIDE) - camera.cx) / camera.fx).astype(f32)
    down = ((np.arange(0, camera.height, STRIDE) - camera.cy) / camera.fx).astype(f32)[:, None]
    x, y, z = (up @ view.pose.rotation).astype(f32)
    return np.asarray((x * right + y * down + z) / np.sqrt(1.0 + right**2 + down**2))


def _measure_changes(colour: AnyArray) -> AnyArray:
    """(rows, columns) the largest difference of any colour around each sample."""
    red, green, blue = cv2.split(cv2.morphologyEx(colour, cv2.MORPH_GRADIENT, _SQUARE))
    return cv2.max(cv2.max(red, green), blue)


def _rate_infinity(photos: NearPhotos, colour: AnyArray, regions: Ints, count: int, options: DenseOptions) -> Floats:
    """(count,) the share of each region that the sources show smooth and alike at infinity; 1 if none shows it."""
    view, same, seen = photos.ref.photo.view, np.zeros(count), np.zeros(count)
    few = options.sky_stride
    rows, columns = (few * index for index in np.nonzero(regions[::few, ::few]))
    rays = view.points(STRIDE * np.column_stack([columns, rows]), np.ones(len(rows))) - view.pose.centre
    for src in photos.sources if len(rays) else ():
        pixels = src.photo.view.project(src.photo.view.pose.centre + rays)[0]
        shown = np.flatnonzero(src.photo.view.pinhole.contains(pixels))
        u, v = pixels[shown].astype(np.int64).T
        at, theirs = (rows[shown], columns[shown]), cv2.GaussianBlur(src.colour, (3, 3), 0.0)
        in_src = v // STRIDE, u // STRIDE
        is_same = (_measure_changes(theirs)[in_src] < options.sky_smooth_levels) & _are_alike(
            colour[at], theirs[in_src], options
        )
        # What the source has measured there may stand before the sky.
        weights = (src.photo.grey[v, u] > 0) * np.where(
            (src.checked[in_src] > 0.0) & ~is_same, options.sky_blocked_weight, 1.0
        )
        same += np.bincount(regions[at], is_same * weights, count)
        seen += np.bincount(regions[at], weights, count)
    return (same + 1.0) / (seen + 1.0)


def _are_alike(ours: Bytes, theirs: Bytes, options: DenseOptions) -> Bools:
    ratios = np.log((theirs + f32(options.sky_dark_levels)) / (ours + f32(options.sky_dark_levels)))
    exposure = ratios.mean(axis=1)
    return np.asarray(
        (np.abs(exposure) < options.sky_exposure) & (np.abs(ratios.T - exposure).max(axis=0) < options.sky_hue)
    )


def _add_clouds(sky: Bools, is_inside: Bools, is_measured: Bools, sines: Singles, options: DenseOptions) -> Bools:
    """The sky with the things that it encloses, alone or with the rim. The largest other thing is the scene."""
    if not sky.any():
        return sky
    # The cores of the regions keep away from the rim.
    is_inner = cv2.erode(is_inside.view(np.uint8), _SQUARE) > 0
    count, things, boxes, _ = cv2.connectedComponentsWithStats((is_inner & ~sky).view(np.uint8), connectivity=4)
    sizes = boxes[:, cv2.CC_STAT_AREA]
    floats = np.bincount(things[is_measured], minlength=count) < options.solid_share * sizes
    floats &= (np.bincount(things[sines < 0.0], minlength=count) == 0) & (sizes < sizes[1:].max(initial=0))
    floats[0] = False
    found = sky | floats[things]
    return found | ((cv2.dilate(found.view(np.uint8), _SQUARE, iterations=4) > 0) & ~is_inner)
