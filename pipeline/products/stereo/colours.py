"""Balances the colours of the points of a photo with those of its neighbours."""

from __future__ import annotations

from collections.abc import Iterable

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.inputs.radiometry.balance import DARK, Observations, solve_balance, spread_gain
from epitransfer.pipeline.products.stereo.consistency import STRIDE
from epitransfer.pipeline.products.stereo.views import PinholeView

# Cells along the longer side of a view.
_CELLS = 40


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
    points = view.points(pixels[:, ::-1], 1.0 / cells[known])
    found = np.array([tones[known], *(_look_up(other, theirs, points) for other, theirs in others)])
    photos, places = np.nonzero(found[..., 3] > 0.0)
    seen = Observations(photos, places, found[photos, places, :3], found[photos, places, 3])
    balance = solve_balance(seen, len(found))
    gain = spread_gain(tones[..., :3], known, balance.agreed[photos == 0], balance.offsets[0])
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
