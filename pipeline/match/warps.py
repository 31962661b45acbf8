"""Predicts how a patch looks in the other image: the warp of a surface at the depth of its match."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.transfer import VirtualView, transfer_depths

# Smallest sine of the angle between a plane and the viewing rays; more oblique patches do not match.
_LEAST_SINE = 0.1
# No matcher matches patches beyond this stretch, so the depth must be wrong.
_LARGEST_STRETCH = 4.0


def predict_affines(
    ref_px: Floats,
    src_px: Floats,
    ref_camera: Camera,
    src_camera: Camera,
    pose: RelativePose,
    *,
    up_in_ref: Floats | None = None,
) -> tuple[Floats, ...]:
    """Derivatives (n, 2, 2) of the src pixel by the ref pixel on a surface at each match's depth.

    The surface faces the cameras. With the vertical `up_in_ref` (3,) on ref's axes, level ground is a second candidate;
    where a camera sees it edge-on or from below, the facing surface replaces it. NaN for pixels without a ray.
    """
    rays, src_rays = ref_camera.rays(ref_px), src_camera.rays(src_px)
    depth_m = transfer_depths(rays[:, :2].T, src_rays[:, :2].T, pose, VirtualView.ADAPTIVE)
    turn = plane_affines(rays, rays, np.full(len(rays), np.inf), ref_camera, src_camera, pose)
    facing = _bisector_normals(rays, depth_m, pose)
    chosen = _replace_implausible(plane_affines(rays, facing, depth_m, ref_camera, src_camera, pose), turn)
    if up_in_ref is None:
        return (chosen,)
    level = np.broadcast_to(np.asarray(up_in_ref, np.float64), rays.shape)
    seen = _see_same_side(level, rays, depth_m, pose)
    ground = plane_affines(rays, level, depth_m, ref_camera, src_camera, pose)
    return chosen, _replace_implausible(np.where(seen[:, None, None], ground, np.nan), chosen)


def plane_affines(
    rays: Floats, normals: Floats, depth_m: Floats, ref_camera: Camera, src_camera: Camera, pose: RelativePose
) -> Floats:
    """Derivatives (n, 2, 2) of the src pixel by the ref pixel on planes through points at given depths.

    `rays` (n, 3) have z = 1, and `normals` (n, 3) any length and sign. An infinite depth means the rotation alone. NaN
    if src does not see the point, or the plane contains the ray.
    """
    inverse = 1.0 / np.where(depth_m > 0.0, depth_m, np.nan)
    with np.errstate(divide="ignore", invalid="ignore", over="ignore"):
        # In units of the depth, which allows points at infinity.
        seen = rays @ pose.rotation.T + inverse[:, None] * pose.translation
        src_rays = seen / np.where(seen[:, 2:] > 0.0, seen[:, 2:], np.nan)
        slope = -normals[:, :2] / np.sum(normals * rays, axis=1)[:, None]
        on_plane = np.eye(3, 2) + rays[:, :, None] * slope[:, None, :]
        # Derivative of the pinhole projection.
        flat = np.concatenate([np.broadcast_to(np.eye(2), (len(rays), 2, 2)), -src_rays[:, :2, None]], axis=2)
        ideal = (flat @ (pose.rotation @ on_plane)) / seen[:, 2, None, None]
        from_ref = inverse_2x2(ref_camera.pixel_jacobian(rays))
        out: Floats = src_camera.pixel_jacobian(src_rays) @ ideal @ from_ref
    return out


def _bisector_normals(rays: Floats, depth_m: Floats, pose: RelativePose) -> Floats:
    """(n, 3) bisectors of the directions to both cameras: the orientation that both see best."""
    with np.errstate(invalid="ignore"):
        to_src = pose.centre - rays * depth_m[:, None]
        units = [v / np.linalg.norm(v, axis=1, keepdims=True) for v in (-rays, to_src)]
    return units[0] + units[1]


def _see_same_side(normals: Floats, rays: Floats, depth_m: Floats, pose: RelativePose) -> Bools:
    """Whether both cameras see the same side of a plane, and neither sees it edge-on."""
    units = normals / np.linalg.norm(normals, axis=1, keepdims=True)
    with np.errstate(invalid="ignore"):
        points = rays * depth_m[:, None]
        ref, src = (np.sum(units * v, axis=1) / np.linalg.norm(v, axis=1) for v in (points, points - pose.centre))
    return (np.minimum(np.abs(ref), np.abs(src)) >= _LEAST_SINE) & (ref * src > 0.0)


def _replace_implausible(warps: Floats, otherwise: Floats) -> Floats:
    """Replaces warps that mirror or stretch too much."""
    determinant = warps[:, 0, 0] * warps[:, 1, 1] - warps[:, 0, 1] * warps[:, 1, 0]
    # Singular values a >= b from a b and a^2 + b^2.
    total = np.sum(warps**2, axis=(1, 2))
    with np.errstate(invalid="ignore"):
        largest = np.sqrt(0.5 * (total + np.sqrt(np.maximum(total**2 - 4.0 * determinant**2, 0.0))))
        sane = (determinant > 0.0) & (largest <= _LARGEST_STRETCH) & (determinant >= largest / _LARGEST_STRETCH)
    return np.where(sane[:, None, None], warps, otherwise)


def inverse_2x2(matrices: Floats) -> Floats:
    """(n, 2, 2) inverses; not finite for singular matrices, where numpy would raise an error."""
    a, b, c, d = (matrices[:, i, j] for i in (0, 1) for j in (0, 1))
    determinant = a * d - b * c
    out = np.empty((len(matrices), 4))
    with np.errstate(divide="ignore", invalid="ignore"):
        for column, entry in enumerate((d, -b, -c, a)):
            np.divide(entry, determinant, out=out[:, column])
    return out.reshape(-1, 2, 2)
