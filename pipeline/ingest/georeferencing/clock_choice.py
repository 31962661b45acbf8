"""Chooses a log and an offset if they clearly lead all other explanations. One of these is "none of these logs"."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.ingest.georeferencing.clock_scores import MARGIN, ClockCandidate
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.flight_log import Nanoseconds
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate

# The score of an unrelated flight. Users seldom give its log, but that may lie anywhere in some hours.
_UNRELATED = 2.5
# Log-odds against the log of another flight of the same mission, whose events and path would fit as well.
_REPEATED = 7.0
# That flight may be over the same site, and its plan may have each turn. So tags and sway tell only so much.
_MOST_BY_TAGS, _MOST_BY_SWAY = 6.0, 5.5
# It would explain why the events of a log do not fit.
_OTHER_EVENTS = 5.0
# Offsets agree within the delay of a shutter, or the drift of a camera's clock between two flights.
_SAME_OFFSET_S = 1.0
# Two logs of one flight are this close at the same UTC, and this close at the same photo.
_SAME_FLIGHT_M, _SAME_PLACE_M = 30.0, 3.0
_SAMPLES = 100


@dataclass(frozen=True, slots=True)
class ClockChoice:
    """The likeliest candidate, and the explanations that it does not rule out."""

    best: ClockCandidate
    rivals: Sequence[ClockCandidate]  # The likeliest comes first
    lead: float  # Over all other candidates
    lead_over_none: float

    @property
    def is_clear(self) -> bool:
        """Whether it may place the photos."""
        return min(self.lead, self.lead_over_none) >= MARGIN and not self.best.match.is_guess


def choose_clock(candidates: Sequence[ClockCandidate]) -> ClockChoice | None:
    """The likeliest clear choice for any flight of the photos, or else the likeliest one; None without candidates."""
    scores = {one: one.score + _support(one, candidates) for one in candidates}
    ranked = sorted(candidates, key=lambda one: -scores[one])
    choices: list[ClockChoice] = []
    for best in ranked:
        if any(_is_contested(best, choice.best) for choice in choices):
            continue
        close = (one for one in ranked if one is not best and scores[best] - scores[one] < 4.0 * MARGIN)
        others = [one for one in close if _competes(best, one, ranked)]
        rivals = [one for one in others if scores[best] - scores[one] < MARGIN]
        lead = scores[best] - scores[others[0]] if others else np.inf
        over_repeated = _REPEATED + best.clock + min(best.tags, _MOST_BY_TAGS) + min(best.sway, _MOST_BY_SWAY)
        over_repeated -= _OTHER_EVENTS * best.misses_events
        choice = ClockChoice(best, rivals, lead, min(scores[best] - _UNRELATED, over_repeated))
        # Between the events of one flight, a vaguer time with an honest sigma is better than none.
        spanning = (one for one in ranked if rivals and all(_spans(one, each) for each in (best, *rivals)))
        if vaguer := next(spanning, None):
            choice = replace(choice, best=vaguer, rivals=(), lead=MARGIN)
        if choice.is_clear:
            return choice
        choices.append(choice)
    return choices[0] if choices else None


def _support(one: ClockCandidate, candidates: Sequence[ClockCandidate]) -> float:
    """Log-odds from other flights: a camera has one clock, so their photos fit their logs at this offset too."""
    others = (other for other in candidates if not _is_contested(one, other) and has_same_offset(one, other))
    measured = (other for other in others if other.match.anchors and not other.match.is_guess)
    return max([0.0, *(other.score - other.clock for other in measured)])


def _spans(vaguer: ClockCandidate, exact: ClockCandidate) -> bool:
    """Whether the sigma of an offset without events covers another offset."""
    match = vaguer.match
    is_near = abs(match.offset_s - exact.match.offset_s) < 3.0 * np.hypot(match.offset_sigma_s, match.hidden_s)
    return bool(is_near and match.events is None and not match.is_guess and vaguer.streams is exact.streams)


def _competes(one: ClockCandidate, other: ClockCandidate, all_of: Sequence[ClockCandidate]) -> bool:
    """Whether the other one contradicts it; the second choices of a stream that also agrees with it do not."""
    events = other.match.events
    if events is not None and events is one.match.events:
        return True
    siblings = [each for each in all_of if each is other or (events is not None and each.match.events is events)]
    return _is_contested(one, other) and not any(_agree(one, each) for each in siblings)


def _is_contested(one: ClockCandidate, other: ClockCandidate) -> bool:
    """Whether both claim the same log or the same photos."""
    fewest = max(min(one.covers.sum(), other.covers.sum()), 1)
    return one.streams is other.streams or bool(2 * np.sum(one.covers & other.covers) >= fewest)


def has_same_offset(one: ClockCandidate, other: ClockCandidate) -> bool:
    """Whether one clock of the camera explains both."""
    clocks = [each.streams.clock for each in (one, other)]
    sigmas_s = [one.match.offset_sigma_s, other.match.offset_sigma_s]
    if one.streams is not other.streams:
        if None in clocks:
            return False
        sigmas_s += [clock.sigma_s for clock in clocks if clock]
    return bool(abs(one.match.offset_s - other.match.offset_s) < _SAME_OFFSET_S + np.linalg.norm(sigmas_s))


def _agree(one: ClockCandidate, other: ClockCandidate) -> bool:
    """Whether both put the photos at the same moments of one flight."""
    if one.streams is other.streams or (one.streams.clock and other.streams.clock):
        return has_same_offset(one, other) and _is_same_flight(one.streams, other.streams)
    return _distance_m(one.streams, one.match.log_ns, other.streams, other.match.log_ns) < _SAME_PLACE_M


def _is_same_flight(one: LogStreams, other: LogStreams) -> bool:
    """Whether two logs have a time in common, and the same positions then as far as these can be compared."""
    if one is other or one.track is None or other.track is None or one.clock is None or other.clock is None:
        return one is other
    sparse, dense = sorted((one.utc_from_log(one.track.time_ns), other.utc_from_log(other.track.time_ns)), key=len)
    both_ns = sparse[(sparse >= dense[0]) & (sparse <= dense[-1])]
    both_ns = both_ns[:: len(both_ns) // _SAMPLES + 1]
    apart_m = _distance_m(one, one.log_from_utc(both_ns), other, other.log_from_utc(both_ns))
    return len(both_ns) > 0 and not apart_m > _SAME_FLIGHT_M


def _distance_m(one: LogStreams, one_ns: Nanoseconds, other: LogStreams, other_ns: Nanoseconds) -> float:
    """The median distance between two logs, each at its (k,) instants; NaN unless both have positions on earth."""
    if one.positions is None or other.positions is None:
        return np.nan
    frame, places_m = EnuFrame(float(one.positions.latitude_deg[0]), float(one.positions.longitude_deg[0]), 0.0), []
    for stream, at_ns in ((one.positions, one_ns), (other.positions, other_ns)):
        where = find_brackets(stream, at_ns)
        latitude_deg, longitude_deg = (interpolate(each, where) for each in (stream.latitude_deg, stream.longitude_deg))
        places_m.append(frame.enu_from_geodetic(latitude_deg, longitude_deg, 0.0))
    apart_m = np.linalg.norm(places_m[0] - places_m[1], axis=1)
    return float(np.nanmedian(apart_m)) if np.isfinite(apart_m).any() else np.nan


def list_logs_of_flight(
    best: ClockCandidate, candidates: Sequence[ClockCandidate], logs: Sequence[LogStreams]
) -> tuple[ClockCandidate, ...]:
    """The most exact times in each log of the chosen flight, best first."""
    agreeing = [one for one in candidates if not one.match.is_guess and _agree(best, one)]
    # Of each log and stream of events, only the likeliest offset counts.
    ranked = [*sorted(agreeing, key=lambda one: one.score), best]
    found = list({(id(one.streams), id(one.match.events)): one for one in ranked}.values())
    found += [
        _transfer(one, log)
        for one in found
        for log in logs
        if log is not one.streams and _is_same_flight(log, one.streams)
    ]

    def time_sigma(one: ClockCandidate) -> tuple[float, str]:
        sigma_s = np.hypot(one.match.sigma_s, one.match.lag_sigma_s)[best.covers | (not best.covers.any())]
        return round(float(np.median(sigma_s)), 3), one.streams.log.name

    by_log: dict[int, ClockCandidate] = {}
    for one in sorted(found, key=time_sigma):
        if (one.streams.local is None) == (best.streams.local is None):
            by_log.setdefault(id(one.streams), one)
    return tuple(by_log.values())


def _transfer(known: ClockCandidate, streams: LogStreams) -> ClockCandidate:
    """The same instants in another log of the flight."""
    match = known.match
    sigma_s = float(np.linalg.norm([each.clock.sigma_s for each in (known.streams, streams) if each.clock]))
    moved = replace(
        match,
        log_ns=streams.log_from_utc(known.streams.utc_from_log(match.log_ns)),
        sigma_s=np.hypot(match.sigma_s, sigma_s),
        offset_sigma_s=float(np.hypot(match.offset_sigma_s, sigma_s)),
        own_s=min(match.own_s, float(np.median(match.sigma_s))),
        method=f"{match.method} in {PurePath(known.streams.log.name).name}",
    )
    return ClockCandidate(streams, moved)
