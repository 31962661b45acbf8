"""Places a model whose shape the photos alone give, by `refine.control_points` or by `refine.distances`.

Ingest does this, so that the later stages see an ordinary flight. Refine then adjusts it to the same marks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any

import numpy as np

from epitransfer.pipeline.core.facts import (
    Cause,
    Contradiction,
    IngestFacts,
    MeasuredScene,
    ModelPlacement,
    Origin,
    PlacedBy,
    RecordedDatum,
    require,
)
from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geodesy.enu import EARTH, is_engineering
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, frame_at, with_map_datum
from epitransfer.pipeline.core.geodesy.vertical_datums import CONTROL, LOCAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.ingest.orientation.frame_corrections import find_common_sigmas
from epitransfer.pipeline.ingest.orientation.lens_checks import KnownScale, needs_height, needs_unit
from epitransfer.pipeline.ingest.orientation.oriented_tables import describe_model
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.ingest.orientation.revision import OrientedFlight
from epitransfer.pipeline.ingest.orientation.survey_placement import (
    ControlPlacement,
    TooFewPointsError,
    fit_survey,
    too_few_points_error,
)
from epitransfer.pipeline.ingest.orientation.surveyed_model import SurveyedModel, select_largest_part
from epitransfer.pipeline.inputs.control_points import (
    MarkablePhotos,
    control_datum,
    frame_at_survey,
    is_checkpoint,
    load_places,
    match_observations,
    site_coordinates_m,
)
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points
from epitransfer.pipeline.inputs.readers.text.known_lengths import surveyed_list
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Comparison, Datums, find_contradictions
from epitransfer.pipeline.refine.control.datum_shift import refuse_other_place
from epitransfer.pipeline.refine.control.length_lists import match_marked_lengths, read_length_lists
from epitransfer.pipeline.refine.control.limits import MISTAKE_SIGMAS
from epitransfer.pipeline.refine.control.mark_intersection import FIRST_MISS_RAD

# After a turn with a smaller cosine, the height above the ground of the model means nothing.
_SAME_VERTICAL = 0.95


@dataclass(frozen=True, slots=True)
class KnownSite:
    """Settings of later stages that only some flights need. Each is a function, so the caller learns which did."""

    control_points: Callable[[], str | None] = lambda: None
    control_height_datum: Callable[[], str | None] = lambda: None
    distances: Callable[[], str | Sequence[Any] | None] = lambda: None
    above_ground_m: Callable[[], float | str] = lambda: "auto"

    @classmethod
    def from_settings(cls, setting: Callable[[str], Any]) -> KnownSite:
        """From a function that knows each setting by its key."""
        return cls(
            control_points=partial(setting, "refine.control_points"),
            control_height_datum=partial(setting, "refine.control_height_datum"),
            distances=partial(setting, "refine.distances"),
            above_ground_m=partial(setting, "pair.above_ground_m"),
        )


def check_placing_files(site: KnownSite) -> None:
    """Reads the lists that will place the photos, so that their errors come before the orientation."""
    if named := surveyed_list(site.control_points()):
        load_control_points(named)
    elif distances := site.distances():
        read_length_lists(distances, site.control_points())


@dataclass(frozen=True, slots=True)
class FreeModel:
    """A model that its positions do not hold."""

    poses: Mapping[str, FirstPose]  # Of one connected part
    photos: MarkablePhotos  # All of the flight
    facts: IngestFacts
    common_sigma_m: Floats  # (3,) of the place that its positions give it

    @classmethod
    def of(cls, model: OrientedFlight, logged: IngestFacts) -> FreeModel:
        """The largest part of an orientation; `logged` are the facts before that."""
        poses = select_largest_part(model.found)
        paths = {frame.frame_id: frame.image for frame in model.log.frames}
        photos = MarkablePhotos(paths, {frame.frame_id: frame.gyro_track for frame in model.log.frames})
        common_m = np.median([find_common_sigmas(model.found, name) for name in poses], axis=0)
        return cls(poses, photos, logged | IngestFacts.of(describe_model(model)), common_m)


@dataclass(frozen=True, slots=True)
class AbsoluteOrientation:
    """Where a survey puts a model."""

    surveyed: SurveyedModel
    facts: IngestFacts  # All of the flight so far, in the frame of the survey


def fit_to_survey(site: KnownSite, model: FreeModel, geoid: float | str | None) -> AbsoluteOrientation | None:
    """By the control points, or else by known lengths; None if the model stays where it is."""
    facts = model.facts
    if named := surveyed_list(site.control_points()):
        try:
            return _place_by_control(site, model, named, geoid)
        except TooFewPointsError:
            # With positions, refine takes the shift that a single point gives.
            if facts.origin is None:
                raise
    if facts.has_unit or not (distances := site.distances()):
        return None
    scale, sigma = _fit_lengths(site, model, distances)
    moved = Similarity(scale, np.eye(3), np.zeros(3))
    placement = require(facts.placement) | ModelPlacement(by=PlacedBy.DISTANCES, scale_sigma=round(sigma, 5))
    facts |= IngestFacts(placement=placement, scene=_move_scene(facts.scene, moved), height_datum_why="a local frame")
    return AbsoluteOrientation(SurveyedModel(model.poses, moved, None, LOCAL, np.zeros(3)), facts)


def read_known_scale(
    site: KnownSite, model: OrientedFlight, logged: IngestFacts, geoid: float | str | None
) -> KnownScale:
    """Only what a doubtful focal length needs, since `ingest` depends on each setting that it reads."""
    height_m = None
    if needs_height(model.log, model.found) and (stated := site.above_ground_m()) != "auto":
        height_m = float(stated)
    if not needs_unit(model.log, model.found, height_m):
        return KnownScale(height_m)
    absolute = fit_to_survey(site, FreeModel.of(model, logged), geoid)
    return KnownScale(height_m, absolute.surveyed.survey_from_model.scale if absolute else None)


def _fit_lengths(site: KnownSite, model: FreeModel, distances: str | Sequence[Any]) -> tuple[float, float]:
    """The scale of the model, and its sigma as a share."""
    cameras = {name: pose.camera for name, pose in model.poses.items()}
    marked, _ = match_marked_lengths(distances, site.control_points(), model.photos, cameras)
    return marked.measure(model.poses, cameras, FIRST_MISS_RAD).fit_scale()


@dataclass(frozen=True, slots=True)
class _FittedControl:
    fit: ControlPlacement
    facts: IngestFacts  # With an origin, unless the list is in a site's own grid
    datum: RecordedDatum | None
    is_site: bool


def _fit_control(site: KnownSite, model: FreeModel, named: str, geoid: float | str | None) -> _FittedControl:
    listed = load_control_points(named)
    facts = logged = model.facts
    is_site = is_engineering(listed.crs)
    if all(is_checkpoint(point.name) for point in listed.points):
        raise too_few_points_error(named, "only checkpoints")
    stated = site.control_height_datum()
    if is_site:
        datum = MapDatum(CONTROL, CONTROL).to_record() if logged.origin else None
        places = site_coordinates_m(listed, stated)
    else:
        facts |= IngestFacts(world=EARTH, origin=logged.origin or Origin(**asdict(frame_at_survey(listed))))
        datum = control_datum(named, stated, facts, geoid)
        _, places, _ = load_places(named, stated, with_map_datum(facts, datum), geoid, "refine")
    cameras = {name: pose.camera for name, pose in model.poses.items()}
    points, _ = match_observations(listed, places, 1.0, model.photos, cameras)
    fit = fit_survey([point for point in points if not is_checkpoint(point.name)], model.poses, named)
    return _FittedControl(fit, facts, datum, is_site)


def _place_by_control(site: KnownSite, model: FreeModel, named: str, geoid: float | str | None) -> AbsoluteOrientation:
    logged = model.facts
    before = require(logged.placement)
    control = _fit_control(site, model, named, geoid)
    fit, facts, datum = control.fit, control.facts, control.datum
    moved = fit.survey_from_model
    if control.is_site and logged.origin:
        moved = _keep_place(moved, model.poses, logged.origin.height_m)
    facts |= IngestFacts(
        map_datum=datum,
        height_datum=datum.heights if datum else LOCAL,
        height_datum_why="that of the control points",
        takeoff_height_m=None,
        scene=_move_scene(facts.scene, moved),
    )
    placement = before | ModelPlacement(
        by=PlacedBy.CONTROL_POINTS,
        noise_m=np.round(fit.noise_m, 3).tolist(),
        scale_sigma=0.0,
        points=fit.points,
        misfit=round(fit.misfit, 4),
        in_row=fit.in_row,
    )
    if logged.origin:
        same_heights = MapDatum.from_facts(logged).frame_heights == require(datum).frame_heights
        placement |= _compare_with_log(model, moved, named, same_heights=same_heights)
    origin = frame_at(facts.origin) if facts.origin else None
    heights = datum.frame_heights if datum else LOCAL
    surveyed = SurveyedModel(model.poses, moved, origin, heights, fit.noise_m[[0, 0, 1]])
    return AbsoluteOrientation(surveyed, facts | IngestFacts(placement=placement))


def _middle(model: Mapping[str, FirstPose]) -> Floats:
    return np.asarray(np.mean([pose.centre for pose in model.values()], axis=0))


def _keep_place(site_from_model: Similarity, model: Mapping[str, FirstPose], origin_m: float) -> Similarity:
    """Scale, tilt and height from a site grid; heading and level place stay, since only the positions show them."""
    turn = site_from_model.rotation
    middle = _middle(model)
    heading = np.arctan2(turn[1, 0] - turn[0, 1], turn[0, 0] + turn[1, 1])
    moved = replace(site_from_model, rotation=rotation_from_vector(np.array([0.0, 0.0, -heading])) @ turn)
    wanted = np.append(middle[:2], site_from_model.points(middle)[2] - origin_m)
    return replace(moved, shift=moved.shift + wanted - moved.points(middle))


def _compare_with_log(model: FreeModel, moved: Similarity, where: str, *, same_heights: bool) -> ModelPlacement:
    """How far the control points move a model from its positions, and what their noise does not explain."""
    before = require(model.facts.placement)
    middle_m = _middle(model.poses)
    shift_m = moved.points(middle_m) - middle_m
    sigma_m = model.common_sigma_m
    refuse_other_place(shift_m, sigma_m, where)
    datums = SAME_DATUMS if same_heights else Datums(frozenset({Cause.DATUM}))
    contradictions = find_contradictions(Comparison.of_shift(shift_m, sigma_m), datums)
    if abs(np.log(moved.scale)) > MISTAKE_SIGMAS * max(before.scale_sigma, FIRST_MISS_RAD):
        contradictions.append(Contradiction(cause=Cause.SCALE, moved_m=[0.0] * 3, ratio=round(moved.scale, 4)))
    shift = np.round(shift_m, 3).tolist()
    return ModelPlacement(
        by=PlacedBy.CONTROL_POINTS, shift_m=shift, contradicts_log=bool(contradictions), contradictions=contradictions
    )


def _move_scene(scene: MeasuredScene | None, moved: Similarity) -> MeasuredScene | None:
    if not scene:
        return scene
    is_level = moved.rotation[2, 2] > _SAME_VERTICAL
    return scene | MeasuredScene(
        distance_m=scene.distance_m and moved.scale * scene.distance_m,
        above_ground_m=moved.scale * scene.above_ground_m if scene.above_ground_m and is_level else None,
    )
