"""The robust fit of a pair: the relative pose that most matches agree on, and its inliers. All matchers use it."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.epipolar import EpipolarResiduals, epipolar_residuals, linearise_epipolar
from epitransfer.pipeline.core.geometry.matches import MatchRays
from epitransfer.pipeline.core.geometry.poses import RelativePose, invert_covariance
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector, vector_from_rotation

# More matches do not change the pose.
_POSE_MATCHES = 400
_MOST_STEPS, _DONE_SIGMAS = 10, 0.5
# An inlier lies within `_MEDIANS` median residuals, within `_SIGMAS` of its own sigmas, or within `_SMALL_PX`.
_MEDIANS, _SIGMAS, _SMALL_PX = 4.5, 2.5, 0.15


@dataclass(frozen=True, slots=True)
class RelativePosePrior:
    """The logged relative pose."""

    ref_from_src: Floats  # (3, 3)
    centre: Floats  # (3,) m, src's in ref
    information: Floats  # (6, 6) inverse covariance of rotation (rad) and shift (m) on ref's axes
    spread: Floats  # (6, 6) sigmas of rotation and shift on the diagonal

    @classmethod
    def from_pose(cls, pose: RelativePose) -> RelativePosePrior:
        """Converts a relative pose; directions without variance count as certain."""
        spread = np.diag(np.sqrt(np.diag(pose.covariance)))
        return cls(pose.rotation.T, pose.centre, invert_covariance(pose.covariance), spread)

    def apply_error(self, error: Floats) -> tuple[Floats, Floats]:
        """ref_from_src (..., 3, 3) and src's centre (..., 3) after errors (..., 6)."""
        return rotation_from_vector(error[..., :3]) @ self.ref_from_src, self.centre + error[..., 3:]

    def error_of(self, ref_from_src: Floats, way: Floats) -> Floats:
        """(6,) the error that gives a pose; its baseline has the direction `way` (3,) and the logged length."""
        centre = way * np.linalg.norm(self.centre) / np.linalg.norm(way)
        return np.append(vector_from_rotation(ref_from_src @ self.ref_from_src.T), centre - self.centre)


@dataclass(frozen=True, slots=True)
class PairFit:
    """What the matches of a pair agree on."""

    pose: RelativePose  # With the covariance of the prior
    inlier: Bools  # (n,)
    residual_px: Floats  # (n,) infinite outside the band of the prior, and without a fit
    limit_rad: float = 0.0  # A smaller residual is that of an inlier, whatever its sigma

    def accepts(self, rays: MatchRays) -> Bools:
        """Which further matches would be inliers."""
        found = linearise_epipolar(rays, self.pose.rotation.T, self.pose.centre)
        return np.abs(found.sine) < np.maximum(_SIGMAS * found.sigma, self.limit_rad)


def fit_pair(rays: MatchRays, prior: RelativePose, band_sigmas: float, focal_px: float, fewest: int) -> PairFit:
    """Fits the pose to the matches within `band_sigmas` of the prior's epipolar lines; it needs `fewest`."""
    logged = epipolar_residuals(rays.ref, rays.src @ prior.rotation, prior, rays.noise.T)
    in_band = np.abs(logged.angle_rad) <= band_sigmas * logged.sigma_rad
    rows = np.flatnonzero(in_band)
    if len(rows) < fewest:
        return PairFit(prior, np.zeros(len(in_band), np.bool_), np.full(len(in_band), np.inf))

    def inlier_limit(sines: Floats) -> float:
        return max(_SMALL_PX / focal_px, _MEDIANS * float(np.sort(np.abs(sines))[len(sines) // 2]))

    def weigh(found: EpipolarResiduals, _: int) -> tuple[Floats, bool]:
        # Geman and McClure's weights: matches beyond the limit hardly count.
        limit = inlier_limit(found.sine)
        return (limit / (limit**2 + found.sine**2)) ** 2, True

    start, some = RelativePosePrior.from_pose(prior), rays.take(rows[:: math.ceil(len(rows) / _POSE_MATCHES)])
    rotation, centre = start.apply_error(fit_reweighted(some, start, np.zeros(6), weigh, _MOST_STEPS, _DONE_SIGMAS)[0])
    found = linearise_epipolar(rays, rotation, centre)
    residual_px = np.where(in_band, np.abs(found.sine) * focal_px, np.inf)
    limit_rad = inlier_limit(found.sine[rows])
    inlier = residual_px < focal_px * np.maximum(_SIGMAS * found.sigma, limit_rad)
    return PairFit(replace(prior, rotation=rotation.T, translation=-centre @ rotation), inlier, residual_px, limit_rad)


def fit_reweighted(
    rays: MatchRays,
    prior: RelativePosePrior,
    error: Floats,
    weigh: Callable[[EpipolarResiduals, int], tuple[Floats, bool]],
    most_steps: int,
    done_sigmas: float,
) -> tuple[Floats, Floats]:
    """Errors (..., 6) of the prior by Gauss-Newton from the given ones, and the matches' information (..., 6, 6).

    `weigh` gets the residuals and the number of the step. It returns their weights, and whether the fit may end.
    """
    information = np.zeros_like(prior.information)
    for number in range(most_steps):
        found = linearise_epipolar(rays, *prior.apply_error(error))
        weights, may_end = weigh(found, number)
        weighted = (weights[..., None] * found.jacobian).swapaxes(-1, -2)
        information = weighted @ found.jacobian
        gradient = weighted @ found.sine[..., None] + prior.information @ error[..., None]
        step = np.linalg.solve(information + prior.information, gradient)
        error = error - step[..., 0]
        if may_end and (step * gradient).sum(axis=-2).max() < done_sigmas**2:
            break
    return error, information
