"""A laser as the truth of sparse depths, and its calibration against them.

Depths are tables with the columns frame_id, u, v and depth_m. The true depth of a pixel is that of a plane through the
returns around it, if they fit one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
import pandas as pd
from scipy.optimize import least_squares
from scipy.spatial import cKDTree
from scipy.spatial.transform import Rotation

from benchmarks.flights.panda_scans import Kind
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose

# A plane takes two returns from each quadrant around the pixel, out of its nearest ones within this angle.
_PER_QUADRANT = 2
_CANDIDATES = 32
_REACH_RAD = np.radians(0.8)
# They must fit it to this share of the depth, and the farthest must be within this factor of the nearest.
_PLANE_FIT = 0.02
_STEEPEST = 1.15
# An obstacle has a point if one lies within the larger of these: metres, or a share of the range.
_NEAR_M = 0.5
_NEAR_SHARE = 0.025
# A stray point is this share of the depth from all returns around it.
_STRAY = 0.1
_CALIBRATION_ROUNDS = 4
_CALIBRATION_DEPTHS = 8000
_TYPICAL_ERROR = 0.01


class Returns(NamedTuple):
    """What the laser shows of one photo."""

    points: Floats  # (n, 3) m, in the frame of the logged camera
    kinds: Ints  # (n,)


@dataclass(frozen=True, slots=True)
class Laser:
    """The returns of a set, and a correction that is the same for all its photos."""

    camera: Camera
    returns: Mapping[str, Returns]  # by frame
    # Only for a scan that stands still, by frame: the logged pose, and that of the map. The correction then moves the
    # whole map. Without them, the laser drives with the camera, and the correction is that of its mount.
    poses: Mapping[str, tuple[CameraPose, CameraPose]] = field(default_factory=dict)
    # Rotation vector (rad), shift (m), and by which share the map is too large.
    correction: Floats = field(default_factory=lambda: np.zeros(7))

    def locate(self, frame: str) -> Floats:
        """(n, 3) the corrected returns in a camera's frame, at the scale of the map."""
        logged, mapped = self._find_poses(frame)
        points = self.returns[frame].points @ logged.rotation.T + logged.centre
        turned = Rotation.from_rotvec(self.correction[:3]).apply(points)
        in_map = (1.0 + self.correction[6]) * turned + self.correction[3:6]
        return (in_map - mapped.centre) @ mapped.rotation

    def compare(self, depths: pd.DataFrame) -> pd.DataFrame:
        """The rows whose photo has returns, with `true_m`, the relative `error` and `is_stray`; NaN where unknown."""
        parts = []
        for frame, rows in depths[depths.frame_id.isin(self.returns)].groupby("frame_id", observed=True):
            planes = _fit_planes(self.locate(frame), self._cast_rays(rows))
            is_stray = (rows.depth_m < (1.0 - _STRAY) * planes.nearest_m) | (
                rows.depth_m > (1.0 + _STRAY) * planes.farthest_m
            )
            is_judged = planes.is_surrounded & (self.returns[frame].kinds[planes.nearest] != Kind.MOVING)
            error = rows.depth_m / planes.depth_m - 1.0
            parts.append(
                rows.assign(true_m=planes.depth_m, error=error, is_stray=np.where(is_judged, is_stray, np.nan))
            )
        return pd.concat(parts)

    def calibrate(self, depths: pd.DataFrame) -> Laser:
        """With the correction that fits these depths best."""
        sample = depths[depths.frame_id.isin(self.returns)]
        sample = sample.sample(min(len(sample), _CALIBRATION_DEPTHS), random_state=0)
        laser = self
        for _ in range(_CALIBRATION_ROUNDS):
            parts = [laser._linearise(*group) for group in sample.groupby("frame_id", observed=True)]
            rows = np.vstack(parts)
            rows = rows[np.isfinite(rows).all(axis=1)]
            laser = replace(laser, correction=laser.correction + _solve_robustly(rows[:, :7], rows[:, 7]))
        return laser

    def cover_obstacles(self, points: pd.DataFrame) -> float:
        """The share of the returns on standing obstacles that have a point of their own photo nearby."""
        has_point = []
        for frame, returns in self.returns.items():
            obstacles = self.locate(frame)[returns.kinds == Kind.OBSTACLE]
            rows = points[points.frame_id == frame]
            measured = self._cast_rays(rows) * rows.depth_m.to_numpy()[:, None]
            distance_m, _ = cKDTree(measured).query(obstacles)
            has_point.append(distance_m < np.maximum(_NEAR_M, _NEAR_SHARE * np.linalg.norm(obstacles, axis=1)))
        return float(np.concatenate(has_point).mean())

    def _find_poses(self, frame: str) -> tuple[CameraPose, CameraPose]:
        at_rest = CameraPose(np.eye(3), np.zeros(3))
        return self.poses.get(frame, (at_rest, at_rest))

    def _cast_rays(self, rows: pd.DataFrame) -> Floats:
        return self.camera.rays(rows[["u", "v"]].to_numpy(np.float64))

    def _linearise(self, frame: str, rows: pd.DataFrame) -> Floats:
        """(n, 8) the derivatives of the true depths by the correction, as shares; then the errors."""
        rays = self._cast_rays(rows)
        planes = _fit_planes(self.locate(frame), rays)
        _, mapped = self._find_poses(frame)
        point = (rays * planes.depth_m[:, None]) @ mapped.rotation.T + mapped.centre
        normal = planes.normal @ mapped.rotation.T
        by_scale = np.sum(point * normal, axis=1)
        error = rows.depth_m.to_numpy() / planes.depth_m - 1.0
        return np.column_stack([np.cross(point, normal), normal, by_scale, error])


