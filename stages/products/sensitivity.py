"""sensitivity: shows how errors of the logged poses change the depths, with and without refinement."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain, islice

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import ScoreFacts, SensitivityFacts
from epitransfer.pipeline.core.flight import pair_poses_from_table
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.quality.score_bases import SENSITIVITY_FILE
from epitransfer.pipeline.score.depth_samples import evenly_spaced_rows
from epitransfer.pipeline.score.scoring import to_json
from epitransfer.pipeline.score.sensitivity import (
    ACROSS,
    ALONG,
    UP,
    ReferenceTable,
    SensitivityJob,
    curve_rows,
    error_tolerance,
    injected_errors,
    split_flight_lines,
    summarize_tolerance,
)
from epitransfer.pipeline.score.settings import SensitivityConfig
from epitransfer.stages.engine.loading import load_flight
from epitransfer.stages.engine.score_inputs import load_depth_options
from epitransfer.stages.engine.stage import Context

_PAIRS_PER_SHARD = 2


def run(config: SensitivityConfig, context: Context) -> str:
    """Injects errors into some pairs of each flight line; writes `sensitivity.json`."""
    options = load_depth_options(context)
    options = replace(options, max_range_m=config.max_range_m or options.limits.max_range_m)
    scores, dense = context.input_path("scores"), context.facts_of(ScoreFacts).correspondence == "dense"
    reference = ReferenceTable.of(scores, context.input_path("depths"), options.methods[0], dense=dense)
    if dense:
        context.warn(
            "sensitivity compares with the depths of this run, not with LiDAR; to compare with LiDAR, set "
            "score.correspondence=sparse and run again"
        )
    flight, with_reference = load_flight(context, "refined_cameras", "poses", "pairs"), reference.pairs()
    flight = replace(flight, pairs={name: pair for name, pair in flight.pairs.items() if name in with_reference})
    if not flight.pairs:
        raise _no_reference_error(reference, 0)
    lines = [
        [line[row] for row in evenly_spaced_rows(len(line), config.max_pairs_per_take)]
        for line in split_flight_lines(flight)
    ]
    values = _errors_by_kind(config)
    cases = injected_errors(values)
    placed = pair_poses_from_table(context.read("relative_poses"))
    job = SensitivityJob(context.input_path("matches"), reference, flight, flight.lenses(), placed, options, cases)
    pairs = [pair for line in lines for pair in line]
    found = chain.from_iterable(context.map(job.run_pairs, pairs, shard=_PAIRS_PER_SHARD, label="pairs"))
    rows = [
        row
        for number, line in enumerate(lines, start=1)
        for row in curve_rows(f"take {number}", list(islice(found, len(line))), values, cases, options.methods)
    ]
    if not any(row["n"] for row in rows):
        raise _no_reference_error(reference, len(pairs))
    context.record_item_counts(len(pairs), 0)
    context.record_facts(SensitivityFacts(reference=reference.kind))
    limits = error_tolerance(rows, options.methods[0], reference.kind)
    result = {"reference": reference.kind, "method": options.methods[0], "withstood": limits, "curves": rows}
    (context.output_path("sensitivity") / SENSITIVITY_FILE).write_text(to_json(result), encoding="utf-8")
    tolerance = summarize_tolerance(options.methods[0], limits)
    return f"{tolerance}; {pluralize(len(lines), 'flight line')}, compared with {reference.kind}"


def _no_reference_error(reference: ReferenceTable, pairs: int) -> EmptyResultError:
    return EmptyResultError(
        "E-SENS-01",
        "all depths with a reference were rejected, so there is nothing to compare",
        where=str(reference.place),
        found=f"{pluralize(pairs, 'pair')} with a reference, none with an accepted depth",
        expected=f"depths with a reference ({reference.kind}) that were not rejected",
        hint="the column `reason` of the tables in depths/ tells why each was rejected",
    )


def _errors_by_kind(config: SensitivityConfig) -> dict[str, tuple[float, ...]]:
    angles = {"yaw": config.yaw_deg, "pitch": config.pitch_deg, "roll": config.roll_deg}
    return {**dict.fromkeys((ALONG, ACROSS, UP), config.translation_m), **angles}
