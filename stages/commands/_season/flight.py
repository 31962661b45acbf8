"""What the process of one flight does: from its card to its deliverables and its web map."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime

from filelock import FileLock

from pipeline.engine._acceptance import refuse_unaccepted
from pipeline.engine._workflow_hints import WORKFLOW_FILE
from pipeline.engine.config import Sections, load_workflow
from pipeline.engine.errors import EmptyResultError, MissingInformationError
from pipeline.engine.progress import say
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.verdict import refuse_unusable
from pipeline.report.web_list import SITE
from stages.commands._folder_inputs import find_flight_inputs
from stages.commands._season.cards import Card, Outcome, compose_card_sections
from stages.commands._season.layout import Season
from stages.commands._summary import log_reasons, summarize_run
from stages.commands.run import accept_finished_run, judge_finished_run, run_workflow
from stages.commands.sites import write_site
from stages.runs.registry import CONFIG_MODELS


def map_card(season: Season, card: Card, offered_jobs: Callable[[], int]) -> Outcome:
    """Raises the errors of `run --strict`. If another call has this flight, it waits for that one."""
    with FileLock(season.state / f"{card.name}.lock", fallback_to_soft=False):
        say(f"== {card.name}, {datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC")
        WORKFLOW_FILE.set(card.workflow)
        outcome = _read_card(card)
        layers = [("command line", _compose_sections(season, card, outcome)), *season.options.overrides]
        outcome = replace(outcome, has_map=_run(season, card, layers, offered_jobs))
        if not (outcome.has_map and season.options.has_sites):
            return outcome
        try:
            write_site(season.runs / card.name, season.deliveries / card.name / SITE, offered_jobs())
        except (MissingInformationError, EmptyResultError) as error:
            say(f"note: no web map: {error.message}")
            return replace(outcome, lacks_site=True)
        return outcome


def _read_card(card: Card) -> Outcome:
    if card.folder is None:
        return Outcome(signature=card.signature)
    inputs, unused = (card.before.inputs, card.before.unused) if card.is_unchanged else find_flight_inputs(card.folder)
    for key, names in inputs.items():
        say(f"{key}: {', '.join(names)}")
    for note in unused:
        say(f"note: {note}")
    return Outcome(signature=card.signature, inputs=inputs, unused=unused)


def _compose_sections(season: Season, card: Card, found: Outcome) -> Sections:
    sections: Sections = {"export": {"folder": str(season.deliveries / card.name)}}
    if card.folder is None:
        return sections
    return sections | compose_card_sections(card.folder, found.inputs, load_workflow(card.workflow, CONFIG_MODELS))


def _run(season: Season, card: Card, layers: list[tuple[str, Sections]], offered_jobs: Callable[[], int]) -> bool:
    """Whether the workflow has led to a map."""
    options = season.options
    folder = RunFolder(season.runs / card.name)
    records, exports = run_workflow(
        folder, card.workflow, {}, layers, lidar=options.lidar, dense=options.dense, first=options.first,
        last=options.last, jobs=offered_jobs(), scheduler=options.scheduler, strict=True, reference=options.reference,
        offered_jobs=offered_jobs,
    )  # fmt: skip
    for export in exports:
        say(f"{export.path}: {export.summary}")
    judgement = judge_finished_run(folder, records)
    acceptance = accept_finished_run(folder, records)
    if judgement:
        log_reasons(folder)
        say(summarize_run(folder, acceptance=acceptance))
    refuse_unaccepted(acceptance, folder.root)
    refuse_unusable(judgement, folder.root)
    # A map whose limits were not tested is not delivered.
    return judgement is not None and (acceptance is not None or folder.accept is None)
