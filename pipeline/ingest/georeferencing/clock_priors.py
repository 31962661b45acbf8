"""What is known of the offset of a camera's clock before a log is read: from its date, the user, or another flight.

Each of these may be wrong, so each leaves a share to the ones before it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.ingest.georeferencing.camera_clock import STAMP_SIGMA_S, PhotoTimes
from epitransfer.pipeline.inputs.readers.gps_time import ZONE_STEP_S
from epitransfer.pipeline.inputs.readers.photos.photo_records import UNIX_NAME

_HOUR_S = 3600.0
# No time zone explains a larger offset. Beyond the second limit, the clock was never set.
_ANY_ZONE_S, _PLAUSIBLE_S = 15.0 * _HOUR_S, 3.0 * 365.0 * 24.0 * _HOUR_S
# Odds count against a clock that shows any time of its day. A density, 1/s, times this span gives them.
_SPAN_S = 100.0 * _HOUR_S
_WRONG_DATE_ODDS = 0.002
# A clock that was never set fits the log of any day. So tags or small turns must add a little.
_UNSET_ODDS = 0.3
# The shares of whole hours and of their quarters, for each of them, among clocks that show a local time.
_ZONES = ((_HOUR_S, 0.02), (ZONE_STEP_S, 0.001))
# Half of the clocks that are set by hand are right within a few seconds. The errors of the others have long tails.
_HAND_S, _HAND_TAIL_S = 2.0, 60.0
_WITHIN_ZONE_S = ZONE_STEP_S / 2.0
# Of an offset that was measured, or that comes from the satellites.
MEASURED_S = 0.4
# Of an offset in whole seconds, if it was only estimated.
ROUGH_S = 4.0
_DRIFT = 3e-5
# How often a stated offset is wrong, and how often a clock is set between flights or is not in its stated zone.
_WRONG_SHARE, _SET_SHARE = 0.01, 0.1
_BY_SATELLITE = frozenset({"utc_at_exposure", "gps", "mrk"})


class Source(Enum):
    """Where an offset comes from, as the table of clocks names it."""

    FILES = "times in the files"
    USER = "offset from the user"
    OTHER_LOG = "offset from another log"


@dataclass(frozen=True, slots=True)
class Expectation:
    """An offset to UTC that some source expects."""

    source: Source
    offset_s: float
    sigma_s: float
    is_by_hand: bool = False  # Whether it trusts that a user has set the seconds
    is_rough: bool = False  # Whether it has whole seconds, which may have been estimated

    @classmethod
    def of_files(cls, photos: PhotoTimes) -> Expectation:
        """For photos that say that they have UTC."""
        sources = {record.time_source for record in photos.records}
        if photos.from_log and not photos.from_video_date:
            return cls(Source.FILES, 0.0, STAMP_SIGMA_S)
        if sources <= _BY_SATELLITE:
            return cls(Source.FILES, 0.0, MEASURED_S)
        # A computer that names its frames by UTC gets that from a network or a receiver.
        return cls(Source.FILES, 0.0, _HAND_S, is_by_hand=not sources <= {UNIX_NAME, "file name"})

    @classmethod
    def of_user(cls, photos: PhotoTimes, stated_s: float) -> Expectation:
        """A time zone says nothing of the seconds of a camera's clock. An offset with decimals was measured."""
        if photos.from_log and not photos.from_video_date:
            return cls(Source.USER, stated_s, MEASURED_S)
        if stated_s and not stated_s % ZONE_STEP_S:
            return cls(Source.USER, stated_s, _HAND_S, is_by_hand=True)
        return cls(Source.USER, stated_s, MEASURED_S, is_rough=float(stated_s).is_integer())

    @classmethod
    def of_other_log(cls, offset_s: float, apart_s: float = 0.0) -> Expectation:
        """From other photos of this camera, which were taken so much earlier or later."""
        return cls(Source.OTHER_LOG, offset_s, float(np.hypot(MEASURED_S, _DRIFT * apart_s)))

    def find_density(self, offsets_s: Floats, sigma_s: float) -> Floats:
        """Of offsets that are known within a sigma, 1/s."""
        off_s = offsets_s - self.offset_s
        near = _gaussian(off_s, np.hypot(max(self.sigma_s, MEASURED_S), sigma_s))
        if self.is_by_hand:
            tail = _HAND_TAIL_S / np.pi / (_HAND_TAIL_S**2 + off_s**2)
            return (near + tail * (np.abs(off_s) < _WITHIN_ZONE_S)) / 2.0
        return (near + _gaussian(off_s, ROUGH_S)) / 2.0 if self.is_rough else near


