"""Finds where the marks of a point meet, without its coordinates and without its wrong marks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import combinations, compress

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.refine.control.gcp_solver import LEAST_PARALLAX_RAD, SIGMA_PX

FIRST_MISS_RAD = 0.02
"""Under first poses, the ray of a right mark misses its point by less."""
REFINED_MISS_RAD = 0.005
"""The same under refined poses."""
# Pairs among this number of marks are tried as a start.
_MOST_TRIED = 12


@dataclass(frozen=True, slots=True)
class MarkIntersection:
    """A point in the frame and unit of the poses."""

    position: Floats  # (3,)
    covariance: Floats  # (3, 3) from the marks alone
    used: Bools  # (m,) which marks meet there
    distance: float  # From their cameras

    def keep_marks(self, point: GroundControlPoint) -> GroundControlPoint:
        """The point with only those of its marks that meet here."""
        return replace(point, frames=tuple(compress(point.frames, self.used)), pixels=point.pixels[self.used])


def intersect_marks(
    point: GroundControlPoint, poses: Mapping[str, CameraPose], cameras: Mapping[str, Camera], miss_rad: float
) -> MarkIntersection | None:
    """Where most rays of a point meet within `miss_rad`; None unless two do, from different directions."""
    seen = zip(point.frames, point.pixels, strict=True)
    rays = np.array([poses[frame].rotation @ cameras[frame].rays(pixel) for frame, pixel in seen])
    rays /= np.linalg.norm(rays, axis=1, keepdims=True)
    centres = np.array([poses[frame].centre for frame in point.frames])
    across = np.eye(3) - rays[:, :, None] * rays[:, None, :]

    def meet(rows: Ints | Bools, weights: Floats | float = 1.0) -> tuple[Floats, Floats, Floats]:
        """The position, and its distance (m,) and angle (m,) from each ray."""
        normal = (across * np.reshape(weights, (-1, 1, 1)))[rows]
        position = np.linalg.solve(normal.sum(axis=0), np.einsum("mij,mj->i", normal, centres[rows]))
        away = position - centres
        along, beside = np.sum(away * rays, axis=1), np.linalg.norm(np.cross(away, rays), axis=1)
        return position, np.hypot(along, beside), np.nan_to_num(np.arctan2(beside, along), nan=np.pi)

    tried = np.unique(np.linspace(0, len(rays) - 1, _MOST_TRIED).astype(np.int64))
    pairs = [
        np.array(two) for two in combinations(tried, 2) if abs(rays[two[0]] @ rays[two[1]]) < np.cos(LEAST_PARALLAX_RAD)
    ]
    if not pairs:
        return None
    _, distances, misses = min(map(meet, pairs), key=lambda found: np.sum(np.minimum(found[2], miss_rad) ** 2))
    used = misses < miss_rad
    if not any(used[two].all() for two in pairs):
        return None
    focal_px = np.array([cameras[frame].focal_px for frame in point.frames])
    weights = np.where(used, focal_px / (SIGMA_PX * distances), 0.0) ** 2
    position, distances, misses = meet(used, weights)
    scatter = np.sum((misses * focal_px / SIGMA_PX)[used] ** 2) / (2 * np.count_nonzero(used) - 3)
    covariance = max(1.0, scatter) * np.linalg.inv(np.einsum("m,mij->ij", weights[used], across[used]))
    return MarkIntersection(position, covariance, used, float(np.median(distances[used])))
