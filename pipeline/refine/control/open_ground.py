"""The places of a map that a terrain model can judge: those where nothing stands on the ground."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.refine.control.ground_layer import GroundLayer
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS, OUTLIER_SIGMAS, STANDING_M
from epitransfer.pipeline.refine.control.reference_surface import N_NEAR
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree


@dataclass(frozen=True)
class OpenGround:
    """From n points of a map, in its own frame.

    The neighbours of a point decide, and not its own height. So a wrong point among right ones counts as an error.
    """

    ground: Floats  # (n, 3) the ground at their places
    is_open: Bools  # (n,) whether most points around a place lie on it
    is_inner: Bools  # (n,) whether nothing stands beside it either
    reach_m: Floats  # (n,) how far these points lie around it
    standing_m: float  # a higher point beside a house or a tree belongs to these
    n_under: int  # the points far under the ground, open or not

    @classmethod
    def nowhere(cls) -> OpenGround:
        """For a map that cannot be judged."""
        none = np.zeros(0, np.bool_)
        return cls(np.zeros((0, 3)), none, none, np.zeros(0), 0.0, 0)

    @classmethod
    def of(cls, points: Floats, layer: GroundLayer) -> OpenGround:
        """For the points (n, 3) in which the layer was found."""
        is_covered = np.isfinite(layer.above_m)
        points = points[is_covered]
        is_on_layer = layer.is_on_layer[is_covered]
        above_m = layer.above_m[is_covered]
        # A map may be bent in ways that the layer lacks, so heights count from the nearest smooth ground.
        beside = SurfaceTree(points[is_on_layer, :2]).query(points[:, :2], N_NEAR)[1]
        bend_m = np.median(above_m[is_on_layer][beside], axis=1)
        distance_m, near = map(np.asarray, SurfaceTree(points[:, :2]).query(points[:, :2], N_NEAR))
        of_patch_m = np.median(above_m[near], axis=1) - bend_m

        standing_m = max(STANDING_M, OUTLIER_SIGMAS * layer.thickness_m)
        is_open = is_on_layer | (np.abs(of_patch_m) < standing_m / 2.0)
        deepest_m = max(standing_m, MISTAKE_SIGMAS * layer.scatter_m)
        return cls(
            ground=points - np.outer(above_m - bend_m, (0.0, 0.0, 1.0)),
            is_open=is_open,
            is_inner=is_open[near].all(axis=1),
            reach_m=distance_m[:, -1],
            standing_m=standing_m,
            n_under=int(np.sum(above_m - bend_m < -deepest_m)),
        )

    def contains(self, points: Floats) -> Bools:
        """(m,) whether points (m, 3) of the map belong to the open ground, right or wrong. Those with NaN do not."""
        found = np.zeros(len(points), np.bool_)
        rows = np.flatnonzero(np.isfinite(points).all(axis=1))
        if len(self.ground):
            distance_m, nearest = self._tree.query(points[rows, :2])
            is_low = points[rows, 2] < self.ground[nearest, 2] + self.standing_m
            is_near = distance_m < self.reach_m[nearest]
            found[rows] = is_near & self.is_open[nearest] & (is_low | self.is_inner[nearest])
        return found

    def covers(self, places: Floats) -> Bools:
        """(m,) whether the ground is open at places (m, 2+)."""
        return self.contains(np.column_stack([places[:, :2], np.full(len(places), np.finfo(np.float64).min)]))

    @cached_property
    def _tree(self) -> SurfaceTree:
        return SurfaceTree(self.ground[:, :2])
