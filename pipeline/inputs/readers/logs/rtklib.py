"""Reads solutions of RTKLIB (.pos): a track, or the positions at the exposures (_events.pos)."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import replace
from datetime import UTC
from pathlib import PurePath
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geodesy.enu import geodetic_from_ecef
from epitransfer.pipeline.inputs.readers.flight_log import (
    FEEDBACK_SIGMA_S,
    FIX_3D,
    NS_PER_MS,
    NS_PER_S,
    NS_PER_US,
    ExposureStream,
    FlightLog,
    Nanoseconds,
    PositionStream,
    TimeBase,
    is_valid_position,
    unix_us,
)
from epitransfer.pipeline.inputs.readers.gnss_fixes import FIX_FIXED, FIX_FLOAT, FIX_PPP, limit_sigmas
from epitransfer.pipeline.inputs.readers.gps_time import GPS_EPOCH, WEEK_S, utc_ns_from_gps
from epitransfer.pipeline.inputs.readers.text.text_table import (
    SPACES,
    TextColumn,
    TextRows,
    TextTable,
    find_table,
    is_impossible_height,
    load_text,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import is_number, parse_date_time, split_unit

_CLOCKS = ("gpst", "utc", "jst")
_GEODETIC, _ECEF = ("latitude", "longitude", "height"), ("x-ecef", "y-ecef", "z-ecef")
_OPTIONAL = ("q", "sdn", "sde", "sdu", "sdx", "sdy", "sdz")
_FIXED, _FLOAT, _PPP = 1, 2, 6
_UNSOLVED_EVENT = re.compile(r"(?m)^(.{1,60})Q=0, Time mark is not valid.*$")
_HINT = "in RTKPOST, write the solution with its header, as Lat/Lon/Height on WGS84"


def _is_header(cells: list[str]) -> bool:
    return cells[0].lower() in _CLOCKS and cells[1].lower().startswith(("latitude(d", "x-ecef", "e-baseline"))


def _find_table(text: str) -> TextTable | None:
    # The quote in this unit would begin a quoted cell.
    return find_table(text.replace("(d'\")", "(dms)"), _is_header)


def is_format(head: bytes, name: str) -> bool:  # noqa: ARG001 - the readers' common signature
    """Whether this has the header of an RTKLIB solution."""
    return _find_table(decode_text(head)) is not None


def read(location: str) -> FlightLog:
    """Reads the positions of the antenna, in UTC.

    Source: RTKLIB, src/solution.c, `outsolheads` and `outsols`.
    """
    text = load_text(location)
    table = _find_table(_UNSOLVED_EVENT.sub("", text))
    if table is None:
        raise _unusable_solution_error(location, "no header")
    stated = re.search(r"lat/lon/height=(\w+)/(\w+)", " ".join(line for _, line in table.title))
    if stated and stated[1] != "WGS84":
        raise _unusable_solution_error(location, f"the datum {stated[1]}")
    rows = _read_rows(table, location)
    values = rows.values
    if not set(_GEODETIC) <= values.keys():
        raise _unusable_solution_error(location, "the columns " + ", ".join(table.header)[:200])
    rows.leave_out(values["time"] < 0, "an impossible time")
    rows.leave_out(~is_valid_position(values["latitude"], values["longitude"]), "no latitude and longitude")
    rows.leave_out(is_impossible_height(values["height"]), "an impossible height")
    losses = rows.check(location, "E-POS-02", "process the flight again, and check that the log has camera events")
    rows.select(np.argsort(values["time"], kind="stable"))
    name, time_ns, unknown = PurePath(location).name, values["time"], np.full(len(rows.line), np.nan)
    if loose := np.count_nonzero(~np.isin(values.get("q", ()), (_FIXED, _PPP))):
        losses.append(f"{loose} of {len(time_ns)} positions are not fixed (Q = 1) and may be worse than stated")
    # RTKLIB calls heights above the geoid "geodetic".
    is_ellipsoidal = "x-ecef" in values or (stated is not None and stated[2] == "ellipsoidal")
    if not is_ellipsoidal and stated is None:
        losses.append(
            "the header does not say whether heights are ellipsoidal; if they are, as RTKLIB's default is, "
            "use --set ingest.height_datum=ellipsoidal"
        )
    columns: dict[str, Any] = {"ellipsoidal_m" if is_ellipsoidal else "amsl_m": values["height"]}
    for key, axes in (("sigma_horizontal_m", "nexyz"), ("sigma_vertical_m", "uxyz")):
        sigma_m = np.fmax.reduce([values.get(f"sd{axis}", unknown) for axis in axes])
        columns[key] = np.where(sigma_m > 0.0, sigma_m, np.nan)
    exposures: tuple[ExposureStream, ...] = ()
    marks = TextTable("\n".join(_UNSOLVED_EVENT.findall(text)) + "\n", (), table.header[:1], 0, SPACES)
    unsolved_ns = np.sort(_read_rows(marks, location).values["time"])
    if len(unsolved_ns) or _are_events(name, time_ns):
        events_ns = np.sort(np.concatenate([time_ns, unsolved_ns]))
        exposures = (ExposureStream(name, events_ns, np.full(len(events_ns), -1, np.int64), True, FEEDBACK_SIGMA_S),)
        if len(unsolved_ns):
            losses.append(f"{len(unsolved_ns)} of {len(events_ns)} events have no position (Q = 0)")
            # Their positions are not interpolated from those of other events.
            columns["segment"] = np.searchsorted(unsolved_ns, time_ns)
    fixes = PositionStream(
        name,
        time_ns,
        values["latitude"],
        values["longitude"],
        **columns,
        fused=True,
        delay_sigma_s=FEEDBACK_SIGMA_S,
        subject="antenna",
    )
    if "q" in values:
        kinds = [values["q"] == quality for quality in (_FIXED, _FLOAT, _PPP)]
        fixes = limit_sigmas(fixes, np.select(kinds, [FIX_FIXED, FIX_FLOAT, FIX_PPP], FIX_3D))
    return FlightLog(
        location, "RTKLIB events" if exposures else "RTKLIB solution", {"positions": len(time_ns)},
        TimeBase("utc", source=table.header[0]), exposures=exposures, losses=tuple(losses),
        positions=(fixes,),
    )  # fmt: skip


def _read_rows(table: TextTable, location: str) -> TextRows:
    """The rows, with "time" in UTC, "latitude", "longitude" and "height" in any format of the file."""
    forms = Counter(
        ("week", "second") if is_number(first) else ("time",) if ":" in first else ("day", "time")
        for first, *_ in table.sample
    )
    names = list(max(forms, key=forms.__getitem__, default=("time",)))
    for name, unit in map(split_unit, table.header[1:]):
        names += [name, f"{name} minutes", f"{name} seconds"] if unit == "dms" else [name]
    numbers = ("week", "second", *_GEODETIC, *_ECEF, *_OPTIONAL)
    columns = {name: TextColumn(k) for k, name in enumerate(names) if name.partition(" ")[0] in numbers}
    if names[0] == "day":
        columns["day"] = TextColumn(0, parse=lambda cell: _unix_ns(f"{cell} 0:00:00"), dtype=np.int64)
        columns["time"] = TextColumn(1, parse=lambda cell: _unix_ns(f"1970-01-01 {cell}"), dtype=np.int64)
    elif names[0] == "time":
        columns["time"] = TextColumn(0, parse=_unix_ns, dtype=np.int64)
    rows = replace(table, header=names).read(columns, location)
    _convert_times(rows, table.header[0].lower())
    values = rows.values
    for name in ("latitude", "longitude"):
        if f"{name} minutes" in values:
            # The degrees may be -0.
            values[name] += np.copysign(values[f"{name} minutes"] / 60 + values[f"{name} seconds"] / 3600, values[name])
    if set(_ECEF) <= values.keys():
        with np.errstate(all="ignore"):
            values |= zip(_GEODETIC, geodetic_from_ecef(np.stack([values[k] for k in _ECEF], axis=1)), strict=True)
    return rows


def _convert_times(rows: TextRows, clock: str) -> None:
    """Sets "time" to UTC, from the columns of date and time on a clock."""
    values, epoch_ns = rows.values, unix_us(GPS_EPOCH) * NS_PER_US
    if "week" in values:
        rows.leave_out((np.abs(values["week"]) > 9999) | (np.abs(values["second"]) > WEEK_S), "an impossible time")
        values["day"] = epoch_ns + values["week"].astype(np.int64) * WEEK_S * NS_PER_S
        values["time"] = np.rint(values["second"] * NS_PER_S).astype(np.int64)
    values["time"] += values.pop("day", 0)
    if clock == "gpst":
        week, within_ns = np.divmod(values["time"] - epoch_ns, WEEK_S * NS_PER_S)
        values["time"] = utc_ns_from_gps(week, within_ns / NS_PER_S)
    elif clock == "jst":
        values["time"] -= 9 * 3600 * NS_PER_S


def _unix_ns(text: str) -> int:
    return unix_us(parse_date_time(text).replace(tzinfo=UTC)) * NS_PER_US


def _are_events(name: str, time_ns: Nanoseconds) -> bool:
    """Whether the rows are exposures. Those of a track come at a fixed rate of 1 Hz or more."""
    if "event" in name.lower() or len(time_ns) < 3:
        return True
    step_ns = np.diff(time_ns)
    usual_ns = np.median(step_ns)
    return bool(usual_ns > 1.05 * NS_PER_S or np.median(np.abs(step_ns - usual_ns)) > 2 * NS_PER_MS)


def _unusable_solution_error(location: str, found: str) -> InputError:
    return InputError(
        "E-POS-01", "the RTKLIB solution cannot be used", where=location, found=found,
        expected="latitude, longitude and height, or ECEF", hint=_HINT,
    )  # fmt: skip