class _Planes(NamedTuple):
    """One for each of n rays."""

    depth_m: Floats  # NaN if the returns fit no plane
    normal: Floats  # (n, 3); its product with a point of the plane is 1
    is_surrounded: Bools  # whether each quadrant has a return
    nearest: Ints  # the return that is closest in the photo
    nearest_m: Floats  # the smallest depth of the returns
    farthest_m: Floats


def _fit_planes(points: Floats, rays: Floats) -> _Planes:
    """Planes through the returns (m, 3) around rays (n, 3) with a depth of 1."""
    places = points[:, :2] / points[:, 2:]
    distance, near = cKDTree(places, balanced_tree=False).query(rays[:, :2], k=_CANDIDATES)
    offset = places[near] - rays[:, None, :2]
    depth_m = points[near, 2]

    quadrant = (offset > 0.0) @ np.array([1, 2])
    is_in_quadrant = (quadrant[..., None] == np.arange(4)) & (distance < _REACH_RAD)[..., None]
    rank = is_in_quadrant.cumsum(axis=1, dtype=np.int8)
    is_used = np.any(is_in_quadrant & (rank <= _PER_QUADRANT), axis=2)
    is_surrounded = is_in_quadrant.any(axis=1).all(axis=1)

    # The inverse depth of a plane is linear in the photo.
    design = np.dstack([np.ones_like(depth_m), offset / _REACH_RAD]) * is_used[..., None]
    transposed = design.swapaxes(1, 2)
    plane = np.linalg.solve(transposed @ design + 1e-9 * np.eye(3), transposed @ (1.0 / depth_m)[..., None])
    residual = np.abs((design @ plane)[..., 0] * depth_m - is_used).max(axis=1)
    nearest_m = np.where(is_used, depth_m, np.inf).min(axis=1)
    farthest_m = np.where(is_used, depth_m, 0.0).max(axis=1)
    is_plane = is_surrounded & (residual < _PLANE_FIT) & (farthest_m < _STEEPEST * nearest_m)

    inverse = np.where(is_plane, plane[:, 0, 0], np.nan)
    slope = plane[:, 1:, 0] / _REACH_RAD
    normal = np.column_stack([slope, inverse - np.sum(slope * rays[:, :2], axis=1)])
    return _Planes(1.0 / inverse, normal, is_surrounded, near[:, 0], nearest_m, farthest_m)


def _solve_robustly(design: Floats, errors: Floats) -> Floats:
    start = np.zeros(design.shape[1])
    fit = least_squares(
        lambda x: design @ x - errors, start, lambda _: design.copy(), loss="cauchy", f_scale=_TYPICAL_ERROR
    )
    return np.asarray(fit.x)
