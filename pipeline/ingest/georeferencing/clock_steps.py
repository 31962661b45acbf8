"""Finds where the clock of a camera was set between two photos: each side then fits the events at its own offset.

The camera's counter goes on all the same. So running numbers show which offsets belong together.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.ingest.georeferencing.camera_clock import (
    ClockEvidence,
    ClockMatch,
    PhotoTimes,
    find_clock_matches,
    photo_times,
    read_counter,
)
from epitransfer.pipeline.ingest.georeferencing.clock_choice import ClockCandidate
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import FEWEST_MATCHES
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.sorties import LAST_NUMBER
from epitransfer.pipeline.inputs.readers.flight_log import ExposureStream
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

FEWEST_FOR_NEW_CLOCK = 8
"""So many events are needed to show that a clock was set between two flights."""
# Two offsets must give this many more photos an event than one does.
_LEAST_GAIN = 2
# A clock that is set forward leaves a gap. So many of the longest are tried.
_GAPS = 4
# A running number predicts the event of a photo that is at most so many further.
_FARTHEST_NUMBER = 10


@dataclass(frozen=True, slots=True)
class CountedEvent:
    """A photo whose event in a log is known."""

    photo: PhotoRecord
    streams: LogStreams
    events: ExposureStream
    event: int

    @classmethod
    def list_ends(cls, photos: PhotoTimes, streams: LogStreams, match: ClockMatch) -> list[CountedEvent]:
        """The first and the last of some photos."""
        rows = np.flatnonzero(match.event >= 0)
        if match.events is None or not len(rows):
            return []
        return [cls(photos.records[row], streams, match.events, int(match.event[row])) for row in rows[[0, -1]]]


def predict_offset(photos: PhotoTimes, streams: LogStreams, known: Sequence[CountedEvent]) -> float | None:
    """The offset of a clock, s, if its first or last photo follows another one of that camera by its number."""
    for neighbour in (one for one in known if one.streams is streams and one.photo.body == photos.records[0].body):
        for row in (0, -1):
            further = _count_further(neighbour.photo, photos.records[row])
            if further and 0 <= neighbour.event + further < len(neighbour.events.time_ns):
                event_ns = streams.utc_from_log(neighbour.events.time_ns[[neighbour.event + further]])[0]
                return float(event_ns - photos.time_ns[row]) / 1e9 - photos.tick_s / 2.0
    return None


def _count_further(one: PhotoRecord, other: PhotoRecord) -> int:
    """By how much the counter has gone on; 0 if that is unknown, or too much."""
    first, second = read_counter(one), read_counter(other)
    further = 0 if first is None or second is None else round(math.remainder(second - first, LAST_NUMBER))
    return further if abs(further) <= _FARTHEST_NUMBER else 0


def find_clock_step(photos: PhotoTimes, logs: Sequence[LogStreams], whole: ClockMatch | None) -> int | None:
    """The first photo after the step, if there is one. `whole` is the best match of all photos in these logs."""
    if photos.from_log or photos.from_marks or (whole and whole.evidence is ClockEvidence.SAME_CLOCK):
        return None
    # Photos may have been refused although one offset fits them all.
    rivals = [whole] if whole else [match for streams in logs for match in _match_events(photos, streams)]
    n_anchors = max((match.anchors for match in rivals if match.evidence is ClockEvidence.EVENTS), default=0)
    best: int | None = None
    most = n_anchors + _LEAST_GAIN - 1
    for streams in logs:
        n_events = max((len(events.time_ns) for events in streams.events), default=0)
        for cut in _list_cuts(photos):
            if min(n_events, len(photos.records)) > most and (count := _count_events(photos, streams, cut)) > most:
                best, most = cut, count
    return best


def find_clock_restart(photos: PhotoTimes, logs: Sequence[LogStreams], whole: ClockCandidate) -> int | None:
    """The same for a clock that has started again with another flight, whose photos then seem to be in this log."""
    with_event = np.flatnonzero(whole.match.event >= 0)
    if photos.from_log or photos.from_marks or not len(with_event):
        return None
    for cut in (int(with_event[0]), int(with_event[-1]) + 1, *_list_cuts(photos)):
        side = min((slice(cut), slice(cut, None)), key=lambda side: np.count_nonzero(whole.match.event[side] >= 0))
        records = photos.records[side]
        if len(records) < FEWEST_FOR_NEW_CLOCK or not whole.covers[side].any():
            continue
        matches = (one for log in logs if log is not whole.streams for one in _match_events(photo_times(records), log))
        if any(match.anchors == len(records) > 2 * np.count_nonzero(whole.match.event[side] >= 0) for match in matches):
            return cut
    return None


def _list_cuts(photos: PhotoTimes) -> Iterator[int]:
    longest = np.argsort(-np.diff(photos.time_ns), kind="stable")[:_GAPS] + 1
    return (cut for cut in longest.tolist() if FEWEST_MATCHES <= cut <= len(photos.records) - FEWEST_MATCHES)


def _count_events(photos: PhotoTimes, streams: LogStreams, cut: int) -> int:
    """How many photos get an event if both sides of a cut have an offset of their own; 0 unless they fit together."""
    sides = [photo_times(side) for side in (photos.records[:cut], photos.records[cut:])]
    before, after = (_match_events(side, streams) for side in sides)
    counts = [0]
    for one, other in ((one, other) for one in before for other in after):
        last = CountedEvent.list_ends(sides[0], streams, one)[-1]
        first = CountedEvent.list_ends(sides[1], streams, other)[0]
        if further := _count_further(last.photo, first.photo):
            fits = first.event - last.event == further
        else:
            fits = first.event > last.event and not (one.is_ambiguous or other.is_ambiguous)
        counts.append((one.anchors + other.anchors) * fits)
    return max(counts)


def _match_events(photos: PhotoTimes, streams: LogStreams) -> list[ClockMatch]:
    found = find_clock_matches(photos, streams, None)
    return [] if isinstance(found, str) else [match for match in found if match.evidence is ClockEvidence.EVENTS]
