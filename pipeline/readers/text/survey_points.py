"""Reads surveyed points: a table of name, easting, northing and height, or a gcp_list.txt."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice

import numpy as np
from pyproj import CRS

from pipeline.engine.errors import InputError
from pipeline.engine.limits import CONTROL_BYTES, CONTROL_MARKS, check_limit
from pipeline.engine.text_encodings import decode_text
from pipeline.readers.files import read_source
from pipeline.readers.text.column_names import (
    CONTROL_COLUMNS,
    POSE_COLUMNS,
    ColumnPatterns,
    NamedColumn,
    choose_columns,
    match_columns,
    unit_factor,
)
from pipeline.readers.text.control_points import ControlPoint, GcpImagePoint, parse_control_points
from pipeline.readers.text.positions_crs import (
    coordinate_units_m,
    is_crs_line,
    read_crs_line,
)
from pipeline.readers.text.text_table import (
    SEPARATORS,
    TextColumn,
    TextRows,
    TextTable,
    filled_lines,
    find_table,
    is_image_name,
    is_impossible_height,
    split_cells,
    trim_cells,
)
from pipeline.readers.text.typed_text import LENGTHS, is_number, parse_degrees

_SIGMAS = ("sigma_horizontal", "sigma_vertical")
_COLUMNS: ColumnPatterns = {
    "name": (*CONTROL_COLUMNS["name"], "(gcp|point|pt|p|station)?(name|id|no|nr|num|number)|pt|p|station"),
    **{key: POSE_COLUMNS[key] for key in ("x", "y", "z", "latitude", "longitude", "amsl", "ellipsoidal", *_SIGMAS)},
}
_HEIGHTS = ("z", "amsl", "ellipsoidal")
_ROW = "name, easting, northing, height"


@dataclass(frozen=True, slots=True)
class Survey:
    """Surveyed points, and the marks that they have already."""

    where: str  # Path or URL of the file
    crs: CRS | None  # None if nothing states it
    points: tuple[ControlPoint, ...]  # In the units of the CRS; without one, as typed or in metres
    marks: tuple[GcpImagePoint, ...] = ()
    losses: tuple[str, ...] = ()  # Warnings about rows that are not used


def load_survey(location: str, crs: CRS | None = None) -> Survey:
    """Reads surveyed points from a path or URL. `crs` replaces the one that the file names."""
    data = read_source(location, CONTROL_BYTES.most + 1)
    check_limit(CONTROL_BYTES, len(data), location)
    text = decode_text(data)
    check_limit(CONTROL_MARKS, text.count("\n") - 2, location)
    table = find_table(text, _is_header, _is_row)
    if _has_marks(text, table):
        listed = parse_control_points(data, location)
        return Survey(location, crs or listed.crs, listed.points, listed.image_points, listed.losses)
    if table is None or not table.sample:
        raise _invalid_survey_error(location, next((line[:120] for _, line in filled_lines(text)), "an empty file"))
    if not table.header:
        table = replace(table, header=_usual_header(table), ragged=True)
    crs = crs or _stated_crs(table, location)
    columns = choose_columns(table.header, _COLUMNS, location)
    columns["z"] = next(columns[key] for key in _HEIGHTS if key in columns)
    has_grid = {"x", "y"} <= columns.keys() and any(
        is_number(cell) for row in table.sample for cell in row[columns["x"].index :][:1]
    )
    if {"latitude", "longitude"} <= columns.keys() and (not has_grid or (crs and crs.is_geographic)):
        crs, columns = crs or CRS.from_epsg(4326), columns | {"x": columns["longitude"], "y": columns["latitude"]}
    rows = _read_rows(replace(table, ragged=True), columns, crs, location)
    problems = [f"line {line} ({rows.problems[line]})" for line in sorted(rows.problems)]
    if len(problems) >= len(rows.line):
        raise _invalid_survey_error(location, f"{len(problems)} invalid rows, such as {problems[0]}")
    losses = [f"rows that were left out: {', '.join(problems)[:400]}"] if problems else []
    return Survey(location, crs, _collect_points(rows, location, losses), (), tuple(losses))


def _is_header(cells: list[str]) -> bool:
    found = match_columns(cells, _COLUMNS).keys()
    has_place = {"x", "y"} <= found or {"latitude", "longitude"} <= found
    return has_place and not found.isdisjoint(_HEIGHTS) and not any(map(is_number, cells))


def _is_row(cells: list[str]) -> bool:
    return any(len(three) == 3 and all(map(is_number, three)) for three in (cells[:3], cells[1:4]))


def _has_marks(text: str, table: TextTable | None) -> bool:
    """Whether the file is a gcp_list.txt."""
    if table and table.header:
        return {"column", "row", "image"} <= match_columns(table.header, CONTROL_COLUMNS).keys()
    lines = [line for _, line in islice(filled_lines(text), 50)]
    rows = (trim_cells(split_cells(line, separator)) for line in lines for separator in SEPARATORS)
    return any(
        len(cells) > 5 and all(map(is_number, cells[:5])) and any(map(is_image_name, cells[5:])) for cells in rows
    )


def _usual_header(table: TextTable) -> list[str]:
    """The name comes first, unless the rows begin with a coordinate."""
    firsts = [row[0].strip() for row in table.sample]
    has_decimals = all(map(is_number, firsts)) and not all(first.isdigit() for first in firsts)
    has_three = not any(len(row) > 3 and is_number(row[3]) for row in table.sample)
    names = ["x", "y", "z", "name"] if has_decimals or has_three else ["name", "x", "y", "z"]
    width = max(map(len, table.sample))
    return [*names, *(f"remark {number}" for number in range(4, width))][:width]


def _stated_crs(table: TextTable, where: str) -> CRS | None:
    for number, line in table.title:
        if is_crs_line(line):
            return read_crs_line(line, "E-MARKS-02", "unknown CRS", f"{where}:{number}")
    return None


def _read_rows(table: TextTable, columns: Mapping[str, NamedColumn], crs: CRS | None, where: str) -> TextRows:
    horizontal_m, vertical_m = coordinate_units_m(crs)
    hemispheres = {"x": "ew", "y": "ns"} if crs and crs.is_geographic else {}
    units = {"x": horizontal_m, "y": horizontal_m, "z": vertical_m} | dict.fromkeys(_SIGMAS, 1.0)
    lengths = [key for key in units if key in columns and key not in hemispheres]
    wanted = {key: TextColumn(columns[key].index, required=key not in _SIGMAS) for key in lengths}
    for key, letters in hemispheres.items():
        wanted[key] = TextColumn(columns[key].index, parse=partial(parse_degrees, hemispheres=letters))
    # A first column whose title is unknown still has the names.
    name = columns["name"].index if "name" in columns else 0
    if all(column.index != name for key, column in columns.items() if key != "name"):
        wanted["name"] = TextColumn(name, required=False, parse=lambda cell: " ".join(cell.split()), dtype=object)
    rows = table.read(wanted, where)
    for key in lengths:
        rows.values[key] *= unit_factor(columns[key], LENGTHS, units[key], where) / units[key]
    if not (crs and crs.is_geocentric):
        rows.leave_out(is_impossible_height(rows.values["z"] * vertical_m), "no height on earth")
    return rows


def _collect_points(rows: TextRows, where: str, losses: list[str]) -> tuple[ControlPoint, ...]:
    def column(key: str, missing: object) -> Sequence[object]:
        return rows.values.get(key, np.full(len(rows.line), missing)).tolist()

    by_name: dict[str, ControlPoint] = {}
    by_place: dict[tuple[float, ...], str] = {}
    columns = (*(column(key, math.nan) for key in ("x", "y", "z", *_SIGMAS)), column("name", ""))
    for line, (x, y, z, *sigmas, name) in zip(rows.line.tolist(), zip(*columns, strict=True), strict=True):
        point = ControlPoint(name or f"point {len(by_name) + 1}", (x, y, z), *(s if s > 0.0 else None for s in sigmas))
        if point.name in by_name and by_name[point.name].xyz != point.xyz:
            raise InputError(
                "E-MARKS-03", f"point {point.name} has two positions", where=f"{where}:{line}",
                found=f"{point.xyz} here, {by_name[point.name].xyz} above",
                hint="delete one of the rows, or give the points different names",
            )  # fmt: skip
        if (first := by_place.setdefault(point.xyz, point.name)) == point.name:
            by_name[point.name] = point
        else:
            losses.append(f"{point.name} has the coordinates of {first}, and was left out")
    return tuple(by_name.values())


def _invalid_survey_error(where: str, found: str) -> InputError:
    return InputError(
        "E-MARKS-01", "invalid table of surveyed points", where=where, found=found,
        expected=f"rows of {_ROW}; or a gcp_list.txt",
        hint=f"save the table as CSV, with a header such as: {_ROW}",
    )  # fmt: skip
