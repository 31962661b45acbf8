"""Decides what covers the ground in each cell.

Roofs are found by region growing from smooth faces. Plants need evidence: green, scatter, or rays that pass through.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np
from scipy import ndimage

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.points.class_codes import PointClass
from epitransfer.pipeline.products.classes.features import CellFeatures
from epitransfer.pipeline.products.classes.options import ClassOptions
from epitransfer.pipeline.products.rasters.gridding import disc
from epitransfer.pipeline.products.rasters.ground import FOLIAGE_SIGMAS, GROUND_M

# A plane needs points in so many cells, and in this share of its window.
_LEAST_PLANE_CELLS, _LEAST_PLANE_SHARE = 6, 0.4
# Fewer green cells are chance.
_GREEN_SHARE = 0.01
# A hole in a roof has roof along this share of its rim.
_ENCLOSED_SHARE = 0.9
# The points of foliage lie up to twice this many cells apart.
_FOLIAGE_CELLS = 2


@dataclass(frozen=True, slots=True)
class Cover:
    """What is above the ground in each cell (rows, columns). All vegetation counts as high."""

    of_cells: AnyArray  # The class that is seen from above
    of_points: AnyArray  # The class of its points, unless the cell is leafy and they are green
    is_leafy: Bools  # Green things stand here, among others: a hedge along a wall, or a shrub in its pot


@dataclass(frozen=True, slots=True)
class _Shapes:
    """What the planes around each cell (rows, columns) show. Among too few points, all is false or NaN."""

    scatter_m: Floats
    is_smooth: Bools
    is_plane: Bools  # Smooth within the wider radius too
    is_foliage: Bools  # Green points of the coarse sweep, which are too far apart to show scatter or contrast


def judge_cover(cells: CellFeatures, options: ClassOptions) -> Cover:
    """Finds the buildings first, then the trees, then the small plants."""
    is_raised = cells.is_known & (cells.height_m > GROUND_M)
    is_green = _average(cells.greenness, is_raised, 1) > options.least_greenness
    shapes = _measure_shapes(cells, options)
    is_roof = _complete_roofs(cells, _find_faces(cells, shapes, is_green, options), is_green, options)
    edge = _count_cells(cells, options.edge_m)
    is_by_wall = ndimage.distance_transform_edt(~is_roof) <= edge if is_roof.any() else is_roof
    is_leafy = _find_leaves(cells, shapes, is_green, is_roof, options)
    is_tree = _find_trees(cells, shapes, is_raised & ~is_by_wall, is_leafy, options)
    # Between walls, a cluttered terrace looks like a tree. There, only the colour counts.
    patch, _ = _label(is_raised & ~is_by_wall & (cells.height_m > options.lowest_roof_m), cells)
    is_tree &= (_share_of_rim(patch, is_by_wall) <= options.least_roof_around)[patch]
    # A crown may touch a wall, and its rim has points in the cells beside it.
    is_tree = _grow(is_tree, np.where(is_by_wall, is_raised & ~is_roof, ~is_raised), edge)
    # Cars and bins stand beside walls too.
    is_wall = is_by_wall & ~is_tree & (~is_raised | (cells.height_m > options.lowest_roof_m))
    classes = [PointClass.BUILDING, PointClass.HIGH_VEGETATION]
    of_cells = np.select([is_roof, is_tree | is_leafy], classes, PointClass.OTHER)
    of_points = np.select([is_roof | is_wall, is_tree], classes, PointClass.OTHER)
    return Cover(of_cells.astype(np.uint8), of_points.astype(np.uint8), is_leafy)


def _measure_shapes(cells: CellFeatures, options: ClassOptions) -> _Shapes:
    radius = _count_cells(cells, options.plane_radius_m)
    scatter_m = _fit_planes(cells, radius)
    wide_scatter_m = _fit_planes(cells, max(_count_cells(cells, options.green_plane_radius_m), radius))
    sigma_m = _average(cells.sigma_m, cells.is_known & (cells.height_m > GROUND_M), radius)
    # The depth maps differ more on leaves, which must not excuse their scatter.
    limit_m = np.hypot(options.roof_scatter_m, options.scatter_sigmas * np.minimum(sigma_m, cells.median_sigma_m))
    is_rough = _average(cells.sigma_m, cells.is_known, _FOLIAGE_CELLS) > FOLIAGE_SIGMAS * cells.median_sigma_m
    is_foliage = is_rough & (_average(cells.greenness, is_rough, _FOLIAGE_CELLS) > options.least_greenness)
    is_smooth, is_plane = ((one < limit_m) & ~is_foliage for one in (scatter_m, wide_scatter_m))
    return _Shapes(scatter_m, is_smooth, is_plane, is_foliage)


def _find_faces(cells: CellFeatures, shapes: _Shapes, is_green: Bools, options: ClassOptions) -> Bools:
    """The cells that are sure to be roofs."""
    is_high = cells.is_known & (
        np.minimum(cells.height_m, _average(cells.top_m, cells.is_known, 1)) > options.lowest_roof_m
    )
    face, area_m2 = _label(is_high & shapes.is_smooth, cells)
    is_face = (area_m2 > options.least_face_m2)[face]
    # Sparse points show no faces. Then the colour decides, unless the camera shows no green at all.
    shows_green = np.sum(cells.greenness > options.least_greenness) > _GREEN_SHARE * np.isfinite(cells.up_m).sum()
    if cells.cell_m > options.coarsest_face_cell_m and shows_green:
        is_face |= is_high & ~is_green & np.isfinite(cells.up_m)
    return is_face


def _complete_roofs(cells: CellFeatures, faces: Bools, is_green: Bools, options: ClassOptions) -> Bools:
    """Adds ridges, rims, chimneys and the parts without points; drops what is too small for a building."""
    is_high = cells.is_known & (cells.height_m > options.lowest_roof_m)
    may_be_roof = is_high & ~is_green & ~cells.is_crown
    if cells.cell_m > options.coarsest_face_cell_m:
        # Between sparse points, the height of a wide gap is a guess.
        may_be_roof &= ~cells.is_gap
    # The planes were fitted to the cells around the faces too.
    roofs = _grow(faces, is_high, _count_cells(cells, options.plane_radius_m))
    roofs = _grow(roofs, may_be_roof, _count_cells(cells, options.roof_reach_m))
    rest, _ = _label(may_be_roof & ~roofs, cells)
    roofs |= (_share_of_rim(rest, roofs) > options.least_roof_around)[rest]
    hole, area_m2 = _label(is_high & ~roofs, cells)
    roofs |= ((area_m2 < options.least_building_m2) & (_share_of_rim(hole, roofs) > _ENCLOSED_SHARE))[hole]
    wide = _open(roofs, _count_cells(cells, 0.5 * options.narrowest_building_m))
    block, area_m2 = _label(roofs, cells)
    return ((area_m2 > options.least_building_m2) & (_share(block, wide) > 0.0))[block]


def _find_leaves(cells: CellFeatures, shapes: _Shapes, is_green: Bools, is_roof: Bools, options: ClassOptions) -> Bools:
    """The green cells without turf on a terrace, paint, and the lawn that matching draws up a bench."""
    is_terrace = cv2.dilate(shapes.is_plane.view(np.uint8), disc(_count_cells(cells, options.terrace_rim_m))) > 0
    is_mottled = is_green & ~is_roof & ~is_terrace & (cells.contrast >= options.leaf_contrast)
    is_mottled |= shapes.is_foliage & ~is_roof & (cells.height_m > GROUND_M)
    return _open(is_mottled, _count_cells(cells, 0.5 * options.narrowest_plant_m))


def _find_trees(cells: CellFeatures, shapes: _Shapes, is_free: Bools, is_leafy: Bools, options: ClassOptions) -> Bools:
    """Among the raised cells off the walls: what is as large as a tree, and is green, rough or lets rays through."""
    radius = _count_cells(cells, 0.5 * options.narrowest_tree_m)
    is_high = is_free & (cells.height_m > options.lowest_tree_m)
    closed = cv2.morphologyEx(is_high.view(np.uint8), cv2.MORPH_CLOSE, disc(_count_cells(cells, options.twig_gap_m)))
    # Ridges, dormers and balconies are rough too, but smooth faces lie between them.
    is_twigs = (shapes.scatter_m > options.twig_scatter_m).astype(np.float32)
    twig_share = _average(is_twigs, is_high & np.isfinite(shapes.scatter_m), radius)
    has_evidence = is_leafy | cells.is_crown | (twig_share >= options.least_twig_share)
    cores = is_free & (_open((closed > 0) & has_evidence, radius) | cells.is_crown)
    return _grow(cores, is_free & (is_leafy | ~shapes.is_smooth), _count_cells(cells, options.edge_m))


def _fit_planes(cells: CellFeatures, radius: int) -> Floats:
    """The RMS distance of the points around each cell from their plane; NaN among too few points."""
    has_point = np.isfinite(cells.up_m)
    width = 2 * radius + 1
    count = _sum(has_point.astype(np.float64), radius)
    count[count < max(_LEAST_PLANE_CELLS, _LEAST_PLANE_SHARE * width**2)] = np.nan
    axes = [np.where(has_point, one, 0.0) for one in (cells.east_m, cells.north_m, cells.up_m)]
    means = [_sum(one, radius) / count for one in axes]
    xx, xy, yy, xz, yz, zz = (
        _sum(axes[i] * axes[j], radius) / count - means[i] * means[j]
        for i, j in ((0, 0), (0, 1), (1, 1), (0, 2), (1, 2), (2, 2))
    )
    determinant = np.maximum(xx * yy - xy**2, 1e-12)
    east = (xz * yy - yz * xy) / determinant
    north = (yz * xx - xz * xy) / determinant
    vertical = np.maximum(zz - east * xz - north * yz, 0.0) * count / (count - 3.0)
    slope = np.hypot(east, north)
    return np.sqrt(vertical / (1.0 + slope**2))


def _count_cells(cells: CellFeatures, length_m: float) -> int:
    return max(round(length_m / cells.cell_m), int(length_m > 0.0))


def _sum(values: AnyArray, radius: int) -> AnyArray:
    return cv2.boxFilter(values, -1, (2 * radius + 1,) * 2, normalize=False, borderType=cv2.BORDER_CONSTANT)


def _average(values: AnyArray, among: Bools, radius: int) -> AnyArray:
    """The mean of the known values of some cells around each cell, or NaN."""
    counts = among & np.isfinite(values)
    count = _sum(counts.astype(np.float32), radius)
    return _sum(np.where(counts, values, np.float32(0.0)), radius) / np.where(count > 0.5, count, np.nan)


def _label(mask: Bools, cells: CellFeatures) -> tuple[Ints, Floats]:
    """The number of each cell's patch, and the areas of the patches in m². Patch 0 is all the rest, and has none."""
    patch = cv2.connectedComponents(mask.view(np.uint8), connectivity=4)[1].astype(np.int64)
    return patch, np.bincount(patch.ravel(), mask.ravel()).astype(np.float64) * cells.cell_m**2


def _share(patch: Ints, mask: Bools) -> Floats:
    """The share of each patch that lies in a mask."""
    return np.bincount(patch.ravel(), mask.ravel()) / np.maximum(np.bincount(patch.ravel()), 1)


def _share_of_rim(patch: Ints, mask: Bools) -> Floats:
    """The share of the rim of each patch that touches a mask; 0 for patch 0."""
    is_rim, touches = (cv2.dilate(one.view(np.uint8), disc(1)) > 0 for one in (patch == 0, mask))
    is_rim &= patch > 0
    return _share(patch, is_rim & touches) / np.maximum(_share(patch, is_rim), 1e-9)


def _grow(seeds: Bools, within: Bools, steps: int) -> Bools:
    """The seeds, and what is reached from them in so many steps through a mask."""
    grown = seeds.view(np.uint8)
    for _ in range(steps):
        grown = grown | (cv2.dilate(grown, np.ones((3, 3), np.uint8)) & within.view(np.uint8))
    return grown > 0


def _open(mask: Bools, radius: int) -> Bools:
    """The parts of a mask into which a disc fits."""
    return np.asarray(cv2.morphologyEx(mask.view(np.uint8), cv2.MORPH_OPEN, disc(radius)) > 0)
