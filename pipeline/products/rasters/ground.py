"""Finds the bare ground among the points of a tile.

A cloth pressed against the map from below touches the ground, and spans houses and trees (Zhang et al., Remote Sensing
8(6), 2016). It also spans steep banks and sags into wide roofs, so each smooth surface is judged as a whole.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from functools import partial

import cv2
import numpy as np
from scipy import ndimage
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components
from scipy.spatial import KDTree

from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.core.points.colours import COLOURS, measure_greenness
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import Layer, PointCells, disc, fill_gaps
from epitransfer.pipeline.products.rasters.water import find_water_floor

GROUND_M = 0.3
"""Anything lower than this counts as ground."""
FOLIAGE_SIGMAS = 4.0
"""A dense point with this multiple of the median local sigma comes from the coarse sweep of foliage."""

# A roof that is wider than this in both directions counts as a hill.
_WIDEST_ROOF_M = 80.0
_CLOTH_CELL_M, _SOFTEST_CELL_M = 1.0, 4.0
# The curvature of the free cloth, 1/m: it rises by 2.5 m into a long hall that is 50 m wide.
_CLOTH_CURVATURE, _CLOTH_ROUNDS = 0.008, 60
# Points that make a plane, or that must not all lie far above a point.
_NEIGHBOURS = 9
# Smooth ground: scatter about its plane per width of a cell and at most; the slope at which loose material stays.
_SMOOTH, _ROUGHEST_M, _STEEPEST = 0.15, 0.5, 1.0
# A smooth surface is ground if the cloth touches this share of it.
_TOUCHED_SHARE = 0.3
# A part of it above the cloth must be smooth in this share, and on this area.
_SMOOTH_SHARE, _LEAST_BANK_M2 = 0.6, 30.0
# So far from a wall, matching blends it with the ground.
_FOOT_M = 1.0
_LEAST_SPIKE_M = 0.03
# A car, as matching widens it. Dikes are longer.
_WIDEST_BUMP_M, _HIGHEST_BUMP_M, _LARGEST_BUMP_M2 = 4.0, 2.5, 40.0
# Land with `_OPEN_SHARE` of smooth points is open. There, nothing smaller than `_LARGEST_BURIED_M2` lies `_BURIED_M`
# below the `_LOWEST_SHARE` of the points.
_OPEN_SHARE, _LARGEST_BURIED_M2, _BURIED_M, _LOWEST_SHARE = 0.15, 100.0, 1.0, 0.05


@dataclass(frozen=True, slots=True)
class GroundTile:
    """The ground in the cells of a window."""

    window: Grid
    has_points: Bools  # (rows, columns)
    # (4, rows, columns) height in the middle of the cell, its local sigma and that of the map, m; NaN without ground.
    # The last is the greenness
    layers: Singles


def find_ground(points: PointDataset, window: Grid) -> GroundTile:
    """The ground in a window, from the points in and around it."""
    units = metres_per_unit(points.crs)
    cell_m = window.cell * units[0]
    grid = window.padded(int(np.ceil(0.6 * _WIDEST_ROOF_M / max(cell_m, 0.5))))
    lowest, highest = PointCells.of_layers(points, grid, {Layer.LOWEST: GROUND_M, Layer.HIGHEST: 0.0})
    known = lowest.height_m > find_water_floor(lowest.height_m, cell_m, is_dense=points.is_dense)
    if points.is_dense and known.any():
        known &= lowest.point_sigma_m <= FOLIAGE_SIGMAS * np.median(lowest.point_sigma_m[known])
    cells = np.flatnonzero(known)
    xyz = np.column_stack([lowest.east_m[known], lowest.north_m[known], lowest.height_m[known]])
    sigmas = np.column_stack([lowest.point_sigma_m[known], lowest.sigma_common_m[known]])
    top_m = np.nan_to_num(highest.height_m, nan=-np.inf)
    layers = np.full((3, *grid.shape), np.nan, np.float32)
    rows, planes = _select_ground(xyz, cell_m)
    if planes:
        row, column = np.divmod(cells[rows], grid.columns)
        to_middle = np.column_stack([column + 0.5, -row - 0.5]) * cell_m - xyz[rows, :2]
        height = xyz[rows, 2] + np.sum(planes.slope.clip(-_STEEPEST, _STEEPEST) * to_middle, axis=1)
        layers[:, row, column] = height, np.maximum(sigmas[rows, 0], planes.scatter), sigmas[rows, 1]
        layers[:, ~_without_feet(layers[0], top_m, cell_m)] = np.nan
    # A site that is smaller than a car has none.
    if planes and np.ptp(xyz[:, :2], axis=0).max() > _WIDEST_BUMP_M:
        # A car leaves its whole shape among the ground cells, or only its rim.
        bare_m = fill_gaps(layers[0])[0]
        low_m = np.where(lowest.height_m < bare_m + _HIGHEST_BUMP_M, np.fmax(lowest.height_m, bare_m), bare_m)
        layers[:, _find_bumps(bare_m, cell_m) | _find_bumps(low_m, cell_m)] = np.nan
    inner = grid.slices(window)
    return GroundTile(window, lowest.count[inner] > 0, np.array([*layers[:, *inner], _average_green(points, window)]))


def _average_green(points: PointDataset, window: Grid) -> Singles:
    """(rows, columns) the mean greenness of the points in each cell; 0 without any."""
    count, total = np.zeros((2, window.rows * window.columns))
    for table in points.within(window.box, COLOURS):
        cells, inside = window.cell_numbers(coordinates(table))
        count += np.bincount(cells, minlength=len(count))
        total += np.bincount(cells, measure_greenness(table)[inside], len(count))
    return (total / np.maximum(count, 1.0)).astype(np.float32).reshape(window.shape)


def _select_ground(xyz: Floats, cell_m: float) -> tuple[Ints, _Planes | None]:
    """The rows of the points (n, 3), m, that lie on the ground; and their planes, if they are enough."""
    rows, planes = np.arange(len(xyz)), _Planes.fit(xyz, xyz) if len(xyz) >= _NEIGHBOURS else None
    for passes in (
        _has_support,
        partial(_is_not_buried, cell_m),
        _is_no_spike,
        partial(_is_on_ground, cell_m),
        _is_no_spike,
    ):
        if planes:
            rows = rows[stays := passes(xyz.take(rows, axis=0), planes)]
            planes = planes.keep(stays, xyz.take(rows, axis=0)) if len(rows) >= _NEIGHBOURS else None
    return rows, planes


@dataclass(frozen=True, slots=True)
class _Planes:
    """The plane through each point's neighbours."""

    neighbours: Ints  # (n, k) rows, the point itself first
    distance: Floats  # (n, k) on the map, m
    slope: Floats  # (n, 2)
    scatter: Floats  # (n,) of the neighbours about the plane, m
    above: Floats  # (n,) height of the point above it, m

    @classmethod
    def fit(cls, xyz: Floats, some: Floats) -> _Planes:
        """Those of some of the points."""
        tree = KDTree(xyz[:, :2], balanced_tree=False, compact_nodes=False)
        distance, neighbours = tree.query(some[:, :2], _NEIGHBOURS)
        planes = fit_heights(xyz.T.astype(np.float32).take(np.transpose(neighbours), 1).T, damping=1e-3)
        return cls(np.asarray(neighbours), np.asarray(distance), planes.slope, planes.scatter, planes.above[0])

    def keep(self, stays: Bools, xyz: Floats) -> _Planes:
        """The planes among the points (n, 3) that stay. Only those that lose a neighbour change."""
        neighbours, *others = (getattr(self, one.name).compress(stays, axis=0) for one in fields(self))
        kept = _Planes(np.where(stays, np.cumsum(stays) - 1, -1).take(neighbours), *others)
        if len(changed := np.unique(np.flatnonzero(kept.neighbours < 0) // _NEIGHBOURS)):
            new = _Planes.fit(xyz, xyz[changed])
            for one in fields(self):
                getattr(kept, one.name)[changed] = getattr(new, one.name)
        return kept


def _has_support(xyz: Floats, planes: _Planes) -> Bools:
    """False for points far below all their neighbours but one: wrong matches, which would hold the cloth away."""
    rise = xyz[planes.neighbours, 2] - xyz[:, 2:]
    return np.sum(rise < GROUND_M + 0.3 * planes.distance, axis=1) >= 3


def _is_not_buried(cell_m: float, xyz: Floats, planes: _Planes) -> Bools:
    """False for small, loose patches far below all that is around: reflections, and rows of windows matched wrongly.

    Among trees, such patches are the ground.
    """
    rise = np.abs(xyz[planes.neighbours, 2] - xyz[:, 2:])
    patch = _connect(planes.neighbours, rise < GROUND_M + _STEEPEST * planes.distance.clip(max=2.0 * cell_m))
    blocks = Grid.covering((*xyz[:, :2].min(axis=0), *xyz[:, :2].max(axis=0)), max(20.0, 4.0 * cell_m)).padded(2)
    block = blocks.cell_numbers(xyz)[0]
    members = np.split(np.argsort(block), np.cumsum(np.bincount(block, minlength=blocks.rows * blocks.columns)))
    around = np.add.outer(np.arange(-2, 3) * blocks.columns, np.arange(-2, 3)).ravel()
    floor = np.full(len(members), -np.inf)
    for number in np.unique(block):
        near = np.concatenate([members[other] for other in number + around])
        if np.mean(planes.scatter[near] < _SMOOTH * cell_m) > _OPEN_SHARE:
            floor[number] = np.quantile(xyz[near, 2], _LOWEST_SHARE) - _BURIED_M
    reaches_up = np.bincount(patch, xyz[:, 2] > floor[block]) > 0
    return (reaches_up | (np.bincount(patch) * cell_m**2 > _LARGEST_BURIED_M2))[patch]


def _is_on_ground(cell_m: float, xyz: Floats, planes: _Planes) -> Bools:
    """Whether the cloth touches a point; on a smooth surface, whether it touches enough of this surface."""
    touched = _touches_cloth(xyz, max(cell_m, _CLOTH_CELL_M))
    # A plane can also join a roof to the ground across a gap.
    close = planes.distance[:, -1] < 2.0 * np.median(planes.distance[:, -1])
    limit_m = min(_SMOOTH * cell_m, _ROUGHEST_M)
    smooth = close & (planes.scatter < limit_m) & (np.hypot(*planes.slope.T) < _STEEPEST)
    surface = _connect(planes.neighbours, smooth[:, None])
    touches = np.bincount(surface, touched)
    # In hilly land, even the main ground is touched only in its valleys.
    ground = (touches >= np.minimum(_TOUCHED_SHARE * np.bincount(surface), touches.max()))[surface]
    # Matching rounds cars and shrubs off, which joins them to the ground. They are small, or rough.
    raised = ground & ~touched
    patch = _connect(planes.neighbours, raised[:, None] & raised[planes.neighbours])
    is_land = np.bincount(patch, smooth) >= np.maximum(_SMOOTH_SHARE * np.bincount(patch), _LEAST_BANK_M2 / cell_m**2)
    # A low roof may join the ground at one corner; a pile does all around.
    joins = close & (planes.scatter < 2.0 * limit_m) & (ground & touched)[planes.neighbours].any(axis=1)
    is_land &= np.bincount(patch, joins) >= np.minimum(np.sqrt(np.bincount(patch)), 0.5 * _WIDEST_ROOF_M / cell_m)
    return ground & (touched | is_land[patch])


def _connect(neighbours: Ints, linked: Bools) -> Ints:
    """The number of each point's group, given which of its neighbours (n, k) it is linked to."""
    count, each = neighbours.shape
    ends = np.where(linked, neighbours, np.arange(count)[:, None]).astype(np.int32).ravel()
    links = csr_array((np.ones(len(ends)), ends, np.arange(count + 1, dtype=np.int32) * each), shape=(count, count))
    return connected_components(links, directed=False)[1].astype(np.int64)


def _without_feet(height_m: Floats, top_m: Floats, cell_m: float) -> Bools:
    """The ground cells without the feet of walls and trees, which would lift the terrain under them.

    Where no open ground is near, as in a clearing, they are all there is.
    """
    ground, reach = np.isfinite(height_m), 2 * int(_FOOT_M / cell_m) + 1
    rise_m = _FOOT_M + 0.5 * _STEEPEST * reach * cell_m
    foot = ndimage.maximum_filter(top_m, reach) > height_m + rise_m
    return ground & ~(foot & ndimage.maximum_filter(ground & ~foot, 3 * reach))


def _find_bumps(height_m: AnyArray, cell_m: float) -> Bools:
    """The cells of cars and shrubs: narrow, and unlike the top of a pile, on a level base."""
    radius = round(0.5 * _WIDEST_BUMP_M / cell_m)
    if radius < 2 or np.isnan(height_m).all():
        return np.zeros(height_m.shape, bool)
    base = cv2.morphologyEx(height_m, cv2.MORPH_OPEN, disc(radius))
    rise, fall = height_m - base, base - cv2.erode(base, disc(2 * radius))
    tops = rise > np.maximum(GROUND_M, 1.5 * fall)
    bump, _ = ndimage.label(rise > 0.5 * GROUND_M)
    is_bump = (np.bincount(bump.ravel(), tops.ravel()) > 0) & (np.bincount(bump.ravel()) * cell_m**2 < _LARGEST_BUMP_M2)
    return ndimage.binary_dilation(is_bump[bump] & (bump > 0), iterations=2)


def _is_no_spike(_: Floats, planes: _Planes) -> Bools:
    """False for low plants and wrong matches. On a crest or in a ditch, the neighbours leave the plane too."""
    noise_m = max(_LEAST_SPIKE_M, 2.0 * float(np.median(planes.scatter)))
    return np.abs(planes.above) < np.maximum(noise_m, 1.6 * planes.scatter)


def _touches_cloth(xyz: Floats, cell_m: float) -> Bools:
    grid = Grid.covering((*xyz[:, :2].min(axis=0), *xyz[:, :2].max(axis=0)), cell_m).padded(1)
    cells, at = grid.cell_numbers(xyz)[0], np.array(grid.locate(xyz)) - 0.5

    def lowest(heights: Floats) -> Floats:
        layer = np.full(grid.shape, np.inf)
        np.minimum.at(layer.ravel(), cells, heights)
        return layer[*ndimage.distance_transform_edt(np.isinf(layer), return_distances=False, return_indices=True)]

    # A stiff cloth cannot climb a hill, so the wide forms of the land are taken out first.
    width = round(_WIDEST_ROOF_M / cell_m) | 1
    land = ndimage.grey_opening(np.pad(lowest(xyz[:, 2]), width, "edge"), (width, width))
    land = ndimage.uniform_filter(land, width // 4 | 1)[width:-width, width:-width]
    above = xyz[:, 2] - ndimage.map_coordinates(land, at, order=1)
    # The cloth sags with the square of the cells that it spans; this scale keeps it as soft on larger cells.
    scale = min(cell_m, _SOFTEST_CELL_M) ** 2
    floor = lowest(above)
    # Noise would hold the cloth below the ground.
    floor = np.minimum(ndimage.median_filter(floor, 3), floor + GROUND_M).clip(min=floor)
    return above - scale * ndimage.map_coordinates(_drop_cloth(floor / scale), at, order=1) < GROUND_M


def _drop_cloth(heights: AnyArray, curvature: float = _CLOTH_CURVATURE) -> AnyArray:
    """The heights (rows, columns) at which a membrane under even pressure comes to rest below a raster.

    It is solved from coarse to fine; `curvature` is per cell.
    """
    heights = heights.astype(np.float32)
    cloth = np.full_like(heights, heights.min())
    if max(heights.shape) > 4:
        coarse = _drop_cloth(cv2.erode(heights, np.ones((2, 2), np.uint8), anchor=(0, 0))[::2, ::2], 4.0 * curvature)
        cloth = cv2.resize(coarse, None, fx=2, fy=2)[: heights.shape[0], : heights.shape[1]]
    for _ in range(_CLOTH_ROUNDS):
        # The mean of 3 by 3 cells lies a third of the curvature below their middle.
        cloth = np.minimum(cv2.blur(cloth, (3, 3), borderType=cv2.BORDER_REPLICATE) + curvature / 3.0, heights)
    return cloth
