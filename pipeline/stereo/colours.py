"""Balances colours: a smooth gain brings a photo to the mean of all photos of a place."""

from __future__ import annotations

from collections.abc import Iterable

import cv2
import numpy as np

from pipeline.geometry.arrays import AnyArray, Bools, Bytes, Singles
from pipeline.stereo.consistency import STRIDE
from pipeline.stereo.views import PinholeView

# Cells along the longer side of a view.
_CELLS = 40
# Sigma of the smoothing of a gain, in cells.
_SMOOTH_CELLS = 2.0
# Added to all values, so that the ratios of dark ones stay tame.
DARK = 8.0
# Larger local differences of the logarithm are parallax, hidden places or things that moved.
_LARGEST_RESIDUAL = 0.3


def fit_gain(own: Singles, mean: Singles, offset: AnyArray, shown: Bools) -> Singles:
    """Smooth factors (rows, columns, 3) from logarithms of colours to their mean; `offset` (3,) is the usual step."""
    residual = np.clip(mean - own - offset, -_LARGEST_RESIDUAL, _LARGEST_RESIDUAL) * shown[..., None]
    sums = cv2.GaussianBlur(np.dstack([residual, shown]), (0, 0), _SMOOTH_CELLS)
    return np.exp(offset + sums[..., :3] / (sums[..., 3:] + 1e-3))


def sample_tones(colour: Bytes, grey: Bytes) -> Singles:
    """(rows, columns, 4) in coarse cells of a view: logarithms of its colours, and a weight that ends at its rim."""
    size = [max(round(side * _CELLS / max(grey.shape)), 1) for side in grey.shape[::-1]]
    inside = cv2.resize(np.minimum(grey, 1), size, interpolation=cv2.INTER_AREA) > 0
    inset = cv2.distanceTransform(np.pad(inside, 1).astype(np.uint8), cv2.DIST_L1, 3)[1:-1, 1:-1]
    return np.dstack([np.log(cv2.resize(colour, size, interpolation=cv2.INTER_AREA) + np.float32(DARK)), inset])


def balance_colours(
    view: PinholeView, colour: Bytes, inverse: Singles, tones: Singles, others: Iterable[tuple[PinholeView, Singles]]
) -> Bytes:
    """The colours of a view's samples, from their inverse depths and the `sample_tones` of all views."""
    cells = cv2.resize(inverse, tones.shape[1::-1], interpolation=cv2.INTER_NEAREST_EXACT)
    if not (known := (cells > 0.0) & (tones[..., 3] > 0.0)).any():
        return colour
    pixels = (np.argwhere(known) + 0.5) * STRIDE * inverse.shape / cells.shape
    points, mean = view.points(pixels[:, ::-1], 1.0 / cells[known]), tones[..., :3].copy()
    seen = np.array([tones[known], *(_look_up(other, theirs, points) for other, theirs in others)])
    mean[known] = np.sum(seen[..., :3] * seen[..., 3:], axis=0) / seen[..., 3:].sum(axis=0)
    gain = fit_gain(tones[..., :3], mean, np.median((mean - tones[..., :3])[known], axis=0), known)
    balanced = (colour + np.float32(DARK)) * cv2.resize(gain, colour.shape[1::-1]) + np.float32(0.5 - DARK)
    return np.clip(balanced, 0, 255).astype(np.uint8)


def _look_up(view: PinholeView, tones: Singles, p_in_enu_m: AnyArray) -> AnyArray:
    """The tones (n, 4) of points; their weight is 0 outside the view."""
    pixels = np.nan_to_num(view.project(p_in_enu_m)[0], nan=-1.0)
    cells = (pixels + 0.5) * tones.shape[1::-1] / (view.pinhole.width, view.pinhole.height) - 0.5
    u, v = cells.T[:, None].astype(np.float32)
    found = cv2.remap(tones, u, v, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)[0]
    found[:, 3] *= view.pinhole.contains(pixels)
    return found
