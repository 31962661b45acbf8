"""What a surface hides from a camera."""

from __future__ import annotations

from collections.abc import Sequence

import cv2
import numpy as np

from pipeline.geometry.arrays import Bools, Floats
from pipeline.rasters.grid import Relief

# Dense points lie about twice as far apart, as the camera sees them.
_RAY_RAD = 0.001
# cv2.remap takes less than 32,767 rows and columns.
_RAYS_AT_ONCE, _MOST_STEPS = 256, 30_000


def find_hidden(reliefs: Sequence[Relief], places: Floats, eye: Floats) -> Bools:
    """Whether something stands between each of some places (n, 3) and a higher eye (3,).

    The first relief counts as far as it reaches, then the next. Rays spread from the foot of the eye. Along each,
    a place is hidden if it lies below the horizon of all that is nearer.
    """
    hidden = np.zeros(len(places), np.bool_)
    east, north, up = (places - eye).T.astype(np.float32)
    radius, top = np.hypot(east, north), max(float(relief.height.max()) for relief in reliefs) - eye[2]
    doubtful = np.flatnonzero(up < min(top, 0.0))
    if not len(doubtful):
        return hidden
    east, north, up, radius = (one[doubtful] for one in (east, north, up, radius))
    step = max(reliefs[0].grid.cell, float(radius.max()) / _MOST_STEPS)
    ray, ring = np.rint(np.arctan2(north, east) / _RAY_RAD).astype(np.int32), (radius / step).astype(np.int32)
    fan, ray = np.divmod(ray, _RAYS_AT_ONCE)
    for number in np.flatnonzero(np.bincount(fan - fan.min())) + fan.min():
        some = np.flatnonzero(fan == number)
        # Nearer to the eye, nothing is high enough.
        first = int(np.min(ring[some] * (min(top, 0.0) / up[some])))
        radii = (step * (np.arange(first, ring[some].max() + 1) + 0.5)).astype(np.float32)[:, None]
        angles = _RAY_RAD * (number * _RAYS_AT_ONCE + np.arange(_RAYS_AT_ONCE))
        x, y = (radii * part(angles).astype(np.float32) for part in (np.cos, np.sin))
        heights = np.full(x.shape, -np.inf, np.float32)
        for relief in reversed(reliefs):
            row, column = (float(at) - 0.5 for at in relief.grid.locate(eye))
            u, v = column + x / float(relief.grid.cell), row - y / float(relief.grid.cell)
            cv2.remap(relief.height, u, v, cv2.INTER_NEAREST, heights, cv2.BORDER_TRANSPARENT)
        horizon = np.maximum.accumulate((heights - float(eye[2])) / radii)
        hidden[doubtful[some]] = horizon[ring[some] - first, ray[some]] * radii[ring[some] - first, 0] > up[some]
    return hidden