@dataclass(frozen=True, slots=True)
class ClockPrior:
    """The odds of each offset between some photos and a log with UTC."""

    expected: tuple[Expectation, ...] = ()  # The most trusted comes last
    shown: datetime | None = None  # By the camera; None if the offset may be any
    is_tested: bool = True  # Whether the photos can be compared. If not, they are expected to confirm an unset clock

    @classmethod
    def of(cls, photos: PhotoTimes, stated_s: float | None, *, is_tested: bool) -> ClockPrior:
        """By the files and the user. Neither says anything of a clock that counts from the start of a video."""
        if photos.from_log and not photos.is_utc:
            return cls()
        expected = [Expectation.of_files(photos)] if photos.is_utc else []
        expected += [] if stated_s is None else [Expectation.of_user(photos, stated_s)]
        return cls(tuple(expected), datetime.fromtimestamp(int(photos.time_ns[0]) / 1e9, UTC), is_tested)

    def add(self, known: Expectation | None) -> ClockPrior:
        """With what another flight has shown."""
        return replace(self, expected=(*self.expected, known)) if known else self

    def weigh(self, offsets_s: Floats, sigma_s: float = 0.0) -> Floats:
        """Log-odds of offsets that are known within a sigma."""
        odds = np.where(self.is_far(offsets_s) & self.is_tested, _UNSET_ODDS, 1.0)
        odds[self.is_other_day(offsets_s)] = _WRONG_DATE_ODDS
        local = Expectation(Source.FILES, 0.0, _HAND_TAIL_S, is_by_hand=True)
        for step_s, share in _ZONES if self.shown else ():
            off_s = (offsets_s + step_s / 2.0) % step_s - step_s / 2.0
            odds += _SPAN_S * share * local.find_density(off_s, sigma_s) * (np.abs(offsets_s) < _ANY_ZONE_S)
        for one in self.expected:
            odds *= {Source.FILES: 1.0, Source.USER: _WRONG_SHARE, Source.OTHER_LOG: _SET_SHARE}[one.source]
            odds += _SPAN_S * one.find_density(offsets_s, sigma_s)
        return np.asarray(np.log(odds))

    def is_far(self, offsets_s: Floats | float) -> Bools:
        """Whether no time zone explains the date of the camera."""
        return np.asarray((np.abs(offsets_s) > _ANY_ZONE_S) & (self.shown is not None))

    def is_other_day(self, offsets_s: Floats | float) -> Bools:
        """Whether the camera has a plausible date, which no time zone makes that of the log."""
        # A clock that was never set starts on a first of January before the flight.
        is_reset = self.shown is not None and (self.shown.month, self.shown.day) == (1, 1)
        is_plausible = (np.abs(offsets_s) < _PLAUSIBLE_S) & ~(np.greater(offsets_s, 0.0) & is_reset)
        return np.asarray(is_plausible & self.is_far(offsets_s))

    def find_refuted(self, offset_s: float) -> Expectation | None:
        """What the user has stated, if this offset does not fit it."""
        for one in (one for one in self.expected if one.source is Source.USER):
            slack_s = _WITHIN_ZONE_S if one.is_by_hand else 3.0 * (ROUGH_S if one.is_rough else one.sigma_s)
            return one if abs(offset_s - one.offset_s) > slack_s else None
        return None


def _gaussian(off_s: Floats, sigma_s: float) -> Floats:
    return np.asarray(np.exp(-0.5 * (off_s / sigma_s) ** 2) / (np.sqrt(2.0 * np.pi) * sigma_s))
