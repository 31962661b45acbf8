"""Finds photos of the same ground that are weeks apart, as on a card that was not formatted."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa
from scipy.spatial import KDTree

from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.flight_days import DAY_NS, format_day, list_day_starts
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import pluralize

_WEEKS_NS = 14 * DAY_NS
# Photos show the same ground if they are at most so many of their usual steps apart.
_NEAR_STEPS = 3.0


def describe_blended_days(frames: pa.Table) -> Iterator[str]:
    """At most one warning, for the table `frames`."""
    dated = frames.filter(frames["usable"]).select(["time", "east_m", "north_m"])
    dated = dated.filter(dated["time"].is_valid())
    times_ns = dated["time"].cast(pa.int64()).to_numpy()
    places_m = numpy_columns(dated, ("east_m", "north_m"))
    for start_ns in list_day_starts(times_ns.tolist())[1:]:
        is_earlier, is_later = times_ns <= start_ns - _WEEKS_NS, times_ns >= start_ns
        if is_earlier.any() and _are_near(places_m[is_earlier], places_m[is_later]):
            earlier = f"{pluralize(int(is_earlier.sum()), 'photo')} up to {format_day(int(times_ns[is_earlier].max()))}"
            yield (
                f"photos of the same ground are weeks apart: {earlier}, and {is_later.sum()} from "
                f"{format_day(start_ns)} on. The map blends these dates. Unless a clock is wrong, give each its own run"
            )
            return


def _are_near(earlier_m: Floats, later_m: Floats) -> bool:
    """Also true if these places (n, 2) are not known."""
    earlier_m, later_m = (some[np.isfinite(some).all(axis=1)] for some in (earlier_m, later_m))
    if not (len(earlier_m) and len(later_m)):
        return True
    step_m = max(np.median(KDTree(some).query(some, [2])[0]) for some in (earlier_m, later_m))
    return bool(np.min(KDTree(earlier_m).query(later_m)[0]) <= _NEAR_STEPS * step_m)
