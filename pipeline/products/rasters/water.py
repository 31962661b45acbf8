"""Finds the level below which the points beside water are reflections.

Water has few points. What matching finds there are mirrored trees and banks, which lie far below it.
"""

from __future__ import annotations

import numpy as np
from scipy.ndimage import maximum_filter, minimum_filter, uniform_filter

from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.products.rasters.gridding import gap_distance

# Water is a gap of at least this radius, in metres and in cells. A trench with a shadow in it is narrower.
_WATER_M, _WATER_CELLS = 4.0, 2.0
# Reflections lie within `_REFLECTION_M` of the open water, and the shore is looked for within `_SHORE_M` of them.
_REFLECTION_M, _SHORE_M = 20.0, 40.0
# A shore has points in all of 3 by 3 cells, and at most this slope.
_SHORE_SLOPE = 0.25
# Waves and noise reach 1 m below the shore.
_BELOW_M = 1.0
# If a larger share of the land lies below it, the "shore" is a roof or a terrace.
_MOST_BELOW = 0.3


def find_water_floor(height_m: AnyArray, cell_m: float, *, is_dense: bool) -> AnyArray:
    """The least true height (rows, columns) at wide gaps: that of the lowest shore. Elsewhere minus infinity."""
    if not is_dense:
        # Sparse points leave wide gaps on dry land too.
        return np.full(height_m.shape, -np.inf)
    gap, reach = np.isnan(height_m), 2 * round(_SHORE_M / cell_m) + 1
    is_water = gap_distance(gap) > max(_WATER_M / cell_m, _WATER_CELLS)
    highest = np.where(gap, -np.inf, height_m)
    is_shore = maximum_filter(highest, 3) < minimum_filter(highest, 3) + 2.0 * _SHORE_SLOPE * cell_m
    # A mirrored crown may be level too, but it is small.
    is_shore = minimum_filter(is_shore, 2)
    shore_m = minimum_filter(np.where(is_shore, height_m, np.inf), reach)
    # A slope that runs down to the edge of the map is no hollow.
    rim_m = minimum_filter(
        maximum_filter(highest, reach, mode="constant", cval=-np.inf), reach, mode="constant", cval=-np.inf
    )
    floor_m = np.where(np.isfinite(shore_m), np.minimum(shore_m, rim_m) - _BELOW_M, -np.inf)
    below, known = (uniform_filter(mask.astype(np.float32), reach) for mask in (height_m < floor_m, ~gap))
    near = gap_distance(~is_water) < _REFLECTION_M / cell_m
    return np.where(near & (below < _MOST_BELOW * known), floor_m, -np.inf)
