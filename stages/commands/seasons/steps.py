"""A whole season, from its checks to its table."""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from multiprocessing.connection import wait
from pathlib import Path

from filelock import FileLock

from epitransfer.pipeline.core.errors import (
    EpiTransferError,
    MissingDependencyError,
    TooManyFailuresError,
    UsageError,
    run_checks,
)
from epitransfer.pipeline.core.extras import EXTRAS, install_command
from epitransfer.pipeline.core.files.locks import check_locks
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.progress import list_first, pluralize, say
from epitransfer.pipeline.core.workers.executors import DaskExecutor, import_quickly
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset
from epitransfer.pipeline.products.report.web_list import write_list
from epitransfer.stages.commands.export import check_export_formats
from epitransfer.stages.commands.export_requests import check_destination
from epitransfer.stages.commands.folder_inputs import SOURCE_KEYS
from epitransfer.stages.commands.run_points import check_dataset
from epitransfer.stages.commands.seasons.board import Board
from epitransfer.stages.commands.seasons.cards import Card, list_names, open_card
from epitransfer.stages.commands.seasons.collection import Collection, collect_cards
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.commands.seasons.processes import Call
from epitransfer.stages.commands.seasons.schedule import Schedule
from epitransfer.stages.commands.seasons.table import SeasonFlight, list_deliveries, list_flights, write_table
from epitransfer.stages.commands.workers import load_kernels
from epitransfer.stages.engine.config import Configuration, Sections, load_workflow
from epitransfer.stages.engine.registry import CONFIG_MODELS, STAGES, name_module
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import check_sections, resolve_workflow, select_stages


@dataclass(frozen=True, slots=True)
class SeasonResult:
    """What a call has left."""

    flights: Sequence[SeasonFlight]
    table: Path
    collection: Collection
    failed: Sequence[str]  # the cards of this call that are not delivered, or not in the dataset

    def raise_failures(self) -> None:
        """Raises an error with exit code 8 if there are any."""
        if self.failed:
            raise TooManyFailuresError(
                "E-SEASON-02", f"{pluralize(len(self.failed), 'flight')} failed; the others are done",
                where=str(self.table), found=list_first(self.failed),
                hint="the column `problem` has the cause of each; the same command continues",
            )  # fmt: skip


def map_season(season: Season, jobs: int) -> SeasonResult:
    """Maps all cards that are not up to date. A flight that fails stops no other."""
    names = list_names(season)
    season.write_first_workflow()
    cards = [open_card(season, name) for name in names if season.options.flight in (None, name)]
    season.state.mkdir(parents=True, exist_ok=True)
    check_locks(season.runs / ".flights.lock")
    stages = _check_before_flights(season, cards)
    if not all(card.is_unchanged for card in cards):
        _prepare_flights(stages, jobs)
    with Board(len(cards)) as board:
        outcomes = Schedule(season, cards, jobs).run(board)
    # Another call may end at the same time.
    with FileLock(season.runs / ".flights.lock", fallback_to_soft=False):
        collection = collect_cards(season, sorted(name for name, one in outcomes.items() if one.has_map), names)
        flights = list_flights(season, names, outcomes, collection)
        table = write_table(season, flights, collection)
        if season.has_sites or (season.deliveries / "index.html").exists():
            write_list(season.deliveries, list_deliveries(flights))
    failed = sorted({*collection.refused, *(name for name, outcome in outcomes.items() if outcome.exit_code)})
    return SeasonResult(flights, table, collection, failed)


def outlive_terminal() -> None:
    """Ignores the signal that a closing terminal sends. The processes of the flights inherit that."""
    # Windows has no such signal, and only the main thread may set one.
    with suppress(AttributeError, ValueError):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)


