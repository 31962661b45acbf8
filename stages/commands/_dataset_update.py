"""Stores flights in datasets, and only then removes what they replace. `collect` and `season` both do it here."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pipeline.engine._flight_days import DAY_NS, is_later_day
from pipeline.engine.errors import EpiTransferError, InputError, MissingInformationError
from pipeline.exports.flight_dataset import FlightDataset, has_automatic_id
from stages.commands._run_points import RunPoints

_Row = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class StoredFlight:
    """A flight whose present points are in a dataset."""

    flight: RunPoints
    dataset: FlightDataset
    outcome: str  # what was done
    replaced: list[str] = field(default_factory=list)  # the ids of its earlier states, which are gone now


def store_flights(
    flights: Sequence[RunPoints], store: Callable[[RunPoints], StoredFlight], datasets: Sequence[FlightDataset]
) -> tuple[list[StoredFlight], dict[RunPoints, EpiTransferError]]:
    """The flights that `store` has taken, and its errors for the others. It may add to `datasets`.

    After a stop at any write, the points and the table of some dataset have each flight. The next call ends the work.
    """
    stored: list[StoredFlight] = []
    refused: dict[RunPoints, EpiTransferError] = {}
    for flight in flights:
        try:
            stored.append(store(flight))
        except (InputError, MissingInformationError) as error:
            refused[flight] = error
    for dataset in datasets:
        dataset.write_catalogue()

    for dataset in datasets:
        if outdated := list(_list_outdated(dataset, stored, {flight.flight_id for flight in flights})):
            for flight_id in outdated:
                dataset.remove(flight_id)
            dataset.write_catalogue()
    return stored, refused


def _list_outdated(dataset: FlightDataset, stored: Sequence[StoredFlight], given: set[str]) -> Iterator[str]:
    """The flights that have moved to another dataset, and those that have another id now."""
    homes = {one.flight.flight_id: one.dataset for one in stored}
    for flight_id, row in dataset.rows.items():
        if homes.get(flight_id, dataset) is not dataset:
            yield flight_id
        elif flight_id not in given and (heirs := _find_heirs(row, dataset, stored)):
            for heir in heirs:
                heir.replaced.append(flight_id)
            yield flight_id


def _find_heirs(row: _Row, dataset: FlightDataset, stored: Sequence[StoredFlight]) -> list[StoredFlight]:
    """Those that are the flight of a row. A flight gets another id with each change of its photos."""
    near = [one for one in stored if _may_be_same(row, one.flight)]
    photos = dataset.read_photos(row["flight_id"]) if near else set()
    heirs = [one for one in near if one.flight.continues(photos)]
    if row["name"] is not None:
        of_card = [one for one in near if one.flight.card == row["name"]]
        if own := [one for one in of_card if one in heirs or _has_other_frames(row, one.flight)]:
            return own
    if not has_automatic_id(row):
        return []
    if all(one.flight.card is None for one in heirs):
        # Without a card, a flight that has lost a photo may be meant as a second one.
        return [one for one in heirs if photos < one.flight.photos.keys()]
    inherited = photos & set().union(*(one.flight.photos for one in heirs))
    return heirs if 2 * len(inherited) > len(photos) else []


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
