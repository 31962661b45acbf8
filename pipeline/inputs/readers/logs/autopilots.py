"""What the heights and camera events of an autopilot mean, in any log format: it depends on firmware and parameters."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.flight_log import (
    MAX_GEOID_SEPARATION_M,
    NS_PER_MS,
    Nanoseconds,
    PositionStream,
    find_receivers_in_use,
    interpolate_finite,
    nearest_index,
)

# MAV_TYPE of planes and of VTOL aircraft, which survey on their wings.
FIXED_WING_TYPES = frozenset({1, *range(19, 26)})

_BANNER = re.compile(r"\b(?:Ardu|APM:)?(?:Copter|Plane|Rover|Sub|Blimp) V\d.*")
# Makers replace the name of the firmware with their own.
_OTHER_BANNER = re.compile(r"\b(?:Ardu)?(?:Copter|Plane|Rover|Sub|Blimp)\b.*|\bAPM:.*|\bV\d+\.\d+")
_VERSION = re.compile(r" V(\d{1,3})\.(\d{1,3})(?:\.(\d{1,3}))?(-(?:dev|alpha|beta|rc))?")

# Major, minor, patch, and whether it is a release: previews come before it.
Version = tuple[int, int, int, bool]


@dataclass(frozen=True, slots=True)
class Autopilot:
    """The configuration of an autopilot, as far as the log has it."""

    parameters: Mapping[str, float] = field(default_factory=dict)
    version: Version | None = None  # Of ArduPilot

    def parameter(self, *names: str) -> int | None:
        """The first of these whole-numbered parameters that is logged; names change between versions."""
        values = (self.parameters.get(name, np.nan) for name in names)
        return next((int(value) for value in values if np.isfinite(value)), None)

    def has_feedback_pin(self, camera: int) -> bool:
        """Whether ArduPilot reads the hot shoe of a camera, counted from 0."""
        return (self.parameter(f"CAM{camera + 1}_FEEDBAK_PIN", "CAM_FEEDBACK_PIN") or 0) > 0

    def find_mount(self, camera: int) -> int:
        """The gimbal of a camera, both counted from 0. Source: ArduPilot, AP_Camera_Backend::get_mount_instance."""
        stated = self.parameter(f"CAM{camera + 1}_MNT_INST")
        return stated - 1 if stated else camera


def decode_field(raw: bytes) -> str:
    """The text in a field of fixed length, which zeros fill."""
    return raw.partition(b"\0")[0].decode("utf-8", "replace").strip()


def find_firmware(texts: Sequence[str]) -> str:
    """The text message of ArduPilot that names its firmware; empty without one."""
    return next((text for banner in (_BANNER, _OTHER_BANNER) for text in texts if banner.search(text)), "")


def parse_version(firmware: str) -> Version | None:
    """The version in a text such as "ArduCopter V4.5.7"; None for the numbers of another maker."""
    found = _VERSION.search(firmware) if _BANNER.search(firmware) else None
    return (int(found[1]), int(found[2]), int(found[3] or 0), not found[4]) if found else None


def captures_are_feedback(autopilot: Autopilot, capture_ns: Nanoseconds, commands_ns: Iterable[Nanoseconds]) -> bool:
    """Whether the captures that an autopilot reports come from the hot shoe.

    By default, PX4 repeats each trigger command as a capture with the same time (CameraFeedback.cpp).
    """
    if (enabled := autopilot.parameter("CAM_CAP_FBACK")) is not None:
        return enabled > 0
    echoes = [np.any(nearest_index(time_ns, capture_ns, NS_PER_MS) >= 0) for time_ns in commands_ns]
    return bool(echoes) and not any(echoes)


# ArduPilot's GPS_TYPE (AP_GPS.h). The type 1 detects the receiver, nearly always a u-blox.
_UBLOX = frozenset({1, 2, 17, 18})
# Drivers that logged the geoid height with the wrong sign: surely before the first version, never from the second on.
# Source: ArduPilot, pull requests 23942 (Septentrio, June 2023) and 29897 (NovAtel, 4.6.0-beta6).
_SEPTENTRIO = (4, 3, 7, False), (4, 5, 0, True)
_REVERSED: Mapping[int | None, tuple[Version, Version]] = {
    10: _SEPTENTRIO,
    26: _SEPTENTRIO,
    15: ((4, 6, 0, False), (4, 6, 0, True)),
}
# This bit of GPS_DRV_OPTIONS puts ellipsoidal heights in place of those above sea level; at first only for u-blox.
# Source: ArduPilot, GPS_Backend.cpp (set_alt_amsl_cm); pull requests 20979 and 25024.
_ELLIPSOID_OPTION, _OPTION_FOR_ALL = 1 << 4, (4, 4, 3, False)
# Heights are rounded to centimetres.
_SAME_HEIGHT_M = 0.011


def correct_heights(
    receivers: Sequence[tuple[int, PositionStream]],
    filters: Sequence[PositionStream],
    autopilot: Autopilot,
    losses: list[str],
) -> tuple[list[PositionStream], list[PositionStream]]:
    """Makes the logged heights of receivers (by number, from 0) and of filters what their names say, or NaN."""
    corrected = [_correct_receiver(stream, number, autopilot, losses) for number, stream in receivers]
    if not receivers:
        return [], [replace(stream, ellipsoidal_m=stream.amsl_m + _separation_m(stream)) for stream in filters]
    known = [bool(np.isfinite(stream.ellipsoidal_m).any()) for stream in corrected]

    def follow(stream: PositionStream) -> PositionStream:
        # Receivers have different geoids.
        followed = int(np.argmax(np.bincount(find_receivers_in_use(stream, corrected))))
        best = followed if known[followed] else int(np.argmax(known))
        logged, right = receivers[best][1], corrected[best]
        if not np.isfinite(logged.amsl_m).any():
            return stream
        amsl_m, ellipsoidal_m = (
            stream.amsl_m + interpolate_finite(logged.time_ns, height_m - logged.amsl_m, stream.time_ns, ends_hold=True)
            for height_m in (right.amsl_m, right.ellipsoidal_m)
        )
        # PX4's filter has its own ellipsoidal height. It follows that of a receiver, also a meaningless one.
        own = np.isfinite(_separation_m(stream)) & all(known)
        return replace(stream, amsl_m=amsl_m, ellipsoidal_m=np.where(own, stream.ellipsoidal_m, ellipsoidal_m))

    return corrected, [follow(stream) for stream in filters]


def _separation_m(stream: PositionStream) -> Floats:
    """The logged ellipsoidal height minus that above sea level, (n,); NaN where it is not measured.

    Drivers that do not know the geoid log both heights equal (ArduPilot, pull request 29905), or leave one at 0.
    """
    separation_m = stream.ellipsoidal_m - stream.amsl_m
    blank = (np.abs(separation_m) < _SAME_HEIGHT_M) | (stream.ellipsoidal_m == 0.0)
    measured_m = np.where(blank | (np.abs(separation_m) > MAX_GEOID_SEPARATION_M), np.nan, separation_m)
    return np.where(blank, interpolate_finite(stream.time_ns, measured_m, stream.time_ns, ends_hold=True), measured_m)


def _correct_receiver(stream: PositionStream, number: int, autopilot: Autopilot, losses: list[str]) -> PositionStream:
    driver = autopilot.parameter(*(("GPS2_TYPE", "GPS_TYPE2") if number == 1 else ("GPS1_TYPE", "GPS_TYPE")))
    version, amsl_m, separation_m = autopilot.version, stream.amsl_m, _separation_m(stream)
    measured = np.isfinite(separation_m).any()
    if (autopilot.parameter("GPS_DRV_OPTIONS") or 0) & _ELLIPSOID_OPTION:
        if driver in _UBLOX:
            return replace(stream, ellipsoidal_m=amsl_m, amsl_m=amsl_m - separation_m)
        if measured and (version is None or driver is None or version >= _OPTION_FOR_ALL):
            amsl_m = amsl_m - separation_m
    if measured and driver in _REVERSED and (version is None or version < _REVERSED[driver][1]):
        sure = version is not None and version < _REVERSED[driver][0]
        separation_m = separation_m * (-1.0 if sure else np.nan)
        done, logs = ("corrected", "logs") if sure else ("left out", "may log")
        losses.append(
            f"ellipsoidal heights of {stream.stream} were {done}: with a Septentrio or NovAtel receiver, this firmware "
            f"{logs} the geoid height with the wrong sign"
        )
    return replace(stream, amsl_m=amsl_m, ellipsoidal_m=amsl_m + separation_m)
