"""Stores flights in datasets, and only then removes what they replace. `collect` and `season` both do it here."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from epitransfer.pipeline.core.errors import EpiTransferError, InputError, MissingInformationError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.flight_days import DAY_NS, is_later_day
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset, has_automatic_id
from epitransfer.stages.commands.run_points import RunPoints

_Row = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class StoredFlight:
    """A flight whose present points are in a dataset."""

    flight: RunPoints
    dataset: FlightDataset
    outcome: str  # what was done
    replaced: list[str] = field(default_factory=list)  # the ids of its earlier states, which are gone now


def store_flights(
    flights: Sequence[RunPoints],
    store: Callable[[RunPoints], StoredFlight],
    datasets: Sequence[FlightDataset],
    set_aside: Collection[str] = (),
) -> tuple[list[StoredFlight], dict[RunPoints, EpiTransferError]]:
    """The flights that `store` has taken, and its errors for the others. It may add to `datasets`.

    After a stop at any write, the points and the table of some dataset have each flight. The next call ends the work.
    The photos of a later day do not complete a flight whose id a season has `set_aside`.
    """
    stored: list[StoredFlight] = []
    refused: dict[RunPoints, EpiTransferError] = {}
    for flight in flights:
        try:
            _check_id(flight, datasets)
            stored.append(store(flight))
        except (InputError, MissingInformationError) as error:
            refused[flight] = error
    for dataset in datasets:
        dataset.write_catalogue()

    given = {flight.flight_id for flight in flights}
    for dataset in datasets:
        if outdated := list(_list_outdated(dataset, stored, given, set_aside)):
            for flight_id in outdated:
                dataset.remove(flight_id)
            dataset.write_catalogue()
    return stored, refused


def withhold_flight(
    flight: RunPoints, dataset: FlightDataset, set_aside: Collection[str] = (), cards: Collection[str] = ()
) -> None:
    """Marks what a dataset has of an unfit flight, also from before a change of its photos.

    What another of the `cards` has given stays as it is. The next `write_catalogue` stores the marks.
    """
    # An id that a user has given twice stands for another flight.
    with suppress(MissingInformationError):
        _check_id(flight, [dataset])
        successors = [StoredFlight(flight, dataset, "withheld")]
        for flight_id, row in dataset.rows.items():
            is_of_other_card = row["name"] in cards and row["name"] != flight.card
            if not is_of_other_card and (
                flight_id == flight.flight_id or _find_heirs(row, dataset, successors, set_aside)
            ):
                dataset.withhold(flight_id, require(flight.judgement))


def _check_id(flight: RunPoints, datasets: Sequence[FlightDataset]) -> None:
    """Raises an error if a user has given the id of a stored flight to another one."""
    for dataset in datasets:
        row = dataset.rows.get(flight.flight_id)
        if row is None or not flight.is_named or row["key"] == flight.key:
            continue
        photos = dataset.read_photos(flight.flight_id)
        if photos and flight.photos and not photos & flight.photos.keys() and not _has_other_frames(row, flight):
            raise MissingInformationError(
                "E-COLLECT-03", f"another flight of the dataset has the id {flight.flight_id}", where=dataset.location,
                hint="remove ingest.flight_id, or give this flight its own",
            )  # fmt: skip


def _list_outdated(
    dataset: FlightDataset, stored: Sequence[StoredFlight], given: set[str], set_aside: Collection[str]
) -> Iterator[str]:
    """The flights that have moved to another dataset, and those that have another id now."""
    homes = {one.flight.flight_id: one.dataset for one in stored}
    for flight_id, row in dataset.rows.items():
        if homes.get(flight_id, dataset) is not dataset:
            yield flight_id
        elif flight_id not in given and (heirs := _find_heirs(row, dataset, stored, set_aside)):
            for heir in heirs:
                heir.replaced.append(flight_id)
            yield flight_id


def _find_heirs(
    row: _Row, dataset: FlightDataset, stored: Sequence[StoredFlight], set_aside: Collection[str]
) -> list[StoredFlight]:
    """Those that are the flight of a row. A flight gets another id with each change of its photos."""
    near = [one for one in stored if _may_be_same(row, one.flight)]
    photos = dataset.read_photos(row["flight_id"]) if near else set()
    heirs = [one for one in near if one.flight.continues(photos)]

    def is_later_state(one: StoredFlight) -> bool:
        shared = photos & one.flight.photos.keys()
        if not shared:
            return _has_other_frames(row, one.flight)
        return 2 * len(shared) > len(photos) and (one in heirs or row["flight_id"] not in set_aside)

    of_card = [one for one in near if one.flight.card and one.flight.card == row["name"]]
    if own := [*filter(is_later_state, of_card)]:
        return own
    if not has_automatic_id(row):
        return []
    if all(one.flight.card is None for one in heirs):
        heirs = [one for one in heirs if _corrects(one.flight, photos)]
    inherited = photos & set().union(*(one.flight.photos for one in heirs))
    return heirs if 2 * len(inherited) > len(photos) else []


def _corrects(flight: RunPoints, photos: set[str]) -> bool:
    """Whether a run is these photos with some added, removed or edited. If not, it may be meant as a second flight."""
    removed = photos - flight.photos.keys()
    added = flight.photos.keys() - photos
    if not removed:
        return bool(added)
    # Two overlapping parts of a site each have several photos that the other lacks.
    return not flight.is_named and (len(removed) == 1 or len(added) <= 1)


def _may_be_same(row: _Row, flight: RunPoints) -> bool:
    """By their times. A flight of one day does not stand for a row that also has a later one."""
    if is_later_day(row["last_time"], row["first_time"]):
        return not is_later_day(row["last_time"], flight.points.last_time_ns)
    # A log may correct the clock of the photos, also that of a card.
    is_same_card = flight.card is not None and flight.card == row["name"]
    times_ns = row["last_time"], flight.points.last_time_ns
    return is_same_card or None in times_ns or abs(times_ns[0] - times_ns[1]) < DAY_NS


def _has_other_frames(row: _Row, flight: RunPoints) -> bool:
    """A longer video or bag may give other frames of the same flight."""
    if row["first_time"] is None or is_later_day(flight.points.last_time_ns, row["last_time"]):
        return False
    return flight.spans_time(row["first_time"], row["last_time"])
