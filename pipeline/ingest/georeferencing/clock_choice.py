"""Chooses among the logs, streams of camera events and clock offsets that fit the photos of one camera."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.ingest.georeferencing.camera_clock import (
    ANY_ZONE_S,
    COVERED_ODDS,
    ClockEvidence,
    ClockMatch,
    PhotoTimes,
    distances_to_tags,
)
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import MARGIN
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.flight_log import Nanoseconds, nearest_index
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate

# The photos are asked about rivals that are less far behind, log-odds.
_CLOSE = 20.0
# Regular triggers may fit more offsets than the search returns. Among 10, the right one may be missing.
_MOST_OFFSETS = 10
# Errors that a right log has too: of positions in tags, and of rays.
_USUAL_M, _USUAL_RAD = 2.0, np.radians(0.5)
# One log may be twice as exact as another of the same quality.
_USUAL_RATIO = 2.0
# Offsets agree within the delay of a shutter, or the drift of a camera's clock between two flights.
_SAME_OFFSET_S = 1.0
# Two logs of one flight are this close at the same UTC, and this close at the same photo.
_SAME_FLIGHT_M, _SAME_PLACE_M = 30.0, 3.0
_SAMPLES = 100
# Log-odds against a clock that was never set or cannot be checked, and against a wrong time zone.
_UNKNOWN_CLOCK, _WRONG_ZONE = 8.0, 3.0
# A clock that shows whole seconds counts as right within one of them.
_NOTABLE_OFFSET_S = 1.0


@dataclass(frozen=True, eq=False)
class ClockCandidate:
    """A log, and possible times of the photos in it."""

    streams: LogStreams
    match: ClockMatch

    @cached_property
    def covers(self) -> Bools:
        """(n,) which photos are within the log."""
        track = self.streams.track
        first_ns, last_ns = (0, -1) if track is None else track.time_ns[[0, -1]]
        return np.asarray((self.match.log_ns >= first_ns) & (self.match.log_ns <= last_ns))

    @property
    def log_name(self) -> str:
        """The name of the log, without its folder."""
        return PurePath(self.streams.log.name).name

    def __str__(self) -> str:
        return f"{self.log_name} at {self.match.offset_s:+.2f} s ({self.match.method})"


PairErrors = Callable[[PhotoTimes, Sequence[ClockCandidate]], Floats]
"""How far the poses of c candidates miss the matches of p pairs of photos, (c, p) rad; NaN without poses."""


@dataclass(frozen=True, slots=True)
class ClockChoice:
    """The result of a comparison."""

    chosen: tuple[ClockCandidate, ...]  # one for each log of the flight, best first; empty if the choice is ambiguous
    reason: str = ""  # names the rivals of a close or ambiguous choice
    has_rivals: bool = False  # whether the matches between the photos could change it


def choose_clock(
    photos: PhotoTimes,
    candidates: Sequence[ClockCandidate],
    logs: Sequence[LogStreams] = (),
    expected: tuple[float, float] | None = None,
    pair_errors: PairErrors | None = None,
) -> ClockChoice:
    """Chooses the candidate with a clear lead; positions in the photos and their matches decide close cases.

    `logs` of the same flight share its times. `expected` is the likely offset to UTC and its sigma, s.
    """
    strong = [one for one in candidates if not any(_replaces(other, one) for other in candidates)]
    odds = {one: _log_odds(one, expected) + _support(photos, one, logs) for one in strong}
    ranked = sorted(strong, key=lambda one: -odds[one])
    best = ranked[0]
    close = [best, *(one for one in ranked[1:] if odds[best] - odds[one] < _CLOSE and _competes(best, one, strong))]
    if len(close) == 1:
        return ClockChoice(_logs_of_flight(best, candidates, logs))
    by_times = np.array([odds[one] for one in close])
    lead = by_times[:, None] - by_times
    if sum(one.match.events is best.match.events for one in close) <= _MOST_OFFSETS:
        lead += _leads(np.array([distances_to_tags(photos, one.streams, one.match) for one in close]), _USUAL_M)
        if pair_errors is not None:
            lead += _leads(pair_errors(photos, close), _USUAL_RAD)
    for k, one in enumerate(close):
        rivals = [j for j, other in enumerate(close) if j != k and _competes(one, other, strong)]
        if rivals and np.all(lead[k, rivals] >= MARGIN):
            return ClockChoice(_logs_of_flight(one, candidates, logs), _describe_runner_up(one, close[rivals[0]]), True)
    # Between the events of one flight, a vaguer time with an honest sigma is better than none.
    for one in sorted(candidates, key=lambda one: -one.match.evidence):
        is_near = any(abs(one.match.offset_s - c.match.offset_s) < 3.0 * one.match.offset_sigma_s for c in close)
        if is_near and one not in strong and all(_is_same_flight(one.streams, c.streams) for c in close):
            return ClockChoice(_logs_of_flight(one, [one], logs), has_rivals=True)
    untried = "" if pair_errors else "; a run also compares the content of the photos, which may decide"
    return ClockChoice((), _describe_rivals(best, close[1 + int(np.argmin(lead[0, 1:]))]) + untried, has_rivals=True)


def select_tested(guesses: Sequence[ClockCandidate]) -> list[ClockCandidate]:
    """The guesses that the matches between photos confirm, and those of other flights, which may fit as well.

    Matches cannot confirm an offset along a straight line, so the right log may be among the others.
    """
    confirmed = [one for one in guesses if one.match.anchors]
    others = [one for one in guesses if not any(_is_same_flight(one.streams, each.streams) for each in confirmed)]
    return confirmed + others if confirmed else []


def _describe_rivals(one: ClockCandidate, other: ClockCandidate) -> str:
    """Names two candidates that fit equally well, and says how to choose."""
    found = f"the photos fit two {'offsets' if one.streams is other.streams else 'logs'}: {one} or {other}"
    is_far = one.streams.clock is not None and abs(one.match.offset_s) > ANY_ZONE_S
    doubt = "the camera's clock is then days off: is this the log of this flight?" if is_far else ""
    return "; ".join(filter(None, [found, _suggest_choice(one, other) or doubt]))


def _describe_runner_up(used: ClockCandidate, other: ClockCandidate) -> str:
    """Names the loser of a close choice, and says how to be sure."""
    if used.streams is other.streams:
        found = f"an offset of {other.match.offset_s:+.1f} s also fits, though less well"
    else:
        found = f"{other.log_name} also fits, though less well than {used.log_name}"
    return f"{found}: {_suggest_choice(used, other) or 'check the place of the map against a known point'}"


def _suggest_choice(one: ClockCandidate, other: ClockCandidate) -> str:
    """How the user can choose between two candidates; empty if nothing does."""
    offsets_s = [each.match.offset_s for each in (one, other)]
    fixes = [] if one.streams.log.location == other.streams.log.location else ["give only the log of this flight"]
    has_utc = one.streams.clock is not None and other.streams.clock is not None
    if has_utc and max(map(abs, offsets_s)) < ANY_ZONE_S and not _has_same_offset(one, other):
        fixes.append("choose one with --set ingest.clock_offset_s={:.1f} or {:.1f}".format(*offsets_s))
    return ", or ".join(fixes)


def name_owner(clock: str, photos: PhotoTimes) -> str:
    """What has the clock of these photos."""
    return clock if photos.from_log or photos.from_marks else clock.replace("photos", "camera", 1)


def describe_clock(clock: str, photos: PhotoTimes, used: ClockCandidate, doubts: Sequence[str] = ()) -> str:
    """One sentence on the clock of a camera; empty if it is right, and there is no doubt about that."""
    match = used.match
    owner = name_owner(clock, photos)
    if used.streams.clock is None or (photos.from_log and not photos.is_utc):
        # The offset to the start of a log or a video is no error of a clock.
        state = f"matched to {used.log_name}"
    elif abs(match.offset_s) >= _NOTABLE_OFFSET_S:
        state = f"{abs(match.offset_s):.1f} s {'slow' if match.offset_s > 0.0 else 'fast'}"
    elif doubts:
        state = "right"
    else:
        return ""
    if doubts:
        return f"the clock of the {owner} is taken to be {state}, but {'; and '.join(doubts)}"
    source = {
        ClockEvidence.SAME_CLOCK: "the times of the logged poses",
        ClockEvidence.EVENTS: f"{pluralize(match.anchors, 'camera event')} in the log",
        ClockEvidence.POSITIONS: f"the positions of {match.anchors} {photos.what}",
        ClockEvidence.NONE: "the matches between the photos",
    }[match.evidence]
    return f"the clock of the {owner} is {state}, by {source}; the {photos.what} get their times in the log"


def _log_odds(one: ClockCandidate, expected: tuple[float, float] | None) -> float:
    """The score, with what is known about the camera's clock."""
    match, has_utc = one.match, one.streams.clock is not None
    if expected is None:
        return match.score - _UNKNOWN_CLOCK * (has_utc and abs(match.offset_s) > ANY_ZONE_S)
    if not has_utc or not match.anchors:
        return match.score - _UNKNOWN_CLOCK
    # Errors of clocks have long tails (Cauchy), around the expected offset or whole hours from it.
    off_s = match.offset_s - expected[0]
    in_zone, in_any = np.log1p(np.square([off_s, (off_s + 1800.0) % 3600.0 - 1800.0]) / expected[1] ** 2)
    return float(match.score - min(in_zone, _WRONG_ZONE + in_any))


