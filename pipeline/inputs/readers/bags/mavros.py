"""Tells the filter of an autopilot from its receivers, among the positions that MAVROS publishes.

Source: MAVROS, global_position.cpp and gps_status.cpp.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from epitransfer.pipeline.inputs.readers.flight_log import PositionStream, Receiver, complete_positions

_FILTER = "/global_position/global"
# The first receiver, with the height above its own geoid plus EGM96.
_CONVERTED = "/global_position/raw/fix"
# Each receiver, with the ellipsoidal height that it has measured.
_MEASURED = re.compile(r"/gpsstatus/gps[12]/raw$")


def describe_mavros(topics: Sequence[PositionStream]) -> tuple[PositionStream, ...]:
    """The topics of a bag, with those of one autopilot marked as its filter and its receivers.

    MAVROS copies the sigmas of the first receiver to the filter, whichever that follows. It gets those of the
    receiver that it follows.
    """
    fused = [one for one in topics if one.stream.endswith(_FILTER)]
    if len(fused) != 1:
        return tuple(topics)
    namespace = fused[0].stream.removesuffix(_FILTER)
    own = [one for one in topics if one.stream.startswith(f"{namespace}/")]
    receivers = [one for one in own if _MEASURED.search(one.stream) or one.stream.endswith(_CONVERTED)]
    # Of equally accurate ones, the first is used.
    receivers.sort(key=lambda one: (not np.isfinite(one.ellipsoidal_m).any(), has_converted_heights(one)))
    if not receivers:
        return tuple(topics)
    unknown = np.full(len(fused[0].time_ns), np.nan)
    unstated = replace(fused[0], fused=True, sigma_horizontal_m=unknown, sigma_vertical_m=unknown)
    # A receiver that lacks the ellipsoidal height can be compared only above sea level.
    geoids_m = np.concatenate([one.ellipsoidal_m - one.amsl_m for one in receivers])
    if np.isfinite(geoids_m).any():
        unstated = replace(unstated, amsl_m=unstated.ellipsoidal_m - np.nanmedian(geoids_m))
    return (
        complete_positions(unstated, receivers),
        *(replace(one, receiver=Receiver()) for one in receivers),
        *(one for one in topics if all(one is not other for other in (*fused, *receivers))),
    )


def has_converted_heights(stream: PositionStream) -> bool:
    """Whether the heights of a topic went through two geoids, which differ by decimetres or metres."""
    return stream.stream.endswith((_FILTER, _CONVERTED))
