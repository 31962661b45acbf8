"""Reads DJI's RTK exposure marks (.MRK): GPS time, position and sigmas of each photo."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from datetime import datetime

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.inputs.readers.flight_log import MM_PER_M
from epitransfer.pipeline.inputs.readers.gps_time import utc_from_gps

# An atomic group, because long lines of digits would otherwise take quadratic time.
_NUMBER = r"(?>(?:[-+]|(?<![\d.]))(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?)"
_LABELLED = re.compile(rf"({_NUMBER})\s*,\s*([A-Za-z]+)\b")
_SIGMAS = re.compile(rf"({_NUMBER})\s*,\s*({_NUMBER})\s*,\s*({_NUMBER})(?![\d.])(?!\s*,\s*[A-Za-z])")
_HEAD = re.compile(rf"^\s*(\d+)\s+({_NUMBER})\s+\[\s*(\d+)\s*\]")


@dataclass(frozen=True, slots=True)
class ExposureMark:
    """One exposure."""

    index: int  # Number of the photo in its folder
    time: datetime  # UTC
    latitude_deg: float  # Of the camera centre, like longitude and ellipsoidal height
    longitude_deg: float
    height_m: float
    sigma_north_m: float
    sigma_east_m: float
    sigma_up_m: float
    quality: int  # Type of the fix: 0 none, 16 single, 34 float, 50 fixed
    lever_arm_m: tuple[float, ...] = ()  # From the antenna to the camera: east, north, up; empty if not logged


def read_marks(data: bytes, where: str = "") -> list[ExposureMark]:
    """Parses a .MRK file; `where` names it in errors. Values are found by label, because their order differs.

    Source: DJI Zenmuse P1 user manual, "Timestamp .MRK file".
    """
    limits.check_limit(limits.MRK_BYTES, len(data), where)
    lines = decode_text(data).split("\n")
    # Each line ends with the quality. The drone may lose its power while it writes the last one.
    if len(lines) > 1 and lines[-2].rstrip().endswith("Q") and "Q" not in lines[-1]:
        lines.pop()
    marks = [_mark(line, f"{where}:{n}") for n, line in enumerate(lines, 1) if line.strip(" \t\x00")]
    if not marks:
        raise _invalid_mrk_error(where, "an empty file", "one line per exposure")
    return marks


def _mark(line: str, where: str) -> ExposureMark:
    head = _HEAD.match(line)
    rest = line[head.end() :] if head else line
    labelled = {label.lower(): float(value) for value, label in _LABELLED.findall(rest)}
    sigmas = _SIGMAS.search(rest)
    if head is None or sigmas is None or not {"lat", "lon", "ellh"} <= labelled.keys():
        raise _invalid_mrk_error(
            where, line.strip()[:120], "index, seconds, [week], N, E, V, Lat, Lon, Ellh, three sigmas, Q"
        )
    try:
        time = utc_from_gps(int(head[3]), float(head[2]))
        north, east, up = (float(value) for value in sigmas.groups())
        east_m, north_m, down_m = (labelled.get(axis, 0.0) / MM_PER_M for axis in "env")
        lever_arm_m = east_m, north_m, -down_m
        mark = ExposureMark(
            int(head[1]), time, labelled["lat"], labelled["lon"], labelled["ellh"], north, east, up,
            int(labelled.get("q", 0.0)), lever_arm_m if any(lever_arm_m) else (),
        )  # fmt: skip
    except (ValueError, OverflowError) as error:
        raise _invalid_mrk_error(where, str(error), "a GPS time and finite numbers") from error
    numbers = (mark.latitude_deg, mark.longitude_deg, mark.height_m, north, east, up, *lever_arm_m)
    if not all(map(math.isfinite, numbers)) or abs(mark.latitude_deg) > 90 or abs(mark.longitude_deg) > 180:
        raise _invalid_mrk_error(where, line.strip()[:120], "finite coordinates in degrees")
    return mark


def _invalid_mrk_error(where: str, found: str, expected: str) -> InputError:
    return InputError(
        "E-MRK-01", "the RTK mark file cannot be read", where=where, found=found, expected=expected,
        hint="copy it again from the card, or remove it from the photo folder",
    )  # fmt: skip
