"""Brings the dataset up to date with the cards, so that it holds each flight once.

A flight is known by its photos: its card may have been completed, renamed or copied since the last call.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pipeline.engine.errors import EpiTransferError, MissingInformationError, ResourceError
from pipeline.engine.output_folder import OutputFolder
from pipeline.engine.progress import say
from pipeline.exports.flight_dataset import FlightDataset, has_automatic_id, shorten_digests
from pipeline.geodesy.crs import crs_height_datum
from pipeline.geodesy.crs_texts import crs_label
from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import horizontal_part
from pipeline.geodesy.vertical_datums import UNCONVERTIBLE
from stages.commands._run_points import RunPoints, check_dataset, collect_flight, list_dataset_doubts, open_run_points
from stages.commands._season.layout import Season

_Row = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Collection:
    """What has become of the mapped cards, by their names."""

    rows: Mapping[str, _Row] = field(default_factory=dict)  # of the whole dataset, by flight_id
    copies: Mapping[str, str] = field(default_factory=dict)  # each with the card that stands for it
    refused: Mapping[str, EpiTransferError] = field(default_factory=dict)
    crs: str | None = None


@dataclass(frozen=True, slots=True)
class _Flight:
    name: str
    run: RunPoints
    photos: set[str]

    @property
    def heights(self) -> str:
        """The same for all flights whose heights can share a dataset; empty for those with a datum."""
        datum = crs_height_datum(self.run.points.crs)
        return datum if datum in UNCONVERTIBLE else ""

    def is_copy_of(self, other: _Flight) -> bool:
        """Two names that a user has given mean two flights, even of the same photos."""
        is_named_apart = self.run.is_named and other.run.is_named and self.run.flight_id != other.run.flight_id
        return not is_named_apart and 2 * len(self.photos & other.photos) > len(self.photos)


def check_place(season: Season) -> None:
    """Raises an error if the dataset cannot be read or written."""
    folder = OutputFolder(season.dataset)
    with folder.open_scratch() as scratch:
        check_dataset(FlightDataset(folder, scratch), "points", None)


def update_dataset(season: Season, mapped: Sequence[str], cards: Sequence[str]) -> Collection:
    """Adds the flights that this call has `mapped`. Those of the other `cards`, and of cards that are gone, stay."""
    refused: dict[str, EpiTransferError] = {}
    flights = []
    for name in mapped:
        try:
            run = open_run_points(season.runs / name, dense=False)
            flights.append(_Flight(name, run, shorten_digests(run.read_photo_digests())))
        except EpiTransferError as error:
            refused[name] = error
    folder = OutputFolder(season.dataset)
    with folder.open_scratch() as scratch:
        dataset = FlightDataset(folder, scratch)
        waiting = {*cards} - {*mapped}
        flights, copies = _set_copies_aside(flights, dataset, waiting)
        _remove_earlier_selves(dataset, flights)
        taken: dict[str, str] = {}
        for flight in _put_usual_first(flights):
            try:
                _check_id(flight, taken)
                collect_flight(dataset, flight.run, None, flight.name)
                taken[flight.run.flight_id.casefold()] = flight.name
            except ResourceError:
                raise
            except EpiTransferError as error:
                refused[flight.name] = error
        dataset.write_catalogue()
    for text in list_dataset_doubts(dataset):
        say(f"warning: {text}")
    return Collection(dataset.rows, copies, refused, crs_label(dataset.crs) if dataset.crs else None)


def _set_copies_aside(
    flights: Sequence[_Flight], dataset: FlightDataset, waiting: set[str]
) -> tuple[list[_Flight], dict[str, str]]:
    """Of several cards with one flight, that with most photos counts; a copy's name is usually the longer one.

    A card that is `waiting` for another call counts with what the dataset has of it.
    """
    held = {
        row["name"]: dataset.read_photos(flight_id) for flight_id, row in dataset.rows.items() if row["name"] in waiting
    }
    originals: list[_Flight] = []
    copies = {}
    for flight in sorted(flights, key=lambda one: (-len(one.photos), len(one.name), one.name)):
        rivals = [other.name for other in originals if flight.is_copy_of(other)]
        rivals += [name for name, photos in held.items() if not flight.run.is_named and set() < flight.photos <= photos]
        if rivals:
            copies[flight.name] = rivals[0]
        else:
            originals.append(flight)
    return originals, copies


def _remove_earlier_selves(dataset: FlightDataset, flights: Sequence[_Flight]) -> None:
    """A flight gets another id with each change of its photos."""
    by_id = {flight.run.flight_id: flight for flight in flights}
    for flight_id, row in list(dataset.rows.items()):
        if flight_id not in by_id and (heirs := _find_heirs(row, dataset.read_photos(flight_id), flights)):
            dataset.remove(flight_id)
            say(f"note: in the dataset, {' and '.join(heirs)} replaces {flight_id}, an earlier state of that flight")
    # Flights may have gained a height datum, which the dataset can follow only as a whole.
    if dataset.crs and (heights := crs_height_datum(dataset.crs)) in UNCONVERTIBLE:
        is_outdated = [flight_id in by_id and by_id[flight_id].heights != heights for flight_id in dataset.rows]
        for flight_id in list(dataset.rows) if all(is_outdated) else ():
            dataset.remove(flight_id)


def _find_heirs(row: _Row, photos: set[str], flights: Sequence[_Flight]) -> list[str]:
    """The cards that now have the flight of a row."""
    heirs = [flight for flight in flights if flight.photos & photos]
    if own := [one.name for one in flights if one.name == row["name"] and (one in heirs or _is_at_same_time(row, one))]:
        return own
    inherited = set().union(*(flight.photos & photos for flight in heirs))
    return [flight.name for flight in heirs] if has_automatic_id(row) and 2 * len(inherited) > len(photos) else []


def _is_at_same_time(row: _Row, flight: _Flight) -> bool:
    """A longer video or bag may give other frames."""
    return row["first_time"] is not None and flight.run.spans_time(row["first_time"], row["last_time"])


def _put_usual_first(flights: Sequence[_Flight]) -> list[_Flight]:
    """The first flight gives a new dataset its CRS, which must suit as many others as possible."""
    placed = [flight for flight in flights if not is_engineering(flight.run.points.crs)]
    kinds = {flight.name: (flight.heights, horizontal_part(flight.run.points.crs).name) for flight in placed}
    counts = Counter(kinds.values())

    def rank(flight: _Flight) -> tuple[int, bool, str]:
        return -counts[kinds.get(flight.name, ("", ""))], bool(flight.heights), flight.name

    return sorted(flights, key=rank)


def _check_id(flight: _Flight, taken: Mapping[str, str]) -> None:
    """Some disks do not tell capitals from small letters."""
    if other := taken.get(flight.run.flight_id.casefold()):
        raise MissingInformationError(
            "E-COLLECT-03", f"two flights have the id {flight.run.flight_id}", found=f"{other} and {flight.name}",
            hint="remove ingest.flight_id, or give each card a workflow with its own",
        )  # fmt: skip
