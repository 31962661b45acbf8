"""The errors of the depths against each position of the reference, and the figures that follow from them."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from epitransfer.pipeline.core.facts import HeightErrors, ScoreFacts, require
from epitransfer.pipeline.core.geometry.datum import SCALE
from epitransfer.pipeline.quality.references import DEPTH_IMAGES, SWEEPS
from epitransfer.pipeline.refine.control.registration import USUAL_LIDAR_M
from epitransfer.pipeline.score.error_checks import FEWEST_ERRORS, check_errors
from epitransfer.pipeline.score.point_fits import RegisteredMap
from epitransfer.pipeline.score.ray_errors import DepthView, RayErrors, measure_on_rig, measure_whole_error
from epitransfer.pipeline.score.reference import DepthImages
from epitransfer.pipeline.score.registered_cameras import FocalError
from epitransfer.pipeline.score.scoring import WRONG_M, Scores, ScoringJob, height_accuracy, run_metrics


@dataclass(frozen=True, slots=True)
class DepthComparison:
    """Where a shift is missing, the scores are those of the field before."""

    job: ScoringJob
    at_control: Scores  # with the reference shifted to the control points, or by `find_shift`
    delivered: Scores  # without that shift
    registered: Scores  # from the cameras that the registration has placed

    @classmethod
    def of(cls, job: ScoringJob, scores: Sequence[Scores]) -> DepthComparison:
        """From the result of `score_run`."""
        return cls(job, at_control=scores[0], delivered=scores[1 if job.shift else 0], registered=scores[-1])

    @property
    def n_matches(self) -> int:
        """The number of depths."""
        return sum(frame.n_matches for frame in self.at_control.frames)

    @property
    def n_scored(self) -> int:
        """The number of those that have a reference."""
        return sum(frame.n_scored for frame in self.at_control.frames)

    def list_metrics(self) -> dict[str, Any]:
        """The entries of metrics.json that sparse and dense depths both have."""
        registered = None
        if self.job.registered is not None:
            metrics = run_metrics(self.job, self.registered)
            registered = {key: metrics[key] for key in ("methods", "calibration", "map", "by_class")}
        return {**run_metrics(self.job, self.at_control), "registered": registered}


def measure_depths(comparison: DepthComparison, registered: RegisteredMap, focal: FocalError) -> ScoreFacts:
    """The errors along the rays, as far as the reference shows them."""
    delivered = _join_rays(comparison.delivered)
    moved = _join_rays(comparison.registered)
    if fit := registered.fit:
        delivered = delivered.select_measured(fit, fit.height_bias_m)
        smooth = moved.select_measured(fit, 0.0)
    else:
        delivered = delivered.select_smooth()
        smooth = moved.select_smooth()
    frames = comparison.registered.frames
    scored_share = sum(frame.n_scored for frame in frames) / max(sum(frame.n_matches for frame in frames), 1)
    smooth_share = len(smooth.error) / max(len(moved.error), 1)
    facts = _check_depths(comparison.job, delivered, smooth, registered, focal)
    return facts | ScoreFacts(measured_depths_share=scored_share * smooth_share)


def _join_rays(scores: Scores) -> RayErrors:
    return RayErrors.join([require(frame.rays) for frame in scores.frames])


def _check_depths(
    job: ScoringJob, delivered: RayErrors, moved: RayErrors, registered: RegisteredMap, focal: FocalError
) -> ScoreFacts:
    if isinstance(job.reference, DepthImages):
        return measure_on_rig(delivered, require(DEPTH_IMAGES.mounting))
    if job.reference.per_photo or job.mounting_covariance is not None:
        return measure_on_rig(delivered, require(SWEEPS.mounting))
    if not job.reference.from_above:
        return ScoreFacts(depth=delivered.check())
    if registered.errors.without_datum_m is None or len(moved.error) < FEWEST_ERRORS:
        return ScoreFacts()
    predicted = np.hypot(moved.own_sigma, moved.pose_sigma)
    relative = check_errors(moved.error - np.median(moved.error), predicted, moved.reference_sigma)
    return ScoreFacts(relative_depth=relative) | _measure_from_above(job, delivered, moved, registered, focal)


def _measure_from_above(
    job: ScoringJob, delivered: RayErrors, moved: RayErrors, registered: RegisteredMap, focal: FocalError
) -> ScoreFacts:
    """The whole error of the depths. The delivered cameras count only if their heights have the survey's zero."""
    by_fit = _view_from_fit(job, moved, registered, focal)
    by_log = None
    if job.height_sigma_m is None and len(delivered.error) >= FEWEST_ERRORS:
        of_survey = USUAL_LIDAR_M * np.median(np.abs(delivered.by_height))
        by_log = DepthView(delivered, math.hypot(np.median(delivered.pose_sigma), of_survey))
    return measure_whole_error(by_fit, by_log, has_scale=bool(registered.errors.scale_percent), has_lens=focal.is_known)


def _view_from_fit(job: ScoringJob, moved: RayErrors, registered: RegisteredMap, focal: FocalError) -> DepthView:
    """The cameras lie as high above the reference as the measured scale and the focal length put them."""
    fit = require(registered.fit)
    height_sigma_m = math.hypot(require(registered.above_m).sigma, fit.height_bias_m)
    of_height = height_sigma_m * np.median(np.abs(moved.by_height))
    if (percent := registered.errors.scale_percent) is None:
        return DepthView(moved, math.hypot(job.shared_depth_sigma, focal.sigma, of_height))
    unplaced = percent.value / 100.0 - require(job.registered).similarity[SCALE]
    sigma = math.hypot(percent.sigma / 100.0, focal.sigma, of_height)
    return DepthView(moved._replace(error=moved.error + unplaced), sigma)


def measure_heights(delivered: Scores, moved: Scores, registered: RegisteredMap) -> HeightErrors:
    """The shift is that of the delivered map. The other figures leave it out, on all three axes."""
    has_no_ground = registered.fit and registered.errors.without_shift_m is None
    if has_no_ground or not (shifted := height_accuracy(delivered.frames)):
        return HeightErrors()
    errors = shifted | height_accuracy(moved.frames) | {"shift_m": shifted["shift_m"]}
    if registered.fit and len(above_m := registered.fit.over_planes_m):
        # The ray of a depth may pass a crown or an edge that only one of both shows. The place of a point does not.
        wrong_share = float(np.mean(np.abs(above_m - np.median(above_m)) > WRONG_M))
        errors |= {"sigma_m": require(registered.errors.without_shift_m), "wrong_share": wrong_share}
    return HeightErrors.of(errors)
