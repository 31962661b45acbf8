"""Draws the maps of other views into a view, by forward warping with a z-buffer. A drawn depth confirms nothing."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled
from epitransfer.pipeline.products.stereo.consistency import STRIDE, RawDepths
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.sweep_kernels import map_pixel
from epitransfer.pipeline.products.stereo.views import PinholeView, PixelMapping

_SQUARE = np.ones((3, 3), np.uint8)


class LentMap(NamedTuple):
    """The samples of a view."""

    view: PinholeView
    inverse: Singles  # 1/m; 0 where unknown
    sigma: Singles  # As a share of the depth


def sketch_map(
    view: PinholeView, raw: RawDepths, checked: Singles, is_finished: Bools, options: DenseOptions
) -> LentMap:
    """A map of half the size for `find_rough`, with the checked inverse depths of the finished samples."""
    half = view.halve(1)
    strong = raw.inverse[::STRIDE, ::STRIDE] * (raw.samples[1] > options.pole_support)
    around = cv2.dilate(checked, _SQUARE, iterations=2)
    # In the nearest photos, a pole is as small as a chance match, so the check drops it. More maps will tell.
    stands_out = (around > 0.0) & (strong > around * (1.0 + options.rough_step_px / half.pinhole.fx))
    # A place that no view finishes must stay a gap.
    inverse = np.where(stands_out, strong, checked * is_finished)
    nearest = cv2.dilate(inverse, np.ones((2, 2), np.uint8), anchor=(0, 0))[::2, ::2].astype(f32)
    return LentMap(half, nearest, np.zeros_like(nearest))


def draw_maps(view: PinholeView, maps: Iterable[LentMap]) -> tuple[AnyArray, AnyArray]:
    """The inverse depths of a view's samples, or 0, and their sigmas as shares; from those of other views."""
    inverse, sigma, nearest = _warp_maps(view, maps)
    # A sample lands up to a pixel beside its place. At an edge, two sigmas must reach the other side.
    return inverse, np.hypot(sigma, _measure_steps(inverse, nearest) / f32(2))


def find_rough(view: PinholeView, maps: Iterable[LentMap], options: DenseOptions) -> Bools:
    """The samples of a view at which the maps of other views show a wall, a pole or a crown, or nothing."""
    inverse, _, nearest = _warp_maps(view, maps)
    least_step = options.rough_step_px / view.pinhole.fx
    is_step = _measure_steps(inverse, nearest) > least_step
    return np.asarray((inverse == 0.0) | is_step | _find_poles(view, inverse, nearest, least_step))


def _warp_maps(view: PinholeView, maps: Iterable[LentMap]) -> tuple[AnyArray, AnyArray, AnyArray]:
    """Filtered inverse depths and their sigmas; and the inverse depths with the thin things that the filter removes."""
    found = np.zeros((view.pinhole.height // STRIDE, view.pinhole.width // STRIDE, 2), f32)
    for other, theirs, their_sigma in maps:
        _draw(theirs, their_sigma, other.mapping_to(view), found)
    bound, sigma = cv2.split(found)
    # Samples do not fall into every cell, so the background shows through.
    inverse = cv2.medianBlur(bound * (1.0 + 2.0 * sigma), 3)
    return inverse, cv2.medianBlur(sigma, 3), np.maximum(inverse, bound)


def _measure_steps(inverse: AnyArray, nearest: AnyArray) -> AnyArray:
    """The range of the known depths around each sample, as a share of the smallest one."""
    nearest = cv2.dilate(nearest, _SQUARE)
    farthest = cv2.erode(np.where(inverse > 0.0, inverse, nearest), _SQUARE)
    return (nearest - farthest) / np.maximum(farthest, f32(1e-9))


def _find_poles(view: PinholeView, inverse: AnyArray, nearest: AnyArray, least_step: float) -> Bools:
    """The samples from each lone, high one down to the ground. The nearest photos show only the top of a pole."""
    around = cv2.dilate(cv2.erode(inverse, _SQUARE), _SQUARE, iterations=3)
    is_top = (nearest > (1.0 + least_step) * around) & (around > 0.0)
    pixels = STRIDE * np.argwhere(is_top)[:, ::-1]
    feet = view.points(pixels, 1.0 / nearest[is_top])
    feet[:, 2] = view.points(pixels, 1.0 / around[is_top])[:, 2]
    lines = np.stack([pixels, view.project(feet)[0]], axis=1) / STRIDE
    # A foot may lie behind the camera, or far outside.
    lines = lines[np.all(np.abs(lines) < sum(inverse.shape), axis=(1, 2))]
    marks = np.zeros(inverse.shape, np.uint8)
    cv2.polylines(marks, list(np.rint(lines).astype(np.int32)), False, 1, thickness=2)
    return marks > 0


@compiled
def _draw(inverse: Singles, sigma: Singles, mapping: PixelMapping, found: Singles) -> None:
    """`found` (rows, columns, 2) keeps what is surely nearest: its inverse depth two sigmas farther, and its sigma."""
    rows, columns, _ = found.shape
    flat = found.reshape(-1, 2)
    count = inverse.shape[1]
    cells = np.empty(count, np.uint32)
    bounds = np.empty(count, f32)
    for y in range(len(inverse)):
        own, own_sigma = inverse[y], sigma[y]
        # The first loop is vectorised.
        for x in range(count):
            u, v, scale = map_pixel(mapping, f32(np.int32(STRIDE * x)), f32(STRIDE * y), own[x], f32(STRIDE * rows / 2))
            u, v = u * f32(1 / STRIDE) + f32(0.5), v * f32(1 / STRIDE) + f32(0.5)
            inside = (scale > f32(0)) & (u >= f32(0)) & (v >= f32(0)) & (u < f32(columns)) & (v < f32(rows))
            cells[x] = np.int32(v if inside else f32(0)) * np.int32(columns) + np.int32(u if inside else f32(0))
            bounds[x] = own[x] * scale / (f32(1) + f32(2) * own_sigma[x]) if inside else f32(0)
        for x in range(count):
            if bounds[x] > flat[cells[x], 0]:
                flat[cells[x], 0] = bounds[x]
                flat[cells[x], 1] = own_sigma[x]
