"""Measures how far the fixes of a GNSS receiver wander, by its own velocities.

These come from the Doppler shift, and do not share the error of the positions. Along one strip, that error passes for
a scale, so no photo shows it.
"""

from __future__ import annotations

import math

import numpy as np
from scipy.special import ndtri

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import DRIFT_HOLDS_S
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, PositionStream

# In this time, the drift outgrows the noise of a fix.
_SPAN_S = 5.0
# A velocity may be a little older than its position. That only shows where it changes by more than this.
_STEADY_M_S = 1.0
# With longer steps between fixes, the velocities do not give the way.
_LONGEST_STEP_S = 1.1
# So many spans must fit into the steady parts of a log.
_FEWEST_SPANS = 6


def convert_course(speed_m_s: Floats, course_deg: Floats) -> Floats:
    """(n, 2) velocities east and north, from speeds and their directions, clockwise from north."""
    course_rad = np.radians(course_deg)
    return speed_m_s[:, None] * np.column_stack([np.sin(course_rad), np.cos(course_rad)])


def measure_drift_m(fixes: PositionStream, velocity_m_s: Floats) -> float:
    """The sigma of the drift on each level axis, from velocities (n, 2) east and north; NaN if they do not show it."""
    time_s = (fixes.time_ns - fixes.time_ns[0]) / NS_PER_S
    frame = EnuFrame(float(fixes.latitude_deg[0]), float(fixes.longitude_deg[0]), 0.0)
    level_m = frame.enu_from_geodetic(fixes.latitude_deg, fixes.longitude_deg, np.zeros(len(time_s)))[:, :2]
    steps_s = np.diff(time_s)
    flown_m = steps_s[:, None] * (velocity_m_s[1:] + velocity_m_s[:-1]) / 2.0
    is_gap = (steps_s > _LONGEST_STEP_S) | ~np.isfinite(flown_m).all(axis=1)
    misclosures_m = np.where(is_gap[:, None], 0.0, np.diff(level_m, axis=0) - flown_m)
    wandered_m = np.cumsum(np.vstack([(0.0, 0.0), misclosures_m]), axis=0)
    gaps_so_far = np.cumsum([0, *is_gap])

    first = np.flatnonzero(time_s + _SPAN_S <= time_s[-1])
    last = np.searchsorted(time_s, time_s[first] + _SPAN_S)
    is_steady = np.linalg.norm(velocity_m_s[last] - velocity_m_s[first], axis=1) < _STEADY_M_S
    shows = is_steady & (gaps_so_far[first] == gaps_so_far[last])
    first, last = first[shows], last[shows]
    # A receiver that holds its position while it stands, or logs no velocity, says nothing.
    if steps_s[first].sum() < _FEWEST_SPANS * _SPAN_S or not np.nan_to_num(velocity_m_s).any():
        return math.nan
    # Errors of the times act along the path, so only the part across it counts.
    course_rad = np.arctan2(*(velocity_m_s[first] + velocity_m_s[last]).T)
    east_m, north_m = (wandered_m[last] - wandered_m[first]).T
    across_m = east_m * np.cos(course_rad) - north_m * np.sin(course_rad)
    sigma_m = np.median(np.abs(across_m)) / ndtri(0.75)
    return float(sigma_m / math.sqrt(-2.0 * math.expm1(-_SPAN_S / DRIFT_HOLDS_S)))
