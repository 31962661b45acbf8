"""The distance of each point of the web map from the LiDAR, by the local planes that the score uses."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.score.cloud_comparison import (
    NEIGHBOURS,
    fit_surfaces,
    hash_rows,
    is_near_return,
    is_outside_column,
    voxel_indices,
)
from epitransfer.pipeline.score.lidar_depth import ground_spacing_m, surface_spacing_m
from epitransfer.pipeline.score.reference import LidarReference, build_tree

# Dense points in a cube of so many spacings of the returns share a plane, whose returns reach about twice as far.
_CUBE_SPACINGS = 2.0


@dataclass(frozen=True, slots=True)
class LidarDistances:
    """The LiDAR of a score, where it lies; only its heights may have the zero of the map."""

    reference: LidarReference
    transform: FrameTransform  # to the CRS of the points
    is_dense: bool
    is_tied: bool  # whether `refine.reference` has moved the map onto a survey

    def measure(self, xyz: Floats) -> Floats:
        """(n,) how far neighbouring points (n, 3) lie above the LiDAR, m; NaN where it does not tell.

        This is along the normal of the returns if they form a plane, and else above the nearest return.
        """
        corners = self.transform.enu_from_crs(np.array([xyz.min(axis=0), xyz.max(axis=0)]))
        middle = corners.mean(axis=0)
        area = self.reference.area
        radius_m = float(np.linalg.norm((corners[1] - middle)[:2])) + (
            area.reach_m if area else self.reference.max_range_m
        )
        returns = self.reference.returns.near_cameras(middle[None], radius_m)
        if len(returns) < NEIGHBOURS:
            return np.full(len(xyz), np.nan)
        spacing_m = ground_spacing_m(returns) if self.reference.from_above else surface_spacing_m(returns)
        if not self.is_dense:
            return self._compare(self.transform.enu_from_crs(xyz), returns, spacing_m)[0]
        # Good enough for the cubes, and for offsets within them.
        offsets_m = (xyz - xyz[0]) @ np.linalg.inv(self.transform.jacobian(middle)).T
        cubes = voxel_indices(offsets_m, _CUBE_SPACINGS * spacing_m)
        _, cube, counts = np.unique(hash_rows(cubes), return_inverse=True, return_counts=True)

        def average(values: Floats) -> Floats:
            return np.column_stack([np.bincount(cube, axis) for axis in values.T]) / counts[:, None]

        above_m, normal = self._compare(self.transform.enu_from_crs(average(xyz)), returns, spacing_m)
        return above_m[cube] + np.einsum("ni,ni->n", offsets_m - average(offsets_m)[cube], normal[cube])

    def _compare(self, points: Floats, returns: Floats, spacing_m: float) -> tuple[Floats, Floats]:
        """The distances (n,), and the directions (n, 3) that they are measured in."""
        tree = build_tree(returns)
        surface = fit_surfaces(points, returns, tree, spacing_m)
        above_m, rough = surface.signed_m.copy(), ~surface.is_surface
        above_m[rough] = points[rough, 2] - returns[tree.query(points[rough])[1], 2]
        is_covered = is_near_return(surface, spacing_m)
        if self.reference.from_above:
            # A wall has no returns, so its points have no distance.
            far = ~is_covered
            is_covered[far] = is_outside_column(points[far], returns, spacing_m)
        return np.where(is_covered, above_m, np.nan), np.where(rough[:, None], (0.0, 0.0, 1.0), surface.normal)
