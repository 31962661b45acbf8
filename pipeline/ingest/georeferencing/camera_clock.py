"""Matches the clock of a camera to that of a log: by exposure events, by positions, or with a given offset.

The order of the exposures alone is not used, because one lost photo would shift all that follow. A given offset that
the events contradict stops the run.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import IntEnum
from functools import reduce
from itertools import pairwise

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.texts import numbered
from epitransfer.pipeline.ingest.georeferencing.camera_pose import LoggedTrack
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import (
    COARSE_TICK_S,
    FEWEST_MATCHES,
    LOGGED_ODDS,
    EventMatches,
    align_photos_to_events,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.ingest.georeferencing.track_offset import fit_offset_to_track
from epitransfer.pipeline.inputs.readers.flight_log import (
    SHUTTER_LAG_SIGMA_S,
    ExposureStream,
    Nanoseconds,
    nearest_index,
    unix_us,
)
from epitransfer.pipeline.inputs.readers.gps_time import ZONE_STEP_S
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate
from epitransfer.pipeline.inputs.readers.photos.photo_records import UNIX_NAME, PhotoRecord

# Time tags that are UTC. The others are local times without a zone.
UTC_TIME_SOURCES = frozenset({"utc_at_exposure", "gps", "exif+offset", "exif+gps zone", "file name", UNIX_NAME, "mrk"})
LOCAL_TIME_SOURCES = frozenset({"exif (zone unknown)", "file name (zone unknown)"})
_BY_SATELLITE = frozenset({"utc_at_exposure", "gps", "mrk"})
_TICKS_NS = (1_000_000_000, 100_000_000, 10_000_000, 1_000_000)
_FINEST_TICK_S = 1e-6
_LEAST_SHARE = 0.5
# A clock that is off by more than any time zone was never set. A log of another flight is then more likely than a clock
# that is years off, so more photos must match.
ANY_ZONE_S = 15.0 * 3600.0
_FAR_MATCHES = 8
_WHOLE_SHARE = 0.9
# Such a clock starts on a first of January before the flight. A date that is neither there nor years off was set.
_DAY_S = 86_400.0
_PLAUSIBLE_S = 3.0 * 365.0 * _DAY_S
# Position tags confirm a log within this distance, although they may be late.
_CONFIRMING_M = 30.0
# Log-odds of a photo within a log that has no events, as of one with an event; and of one with an exact time.
COVERED_ODDS, _EXACT_ODDS = float(np.log(LOGGED_ODDS)), 10.0
# Receivers log at least once per second. The rows of a slower table are those of photos, if nearly all fit.
_SLOWEST_TRACK_S, _LEAST_ROW_SHARE = 1.25, 0.9
# The shutter opens within this time after its trigger.
_LONGEST_DELAY_NS = 1_000_000_000
# One sigma of photo clocks that show UTC, of offsets from users, and of images in a log.
_TRUSTED_SIGMA_S, _STATED_SIGMA_S, STAMP_SIGMA_S = 2.0, 0.4, 0.001
# Largest difference between an offset from the user and the log's.
_STATED_SLACK_S = 1.5
ROUGH_OFFSET_S = 12.0
"""The same for an offset in whole seconds; the matches between the photos are searched this far."""
# Position tags are late by seconds. A larger distance means another flight.
_OTHER_FLIGHT_M = 500.0
# How much the delay between exposure and written time varies from photo to photo.
_WRITE_SIGMA_S = 0.05
# Files of events round the time of a mark to milliseconds.
_SAME_EVENT_NS = 5_000_000
# The times of photos are cut to microseconds.
_SAME_STAMP_NS = 1_000
# Events with a larger sigma are no triggers.
_ROUGH_EVENT_S = 0.2
_CHECK_LOG = "check that the log is that of this flight"
# Among many photos, the triggers of any flight find one each.
_FEW_EVENTS = f"many photos between its events have none: {_CHECK_LOG}"


@dataclass(frozen=True, slots=True)
class PhotoTimes:
    """The photos of one camera, in order of time."""

    records: tuple[PhotoRecord, ...]
    time_ns: Nanoseconds  # (n,) times on the camera's clock, read as UTC
    tick_s: float  # resolution of that clock
    is_utc: bool  # whether the clock is known to show UTC
    from_log: bool = False  # whether the images come from a log or video and have its clock

    @property
    def from_marks(self) -> bool:
        """Whether the times are those of RTK exposure marks, which are exact."""
        return all(record.time_source == "mrk" for record in self.records)

    @property
    def what(self) -> str:
        """What messages call them."""
        return "images" if self.from_log else "photos"


class ClockEvidence(IntEnum):
    """What confirms an offset, from the weakest to the strongest."""

    NONE = 0
    POSITIONS = 1
    EVENTS = 2
    SAME_CLOCK = 3


@dataclass(frozen=True, slots=True)
class ClockMatch:
    """Exposure times of photos on a log's clock."""

    log_ns: Nanoseconds  # (n,) times on the log's clock
    sigma_s: Floats  # (n,) one sigma of them
    event: Ints  # (n,) index of the photo's event, or -1
    reason: tuple[str, ...]  # n reasons why a photo has no time; empty where it has one
    method: str
    offset_s: float  # log time (UTC, or time since boot if the log has no UTC) minus camera time
    offset_sigma_s: float
    drift: float = 0.0  # growth of the offset, s/s
    residual_s: float | None = None  # root mean square of the residuals; None if the method has none
    anchors: int = 0  # number of events or photos used
    events: ExposureStream | None = None
    note: str = ""  # why the offset is doubtful, and what to do; empty if it is sound
    own_s: float = np.inf  # part of `sigma_s` that is independent between photos; the rest is the offset's error
    evidence: ClockEvidence = ClockEvidence.NONE
    score: float = 0.0  # log-odds against a log that has nothing to do with the photos
    is_ambiguous: bool = False  # whether the same events fit another offset too
    lag_sigma_s: Floats | float = 0.0  # (n,) of the shutter's constant delay after `log_ns`, which is not in `sigma_s`
    is_guess: bool = False  # whether the offset rests on a clock that was set by hand, and on no measurement
    hidden_s: float = 0.0  # sigma of a further part of the offset, which the flight cannot reveal


