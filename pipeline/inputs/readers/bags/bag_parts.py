"""Finds the bags that are parts of one recording, and reads them as one.

Files are one recording if one begins within 5 s of the end of the other, if one lacks the transforms or the
calibration of another that ended up to 30 minutes earlier, or if they hold different sensors at the same time. They
stay apart if they hold the same kind of sensor at the same time, or different calibrations or transforms.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.inputs.readers.bags import bag_log
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, FlightLog

# A recorder begins the next file within this time.
_LONGEST_SPLIT_S = 5.0
# A bag without the transforms or the calibration of an earlier one continues it, if the missing parts are shorter.
_LONGEST_LOSS_S = 1800.0
# Late messages make the end of one part overlap the start of the next.
_LONGEST_OVERLAP_S = 1.0


def is_bag(log: FlightLog) -> bool:
    """Whether a log comes from a bag."""
    return "topics" in log.metadata


def group_parts(logs: Sequence[FlightLog]) -> list[list[FlightLog]]:
    """Groups bags by recording: files that follow each other, or that hold different sensors at the same time."""
    groups: list[list[FlightLog]] = []
    for log in sorted(logs, key=lambda log: (_span_s([log])[0], log.location)):
        own = [group for group in groups if _continues(group, log)]
        if own:
            min(own, key=lambda group: abs(_gap_s(group, log))).append(log)
        else:
            groups.append([log])
    return groups


def read_parts(parts: Sequence[FlightLog]) -> FlightLog:
    """Reads a group of `group_parts` again, as one bag. Often only the first file says where the sensors are."""
    first, *more = parts
    if not more:
        return first
    log = bag_log.read(first.location, [part.location for part in more])
    gaps = [
        f"{gap_s:.0f} s are missing before {PurePath(part.location).name}, which is read as a part of this recording, "
        "with its transforms and calibration"
        for k, part in enumerate(more, 1)
        if _LONGEST_SPLIT_S < (gap_s := _gap_s(parts[:k], part)) < np.inf
    ]
    return replace(log, losses=(*log.losses, *gaps))


def _continues(group: Sequence[FlightLog], log: FlightLog) -> bool:
    if any(_contradict(part, log) for part in group):
        return False
    if not _spans_s(log):
        # It has only transforms or a calibration.
        return True
    gap_s = _gap_s(group, log)
    if not any(part.counts.keys() & log.counts.keys() - {"/tf", "/tf_static"} for part in group):
        # Other topics belong to the same time only on a common clock.
        return gap_s < 0.0 and log.time_base.epoch == "utc"
    placed = {*(fixed.child for fixed in log.transforms), *(poses.child for poses in log.poses)}
    lacks_mounts = any(fixed.child not in placed for part in group for fixed in part.transforms)
    lacks_lens = not log.cameras and any(part.cameras for part in group)
    return gap_s <= (_LONGEST_LOSS_S if lacks_mounts or lacks_lens else _LONGEST_SPLIT_S)


def _contradict(one: FlightLog, other: FlightLog) -> bool:
    """Whether two bags have the same kind of sensor at the same time, or different lenses or mounts of one name."""
    spans = _spans_s(other)
    for kind, (first_s, last_s) in _spans_s(one).items():
        if kind in spans and min(last_s, spans[kind][1]) - max(first_s, spans[kind][0]) > _LONGEST_OVERLAP_S:
            return True
    lenses = {(camera.stream, camera.frame): camera.camera for camera in one.cameras}
    mounts = _mounts(one)
    return any(lenses.get((c.stream, c.frame), c.camera) != c.camera for c in other.cameras) or any(
        not np.allclose(mounts.get(frames, values), values) for frames, values in _mounts(other).items()
    )


def _mounts(log: FlightLog) -> dict[tuple[str, str], list[float]]:
    return {(t.parent, t.child): [*t.translation_m, *t.q_wxyz] for t in log.transforms if "static" in t.source}


def _spans_s(log: FlightLog) -> dict[str, tuple[float, float]]:
    """The first and last time of each kind of sensor."""
    times = {
        kind: [stream.time_ns[[0, -1]] / NS_PER_S for stream in getattr(log, kind)]
        for kind in ("images", "positions", "attitudes", "exposures", "sweeps")
    }
    # Every recorder may add the tree of transforms.
    times["poses"] = [poses.time_ns[[0, -1]] / NS_PER_S for poses in log.poses if not poses.identity.is_transform]
    if not any(times.values()):
        times["poses"] = [poses.time_ns[[0, -1]] / NS_PER_S for poses in log.poses]
    return {kind: (float(np.min(ends)), float(np.max(ends))) for kind, ends in times.items() if ends}


def _span_s(logs: Sequence[FlightLog]) -> tuple[float, float]:
    """The first and last time of all sensors; infinite without any."""
    ends = [end for log in logs for span in _spans_s(log).values() for end in span]
    return min(ends, default=np.inf), max(ends, default=-np.inf)


def _gap_s(group: Sequence[FlightLog], log: FlightLog) -> float:
    return _span_s([log])[0] - _span_s(group)[1]
