"""What the flags and the gimbal's heading of DJI's flight logs are worth.

The figures are those of five flown logs; see docs/details/logs.md.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import compress
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, MessageTable, Nanoseconds

FLAG_SIGMA_S = 0.3
"""The camera reports its state once a second."""
# A flag may rise again for the same photo: this soon after the last rise, and after the first one.
_ECHO_S = 1.25
_GROUP_S = 2.0
# The gimbal follows the aircraft within this angle, most of the time.
_FOLLOWS_DEG = 3.0
_TURN_DEG = 45.0


def drop_echoes(rise_ns: Nanoseconds) -> Nanoseconds:
    """The first rise of each group, if most rises come in groups. Those of a fast timer form longer rows, and stay."""
    rows = np.split(rise_ns, 1 + np.flatnonzero(np.diff(rise_ns) > _ECHO_S * NS_PER_S))
    is_group = [len(row) > 1 and np.ptp(row) <= _GROUP_S * NS_PER_S for row in rows]
    if 3 * sum(map(len, compress(rows, is_group))) <= 2 * len(rise_ns):
        return rise_ns
    return np.concatenate([row[:1] if has_echoes else row for row, has_echoes in zip(rows, is_group, strict=True)])


def find_recordings(table: MessageTable) -> tuple[tuple[int, int], ...]:
    """The first and last time of each video, by the column `video`. The flag may flicker at the start."""
    time_ns = table.time_ns
    rows = np.flatnonzero(table.column("video") == 1.0)
    ends = (np.diff(rows) > 1) & (np.diff(time_ns[rows]) > _ECHO_S * NS_PER_S)
    runs = np.split(time_ns[rows], np.flatnonzero(ends) + 1)
    return tuple((int(run[0]), int(run[-1])) for run in runs if len(run) > 1)


def align_gimbal(table: MessageTable, facts: dict[str, Any]) -> MessageTable:
    """Turns the gimbal's heading to the compass, if they differ by a constant: its zero is often not north.

    A right angle is more likely a camera that looks aside. The log cannot tell; the photos check either reading.
    """
    gimbal_deg, compass_deg = table.column("gimbal_yaw"), table.column("vehicle_yaw")
    known = np.isfinite(gimbal_deg + compass_deg)
    # Without a turn, nothing shows that the gimbal follows.
    if not known.any() or np.ptp(np.unwrap(compass_deg[known], period=360.0)) < _TURN_DEG:
        return table
    offset_deg, scatter_deg = _find_constant((gimbal_deg - compass_deg)[known])
    looks_aside = abs(abs(offset_deg) - 90.0) < _FOLLOWS_DEG
    if scatter_deg < _FOLLOWS_DEG < abs(offset_deg) and not looks_aside:
        facts["gimbal_heading_note"] = f"it is {offset_deg:+.1f} deg off the compass throughout, and is turned back"
        gimbal_deg = gimbal_deg - offset_deg
    return replace(table, columns={**table.columns, "gimbal_yaw": gimbal_deg})


def _find_constant(angles_deg: Floats) -> tuple[float, float]:
    """The median of angles, and the distance from it that two thirds stay within."""
    turns = np.exp(1j * np.radians(angles_deg))
    mean = np.exp(1j * np.angle(turns.sum()))
    median = mean * np.exp(1j * np.median(np.angle(turns / mean)))
    return float(np.angle(median, deg=True)), float(np.quantile(np.abs(np.angle(turns / median, deg=True)), 0.68))
