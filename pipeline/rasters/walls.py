"""Makes the walls of a surface straight and upright.

Matching lets the edge of a roof wander by a few points, and slopes it down to the ground. A median along the wall
removes both, and keeps corners. Trees and other round things have no such direction, and stay as they are.
"""

from __future__ import annotations

import cv2
import numpy as np
from scipy.ndimage import map_coordinates

from pipeline.geometry.arrays import AnyArray, Singles
from pipeline.rasters.gridding import STEP_CELLS, disc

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
_CELLS_AT_ONCE = 50_000


def straighten_walls(height: Singles, cell: float) -> Singles:
    """The heights (rows, columns), without gaps and in the unit of `cell`, with straight walls."""
    step = STEP_CELLS * cell
    plain = cv2.medianBlur(height, 3)
    is_wall = cv2.morphologyEx(plain, cv2.MORPH_GRADIENT, disc(1)) > step
    if not is_wall.any():
        return height
    normal, agreement = _wall_directions(plain, is_wall)
    near = (cv2.dilate(is_wall.view(np.uint8), disc(_ACROSS_CELLS - 2)) > 0) & (agreement > _LEAST_AGREEMENT)
    cells, straight = np.argwhere(near), height.copy()
    along = np.arange(-_ALONG_CELLS, _ALONG_CELLS + 1, 2)
    for first in range(0, len(cells), _CELLS_AT_ONCE):
        row, column = cells[first : first + _CELLS_AT_ONCE].T
        down, right = np.sin(normal[row, column])[:, None], np.cos(normal[row, column])[:, None]
        before, here, behind = (
            map_coordinates(
                plain,
                (row[:, None] + across * down + along * right, column[:, None] + across * right - along * down),
                order=1,
                mode="nearest",
            )
            for across in (-_ACROSS_CELLS, 0, _ACROSS_CELLS)
        )
        one, middle, other = (np.median(line, axis=1) for line in (before, here, behind))
        rise = other - one
        is_long = np.mean((behind - before) * np.sign(rise)[:, None] > 0.5 * np.abs(rise)[:, None], axis=1)
        side, now = np.where(np.abs(middle - one) < np.abs(middle - other), one, other), height[row, column]
        # A parapet above the roof, or a ditch below the ground, is no part of the wall.
        off = np.abs(now.clip(np.minimum(one, other), np.maximum(one, other)) - side)
        moves = (np.abs(rise) > 2.0 * step) & (is_long > _LEAST_SHARE) & (off > 0.5 * step)
        straight[row[moves], column[moves]] = side[moves]
    return straight


def _wall_directions(height: AnyArray, is_wall: AnyArray) -> tuple[AnyArray, AnyArray]:
    """For each cell, the angle of the normal of the nearest wall, and how well the walls around agree with it."""
    smooth = cv2.GaussianBlur(height - height.min(), (0, 0), 2.0)
    angle = np.arctan2(cv2.Scharr(smooth, -1, 0, 1), cv2.Scharr(smooth, -1, 1, 0))
    weight = is_wall.astype(np.float32)

    def mean(times: int, sigma: float) -> AnyArray:
        cos, sin = (cv2.GaussianBlur(weight * part(times * angle), (0, 0), sigma) for part in (np.cos, np.sin))
        return cos + 1j * sin

    # Four times the angle is the same for all walls of a house. The wall itself decides between its two axes.
    house = mean(4, _HOUSE_CELLS)
    axis = np.angle(house) / 4.0
    is_across = np.cos(np.angle(mean(2, _WALL_CELLS)) - 2.0 * axis) < 0.0
    return axis + 0.5 * np.pi * is_across, np.abs(house) / np.maximum(
        cv2.GaussianBlur(weight, (0, 0), _HOUSE_CELLS), 1e-6
    )