def _check_before_flights(season: Season, cards: Sequence[Card]) -> set[str]:
    """Raises what would stop all flights. Returns the stages that they will need."""
    # Clients of a cluster or a storage leave threads behind, and then no flight could start as a copy of this process.
    call = Call(partial(_check_season, season, cards), 1)
    try:
        while not call.poll():
            wait([call.messages], 1.0)
    finally:
        call.stop()
    if isinstance(call.outcome, EpiTransferError):
        raise call.outcome
    return call.outcome or set()


def _check_season(season: Season, cards: Sequence[Card], _: Callable[[], int]) -> set[str]:
    stages = {"ingest"}
    checks: list[Callable[[], object]] = [partial(_check_dataset, season), partial(_check_sites, season)]
    if any(card.folder for card in cards):
        checks.insert(0, lambda: stages.update(_check_workflow(season).sections))
    if season.options.scheduler:
        checks.append(partial(_check_cluster, season.options.scheduler, season.state))
    run_checks(*checks)
    for card in cards:
        # A workflow of one card stops only that flight.
        with suppress(EpiTransferError):
            stages.update(_read_own_stages(season, card))
    return stages | ({"dense"} if season.options.dense else set())


def _read_own_stages(season: Season, card: Card) -> set[str]:
    """Those that the file of a card names. Warns if it has a whole workflow that drops the limits of the season."""
    if card.folder:
        return {*load_workflow(card.additions, CONFIG_MODELS)} if card.additions else set()
    own = load_workflow(card.workflow, CONFIG_MODELS)
    if "accept" not in own and "accept" in load_workflow(season.workflow, CONFIG_MODELS):
        say(
            f"warning: {card.name} is not held to [accept] of the season: {card.workflow.name} names its sources, and "
            "so is a whole workflow. Copy the section into it; or remove the sources, and it adds to season.toml"
        )
    return {*own}


def _check_workflow(season: Season) -> Configuration:
    options = season.options
    if not (typed := load_workflow(season.workflow, CONFIG_MODELS)):
        raise UsageError(
            "E-SEASON-03", "the workflow of the season is empty", where=str(season.workflow),
            hint="delete it, and the same command writes the usual one",
        )  # fmt: skip
    if ignored := [f"ingest.{key}" for key in SOURCE_KEYS if key in typed.get("ingest", {})]:
        say(f"warning: {', '.join(ignored)} in {season.workflow.name} is not used: each card has its own")
    of_a_card: Sections = {"ingest": {**dict.fromkeys(SOURCE_KEYS), "photos": str(season.cards)}}
    dense: Sections = {"dense": {}} if options.dense else {}
    layers = [("command line", of_a_card), *season.overrides, ("default", dense)]
    configuration = resolve_workflow(season.workflow, layers)
    folder = RunFolder(season.state)
    check_sections(folder, configuration, select_stages(configuration, None, None))
    if "export" in configuration.sections:
        check_export_formats(folder, configuration)
    return configuration


def _check_dataset(season: Season) -> None:
    if "://" not in season.dataset:
        check_destination(season.state, Path(season.dataset) / "points")
    folder = OutputFolder(season.dataset)
    with folder.open_scratch() as scratch:
        check_dataset(FlightDataset(folder, scratch), "points", season.options.crs, is_plain=season.options.is_plain)


def _check_sites(season: Season) -> None:
    if season.has_sites and not EXTRAS["webmap"].is_installed:
        raise MissingDependencyError(
            "E-INSTALL-01", "the web maps of a season need more packages", expected="those of epitransfer[webmap]",
            hint=f"{install_command('webmap')}; or leave the web maps out: --no-sites, or SITES=no for make",
        )  # fmt: skip


def _check_cluster(address: str, folder: Path) -> None:
    with DaskExecutor(address, folder):
        pass


def _prepare_flights(sections: set[str], jobs: int) -> None:
    """Compiles and imports once what each flight would. Their processes start as copies of this one."""
    stages = [name for name in STAGES if name in sections]
    load_kernels(stages, jobs)
    for name in stages:
        import_quickly(name_module(name))
