"""Finds where the clock of a camera was set between two photos: each side then fits a log at its own offset.

The camera's counter goes on all the same. So running numbers show which offsets belong together.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.ingest.georeferencing.camera_clock import (
    ClockEvidence,
    ClockMatch,
    PhotoTimes,
    photo_times,
    read_counter,
)
from epitransfer.pipeline.ingest.georeferencing.clock_choice import ClockChoice, has_same_offset
from epitransfer.pipeline.ingest.georeferencing.clock_priors import Expectation
from epitransfer.pipeline.ingest.georeferencing.clock_scores import MARGIN, ClockCandidate
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import FEWEST_MATCHES
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.sorties import LAST_NUMBER
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, ExposureStream, nearest_index
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# Log-odds that a clock was set between two given photos, and that the counter tells how many events lie between them.
_STEP_ODDS, _COUNTER_ODDS = -3.0, 8.0
# A clock that is set forward leaves a gap. So many are tried, if they exceed the usual interval by this factor.
_GAPS, _LONG_GAP = 4, 1.5
# A running number predicts the event of a photo that is at most so many further.
_FARTHEST_NUMBER = 10
_Search = Callable[[PhotoTimes, LogStreams | None], list[ClockCandidate]]
"""The candidates of some photos in one log, or in all."""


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


def predict_offset(photos: PhotoTimes, streams: LogStreams, known: Sequence[CountedEvent]) -> Expectation | None:
    """The offset of a clock if its first or last photo follows another one of that camera by its number."""
    for neighbour in (one for one in known if one.streams is streams and one.photo.body == photos.records[0].body):
        for row in (0, -1):
            further = _count_further(neighbour.photo, photos.records[row])
            if further and 0 <= neighbour.event + further < len(neighbour.events.time_ns):
                event_ns = streams.utc_from_log(neighbour.events.time_ns[[neighbour.event + further]])[0]
                return Expectation.of_other_log(float(event_ns - photos.time_ns[row]) / 1e9 - photos.tick_s / 2.0)
    return None


def _count_further(one: PhotoRecord, other: PhotoRecord) -> int:
    """By how much the counter has gone on; 0 if that is unknown, or too much."""
    first, second = read_counter(one), read_counter(other)
    further = 0 if first is None or second is None else round(math.remainder(second - first, LAST_NUMBER))
    return further if abs(further) <= _FARTHEST_NUMBER else 0


def find_clock_step(photos: PhotoTimes, choice: ClockChoice, search: _Search) -> int | None:
    """The first photo after the step, if two offsets score clearly better than the best one for all photos."""
    whole, match = choice.best, choice.best.match
    has_event = match.event >= 0
    n_spare = len(match.events.time_ns) - has_event.sum() if match.events else 0
    n_astray = np.sum(~has_event & (whole.covers | (n_spare >= FEWEST_MATCHES)))
    if photos.from_log or photos.from_marks or match.evidence is ClockEvidence.SAME_CLOCK or n_astray < 2:
        return None
    if match.events is None and whole.streams.events:
        # The events may fit too few of the photos to be proposed.
        has_event = nearest_index(whole.streams.events[0].time_ns, match.log_ns, NS_PER_S) >= 0
    scores = {cut: _score_cut(photos, cut, choice, search) for cut in _list_cuts(photos, has_event)}
    return max((cut for cut in scores if scores[cut] > whole.score + MARGIN), key=scores.__getitem__, default=None)


def _list_cuts(photos: PhotoTimes, has_event: Bools) -> set[int]:
    """At the longest gaps in time, at the longest in the counter, and where the events begin and end."""
    gaps_s = np.diff(photos.time_ns) / 1e9
    longest = np.argsort(-gaps_s, kind="stable")[:_GAPS]
    cuts = list(longest[gaps_s[longest] > _LONG_GAP * np.median(gaps_s) + photos.tick_s] + 1)
    skips = np.abs(np.diff([read_counter(photo) or 0 for photo in photos.records])) % (LAST_NUMBER - 2)
    cuts += [np.argmax(skips) + 1] if skips.max() > FEWEST_MATCHES else []
    cuts += [np.argmax(has_event), len(has_event) - np.argmax(has_event[::-1])]
    return {int(cut) for cut in cuts if FEWEST_MATCHES <= cut <= len(has_event) - FEWEST_MATCHES}


def _score_cut(photos: PhotoTimes, cut: int, choice: ClockChoice, search: _Search) -> float:
    """Of the best candidates of both sides together; -inf unless these need a step."""
    sides = [photo_times(side) for side in (photos.records[:cut], photos.records[cut:])]
    is_before, is_after = choice.best.covers[cut - 1 : cut + 1] | (not choice.is_clear)
    if not (is_before or is_after):
        return -np.inf
    # The photos of another flight, which are not in this log anyway, get their turn later.
    only = None if is_before and is_after else choice.best.streams
    before, after = ([one for one in search(side, only) if not one.match.is_guess] for side in sides)

    def score(pair: tuple[ClockCandidate, ClockCandidate]) -> float:
        one, other = pair
        total = one.score + other.score - min(one.clock, other.clock)
        if has_same_offset(one, other):
            return total - _STEP_ODDS
        (first_ns, last_ns), (other_first_ns, other_last_ns) = (each.match.log_ns[[0, -1]] for each in pair)
        if one.streams is other.streams and first_ns <= other_last_ns and other_first_ns <= last_ns:
            return -np.inf
        counted = CountedEvent.list_ends(sides[0], one.streams, one.match)
        if expected := predict_offset(sides[1], other.streams, counted[-1:]):
            is_counted = abs(expected.offset_s - other.match.offset_s) < photos.tick_s + expected.sigma_s
            return total + (_COUNTER_ODDS if is_counted else -_COUNTER_ODDS)
        return total

    best = max(product(before, after), key=score, default=None)
    return -np.inf if best is None or has_same_offset(*best) else score(best) + _STEP_ODDS
