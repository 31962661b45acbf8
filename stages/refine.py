"""refine: refines the logged poses with the matches."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import IngestFacts, PairFacts
from epitransfer.pipeline.core.flight import Flight, overruled_poses_from_table
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.control_points import load_surveyed_points, with_expected_datum
from epitransfer.pipeline.inputs.readers.text.known_lengths import surveyed_list
from epitransfer.pipeline.quality.causes import describe_contradictions
from epitransfer.pipeline.quality.findings import describe_flight_shift
from epitransfer.pipeline.refine.control.length_lists import read_length_lists
from epitransfer.pipeline.refine.control.length_scale import describe_lengths
from epitransfer.pipeline.refine.flight.hand_eye import describe_mount, with_rigid_mount
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from epitransfer.pipeline.refine.refinement_summary import summarize_refinement, warn_of_refinement
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.refine.step import RefinedPoses, RefineInputs, RefineOutputs, refine_poses
from epitransfer.pipeline.refine.tie_matches import TieMatches, read_ties
from epitransfer.stages.engine.loading import add_orientation, load_flight
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.survey_inputs import find_surveyed_list, load_survey


def run(config: RefineConfig, context: Context, options: AdjustmentOptions = DEFAULT_OPTIONS) -> str:
    """Refines the poses; writes `features`, `relative_poses`, `poses`, `pose_covariances`, `refined_cameras`."""
    inputs = _load(config, context, options)
    outputs = RefineOutputs(context.output_path("features"), context.output_path("relative_poses"))
    refined = refine_poses(inputs, config, outputs, context)
    for name, table in refined.tabulate(inputs.frames, context.read("cameras")).items():
        context.write(name, table)
    context.record_facts(refined.facts)
    for warning in _list_warnings(refined, inputs.ingested):
        context.warn(warning)
    return _summarise(refined, len(inputs.log.pairs), config.mode)


def _load(config: RefineConfig, context: Context, options: AdjustmentOptions) -> RefineInputs:
    log = _load_log(context)
    distances = context.facts_of(PairFacts).distances
    return RefineInputs(
        frames=context.read("frames"),
        log=log,
        matches=context.input_path("matches"),
        ingested=context.facts_of(IngestFacts),
        tie_matches=_load_ties(context),
        overruled=overruled_poses_from_table(context.read("first_poses")) if log.first_poses else {},
        survey=partial(load_survey, context, config, log),
        distance_m=distances.scene_m if distances else None,
        rules=options,
    )


def _load_log(context: Context) -> Flight:
    log = add_orientation(context, load_flight(context, "cameras", "pairs"))
    ingested = context.facts_of(IngestFacts)
    if ingested.barometer_zero_m is not None and ingested.origin:
        log = log.with_barometric_heights(ingested.origin.height_m - ingested.barometer_zero_m)
    return with_rigid_mount(log, ingested.rigid_mount) if ingested.rigid_mount else log


def _load_ties(context: Context) -> Iterator[TieMatches]:
    """Run folders of early versions have none."""
    if context.input_path("tie_matches").exists():
        yield from read_ties(context.read("tie_matches"))


def _list_warnings(refined: RefinedPoses, ingested: IngestFacts) -> Iterator[str]:
    facts = refined.facts
    yield from refined.fit.control_problems
    yield from warn_of_refinement(facts, refined.flight.systematic_errors)
    yield from map(describe_flight_shift, facts.flight_shifts)
    yield from describe_mount(ingested.rigid_mount, refined.flight.systematic_errors)
    if facts.reference and (contradictions := facts.reference.contradictions):
        yield f"the reference contradicts the log and the photos: {describe_contradictions(contradictions)}"
    yield from refined.fit.check_problems


def _summarise(refined: RefinedPoses, n_pairs: int, mode: str) -> str:
    summary = summarize_refinement(pluralize(n_pairs, "pair"), mode, refined.facts, refined.flight.systematic_errors)
    if refined.facts.distances is not None:
        summary += f"; {describe_lengths(refined.facts.distances)}"
    return summary


def preflight(config: RefineConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that control points, lengths and reference can be read and converted to the ENU frame."""
    expected = with_expected_datum(setting, IngestFacts.of(facts))
    geoid = setting("ingest.geoid")
    if config.distances:
        read_length_lists(config.distances, config.control_points)
    elif config.control_points and not surveyed_list(config.control_points):
        raise InputError(
            "E-CONTROL-01",
            "the control points have no coordinates, or all the same",
            where=config.control_points,
            hint="write the coordinates of each point into its rows, or give lengths between them: refine.distances",
        )
    if named := find_surveyed_list(config):
        load_surveyed_points(named, config.control_height_datum, expected, geoid, "refine")
    if config.reference is not None:
        from epitransfer.stages.engine.reference_inputs import check_reference  # noqa: PLC0415 - slow, and most have none

        check_reference(config, expected, geoid)
