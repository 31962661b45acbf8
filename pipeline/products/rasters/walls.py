"""Makes the walls of a surface straight and upright.

Matching lets the edge of a roof wander by a few points, and slopes it down to the ground. A median along the wall
removes both, and keeps corners. Trees and other round things have no such direction, and stay as they are.
"""

from __future__ import annotations

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.products.rasters.gridding import STEP_CELLS, disc

# A wall is followed for `_ALONG_CELLS` to each side, and moves by less than `_ACROSS_CELLS`.
_ALONG_CELLS, _ACROSS_CELLS = 20, 4
# The directions of one wall, and of the house around it, are averaged with these sigmas.
_WALL_CELLS, _HOUSE_CELLS = 4.0, 16.0
WALL_MARGIN_CELLS = 4 * int(_HOUSE_CELLS)
"""How far beyond a tile the surface must be known."""
# 1 if all walls around are parallel or at right angles, 0 for a circle.
_LEAST_AGREEMENT = 0.25
# At least this share of the way, a wall lies between its two sides.
_LEAST_SHARE = 0.55
# cv2.remap takes less than 32,767 rows.
_CELLS_AT_ONCE = 4_000


def straighten_walls(height: Singles, cell: float) -> Singles:
    """The heights (rows, columns), without gaps and in the unit of `cell`, with straight walls."""
    step = STEP_CELLS * cell
    plain = cv2.medianBlur(height, 3)
    is_wall = cv2.morphologyEx(plain, cv2.MORPH_GRADIENT, disc(1)) > step
    if not is_wall.any():
        return height
    cells = np.flatnonzero(cv2.dilate(is_wall.view(np.uint8), disc(_ACROSS_CELLS - 2)).view(np.bool_))
    normals, agreement = _wall_directions(plain, is_wall, cells)
    cells, normals = cells[agreement > _LEAST_AGREEMENT], normals[agreement > _LEAST_AGREEMENT]
    along, straight = np.arange(-_ALONG_CELLS, _ALONG_CELLS + 1, 2, dtype=np.float32), height.copy()
    for first in range(0, len(cells), _CELLS_AT_ONCE):
        row, column = np.divmod(cells[first : first + _CELLS_AT_ONCE], height.shape[1])
        down, right = (part(normals[first : first + _CELLS_AT_ONCE, None]) for part in (np.sin, np.cos))
        u, v = column[:, None].astype(np.float32) - along * down, row[:, None].astype(np.float32) + along * right
        before, here, behind = (
            cv2.remap(plain, u + across * right, v + across * down, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
            for across in (-_ACROSS_CELLS, 0, _ACROSS_CELLS)
        )
        one, middle, other = (np.sort(line)[:, len(along) // 2] for line in (before, here, behind))
        rise = other - one
        is_long = np.mean((behind - before) * np.sign(rise)[:, None] > 0.5 * np.abs(rise)[:, None], axis=1)
        side, now = np.where(np.abs(middle - one) < np.abs(middle - other), one, other), height[row, column]
        # A parapet above the roof, or a ditch below the ground, is no part of the wall.
        off = np.abs(now.clip(np.minimum(one, other), np.maximum(one, other)) - side)
        moves = (np.abs(rise) > 2.0 * step) & (is_long > _LEAST_SHARE) & (off > 0.5 * step)
        straight[row[moves], column[moves]] = side[moves]
    return straight


def _wall_directions(height: AnyArray, is_wall: AnyArray, cells: AnyArray) -> tuple[AnyArray, AnyArray]:
    """For some cells (n,), the angle of the normal of the nearest wall, and how well the walls around agree with it."""
    smooth, walls = cv2.GaussianBlur(height - height.min(), (0, 0), 2.0), np.flatnonzero(is_wall)
    angle = np.arctan2(cv2.Scharr(smooth, -1, 0, 1).take(walls), cv2.Scharr(smooth, -1, 1, 0).take(walls))
    (rows, columns), wanted = (np.divmod(one, height.shape[1]) for one in (walls, cells))

    def mean(values: AnyArray, sigma: float, factor: int) -> AnyArray:
        """In cells that are `factor` times as wide, which is quicker."""
        shape = -(-height.shape[0] // factor), -(-height.shape[1] // factor)
        sums = np.bincount(rows // factor * shape[1] + columns // factor, values, shape[0] * shape[1])
        blurred = cv2.GaussianBlur(sums.reshape(shape).astype(np.float32), (0, 0), sigma / factor)
        return cv2.resize(blurred, None, fx=factor, fy=factor)[wanted]

    # Four times the angle is the same for all walls of a house. The wall itself decides between its two axes.
    cos, sin, weight = (
        mean(one, _HOUSE_CELLS, 4) for one in (np.cos(4 * angle), np.sin(4 * angle), np.ones_like(angle))
    )
    axis = np.arctan2(sin, cos) / 4.0
    along = sum(mean(part(2.0 * angle), _WALL_CELLS, 2) * part(2.0 * axis) for part in (np.cos, np.sin))
    return axis + np.float32(0.5 * np.pi) * (along < 0.0), np.hypot(cos, sin) / np.maximum(weight, 1e-6)
