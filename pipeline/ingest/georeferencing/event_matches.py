"""Proposes times for photos from the instants that a log has recorded: its camera events, or its samples.

The order of the exposures alone is not used, because one lost photo would shift all that follow.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import reduce

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.ingest.georeferencing.camera_clock import (
    STAMP_SIGMA_S,
    ClockEvidence,
    ClockMatch,
    PhotoTimes,
    find_covered,
)
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import (
    COARSE_TICK_S,
    FEWEST_MATCHES,
    LOGGED_ODDS,
    EventMatches,
    align_photos_to_events,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.flight_log import (
    SHUTTER_LAG_SIGMA_S,
    ExposureStream,
    Nanoseconds,
    nearest_index,
)
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets
from epitransfer.pipeline.inputs.readers.photos.photo_records import UNIX_NAME

# Log-odds of a photo that has an event, and of one whose time is exactly that of the log.
_EVENT_ODDS, _EXACT_ODDS = 2.0, 10.0
# Log-odds that a radio link has lost events, and the share that it then keeps.
_LOSSY_ODDS, _KEPT_SHARE = -3.0, 0.7
# Log-odds that a solution which covers the marks is theirs, though it has no events.
_SOLUTION_ODDS = 5.0
_LEAST_SHARE = 0.5
# Receivers log at least once per second. The rows of a slower table are those of photos.
_SLOWEST_TRACK_S = 1.25
# The shutter opens within this time after its trigger.
_LONGEST_DELAY_NS = 1_000_000_000
# Files of events round the time of a mark to milliseconds.
_SAME_EVENT_NS = 5_000_000
# The times of photos are cut to microseconds.
_SAME_STAMP_NS = 1_000
# Events with a larger sigma are no triggers.
_ROUGH_EVENT_S = 0.2


def match_same_clock(photos: PhotoTimes, streams: LogStreams, stated_s: float | None) -> ClockMatch | None:
    """The times of photos that have the very clock of a log; None if they have not."""
    by_marks = _match_by_marks(photos, streams) if photos.from_marks and _is_gnss_solution(streams) else None
    return by_marks or _match_by_samples(photos, streams, stated_s or 0.0)


def _is_gnss_solution(streams: LogStreams) -> bool:
    """Whether a log has only positions with their sigmas at times of UTC, as programs for PPK write them."""
    log, positions = streams.log, streams.positions
    has_sigmas = positions is not None and bool(np.isfinite(positions.sigma_horizontal_m).any())
    return has_sigmas and log.time_base.epoch == "utc" and not log.attitudes


def _match_by_marks(photos: PhotoTimes, streams: LogStreams) -> ClockMatch | None:
    """Both clocks come from the satellites."""
    match = ClockMatch.at(streams.log_from_utc(photos.time_ns), STAMP_SIGMA_S, "GPS times of the .MRK file")
    if streams.events:
        events = streams.events[0]
        event = nearest_index(events.time_ns, match.log_ns, _SAME_EVENT_NS)
        known = event >= 0
        log_ns = np.where(known, events.time_ns[event], match.log_ns)
        match = replace(match, log_ns=log_ns, event=event, events=events, event_odds=_EXACT_ODDS * known.sum())
    elif streams.positions:
        known = find_brackets(streams.positions, match.log_ns).known
        match = replace(match, event_odds=_SOLUTION_ODDS)
    if not known.any():
        return None
    reasons = tuple("" if has else "the file has no position at the time of its mark" for has in known)
    return replace(match, reason=reasons, anchors=int(known.sum()), evidence=ClockEvidence.SAME_CLOCK)


def _match_by_samples(photos: PhotoTimes, streams: LogStreams, offset_s: float) -> ClockMatch | None:
    """The times of the photos are those of logged poses."""
    if streams.track is None or streams.clock is None:
        return None
    track_ns = streams.track.time_ns
    log_ns = streams.log_from_utc(photos.time_ns + round(offset_s * 1e9))
    step_ns = np.sort(np.diff(track_ns, prepend=track_ns[0]))[len(track_ns) // 2]
    row, beside = (nearest_index(track_ns, at_ns, _SAME_STAMP_NS) for at_ns in (log_ns, log_ns + step_ns))
    hits = int(np.count_nonzero(row >= 0))
    # A camera with a timer or a coarse clock may meet the samples of a regular track whatever its offset is.
    by_chance = np.count_nonzero(beside >= 0) > _LEAST_SHARE * hits
    is_stamp = photos.tick_s < 1.0 and all(record.time_source == UNIX_NAME for record in photos.records)
    needed = max(min(FEWEST_MATCHES, len(log_ns)), _LEAST_SHARE * find_covered(streams, log_ns).sum())
    if hits < needed or (by_chance and not is_stamp):
        return None
    method = f"times of {hits} poses of {streams.track.stream}"
    match = ClockMatch.at(np.where(row >= 0, track_ns[row], log_ns), STAMP_SIGMA_S, method, offset_s)
    return replace(match, anchors=hits, evidence=ClockEvidence.SAME_CLOCK, event_odds=_EXACT_ODDS * hits)


def match_events(photos: PhotoTimes, streams: LogStreams, near_s: Sequence[float] = ()) -> list[ClockMatch]:
    """The alignments with each stream of events that are better than chance; among them those near some offsets."""

    def count_anchors(matches: list[ClockMatch]) -> int:
        return matches[0].anchors if matches else 0

    found = []
    for stream in streams.events or _read_rows(streams):
        alone = _Events.of(stream)
        matches = _align(photos, streams, alone, near_s)
        of_camera = (other for other in streams.events if other is not stream and other.gimbal == stream.gimbal)
        completed = reduce(_Events.complete, of_camera, alone)
        if completed is not alone and count_anchors(matches) < len(photos.records):
            matches = max(matches, _align(photos, streams, completed, near_s), key=count_anchors)
        found += matches
    return found


def _read_rows(streams: LogStreams) -> list[ExposureStream]:
    """A table may have a row for each photo, but no names. Its times are then those of the exposures."""
    track = streams.track
    if track is None or len(track.time_ns) < 2 or np.median(np.diff(track.time_ns)) < _SLOWEST_TRACK_S * 1e9:
        return []
    return [ExposureStream(track.stream, track.time_ns, np.full(len(track.time_ns), -1), True, STAMP_SIGMA_S)]


@dataclass(frozen=True, slots=True)
class _Events:
    """A stream of events, some of which may come from other streams."""

    stream: ExposureStream
    sigma_s: Floats  # (m,)
    feedback: Bools  # (m,)

    @classmethod
    def of(cls, stream: ExposureStream) -> _Events:
        return cls(stream, np.full(len(stream.time_ns), stream.sigma_s), np.full(len(stream.time_ns), stream.feedback))

    def complete(self, other: ExposureStream) -> _Events:
        """Adds the events that only the other stream has, shifted by the delay between those that both have."""
        own = self.stream
        steps_ns = np.diff(max(own.time_ns, other.time_ns, key=len))
        reach_ns = min(int(np.median(steps_ns)) // 2, _LONGEST_DELAY_NS) if len(steps_ns) else _LONGEST_DELAY_NS
        twin = nearest_index(own.time_ns, other.time_ns, reach_ns)
        new = twin < 0
        if not new.any():
            return self
        delay_ns = 0 if new.all() else int(np.median(own.time_ns[twin[~new]] - other.time_ns[~new]))
        time_ns = np.append(own.time_ns, other.time_ns[new] + delay_ns)
        order, added = np.argsort(time_ns, kind="stable"), _Events.of(other)
        number = np.append(own.sequence_number, other.sequence_number[new])[order]
        return _Events(
            replace(
                own,
                stream=f"{own.stream} + {other.stream}",
                time_ns=time_ns[order],
                sequence_number=number,
                image_names=(),
            ),
            np.append(self.sigma_s, np.maximum(added.sigma_s[new], own.sigma_s))[order],
            np.append(self.feedback, added.feedback[new])[order],
        )


def _align(photos: PhotoTimes, streams: LogStreams, logged: _Events, near_s: Sequence[float]) -> list[ClockMatch]:
    """Photos with an event get its time; the others get the time predicted from the offset."""
    events, tick_s = logged.stream, photos.tick_s
    if len(events.time_ns) < FEWEST_MATCHES:
        return []
    shared_ns = streams.utc_from_log(events.time_ns)
    photo_s, event_s = (photos.time_ns - photos.time_ns[0]) / 1e9, (shared_ns - shared_ns[0]) / 1e9
    between_s = float(shared_ns[0] - photos.time_ns[0]) / 1e9
    # A flag that is reported now and then is as a clock with a coarse tick.
    are_rough = events.sigma_s > _ROUGH_EVENT_S
    both_s = float(np.hypot(tick_s, are_rough * np.sqrt(12.0) * events.sigma_s))

    def describe(fit: EventMatches) -> ClockMatch:
        has = fit.event >= 0
        predicted_s = photo_s * (1.0 + fit.drift) + fit.offset_s + tick_s / 2.0
        predicted_ns = streams.log_from_utc(shared_ns[0] + np.rint(predicted_s * 1e9).astype(np.int64))
        own_sigma_s = tick_s / np.sqrt(12.0) if tick_s >= COARSE_TICK_S else fit.sigma_s
        reasons = [""] * len(photo_s)
        for photo in np.flatnonzero(has).tolist():
            others = fit.alternatives[photo]
            apart_s = np.max(np.abs(event_s[others] - event_s[fit.event[photo]]), initial=0.0)
            if apart_s > 3.0 * logged.sigma_s[fit.event[photo]] + 0.01:
                reasons[photo] = (
                    f"{1 + len(others)} triggers up to {apart_s:.2f} s apart match its time: the camera's clock "
                    f"has a resolution of {tick_s:g} s"
                )
        feedback = np.mean(logged.feedback[fit.event[has]]) > _LEAST_SHARE
        found = ClockMatch(
            np.where(has, events.time_ns[fit.event], predicted_ns),
            np.where(has, logged.sigma_s[fit.event], np.hypot(fit.offset_sigma_s, own_sigma_s)),
            fit.event,
            tuple(reasons),
            f"intervals of {fit.matched} of {len(event_s)} {'exposures' if feedback else 'triggers'} ({events.stream})",
            fit.offset_s + fit.drift * float(photo_s[has][0]) + between_s,
            fit.offset_sigma_s,
            drift=fit.drift,
            residual_s=float(np.sqrt(np.mean(fit.residual_s[has] ** 2))),
            anchors=fit.matched,
            events=events,
            evidence=ClockEvidence.EVENTS,
            event_odds=_weigh_events(fit, int(np.sum(find_covered(streams, predicted_ns) & ~has)), len(event_s)),
            lag_sigma_s=np.where(np.where(has, logged.feedback[fit.event], feedback), 0.0, SHUTTER_LAG_SIGMA_S),
        )
        return _average_times(found, predicted_ns, photos.own_sigma_s, events.sigma_s) if are_rough else found

    near = [offset_s - between_s for offset_s in near_s]
    found = map(describe, align_photos_to_events(photo_s - (both_s - tick_s) / 2.0, event_s, both_s, near))
    return sorted((one for one in found if one.event_odds > 0.0), key=lambda one: -one.event_odds)


def _weigh_events(fit: EventMatches, n_missing: int, n_events: int) -> float:
    """Log-odds of an alignment that leaves some photos within the log without an event."""
    whole = _EVENT_ODDS * fit.matched - np.log(LOGGED_ODDS) * n_missing
    kept, lost = np.log([_KEPT_SHARE / fit.chance, (1.0 - _KEPT_SHARE) / (1.0 - fit.chance)])
    lossy = _LOSSY_ODDS + min(kept, _EVENT_ODDS) * fit.matched + min(lost, 0.0) * n_missing
    # Most cards have the photos of all events; any part of them is about as likely as another.
    return float(max(whole, lossy) + fit.sharpness - 2.0 * np.log1p(n_events - fit.matched))


def _average_times(match: ClockMatch, predicted_ns: Nanoseconds, camera_s: float, event_sigma_s: float) -> ClockMatch:
    """Rough events give the offset, but are no better than the camera's own clock. So each counts by its variance."""
    is_clear = (match.event >= 0) & (np.array(match.reason) == "")
    share = is_clear * camera_s**2 / (camera_s**2 + event_sigma_s**2)
    log_ns = predicted_ns + np.rint(share * (match.log_ns - predicted_ns)).astype(np.int64)
    sigma_s = np.sqrt((1.0 - share) * camera_s**2)
    # On average, a state is half of its interval old.
    lag_s = float(np.hypot(np.sqrt(3.0) * event_sigma_s, match.offset_sigma_s))
    return replace(match, log_ns=log_ns, sigma_s=sigma_s, reason=("",) * len(share), lag_sigma_s=lag_s)
