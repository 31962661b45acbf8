"""The datasets of a season: the first, and one beside it for each CRS or kind of height that does not fit that."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count

from pyproj import CRS

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.units import horizontal_part
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset
from epitransfer.stages.commands.dataset_update import StoredFlight
from epitransfer.stages.commands.run_points import RunPoints, add_flight, fit_flight
from epitransfer.stages.commands.seasons.layout import Season


def read_datasets(season: Season) -> list[FlightDataset]:
    """The first, which may be empty, and those beside it. They can only be read."""
    folder = OutputFolder(season.dataset)
    datasets = [FlightDataset(folder)]
    for location in folder.list_beside():
        # The user may keep other folders there, such as a backup of the first.
        with suppress(UsageError, NotADirectoryError):
            found = FlightDataset(OutputFolder(location))
            if found.crs and re.fullmatch(
                rf"{re.escape(folder.name_beside(_label(found.crs)))}(-\d{{1,3}})?", location
            ):
                datasets.append(found)
    return datasets


class SeasonDatasets:
    """All of them, to write to. `open_datasets` gives one."""

    def __init__(self, season: Season, locks: ExitStack) -> None:
        self._options, self._locks = season.options, locks
        self._folder = OutputFolder(season.dataset)
        self.first = self._open(season.dataset, is_plain=season.options.is_plain)
        others = read_datasets(season)[1:]
        self.all = [self.first, *(self._open(one.location, is_plain=one.is_plain) for one in others)]

    def _open(self, location: str, *, is_plain: bool) -> FlightDataset:
        folder = OutputFolder(location)
        if folder.location != self._folder.location:
            self._locks.callback(folder.remove_if_empty)
        return FlightDataset(folder, self._locks.enter_context(folder.open_scratch()), is_plain=is_plain)

    def store(self, flight: RunPoints) -> StoredFlight:
        """A flight stays where it is up to date. Otherwise it goes into the first dataset that it fits."""
        for dataset in self.all:
            if flight.is_current_in(dataset):
                return StoredFlight(flight, dataset, "up to date")
        return self.store_anew(flight)

    def store_anew(self, flight: RunPoints) -> StoredFlight:
        """In the first dataset that it fits, wherever it is now."""
        for dataset in self.all:
            if flight.is_current_in(dataset):
                return StoredFlight(flight, dataset, "up to date")
            if points := self._fit(flight, dataset):
                return StoredFlight(flight, dataset, add_flight(dataset, flight, points))
        dataset = self._begin_beside(flight.points.crs)
        return StoredFlight(flight, dataset, add_flight(dataset, flight, flight.points))

    def _fit(self, flight: RunPoints, dataset: FlightDataset) -> PointDataset | None:
        """Its points in the CRS of a dataset; None if it does not belong there."""
        if dataset.crs and is_engineering(dataset.crs):
            # Maps in local frames do not share their coordinates, so each has a dataset of its own.
            is_own = flight.flight_id in dataset.rows and flight.points.crs == dataset.crs
            return flight.points if is_own else None
        if dataset.crs or dataset is self.first:
            with suppress(MissingInformationError):
                return fit_flight(flight, dataset.crs or self._options.crs)
        return None

    def _begin_beside(self, crs: CRS) -> FlightDataset:
        taken = self._folder.list_beside()
        place = self._folder.name_beside(_label(crs))
        places = (place if number == 1 else f"{place}-{number}" for number in count(1))
        opened = {dataset.location for dataset in self.all}
        vacant = next(one for one in places if one not in opened and (one not in taken or _is_vacant(one)))
        self.all.append(self._open(vacant, is_plain=self.first.is_plain))
        return self.all[-1]


@contextmanager
def open_datasets(season: Season) -> Iterator[SeasonDatasets]:
    """On a disk, other writers wait meanwhile. A dataset beside the first is deleted with its last flight."""
    with ExitStack() as locks:
        yield SeasonDatasets(season, locks)


def _is_vacant(location: str) -> bool:
    """A call may have been stopped before its first flight there."""
    with suppress(UsageError, NotADirectoryError):
        return not FlightDataset(OutputFolder(location)).rows
    return False


def _label(crs: CRS) -> str:
    """As in 32617-takeoff, 27700-5701 or local."""
    if is_engineering(crs):
        return "local"
    level = horizontal_part(crs)
    heights = crs_height_datum(crs).removeprefix("EPSG:")
    return re.sub(r"[^a-z0-9-]+", "_", f"{level.to_epsg() or digest_json(level.name)[:8]}-{heights}".lower())
