"""Which readings of a reflectance panel calibrate which exposures: each flight has its own light."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.facts import PanelReading
from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# Landing, a new battery and the climb take longer than this; the turn between two strips does not.
_PAUSE_S = 120.0

TimeSpan = tuple[float, float]
"""The first and the last exposure of a flight, in seconds since 1970 by the camera's clock."""


@dataclass(frozen=True, slots=True)
class CardFlight:
    """Exposures that follow each other without a pause."""

    span_s: TimeSpan
    folders: frozenset[tuple[str, ...]]


def split_flights(photos: Sequence[PhotoRecord]) -> list[CardFlight]:
    """The flights of the photos that have a time."""
    timed = sorted((one.time.timestamp(), _folder(one)) for one in photos if one.time)
    starts = [k for k in range(len(timed)) if k == 0 or timed[k][0] - timed[k - 1][0] > _PAUSE_S]
    flights = []
    for start, stop in zip(starts, [*starts[1:], len(timed)], strict=False):
        times_s, folders = zip(*timed[start:stop], strict=True)
        flights.append(CardFlight((times_s[0], times_s[-1]), frozenset(folders)))
    return flights


def find_flight(panel: PhotoRecord, flights: Sequence[CardFlight]) -> TimeSpan | None:
    """The flight that a photo of a panel belongs to; None if there are no times.

    Cameras begin a new folder when they are switched on, so the folder counts first, and then the time.
    """
    if panel.time is None or not flights:
        return None
    time_s = panel.time.timestamp()

    def rank(flight: CardFlight) -> tuple[int, float]:
        shared = max(len(os.path.commonprefix([_folder(panel), one])) for one in flight.folders)  # noqa: RUF071
        return -shared, _distance_s(time_s, flight.span_s)

    return min(flights, key=rank).span_s


def select_readings(readings: Sequence[PanelReading], time_s: float | None) -> list[PanelReading]:
    """Those of the flight of an exposure, or else of the nearest flight that has any. Without times, all."""
    spans = sorted({one.flight_s for one in readings if one.flight_s})
    if time_s is None or not spans:
        return list(readings)
    nearest = min(spans, key=lambda span: _distance_s(time_s, span))
    return [one for one in readings if one.flight_s == nearest]


def has_own_panel(readings: Sequence[PanelReading], times_s: Sequence[float | None]) -> Bools:
    """Which exposures (n,) belong to a flight with a reading; all of them if none does."""
    spans = {one.flight_s for one in readings if one.flight_s}
    found = np.array([
        time_s is not None and any(_distance_s(time_s, span) < _PAUSE_S / 2 for span in spans) for time_s in times_s
    ])  # fmt: skip
    return found if found.any() else np.ones(len(times_s), np.bool_)


def _folder(photo: PhotoRecord) -> tuple[str, ...]:
    return tuple(photo.location.replace(os.sep, "/").split("/")[:-1])


def _distance_s(time_s: float, span_s: TimeSpan) -> float:
    return max(span_s[0] - time_s, time_s - span_s[1], 0.0)
