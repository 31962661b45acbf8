"""The robust fit of a pair: the relative pose that most matches agree on, and its inliers. All matchers use it."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

from pipeline.geometry.arrays import Bools, Floats
from pipeline.geometry.epipolar import epipolar_residuals, linearise_epipolar
from pipeline.geometry.matches import MatchRays
from pipeline.geometry.poses import RelativePose
from pipeline.geometry.rotations import rotation_from_vector

# More matches do not change the pose.
_POSE_MATCHES, _STEPS = 400, 10
# Inliers lie within so many median residuals, or so many of their own sigmas, or so many pixels.
_MEDIANS, _SIGMAS, _SMALL_PX = 4.5, 2.5, 0.15


@dataclass(frozen=True, slots=True)
class PairFit:
    """What the matches of a pair agree on."""

    pose: RelativePose  # With the covariance of the prior
    inlier: Bools  # (n,)
    residual_px: Floats  # (n,) infinite outside the band of the prior, and without a fit


def fit_pair(rays: MatchRays, prior: RelativePose, band_sigmas: float, focal_px: float, fewest: int) -> PairFit:
    """Fits the pose to the matches within `band_sigmas` of the prior's epipolar lines; it needs `fewest`."""
    logged = epipolar_residuals(rays.ref, rays.src @ prior.rotation, prior, rays.noise.T)
    in_band = np.abs(logged.angle_rad) <= band_sigmas * logged.sigma_rad
    rows = np.flatnonzero(in_band)
    if len(rows) < fewest:
        return PairFit(prior, np.zeros(len(in_band), np.bool_), np.full(len(in_band), np.inf))
    rotation, centre = _fit_pose(rays.take(rows[:: math.ceil(len(rows) / _POSE_MATCHES)]), prior, focal_px)
    found = linearise_epipolar(rays, rotation, centre)
    residual_px = np.where(in_band, np.abs(found.sine) * focal_px, np.inf)
    usual_px = max(_SMALL_PX, _MEDIANS * float(np.median(residual_px[rows])))
    inlier = residual_px < np.maximum(_SIGMAS * found.sigma * focal_px, usual_px)
    return PairFit(replace(prior, rotation=rotation.T, translation=-centre @ rotation), inlier, residual_px)


def _fit_pose(rays: MatchRays, prior: RelativePose, focal_px: float) -> tuple[Floats, Floats]:
    """Rotation and centre of src on the axes of ref, by reweighted least squares with a shrinking limit."""
    rotation, centre, moved = prior.rotation.T, prior.centre, np.zeros(6)
    information, limit = np.linalg.inv(prior.covariance), np.inf
    for _ in range(_STEPS):
        found = linearise_epipolar(rays, rotation, centre)
        residual, jacobian = found.sine * focal_px, found.jacobian * focal_px
        typical = max(_SMALL_PX, _MEDIANS * float(np.sort(np.abs(residual))[len(residual) // 2]))
        settled = typical >= 0.8 * limit
        limit = max(typical, 0.2 * limit) if np.isfinite(limit) else typical
        # Geman and McClure's weights: matches beyond the limit hardly count.
        weights = (limit / (limit**2 + residual**2)) ** 2
        normal = jacobian.T @ (jacobian * weights[:, None]) + information
        step = np.asarray(-np.linalg.solve(normal, jacobian.T @ (weights * residual) + information @ moved), np.float64)
        moved += step
        rotation, centre = rotation_from_vector(step[:3]) @ rotation, centre + step[3:]
        if settled and np.abs(jacobian @ step).mean() < 0.03 * limit:
            break
    return rotation, centre
