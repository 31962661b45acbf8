"""Registers the points of a run to the tiles that `score` compares them with."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from pipeline.engine._span import measure_span
from pipeline.engine.errors import UsageError
from pipeline.engine.facts import (
    NO_FIT,
    NO_GROUND,
    Estimate,
    HeightModel,
    IngestFacts,
    MapRegistration,
    ScoreFacts,
    require,
)
from pipeline.evaluation._relative_errors import PredictedParts
from pipeline.evaluation.checkpoints import ReferenceShift, shift_reference
from pipeline.evaluation.cloud_comparison import CloudScoring, FusedPointIndex, PointCloud
from pipeline.evaluation.height_gap import explain_gap, hides_errors
from pipeline.evaluation.lidar_store import LidarSurvey
from pipeline.evaluation.map_errors import check_map_sigmas, leave_unregistered, measure_map_errors, measure_reach
from pipeline.evaluation.reference import DepthImages, FrameView, LidarReference
from pipeline.evaluation.return_classes import has_only_ground, list_false_ground
from pipeline.evaluation.scoring import MapShift
from pipeline.geodesy.crs import CrsTransform, MetricTransform, output_transform
from pipeline.geodesy.map_datum import MapDatum
from pipeline.geometry.arrays import SIGMA_PER_MAD, Bools, Floats, Ints
from pipeline.points.geoparquet import PointDataset
from pipeline.refinement.control.limits import PLAIN_GNSS
from pipeline.refinement.control.open_ground import OpenGround
from pipeline.refinement.control.reference_kinds import decide_kind, is_open_site
from pipeline.refinement.control.reference_surface import FEWEST_POINTS, ReferenceSurface, SurveyTraits, is_held_out
from pipeline.refinement.control.registration import (
    UP,
    Registration,
    allow_for_cell_tops,
    find_own_covariances,
    register_map,
    register_near,
)
from pipeline.refinement.control.terrain_registration import MOST_SEARCHED, find_ground, register_ground

# More points do not register a map any better: their neighbours have the same errors.
_MOST_POINTS = 12_000
# So many returns give the rough height of a map.
_ROUGH_RETURNS = 100_000
# A reference under a smaller share of the points does not stand for the whole map.
_WHOLE_SHARE = 0.5
# Of the open ground. With more points under it, a reference shows something that the map lacks.
_MOST_UNDER = 0.2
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
    kind: HeightModel = HeightModel.SURFACE
    ground: OpenGround | None = None  # if only that can be scored
    covered_share: float | None = None  # see `ScoreFacts`
    false_ground: tuple[int, ...] = ()  # see `list_false_ground`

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


@dataclass(frozen=True, slots=True)
class _Sample:
    """Some of the points of a map, all in range of their cameras."""

    cloud: PointCloud
    sights: Floats  # (n, 3) from these cameras
    is_unused: Bools  # (n,) whether no tie has used a point
    step: int  # one point of the map in so many was read
    n_of_map: int

    @classmethod
    def read(
        cls, index: FusedPointIndex, views: Sequence[FrameView], range_m: float, block_m: float | None, most: int
    ) -> _Sample:
        """Up to `most` points. With `block_m`, the map is tied."""
        centre_of = {view.frame_id: view.pose.centre for view in views}
        n_points = PointDataset(index.files[0].parent).rows
        step = 1 + n_points // most
        cloud = replace(index, step=step).near_cameras(np.array([*centre_of.values()]), range_m)
        nowhere = np.full(3, np.nan)
        seen_from = np.reshape([centre_of.get(name, nowhere) for name in require(cloud.frame_id)], (-1, 3))
        sights = cloud.p_in_enu_m - seen_from
        is_in_range = np.linalg.norm(sights, axis=1) <= range_m
        cloud = cloud.select(is_in_range)
        is_unused = is_held_out(cloud.p_in_enu_m, block_m) if block_m else np.ones(len(cloud.p_in_enu_m), np.bool_)
        return cls(cloud, sights[is_in_range], is_unused, step, n_points)

    @property
    def points(self) -> Floats:
        """(n, 3) ENU."""
        return self.cloud.p_in_enu_m

    def find_covariances(self, rows: Ints) -> Floats:
        """(m, 3, 3) of their own errors. Those in `cloud` are mostly what they share, which is the similarity."""
        return find_own_covariances(self.sights[rows], require(self.cloud.sigma_local_m)[rows])

    def to_share(self, count: float) -> float:
        """The share of the map that so many of the points stand for."""
        return min(self.step * float(count) / self.n_of_map, 1.0)


@dataclass(frozen=True, slots=True)
class _Comparison:
    """What the registration to either kind of reference needs."""

    surface: ReferenceSurface
    predicted: Floats  # (7,) the sigmas of the map's datum
    index: FusedPointIndex
    stated_m: float | None  # the sigma of the tiles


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
    rough, rough_kind = _compare_roughly(some_returns, traits, reference, views)
    if folder.exists():
        found = _register_folder(folder, reference, survey, views, sigma_m, held_out_block_m, traits, rough)
    else:
        found = RegisteredMap(leave_unregistered(_NO_POINTS), kind=rough_kind)
    if found.fit is None:
        # Over terrain, the median point may lie on a roof.
        is_terrain = found.kind is HeightModel.TERRAIN
        ground = found.ground or (OpenGround.nowhere() if is_terrain else None)
        found = replace(found, above_m=found.above_m or (None if is_terrain else rough), ground=ground)
    return replace(found, false_ground=tuple(false_ground))


def _register_folder(
    folder: Path,
    reference: LidarReference,
    survey: LidarSurvey,
    views: Sequence[FrameView],
    sigma_m: float | None,
    block_m: float | None,
    traits: SurveyTraits,
    rough: Estimate | None,
) -> RegisteredMap:
    index = FusedPointIndex.from_folder(folder, survey)
    read = partial(_Sample.read, index, views, reference.max_range_m, block_m)
    # A quarter of the blocks is held out.
    sample = read(_MOST_POINTS * (4 if block_m else 1))
    if rough is None or sample.is_unused.sum() < FEWEST_POINTS:
        return RegisteredMap(leave_unregistered(NO_FIT), sample.points, kind=traits.kind or HeightModel.SURFACE)
    distance_m = float(np.median(np.linalg.norm(sample.sights, axis=1)))
    # Verticals diverge, so a survey that lies far above the map would seem larger.
    returns, _ = reference.raised(rough.value).read_under(views)
    returns[:, UP] -= rough.value
    surface = ReferenceSurface(returns, None, distance_m, sigma_m or 0.0, is_laser=True, traits=traits)
    datum = PointDataset(folder).datum
    comparison = _Comparison(
        surface, np.sqrt(np.diag(datum.covariance)) if datum else np.array(PLAIN_GNSS), index, sigma_m
    )

    if decide_kind(surface, sample.points) is HeightModel.TERRAIN:
        return _register_to_terrain(comparison, read(MOST_SEARCHED))
    found = _register_to_surface(comparison, sample)
    if found.fit or traits.kind or is_open_site(sample.points, surface.distance_m):
        return found
    # A survey in winter has a few returns from the twigs, but shows only the ground.
    on_ground = _register_to_terrain(comparison, read(MOST_SEARCHED))
    has_nothing_else = on_ground.fit and require(on_ground.errors.under_share) < _MOST_UNDER * require(
        on_ground.errors.open_share
    )
    return on_ground if has_nothing_else else found


def _register_to_surface(comparison: _Comparison, sample: _Sample) -> RegisteredMap:
    surface = comparison.surface.with_kind(HeightModel.SURFACE)
    rows = np.flatnonzero(sample.is_unused)
    fit = register_map(surface, sample.points[rows], sample.find_covariances(rows))
    is_placed = fit is not None and np.diag(fit.shift_covariance)[:UP].max() < surface.step_m**2
    shift_m = fit.shift_m if fit and is_placed else np.zeros(3)
    covered = rows[surface.covers(sample.points[rows] - shift_m)]
    if len(covered) < _WHOLE_SHARE * len(rows):
        # A small part does not show the shift in the middle of the whole map, so it gets its own.
        own = sample.find_covariances(covered)
        fit = register_near(surface, sample.points[covered], own, shift_m, comparison.predicted)
        rows = covered
    unfit = RegisteredMap(
        leave_unregistered(NO_FIT), sample.points, covered_share=sample.to_share(surface.covers(sample.points).sum())
    )
    if fit is None or not fit.fits:
        return unfit
    if surface.traits.is_raster:
        fit = allow_for_cell_tops(fit, surface)
    return _describe_fit(replace(comparison, surface=surface), sample, fit, rows, covered)


def _register_to_terrain(comparison: _Comparison, sample: _Sample) -> RegisteredMap:
    surface = comparison.surface.with_kind(HeightModel.TERRAIN)
    places = sample.points[:, :2]
    # Ground returns have gaps under each house, so all between them counts as covered.
    covered = places[surface.covers(sample.points)]
    covered_share = sample.to_share(len(places)) * measure_span(covered, places, 0.0) if len(covered) else 0.0
    problem = NO_FIT if is_open_site(sample.points, surface.distance_m) else NO_GROUND
    unfit = RegisteredMap(
        leave_unregistered(problem), sample.points, kind=HeightModel.TERRAIN, covered_share=covered_share
    )
    if (ground := find_ground(surface, sample.points, comparison.predicted)) is None:
        return unfit
    rows = ground.rows[sample.is_unused[ground.rows]]
    rows = rows[:: 1 + len(rows) // _MOST_POINTS]
    fit = register_ground(surface, sample.points[rows], sample.find_covariances(rows), ground, comparison.predicted)
    if fit is None:
        return unfit
    found = _describe_fit(replace(comparison, surface=surface), sample, fit, rows, rows)
    n_unused = sample.is_unused[ground.rows].sum()
    errors = found.errors | MapRegistration(
        measured_share=sample.to_share(n_unused * len(fit.measured_rows) / len(rows)),
        open_share=sample.to_share(len(ground.rows)),
        under_share=sample.to_share(ground.open.n_under),
        n_under=sample.step * ground.open.n_under,
    )
    return replace(found, errors=errors, kind=HeightModel.TERRAIN, ground=ground.open, covered_share=covered_share)


def _describe_fit(
    comparison: _Comparison, sample: _Sample, fit: Registration, rows: Ints, covered: Ints
) -> RegisteredMap:
    """For a fit of some rows of the sample. The reference can judge the `covered` ones."""
    surface, index = comparison.surface, comparison.index
    grid_from_enu = MetricTransform(index.survey.transform(index.crs_wkt)).jacobian(fit.middle_m)[:2, :2]
    used = sample.cloud.select(rows)
    places = sample.points[:, :2]
    errors = measure_map_errors(fit, surface.distance_m, grid_from_enu)
    errors |= check_map_sigmas(
        fit, require(used.sigma_shape_m), require(used.sigma_local_m), sample.sights[rows], comparison.stated_m
    )
    errors |= measure_reach(fit, places[covered], places[sample.is_unused], sample.to_share(len(places)))
    errors |= MapRegistration(measured_share=sample.to_share(len(fit.measured_rows)))
    above_m, above_sigma_m = fit.measure_height()
    return RegisteredMap(errors, sample.points, fit, surface.spacing_m, Estimate(value=above_m, sigma=above_sigma_m))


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


def _compare_roughly(
    returns: Floats, traits: SurveyTraits, reference: LidarReference, views: Sequence[FrameView]
) -> tuple[Estimate | None, HeightModel]:
    """How far the depths lie above some returns (n, 3), with the scatter of that; and the kind that they suggest."""
    area = reference.area
    kind = traits.kind or HeightModel.SURFACE
    if len(returns) < FEWEST_POINTS:
        return None, kind
    if area is None:
        return Estimate(value=0.0, sigma=reference.max_range_m), kind
    surface = ReferenceSurface(returns, None, area.distance_m, traits=traits)
    places = area.list_places(views)
    if not len(above_m := surface.measure_gaps(places)):
        return None, kind
    middle_m = float(np.median(above_m))
    scatter_m = SIGMA_PER_MAD * float(np.median(np.abs(above_m - middle_m)))
    return Estimate(value=middle_m, sigma=scatter_m), decide_kind(surface, places)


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
    if (above := registered.above_m) is None or reference.area is None:
        return ScoreFacts()
    if lacks_zero(registered, survey):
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
