"""Finds ground that stands above a step, and may be the top of a crop, a wood or a hall. No photo tells which."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy import ndimage
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Ints, Singles
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.points.colours import LEAF_GREENNESS


@dataclass(frozen=True, slots=True)
class _CropOptions:
    """What the edge of a field looks like."""

    # From a cereal to maize, m. A lower step joins two cells to one level.
    lowest_m: float = 0.5
    highest_m: float = 4.0
    # A level of any colour counts if steps of at least a storey make up this share of the outline of such a square.
    storey_m: float = 2.5
    walled_share: float = 0.5
    # The edge is steeper than this, also across the cells that have no ground.
    least_slope: float = 0.4
    # The edge is so long, m, and the levels on both sides are so large, m2. A bank falls into narrow levels.
    shortest_edge_m: float = 10.0
    least_area_m2: float = 100.0


_OPTIONS = _CropOptions()


def measure_crops_m(ground_m: AnyArray, greenness: AnyArray, cell_m: float) -> Singles:
    """(rows, columns) the height of what may stand on each cell, or 0. Both layers are NaN without ground."""
    is_ground = np.isfinite(ground_m)
    nearest = ndimage.distance_transform_edt(~is_ground, return_distances=False, return_indices=True)
    source = np.ravel_multi_index(tuple(nearest), ground_m.shape)
    heights_m = ground_m.ravel()
    upper, lower = _list_neighbours(source, heights_m)
    step_m = heights_m[upper] - heights_m[lower]
    joins = step_m < _OPTIONS.lowest_m
    links = coo_array((np.ones(joins.sum(), np.bool_), (upper[joins], lower[joins])), shape=(source.size,) * 2)
    level = connected_components(links, directed=False)[1].astype(np.int64)

    apart_cells = np.subtract(np.unravel_index(upper, source.shape), np.unravel_index(lower, source.shape))
    is_steep = step_m > _OPTIONS.least_slope * cell_m * np.hypot(*apart_cells)
    counts = np.bincount(level, is_ground.ravel())
    is_large = counts * cell_m**2 > _OPTIONS.least_area_m2
    is_green = np.bincount(level, np.nan_to_num(greenness).ravel()) > LEAF_GREENNESS * counts
    top, foot = level[upper], level[lower]
    edges = np.flatnonzero(is_steep & (top != foot) & is_large[top] & is_large[foot])

    crop_m = np.zeros(len(counts), np.float32)
    for number, rows in rows_by_group(top[edges]).items():
        height_m = np.median(step_m[edges[rows]])
        is_field = is_green[number] and height_m < _OPTIONS.highest_m and len(rows) * cell_m > _OPTIONS.shortest_edge_m
        is_walled = height_m > _OPTIONS.storey_m and len(rows) > _OPTIONS.walled_share * 4.0 * np.sqrt(counts[number])
        crop_m[number] = height_m * (is_field or is_walled)
    return crop_m[level[source]]


def _list_neighbours(source: Ints, heights_m: AnyArray) -> tuple[Ints, Ints]:
    """The upper and the lower one of two cells of ground that have only gaps between them.

    `source` (rows, columns) is the number of the nearest such cell.
    """
    one = np.concatenate([source[:-1].ravel(), source[:, :-1].ravel()])
    other = np.concatenate([source[1:].ravel(), source[:, 1:].ravel()])
    one, other = one[one != other], other[one != other]
    falls = heights_m[one] > heights_m[other]
    return np.where(falls, one, other), np.where(falls, other, one)
