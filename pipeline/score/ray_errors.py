"""The errors of depths along their rays: as delivered, and without what all of them share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.facts import ErrorCheck, Estimate, ScoreFacts
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.planes import measure_noise
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, geman_mcclure
from epitransfer.pipeline.quality.references import RigMounting
from epitransfer.pipeline.quality.score_bases import Basis
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.registration import Registration
from epitransfer.pipeline.score.error_checks import FEWEST_ERRORS, ONE_SIGMA_SHARE, check_errors
from epitransfer.pipeline.score.registered_cameras import SIGNIFICANT_SIGMAS

# An independent error of half the size adds about a tenth to a sigma.
_NEGLIGIBLE = 0.5
_SMOOTH_SHARE = 0.001  # of the depth, about a pixel; a photo shows no smaller roughness
_ROUNDS = 10


class RayErrors(NamedTuple):
    """Of n depths. All are shares of the reference depth."""

    error: Floats  # (n,)
    sigma: Floats  # (n,) predicted
    own_sigma: Floats  # (n,) without the scale that all depths share
    pose_sigma: Floats  # (n,) from the pose of the camera against the reference
    reference_sigma: Floats  # (n,)
    roughness: Floats  # (n,) the scatter of the reference across its local plane
    by_mounting: Floats  # (n, 6) derivatives by a rotation (rad) and a shift (m) of the reference, on the camera's axes
    place: Floats  # (n, 3) in the map, ENU m
    by_height: Floats  # (n,) derivative by the height of the reference, 1/m

    @classmethod
    def join(cls, parts: Sequence[RayErrors]) -> RayErrors:
        """Those of at least one frame."""
        return cls(*map(np.concatenate, zip(*parts, strict=True)))

    def select_smooth(self) -> RayErrors:
        """Those that a sensor on board can judge: on plants, it has no single depth."""
        if not len(self.error):
            return self
        is_smooth = self.roughness < max(OUTLIER_SIGMAS * measure_noise(self.roughness), _SMOOTH_SHARE)
        return RayErrors(*(column[is_smooth] for column in self))

    def select_measured(self, fit: Registration, shared_m: float) -> RayErrors:
        """Those at which a registration has measured the map, with the survey's errors there, and one of all places."""
        sigma_m = np.full(len(fit.around_m), np.nan)
        sigma_m[fit.measured_rows] = np.sqrt(fit.of_survey.sigma_m**2 + fit.unseen_m**2 + shared_m**2)
        nearest = cKDTree(fit.middle_m + fit.around_m).query(self.place)[1]
        weighed = self._replace(reference_sigma=np.hypot(self.reference_sigma, self.by_height * sigma_m[nearest]))
        return RayErrors(*(column[np.isfinite(sigma_m[nearest])] for column in weighed))

    def check(self) -> ErrorCheck | None:
        """Against the sigmas of the depths."""
        return check_errors(self.error, self.sigma, np.hypot(self.pose_sigma, self.reference_sigma))


def find_mounting_covariance(mounting: RigMounting) -> Floats:
    """(6, 6) of rotation (rad) and shift (m), on any axes."""
    sigmas = np.repeat([np.radians(mounting.boresight_deg), mounting.lever_arm_m], 3)
    return np.diag(sigmas**2)


def measure_on_rig(rays: RayErrors, mounting: RigMounting) -> ScoreFacts:
    """Against a sensor beside the camera. The scale and its mounting would hide the noise, so both are fitted."""
    if len(rays.error) < FEWEST_ERRORS:
        return ScoreFacts()
    design = np.column_stack([np.ones(len(rays.error)), rays.by_mounting])
    remaining = rays.error - design @ fit_most(design, rays.error, geman_mcclure, _ROUNDS)
    # Over a plane, a lever arm looks just like a scale. So the mounting gives the scale a sigma, and no correction.
    gain = np.median(rays.by_mounting, axis=0)
    variance = gain @ find_mounting_covariance(mounting) @ gain
    return ScoreFacts(
        depth=rays.check(),
        relative_depth=check_errors(remaining, rays.own_sigma, rays.reference_sigma),
        depth_scale=Estimate(value=float(np.median(rays.error)), sigma=float(np.sqrt(variance))),
    )


class DepthView(NamedTuple):
    """The errors of the depths from one place of the cameras."""

    rays: RayErrors
    common_sigma: float  # by which the uncertainty of that place changes all depths alike, as a share

    @property
    def common(self) -> float:
        """The error that all depths share."""
        return float(np.median(self.rays.error))

    def measure(self, basis: Basis) -> ScoreFacts:
        """The error that 68 % of the depths stay below, with its sigma."""
        if (check := self.rays.check()) is None:
            return ScoreFacts()
        # Near zero, that size is far from linear in a common error. So one sigma of it is tried in both directions.
        rivals = np.abs(self.rays.error + np.array([[-self.common_sigma], [self.common_sigma]]))
        of_place = np.abs(np.quantile(rivals, ONE_SIGMA_SHARE, axis=1) - check.measured).max()
        # The noise of the reference is in the figure, and the depths may be better by all of it.
        noise = np.median(self.rays.reference_sigma)
        of_noise = check.measured - np.sqrt(max(check.measured**2 - noise**2, 0.0))
        return ScoreFacts(depth=check, depth_sigma=float(np.hypot(of_place, of_noise)), depth_basis=basis.value)


def measure_whole_error(by_fit: DepthView, by_log: DepthView | None, *, has_scale: bool, has_lens: bool) -> ScoreFacts:
    """From the registered cameras or the logged ones, whichever are known better; no figure if neither shows it.

    The registered ones show it if the survey gives the scale, and the focal length is known.
    """
    is_shown = has_scale and has_lens
    # Otherwise their sigma is only a prediction, which a measurement must clearly beat.
    rival_sigma = by_fit.common_sigma if is_shown else _NEGLIGIBLE * by_fit.common_sigma
    if by_log and by_log.common_sigma < rival_sigma:
        gap = abs(by_log.common - by_fit.common)
        if gap < SIGNIFICANT_SIGMAS * np.hypot(by_log.common_sigma, by_fit.common_sigma):
            return by_log.measure(Basis.DELIVERED)
        # The heights or the focal length are wrong, and a survey from above cannot tell which.
        by_fit = by_fit._replace(common_sigma=gap)
    facts = ScoreFacts(shared_depth_sigma=by_fit.common_sigma)
    is_significant = has_scale and abs(by_fit.common) > SIGNIFICANT_SIGMAS * by_fit.common_sigma
    return facts | by_fit.measure(Basis.REGISTERED) if is_shown or is_significant else facts
