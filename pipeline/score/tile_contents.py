"""Compares the files of a reference by what they hold."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

import numpy as np
from pyproj import CRS
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.inputs.readers.lidar.decoding import run_decoder, sample_returns
from epitransfer.pipeline.inputs.readers.lidar.height_rasters import sample_raster
from epitransfer.pipeline.inputs.readers.lidar.tiles import LidarTile
from epitransfer.pipeline.inputs.readers.text.positions_crs import coordinate_units_m
from epitransfer.pipeline.refine.control.reference_surface import FEWEST_POINTS

# A DSM lies this far above its DTM at this share of the places,
_OBJECT_M, _LEAST_OBJECTS = 1.0, 0.002
# and as far below it at less than this share of those.
_MOST_LOWER = 0.1
# Heights above ground are within this of zero on this share of a site, and in this share of its blocks.
_ZERO_M, _LEAST_ZEROS, _LEAST_BLOCKS = 0.1, 0.1, 0.9
_BLOCKS_ACROSS = 4
# Two models of the same ground are nearer to each other at their lowest places, unless their datums differ.
_OTHER_GROUND_M, _LARGEST_GEOID_M = 5.0, 110.0
_WILD_SHARE = 0.02
_METRES_PER_DEGREE = 1e5
_SAMPLED_RETURNS = 50_000
# The strips of one survey agree to within a decimetre. Returns so near each other show that.
_LARGEST_STEP_M, _SAME_PLACE_M = 0.1, 0.5
# Of the returns of a file. Beside a seam, fewer lie on the ground of its neighbours.
_LEAST_SHARED = 0.3


def sample_heights(tile: LidarTile, in_crs: Floats, *, keeps_fill: bool = False) -> Floats:
    """(n,) in metres, at places (n, 3); NaN where a raster has none."""
    unit_m = coordinate_units_m(CRS(tile.crs_wkt))[1]
    return unit_m * sample_raster(tile.path, in_crs[:, :2], unit_m, keeps_fill=keeps_fill)


def stands_on(top_m: Floats, bare_m: Floats) -> bool:
    """Whether the first heights (n,) are the second ones with houses or trees on them."""
    above_m = top_m - bare_m
    above_m = above_m[np.isfinite(above_m)]
    if len(above_m) < FEWEST_POINTS:
        return False
    higher = np.mean(above_m > _OBJECT_M)
    lower = np.mean(above_m < -_OBJECT_M)
    return bool(higher > _LEAST_OBJECTS and lower < _MOST_LOWER * higher and above_m.min() < _OBJECT_M)


def measure_cell_m(tile: LidarTile) -> float:
    """The width of a raster's cells. To two digits, so that the tiles of one model are equal."""
    crs = CRS(tile.crs_wkt)
    unit_m = _METRES_PER_DEGREE if crs.is_geographic else coordinate_units_m(crs)[0]
    area = np.prod(np.subtract(tile.maximum[:2], tile.minimum[:2]))
    return float(f"{unit_m * np.sqrt(area / tile.point_count):.2g}")


def sample_places(tile: LidarTile, in_crs: Floats) -> Floats:
    """(m, 3) x, y, and the height in metres: of a raster at places (n, 3), and of a cloud that comes near zero."""
    if tile.is_raster:
        return np.column_stack([in_crs[:, :2], sample_heights(tile, in_crs, keeps_fill=True)])
    unit_m = coordinate_units_m(CRS(tile.crs_wkt))[1]
    if tile.minimum[2] * unit_m > _ZERO_M or tile.maximum[2] * unit_m < _OBJECT_M:
        return np.zeros((0, 3))
    returns = run_decoder(partial(sample_returns, count=_SAMPLED_RETURNS), tile, tile.path)
    return returns * (1.0, 1.0, unit_m)


def is_above_ground(places: Floats) -> bool:
    """Whether things stand on a ground that is zero everywhere. The sea is zero too, but the land beside it is not."""
    xy, heights_m = np.hsplit(places[np.isfinite(places[:, 2])], [2])
    heights_m = heights_m.ravel()
    if not np.any(heights_m > _OBJECT_M) or np.mean(np.abs(heights_m) < _ZERO_M) < _LEAST_ZEROS:
        return False
    blocks = (_BLOCKS_ACROSS * (xy - xy.min(axis=0)) / (np.ptp(xy, axis=0) * 1.001 + 1e-12)).astype(np.int64)
    lowest_m = [_find_lowest(heights_m[rows]) for rows in rows_by_group(blocks @ (_BLOCKS_ACROSS, 1)).values()]
    return bool(np.mean(np.abs(lowest_m) < 2.0 * _ZERO_M) >= _LEAST_BLOCKS)


def lies_far_below(own: Floats, other: Floats) -> bool:
    """Whether a raster begins at zero, where another one of the same places (n, 3) has land far above it."""
    heights_m, of_other_m = np.array([own[:, 2], other[:, 2]])[:, np.isfinite(own[:, 2] + other[:, 2])]
    if len(heights_m) < FEWEST_POINTS:
        return False
    lowest_m = _find_lowest(heights_m)
    begins_at_zero = abs(lowest_m) < _OBJECT_M and _find_lowest(of_other_m) > _OTHER_GROUND_M
    # A wide cell in a wood has no ground.
    is_lower_than_any_datum = lowest_m > -_OBJECT_M and _find_lowest(of_other_m - heights_m) > _LARGEST_GEOID_M
    return bool(begins_at_zero or is_lower_than_any_datum)


def _find_lowest(heights_m: Floats) -> float:
    """The lowest of some heights (n,), apart from a few wild ones."""
    return float(np.quantile(heights_m, _WILD_SHARE, method="higher"))


def measure_step_m(areas: Iterable[tuple[Floats, Floats]]) -> float | None:
    """How far the second returns (n, 4) of some areas lie above the first ones; None unless that is a clear step.

    Some portals give each class its own file, so only returns of one class are compared.
    """
    differences_m = []
    for first, second in areas:
        away_m, nearest = cKDTree(first[:, :2]).query(second[:, :2])
        is_pair = (away_m < _SAME_PLACE_M) & (second[:, 3] == first[nearest, 3])
        differences_m.append(np.where(is_pair, second[:, 2] - first[nearest, 2], np.nan))
    of_all_m = np.concatenate(differences_m)
    above_m = of_all_m[np.isfinite(of_all_m)]
    if len(above_m) < max(FEWEST_POINTS, _LEAST_SHARED * len(of_all_m)):
        return None
    step_m = float(np.median(above_m))
    is_alike = np.mean(np.abs(above_m - step_m) < _LARGEST_STEP_M) > _LEAST_SHARED
    return step_m if abs(step_m) > _LARGEST_STEP_M and is_alike else None