def photo_times(records: Sequence[PhotoRecord]) -> PhotoTimes:
    """The photos of one camera, sorted by time and then name: cameras number the photos of one second in order."""
    time_ns = {k: unix_us(record.time) * 1000 for k, record in enumerate(records) if record.time is not None}
    # Folders count too: 100MEDIA/DJI_0999 comes before 101MEDIA/DJI_0001.
    order = sorted(time_ns, key=lambda k: (time_ns[k], numbered(records[k].location)))
    times = np.array([time_ns[k] for k in order], np.int64)
    tick_s = next((tick_ns / 1e9 for tick_ns in _TICKS_NS if np.all(times % tick_ns == 0)), _FINEST_TICK_S)
    photos = tuple(records[k] for k in order)
    return PhotoTimes(photos, times, tick_s, all(r.time_source in UTC_TIME_SOURCES for r in photos))


def image_times(records: Sequence[PhotoRecord], streams: LogStreams, log_ns: Sequence[int]) -> PhotoTimes:
    """Images from a log or video, with times in UTC, or since its start if UTC is unknown."""
    order = sorted(range(len(records)), key=lambda k: (log_ns[k], numbered(records[k].frame_id)))
    time_ns = streams.utc_from_log(np.array([log_ns[k] for k in order], np.int64))
    # These times are exact, even if all of them are whole seconds.
    is_utc = streams.clock is not None
    return PhotoTimes(tuple(records[k] for k in order), time_ns, _FINEST_TICK_S, is_utc, from_log=True)


def is_time_zone(photos: PhotoTimes, stated_s: float | None) -> bool:
    """Whether the user's offset is only the zone of a camera's clock, and says nothing of its seconds."""
    return stated_s is not None and stated_s != 0.0 and stated_s % ZONE_STEP_S == 0.0 and not photos.from_log


def is_rough(photos: PhotoTimes, stated_s: float) -> bool:
    """Whether evidence may correct the user's offset of a camera's clock. One with decimals was measured."""
    return float(stated_s).is_integer() and not photos.from_log


def expect_offset(
    photos: PhotoTimes, stated_s: float | None, known_s: float | None = None
) -> tuple[float, float] | None:
    """The likely offset to UTC and its sigma, s: by the user, by another log of these photos, or by their time zone."""
    if stated_s is not None and is_time_zone(photos, stated_s):
        return (stated_s, _TRUSTED_SIGMA_S) if known_s is None else (known_s, _STATED_SIGMA_S)
    for offset_s in (stated_s, known_s):
        if offset_s is not None:
            return offset_s, _STATED_SIGMA_S
    return (0.0, _TRUSTED_SIGMA_S) if photos.is_utc else None


