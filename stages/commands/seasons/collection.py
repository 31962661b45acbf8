"""Brings the datasets up to date with the cards, so that they hold each flight once.

A flight is known by its photos: its card may have been completed, renamed or copied since the last call.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Any

from epitransfer.pipeline.core.errors import EpiTransferError, MissingInformationError
from epitransfer.pipeline.core.flight_days import is_later_day
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.geodesy.vertical_datums import UNCONVERTIBLE
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset
from epitransfer.stages.commands.app import environment_error
from epitransfer.stages.commands.dataset_update import StoredFlight, store_flights, withhold_flight
from epitransfer.stages.commands.run_points import (
    RunPoints,
    list_dataset_doubts,
    open_run_points,
    open_unfit_flight,
    warn_of_flight,
)
from epitransfer.stages.commands.seasons.datasets import SeasonDatasets, open_datasets, read_datasets
from epitransfer.stages.commands.seasons.layout import Season
from epitransfer.stages.engine.results import read_label
from epitransfer.stages.engine.run_folder import RunFolder


@dataclass(frozen=True, slots=True)
class Collection:
    """What has become of the mapped cards, by their names."""

    datasets: Sequence[FlightDataset] = ()  # the first, and those beside it that have flights
    copies: Mapping[str, str] = field(default_factory=dict)  # each with the card that stands for it
    refused: Mapping[str, EpiTransferError] = field(default_factory=dict)

    def list_rows(self) -> list[tuple[FlightDataset, Mapping[str, Any]]]:
        """Each flight with its dataset."""
        return [(dataset, row) for dataset in self.datasets for row in dataset.rows.values()]


def collect_cards(season: Season, mapped: Sequence[str], cards: Sequence[str]) -> Collection:
    """Adds the flights that this call has `mapped`. Those of the other `cards`, and of cards that are gone, stay.

    Those of cards whose maps are unfit now are marked.
    A dataset that cannot be written is the problem of these flights. It must not cost the table of the season.
    """
    try:
        return _update_datasets(season, mapped, {*cards} - {*mapped})
    except (EpiTransferError, OSError) as error:
        if (known := error if isinstance(error, EpiTransferError) else environment_error(error)) is None:
            raise
        collection = Collection(refused=dict.fromkeys(mapped, known))
    with suppress(EpiTransferError, OSError):
        return replace(collection, datasets=read_datasets(season))
    return collection


def _update_datasets(season: Season, mapped: Sequence[str], waiting: set[str]) -> Collection:
    refused: dict[str, EpiTransferError] = {}
    flights = []
    for name in mapped:
        try:
            flights.append(open_run_points(season.runs / name, dense=False, strict=season.options.strict, card=name))
        except EpiTransferError as error:
            refused[name] = error
    unfit = filter(None, (open_unfit_flight(season.runs / name, name) for name in sorted({*waiting, *refused})))
    set_aside = list_set_aside(season)
    with open_datasets(season) as datasets:
        for flight, dataset in product(unfit, datasets.all):
            withhold_flight(flight, dataset, set_aside, {*mapped, *waiting})
        flights, copies = set_copies_aside(flights, datasets.all, waiting)
        flights, twins = _set_twins_aside(_put_usual_first(flights))
        for flight in flights:
            warn_of_flight(flight)
        stored, left_out = _store(flights, datasets, set_aside)
    refused |= {str(flight.card): error for flight, error in (twins | left_out).items()}
    for one in stored:
        for earlier in one.replaced:
            say(f"note: in the dataset, {one.flight.card} replaces {earlier}, an earlier state of that flight")
    filled = [dataset for dataset in datasets.all if dataset.rows or dataset is datasets.first]
    for text in (text for dataset in filled for text in list_dataset_doubts(dataset)):
        say(f"warning: {text}")
    return Collection(filled, copies, refused)


def list_set_aside(season: Season) -> set[str]:
    """The ids of the flights that have a run, but no card."""
    ids = set()
    for run in season.runs.iterdir():
        # The user may keep other folders there.
        with suppress(EpiTransferError, OSError):
            if not (season.cards / run.name).is_dir() and not (season.cards / f"{run.name}.toml").is_file():
                ids.add(read_label(RunFolder(run)).flight_id)
    return ids


def _store(
    flights: Sequence[RunPoints], datasets: SeasonDatasets, set_aside: set[str]
) -> tuple[list[StoredFlight], dict[RunPoints, EpiTransferError]]:
    stored, refused = store_flights(flights, datasets.store, datasets.all, set_aside)
    if not datasets.first.rows:
        # All its flights have left it, as they do when they gain a height datum. Programs read this one.
        store_flights([one.flight for one in stored], datasets.store_anew, datasets.all, set_aside)
    return stored, refused


def set_copies_aside(
    flights: Sequence[RunPoints], datasets: Sequence[FlightDataset], waiting: set[str]
) -> tuple[list[RunPoints], dict[str, str]]:
    """Of several cards with one flight, that with most photos counts; a copy's name is usually the longer one.

    A card that is `waiting` for another call counts with what the datasets have of it.
    """
    held = [
        (row, dataset.read_photos(flight_id))
        for dataset in datasets
        for flight_id, row in dataset.rows.items()
        if row["name"] in waiting
    ]
    originals: list[RunPoints] = []
    copies = {}
    for flight in sorted(flights, key=lambda one: (-len(one.photos), len(str(one.card)), one.card)):
        rivals = [str(other.card) for other in originals if _is_copy(flight, other)]
        rivals += [row["name"] for row, photos in held if _is_part(flight, row, photos)]
        if rivals:
            copies[str(flight.card)] = rivals[0]
        else:
            originals.append(flight)
    return originals, copies


def _is_copy(flight: RunPoints, other: RunPoints) -> bool:
    """Two names that a user has given mean two flights, even of the same photos."""
    if flight.is_named and other.is_named and flight.flight_id != other.flight_id:
        return False
    shared = flight.photos.keys() & other.photos
    return 2 * len(shared) > len(flight.photos) and other.continues(shared) and flight.continues(shared)


def _is_part(flight: RunPoints, row: Mapping[str, Any], photos: set[str]) -> bool:
    if flight.is_named or not set() < flight.photos.keys() <= photos:
        return False
    return not is_later_day(row["last_time"], flight.points.last_time_ns)


def _put_usual_first(flights: Sequence[RunPoints]) -> list[RunPoints]:
    """The first flight gives a new dataset its CRS: one with a height datum, that suits as many others as possible."""

    def find_kind(flight: RunPoints) -> tuple[str, str]:
        datum = crs_height_datum(flight.points.crs)
        return datum if datum in UNCONVERTIBLE else "", horizontal_part(flight.points.crs).name

    placed = [flight for flight in flights if not is_engineering(flight.points.crs)]
    kinds = {flight: find_kind(flight) for flight in placed}
    counts = Counter(kinds.values())
    ranked = sorted(placed, key=lambda flight: (bool(kinds[flight][0]), -counts[kinds[flight]], flight.card))
    return [*ranked, *(flight for flight in flights if flight not in kinds)]


def _set_twins_aside(flights: Sequence[RunPoints]) -> tuple[list[RunPoints], dict[RunPoints, EpiTransferError]]:
    """Of those with one id, the first counts. Some disks do not tell capitals from small letters."""
    first: dict[str, RunPoints] = {}
    refused: dict[RunPoints, EpiTransferError] = {}
    for flight in flights:
        if (other := first.setdefault(flight.flight_id.casefold(), flight)) is not flight:
            refused[flight] = MissingInformationError(
                "E-COLLECT-03", f"two flights have the id {flight.flight_id}", found=f"{other.card} and {flight.card}",
                hint="remove ingest.flight_id, or give each card its own in cards/NAME.toml",
            )  # fmt: skip
    return list(first.values()), refused
