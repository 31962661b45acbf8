"""Tells the days on which photos were taken. Their clock may be in any time zone."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

import numpy as np

DAY_NS = 24 * 3600 * 10**9
# A flight goes on over midnight, also with a change of batteries.
_LONGEST_PAUSE_NS = 4 * 3600 * 10**9


def is_later_day(time_ns: int | None, than_ns: int | None) -> bool:
    """False if a time is not known."""
    if time_ns is None or than_ns is None:
        return False
    return time_ns // DAY_NS > than_ns // DAY_NS and time_ns - than_ns > _LONGEST_PAUSE_NS


def list_day_starts(times_ns: Iterable[int | None]) -> list[int]:
    """The first time of each day."""
    known = sorted(time_ns for time_ns in times_ns if time_ns is not None)
    return known[:1] + [later for earlier, later in pairwise(known) if is_later_day(later, earlier)]


def format_day(time_ns: int) -> str:
    """As in ISO 8601."""
    return str(np.datetime64(time_ns, "ns").astype("datetime64[D]"))
