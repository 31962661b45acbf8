"""Registers the points of a run to the tiles that `score` compares them with."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.facts import (
    TOO_COARSE,
    Estimate,
    HeightModel,
    IngestFacts,
    MapRegistration,
    ScoreFacts,
    require,
)
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, MetricTransform, output_transform
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, Geoid, is_orthometric, parse_height_datum
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD, Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.refine.control.checkpoints import ReferenceShift
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.open_ground import OpenGround
from epitransfer.pipeline.refine.control.reference_kinds import decide_kind, is_open_site
from epitransfer.pipeline.refine.control.reference_surface import FEWEST_POINTS, ReferenceSurface, SurveyTraits
from epitransfer.pipeline.refine.control.registration import (
    UP,
)
from epitransfer.pipeline.refine.control.survey_errors import is_coarse
from epitransfer.pipeline.score.cloud_comparison import CloudScoring, FusedPointIndex
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.map_errors import leave_unregistered
from epitransfer.pipeline.score.metrics import GROSS_SHARE
from epitransfer.pipeline.score.point_fits import MOST_POINTS, MapPoints, RegisteredMap, fit_points
from epitransfer.pipeline.score.reference import DepthImages, FrameView, LidarReference
from epitransfer.pipeline.score.relative_errors import PredictedParts
from epitransfer.pipeline.score.return_classes import has_only_ground, list_false_ground
from epitransfer.pipeline.score.tile_contents import measure_cell_m

# Barometers and plain GNSS are some metres off. So smaller differences need no other cause.
_RECEIVER_M = 5.0

# So many returns give the rough height of a map.
_ROUGH_RETURNS = 100_000
_NO_POINTS = "the run has no points yet"
_NOT_FROM_ABOVE = "the reference is no aerial survey"


def register_points(
    folder: Path,
    reference: LidarReference | DepthImages,
    survey: LidarSurvey | None,
    views: Sequence[FrameView],
    sigma_m: float | None,
    held_out_block_m: float | None,
    kind: HeightModel | None = None,
) -> RegisteredMap:
    """`sigma_m` and `kind` are the stated ones of the tiles. Of a tied map, only the unused blocks count."""
    if survey is None or not survey.from_above or isinstance(reference, DepthImages):
        return RegisteredMap(leave_unregistered(_NOT_FROM_ABOVE))
    some_returns, classes = reference.read_under(views, _ROUGH_RETURNS)
    false_ground = list_false_ground(some_returns, classes)
    is_raster = any(tile.is_raster for tile in survey.tiles)
    traits = SurveyTraits(kind, is_raster, has_only_ground(classes, false_ground))
    rough = _measure_rough_height(some_returns, reference, views)

    if not folder.exists():
        found = _leave_without_points(some_returns, traits, reference, views)
    else:
        index = FusedPointIndex.from_folder(folder, survey)
        points = MapPoints(index, PointDataset(folder), views, reference.max_range_m, held_out_block_m)
        found = fit_points(points, reference, rough, traits, sigma_m)
    cell_m = min(measure_cell_m(tile) for tile in survey.tiles) if is_raster else 0.0
    has_failed = found.points is not None and (found.fit is None or found.errors.is_by_crowns)
    if has_failed and reference.area and is_coarse(cell_m, reference.area.distance_m):
        errors = leave_unregistered(TOO_COARSE) | MapRegistration(spacing_m=cell_m)
        return replace(found, errors=errors, fit=None, above_m=None, ground=OpenGround.nowhere(), covered_share=1.0)
    # Over terrain, the median point may lie on a roof.
    above_m = found.above_m or (None if found.ground else rough)
    return replace(found, above_m=above_m, false_ground=tuple(false_ground))


def _leave_without_points(
    returns: Floats, traits: SurveyTraits, reference: LidarReference, views: Sequence[FrameView]
) -> RegisteredMap:
    """Some depths show the kind of the returns (n, 3). Only points show which of them lie on open ground."""
    found = RegisteredMap(leave_unregistered(_NO_POINTS), kind=traits.kind or HeightModel.SURFACE)
    area = reference.area
    if area is None or len(returns) < FEWEST_POINTS or len(places := area.list_places(views)) < FEWEST_POINTS:
        return found
    kind = decide_kind(ReferenceSurface(returns, None, area.distance_m, traits=traits), places)
    needs_ground = kind is HeightModel.TERRAIN and not is_open_site(places, area.distance_m)
    return replace(found, kind=kind, ground=OpenGround.nowhere() if needs_ground else None)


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
    sample = replace(cloud, points=replace(index, step=1 + dataset.rows // MOST_POINTS)).near_frames(views)
    return PredictedParts.of(sample, dataset.datum.convert(centre, enu_from_crs))


def _measure_rough_height(returns: Floats, reference: LidarReference, views: Sequence[FrameView]) -> Estimate | None:
    """How far the map lies above some returns (n, 3), with the scatter of that; None without overlap."""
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


def lacks_zero(registered: RegisteredMap, survey: LidarSurvey) -> bool:
    """Whether the heights of map and tiles cannot be compared: no datum connects them, and the fit has failed."""
    has_failed = registered.fit is None and registered.points is not None
    return has_failed and survey.keeps_heights and not survey.has_map_heights


def join_heights(
    delivered: DeliveredMap,
    registered: RegisteredMap,
    reference: LidarReference,
    survey: LidarSurvey,
    views: Sequence[FrameView],
    shift: ReferenceShift | None,
) -> ScoreFacts:
    """By how much the tiles are raised before the score, and why: their zero is not known, or is plainly wrong."""
    if (above := registered.above_m) is None or reference.area is None or lacks_zero(registered, survey):
        return ScoreFacts()
    facts = delivered.facts
    above_sigma_m = math.hypot(above.sigma, registered.fit.unknown_lift_m if registered.fit else 0.0)
    gap_m = above.value - (float(shift.translation_m[UP]) if shift else 0.0)
    if survey.keeps_heights and not survey.has_map_heights:
        frame = require(survey.frame)
        heights = MapDatum.from_facts(facts).heights
        to_map = output_transform("auto", frame, survey.height_datum, survey.geoid, source_datum=heights)
        if delivered.points.exists():
            to_map = CrsTransform(PointDataset(delivered.points).crs, frame, survey.height_datum, survey.geoid)
        origin_m = MetricTransform(to_map).crs_from_enu(np.zeros(3))[UP]
        zero = Estimate(value=frame.height_m - origin_m - above.value, sigma=above_sigma_m)
        errors = registered.errors | MapRegistration(up_m=None)
        return ScoreFacts(height_removed_m=gap_m, height_zero=zero, registration=errors)
    sigma_m = float(np.sqrt(np.median([view.covariance[5, 5] for view in views]) + above_sigma_m**2))
    if not _hides_errors(gap_m, sigma_m, reference.area.distance_m):
        return ScoreFacts()
    has_takeoff = facts.takeoff_height_m is not None
    is_logged = not (facts.map_datum or shift or has_takeoff)
    cause = _explain_gap(gap_m, survey, delivered.stated_height_datum if is_logged else None)
    if has_takeoff:
        cause = f"a wrong ingest.takeoff_height_m, or {cause}"
    return ScoreFacts(height_removed_m=gap_m, height_gap_cause=cause)


def _hides_errors(above_m: float, sigma_m: float, distance_m: float) -> bool:
    """Whether a map, whose height has this sigma, lies so far above a survey that the scores would show only that."""
    # With a larger share of the distance, every depth would be a gross error.
    return abs(above_m) > min(max(_RECEIVER_M, OUTLIER_SIGMAS * sigma_m), GROSS_SHARE * distance_m)


def _explain_gap(above_m: float, survey: LidarSurvey, log_setting: str | None) -> str:
    """The likely cause, as a part of a sentence. `log_setting` is `ingest.height_datum`; None for a tied map."""
    transform = next(iter(survey.transforms().values()))
    if abs(above_m) < _RECEIVER_M or not isinstance(transform, CrsTransform):
        return "the error of the drone's receiver"
    geoid = transform.geoids[0] if transform.geoids else Geoid.from_setting(None, "egm96")
    undulation_m = float(geoid.undulation(transform.frame.latitude_deg, transform.frame.longitude_deg))
    # Each with its datum, and by how much its heights would be too high.
    suspects = {"score.lidar_height_datum": (transform.crs_datum, -above_m)}
    if log_setting and log_setting != "auto":
        suspects["ingest.height_datum"] = parse_height_datum(log_setting), above_m
    settings = []
    for key, (datum, too_high_m) in suspects.items():
        other, expected_m = (ELLIPSOIDAL, undulation_m) if is_orthometric(datum) else (geoid.datum, -undulation_m)
        if abs(too_high_m - expected_m) < _RECEIVER_M:
            settings.append(f"--set {key}={other}")
    if settings:
        return (
            f"a wrong height datum of the flight, its base station or the tiles: the geoid height is {undulation_m:.1f}"
            f" m. If that datum is the true one, use {' or '.join(settings)}"
        )
    if log_setting:
        return "the logged heights, which are often that far off without RTK; then set ingest.height_datum=unknown"
    return "a wrong height datum or unit of the control or of the tiles"