def _support(photos: PhotoTimes, one: ClockCandidate, logs: Sequence[LogStreams]) -> float:
    """Log-odds from other flights: a camera has one clock, so their photos meet events at this offset too."""
    if one.streams.clock is None or not one.covers.any():
        return 0.0
    # Without the drift of the match: that of one flight is mostly noise, and may be minutes after a week.
    offsets_ns = one.streams.utc_from_log(one.match.log_ns[one.covers]) - photos.time_ns[one.covers]
    utc_ns = photos.time_ns[~one.covers] + round(np.median(offsets_ns))
    met = np.zeros(len(utc_ns), np.bool_)
    for streams in logs:
        for events in streams.events if streams.clock else ():
            met |= nearest_index(events.time_ns, streams.log_from_utc(utc_ns), round(_SAME_OFFSET_S * 1e9)) >= 0
    return COVERED_ODDS * np.count_nonzero(met)


def _leads(errors: Floats, usual: float) -> Floats:
    """Log-odds of each candidate against each other, (c, c), from their (c, k) errors in the plane."""
    ratio = np.nan_to_num(np.log((errors[None] + usual) / (errors[:, None] + usual)))
    return np.asarray(2.0 * np.sum(np.sign(ratio) * np.maximum(np.abs(ratio) - np.log(_USUAL_RATIO), 0.0), axis=2))


