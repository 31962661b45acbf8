"""The errors that poses and lenses give a depth map. They change slowly, so one sample stands for a whole cell."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import (
    LENS,
    PairPoses,
    PoseCovariances,
    relative_jacobian,
    relative_pose_with_covariance,
)
from epitransfer.pipeline.core.geometry.rotations import skew
from epitransfer.pipeline.core.geometry.transfer import VirtualView, parallax, transfer_depths_with_sigma
from epitransfer.pipeline.fuse.depth_observations import world_points
from epitransfer.pipeline.products.stereo.sweep_kernels import MATCH_SIGMA_PX
from epitransfer.pipeline.products.stereo.view_selection import ViewPlan
from epitransfer.pipeline.products.stereo.views import PinholeView

# The width of a cell, as a share of the longer side.
_CELL_SIDE = 0.06
# Its length, as a share of the depth.
_CELL_DEPTH = 0.12


@dataclass(frozen=True, slots=True)
class SharedErrors:
    """Errors of m points from poses and lenses."""

    covariance: Floats  # (m, 3, 3) m^2, ENU
    depth_share: Floats  # (m,) sigma of the depth, as a share of it
    parallax_rad: Floats  # (m,)
    shape_m2: Floats | float = np.nan  # (m,) variance of the height, without the datum of the map


def group_cells(view: PinholeView, pixels: AnyArray, depth_m: AnyArray) -> tuple[Ints, Ints]:
    """The cell (n,) of pixels (n, 2) with depths, and one row (m,) of each cell."""
    across = int(1.0 / _CELL_SIDE) + 1
    column, row = (pixels.T * (1.0 / (_CELL_SIDE * max(view.pinhole.width, view.pinhole.height)))).astype(np.int64)
    key = ((np.log(depth_m / depth_m.min()) / _CELL_DEPTH).astype(np.int64) * across + row) * across + column
    last = np.full(key.max() + 1, -1)
    np.maximum.at(last, key, np.arange(len(key)))
    return (np.cumsum(last >= 0) - 1)[key], last[last >= 0]


def estimate_shared_errors(
    flight: Flight, lenses: Mapping[str, SeenLens], views: Mapping[str, PinholeView], plan: ViewPlan, p_in_enu_m: Floats
) -> SharedErrors:
    """Each point (m, 3) gets the errors of its epipolar transfer in the pair that sees it with most parallax."""
    partners = [name for name in plan.sources if name in plan.partners] or plan.partners
    rays = p_in_enu_m - np.array([views[name].pose.centre for name in (plan.frame_id, *partners)])[:, None]
    rays /= np.linalg.norm(rays, axis=2, keepdims=True)
    seen = [views[name].pinhole.contains(views[name].project(p_in_enu_m)[0]) for name in partners]
    best = np.argmax(2.0 * np.array(seen) - np.sum(rays[1:] * rays[0], axis=2), axis=0)
    covariance = np.empty((len(best), 3, 3))
    share, angle, shape_m2 = np.empty((3, len(best)))
    for k in np.unique(best):
        rows = best == k
        names = plan.frame_id, partners[k]
        found = _transfer(flight, lenses, names, views[names[1]], p_in_enu_m[rows])
        covariance[rows], share[rows], angle[rows], shape_m2[rows] = found
    return SharedErrors(covariance, share, angle, shape_m2)


def _transfer(
    flight: Flight, lenses: Mapping[str, SeenLens], names: tuple[str, str], src_view: PinholeView, p_in_enu_m: Floats
) -> tuple[Floats, Floats, Floats, Floats]:
    ref, src = (flight.refined_poses[name] for name in names)
    errors, relative = _joint_covariance(flight.pose_covariances, names), relative_jacobian(ref, src)
    pose = relative_pose_with_covariance(ref, src, relative @ errors[:12, :12] @ relative.T)
    in_cameras = [(p_in_enu_m - one.centre) @ one.rotation for one in (ref, src)]
    ref_xy, src_xy = (one.T[:2] / one.T[2] for one in in_cameras)
    noise = np.outer([1.0, 0.0, 1.0], np.full(len(p_in_enu_m), (MATCH_SIGMA_PX / src_view.pinhole.fx) ** 2))
    found = transfer_depths_with_sigma(ref_xy, src_xy, pose, VirtualView.ADAPTIVE, noise)
    both = lenses[names[0]], lenses[names[1]]
    ref_px, src_px = (_nearest_pixels(lens, points) for lens, points in zip(both, in_cameras, strict=True))
    placed, exact = PairPoses.from_camera_poses(ref, src), np.zeros(len(p_in_enu_m))
    points = world_points(ref_px, src_px, found.depth_m, found.normal, exact, both, placed)
    jacobian = points.jacobian
    covariance = jacobian @ errors @ jacobian.swapaxes(1, 2)
    shape_m2 = np.full(len(exact), np.nan)
    if datum := flight.pose_covariances.datum:
        frames = (flight.pose_covariances.index[name] for name in names)
        of_datum_m2 = datum.height_variances(points.p_in_enu_m, jacobian[:, 2], *frames)
        shape_m2 = np.maximum(covariance[:, 2, 2] - of_datum_m2, 0.0)
    # A depth does not change if the point moves with its camera.
    axis = ref.rotation[:, 2]
    of_depth = axis @ jacobian
    of_depth[:, :3] += axis @ skew(p_in_enu_m - ref.centre)
    of_depth[:, 3:6] -= axis
    sigma_m = np.sqrt(np.maximum(np.sum(of_depth @ errors * of_depth, axis=1), 0.0))
    return covariance, sigma_m / found.depth_m, parallax(ref_xy, src_xy, pose), shape_m2


def _nearest_pixels(lens: SeenLens, in_cam: Floats) -> Floats:
    """The pixels of points, moved into the photo: a lens model does not hold outside."""
    size = np.array([lens.camera.width, lens.camera.height])
    pixels = lens.camera.project(in_cam)
    return np.where(np.isnan(pixels), size / 2, np.clip(pixels, 0, size - 1))


def _joint_covariance(errors: PoseCovariances, names: tuple[str, str]) -> Floats:
    """(18, 18) of both frames and the main lens errors."""
    order = (*names, LENS)
    return np.block([[errors.between(one, other) for other in order] for one in order])
