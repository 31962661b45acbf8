"""The times of photos on the clock of their camera, and on that of a log."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import IntEnum
from itertools import pairwise

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.texts import numbered
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.flight_log import ExposureStream, Nanoseconds, unix_us
from epitransfer.pipeline.inputs.readers.photos.photo_records import UNIX_NAME, PhotoRecord

# Time tags that are UTC. The others are local times without a zone.
UTC_TIME_SOURCES = frozenset({"utc_at_exposure", "gps", "exif+offset", "exif+gps zone", "file name", UNIX_NAME, "mrk"})
LOCAL_TIME_SOURCES = frozenset({"exif (zone unknown)", "file name (zone unknown)"})
_TICKS_NS = (1_000_000_000, 100_000_000, 10_000_000, 1_000_000)
_FINEST_TICK_S = 1e-6
STAMP_SIGMA_S = 0.001
"""Of the time of an image in a log."""
_WRITE_SIGMA_S = 0.05
# A landing and a new start take this time, and that of so many photos.
_PAUSE_S, _PAUSE_PHOTOS = 60.0, 10


@dataclass(frozen=True, slots=True)
class PhotoTimes:
    """The photos of one camera, in order of time."""

    records: tuple[PhotoRecord, ...]
    time_ns: Nanoseconds  # (n,) times on the camera's clock, read as UTC
    tick_s: float  # resolution of that clock
    is_utc: bool  # whether the clock is known to show UTC
    from_log: bool = False  # whether the images come from a log or video and have its clock
    from_video_date: bool = False  # whether that clock is only the date of a video file

    @property
    def from_marks(self) -> bool:
        """Whether the times are those of RTK exposure marks, which are exact."""
        return all(record.time_source == "mrk" for record in self.records)

    @property
    def what(self) -> str:
        """What messages call them."""
        return "images" if self.from_log else "photos"

    @property
    def own_sigma_s(self) -> float:
        """How much the delay between exposure and written time varies from photo to photo."""
        return float(np.hypot(_WRITE_SIGMA_S, self.tick_s / np.sqrt(12.0)))

    def list_stretches(self) -> list[Ints]:
        """The rows of photos without a pause, which are thus of one flight."""
        steps_s = np.diff(self.time_ns, prepend=self.time_ns[0]) / 1e9
        pause_s = max(_PAUSE_S, _PAUSE_PHOTOS * float(np.median(steps_s)))
        return np.split(np.arange(len(steps_s)), np.flatnonzero(steps_s > pause_s))


class ClockEvidence(IntEnum):
    """What shows an offset, from the weakest to the strongest."""

    NONE = 0
    MOTION = 1
    POSITIONS = 2
    EVENTS = 3
    SAME_CLOCK = 4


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
    event_odds: float = 0.0  # log-odds of the events against those of an unrelated flight
    lag_sigma_s: Floats | float = 0.0  # (n,) of the shutter's constant delay after `log_ns`, which is not in `sigma_s`
    is_guess: bool = False  # whether nothing shows the seconds of the offset, so that it must not place photos
    hidden_s: float = 0.0  # sigma of a further part of the offset, which the flight cannot reveal

    @classmethod
    def at(cls, log_ns: Nanoseconds, sigma_s: float, method: str = "", offset_s: float = 0.0) -> ClockMatch:
        """Times without events, whose error is that of their offset."""
        count = len(log_ns)
        return cls(log_ns, np.full(count, sigma_s), np.full(count, -1), ("",) * count, method, offset_s, sigma_s)


def find_covered(streams: LogStreams, log_ns: Nanoseconds) -> Bools:
    """Which of some times are within the track of a log."""
    first_ns, last_ns = (0, -1) if streams.track is None else streams.track.time_ns[[0, -1]]
    return np.asarray((log_ns >= first_ns) & (log_ns <= last_ns))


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
    by_date = is_utc and streams.track is None and streams.log.time_base.epoch == "boot"
    images = tuple(records[k] for k in order)
    return PhotoTimes(images, time_ns, _FINEST_TICK_S, is_utc, from_log=True, from_video_date=by_date)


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


def format_time_span(first_ns: int, last_ns: int) -> str:
    """Formats a time span of UTC, ns since 1970."""
    first, last = (datetime.fromtimestamp(t / 1e9, UTC) for t in (first_ns, last_ns))
    return f"{first:%Y-%m-%d %H:%M:%S} .. {last:%H:%M:%S}"
