"""Computes the depths of a pair's matches by each method, and decides which to keep."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components

from pipeline.geometry.arrays import AnyArray, Bools, Floats
from pipeline.geometry.epipolar import epipolar_residuals
from pipeline.geometry.matches import MatchRays
from pipeline.geometry.poses import RelativePose
from pipeline.geometry.transfer import (
    Depths,
    VirtualView,
    dlt_depth,
    parallax,
    transfer_angle,
    transfer_depths_with_sigma,
)

NO_DEPTH = "the rays do not meet in front of the cameras"
TOO_UNCERTAIN = "sigma above depth.max_relative_sigma"
TOO_FAR = "beyond depth.max_range_m"
RAYS_MISS = "the rays miss each other by more than depth.max_miss_sigmas"
PAIR_SET_ASIDE = "refine set the matches of this pair aside"
# Sigma of a Gaussian over its median absolute deviation.
_SIGMA_PER_MAD = 1.4826
# A pair with this many kept depths puts both of its photos on the map.
FEWEST_DEPTHS = 30


@dataclass(frozen=True, slots=True)
class DepthLimits:
    """Limits for a published depth."""

    max_relative_sigma: float  # Predicted sigma over depth
    max_range_m: float  # Distance from the ref camera
    max_miss_sigmas: float = np.inf  # Distance between the two rays, in sigmas of pose and pixels
    # Of the pair. With an uncalibrated lens all rays miss by more than their sigmas; this median keeps the usual ones.
    # NaN for a pair without any right match.
    median_epipolar_error_rad: float = 0.0


@dataclass(frozen=True, slots=True)
class MethodDepths:
    """Depths by one method."""

    depths: Depths  # With variance and normal
    pixel_sigma_m: Floats  # (n,) part of the depth's sigma that comes from the matched positions
    parallax_rad: Floats  # (n,)
    transfer_angle_rad: Floats  # (n,)
    kept: Bools  # (n,)
    reason: AnyArray  # (n,) text; empty if kept


def estimate_depths(
    method: str, view: VirtualView, virtual_baseline_m: float, rays: MatchRays, pose: RelativePose, limits: DepthLimits
) -> MethodDepths:
    """The depths of a pair's matches by one `Method` of stage depth; "epitransfer" uses `view`."""
    ref, src = (np.ascontiguousarray(xyz.T[:2]) for xyz in (rays.ref, rays.src))
    # The depth is that of the ref pixel as given, so all noise is in src.
    noise = np.ascontiguousarray(rays.noise.T)
    fixed = {"epitransfer-lateral": VirtualView.LATERAL, "epitransfer-vertical": VirtualView.VERTICAL}
    found = transfer_depths_with_sigma(
        ref,
        src,
        pose,
        fixed.get(method, view),
        noise,
        virtual_baseline_m=virtual_baseline_m,
        lens=rays.lens,
        depth_m=dlt_depth(ref, src, pose, rays.lens) if method == "dlt" else None,
    )
    kept, reason = _apply_limits(found, rays, pose, limits)
    with np.errstate(invalid="ignore"):
        # Without a virtual plane the normal is infinite and the angle NaN.
        angle = transfer_angle(src, pose, found.normal)
        pixels = _pixel_sigma(found, rays, pose)
    return MethodDepths(found, pixels, parallax(ref, src, pose), angle, kept, reason)


def _pixel_sigma(found: Depths, rays: MatchRays, pose: RelativePose) -> Floats:
    """The part of the depth's sigma that comes from the noise of the src pixel."""
    point = found.depth_m * np.ascontiguousarray(rays.ref.T) - pose.centre[:, None]
    depth_in_src = pose.rotation[2] @ point
    along_x, along_y = (found.normal @ pose.rotation[:2].T).T
    xx, xy, yy = rays.noise.T
    return np.abs(depth_in_src) * np.sqrt(along_x * (along_x * xx + 2.0 * along_y * xy) + along_y * along_y * yy)


def _apply_limits(found: Depths, rays: MatchRays, pose: RelativePose, limits: DepthLimits) -> tuple[Bools, AnyArray]:
    depth = found.depth_m
    ray = np.ascontiguousarray(rays.ref.T)
    with np.errstate(invalid="ignore", over="ignore"):
        behind_src = ((depth * ray - pose.centre[:, None]).T @ pose.rotation.T)[:, 2] <= 0.0
        none = ~(np.isfinite(depth) & (depth > 0.0)) | behind_src
        sigma = np.sqrt(found.variance_m2)
        uncertain = ~(sigma <= limits.max_relative_sigma * depth)
        misses = _exceeds_epipolar_error(rays, pose, limits)
        far = depth * np.linalg.norm(ray, axis=0) > limits.max_range_m
    wrong = np.full(len(depth), np.isnan(limits.median_epipolar_error_rad))
    # Arrays of fixed-width text are slow, so the rows share a few strings.
    rule = np.select([wrong, none, misses, uncertain, far], [1, 2, 3, 4, 5])
    return rule == 0, np.array(["", PAIR_SET_ASIDE, NO_DEPTH, RAYS_MISS, TOO_UNCERTAIN, TOO_FAR], object)[rule]


def _exceeds_epipolar_error(rays: MatchRays, pose: RelativePose, limits: DepthLimits) -> Bools:
    """Whether the src ray is too far from the plane of the ref ray and the baseline."""
    if not np.isfinite(limits.max_miss_sigmas):
        return np.zeros(len(rays.ref), np.bool_)
    shift_m = None if rays.lens is None else rays.lens.shift_m
    found = epipolar_residuals(rays.ref, rays.src @ pose.rotation, pose, rays.noise.T, shift_m)
    allowed = np.maximum(found.sigma_rad, _SIGMA_PER_MAD * limits.median_epipolar_error_rad)
    return np.abs(found.angle_rad) > limits.max_miss_sigmas * allowed


def measure_parts(kept_by_pair: Mapping[tuple[str, str], int]) -> list[int]:
    """Photos in each connected part of the map, largest first, from the number of kept depths by (ref, src)."""
    pairs = [frames for frames, kept in kept_by_pair.items() if kept >= FEWEST_DEPTHS]
    if not pairs:
        return []
    names, indices = np.unique(pairs, return_inverse=True)
    ref, src = indices.reshape(-1, 2).T
    graph = coo_array((np.ones(len(pairs)), (ref, src)), shape=(len(names), len(names)))
    return sorted(np.bincount(connected_components(graph, directed=False)[1]).tolist(), reverse=True)
