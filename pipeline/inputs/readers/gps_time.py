"""Converts GPS time to UTC."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import numpy as np
import numpy.typing as npt

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, NS_PER_US, UNIX_EPOCH, unix_us

GPS_EPOCH = datetime(1980, 1, 6, tzinfo=UTC)
# Days from which UTC was one second further behind GPS time (IERS Bulletin C).
LEAP_DAYS = tuple(
    datetime(year, month, 1, tzinfo=UTC)
    for year, month in (
        *((1981, 7), (1982, 7), (1983, 7), (1985, 7), (1988, 1), (1990, 1), (1991, 1), (1992, 7), (1993, 7)),
        *((1994, 7), (1996, 1), (1997, 7), (1999, 1), (2006, 1), (2009, 1), (2012, 7), (2015, 7), (2017, 1)),
    )
)
# The date and GPS minus UTC in seconds, the latest first. An earlier date in a log is that of a clock that was not set.
LEAP_SECONDS = tuple((day, seconds) for seconds, day in enumerate(LEAP_DAYS, 1) if day.year >= 2006)[::-1]
# Expiry date of the IERS list of 2026-07-06, as in the time zone database.
LEAP_SECONDS_VALID_UNTIL = datetime(2027, 6, 28, tzinfo=UTC)
WEEK_S = 604_800
# Time zones differ by multiples of a quarter of an hour.
ZONE_STEP_S = 900
_ROLL_OVER_WEEKS = 1024
# The year 2075.
_MOST_WEEKS = 5000
# No drone log is older. Earlier dates come from receivers that store the week number in 10 bits.
EARLIEST_LOG = datetime(2010, 1, 1, tzinfo=UTC)


def utc_from_gps(week: int, tow_s: float) -> datetime:
    """Converts a GPS week and time of week to UTC, and corrects rollovers of the week number."""
    (utc_ns,) = utc_ns_from_gps(np.array([min(week, _MOST_WEEKS)]), np.array([tow_s])).tolist()
    if utc_ns < 0:
        raise ValueError(f"week {week} and {tow_s} s are not a GPS time")
    return UNIX_EPOCH + timedelta(microseconds=utc_ns / NS_PER_US)


def leap_seconds(gps: datetime) -> int:
    """GPS minus UTC, seconds, at a GPS time."""
    for since, seconds in LEAP_SECONDS:
        if gps >= since + timedelta(seconds=seconds):
            return seconds
    raise ValueError(f"{gps:%Y-%m-%d} is before the table of leap seconds")


def utc_ns_from_gps(week: Ints, tow_s: Floats) -> npt.NDArray[np.int64]:
    """Converts (n,) GPS weeks and times of week to UTC, (n,) ns since 1970; -1 if invalid."""
    good = (week > 0) & (week < _MOST_WEEKS) & (tow_s >= 0.0) & (tow_s < WEEK_S + 1.0)
    week_ns = WEEK_S * NS_PER_S
    gps_ns = _unix_ns(GPS_EPOCH) + np.where(good, week, 0) * week_ns
    gps_ns += np.rint(np.where(good, tow_s, 0.0) * NS_PER_S).astype(np.int64)
    period_ns = _ROLL_OVER_WEEKS * week_ns
    gps_ns += np.maximum(-((gps_ns - _unix_ns(EARLIEST_LOG)) // period_ns), 0) * period_ns
    begins_ns = [_unix_ns(since) + seconds * NS_PER_S for since, seconds in reversed(LEAP_SECONDS)]
    leap_s = LEAP_SECONDS[-1][1] + np.searchsorted(begins_ns, gps_ns, side="right") - 1
    return np.where(good, gps_ns - leap_s * NS_PER_S, -1)


def _unix_ns(moment: datetime) -> int:
    return unix_us(moment) * NS_PER_US
