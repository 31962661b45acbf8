"""What the parameters of ArduPilot and PX4 say of their GNSS receivers and of their navigation filter."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.inputs.readers.flight_log import (
    DELAY_SIGMA_S,
    HeightSource,
    PositionStream,
    Receiver,
    interpolate_finite,
)
from epitransfer.pipeline.inputs.readers.gnss_fixes import limit_sigmas
from epitransfer.pipeline.inputs.readers.logs.autopilots import Autopilot
from epitransfer.pipeline.inputs.readers.receiver_drift import measure_drift_m

# The age of a fix at its arrival, s, by ArduPilot's GPS_TYPE: u-blox, the same as a moving base, Septentrio, MSP,
# external AHRS, Unicore. For other drivers, the firmware only guesses.
# Source: ArduPilot, get_lag of each driver in libraries/AP_GPS.
_DELAY_BY_DRIVER_S: Mapping[int | None, float] = {
    1: 0.12, 2: 0.12, 17: 0.16, 18: 0.16, 10: 0.08, 26: 0.08, 19: 0.11, 21: 0.11, 24: 0.14, 25: 0.14,
}  # fmt: skip
# The rover of a moving base reports an RTK fix, but only against that base. Source: ArduPilot, AP_GPS::update_primary.
_ROVER_DRIVERS = frozenset({18, 23})
# PX4's GPS_UBX_MODE in which the first receiver is such a rover.
_ROVER_MODES = frozenset({1, 3})
# PX4's SENS_GNSSn_HDG for such a rover.
_ROVER_HEADING = 1

_BAROMETER, _RECEIVER, _RANGE_FINDER, _EXTERNAL = HeightSource
_ARDUPILOT_SOURCES = {1: _BAROMETER, 2: _RANGE_FINDER, 3: _RECEIVER, 4: _EXTERNAL, 6: _EXTERNAL}
_EARLIER_ARDUPILOT_SOURCES = {0: _BAROMETER, 1: _RANGE_FINDER, 2: _RECEIVER, 3: _EXTERNAL, 4: _EXTERNAL}
_PX4_SOURCES = {0: _BAROMETER, 1: _RECEIVER, 2: _RANGE_FINDER, 3: _EXTERNAL}


def describe_filter(fused: PositionStream, autopilot: Autopilot) -> PositionStream:
    """The positions of the filter, with the sensor whose heights it follows. Their times are as late as the fixes."""
    return replace(fused, height_source=_find_height_source(autopilot), delay_sigma_s=DELAY_SIGMA_S)


def _find_height_source(autopilot: Autopilot) -> HeightSource | None:
    filter_number = 2 if autopilot.parameter("AHRS_EKF_TYPE") == 2 else 3
    for name, sources in (
        (f"EK{filter_number}_SRC1_POSZ", _ARDUPILOT_SOURCES),
        (f"EK{filter_number}_ALT_SOURCE", _EARLIER_ARDUPILOT_SOURCES),
        ("EKF2_HGT_REF", _PX4_SOURCES),
        ("EKF2_HGT_MODE", _PX4_SOURCES),
    ):
        if (value := autopilot.parameter(name)) is not None:
            return sources.get(value)
    return None


def describe_receiver(
    fixes: PositionStream, fix_types: AnyArray, velocity_m_s: Floats, number: int, autopilot: Autopilot
) -> PositionStream:
    """The fixes of a receiver, counted from 0, with its delay, its antenna and the sigmas that can be believed.

    `velocity_m_s` (n, 2) is east and north, as the receiver measures it.
    """
    antenna_m = _find_antenna_m(number, autopilot)
    receiver = Receiver(
        _find_delay_s(number, autopilot),
        antenna_m or (0.0,) * 3,
        is_antenna_logged=bool(antenna_m),
        drift_m=measure_drift_m(fixes, velocity_m_s),
    )
    fixes = replace(fixes, receiver=receiver, delay_sigma_s=DELAY_SIGMA_S)
    if _is_rover(number, autopilot):
        unknown = np.full(len(fixes.time_ns), np.nan)
        return replace(fixes, sigma_horizontal_m=unknown, sigma_vertical_m=unknown)
    return limit_sigmas(fixes, fix_types)


def describe_blend(blend: PositionStream, parts: Sequence[PositionStream], is_blended: Bools | bool) -> PositionStream:
    """A blend of receivers states the accuracy of the best one. It gets that of the worst, whose error is in it."""
    sigmas: dict[str, Any] = {}
    for name in ("sigma_horizontal_m", "sigma_vertical_m"):
        own_m = getattr(blend, name)
        of_parts_m = [interpolate_finite(p.time_ns, getattr(p, name), blend.time_ns, ends_hold=True) for p in parts]
        sigmas[name] = np.where(is_blended, np.fmax.reduce([own_m, *of_parts_m]), own_m)
    return replace(blend, **sigmas)


def _find_driver(number: int, autopilot: Autopilot) -> int | None:
    return autopilot.parameter(f"GPS{number + 1}_TYPE", f"GPS_TYPE{number + 1 if number else ''}")


def _is_rover(number: int, autopilot: Autopilot) -> bool:
    return (
        _find_driver(number, autopilot) in _ROVER_DRIVERS
        or autopilot.parameter(f"SENS_GNSS{number}_HDG") == _ROVER_HEADING
        or (number == 0 and autopilot.parameter("GPS_UBX_MODE") in _ROVER_MODES)
    )


def _find_delay_s(number: int, autopilot: Autopilot) -> float:
    """Source: ArduPilot, AP_GPS::get_lag; PX4, VehicleGPSPosition.cpp and param_translation.cpp."""
    of_px4_ms = autopilot.parameter(f"SENS_GNSS{number}_DELAY", f"SENS_GPS{number}_DELAY", "EKF2_GPS_DELAY")
    if of_px4_ms is not None:
        return of_px4_ms / 1e3
    stated_ms = autopilot.parameter(f"GPS{number + 1}_DELAY_MS", f"GPS_DELAY_MS{number + 1 if number else ''}")
    if stated_ms is None:
        return math.nan
    return stated_ms / 1e3 if stated_ms > 0 else _DELAY_BY_DRIVER_S.get(_find_driver(number, autopilot), math.nan)


def _find_antenna_m(number: int, autopilot: Autopilot) -> tuple[float, ...]:
    """Both firmwares count forward, right and down from the origin of the body. Empty if it is not logged."""
    prefixes = (
        f"GPS{number + 1}_POS_", f"GPS_POS{number + 1}_",
        f"SENS_GNSS{number}_OFF", f"SENS_GPS{number}_OFF", "EKF2_GPS_POS_",
    )  # fmt: skip
    for prefix in prefixes:
        offset_m = tuple(autopilot.parameters.get(prefix + axis, math.nan) for axis in "XYZ")
        if np.isfinite(offset_m).any():
            return tuple(np.nan_to_num(offset_m, posinf=0.0, neginf=0.0).tolist())
    return ()
