"""Decides whether a reference is a surface or bare terrain, by what stands in it and in the map."""

from __future__ import annotations

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.facts import HeightModel
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.planes import fit_heights
from epitransfer.pipeline.refine.control.reference_surface import FEWEST_POINTS, N_NEAR, ReferenceSurface
from epitransfer.pipeline.refine.control.surface_shift import SAMPLE_POINTS
from epitransfer.pipeline.refine.control.survey_errors import is_coarse

# One point of each cell counts, since any crown is smooth from near. Its width, or as a share of the scene's distance.
_CELL_M, _CELL_SHARE = 1.5, 0.03
# A patch has a house or a tree in it if a quarter of its points lie this far from its plane.
_ROUGH_M, _ROUGH_QUANTILE = 0.5, 0.75
# The reference has the same object if it is at least this share as rough. A coarse grid rounds it off.
_SAME_ROUGHNESS = 1.0 / 3.0
# Of the patches. Fewer rough ones may be a bank, or a few wrong matches.
_NOTABLE_SHARE = 0.02
# A surface has at least this share of the objects of a map; some are new.
_SHARED_OBJECTS = 0.25
# Returns that are all classed as ground need this share. Some programs give each point that class.
_SHARED_BY_GROUND = 0.5
# The heights of neighbours on houses and trees correlate at least so much. Those of wrong matches do not.
_LEAST_CORRELATION = 0.3
# So many cells give a coarse model's height between them. This share of a map's points in a cell lie below its ground.
_CORNERS, _GROUND_QUANTILE = 4, 0.1
_OPEN_SHARE = 0.9  # of the patches of an open site are smooth


def decide_kind(surface: ReferenceSurface, points: Floats) -> HeightModel:
    """From the setting, or else from the points (n, 3) of a map that lies within some metres of its place."""
    traits = surface.traits
    if traits.kind:
        return traits.kind
    covered = points[surface.covers(points)]
    if is_coarse(surface.spacing_m, surface.distance_m) and not traits.has_only_ground:
        return HeightModel.TERRAIN if _ignores_objects(surface, covered) else HeightModel.SURFACE
    if traits.is_raster:
        # A blend with the value of a gap may be as low as a wall.
        covered = covered[~surface.is_at_rim(covered)]
    of_map, of_both = _measure_objects(surface, covered)
    least_shared = _SHARED_BY_GROUND if traits.has_only_ground else _SHARED_OBJECTS
    if of_both > max(_NOTABLE_SHARE, least_shared * of_map):
        return HeightModel.SURFACE
    if traits.has_only_ground:
        return HeightModel.TERRAIN
    # Where nothing stands, both kinds give the same. Most such rasters are terrain models, and most clouds are not.
    if traits.is_raster:
        is_bare = of_both <= _SHARED_OBJECTS * max(of_map, _NOTABLE_SHARE)
    else:
        lacks_objects = of_map > _NOTABLE_SHARE and of_both < _SHARED_OBJECTS * of_map
        is_bare = lacks_objects and _correlate_neighbours(covered, surface.distance_m) > _LEAST_CORRELATION
    return HeightModel.TERRAIN if is_bare else HeightModel.SURFACE


def is_open_site(points: Floats, distance_m: float) -> bool:
    """Whether so little stands in a map (n, 3) that it cannot lack ground. `distance_m` is that of the scene."""
    return bool(np.mean(_measure_roughness(_list_patches(points, distance_m)) < _ROUGH_M) > _OPEN_SHARE)


def _measure_objects(surface: ReferenceSurface, points: Floats) -> tuple[float, float]:
    """The shares of the patches with an object: in the map, and in the reference at the same places."""
    if len(points) < FEWEST_POINTS:
        return 0.0, 0.0
    patches = _list_patches(points, surface.distance_m)
    on_reference = patches.reshape(-1, 3).copy()
    on_reference[:, 2] = surface.find_nearest_heights(on_reference)
    of_map_m = _measure_roughness(patches)
    of_reference_m = _measure_roughness(on_reference.reshape(patches.shape))
    is_in_reference = of_reference_m > np.maximum(_ROUGH_M, _SAME_ROUGHNESS * of_map_m)
    return float(np.mean(of_map_m > _ROUGH_M)), float(np.mean(is_in_reference))


def _ignores_objects(surface: ReferenceSurface, points: Floats) -> bool:
    """Whether the cells of a coarse reference stay on the ground where much of a map (n, 3) stands above it."""
    if len(points) < FEWEST_POINTS:
        return False
    above_m = points[:, 2] - fit_heights(surface.find_neighbours(points, _CORNERS)[0]).height_at(points[:, :2])
    cells = rows_by_group(np.unique(points[:, :2] // surface.spacing_m, axis=0, return_inverse=True)[1].ravel())
    # In a closed wood, no cell shows its ground. But its crowns rise and fall, and the terrain does not.
    of_map, of_both = _measure_objects(surface, np.array([points[rows].mean(axis=0) for rows in cells.values()]))
    if of_both < _SHARED_OBJECTS * of_map:
        return True
    ground_m = np.array([np.quantile(above_m[rows], _GROUND_QUANTILE) for rows in cells.values()])
    standing_m = np.array([above_m[rows].mean() for rows in cells.values()]) - ground_m
    is_built_up = standing_m > max(np.median(standing_m), _ROUGH_M)
    if not is_built_up.any():
        return True
    lift_m, risen_m = (np.median(one[is_built_up]) - np.median(one[~is_built_up]) for one in (-ground_m, standing_m))
    return bool(lift_m < _SHARED_OBJECTS * risen_m)


def _correlate_neighbours(points: Floats, distance_m: float) -> float:
    """The correlation of the heights of points (n, 3) above their patches with those of their nearest neighbours."""
    patches = _list_patches(points, distance_m)
    neighbours = points[cKDTree(points[:, :2]).query(patches[:, :, :2], [2])[1]][:, :, 0]
    ours, theirs = (np.sign(fit_heights(some).above).ravel() for some in (patches, neighbours))
    is_rough = np.tile(_measure_roughness(patches) > _ROUGH_M, N_NEAR)
    return float(np.mean((ours * theirs)[is_rough]))


def _list_patches(points: Floats, distance_m: float) -> Floats:
    """(p, k, 3) the neighbours of some points."""
    cells = points[:, :2] // max(_CELL_M, _CELL_SHARE * distance_m)
    points = points[np.unique(cells, axis=0, return_index=True)[1]]
    some = points[:: 1 + len(points) // SAMPLE_POINTS]
    nearest = np.minimum(np.arange(1, N_NEAR + 1), len(points))
    return points[cKDTree(points[:, :2]).query(some[:, :2], nearest)[1]]


def _measure_roughness(patches: Floats) -> Floats:
    return np.asarray(np.quantile(np.abs(fit_heights(patches).above), _ROUGH_QUANTILE, axis=0))
