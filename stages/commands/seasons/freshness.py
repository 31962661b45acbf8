"""What the next call of a season would have to do. Nothing is mapped or written."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from epitransfer.pipeline.core.errors import EpiTransferError, TooManyFailuresError
from epitransfer.pipeline.core.export_settings import ExportConfig, ExportFile, Product
from epitransfer.pipeline.products.report.web_list import SITE
from epitransfer.stages.commands.export import list_due_exports
from epitransfer.stages.commands.run_check import check_run
from epitransfer.stages.commands.run_points import open_run_points
from epitransfer.stages.commands.seasons.card_settings import CardSettings
from epitransfer.stages.commands.seasons.cards import Card, list_names, open_card
from epitransfer.stages.commands.seasons.collection import set_copies_aside
from epitransfer.stages.commands.seasons.datasets import read_datasets
from epitransfer.stages.commands.seasons.last_call import LastCall
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.commands.seasons.schedule import describe_problem
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import stored_configuration


class Freshness(StrEnum):
    """That of a card, in the words for a stage."""

    FRESH = "fresh"
    STALE = "stale"
    MISSING = "missing"
    FAILED = "failed"
    UNFIT = "unfit"  # fresh, but its map is unusable or fails [accept]

    @property
    def is_due(self) -> bool:
        """Whether the next call has work with the card."""
        return self not in (Freshness.FRESH, Freshness.UNFIT)


@dataclass(frozen=True, slots=True)
class CardState:
    """A row of `status`."""

    flight: str  # the name of its card
    status: Freshness
    because: str = ""


def list_card_states(season: Season) -> list[CardState]:
    """Each card counts with the options of the call that has last mapped it."""
    season = replace(season, is_read_only=True)
    names = list_names(season)
    calls = {name: LastCall.load(season, name) for name in names}
    states = {name: _check_card(season, name, call) for name, call in calls.items()}
    fresh = {name: call.season for name, call in calls.items() if call and states[name].status is Freshness.FRESH}
    for same_dataset in {one.dataset: one for one in fresh.values()}.values():
        mapped = [name for name, one in fresh.items() if one.dataset == same_dataset.dataset]
        states |= {one.flight: one for one in _check_dataset(same_dataset, mapped, names)}
    return list(states.values())


def _check_card(season: Season, name: str, call: LastCall | None) -> CardState:
    card = open_card(call.season if call else season, name)
    last = card.before
    if last.exit_code and not (call and last.exit_code == TooManyFailuresError.exit_code):
        return CardState(name, Freshness.FAILED, last.problem)
    if not (season.runs / name).is_dir():
        return CardState(name, Freshness.MISSING, "not mapped yet")
    if call is None:
        return CardState(name, Freshness.STALE, "this version of `season` has not finished it")
    try:
        return _check_mapped_card(call, card)
    except EpiTransferError as error:
        return CardState(name, Freshness.STALE, describe_problem(error))


def _check_mapped_card(call: LastCall, card: Card) -> CardState:
    season = call.season
    folder = RunFolder(season.runs / card.name)
    configuration = stored_configuration(folder)
    check = check_run(folder, configuration)
    # An unusable map gets no files either.
    if check.due and not check.refusal:
        name, row = next(iter(check.due.items()))
        return CardState(card.name, Freshness.STALE, f"{name}: {row.because}")
    if not call.has_given(card, _choose_again(season, card, folder)):
        return CardState(card.name, Freshness.STALE, "its run has other settings or inputs than it would get now")
    if check.refusal:
        return CardState(card.name, Freshness.UNFIT, describe_problem(check.refusal))
    if card.before.exit_code:
        # The surface of its web map has missed a limit.
        return CardState(card.name, Freshness.UNFIT, card.before.problem)
    if _has_map(season, card.name) and not card.before.lacks_site and _needs_site(season, folder, configuration):
        return CardState(card.name, Freshness.STALE, f"export: {SITE}")
    return CardState(card.name, Freshness.FRESH)


def _has_map(season: Season, card: str) -> bool:
    return "fuse" in RunFolder(season.runs / card).workflow


def _choose_again(season: Season, card: Card, folder: RunFolder) -> object:
    if card.folder is None:
        return season.overrides
    inputs, _ = card.find_inputs()
    settings = CardSettings(season, card, card.folder, inputs)
    if settings.has_shared_inputs:
        settings.place(folder)
    return settings.describe_choice()


def _needs_site(season: Season, folder: RunFolder, configuration: Configuration) -> bool:
    exports = configuration.sections.get("export") or ExportConfig()
    if not season.has_sites or any(file.to.rstrip("/") == SITE for file in exports.files):
        return False
    site = ExportFile(to=SITE, product=Product.WEBMAP)
    only_site = ExportConfig(files=(site,), folder=str(season.deliveries / folder.root.name), area=exports.area)
    sections = {**configuration.sections, "export": only_site}
    return bool(list_due_exports(folder, replace(configuration, sections=sections)))


def _check_dataset(season: Season, fresh: Sequence[str], cards: Sequence[str]) -> list[CardState]:
    """The states of those fresh cards that the datasets or the tables lack."""
    mapped = [name for name in fresh if _has_map(season, name)]
    for suffix in (".csv", ".parquet"):
        # Beside a table that the user has changed, ours has a number.
        if not any(season.root.glob(f"flights*{suffix}")):
            return [CardState(name, Freshness.STALE, f"flights{suffix} is missing") for name in fresh]
    try:
        datasets = read_datasets(season)
        flights = [open_run_points(season.runs / name, dense=False, strict=True, card=name) for name in mapped]
        flights, _ = set_copies_aside(flights, datasets, {*cards} - {*mapped})
        lacking = [str(flight.card) for flight in flights if not any(map(flight.is_current_in, datasets))]
    except EpiTransferError as error:
        return [CardState(name, Freshness.STALE, describe_problem(error)) for name in mapped]
    return [CardState(name, Freshness.STALE, "the dataset lacks its points") for name in lacking]
