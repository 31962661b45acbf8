"""Sigmas of logged poses, by type of drone."""

from __future__ import annotations

import math
from dataclasses import astuple, dataclass
from typing import Any

from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF
from epitransfer.pipeline.inputs.readers.photos.dji_tags import RTK_FIXED, RTK_SINGLE, PositionAccuracy


@dataclass(frozen=True, slots=True)
class LoggedSigmas:
    """Sigmas of a pose: total, and the part that is independent between frames ("own").

    Positions are east, north, up in m; attitudes are yaw, pitch, roll in degrees.
    """

    position_m: tuple[float, float, float]
    attitude_deg: tuple[float, float, float]
    own_position_m: tuple[float, float, float]
    own_attitude_deg: tuple[float, float, float]


@dataclass(frozen=True, slots=True)
class DroneAccuracy:
    """Typical sigmas of a type of drone, for photos without logged sigmas."""

    horizontal_m: float = 1.5  # Of east and of north without RTK
    vertical_m: float = 3.0  # Of a GNSS height without RTK
    barometer_m: float = 0.5  # Of the height above take-off
    attitude_deg: tuple[float, float, float] = (2.5, 1.5, 1.0)  # Total, yaw, pitch, roll
    # Independent part for east, north, up without RTK.
    own_position_m: tuple[float, float, float] = (0.053, 0.053, 0.053)
    own_attitude_deg: tuple[float, float, float] = (0.25, 0.08, 0.08)  # Independent part


# The largest share of a position's sigma that is independent between frames.
_MOST_OWN = math.sqrt(0.5)
CONSUMER = DroneAccuracy()
# Measured on real flights: baselines between neighbours are wrong by 0.21 m horizontally and 0.16 m in height.
PHANTOM_3 = DroneAccuracy(own_position_m=(0.15, 0.15, 0.12), own_attitude_deg=(0.3, 0.12, 0.1))
SURVEY = DroneAccuracy(attitude_deg=(1.6, 0.5, 0.5))
# A camera without a gimbal on a fixed wing. On real flights the attitudes are wrong by 3 to 6 deg from photo to photo,
# and the positions by 1 to 1.5 m.
FIXED_WING = DroneAccuracy(
    horizontal_m=2.5,
    barometer_m=2.0,
    attitude_deg=(5.0, 4.0, 4.0),
    own_position_m=(1.2, 1.2, 1.2),
    own_attitude_deg=(4.0, 4.0, 4.0),
)
ACCURACY_BY_MODEL = {
    **dict.fromkeys(("FC300C", "FC300S", "FC300X", "FC300XW", "FC330", "FC350"), PHANTOM_3),
    **dict.fromkeys(("FC6310R", "FC6360", "M3E", "M3M", "ZenmuseP1"), SURVEY),
}


def local_sigmas(position_m: float, attitude_deg: float) -> LoggedSigmas:
    """Sigmas of poses in a local frame, where all errors are independent."""
    position, attitude = (position_m,) * 3, (attitude_deg,) * 3
    return LoggedSigmas(position, attitude, position, attitude)


def add_timing_sigmas(sigmas: LoggedSigmas, timing: LoggedSigmas | None) -> LoggedSigmas:
    """Adds the errors from the exposure time and from interpolation."""
    if timing is None:
        return sigmas
    parts = zip(astuple(sigmas), astuple(timing), strict=True)
    sums: Any = [tuple(map(math.hypot, part, more)) for part, more in parts]
    return LoggedSigmas(*sums)


def pose_sigmas(
    model: str,
    fix: PositionAccuracy,
    height_datum: str,
    *,
    fixed_to_aircraft: bool = False,
    attitude_deg: tuple[float, float, float] | None = None,
    is_track: bool = False,
) -> LoggedSigmas:
    """The sigmas of a photo's pose; `fixed_to_aircraft` is that of its `PhotoAttitude`.

    With RTK, half of the variance is independent between frames; the rest is multipath, the base and the mount. Without
    RTK, neighbouring frames have nearly the same error. An unknown model with an RTK flag counts as a survey drone.
    `attitude_deg` are the sigmas that the photo states. `is_track`: the position is from a log, and so is smooth.
    """
    has_rtk = (fix.rtk_flag or 0) >= RTK_SINGLE
    known = ACCURACY_BY_MODEL.get(model.strip(), SURVEY if has_rtk else CONSUMER)
    kind = FIXED_WING if fixed_to_aircraft else known
    east = north = kind.horizontal_m
    up = kind.vertical_m
    own = usual = (known if is_track else kind).own_position_m
    logged = fix.sigma_east_m, fix.sigma_north_m, fix.sigma_up_m
    if has_rtk and all(sigma is not None for sigma in logged):
        east, north, up = (sigma for sigma in logged if sigma is not None)
        if fix.rtk_flag == RTK_FIXED:
            own = (east, north, up)
    elif fix.sigma_horizontal_m is not None:
        east = north = fix.sigma_horizontal_m
        up = fix.sigma_vertical_m if fix.sigma_vertical_m is not None else up
    if height_datum == TAKEOFF:
        # The sigma of an RTK receiver says nothing about the barometer.
        up = kind.barometer_m if fix.is_rtk else min(kind.barometer_m, up)
        own = (own[0], own[1], usual[2])
    attitude_deg = attitude_deg or kind.attitude_deg
    own_yaw, own_pitch, own_roll = map(min, kind.own_attitude_deg, attitude_deg)
    return LoggedSigmas(
        (east, north, up),
        attitude_deg,
        (min(own[0], _MOST_OWN * east), min(own[1], _MOST_OWN * north), min(own[2], _MOST_OWN * up)),
        (own_yaw, own_pitch, own_roll),
    )
