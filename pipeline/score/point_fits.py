"""Fits the points of a run to a surface or to a terrain model, and measures their errors."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.facts import (
    NO_FIT,
    NO_GROUND,
    TOO_COARSE,
    Estimate,
    HeightModel,
    MapRegistration,
    require,
)
from epitransfer.pipeline.core.geodesy.crs import MetricTransform
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.quality.span import measure_span
from epitransfer.pipeline.refine.control.checkpoints import ReferenceShift, shift_reference
from epitransfer.pipeline.refine.control.limits import PLAIN_GNSS
from epitransfer.pipeline.refine.control.open_ground import OpenGround
from epitransfer.pipeline.refine.control.reference_kinds import decide_kind, is_open_site
from epitransfer.pipeline.refine.control.reference_surface import (
    FEWEST_POINTS,
    ReferenceSurface,
    SurveyTraits,
    is_held_out,
)
from epitransfer.pipeline.refine.control.registration import (
    UP,
    Registration,
    find_own_covariances,
    has_open_ground,
    register_map,
    register_near,
)
from epitransfer.pipeline.refine.control.terrain_registration import MOST_SEARCHED, find_ground, register_ground
from epitransfer.pipeline.score.cloud_comparison import FusedPointIndex, PointCloud
from epitransfer.pipeline.score.map_errors import (
    check_map_sigmas,
    leave_unregistered,
    measure_map_errors,
    measure_reach,
)
from epitransfer.pipeline.score.reference import FrameView, LidarReference

MOST_POINTS = 12_000
"""More points do not register a map any better: their neighbours have the same errors."""
# A reference under a smaller share of the points does not stand for the whole map.
_WHOLE_SHARE = 0.5
_CROWN_SPACING_M = 0.9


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
class MapPoints:
    """The points of a run on disk."""

    index: FusedPointIndex
    dataset: PointDataset
    views: Sequence[FrameView]
    max_range_m: float
    held_out_block_m: float | None  # if the map is tied

    @property
    def datum_sigma(self) -> Floats:
        """(7,) as predicted. Points of earlier versions have none."""
        datum = self.dataset.datum
        return np.sqrt(np.diag(datum.covariance)) if datum else np.array(PLAIN_GNSS)

    def read(self, most: int) -> _Sample:
        """Up to so many of them, evenly spread."""
        centre_of = {view.frame_id: view.pose.centre for view in self.views}
        step = 1 + self.dataset.rows // most
        cloud = replace(self.index, step=step).near_cameras(np.array([*centre_of.values()]), self.max_range_m)
        nowhere = np.full(3, np.nan)
        seen_from = np.reshape([centre_of.get(name, nowhere) for name in require(cloud.frame_id)], (-1, 3))
        sights = cloud.p_in_enu_m - seen_from
        is_in_range = np.linalg.norm(sights, axis=1) <= self.max_range_m
        cloud = cloud.select(is_in_range)
        block_m = self.held_out_block_m
        is_unused = is_held_out(cloud.p_in_enu_m, block_m) if block_m else np.ones(len(cloud.p_in_enu_m), np.bool_)
        return _Sample(cloud, sights[is_in_range], is_unused, step, self.dataset.rows)


@dataclass(frozen=True, slots=True)
class _Comparison:
    """What the fit to either kind of reference needs."""

    points: MapPoints
    surface: ReferenceSurface
    stated_m: float | None  # the sigma of the tiles

    def with_kind(self, kind: HeightModel) -> _Comparison:
        return replace(self, surface=self.surface.with_kind(kind))


def fit_points(
    points: MapPoints, reference: LidarReference, rough: Estimate | None, traits: SurveyTraits, sigma_m: float | None
) -> RegisteredMap:
    """Decides the kind of the reference, and fits the map to it. It lies `rough` above; None if they do not overlap."""
    # A quarter of the blocks is held out.
    sample = points.read(MOST_POINTS * (4 if points.held_out_block_m else 1))
    if rough is None or sample.is_unused.sum() < FEWEST_POINTS:
        return RegisteredMap(leave_unregistered(NO_FIT), sample.points, kind=traits.kind or HeightModel.SURFACE)
    distance_m = float(np.median(np.linalg.norm(sample.sights[sample.is_unused], axis=1)))
    # Verticals diverge, so a survey that lies far above the map would seem larger.
    returns, _ = reference.raised(rough.value).read_under(points.views)
    returns[:, UP] -= rough.value
    surface = ReferenceSurface(returns, None, distance_m, sigma_m or 0.0, is_laser=True, traits=traits)
    comparison = _Comparison(points, surface, sigma_m)

    if decide_kind(surface, sample.points) is HeightModel.TERRAIN:
        found = _fit_ground(comparison.with_kind(HeightModel.TERRAIN))
        if found.fit or not is_open_site(sample.points, distance_m):
            return found
        # Where nothing stands, all points are ground, also those of a map that is too bent to form a layer.
        return replace(_fit_all(comparison.with_kind(HeightModel.SURFACE), sample), kind=HeightModel.TERRAIN)

    return _fit_all(comparison.with_kind(HeightModel.SURFACE), sample)


def _fit_all(comparison: _Comparison, sample: _Sample) -> RegisteredMap:
    surface = comparison.surface
    rows = np.flatnonzero(sample.is_unused)
    stated_m = require(sample.cloud.sigma_shape_m)[rows]
    fit = register_map(surface, sample.points[rows], sample.find_covariances(rows), stated_m)
    is_placed = fit is not None and np.diag(fit.shift_covariance)[:UP].max() < surface.step_m**2
    shift_m = fit.shift_m if fit and is_placed else np.zeros(3)
    is_covered = surface.covers(sample.points - shift_m)
    covered = rows[is_covered[rows]]
    if len(covered) < _WHOLE_SHARE * len(rows):
        # A small part does not show the shift in the middle of the whole map, so it gets its own.
        own = sample.find_covariances(covered)
        of_part = register_near(surface, sample.points[covered], own, shift_m, comparison.points.datum_sigma)
        if (of_part and of_part.fits) or not is_placed:
            fit, rows = of_part, covered
    if fit is None or not fit.fits:
        errors = _explain_misfit(surface, sample, covered)
        return RegisteredMap(errors, sample.points, covered_share=sample.to_share(is_covered.sum()))
    return _describe_fit(comparison, sample, fit, rows, covered)


def _explain_misfit(surface: ReferenceSurface, sample: _Sample, covered: Ints) -> MapRegistration:
    """A closed wood fits only by its crowns, and sparse returns do not show these."""
    points = sample.points[covered]
    is_sparse = surface.spacing_m > _CROWN_SPACING_M and len(points) >= FEWEST_POINTS
    has_plants = is_sparse and not is_open_site(points, surface.distance_m)
    if has_plants and not has_open_ground(surface.compare(points, sample.find_covariances(covered))):
        return leave_unregistered(TOO_COARSE) | MapRegistration(spacing_m=surface.spacing_m)
    return leave_unregistered(NO_FIT)


def _fit_ground(comparison: _Comparison) -> RegisteredMap:
    surface = comparison.surface
    sample = comparison.points.read(MOST_SEARCHED)
    places = sample.points[:, :2]
    # Ground returns have gaps under each house, so all between them counts as covered.
    covered = places[surface.covers(sample.points)]
    span = measure_span(covered, places, 0.0) if len(covered) else 0.0
    unfit = RegisteredMap(
        leave_unregistered(NO_GROUND),
        sample.points,
        kind=HeightModel.TERRAIN,
        ground=OpenGround.nowhere(),
        covered_share=span * sample.to_share(len(places)),
    )
    if (ground := find_ground(surface, sample.points)) is None:
        return unfit
    unused = ground.rows[sample.is_unused[ground.rows]]
    rows = unused[:: 1 + len(unused) // MOST_POINTS]
    own = sample.find_covariances(rows)
    if (fit := register_ground(surface, sample.points[rows], own, ground, comparison.points.datum_sigma)) is None:
        return unfit
    found = _describe_fit(comparison, sample, fit, rows, rows)
    errors = found.errors | MapRegistration(
        measured_share=sample.to_share(len(unused) * len(fit.measured_rows) / len(rows)),
        open_share=sample.to_share(len(ground.rows)),
        under_share=sample.to_share(ground.open.n_under),
        n_under=sample.step * ground.open.n_under,
    )
    return replace(found, errors=errors, kind=unfit.kind, ground=ground.open, covered_share=unfit.covered_share)


def _describe_fit(
    comparison: _Comparison, sample: _Sample, fit: Registration, rows: Ints, covered: Ints
) -> RegisteredMap:
    """For a fit of some rows of the sample. The reference can judge the `covered` ones."""
    surface = comparison.surface
    index = comparison.points.index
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
