"""refine: refines the logged poses with the matches."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa

from pipeline.engine.causes import describe_contradictions
from pipeline.engine.errors import InputError
from pipeline.engine.facts import (
    Cause,
    CheckpointErrors,
    IngestFacts,
    LengthFit,
    ModelPlacement,
    ObservationKind,
    PlacedBy,
    RefineFacts,
    require,
)
from pipeline.engine.findings import describe_flight_shift
from pipeline.engine.progress import pluralize
from pipeline.engine.stage import Context
from pipeline.engine.tables import parquet_files
from pipeline.flight import Flight, overruled_poses_from_table, select
from pipeline.geodesy.enu import LOCAL_WORLD, is_engineering
from pipeline.geodesy.map_datum import MapDatum
from pipeline.geodesy.vertical_datums import TAKEOFF
from pipeline.geometry.poses import CameraPose
from pipeline.georeferencing.control_points import (
    GroundControlPoint,
    image_paths,
    is_checkpoint,
    load_surveyed_points,
    match_observations,
    site_coordinates_m,
    with_expected_datum,
)
from pipeline.readers.text.control_points import load_control_points
from pipeline.readers.text.known_lengths import surveyed_list
from pipeline.refinement.control.agreement import SAME_DATUMS, Datums
from pipeline.refinement.control.length_scale import (
    LengthScale,
    MapLengths,
    MarkedLengths,
    describe_lengths,
    measure_scale_sigma,
    scale_flight,
    warn_of_lengths,
)
from pipeline.refinement.control.mark_intersection import REFINED_MISS_RAD
from pipeline.refinement.control.reference_surface import ReferenceSurface
from pipeline.refinement.feature_tracks import PairInliers, TrackShard
from pipeline.refinement.flight._control_path import NO_DATUM, WeightedControl, describe_control, weigh_control
from pipeline.refinement.flight._datum_fit import PLACES, with_logged_datum
from pipeline.refinement.flight._final_checks import find_contested_frames, restore_log
from pipeline.refinement.flight._hand_eye import describe_mount, with_rigid_mount
from pipeline.refinement.flight.bundle_adjustment import logged_flight, refine_flight
from pipeline.refinement.flight.control_noise import with_noise
from pipeline.refinement.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from pipeline.refinement.flight.refined_flight import RefinedFlight, covisible_pairs
from pipeline.refinement.flight.surface_ties import MOST_POINTS
from pipeline.refinement.flight.survey_checks import (
    checkpoint_errors,
    warn_of_checkpoints,
    warn_of_few_points,
    with_refined_poses,
)
from pipeline.refinement.flight_tracks import FlightTracks
from pipeline.refinement.match_shards import MatchShard, PairRefiner, match_shards
from pipeline.refinement.pair.refined_pair import FLIGHT, PAIR, RefinedFrame, RefinedPair
from pipeline.refinement.pair.relative_pose import best_frame_poses
from pipeline.refinement.refined_poses import cameras_table, covariances_table, poses_table
from pipeline.refinement.refinement_summary import (
    STATISTICS,
    measure_refinement,
    summarize_refinement,
    warn_of_refinement,
)
from pipeline.refinement.tie_matches import TieMatches, build_tie_tracks, find_lost_ties, read_ties
from stages.runs.length_inputs import load_marked_lengths, read_length_lists
from stages.runs.loading import add_orientation, find_control_points, load_flight
from stages.runs.settings import RefineConfig

_REPLACED = re.compile(r", \w+ from matches between photos")


@dataclass(frozen=True, slots=True)
class _Survey:
    """What holds the map, and what checks it."""

    log: Flight
    control: Sequence[GroundControlPoint]
    checkpoints: Sequence[GroundControlPoint]
    surface: ReferenceSurface | None
    lengths: MarkedLengths | None
    scale_sigma: float  # of all priors, as a share
    weighted: WeightedControl | None = None  # it has the blunders too, which `control` then lacks
    length_scale: LengthScale | None = None


def run(config: RefineConfig, context: Context, options: AdjustmentOptions = DEFAULT_OPTIONS) -> str:
    """Refines the poses; writes `features`, `relative_poses`, `poses`, `pose_covariances`, `refined_cameras`."""
    log, ingested = _load_log(context), context.facts_of(IngestFacts)
    near = covisible_pairs(log)
    shards = match_shards(log, parquet_files(context.input_path("matches")))
    joined = FlightTracks.build(list(log.logged_poses), shards, context.scratch, context.map_each)
    tracks = joined.write(context.output_path("features"), context.map_each, for_adjustment=config.mode == FLIGHT)
    lost, of_ties = _load_ties(context, log, joined) if config.mode == FLIGHT else ([], [])
    # Where both kinds of tracks have a pair, the later residuals judge it.
    tracks = [*(replace(shard, is_wide=True) for shard in of_ties), *tracks]
    to_tie = joined.sample(MOST_POINTS, context.map_each) if config.reference else ()
    adjust = partial(refine_flight, tracks=tracks, near=near, run=context.map_each, options=options, tie_tracks=to_tie)
    adjust = partial(adjust, sources=_name_sources(context.read("frames")))
    survey, flight = _load_survey(context, config, log, partial(adjust, log)), None
    datums = _find_datums(context) if survey.control or survey.surface else SAME_DATUMS
    of_checks = RefineFacts()
    if config.mode == FLIGHT:
        to_survey = partial(_adjust_to_survey, adjust, placement=ingested.placement, datums=datums, options=options)
        survey, flight, of_checks = _adjust_and_check(to_survey, survey, _load_overruled(context, log))
        flight = replace(flight, rejected_pairs=joined.rejected)
    final = flight or logged_flight(log, near)
    if flight is None:
        final = replace(final, errors=with_logged_datum(log, joined.sample(PLACES, context.map_each), final.errors))
    statistics, frames = _write_pairs(context, config.mode, log, final, shards)
    context.write("pose_covariances", covariances_table(final.errors))
    context.write("poses", poses_table(frames, final.cameras))
    refined = cameras_table(context.read("cameras"), context.read("frames"), final.cameras, final.lens_errors)
    context.write("refined_cameras", refined)
    facts = measure_refinement(statistics, flight) | of_checks
    facts |= RefineFacts(joints=[[one.ref, one.src] for one in lost if (one.ref, one.src) not in final.set_aside])
    parameters = flight.systematic_errors if flight else ()
    warnings = [*warn_of_refinement(facts, parameters), *map(describe_flight_shift, facts.flight_shifts)]
    warnings += describe_mount(ingested.rigid_mount, parameters)
    if flight is not None and survey.weighted:
        where = str(config.control_points)
        of_control, found_wrong = describe_control(survey.weighted, flight, ingested.placement, datums, where)
        if not survey.checkpoints:
            found_wrong += warn_of_few_points(require(of_control.control_points).points)
        facts, warnings = facts | of_control, [*found_wrong, *warnings]
    if facts.reference and (found := facts.reference.contradictions):
        warnings.append(f"the reference contradicts the log and the photos: {describe_contradictions(found)}")
    if flight is not None and survey.checkpoints:
        facts |= _checkpoint_facts(survey.checkpoints, log, flight, config.control_sigma_m)
        warnings += warn_of_checkpoints(survey.checkpoints, log, flight)
    summary = summarize_refinement(pluralize(len(log.pairs), "pair"), config.mode, facts, parameters)
    if flight is not None and survey.lengths:
        measured = _measure_lengths(survey.lengths, flight)
        compared = _compare_lengths(measured, survey.length_scale, with_refined_poses(log, flight))
        facts, summary = facts | RefineFacts(distances=compared), f"{summary}; {describe_lengths(compared)}"
        warnings += [*measured.warnings, *warn_of_lengths(compared)]
    for warning in warnings:
        context.warn(warning)
    context.record_facts(facts)
    return summary


def _load_log(context: Context) -> Flight:
    log = add_orientation(context, load_flight(context, "cameras", "pairs"))
    if (ingested := context.facts_of(IngestFacts)).height_datum == TAKEOFF and ingested.origin:
        log = log.with_barometric_heights(ingested.origin.height_m)
    return with_rigid_mount(log, ingested.rigid_mount) if ingested.rigid_mount else log


def _load_overruled(context: Context, log: Flight) -> dict[str, CameraPose]:
    return overruled_poses_from_table(context.read("first_poses")) if log.first_poses else {}


def _load_ties(context: Context, log: Flight, joined: FlightTracks) -> tuple[list[TieMatches], list[TrackShard]]:
    """The pairs of the orientation that `match` lacks, and the tracks through them; older run folders have none."""
    stored = read_ties(context.read("tie_matches")) if context.input_path("tie_matches").exists() else ()
    ties = [one for one in stored if one.ref in log.logged_poses and one.src in log.logged_poses]
    lost = find_lost_ties(ties, joined.inliers)
    return lost, build_tie_tracks(ties, list(log.logged_poses), context.scratch, through=lost)


def _name_sources(frames: pa.Table) -> dict[str, str]:
    """By frame, the sources of its logged pose, without what the photos have replaced."""
    rows = frames.select(["frame_id", "pose_source"]).to_pylist()
    return {row["frame_id"]: _REPLACED.sub("", row["pose_source"]) for row in rows}


def _load_survey(
    context: Context, config: RefineConfig, log: Flight, adjust_freely: Callable[[], RefinedFlight]
) -> _Survey:
    points, surface = _load_control(context, config, log, adjust_freely)
    control = [point for point in points if not is_checkpoint(point.name)]
    checkpoints = [point for point in points if is_checkpoint(point.name)]
    scale_sigma = _scale_sigma(config, context.facts_of(IngestFacts))
    return _Survey(log, control, checkpoints, surface, _load_lengths(context, config, log), scale_sigma)


def _adjust_and_check(
    adjust: Callable[[_Survey], tuple[_Survey, RefinedFlight]], given: _Survey, overruled: Mapping[str, CameraPose]
) -> tuple[_Survey, RefinedFlight, RefineFacts]:
    """Adjusts the flight, and does so again if it confirms logged values that the orientation has overruled."""
    survey, flight = adjust(given)
    facts = RefineFacts()
    restored = restore_log(given.log, overruled, flight)
    if restored.attitudes or restored.positions:
        survey, flight = adjust(replace(given, log=restored.log))
        facts = RefineFacts(attitudes_restored=restored.attitudes, positions_restored=restored.positions)
    if contested := find_contested_frames(given.log, overruled, flight):
        facts |= RefineFacts(frames_contested=contested)
    return survey, flight, facts


def _adjust_to_survey(
    adjust: Callable[..., RefinedFlight],
    survey: _Survey,
    placement: ModelPlacement | None,
    datums: Datums,
    options: AdjustmentOptions,
) -> tuple[_Survey, RefinedFlight]:
    """The survey with the priors and sigmas that the adjustment has used, and its result."""
    adjust = partial(adjust, tilt_sigma_rad=_tilt_sigma_rad(placement), scale_sigma=survey.scale_sigma)
    if survey.control:
        weighted = weigh_control(adjust, survey.log, survey.control, placement, datums, options)
        survey = replace(survey, log=weighted.log, control=weighted.used, weighted=weighted)
        if weighted.noise_m is not None:
            survey = replace(survey, checkpoints=with_noise(survey.checkpoints, weighted.noise_m))
            adjust = partial(adjust, shift_sigma_m=weighted.shared_m)
        # The reference is compared with a map in the datum of the points.
        datums = SAME_DATUMS
    held = partial(adjust, reference=survey.surface, datums=datums, control=survey.control)
    survey, flight = _adjust_to_lengths(held, survey, held(survey.log), placement)
    if placement:
        # Its priors are the poses of the model, and no observations.
        groups = (
            one for one in flight.groups if one.kind not in {ObservationKind.POSITIONS, ObservationKind.ATTITUDES}
        )
        flight = replace(flight, groups=tuple(groups), flight_shifts=())
    return survey, flight


def _adjust_to_lengths(
    adjust: Callable[..., RefinedFlight], survey: _Survey, flight: RefinedFlight, placement: ModelPlacement | None
) -> tuple[_Survey, RefinedFlight]:
    """Adjusts a flight again, with the known lengths that do not contradict it."""
    if not survey.lengths:
        return survey, flight
    log = survey.log
    has_no_size = placement is not None and placement.by is PlacedBy.DISTANCES
    map_sigma = np.inf if has_no_size else measure_scale_sigma(with_refined_poses(log, flight))
    size = _measure_lengths(survey.lengths, flight).weigh_against(map_sigma)
    if not size.observed:
        return survey, flight
    if has_no_size or survey.scale_sigma:
        # All priors share one error of scale, which is no unknown of the adjustment.
        middle_m = 0.0 if has_no_size else np.mean([pose.centre for pose in log.priors.values()], axis=0)
        survey = replace(survey, log=scale_flight(log, size.scale, middle_m), scale_sigma=size.sigma)
    flight = adjust(survey.log, scale_sigma=survey.scale_sigma, lengths=size.observed)
    return replace(survey, length_scale=size), flight


def _find_datums(context: Context) -> Datums:
    """What the log claims to have in common with the control points, or else with the reference."""
    ingested, recorded = context.facts_of(IngestFacts), RefineFacts.of(context.recorded_facts)
    if ingested.placement and ingested.placement.by is PlacedBy.CONTROL_POINTS:
        return NO_DATUM
    if recorded.site_grid:
        return Datums(frozenset({Cause.PLACE, Cause.DATUM, Cause.TURN}))
    is_same = MapDatum.from_facts(ingested).frame_heights == require(recorded.map_datum).frame_heights
    height_m = None if ingested.height_datum == TAKEOFF else require(ingested.origin).height_m
    return Datums(frozenset() if is_same else frozenset({Cause.DATUM}), height_m)


def _tilt_sigma_rad(placement: ModelPlacement | None) -> float:
    """That of a model which noisy positions have levelled; one control point only shifts it."""
    return float(np.radians(placement.tilt_sigma_deg)) if placement and placement.by is PlacedBy.POSITIONS else 0.0


def _find_survey(config: RefineConfig) -> str | None:
    """`control_points`, unless that list only has the marks for the known lengths."""
    return surveyed_list(config.control_points) if config.distances else config.control_points


def _scale_sigma(config: RefineConfig, ingested: IngestFacts) -> float:
    """The sigma of the scale of all prior positions, as a share; 0 if the adjustment knows it, or without a unit."""
    if ingested.placement:
        return ingested.placement.scale_sigma
    return config.trajectory_scale_sigma if ingested.world == LOCAL_WORLD else 0.0


def _load_lengths(context: Context, config: RefineConfig, log: Flight) -> MarkedLengths | None:
    if not config.distances:
        return None
    lengths, warnings = load_marked_lengths(
        config.distances, config.control_points, context.read("frames"), log.cameras
    )
    for text in warnings:
        context.warn(text)
    return lengths


def _measure_lengths(lengths: MarkedLengths, flight: RefinedFlight) -> MapLengths:
    poses = {name: frame.placed for name, frame in flight.frames.items()}
    return lengths.measure(poses, flight.cameras, REFINED_MISS_RAD)


def _compare_lengths(measured: MapLengths, size: LengthScale | None, refined: Flight) -> LengthFit:
    if size and size.is_by_lengths:
        return measured.compare(size.sigma) | LengthFit(scale_sigma=round(size.sigma, 6))
    return measured.compare(measure_scale_sigma(refined))


def _load_control(
    context: Context, config: RefineConfig, log: Flight, adjust_freely: Callable[[], RefinedFlight]
) -> tuple[list[GroundControlPoint], ReferenceSurface | None]:
    """Control points with checkpoints, and the reference. The first of both that holds the map gives it its datum."""

    def load_surface() -> ReferenceSurface | None:
        if not config.reference:
            return None
        from stages.runs.reference_inputs import load_reference_surface  # noqa: PLC0415 - slow, and most have none

        return load_reference_surface(context, config, log)

    if (named := _find_survey(config)) is None:
        return [], load_surface()
    listed, site = load_control_points(named), None
    settings = "refine", named, config.control_height_datum, config.control_sigma_m, log.cameras
    if all(is_checkpoint(point.name) for point in listed.points):
        surface = load_surface()
        return find_control_points(context, *settings), surface
    if is_engineering(listed.crs) and context.facts_of(IngestFacts).world != LOCAL_WORLD:
        from pipeline.refinement.control.site_calibration import calibrate_site  # noqa: PLC0415 - as above

        images = image_paths(context.read("frames"))
        marked, _ = match_observations(listed, site_coordinates_m(listed), config.control_sigma_m, images, log.cameras)
        control = [point for point in marked if not is_checkpoint(point.name)]
        site = calibrate_site(control, with_refined_poses(log, adjust_freely()), named)
        context.record_facts(RefineFacts(site_grid=site))
    return find_control_points(context, *settings, site), load_surface()


def _checkpoint_facts(
    points: Sequence[GroundControlPoint], log: Flight, flight: RefinedFlight, sigma_m: float
) -> RefineFacts:
    from pipeline.evaluation.checkpoints import checkpoint_metrics  # noqa: PLC0415 - slow, and most flights have none

    errors = checkpoint_errors(points, log, flight)
    left_out = sorted({one.name for one in points} - {one.name for one in errors})
    found = checkpoint_metrics(errors, sigma_m)
    return RefineFacts(
        checkpoints=CheckpointErrors.of(found) if found else None,
        checkpoint_places_m={one.name: one.surveyed_m.round(3).tolist() for one in points},
        checkpoints_left_out=left_out,
        checkpoints_far_off=sorted(one.name for one in points if one.name in left_out and len(one.frames) > 1),
    )


def _write_pairs(
    context: Context, mode: str, log: Flight, final: RefinedFlight, shards: Sequence[MatchShard]
) -> tuple[pa.Table, Mapping[str, RefinedFrame]]:
    """Writes `relative_poses`; returns its columns STATISTICS, and the final pose of each frame."""
    lenses = {}
    if mode == PAIR:
        lenses = replace(log, lens_errors={name: one.main for name, one in final.lens_errors.items()}).lenses()

    def refiner(shard: MatchShard) -> PairRefiner:
        frames = shard.log.logged_poses
        return PairRefiner(shard, mode, final.subset(frames) if mode == FLIGHT else None, select(lenses, frames))

    statistics: list[pa.Table] = []
    pairs: list[tuple[PairInliers, RefinedPair]] = []

    def rows() -> Iterator[pa.Table]:
        for some, refined in context.map_each(
            PairRefiner.refine_shard, map(refiner, shards), "shards", total=len(shards)
        ):
            statistics.append(some.select(STATISTICS))
            pairs.extend(refined)
            yield some

    context.write_batches("relative_poses", rows())
    return pa.concat_tables(statistics), best_frame_poses(final.frames, pairs) if mode == PAIR else final.frames


def preflight(config: RefineConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that control points, lengths and reference can be read and converted to the ENU frame."""
    expected, geoid = with_expected_datum(setting, IngestFacts.of(facts)), setting("ingest.geoid")
    if config.distances:
        read_length_lists(config.distances, config.control_points)
    elif config.control_points and not surveyed_list(config.control_points):
        raise InputError(
            "E-CONTROL-01", "the control points have no coordinates, or all the same", where=config.control_points,
            hint="write the coordinates of each point into its rows, or give lengths between them: refine.distances",
        )  # fmt: skip
    if named := _find_survey(config):
        load_surveyed_points(named, config.control_height_datum, expected, geoid, "refine")
    if config.reference is not None:
        from stages.runs.reference_inputs import check_reference  # noqa: PLC0415 - slow, and most have none

        check_reference(config, expected, geoid)
