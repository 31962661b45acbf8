"""Estimates the heights of crowns that the dense search could not match.

1. Each photo gives the silhouettes of its crowns (`silhouettes.py`).
2. They carve a visual hull, in which a plane sweep compares light and shade (`visual_hull.py`).
3. A crown is as high as the sweep says, or else as its rounded hull.
4. These heights are carried into the rest of a wood.
5. What bare ground could explain is removed (`crown_checks.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import cv2
import numpy as np
from scipy import ndimage

from pipeline.engine.progress import pluralize, say
from pipeline.engine.work import Work
from pipeline.geometry.arrays import AnyArray, Bools, Singles
from pipeline.rasters.crown_checks import CHECK_MARGIN_CELLS, CrownTile, check_crowns
from pipeline.rasters.crown_options import CROWN_OPTIONS, CrownOptions
from pipeline.rasters.grid import Grid, Relief
from pipeline.rasters.gridding import disc, fill_gaps, find_outline, gap_distance, resample
from pipeline.rasters.silhouettes import Silhouette, store_silhouette
from pipeline.rasters.unseen import DepthMap
from pipeline.rasters.visual_hull import LEVELS, MARGIN_CELLS, HullColumns, carve_tile

# The edge of a voxel, as a share of the median depth. All other lengths are in voxels.
_VOXEL_SHARE = 0.01
_TILE_CELLS = 256
# The base lies below all that is narrower than this radius.
_BASE_CELLS = 12
# Gaps in a crown have up to this radius.
_GAP_CELLS = 6
# A hull is closed where rays pass just above this share of it.
_CLOSED_SHARE = 0.8
# Up to this distance from a height of the sweep, the hull is only a limit.
_MATCH_REACH = 20.0
# What is lower is no crown.
_LOWEST_TOP = 4.0
# Heights are carried so many times as far as the place that has them is wide.
_CARRIED_WIDTHS = 1.5
# Sigma of a height from the sweep or from the hull, and its growth with each voxel that it is carried.
_SIGMA, _CARRIED_SIGMA = 3.5, 0.25


def estimate_crowns(
    ground: Relief,
    maps: Sequence[DepthMap],
    unit_m: float,
    work: Work,
    options: CrownOptions = CROWN_OPTIONS,
) -> Singles:
    """Heights and sigmas (2, rows, columns) of the crowns on the grid of the ground; NaN where none stands.

    Both have the unit of x and y, which is `unit_m` long.
    """
    with TemporaryDirectory(dir=work.scratch, ignore_cleanup_errors=True) as folder:
        jobs = [(one, Path(folder, f"{number}.npy")) for number, one in enumerate(maps)]
        found = list(work.map_each(partial(store_silhouette, options), jobs, "silhouettes"))
        if lacking := found.count(None):
            say(f"warning: {pluralize(lacking, 'photo')} cannot be read, so the surface may lack crowns")
        silhouettes = [one for one in found if one]
        distances_m = [one.distance_m for one in silhouettes if one.distance_m > 0.0]
        if not distances_m:
            return np.full((2, *ground.grid.shape), np.nan, np.float32)
        distance_m = float(np.median(distances_m))
        voxel = max(_VOXEL_SHARE * distance_m / unit_m, ground.grid.cell)
        grid = Grid.covering(ground.grid.box, voxel)
        floor = resample(cv2.medianBlur(ground.height, 3), ground.grid, grid)
        opened = cv2.morphologyEx(floor, cv2.MORPH_OPEN, disc(_BASE_CELLS))
        base = np.asarray(cv2.GaussianBlur(opened, (0, 0), _BASE_CELLS / 3), np.float32)
        carve = partial(carve_tile, options, unit_m, distance_m)
        hull = _carve_site(Relief(grid, base), silhouettes, carve, work)
        levels, sigmas, is_matched = _shape_site(hull, (floor - base) / voxel, options)
        site = CrownTile(grid, floor, base, base + voxel * levels, is_matched > 0.0, silhouettes)
        is_kept = _check_site(site, partial(check_crowns, options, unit_m), work)
    return _enlarge(np.where(is_kept, (site.crown, voxel * sigmas), np.nan), grid, ground.grid)


def _check_site(site: CrownTile, check: Callable[[CrownTile], Bools], work: Work) -> Bools:
    grid, jobs = site.grid, []
    tiles = [tile for tile in grid.tiles(_TILE_CELLS) if np.isfinite(site.crown[grid.slices(tile)]).any()]
    for tile in tiles:
        window = grid.overlap(tile.padded(CHECK_MARGIN_CELLS))
        at = grid.slices(window)
        silhouettes = _select_photos(site.silhouettes, window, site.base[at])
        jobs.append(CrownTile(window, site.floor[at], site.base[at], site.crown[at], site.is_matched[at], silhouettes))
    is_kept = np.zeros(grid.shape, np.bool_)
    for tile, job, found in zip(tiles, jobs, work.map_each(check, jobs, "crowns"), strict=True):
        is_kept[grid.slices(tile)] = found[job.grid.slices(tile)]
    # A dent in a crown is hidden too.
    is_kept = _keep_patches(find_outline(is_kept, 2) & np.isfinite(site.crown))
    return _keep_touching(is_kept, is_kept & (site.crown > site.base + _LOWEST_TOP * grid.cell))


def _select_photos(silhouettes: Sequence[Silhouette], window: Grid, base: Singles) -> list[Silhouette]:
    """Those that may show the space above a window."""
    places = np.dstack([*np.meshgrid(*window.centres()), base])[::8, ::8].reshape(-1, 3)
    places = np.concatenate([places, places + np.array([0.0, 0.0, 0.5 * LEVELS * window.cell])])
    return [one for one in silhouettes if one.may_show(places)]


def _carve_site(
    base: Relief, silhouettes: Sequence[Silhouette], carve: Callable[[Any], Singles], work: Work
) -> Singles:
    grid, jobs = base.grid, []
    tiles = grid.tiles(_TILE_CELLS)
    for tile in tiles:
        window = grid.overlap(tile.padded(MARGIN_CELLS))
        height = base.height[grid.slices(window)]
        jobs.append((window, height, _select_photos(silhouettes, window, height)))
    layers = HullColumns.create_layers(grid.shape)
    carved = work.map_each(carve, jobs, "crowns")
    for tile, (window, _, _), found in zip(tiles, jobs, carved, strict=True):
        layers[:, *grid.slices(tile)] = found[:, *window.slices(tile)]
    return layers


def _shape_site(layers: Singles, floor: AnyArray, options: CrownOptions) -> AnyArray:
    """(3, rows, columns) the levels of the crowns or NaN, their sigmas, and 1 where the sweep gave them.

    `floor` is the level of the points.
    """
    hull = HullColumns(*layers)
    shapes = np.full((3, *floor.shape), np.nan, np.float32)
    stands, _ = ndimage.label(_keep_patches(np.isfinite(hull.top) | np.isfinite(hull.ceiling)))
    for number, box in enumerate(ndimage.find_objects(stands), 1):
        at = tuple(slice(max(part.start - 2, 0), part.stop + 2) for part in box)
        is_own = stands[at] == number
        own = HullColumns(*np.where(is_own, layers[:, *at], np.nan))
        if np.isfinite(own.top).any():
            np.copyto(shapes[:, *at], _shape_stand(own, floor[at], options), where=is_own)
    return shapes


def _shape_stand(hull: HullColumns, floor: AnyArray, options: CrownOptions) -> AnyArray:
    """As `_shape_site`, for one tree or one wood."""
    rounded = _round_hull(hull.bottom, hull.top, options.ball_radii)
    is_hull = np.isfinite(rounded)
    is_closed = _share_around(hull.is_closed > 0.0, np.isfinite(hull.top), 3.0) > _CLOSED_SHARE
    overhangs = _share_around(hull.bottom > floor + 1.0, hull.top > floor + 2.0, 10.0) > options.overhang_share
    is_matched = _keep_patches(np.isfinite(hull.top) & (hull.correlation > options.least_correlation))
    is_matched &= np.nanmax(hull.correlation) > options.sure_correlation
    if is_matched.any():
        # At the rim of the flight, the photos overlap only below the crowns.
        is_matched &= is_closed | (hull.top > np.median(hull.matched[is_matched]))
    # A hull fits a lone tree. Above a wood it is far too high, and the sweep has enough to compare.
    is_trusted = is_hull & is_closed & overhangs & (gap_distance(~is_matched) > _MATCH_REACH)
    limit = np.where(np.isfinite(hull.top), np.where(is_closed, np.fmin(rounded, hull.top), np.inf), hull.ceiling)
    anchors = np.where(is_matched, hull.matched, np.where(is_trusted, rounded, np.nan))
    # The points of a tree often cover only its top.
    beside = cv2.dilate(floor, disc(options.flank_reach))
    is_flank = np.isfinite(limit) & np.isnan(anchors) & (beside > _LOWEST_TOP) & (options.flank_reach > 0)
    anchors = np.where(is_flank, np.fmin(beside, limit), anchors)
    is_anchor = np.isfinite(anchors)
    distance = gap_distance(~is_anchor)
    is_near = distance < _CARRIED_WIDTHS * np.sqrt(is_anchor.sum())
    is_wood = _keep_touching((is_hull | is_matched | np.isfinite(hull.ceiling)) & is_near, is_anchor)
    if not is_wood.any():
        return np.array([anchors] * 3)
    # The ground shows between boughs.
    carried = np.fmin(cv2.morphologyEx(fill_gaps(anchors)[0], cv2.MORPH_CLOSE, disc(_GAP_CELLS)), limit)
    smooth = _smooth_within(carried, is_wood)
    levels = np.where(is_trusted, rounded, smooth)
    roughness = np.sqrt(_smooth_within((carried - smooth) ** 2, is_wood))
    sigmas = np.sqrt(_SIGMA**2 + roughness**2 + (_CARRIED_SIGMA * distance) ** 2)
    return np.where(_keep_patches(is_wood), (levels, sigmas, is_matched), np.nan)


def _round_hull(bottom: AnyArray, top: AnyArray, radii: Sequence[int]) -> AnyArray:
    """The top of what a ball can reach within the hull, or NaN: a morphological opening.

    A smaller ball serves only the crowns that lie apart from those of the larger ones.
    """
    rounded = np.full(top.shape, np.nan, np.float32)
    bottom = np.where(np.isnan(top), np.inf, bottom - 0.5)
    top = np.where(np.isnan(top), -np.inf, top + 0.5)
    is_free = np.ones(top.shape, np.bool_)
    for radius in radii:
        squares = (radius + 0.5) ** 2 - np.sum(np.mgrid[-radius : radius + 1, -radius : radius + 1] ** 2, axis=0)
        ball = {"footprint": squares > 0.0, "structure": np.sqrt(np.maximum(squares, 0.0)), "mode": "nearest"}
        highest, lowest = ndimage.grey_erosion(top, **ball), ndimage.grey_dilation(bottom, **ball)
        fits = is_free & (highest >= lowest) & np.isfinite(highest)
        reached = ndimage.grey_dilation(np.where(fits, highest, -np.inf), **ball)
        rounded = np.fmax(rounded, np.where(np.isfinite(reached), reached, np.nan))
        is_free = gap_distance(np.isnan(rounded)) > radius
    return rounded


def _share_around(some: Bools, whole: Bools, sigma: float) -> AnyArray:
    part, total = (cv2.GaussianBlur(mask.astype(np.float32), (0, 0), sigma) for mask in (some, whole))
    return np.asarray(part / (total + 1e-6))


def _keep_patches(mask: Bools) -> Bools:
    """Without single cells and lines."""
    return np.asarray(cv2.morphologyEx(mask.view(np.uint8), cv2.MORPH_OPEN, disc(1)) > 0)


def _keep_touching(mask: Bools, seeds: Bools) -> Bools:
    parts = cv2.connectedComponents(mask.view(np.uint8), connectivity=4)[1]
    return mask & np.isin(parts, np.unique(parts[seeds]))


def _smooth_within(values: AnyArray, mask: Bools) -> AnyArray:
    """Smooths the values of a mask, and continues them beyond it."""
    nearest = ndimage.distance_transform_edt(~mask, return_distances=False, return_indices=True)
    return cv2.GaussianBlur(cv2.medianBlur(values[*nearest].astype(np.float32), 5), (0, 0), 1.5)


def _enlarge(layers: AnyArray, source: Grid, target: Grid) -> Singles:
    """Interpolates layers with NaN, and gives them a round outline."""
    is_known = np.isfinite(layers[0]).astype(np.float32)
    weight, *sums = (
        resample(cv2.GaussianBlur(one, (3, 3), 0.6), source, target) for one in (is_known, *np.nan_to_num(layers))
    )
    return np.asarray(sums / np.where(weight > 0.5, weight, np.nan), np.float32)
