"""Draws the maps of other views into a view, by forward warping with a z-buffer. A drawn depth confirms nothing."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import cv2
import numpy as np
from numpy import float32 as f32

from pipeline.geometry.arrays import AnyArray, Bools, Singles
from pipeline.geometry.compiled import compiled
from pipeline.stereo.consistency import STRIDE
from pipeline.stereo.options import DENSE_OPTIONS, DenseOptions
from pipeline.stereo.sweep_kernels import map_pixel
from pipeline.stereo.views import PinholeView, PixelMapping

_SQUARE = np.ones((3, 3), np.uint8)


class LentMap(NamedTuple):
    """The samples of a view."""

    view: PinholeView
    inverse: Singles  # 1/m; 0 where unknown
    sigma: Singles  # As a share of the depth

    def halve(self) -> LentMap:
        """With every second row and column."""
        return LentMap(self.view.halve(1), self.inverse[::2, ::2].copy(), self.sigma[::2, ::2].copy())


def draw_maps(
    view: PinholeView, maps: Iterable[LentMap], options: DenseOptions = DENSE_OPTIONS
) -> tuple[AnyArray, AnyArray]:
    """The inverse depths of a view's samples, or 0, and their sigmas as shares; from those of other views."""
    found = np.zeros((view.pinhole.height // STRIDE, view.pinhole.width // STRIDE, 2), f32)
    for other, theirs, their_sigma in maps:
        _draw(theirs, their_sigma, other.mapping_to(view), found)
    bound, sigma = cv2.split(found)
    nearest = bound * (1.0 + 2.0 * sigma)
    # Samples do not fall into every cell, so the background shows through.
    inverse = cv2.medianBlur(nearest, 3)
    sigma = cv2.medianBlur(sigma, 3)
    # A sample lands up to a pixel beside its place, and may be on the wrong side of an edge.
    return inverse, np.hypot(sigma, f32(options.drawn_step_share) * _measure_steps(inverse))


def find_rough(view: PinholeView, maps: Iterable[LentMap], options: DenseOptions) -> Bools:
    """The samples of a view at which the maps of other views show a wall or a crown, or nothing."""
    inverse = draw_maps(view, maps, options)[0]
    return np.asarray((inverse == 0.0) | (_measure_steps(inverse) * view.pinhole.fx > options.rough_step_px))


def _measure_steps(inverse: AnyArray) -> AnyArray:
    """The range of the known depths around each sample, as a share of the nearest one."""
    nearest = cv2.dilate(inverse, _SQUARE)
    farthest = cv2.erode(np.where(inverse > 0.0, inverse, nearest), _SQUARE)
    return (nearest - farthest) / np.maximum(nearest, f32(1e-9))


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