def find_clock_matches(
    photos: PhotoTimes, streams: LogStreams, stated_s: float | None, known_s: float | None = None
) -> list[ClockMatch] | str:
    """All ways in which a camera's clock fits a log's, or why there is none.

    `stated_s` is the user's UTC minus camera time; `known_s` is the one that another log gave for this camera.
    """
    exact = _match_by_marks(photos, streams) if photos.from_marks and is_gnss_solution(streams) else None
    if exact := exact or _match_by_samples(photos, streams, stated_s):
        return _check_clock_matches(photos, streams, [exact], None)
    has_seconds = stated_s is not None and not is_time_zone(photos, stated_s)
    prior = expect_offset(photos, stated_s, known_s)
    has_tags = all(record.position for record in photos.records)
    if has_seconds and stated_s is not None and is_rough(photos, stated_s) and has_tags and streams.events:
        # It may be nearer to the next event than to the right one. The positions know better.
        has_seconds = False
        prior = expect_offset(photos, None, known_s)
    prior = (prior[0], float(np.hypot(prior[1], streams.clock.sigma_s))) if prior and streams.clock else None
    found, reasons = _match_by_streams(photos, streams, prior, is_stated=has_seconds or known_s is not None)
    if any(not match.is_ambiguous for match in found):
        return _check_clock_matches(photos, streams, found, stated_s)
    vague = "" if has_seconds else _match_by_positions(photos, streams)
    if isinstance(vague, ClockMatch):
        # The positions decide between events at equal intervals.
        prior = vague.offset_s, vague.offset_sigma_s
        by_events = _match_by_streams(photos, streams, prior, is_stated=True)[0]
        return [m for m in by_events if not m.is_ambiguous and abs(m.offset_s - prior[0]) < 3.0 * prior[1]] or [vague]
    reasons.append(vague)
    vague = _match_by_stated_offset(photos, streams, stated_s, known_s)
    if isinstance(vague, ClockMatch):
        found.append(vague)
    elif not found:
        return "; ".join(filter(None, [*reasons, vague]))
    return _check_clock_matches(photos, streams, found, stated_s)


def is_gnss_solution(streams: LogStreams) -> bool:
    """Whether a log has only positions with their sigmas at times of UTC, as programs for PPK write them."""
    log, positions = streams.log, streams.positions
    has_sigmas = positions is not None and bool(np.isfinite(positions.sigma_horizontal_m).any())
    return has_sigmas and log.time_base.epoch == "utc" and not log.attitudes


def _match_by_marks(photos: PhotoTimes, streams: LogStreams) -> ClockMatch | None:
    """Matches two clocks that both come from the satellites; None if they have no time in common."""
    log_ns, count = streams.log_from_utc(photos.time_ns), len(photos.records)
    events, event = next(iter(streams.events), None), np.full(count, -1, np.int64)
    if events is not None:
        event = nearest_index(events.time_ns, log_ns, _SAME_EVENT_NS)
        log_ns, known = np.where(event >= 0, events.time_ns[event], log_ns), event >= 0
    else:
        known = find_brackets(LoggedTrack.from_streams(streams).stream, log_ns).known
    if not known.any():
        return None
    reasons = tuple("" if has else "the file has no position at the time of its mark" for has in known)
    return ClockMatch(
        log_ns, np.full(count, STAMP_SIGMA_S), event, reasons, "GPS times of the .MRK file", 0.0, STAMP_SIGMA_S,
        anchors=int(known.sum()), events=events, evidence=ClockEvidence.SAME_CLOCK, score=_EXACT_ODDS * known.sum(),
    )  # fmt: skip


