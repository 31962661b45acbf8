"""Registers the points of a run to the tiles that `score` compares them with."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from pipeline.engine.errors import UsageError
from pipeline.engine.facts import NO_FIT, Estimate, IngestFacts, MapRegistration, ScoreFacts, require
from pipeline.evaluation._relative_errors import PredictedParts
from pipeline.evaluation.checkpoints import ReferenceShift, shift_reference
from pipeline.evaluation.cloud_comparison import CloudScoring, FusedPointIndex
from pipeline.evaluation.height_gap import explain_gap, hides_errors
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.evaluation.map_errors import check_map_sigmas, leave_unregistered, measure_map_errors, measure_reach
from pipeline.evaluation.reference import DepthImages, FrameView, LidarReference
from pipeline.evaluation.scoring import MapShift
from pipeline.geodesy.crs import CrsTransform, MetricTransform, output_transform
from pipeline.geodesy.map_datum import MapDatum
from pipeline.geometry.arrays import SIGMA_PER_MAD, Floats
from pipeline.points.geoparquet import PointDataset
from pipeline.refinement.control.reference_surface import FEWEST_POINTS, ReferenceSurface, is_held_out
from pipeline.refinement.control.registration import UP, Registration, find_own_covariances, register_map, register_part

# More points do not register a map any better: their neighbours have the same errors.
_MOST_POINTS = 12_000
# So many returns give the rough height of a map.
_ROUGH_RETURNS = 100_000
# A reference under a smaller share of the points does not stand for the whole map.
_WHOLE_SHARE = 0.5
_NO_POINTS = "the run has no points yet"
_NOT_FROM_ABOVE = "the reference is no aerial survey"


@dataclass(frozen=True, slots=True)
class RegisteredMap:
    """The points of a run beside the tiles."""

    errors: MapRegistration
    points: Floats | None = None  # (n, 3) ENU, some of those in range; None if the two cannot be compared
    fit: Registration | None = None
    spacing_m: float = 0.0  # of the returns
    above_m: Estimate | None = None  # of the map's ground; without a fit, of its median point

    def find_own_shift(self, removed_m: float) -> MapShift | None:
        """The shift of the map against tiles that were raised by so much."""
        if self.fit is None:
            return None
        # Along what the tiles do not show, the fit has hardly moved the map.
        is_placed = bool(self.errors.east_m and self.errors.north_m)
        shift_m = self.fit.shift_m - (0.0, 0.0, removed_m)
        return MapShift(shift_m, self.fit.shift_covariance, is_placed)

    def find_shift(self) -> ReferenceShift:
        """The shift of the tiles to the map, for `score.find_shift`."""
        if self.points is None:
            raise UsageError(
                "E-SCORE-10", "score.find_shift needs the points of a flight with GNSS positions",
                where="score.find_shift", hint="run `epitransfer fuse RUN` first, or --set score.find_shift=false",
            )  # fmt: skip
        shift = (self.fit.shift_m, self.fit.shift_covariance) if self.fit else None
        return shift_reference(shift, self.spacing_m)


def register_points(
    folder: Path,
    reference: LidarReference | DepthImages,
    survey: LidarSurvey | None,
    views: Sequence[FrameView],
    sigma_m: float | None,
    held_out_block_m: float | None,
) -> RegisteredMap:
    """`sigma_m` is the stated one of the tiles. Of a tied map, only the blocks that its tie did not use count."""
    if survey is None or not survey.from_above or isinstance(reference, DepthImages):
        return RegisteredMap(leave_unregistered(_NOT_FROM_ABOVE))
    rough = _measure_rough_height(reference, views)
    if not folder.exists():
        return RegisteredMap(leave_unregistered(_NO_POINTS), above_m=rough)
    centre_of = {view.frame_id: view.pose.centre for view in views}
    centres = np.array([*centre_of.values()])
    n_points = PointDataset(folder).rows
    # A quarter of the blocks is held out.
    step = 1 + n_points // (_MOST_POINTS * (4 if held_out_block_m else 1))
    index = replace(FusedPointIndex.from_folder(folder, survey), step=step)
    cloud = index.near_cameras(centres, reference.max_range_m)
    nowhere = np.full(3, np.nan)
    seen_from = np.reshape([centre_of.get(name, nowhere) for name in require(cloud.frame_id)], (-1, 3))
    sights = cloud.p_in_enu_m - seen_from
    range_m = np.linalg.norm(sights, axis=1)
    is_used = range_m <= reference.max_range_m
    unfit = RegisteredMap(leave_unregistered(NO_FIT), cloud.p_in_enu_m[is_used], above_m=rough)
    in_range_share = min(step * int(is_used.sum()) / n_points, 1.0)
    if held_out_block_m:
        is_used &= is_held_out(cloud.p_in_enu_m, held_out_block_m)
    if rough is None or is_used.sum() < FEWEST_POINTS:
        return unfit
    distance_m = float(np.median(range_m[is_used]))
    # Verticals diverge, so a survey that lies far above the map would seem larger.
    returns, _ = reference.raised(rough.value).read_under(views)
    returns[:, UP] -= rough.value
    surface = ReferenceSurface(returns, None, distance_m, sigma_m or 0.0, is_laser=True)
    # The covariances of the points are mostly what they share, which is the similarity.
    own = find_own_covariances(sights, require(cloud.sigma_local_m))
    if (fit := register_map(surface, cloud.p_in_enu_m[is_used], own[is_used])) is None:
        return unfit
    is_covered = is_used & surface.covers(cloud.p_in_enu_m - fit.shift_m)
    places = cloud.p_in_enu_m[:, :2]
    mapped = places[is_used]
    # A small part does not show the shift in the middle of the whole map, so it gets its own.
    is_part = is_covered.sum() < _WHOLE_SHARE * is_used.sum()
    if is_part and (of_part := register_part(fit, surface, cloud.p_in_enu_m[is_covered], own[is_covered])):
        fit = of_part
        is_used = is_covered
    above_m, above_sigma_m = fit.measure_height()
    above = Estimate(value=above_m, sigma=above_sigma_m)
    grid_from_enu = MetricTransform(index.survey.transform(index.crs_wkt)).jacobian(fit.middle_m)[:2, :2]
    used = cloud.select(is_used)
    errors = measure_map_errors(fit, distance_m, grid_from_enu)
    errors |= check_map_sigmas(fit, require(used.sigma_shape_m), require(used.sigma_local_m), sights[is_used], sigma_m)
    errors |= measure_reach(fit, places[is_covered], mapped, in_range_share)
    errors |= MapRegistration(measured_share=min(step * len(fit.measured_rows) / n_points, 1.0))
    return RegisteredMap(errors, unfit.points, fit, surface.spacing_m, above)


def load_predicted_parts(cloud: CloudScoring | None, views: Sequence[FrameView]) -> PredictedParts | None:
    """What the scored points predict; None without points, or if they have no datum."""
    if cloud is None or not views:
        return None
    index = cloud.points
    dataset = PointDataset(index.files[0].parent)
    if dataset.datum is None:
        return None
    transform = index.survey.transform(index.crs_wkt)
    centre = transform.enu_from_crs(dataset.datum.centre)
    enu_from_crs = np.linalg.inv(MetricTransform(transform).jacobian(centre)).astype(np.float64)
    sample = replace(cloud, points=replace(index, step=1 + dataset.rows // _MOST_POINTS)).near_frames(views)
    return PredictedParts.of(sample, dataset.datum.convert(centre, enu_from_crs))


def _measure_rough_height(reference: LidarReference, views: Sequence[FrameView]) -> Estimate | None:
    """How far the map lies above the returns at the same places, with the scatter of that; None without overlap."""
    returns, _ = reference.read_under(views, _ROUGH_RETURNS)
    if len(returns) < FEWEST_POINTS:
        return None
    area = reference.area
    if area is None:
        return Estimate(value=0.0, sigma=reference.max_range_m)
    above_m = ReferenceSurface(returns, None, area.distance_m).measure_gaps(area.list_places(views))
    if not len(above_m):
        return None
    middle_m = float(np.median(above_m))
    return Estimate(value=middle_m, sigma=SIGMA_PER_MAD * float(np.median(np.abs(above_m - middle_m))))


@dataclass(frozen=True, slots=True)
class DeliveredMap:
    """The points of a run, and their datum."""

    points: Path  # the folder; a run may have none yet
    facts: IngestFacts  # with the datum of the map
    stated_height_datum: str = "auto"


def join_heights(
    delivered: DeliveredMap,
    registered: RegisteredMap,
    reference: LidarReference,
    survey: LidarSurvey,
    views: Sequence[FrameView],
    shift: ReferenceShift | None,
) -> ScoreFacts:
    """By how much the tiles are raised before the score, and why: their zero is not known, or is plainly wrong."""
    if (above := registered.above_m) is None or reference.area is None:
        return ScoreFacts()
    facts = delivered.facts
    gap_m = above.value - (float(shift.translation_m[UP]) if shift else 0.0)
    if survey.keeps_heights and not survey.has_map_heights:
        frame = require(survey.frame)
        heights = MapDatum.from_facts(facts).heights
        to_map = output_transform("auto", frame, survey.height_datum, survey.geoid, source_datum=heights)
        if delivered.points.exists():
            to_map = CrsTransform(PointDataset(delivered.points).crs, frame, survey.height_datum, survey.geoid)
        origin_m = MetricTransform(to_map).crs_from_enu(np.zeros(3))[UP]
        zero = Estimate(value=frame.height_m - origin_m - above.value, sigma=above.sigma)
        errors = registered.errors | MapRegistration(up_m=None)
        return ScoreFacts(height_removed_m=gap_m, height_zero=zero, registration=errors)
    sigma_m = float(np.sqrt(np.median([view.covariance[5, 5] for view in views]) + above.sigma**2))
    if not hides_errors(gap_m, sigma_m, reference.area.distance_m):
        return ScoreFacts()
    cause = explain_gap(gap_m, survey, None if facts.map_datum or shift else delivered.stated_height_datum)
    return ScoreFacts(height_removed_m=gap_m, height_gap_cause=cause)
