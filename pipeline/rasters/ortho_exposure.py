"""Balances the exposure: a smooth field of factors brings each photo to the mean colour of all photos of a place.

This also removes vignetting, and the glare that moves with the camera.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import cv2
import numpy as np

from pipeline.geometry.arrays import Bytes, Singles
from pipeline.rasters.ortho_views import CoarseSite, GroundView
from pipeline.readers.image_decoding import halve_to

# Each round carries brightness one photo further. An exact solution would add up the glare of all photos to a ramp.
_ROUNDS = 6
_SAMPLE_PX = 40
# Added to all values, so that the ratios of dark ones stay tame.
_DARK = 8.0
# Larger local differences of the logarithm are parallax or things that moved.
_LARGEST_RESIDUAL = 0.3
_SMOOTH_CELLS = 2.0


def sample_colours(view: GroundView, picture: Bytes) -> Singles:
    """Logarithms (rows, columns, 3) of the colours in the cells of a view, from its photo at any size."""
    small, camera = halve_to(picture, _SAMPLE_PX), view.photo.camera
    scale = np.array([small.shape[1] / camera.width, small.shape[0] / camera.height], np.float32)
    u, v = cv2.split((view.pixels + 0.5) * scale - 0.5)
    return np.log(cv2.remap(small, u, v, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE).astype(np.float32) + _DARK)


def balance_exposure(site: CoarseSite, colours: Sequence[Singles]) -> CoarseSite:
    """The site with the gains of its views, from their `sample_colours`."""
    windows = [site.grid.slices(view.window) for view in site.views]
    weights = [cv2.merge([view.inset * view.merit] * 3) for view in site.views]
    total = np.full((*site.grid.shape, 3), 1e-12, np.float32)
    for at, weight in zip(windows, weights, strict=True):
        total[at] += weight
    offsets = np.zeros((len(colours), 3), np.float32)
    for _ in range(_ROUNDS):
        mean = np.zeros_like(total)
        for at, weight, colour, offset in zip(windows, weights, colours, offsets, strict=True):
            mean[at] += weight * (colour + offset)
        mean /= total
        for at, weight, colour, offset in zip(windows, weights, colours, offsets, strict=True):
            offset[:] = np.divide(cv2.sumElems(weight * (mean[at] - colour))[:3], cv2.sumElems(weight)[0])
    views = []
    for view, at, colour, offset in zip(site.views, windows, colours, offsets, strict=True):
        shown = (view.inset > 0.0).astype(np.float32)
        residual = np.clip(mean[at] - colour - offset, -_LARGEST_RESIDUAL, _LARGEST_RESIDUAL) * shown[..., None]
        sums = cv2.GaussianBlur(np.dstack([residual, shown]), (0, 0), _SMOOTH_CELLS)
        views.append(replace(view, gain=np.exp(offset + sums[..., :3] / (sums[..., 3:] + 1e-3))))
    return replace(site, views=tuple(views))