def _match_by_samples(photos: PhotoTimes, streams: LogStreams, stated_s: float | None) -> ClockMatch | None:
    """Matches photos whose times are those of logged poses, so that both have one clock; None if they are not."""
    if streams.track is None or streams.clock is None:
        return None
    track_ns, count = streams.track.time_ns, len(photos.records)
    log_ns = streams.log_from_utc(photos.time_ns + round((stated_s or 0.0) * 1e9))
    step_ns = np.sort(np.diff(track_ns, prepend=track_ns[0]))[len(track_ns) // 2]
    row, beside = (nearest_index(track_ns, at_ns, _SAME_STAMP_NS) for at_ns in (log_ns, log_ns + step_ns))
    hits, inside = np.count_nonzero(row >= 0), _count_inside(streams, log_ns)
    # A camera with a timer or a coarse clock may meet the samples of a regular track whatever its offset is.
    by_chance = np.count_nonzero(beside >= 0) > _LEAST_SHARE * hits
    is_stamp = photos.tick_s < 1.0 and all(record.time_source == UNIX_NAME for record in photos.records)
    if hits < max(min(FEWEST_MATCHES, count), _LEAST_SHARE * inside) or (by_chance and not is_stamp):
        return None
    return ClockMatch(
        np.where(row >= 0, track_ns[row], log_ns), np.full(count, STAMP_SIGMA_S), np.full(count, -1, np.int64),
        ("",) * count, f"times of {hits} poses of {streams.track.stream}", stated_s or 0.0, STAMP_SIGMA_S,
        anchors=int(hits), evidence=ClockEvidence.SAME_CLOCK, score=_EXACT_ODDS * hits,
    )  # fmt: skip


def _check_clock_matches(
    photos: PhotoTimes, streams: LogStreams, matches: Sequence[ClockMatch], stated_s: float | None
) -> list[ClockMatch] | str:
    """The matches without a contradiction, or that of the first."""
    problems = [_find_contradiction(photos, streams, match, stated_s) for match in matches]
    return [match for match, problem in zip(matches, problems, strict=True) if not problem] or problems[0]


def _find_contradiction(photos: PhotoTimes, streams: LogStreams, match: ClockMatch, stated_s: float | None) -> str:
    """How a match contradicts the user's offset or the photos' own positions; or empty."""
    slack_s = _STATED_SLACK_S + photos.tick_s
    if stated_s is not None and is_rough(photos, stated_s):
        slack_s = ZONE_STEP_S / 2.0 if is_time_zone(photos, stated_s) else ROUGH_OFFSET_S
    if stated_s is not None and streams.clock is not None and abs(match.offset_s - stated_s) > slack_s:
        return (
            f"ingest.clock_offset_s is {stated_s:+g} s, but the {match.method} give {match.offset_s:+.2f} s. If this "
            "is the log of this flight, remove the setting: --set ingest.clock_offset_s=auto"
        )
    apart_m = distances_to_tags(photos, streams, match)
    apart_m = apart_m[np.isfinite(apart_m)]
    median_m = float(np.median(apart_m)) if len(apart_m) else 0.0
    if median_m > _OTHER_FLIGHT_M:
        apart = f"{median_m / 1000.0:.0f} km" if median_m > 10_000.0 else f"{median_m:.0f} m"
        return f"the photo positions are {apart} from the log's positions at that time: is this the log of this flight?"
    is_confirmed = stated_s is not None or (len(apart_m) > 0 and median_m < _CONFIRMING_M)
    if not is_confirmed and streams.clock is not None and _is_other_day(photos, match.offset_s):
        days = pluralize(round(abs(match.offset_s) / _DAY_S), "day")
        return (
            f"its events fit, but it is {days} from the photos, and any flight with this timer would fit. Give the log "
            f"of this flight; or, if the camera's date is wrong: --set ingest.clock_offset_s={match.offset_s:.1f}"
        )
    return ""


def _is_other_day(photos: PhotoTimes, offset_s: float) -> bool:
    """Whether a camera has a plausible date, which no time zone makes that of a log."""
    shown = datetime.fromtimestamp(int(photos.time_ns[0]) / 1e9, UTC)
    is_reset = offset_s > 0.0 and (shown.month, shown.day) == (1, 1)
    return not photos.from_log and not is_reset and ANY_ZONE_S < abs(offset_s) < _PLAUSIBLE_S


def distances_to_tags(photos: PhotoTimes, streams: LogStreams, match: ClockMatch) -> Floats:
    """Horizontal distances between the photos' own positions and the log's, (n,) m; NaN where one is unknown."""
    track, apart_m = LoggedTrack.from_streams(streams), np.full(len(photos.records), np.nan)
    if track.frame is not None:
        tagged, photo_m = _photos_in_enu(photos, track.frame)
        there_m = interpolate(track.position_m, find_brackets(track.stream, match.log_ns[tagged]))
        apart_m[tagged] = np.linalg.norm(there_m[:, :2] - photo_m[:, :2], axis=1)
    return apart_m


def _photos_in_enu(photos: PhotoTimes, frame: EnuFrame) -> tuple[Ints, Floats]:
    """Indices of the photos with positions, and these, (k, 3) m."""
    tagged = {k: place for k, record in enumerate(photos.records) if (place := record.position) is not None}
    latitude, longitude = np.array([(p.latitude_deg, p.longitude_deg) for p in tagged.values()]).reshape(-1, 2).T
    return np.array(list(tagged), np.int64), frame.enu_from_geodetic(latitude, longitude, frame.height_m)


# --- by exposure events


def _match_by_streams(
    photos: PhotoTimes, streams: LogStreams, prior: tuple[float, float] | None, *, is_stated: bool
) -> tuple[list[ClockMatch], list[str]]:
    """The matches with each stream of events, and the reasons of streams without one."""

    def match(events: _Events) -> list[ClockMatch] | str:
        free = _match_by_events(photos, streams, events, None)
        # The prior is only used if the intervals alone do not decide.
        if prior is None or (not isinstance(free, str) and len(free) == 1):
            return free
        led = _match_by_events(photos, streams, events, prior)
        if isinstance(led, str) or isinstance(free, str):
            return led if isinstance(free, str) else free
        if is_stated or (len(led) == 1 and led[0].score > free[0].score - 1.0):
            return led
        # The clock may be wrong although it has a time zone.
        return free + [one for one in led if not any(np.array_equal(one.event, other.event) for other in free)]

    def anchors(matches: list[ClockMatch] | str) -> int:
        return 0 if isinstance(matches, str) else matches[0].anchors

    found, reasons = [], []
    for stream in streams.events:
        matches = match(alone := _Events.of(stream))
        if anchors(matches) < len(photos.records):
            of_camera = (other for other in streams.events if other is not stream and other.gimbal == stream.gimbal)
            completed = reduce(_Events.complete, of_camera, alone)
            matches = matches if completed is alone else max(matches, match(completed), key=anchors)
        if isinstance(matches, str):
            reasons.append(matches)
        else:
            found += matches
    return found or _match_by_rows(photos, streams, prior), reasons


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


def _match_by_rows(photos: PhotoTimes, streams: LogStreams, prior: tuple[float, float] | None) -> list[ClockMatch]:
    """Matches photos to a table that has a row for each, but no names: its times are those of the exposures."""
    track = streams.track
    if streams.events or track is None or len(track.time_ns) < FEWEST_MATCHES:
        return []
    if np.median(np.diff(track.time_ns)) < _SLOWEST_TRACK_S * 1e9:
        return []
    rows = ExposureStream(track.stream, track.time_ns, np.full(len(track.time_ns), -1), True, STAMP_SIGMA_S)
    found = _match_by_events(photos, streams, _Events.of(rows), None)
    if not isinstance(found, str) and len(found) > 1 and prior is not None:
        # Regular rows may also be those of a slow track, so a photo must have its row at the expected time.
        found = _match_by_events(photos, streams, _Events.of(rows), (prior[0], _STATED_SIGMA_S))
        if isinstance(found, str) or abs(found[0].offset_s - prior[0]) > photos.tick_s / 2.0 + _WRITE_SIGMA_S:
            return []
    if isinstance(found, str) or len(found) > 1:
        return []
    return found if found[0].anchors >= _LEAST_ROW_SHARE * _count_inside(streams, found[0].log_ns) else []


def _count_inside(streams: LogStreams, log_ns: Nanoseconds) -> int:
    track = streams.track
    return 0 if track is None else int(np.sum((log_ns >= track.time_ns[0]) & (log_ns <= track.time_ns[-1])))


def _match_by_events(
    photos: PhotoTimes, streams: LogStreams, logged: _Events, prior: tuple[float, float] | None
) -> list[ClockMatch] | str:
    """Matches photos to events by the intervals between them; all offsets that fit about equally well, best first.

    Photos with an event get its time; the others get the time predicted from the offset. `prior`, the expected offset
    to UTC and its sigma (s), decides between offsets with equal intervals.
    """
    count, events = len(photos.records), logged.stream
    if min(count, len(events.time_ns)) < FEWEST_MATCHES:
        return f"too few events ({len(events.time_ns)} of {events.stream}) or photos ({count})"
    shared_ns = streams.utc_from_log(events.time_ns)
    base_photo, base_event = int(photos.time_ns[0]), int(shared_ns[0])
    photo_s, event_s = (photos.time_ns - base_photo) / 1e9, (shared_ns - base_event) / 1e9
    between_s, tick_s = (base_event - base_photo) / 1e9, photos.tick_s
    prior = None if prior is None else (prior[0] - between_s, prior[1])
    # A flag that is reported now and then is as a clock with a coarse tick.
    are_rough = events.sigma_s > _ROUGH_EVENT_S
    both_s = float(np.hypot(tick_s, are_rough * np.sqrt(12.0) * events.sigma_s))
    best = align_photos_to_events(photo_s - (both_s - tick_s) / 2.0, event_s, both_s, prior)
    if best is None:
        return f"no offset matches three photos to events of {events.stream}"
    fits = [best]
    while (rival := fits[-1].rival) is not None:
        fits.append(rival)

    def predict_s(fit: EventMatches) -> Floats:
        return photo_s * (1.0 + fit.drift) + fit.offset_s + tick_s / 2.0

    inside = np.count_nonzero((predict_s(best) > event_s[0] - 1.0) & (predict_s(best) < event_s[-1] + 1.0))
    # A few events fit many offsets by chance, and rough ones even more.
    expected = inside if len(fits) == 1 and not are_rough else min(count, len(event_s))
    if best.matched < max(FEWEST_MATCHES, _LEAST_SHARE * expected):
        return f"at best {best.matched} of {count} photos match an event of {events.stream}"
    far = streams.clock is not None and abs(best.offset_s + between_s) > ANY_ZONE_S
    if far and best.matched < max(_FAR_MATCHES, _LEAST_SHARE * min(count, len(event_s))):
        days = abs(best.offset_s + between_s) / _DAY_S
        return f"the clocks of photos and log differ by at least {days:.0f} days: is this the log of this flight?"

    def describe(fit: EventMatches) -> ClockMatch:
        has = fit.event >= 0
        predicted_ns = streams.log_from_utc(base_event + np.rint(predict_s(fit) * 1e9).astype(np.int64))
        own_sigma_s = tick_s / np.sqrt(12.0) if tick_s >= COARSE_TICK_S else fit.sigma_s
        reasons = [""] * count
        for photo in np.flatnonzero(has).tolist():
            others = fit.alternatives[photo]
            apart_s = np.max(np.abs(event_s[others] - event_s[fit.event[photo]]), initial=0.0)
            if apart_s > 3.0 * logged.sigma_s[fit.event[photo]] + 0.01:
                reasons[photo] = (
                    f"{1 + len(others)} triggers up to {apart_s:.2f} s apart match its time: the camera's clock "
                    f"has a resolution of {tick_s:g} s"
                )
        is_among_events = (predicted_ns >= predicted_ns[has].min()) & (predicted_ns <= predicted_ns[has].max())
        of_photos = fit.matched / np.count_nonzero(is_among_events)
        feedback = np.mean(logged.feedback[fit.event[has]]) > _LEAST_SHARE
        found = ClockMatch(
            np.where(has, events.time_ns[fit.event], predicted_ns),
            np.where(has, logged.sigma_s[fit.event], np.hypot(fit.offset_sigma_s, own_sigma_s)),
            fit.event,
            tuple(reasons),
            f"intervals of {fit.matched} of {len(event_s)} {'exposures' if feedback else 'triggers'} ({events.stream})",
            fit.offset_s + between_s,
            fit.offset_sigma_s,
            drift=fit.drift,
            residual_s=float(np.sqrt(np.mean(fit.residual_s[has] ** 2))),
            anchors=fit.matched,
            events=events,
            evidence=ClockEvidence.EVENTS,
            # Most cards have the photos of all events; any part of them is about as likely as another.
            score=fit.score - 2.0 * np.log1p(len(event_s) - fit.matched),
            is_ambiguous=len(fits) > 1,
            note=_FEW_EVENTS if far and of_photos < _WHOLE_SHARE else "",
            lag_sigma_s=np.where(np.where(has, logged.feedback[fit.event], feedback), 0.0, SHUTTER_LAG_SIGMA_S),
        )
        return _average_times(found, predicted_ns, tick_s, events.sigma_s) if are_rough else found

    return [describe(fit) for fit in fits if fit.matched]


def _average_times(match: ClockMatch, predicted_ns: Nanoseconds, tick_s: float, event_sigma_s: float) -> ClockMatch:
    """Rough events give the offset, but are no better than the camera's own clock. So each counts by its variance."""
    of_camera_s2 = tick_s**2 / 12.0 + _WRITE_SIGMA_S**2
    is_clear = (match.event >= 0) & (np.array(match.reason) == "")
    share = is_clear * of_camera_s2 / (of_camera_s2 + event_sigma_s**2)
    log_ns = predicted_ns + np.rint(share * (match.log_ns - predicted_ns)).astype(np.int64)
    sigma_s = np.sqrt((1.0 - share) * of_camera_s2)
    # On average, a state is half of its interval old.
    lag_s = float(np.hypot(np.sqrt(3.0) * event_sigma_s, match.offset_sigma_s))
    return replace(match, log_ns=log_ns, sigma_s=sigma_s, reason=("",) * len(share), lag_sigma_s=lag_s)


_NUMBER = re.compile(r"(\d{3,})(?=\D*$)")


def read_counter(photo: PhotoRecord) -> int | None:
    """The running number in its name, if there is one."""
    found = _NUMBER.search(photo.frame_id)
    return int(found[1]) if found else None


def find_unmatched_exposures(photos: PhotoTimes, match: ClockMatch) -> tuple[list[str], list[str]]:
    """Names of photos that are missing on the card, and descriptions of exposures without a photo.

    If the running numbers of two photos leave a gap, the exposures between them belong to missing photos.
    """
    if match.events is None:
        return [], []
    events = match.events
    lost: list[str] = []
    spare: list[str] = []

    def describe(event: int) -> str:
        number, after_s = int(events.sequence_number[event]), (events.time_ns[event] - events.time_ns[0]) / 1e9
        return f"{f'#{number}' if number >= 0 else event + 1} at {after_s:.2f} s after the first"

    with_photo = np.flatnonzero(match.event >= 0)
    claimed = [(-1, None), *((int(match.event[k]), int(k)) for k in with_photo), (len(events.time_ns), None)]
    for (first, before), (last, after) in pairwise(claimed):
        free, regular_ns = list(range(first + 1, last)), np.empty(0)
        if free and before is not None and after is not None:
            names = _names_between(photos, before, after)[: len(free)]
            lost += names
            regular_ns = np.linspace(events.time_ns[first], events.time_ns[last], len(names) + 2)[1:-1]
            # Those closest to a regular interval belong to the missing photos.
            free.sort(key=lambda event: np.min(np.abs(events.time_ns[event] - regular_ns), initial=np.inf))
        spare += [describe(event) for event in sorted(free[len(regular_ns) :])]
    return lost, spare


def _names_between(photos: PhotoTimes, before: int, after: int) -> list[str]:
    """Names with numbers between those of two photos; none if the names have no running number."""
    first, last = (photos.records[k].frame_id for k in (before, after))
    a, b = _NUMBER.search(first), _NUMBER.search(last)
    if a is None or b is None or first[: a.start()] != last[: b.start()]:
        return []
    return [f"{first[: a.start()]}{n:0{len(a[1])}d}{first[a.end() :]}" for n in range(int(a[1]) + 1, int(b[1]))]


# --- by positions


def _match_by_positions(photos: PhotoTimes, streams: LogStreams) -> ClockMatch | str:
    track = LoggedTrack.from_streams(streams)
    if track.frame is None:
        return ""
    tagged, photo_m = _photos_in_enu(photos, track.frame)
    if len(tagged) < FEWEST_MATCHES:
        return "too few photos have positions to match them to the track"
    shared_ns = streams.utc_from_log(track.stream.time_ns)
    base_photo, base_log = int(photos.time_ns[0]), int(shared_ns[0])
    photo_s = (photos.time_ns - base_photo) / 1e9 + photos.tick_s / 2.0
    fit = fit_offset_to_track(photo_s[tagged], photo_m[:, :2], (shared_ns - base_log) / 1e9, track.position_m[:, :2])
    if isinstance(fit, str):
        return fit
    remedy = _CHECK_LOG if streams.events else "next time, let the autopilot log the camera's triggers"
    # Images of a log or video have the positions of their own track, which are not late as tags are.
    doubt = "" if photos.from_log else f"only the positions in the photos show that, and they may be late: {remedy}"
    return _clock_match_from_offset(
        photos,
        streams,
        base_log + np.rint((photo_s + fit.offset_s) * 1e9).astype(np.int64),
        float(np.hypot(fit.sigma_s, photos.tick_s / np.sqrt(12.0))),
        f"positions of {fit.anchors} {photos.what} on {track.stream.stream}",
        fit.offset_s + (base_log - base_photo) / 1e9,
        doubt,
        fit.anchors,
    )


# --- by a given offset


def _match_by_stated_offset(
    photos: PhotoTimes, streams: LogStreams, stated_s: float | None, known_s: float | None
) -> ClockMatch | str:
    """Matches with the user's offset, with that of another log, or with UTC times in the files."""
    if streams.clock is None:
        return "the log has no UTC"
    if streams.track is None or not len(photos.time_ns):
        return ""
    first_ns, last_ns = streams.utc_from_log(streams.track.time_ns[[0, -1]]).tolist()
    hint = no_overlap_hint(photos.time_ns, first_ns, last_ns, photos.what)
    method = "offset from the user" if stated_s is not None else "offset from another log"
    doubt = _doubt_unchecked_offset(photos, streams, stated_s, known_s)
    is_zone = is_time_zone(photos, stated_s) and known_s is None
    if known_s is not None and (stated_s is None or is_time_zone(photos, stated_s)):
        stated_s = known_s
    if stated_s is None and not photos.is_utc:
        return "their own log has no UTC" if photos.from_log else f"the photos have no time zone; {hint}"
    header = photos.from_log and stated_s is None
    offset_s, tick_s = stated_s or 0.0, 0.0 if header else photos.tick_s
    at_ns = photos.time_ns + round((offset_s + tick_s / 2.0) * 1e9)
    if not np.any((at_ns >= first_ns) & (at_ns <= last_ns)):
        return hint
    if header:
        own_s = STAMP_SIGMA_S
    elif (stated_s is not None and not is_zone) or all(
        record.time_source in _BY_SATELLITE for record in photos.records
    ):
        own_s = _STATED_SIGMA_S
    else:
        # A time zone does not make a clock right: it is set by hand or by phone.
        own_s = _TRUSTED_SIGMA_S
    sigma_s = float(np.sqrt(own_s**2 + streams.clock.sigma_s**2 + tick_s**2 / 12.0))
    method = method if stated_s is not None else f"times in the files ({photos.records[0].time_source})"
    match = _clock_match_from_offset(photos, streams, at_ns, sigma_s, method, offset_s, "" if header else doubt)
    # A computer that names its frames by UTC gets that from a network or a receiver.
    is_set_by_hand = not photos.from_log and photos.records[0].time_source not in (UNIX_NAME, "file name")
    return replace(match, is_guess=own_s == _TRUSTED_SIGMA_S and is_set_by_hand)


def _doubt_unchecked_offset(
    photos: PhotoTimes, streams: LogStreams, stated_s: float | None, known_s: float | None
) -> str:
    """Why an offset that this log does not show is doubtful, and what to do; empty for exact times."""
    if stated_s is not None:
        remedy = "compare ingest.clock_offset_s with a photo of a clock that shows UTC"
    elif known_s is not None:
        remedy = "check that the clock was not set between the flights"
    elif photos.from_marks:
        return f"the camera events in the log do not confirm that: {_CHECK_LOG}" if streams.events else ""
    else:
        remedy = "if it is off, set ingest.clock_offset_s"
    if streams.events:
        return f"the camera events in the log do not confirm that: {_CHECK_LOG}, and {remedy}"
    return f"the log has no camera events to confirm that: {remedy}"


def _clock_match_from_offset(
    photos: PhotoTimes,
    streams: LogStreams,
    shared_ns: Nanoseconds,
    sigma_s: float,
    method: str,
    offset_s: float,
    note: str,
    anchors: int = 0,
) -> ClockMatch:
    n, log_ns = len(photos.records), streams.log_from_utc(shared_ns)
    return ClockMatch(
        log_ns,
        np.full(n, sigma_s),
        np.full(n, -1, np.int64),
        ("",) * n,
        method,
        offset_s,
        sigma_s,
        anchors=anchors,
        note=note,
        own_s=float(np.hypot(_WRITE_SIGMA_S, photos.tick_s / np.sqrt(12.0))),
        evidence=ClockEvidence.POSITIONS if anchors else ClockEvidence.NONE,
        score=0.0 if streams.events and not anchors else COVERED_ODDS * _count_inside(streams, log_ns),
    )


def _count_by_zone(time_ns: Nanoseconds, first_ns: int, last_ns: int) -> tuple[Ints, Ints]:
    """The offsets of all time zones, s, and how many of the times each puts between two of UTC."""
    zones_s = np.arange(-14 * 4, 14 * 4 + 1) * ZONE_STEP_S
    at_ns = time_ns + zones_s[:, None] * 1_000_000_000
    return zones_s, np.count_nonzero((at_ns >= first_ns) & (at_ns <= last_ns), axis=1)


def guess_time_zones(photos: PhotoTimes, streams: LogStreams) -> list[ClockMatch]:
    """For local times, a match in each zone that puts many photos into the log. Only their content can confirm one."""
    if streams.track is None or streams.clock is None or photos.is_utc or photos.from_log:
        return []
    zones_s, inside = _count_by_zone(photos.time_ns, *streams.utc_from_log(streams.track.time_ns[[0, -1]]).tolist())
    likely_s = zones_s[inside > _LEAST_SHARE * inside.max()].tolist()
    found = (_match_by_stated_offset(photos, streams, float(zone_s), None) for zone_s in likely_s)
    return [replace(match, method="a time zone") for match in found if isinstance(match, ClockMatch)]


def no_overlap_hint(time_ns: Nanoseconds, first_ns: int, last_ns: int, what: str) -> str:
    """Suggests the offset, in quarters of an hour, that puts most photos or images (`what`) inside the log."""
    quarters_s, inside = _count_by_zone(time_ns, first_ns, last_ns)
    best = int(np.argmax(inside))
    if not inside[best]:
        days = abs(int(np.median(time_ns)) - (first_ns + last_ns) // 2) / 86_400e9
        apart = f"{days:.0f} days" if days > 2.0 else f"{24.0 * days:.0f} h"
        return f"{what} and log are {apart} apart in any time zone: is this the log of this flight?"
    return (
        f"with an offset of {quarters_s[best]} s, {inside[best]} of {len(time_ns)} {what} are inside the log: "
        f"--set ingest.clock_offset_s={quarters_s[best]}"
    )


def format_time_span(first_ns: int, last_ns: int) -> str:
    """Formats a time span of UTC, ns since 1970."""
    first, last = (datetime.fromtimestamp(t / 1e9, UTC) for t in (first_ns, last_ns))
    return f"{first:%Y-%m-%d %H:%M:%S} .. {last:%H:%M:%S}"
