"""What the process of one flight does: from its card to its deliverables and its web map."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from filelock import FileLock

from epitransfer.pipeline.core.errors import EmptyResultError, EpiTransferError, MissingInformationError
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.workflow_hints import WORKFLOW_FILE
from epitransfer.pipeline.products.report.web_list import SITE
from epitransfer.stages.commands.export import describe_earlier_deliveries
from epitransfer.stages.commands.run import RunResult, run_workflow
from epitransfer.stages.commands.seasons.card_settings import CardSettings
from epitransfer.stages.commands.seasons.cards import Card, Outcome
from epitransfer.stages.commands.seasons.earlier_flight import holds_other_flight, set_flight_aside
from epitransfer.stages.commands.seasons.last_call import LastCall
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.commands.sites import write_site
from epitransfer.stages.commands.summary import log_reasons, summarize_run
from epitransfer.stages.engine.config import Sections
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import resolve_workflow

_Layers = Sequence[tuple[str, Sections]]


def map_card(season: Season, card: Card, offered_jobs: Callable[[], int]) -> Outcome:
    """Raises the errors of `run`. If another call has this flight, it waits for that one."""
    with FileLock(season.state / f"{card.name}.lock", fallback_to_soft=False):
        say(f"== {card.name}, {datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC")
        WORKFLOW_FILE.set(card.workflow)
        outcome = _read_card(card)
        outcome = _map_with_settings(season, card, outcome, offered_jobs)
        if not outcome.has_map:
            return outcome
        earlier = describe_earlier_deliveries(RunFolder(season.runs / card.name), with_site=not season.has_sites)
        outcome = replace(outcome, warnings=[*outcome.warnings, *earlier])
        if not season.has_sites:
            return outcome
        try:
            site = season.deliveries / card.name / SITE
            write_site(season.runs / card.name, site, offered_jobs(), strict=season.options.strict)
        except (MissingInformationError, EmptyResultError) as error:
            say(f"note: no web map: {error.message}")
            return replace(outcome, lacks_site=True)
        return outcome


def _read_card(card: Card) -> Outcome:
    inputs, unused = card.find_inputs()
    for key, names in inputs.items():
        say(f"{key}: {', '.join(names)}")
    for note in unused:
        say(f"note: {note}")
    return Outcome(signature=card.signature, inputs=inputs, unused=unused)


def _map_with_settings(season: Season, card: Card, found: Outcome, offered_jobs: Callable[[], int]) -> Outcome:
    run = partial(_run_workflow, season, card, offered_jobs)
    if card.folder is None:
        _keep_other_flight(season, card, season.overrides)
        return replace(found, has_map=_finish(season, card, season.overrides, run(season.overrides)))
    settings = CardSettings(season, card, card.folder, found.inputs)
    _keep_other_flight(season, card, settings.list_layers())
    settings.select_control_rows()
    folder = RunFolder(season.runs / card.name)
    if settings.has_shared_inputs:
        if not (card.is_unchanged and folder.output_path("frames").exists()):
            run(settings.list_layers(), only_ingest=True)
        settings.place(folder)
    choice = settings.describe_choice()
    while True:
        warnings = list(settings.list_warnings())
        for text in warnings:
            say(f"warning: {text}")
        try:
            has_map = _finish(season, card, choice, run(settings.list_layers()))
            return replace(found, has_map=has_map, warnings=warnings)
        except EpiTransferError as error:
            # Tiles may lie beside a map and not under it. Only the stages can tell.
            if not settings.give_up_input(error.code):
                raise
            say(f"note: {error.message}")


def _keep_other_flight(season: Season, card: Card, layers: _Layers) -> None:
    sources = resolve_workflow(card.workflow, layers).sections.get("ingest")
    # The run reports sources that are missing.
    if sources and not sources.find_missing_sources() and holds_other_flight(season, card.name, sources):
        set_flight_aside(season, card.name)


def _run_workflow(
    season: Season, card: Card, offered_jobs: Callable[[], int], layers: _Layers, *, only_ingest: bool = False
) -> RunResult:
    options = season.options
    first, last = (None, "ingest") if only_ingest else (options.first, options.last)
    deliveries: Sections = {"export": {"folder": str(season.deliveries / card.name)}}
    return run_workflow(
        RunFolder(season.runs / card.name), card.workflow, {}, [("command line", deliveries), *layers],
        lidar=options.lidar, dense=options.dense, first=first, last=last, jobs=offered_jobs(),
        scheduler=options.scheduler, strict=options.strict, reference=options.reference, offered_jobs=offered_jobs,
        card=str(card.folder or ""),
    )  # fmt: skip


def _finish(season: Season, card: Card, choice: object, result: RunResult) -> bool:
    """Whether the workflow has led to a map that may be delivered; raises its refusal."""
    LastCall.save(season, card, choice)
    folder = RunFolder(season.runs / card.name)
    clearance = result.clearance
    for export in result.exports:
        say(f"{export.path}: {export.summary}")
    if clearance.judgement:
        log_reasons(folder)
        say(summarize_run(folder, acceptance=clearance.acceptance))
    # A map whose limits were not tested is not delivered.
    is_tested = clearance.acceptance is not None or "accept" not in folder.workflow
    return clearance.require() is not None and is_tested
