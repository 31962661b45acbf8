"""Reads tables of poses: CSV with named columns, TUM, and the files of OpenDroneMap, Pix4D and Metashape."""

from __future__ import annotations

import re
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from datetime import UTC
from decimal import Decimal
from functools import partial
from pathlib import PurePath
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geodesy.conversion_record import CONVERSION, record_conversion
from epitransfer.pipeline.core.geodesy.operations import is_wgs84
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF, quaternion_from_rotation
from epitransfer.pipeline.inputs.readers.flight_log import (
    CHUNK_SAMPLES,
    EARLIEST_UTC_NS,
    MAX_ANGLE_DEG,
    NOT_UNIT,
    NS_PER_S,
    NS_PER_US,
    AttitudeStream,
    FlightLog,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
    TimeBase,
    is_valid_position,
    normalize_quaternions,
    unix_us,
)
from epitransfer.pipeline.inputs.readers.logs import pose_layouts
from epitransfer.pipeline.inputs.readers.logs.boots import join_boots, split_rows
from epitransfer.pipeline.inputs.readers.logs.dji_csv import detect_program, parse_header
from epitransfer.pipeline.inputs.readers.logs.pose_layouts import (
    COLUMNS_HINT,
    HEIGHTS,
    AngleConvention,
    PoseFormat,
    PoseLayout,
)
from epitransfer.pipeline.inputs.readers.text import typed_text
from epitransfer.pipeline.inputs.readers.text.column_names import (
    GEOID_MODELS,
    UNUSED_COLUMNS,
    describe_unused,
    unit_factor,
)
from epitransfer.pipeline.inputs.readers.text.positions_crs import (
    PositionSettings,
    coordinate_units_m,
    geodetic_from_crs,
    is_crs_line,
    stated_height_datum,
)
from epitransfer.pipeline.inputs.readers.text.text_table import (
    TextColumn,
    TextRows,
    image_name,
    is_impossible_height,
    load_text,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import parse_date_time, parse_degrees, plain_name
from epitransfer.pipeline.inputs.readers.text.units import (
    describe_remarks,
    describe_title_unit,
    find_measures,
    list_unit_columns,
)

SIGMAS = ("sigma_horizontal_m", "sigma_vertical_m")
# The year 2255; larger numbers are not seconds.
_MAX_UNIX_NS = 9_000_000_000 * NS_PER_S


def is_format(head: bytes, name: str) -> bool:  # noqa: ARG001 - the readers' common signature
    """Whether this is a table with known column names, with eight numbers per line, or with photos and coordinates."""
    table = pose_layouts.find_pose_table(decode_text(head))
    return table is not None and not detect_program(parse_header(table.header))


def read(location: str, settings: PositionSettings | None = None) -> FlightLog:
    """Reads poses in a local frame, or positions on earth with attitudes; see docs/inputs/trajectories.md."""
    settings = settings or PositionSettings()
    table = pose_layouts.find_pose_table(load_text(location))
    if table is None:
        raise _invalid_trajectory_error(location, "no poses", "one pose per line")
    layout = pose_layouts.describe_layout(table, location, settings.crs)
    losses = list(layout.losses)
    rows, unused = _read_rows(layout, location, losses)
    convention = _check_attitudes(layout, rows, losses)
    facts = {} if layout.is_local else _place_on_earth(layout, rows, convention, settings, location)
    facts |= {UNUSED_COLUMNS: unused} if unused else {}
    losses += rows.check(location, "E-TRAJ-01", COLUMNS_HINT)
    # The rows of named photos, and those in UTC, may be in any order.
    may_restart = "image" not in rows.values and rows.values["time"].max() < EARLIEST_UTC_NS
    parts = [rows]
    if may_restart and len(boots := split_rows(rows.values["time"])) > 1:
        parts = [TextRows(rows.line[b], {key: column[b] for key, column in rows.values.items()}, {}) for b in boots]
    return join_boots([replace(_read_boot(location, layout, p, convention), metadata=facts) for p in parts], losses)


def _read_boot(location: str, layout: PoseLayout, rows: TextRows, convention: AngleConvention | None) -> FlightLog:
    losses: list[str] = []
    rows.select(np.argsort(rows.values["time"], kind="stable"))
    name, values, time_ns = PurePath(location).name, rows.values, rows.values["time"]
    images = tuple(values.get("image", ()))
    if twice := [image for image, count in Counter(images).items() if count > 1]:
        raise _invalid_trajectory_error(location, f"several rows for image {twice[0]}", "one row per image")
    if not images and (repeated := np.count_nonzero(np.diff(time_ns) == 0)) > len(time_ns) / 4:
        losses.append(f"{repeated} of {len(time_ns)} rows repeat a time; did a spreadsheet round the times?")
    streams: dict[str, Any] = {}
    if layout.is_local:
        if convention is None:
            raise _invalid_trajectory_error(location, "no usable attitudes", pose_layouts.ANGLES_HINT)
        unit_m = coordinate_units_m(layout.crs)[0]
        position_m = np.stack([values["x"] * unit_m, values["y"] * unit_m, values["z"]], axis=1)
        q_wxyz = _quaternions(rows, convention, is_local=True)
        streams["poses"] = (
            LocalPoseStream(
                name, time_ns, position_m, q_wxyz, "world", "camera", "camera", "rdf", images, **_sigmas(rows)
            ),
        )
    else:
        streams["positions"] = (_position_stream(name, rows, images, losses),)
        if convention is not None:
            q_wxyz = _quaternions(rows, convention, is_local=False)
            streams["attitudes"] = (AttitudeStream(name, time_ns, q_wxyz, "gimbal", "ned", image_names=images),)
    return FlightLog(
        location, layout.format.value, {"poses": len(time_ns)}, _time_base(time_ns, images), **streams,
        losses=tuple(losses),
    )  # fmt: skip


def _read_rows(layout: PoseLayout, location: str, losses: list[str]) -> tuple[TextRows, list[str]]:
    """The rows, and the names of the columns that are not read.

    x and y are in the unit of the CRS, other lengths in metres, and angles in degrees.
    """
    table, where = layout.table, f"{location}:{layout.table.header_line}"
    horizontal_m, vertical_m = coordinate_units_m(layout.crs)
    guessed_unit = vertical_m != 1.0 and not stated_height_datum(layout.crs)
    # OpenDroneMap converts only x and y.
    if guessed_unit and layout.format is PoseFormat.GEO:
        vertical_m = 1.0
    angles = layout.angles.value if layout.angles else ()
    lengths = dict.fromkeys(HEIGHTS, vertical_m) | dict.fromkeys(pose_layouts.SIGMAS, 1.0)
    lengths |= {} if layout.in_degrees else {"x": horizontal_m, "y": horizontal_m}
    find = partial(find_measures, table.header, table.sample, layout.columns)
    measures = find(lengths, where) | find(dict.fromkeys(angles, 1.0), where, typed_text.ANGLES)
    columns, factors = _key_columns(layout, where), {}
    for key in ("x", "y") if layout.in_degrees else ():
        factors[key] = unit_factor(layout.columns[key], typed_text.ANGLES, 1.0, where)
        parse = partial(parse_degrees, hemispheres="ew" if key == "x" else "ns")
        columns[key] = TextColumn(layout.columns[key].index, parse=parse)
    for key, measure in sorted(measures.items(), key=lambda item: item[1].index):
        factors[key] = 1.0 if key in {"x", "y"} else measure.usual
        required = (
            key in {"x", "y"}
            or (layout.is_local and key not in pose_layouts.SIGMAS)
            or (key in angles and "image" not in columns)
        )
        columns[key] = TextColumn(measure.index, required, measure=measure)
        if key in HEIGHTS and guessed_unit and not measure.stated and measure.unit_index is None:
            unit = "metres, as OpenDroneMap does" if vertical_m == 1.0 else "its horizontal unit, not in metres"
            losses.append(
                f"the CRS has no vertical part, so heights are read in {unit}; to state their unit, add a vertical "
                "CRS, as in EPSG:2284+6360 (US feet) or EPSG:2284+5703 (metres)"
            )
    if both := columns.pop("sigma", None):
        # Metashape writes one accuracy, or "horizontal/vertical".
        for key, part in (("sigma_horizontal", 0), ("sigma_vertical", -1)):
            if key not in columns:
                columns[key] = TextColumn(both.index, required=False, measure=replace(measures["sigma"], part=part))
                factors[key] = 1.0
        del factors["sigma"]
    rows = layout.table.read(columns, location)
    for key, factor in factors.items():
        rows.leave_out(np.abs(rows.values[key]) > 1e12, "an impossible number")
        rows.values[key] *= factor
    rows.values.setdefault("time", np.zeros(len(rows.line), np.int64))
    used = {column.index for column in columns.values()} | list_unit_columns(measures.values())
    unused = [name for index, name in enumerate(table.header) if name and index not in used]
    losses += describe_unused([name for name in unused if not layout.is_redundant(name)])
    numbers = (column for key, column in layout.columns.items() if key != "image" and column.index in used)
    losses += describe_remarks(table.header, numbers)
    for key in [key for key in HEIGHTS if key in measures][:1]:
        titles = (line for _, line in table.title if not is_crs_line(line))
        losses += describe_title_unit(titles, measures[key], table.sample)
    return rows, unused


def _key_columns(layout: PoseLayout, where: str) -> dict[str, TextColumn]:
    """The columns of photo, time and hemispheres."""
    out = {}
    if image := layout.columns.get("image"):
        out["image"] = TextColumn(image.index, parse=image_name, dtype=object)
    if time := layout.columns.get("time"):
        # Image names make the times of other programs, in their many formats, unnecessary.
        with suppress(*((InputError, ValueError, ArithmeticError, IndexError) if image else ())):
            unit_ns = round(unit_factor(time, typed_text.TIMES, 1.0, where) * NS_PER_S)
            parse = partial(_time_ns, unit_ns, "utc" in layout.table.header[time.index].lower())
            for row in layout.table.sample if image else ():
                parse(row[time.index])
            out["time"] = TextColumn(time.index, parse=parse, dtype=np.int64)
    for key in {"x_sign", "y_sign"} & layout.columns.keys():
        out[key] = TextColumn(layout.columns[key].index, parse=lambda cell: cell.strip()[:1] in {*"SWsw"}, dtype=bool)
    return out


def _time_ns(unit_ns: int, is_utc: bool, text: str) -> int:
    """Parses a number of seconds or of another unit, or a date with its time."""
    try:
        # Floats are precise to only 0.25 microseconds for times since 1970.
        time_ns = Decimal(text[:60].replace(",", ".")) * unit_ns
    except ArithmeticError:
        instant = parse_date_time(text)
        if instant.tzinfo is None and not is_utc:
            raise ValueError(f"{text[:40]} without a time zone; if it is UTC, name the column time_utc") from None
        return unix_us(instant.replace(tzinfo=instant.tzinfo or UTC)) * NS_PER_US
    if not 0 <= time_ns < _MAX_UNIX_NS:
        raise ValueError(f"{text[:40]} is not in seconds; other units need a column time_ms, time_us or time_ns")
    return round(time_ns)


def _check_attitudes(layout: PoseLayout, rows: TextRows, losses: list[str]) -> AngleConvention | None:
    """Collects the attitudes in the column "attitude" and leaves out impossible ones; returns their convention."""
    if layout.angles is None:
        return None
    values = rows.values["attitude"] = np.stack([rows.values.pop(key) for key in layout.angles.value], axis=1)
    # OpenDroneMap and Pix4D need angles before the accuracies, so their users write zeros.
    zero = np.all(values == 0.0, axis=1)
    if layout.format is PoseFormat.GEO or (zero.all() and layout.format is PoseFormat.PIX4D):
        values[zero] = np.nan
    empty = np.isnan(values)
    if empty.any(axis=1).all() and not empty.all():
        losses.append("the attitudes are not used, because a part is missing in every row")
        return None
    rows.leave_out(empty.any(axis=1) & ~empty.all(axis=1), "a part of the attitude is missing")
    values = rows.values["attitude"]
    if layout.angles is AngleConvention.QUATERNION:
        rows.leave_out(np.abs(np.linalg.norm(values, axis=1) - 1.0) > NOT_UNIT, "a quaternion whose length is not 1")
        return layout.angles
    rows.leave_out(np.any(np.abs(values) > MAX_ANGLE_DEG, axis=1), "an impossible angle")
    known = rows.values["attitude"][np.isfinite(rows.values["attitude"][:, 0])]
    if 0 < len(known) < len(rows.line):
        losses.append(f"{len(rows.line) - len(known)} of {len(rows.line)} rows have no angles")
    return pose_layouts.settle_convention(layout, known, losses) if len(known) else None


def _place_on_earth(
    layout: PoseLayout, rows: TextRows, convention: AngleConvention | None, settings: PositionSettings, location: str
) -> dict[str, Any]:
    """Turns "x" and "y" into longitude and latitude, and "z" into a kind of height; returns facts about the CRS."""
    values, crs = rows.values, layout.crs
    facts: dict[str, Any] = {} if crs is None else {"crs": crs.name}
    if "z" in values:
        # Ingest assumes no datum for "amsl".
        values["ellipsoidal" if stated_height_datum(crs) == ELLIPSOIDAL else "amsl"] = values.pop("z")
    if layout.in_degrees:
        values |= {key: np.where(values.get(f"{key}_sign", False), -np.abs(values[key]), values[key]) for key in "xy"}
        rows.leave_out(
            ~is_valid_position(values["y"], values["x"]),
            "no latitude and longitude in degrees; check their order, or set ingest.positions_crs",
        )
    else:
        rows.leave_out((values["x"] == 0.0) & (values["y"] == 0.0), "no position")
    # Programs call any latitude and longitude WGS 84; `ingest.position_datum` tells what they are.
    if crs is not None and len(rows.line) and not (layout.in_degrees and is_wgs84(crs)):
        key = "ellipsoidal" if "ellipsoidal" in values else "amsl"
        xyz = np.stack([values["x"], values["y"], values.get(key, np.full(len(rows.line), np.nan))], axis=1)
        on_grid = convention in {AngleConvention.OPK, AngleConvention.QUATERNION}
        placed = geodetic_from_crs(crs, xyz, settings, location, ellipsoidal=key == "ellipsoidal", axes=on_grid)
        values |= {"x": placed.longitude_deg, "y": placed.latitude_deg, key: placed.height_m}
        if placed.enu_from_grid is not None:
            values["enu_from_grid"] = placed.enu_from_grid
        rows.leave_out(~is_valid_position(values["y"], values["x"]), "far from the other positions")
        if not is_wgs84(crs):
            facts[CONVERSION] = record_conversion(placed.transform, "ingest")
    for key in set(HEIGHTS) & values.keys():
        rows.leave_out(is_impossible_height(values[key]), "an impossible height")
    named = (
        re.search(GEOID_MODELS, plain_name(layout.table.header[amsl.index]))
        if (amsl := layout.columns.get("amsl"))
        else None
    )
    if "amsl" in values and (datum := named[0] if named else stated_height_datum(crs)) not in {"", ELLIPSOIDAL}:
        facts["height_datum"] = datum
    return facts


def _quaternions(rows: TextRows, convention: AngleConvention, *, is_local: bool) -> Floats:
    """(n, 4) world_from_cam in a local frame, otherwise ned_from_frd; NaN for rows without an attitude."""
    values = rows.values["attitude"]
    if is_local and convention is AngleConvention.QUATERNION:
        return normalize_quaternions(values)
    q_wxyz = np.full((len(values), 4), np.nan)
    known = np.flatnonzero(np.isfinite(values[:, 0]))
    for begin in range(0, len(known), CHUNK_SAMPLES):
        part = known[begin : begin + CHUNK_SAMPLES]
        rotation = pose_layouts.world_from_cam(convention, values[part])
        if "enu_from_grid" in rows.values:
            rotation = rows.values["enu_from_grid"][part] @ rotation
        q_wxyz[part] = quaternion_from_rotation(rotation if is_local else ENU_FROM_NED.T @ rotation @ FRD_FROM_RDF.T)
    return q_wxyz


def _position_stream(name: str, rows: TextRows, images: tuple[str, ...], losses: list[str]) -> PositionStream:
    values, unknown = rows.values, np.full(len(rows.line), np.nan)
    heights: dict[str, Any] = {f"{key}_m": values.get(key, unknown) for key in HEIGHTS[:3]}
    if len(without := rows.line[np.isnan(list(heights.values())).all(axis=0)]):
        losses.append(f"{len(without)} of {len(rows.line)} rows have no height; the first is line {without.min()}")
    return PositionStream(
        name,
        values["time"],
        values["y"],
        values["x"],
        **heights,
        **_sigmas(rows),
        fused=True,
        image_names=images,
        subject="camera",
    )


def _sigmas(rows: TextRows) -> dict[str, Any]:
    """The columns of sigmas for a stream; programs write 0 for none."""
    values, unknown = rows.values, np.full(len(rows.line), np.nan)
    by_axis = np.fmax(values.get("sigma_east", unknown), values.get("sigma_north", unknown))
    stated = values.get("sigma_horizontal", by_axis), values.get("sigma_vertical", unknown)
    return {name: np.where(sigma > 0.0, sigma, np.nan) for name, sigma in zip(SIGMAS, stated, strict=True)}


def _time_base(time_ns: Nanoseconds, images: tuple[str, ...]) -> TimeBase:
    """UTC for times since 1970, otherwise an unknown start."""
    if images and not np.any(time_ns):
        return TimeBase("boot", problem="no times in the file, only image names")
    unix = float(np.median(time_ns)) > EARLIEST_UTC_NS
    source = "seconds since 1970, or ISO 8601" if unix else "seconds since an unknown start"
    return TimeBase("utc" if unix else "boot", source=source)


def _invalid_trajectory_error(where: str, found: str, expected: str) -> InputError:
    return InputError(
        "E-TRAJ-01", "the trajectory cannot be read", where=where, found=found, expected=expected, hint=COLUMNS_HINT
    )