def _replaces(one: ClockCandidate, other: ClockCandidate) -> bool:
    """Whether it gives the same photos their times in the same flight, by better evidence."""
    is_better = one.match.evidence > other.match.evidence
    return is_better and _share_photos(one, other) and _is_same_flight(one.streams, other.streams)


def _competes(one: ClockCandidate, other: ClockCandidate, all_of: Sequence[ClockCandidate]) -> bool:
    """Whether the other one contradicts it; the second choices of a stream that also agrees with it do not."""
    events = other.match.events
    if events is not None and events is one.match.events:
        return True
    siblings = [each for each in all_of if each is other or (events is not None and each.match.events is events)]
    is_contested = one.streams is other.streams or _share_photos(one, other)
    return is_contested and not any(_agree(one, each) for each in siblings)


def _share_photos(one: ClockCandidate, other: ClockCandidate) -> bool:
    return bool(2 * np.sum(one.covers & other.covers) >= max(min(one.covers.sum(), other.covers.sum()), 1))


def _has_same_offset(one: ClockCandidate, other: ClockCandidate) -> bool:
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
        return _has_same_offset(one, other) and _is_same_flight(one.streams, other.streams)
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


def _logs_of_flight(
    best: ClockCandidate, candidates: Sequence[ClockCandidate], logs: Sequence[LogStreams]
) -> tuple[ClockCandidate, ...]:
    """The most exact times in each log of the chosen flight, best first."""
    agreeing = [one for one in candidates if _agree(best, one)]
    # Of the offsets that regular events allow, the chosen one may leave a single one.
    rivals = Counter(id(one.match.events) for one in agreeing)
    found = [best, *(one for one in agreeing if not one.match.is_ambiguous or rivals[id(one.match.events)] == 1)]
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
