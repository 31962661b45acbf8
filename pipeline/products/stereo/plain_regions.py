"""The doubt of the depths in regions without texture, such as a roof that has the colour of its walls.

Only the outline of such a region can be matched. It may be the foot of a wall on one side, and the eaves on the other.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Singles
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.sweep_kernels import WINDOW

_HALF_WINDOW = WINDOW // 2


@dataclass(frozen=True, slots=True)
class PlainPixels:
    """The pixels (height, width) of a view. Depths are inverse, and so are the sigmas that the methods give."""

    is_plain: Bools
    is_guessed: Bools
    inverse: Singles  # Measured or guessed; 0 where unknown, and in the sky

    def measure_scatter(self, searched: Singles) -> Singles:
        """In each region of guesses, the root mean square by which the search differs from them; else 0.

        The search scatters over the depths that fit.
        """
        is_compared = self._is_gap & (searched > 0.0)
        count, regions = cv2.connectedComponents(is_compared.view(np.uint8), connectivity=4)
        own = regions[is_compared].astype(np.intp)
        squares = np.bincount(own, (searched[is_compared] - self.inverse[is_compared]) ** 2, count)
        sizes = np.maximum(np.bincount(own, minlength=count), 1)
        sigma = np.zeros_like(self.inverse)
        sigma[is_compared] = np.sqrt(squares / sizes)[own]
        return sigma

    def spread_hidden_edges(self, edge_sigma: Singles, options: DenseOptions) -> Singles:
        """The sigma that edges which the photo does not show add to the wide regions; else 0.

        Such an edge may lie anywhere in its region, so all that lies behind it may as well lie before it. Where the
        photo cuts off a region that stands out nowhere, such an edge may lie beyond.
        """
        is_inner = _shrink(cv2.medianBlur(self._is_gap.view(np.uint8), 3) > 0, options.plain_radius_px) & self.is_plain
        if not is_inner.any():
            return np.zeros_like(self.inverse)
        is_near = ~_shrink(~is_inner, options.plain_radius_px + options.plain_rim_px)
        count, labels = cv2.connectedComponents((is_near & self.is_plain).view(np.uint8), connectivity=4)
        regions = labels.astype(np.intp)

        def find_largest(values: AnyArray, among: Bools) -> Singles:
            largest = np.zeros(count, f32)
            np.maximum.at(largest, regions[among], values[among])
            return largest

        inner_sigma = find_largest(edge_sigma, is_inner)[regions]
        near_side = find_largest(self.inverse, is_inner & (edge_sigma > 0.5 * inner_sigma))[regions]
        behind = np.minimum(inner_sigma, 0.5 * (near_side - self.inverse))
        behind *= behind > 0.5 * inner_sigma

        is_whole = _shrink(np.pad(self.inverse > 0.0, 1), options.plain_radius_px + _HALF_WINDOW)[1:-1, 1:-1]
        beyond = options.cut_sigma * find_largest(self.inverse, is_inner & ~is_whole)
        around = cv2.erode(self.inverse, _square(_HALF_WINDOW))
        beyond *= find_largest(self.inverse - around, (regions > 0) & (around > 0.0)) < beyond

        sigma = np.maximum(behind, beyond[regions])
        # The pixels of the outline itself are not plain.
        return np.asarray(cv2.dilate(sigma, _square(_HALF_WINDOW)), f32)

    @property
    def _is_gap(self) -> Bools:
        return self.is_plain & self.is_guessed & (self.inverse > 0.0)


def _square(radius_px: int) -> AnyArray:
    return np.ones((2 * radius_px + 1,) * 2, np.uint8)


def _shrink(pixels: Bools, radius_px: int) -> Bools:
    return cv2.erode(pixels.view(np.uint8), _square(radius_px)) > 0
