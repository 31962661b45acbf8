"""Keeps only the parts of estimated crowns that bare ground cannot explain.

Ground that is hidden from all photos but one also has texture and no match. And behind a tree at the rim of a flight,
the hull goes on as the tree's shadow. So a place stays if two photos see it as leaves, with nothing before it, and if
one of them could have matched the ground behind it. Where the patterns of the leaves agree, the first is enough.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from pipeline.geometry.arrays import Bools, Floats, Ints, Singles
from pipeline.rasters.crown_options import CrownOptions
from pipeline.rasters.grid import Grid, Relief
from pipeline.rasters.sight import Obstacles
from pipeline.rasters.silhouettes import LEAVES, Silhouette

CHECK_MARGIN_CELLS = 48
"""How far beyond a tile the crowns must be known."""
# A ray starts this many voxels below a place, and counts from this distance on. So one that only grazes it is blocked.
_BELOW, _FREE_AFTER = 2.0, 5.0
# A measured depth shows a place if it differs by fewer voxels.
_SAME_VOXELS = 3.5


@dataclass(frozen=True, slots=True)
class CrownTile:
    """A window of the voxel grid. Heights (rows, columns) have the unit of x and y."""

    grid: Grid
    floor: Singles  # the surface of the points
    base: Singles  # the ground below
    crown: Singles  # NaN where none stands
    is_matched: Bools  # the patterns of the photos agree better there than at other heights
    silhouettes: Sequence[Silhouette]


def check_crowns(options: CrownOptions, unit_m: float, tile: CrownTile) -> Bools:
    """(rows, columns) the cells whose crown stays."""
    grid, is_crown = tile.grid, np.isfinite(tile.crown)
    kept = np.zeros(grid.shape, np.bool_)
    if not (is_crown.any() and tile.silhouettes):
        return kept
    tops = np.dstack([*np.meshgrid(*grid.centres()), tile.crown])[is_crown]
    obstacles = Obstacles([Relief(grid, np.fmax(tile.floor, tile.crown))])
    is_seen = np.array([_sees_leaves(photo, tops, obstacles, grid.cell, unit_m) for photo in tile.silhouettes])
    has_failed = tile.is_matched[is_crown] | (not options.hidden_ground)
    photos, rows = np.nonzero(is_seen & ~has_failed)
    eyes = np.array([photo.centre for photo in tile.silhouettes])[photos]
    has_failed[rows[_count_photos_behind(tile, eyes, tops[rows], tile.base[is_crown][rows]) >= 2]] = True
    kept[is_crown] = has_failed & (is_seen.sum(axis=0) >= options.least_photos)
    return kept


def _sees_leaves(photo: Silhouette, tops: Floats, obstacles: Obstacles, voxel: float, unit_m: float) -> Bools:
    """(n,) whether a photo shows some places (n, 3) as leaves, or has measured them."""
    kinds, depths_m = photo.look_up(tops)
    is_leaf = (kinds == LEAVES) | (np.abs(kinds - depths_m) < _SAME_VOXELS * voxel * unit_m)
    rays = photo.centre - tops[is_leaf]
    starts = tops[is_leaf] + _FREE_AFTER * voxel * rays / np.linalg.norm(rays, axis=1, keepdims=True)
    is_leaf[is_leaf] = ~obstacles.hide(starts, photo.centre, -_BELOW * voxel)
    return is_leaf


def _count_photos_behind(tile: CrownTile, eyes: Floats, tops: Floats, bases: Singles) -> Ints:
    """(n,) how many photos would see the ground that some rays reach, if no crown stood in the way."""
    rays = tops - eyes
    ends = tops + rays * (np.maximum(tops[:, 2] - bases, 0.0) / np.maximum(-rays[:, 2], tile.grid.cell))[:, None]
    ends[:, :2] = np.round(ends[:, :2] / tile.grid.cell) * tile.grid.cell
    _, first, of_ray = np.unique(ends[:, :2] @ (1.0, 1.0j), return_index=True, return_inverse=True)
    places, counts = ends[first], np.zeros(len(first), np.int64)
    obstacles = Obstacles([Relief(tile.grid, tile.floor)])
    for photo in tile.silhouettes:
        is_inside = np.isfinite(photo.look_up(places)[1])
        counts[is_inside] += ~obstacles.hide(places[is_inside], photo.centre, _BELOW * tile.grid.cell)
    return counts[of_ray]
