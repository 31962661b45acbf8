"""Decides whether a reference is a surface or bare terrain, by what stands in it and in the map."""

from __future__ import annotations

import numpy as np
from scipy.spatial import cKDTree

from pipeline.engine.facts import HeightModel
from pipeline.geometry.arrays import Floats
from pipeline.geometry.planes import fit_heights
from pipeline.refinement.control.reference_surface import FEWEST_POINTS, N_NEAR, ReferenceSurface
from pipeline.refinement.control.surface_shift import SAMPLE_POINTS

# A patch has a house or a tree in it if a quarter of its points lie this far from its plane.
_ROUGH_M, _ROUGH_QUANTILE = 0.5, 0.75
# The reference has the same object if it is at least this share as rough. A coarse grid rounds it off.
_SAME_ROUGHNESS = 1.0 / 3.0
# Of the patches. Fewer rough ones may be wrong matches, or a bank.
_NOTABLE_SHARE = 0.02
# A surface has at least this share of the objects of a map; some are new. Ground returns must show most of them.
_SHARED_OBJECTS, _SHARED_BY_GROUND = 0.25, 0.7
_CELL_SHARE = 0.03  # of the distance of the scene
_OPEN_SHARE = 0.9  # of the patches


def decide_kind(surface: ReferenceSurface, points: Floats) -> HeightModel:
    """From the setting, or else from the points (n, 3) of a map that lies within some metres of its place."""
    traits = surface.traits
    if traits.kind:
        return traits.kind
    of_map, of_both = _measure_objects(surface, points[surface.covers(points)])
    if of_both > _NOTABLE_SHARE and of_both > of_map * (
        _SHARED_BY_GROUND if traits.has_only_ground else _SHARED_OBJECTS
    ):
        return HeightModel.SURFACE
    # Where nothing stands, both kinds give the same. Most such rasters are terrain models, and most clouds are not.
    is_bare = traits.has_only_ground or (traits.is_raster and of_both <= max(of_map, _NOTABLE_SHARE) * _SHARED_OBJECTS)
    lacks_objects = of_map > _NOTABLE_SHARE and of_both < of_map * _SHARED_OBJECTS
    return HeightModel.TERRAIN if is_bare or lacks_objects else HeightModel.SURFACE


def is_open_site(points: Floats, distance_m: float) -> bool:
    """Whether so little stands in a map (n, 3) that it cannot lack ground."""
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


def _list_patches(points: Floats, distance_m: float) -> Floats:
    """(p, k, 3) the neighbours of some points. One point of each cell counts, since any crown is smooth from near."""
    cells = points[:, :2] // (_CELL_SHARE * distance_m)
    points = points[np.unique(cells, axis=0, return_index=True)[1]]
    some = points[:: 1 + len(points) // SAMPLE_POINTS]
    nearest = np.minimum(np.arange(1, N_NEAR + 1), len(points))
    return points[cKDTree(points[:, :2]).query(some[:, :2], nearest)[1]]


def _measure_roughness(patches: Floats) -> Floats:
    return np.asarray(np.quantile(np.abs(fit_heights(patches).above), _ROUGH_QUANTILE, axis=0))
