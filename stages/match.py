"""match: finds matching points in both images of every selected pair, guided by the first poses."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import IngestFacts, PairFacts
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.match.matcher_factory import choose_matcher_device
from epitransfer.pipeline.match.settings import MatchConfig
from epitransfer.pipeline.match.step import MatchedPairs, MatchInputs, match_pairs
from epitransfer.stages.engine.loading import add_orientation, load_flight, read_overlaps
from epitransfer.stages.engine.stage import Context


def run(config: MatchConfig, context: Context) -> str:
    """Extracts the features of each image, matches the pairs and writes `matches`."""
    matched = match_pairs(_load(context), config, context.output_path("matches"), context)
    context.record_facts(matched.facts)
    context.record_item_counts(matched.n_pairs, matched.n_without_inliers)
    if matched.n_reused:
        context.print_message(f"match: {matched.n_reused} of {matched.n_pairs} pairs reused from the last run")
    for note in matched.notes:
        context.warn(note)
    return _summarise(matched)


def _load(context: Context) -> MatchInputs:
    flight = add_orientation(context, load_flight(context, "cameras", "pairs", "images"))
    if not flight.pairs:
        raise EmptyResultError(
            "E-PAIR-01", "no pair of frames can give depth", hint="to see why: epitransfer run --out RUN --to pair"
        )
    return MatchInputs(
        frames=context.read("frames"),
        flight=flight,
        ingested=context.facts_of(IngestFacts),
        paired=context.facts_of(PairFacts),
        overlaps=read_overlaps(context, flight),
        earlier_matches=context.earlier_files("matches"),
        version=context.stage.version,
    )


def _summarise(matched: MatchedPairs) -> str:
    summary = f"{matched.n_inliers} inliers of {matched.n_matches} matches in {pluralize(matched.n_pairs, 'pair')}"
    if matched.facts.pairs_by_sift:
        summary += f", {matched.facts.pairs_by_sift} matched by SIFT"
    if matched.n_reduced:
        summary += f", {matched.n_reduced} at a smaller size for lack of fine detail"
    if matched.n_without_inliers:
        summary += f", {matched.n_without_inliers} without inliers"
    return summary


def preflight(config: MatchConfig, setting: Callable[[str], Any], facts: Mapping[str, Any]) -> None:
    """Checks that the files and the device of the matcher are available."""
    del setting, facts
    config.source_files()
    choose_matcher_device(config.matcher, config.device)
