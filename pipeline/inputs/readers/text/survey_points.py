"""Reads surveyed points: a table of name, easting, northing and height, or a gcp_list.txt."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.limits import CONTROL_BYTES, CONTROL_MARKS, check_limit
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.text.column_names import (
    CONTROL_COLUMNS,
    POSE_COLUMNS,
    ColumnPatterns,
    NamedColumn,
    choose_columns,
    describe_unused,
    match_columns,
)
from epitransfer.pipeline.inputs.readers.text.control_points import (
    ControlPoint,
    GcpImagePoint,
    describe_similar_names,
    parse_control_points,
)
from epitransfer.pipeline.inputs.readers.text.coordinate_sets import COORDINATE_COLUMNS, HEIGHT_KEYS, choose_coordinates
from epitransfer.pipeline.inputs.readers.text.positions_crs import (
    coordinate_units_m,
    is_crs_line,
    read_crs_line,
    stated_height_datum,
)
from epitransfer.pipeline.inputs.readers.text.text_table import (
    SEPARATORS,
    TextColumn,
    TextRows,
    TextTable,
    describe_error_cells,
    describe_hidden_rows,
    filled_lines,
    find_table,
    is_image_name,
    is_impossible_height,
    split_cells,
    split_header,
    trim_cells,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import is_number, parse_degrees, parse_number, plain_name
from epitransfer.pipeline.inputs.readers.text.units import (
    Measure,
    describe_remarks,
    describe_title_unit,
    find_measures,
    is_unit_column,
    list_unit_columns,
)

_SIGMAS = ("sigma_horizontal", "sigma_vertical")
_COLUMNS: ColumnPatterns = {
    "name": (*CONTROL_COLUMNS["name"], "(gcp|point|pt|p|station)?(name|id|no|nr|num|number)|pt|p|station"),
    **COORDINATE_COLUMNS,
    **{key: POSE_COLUMNS[key] for key in _SIGMAS},
}
# Numbers are degrees if they have this many decimals, and differ by less than a site is wide.
_DEGREE_DECIMALS, _SITE_DEG = 5, 0.1
# Without a header, larger numbers after the height are no accuracies.
_MOST_SIGMA = 20.0
_ROW = "name, easting, northing, height"


@dataclass(frozen=True, slots=True)
class SurveyList:
    """Surveyed points, and the marks that they have already."""

    where: str  # Path or URL of the file
    crs: CRS | None  # None if nothing states it
    points: tuple[ControlPoint, ...]  # In the units of the CRS; without one, as typed or in metres
    marks: tuple[GcpImagePoint, ...] = ()
    losses: tuple[str, ...] = ()  # Warnings about rows that are not used
    reading: str = ""  # The columns that are used, and the datum of the heights
    unused_columns: tuple[str, ...] = ()
    has_header: bool = False


def load_survey(location: str, crs: CRS | None = None) -> SurveyList:
    """Reads surveyed points from a path or URL. `crs` replaces the one that the file names."""
    return parse_survey(read_source(location, CONTROL_BYTES.most + 1), location, crs)


def parse_survey(data: bytes, location: str, crs: CRS | None = None) -> SurveyList:
    """As `load_survey`, from the bytes of the file."""
    check_limit(CONTROL_BYTES, len(data), location)
    text = decode_text(data)
    check_limit(CONTROL_MARKS, text.count("\n") - 2, location)
    table = find_table(text, _is_header, _is_row)
    if _has_marks(text, table):
        listed = parse_control_points(data, location)
        return SurveyList(
            location,
            crs or listed.crs,
            listed.points,
            listed.image_points,
            listed.losses,
            unused_columns=listed.unused_columns,
        )
    if table is None or not table.sample:
        raise _invalid_survey_error(location, next((line[:120] for _, line in filled_lines(text)), "an empty file"))
    crs, has_header = crs or _stated_crs(table, location), bool(table.header)
    if not has_header:
        table = replace(table, header=_usual_header(table, crs, location), ragged=True)
    chosen = choose_coordinates(table.header, table.sample, crs, location)
    named = choose_columns(table.header, _COLUMNS, location)
    columns = {key: named[key] for key in ("name", *_SIGMAS) if key in named} | chosen.columns
    if crs is None and (chosen.in_degrees or _are_degrees(table, columns["x"].index, columns["y"].index)):
        crs = CRS.from_epsg(4979 if chosen.datum == ELLIPSOIDAL else 4326)
    measures = _find_measures(table, columns, crs, location)
    units = list_unit_columns(measures.values())
    # A first column whose title is unknown still has the names.
    if "name" not in columns and 0 not in units and not match_columns(table.header[:1], _COLUMNS):
        columns["name"] = NamedColumn(0, 0, "")
    used = units | {column.index for column in columns.values()}
    unused = [index for index, name in enumerate(table.header) if name and index not in used]
    rows = _read_rows(replace(table, ragged=True), columns, measures, crs, location)
    _check_one_header(table, rows, location)
    problems = [f"line {line} ({rows.problems[line]})" for line in sorted(rows.problems)]
    if not len(rows.line) or len(problems) >= len(rows.line):
        raise _invalid_survey_error(location, f"{len(problems)} invalid rows, such as {''.join(problems[:1])}")
    losses = [f"{len(problems)} of the rows left out: {', '.join(problems)[:400]}"] if problems else []
    losses += [*chosen.doubts, *describe_hidden_rows(text)]
    losses += _describe_lost_columns(table, unused, named=has_header, has_sigmas=all(key in columns for key in _SIGMAS))
    losses += describe_remarks(table.header, (columns[key] for key in measures))
    losses += describe_title_unit((line for _, line in table.title), measures["z"], table.sample)
    losses += describe_error_cells({n: cell for n, cell in rows.error_cells.items() if n not in rows.problems})
    points = _collect_points(rows, location, losses)
    losses += describe_similar_names(point.name for point in points)
    reading = _describe_reading([table.header[index] for index in sorted(used)], crs, chosen.datum)
    unused_names = tuple(table.header[index] for index in unused)
    return SurveyList(location, crs, points, (), tuple(losses), reading, unused_names, has_header)


def _describe_reading(used: Sequence[str], crs: CRS | None, datum: str) -> str:
    names = ", ".join(name[:40] for name in used)
    if crs and stated_height_datum(crs):
        return f"read as {names}, in {crs.name}; heights: {stated_height_datum(crs)}"
    return f"read as {names}; heights: {f'{datum}, which the CRS does not state' if datum else 'no datum is stated'}"


def _describe_lost_columns(table: TextTable, unused: Sequence[int], *, named: bool, has_sigmas: bool) -> list[str]:
    """The warning about columns that may be units or accuracies: by their names, or without a header by their cells."""
    lost = []
    for index in unused:
        name, cells = table.header[index], [cell for row in table.sample for cell in row[index:][:1]]
        may_be_sigma = not named or re.search("sigma|acc|std|sd|rms|prec|err", plain_name(name))
        if is_unit_column(name, cells) or (may_be_sigma and not has_sigmas and any(map(is_number, cells))):
            lost.append(name)
    return describe_unused(lost)


def _check_one_header(table: TextTable, rows: TextRows, where: str) -> None:
    """Refuses files that were joined, if their columns differ."""
    for number, line in filled_lines(table.text):
        if number in rows.problems and _is_header(split_header(line, table.separator)):
            raise _invalid_survey_error(f"{where}:{number}", f"a second header, with other columns: {line[:120]}")


def _is_header(cells: list[str]) -> bool:
    found = match_columns(cells, _COLUMNS).keys()
    has_place = {"x", "y"} <= found or {"latitude", "longitude"} <= found
    return has_place and not found.isdisjoint(HEIGHT_KEYS) and not any(map(is_number, cells))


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


def _usual_header(table: TextTable, crs: CRS | None, where: str) -> list[str]:
    """The name comes first, unless the rows begin with a coordinate. Two small numbers after these are accuracies."""
    firsts = [row[0].strip() for row in table.sample]
    has_decimals = all(map(is_number, firsts)) and not all(first.isdigit() for first in firsts)
    has_three = not any(len(row) > 3 and is_number(row[3]) for row in table.sample)
    if has_three and all(first.isdigit() for first in firsts) and re.search(r"\d[.,]\d", table.sample[0][1]):
        raise _invalid_survey_error(
            where, f"a point's number and only two coordinates: {' '.join(table.sample[0])[:80]}"
        )
    names = ["x", "y", "z", "name"] if has_decimals or has_three else ["name", "x", "y", "z"]
    x = names.index("x")
    # Pix4D and DroneDeploy ask for the latitude first.
    if crs is None and _are_degrees(table, x + 1, x):
        names[x : x + 2] = "latitude", "longitude"
    more = [cell for row in table.sample for cell in row[4:6] if cell.strip()]
    width = max(len(trim_cells(row)) for row in table.sample)
    are_small = all(0.0 < _plain_number(cell) <= _MOST_SIGMA for cell in more)
    if width == 6 and are_small and not all(cell.strip().isdigit() for cell in more):
        names += _SIGMAS
    width = max(map(len, table.sample))
    return [*names, *(f"column {index + 1}" for index in range(len(names), width))][:width]


def _plain_number(cell: str) -> float:
    """NaN for what is no number."""
    try:
        return parse_number(cell, "," if cell.rfind(",") > cell.rfind(".") else ".")
    except ValueError:
        return math.nan


def _are_degrees(table: TextTable, longitude: int, latitude: int) -> bool:
    """Whether two columns are these, in most rows."""
    cells = [(row[longitude], row[latitude]) for row in table.sample if len(row) > max(longitude, latitude)]
    fine = [pair for pair in cells if re.search(rf"[.,]\d{{{_DEGREE_DECIMALS}}}", " ".join(pair))]
    degrees = np.array([[*map(_plain_number, pair)] for pair in fine]).reshape(-1, 2)
    degrees = degrees[np.all(np.abs(degrees) <= (180.0, 90.0), axis=1)]
    return 2 * len(degrees) > len(cells) and np.median(np.abs(degrees - np.median(degrees, axis=0))) < _SITE_DEG


def _stated_crs(table: TextTable, where: str) -> CRS | None:
    for number, line in table.title:
        if is_crs_line(line):
            return read_crs_line(line, "E-MARKS-02", "unknown CRS", f"{where}:{number}")
    return None


def _find_measures(
    table: TextTable, columns: Mapping[str, NamedColumn], crs: CRS | None, where: str
) -> dict[str, Measure]:
    """Coordinates are read in the units of the CRS, and accuracies in metres."""
    horizontal_m, vertical_m = coordinate_units_m(crs)
    usual = {} if crs and crs.is_geographic else {"x": horizontal_m, "y": horizontal_m}
    usual |= {"z": vertical_m} | dict.fromkeys(_SIGMAS, 1.0)
    return find_measures(table.header, table.sample, columns, usual, where)


def _read_rows(
    table: TextTable, columns: Mapping[str, NamedColumn], measures: Mapping[str, Measure], crs: CRS | None, where: str
) -> TextRows:
    hemispheres = {"x": "ew", "y": "ns"} if crs and crs.is_geographic else {}
    wanted = {key: TextColumn(one.index, key not in _SIGMAS, measure=one) for key, one in measures.items()}
    for key, letters in hemispheres.items():
        wanted[key] = TextColumn(columns[key].index, parse=partial(parse_degrees, hemispheres=letters))
    if "name" in columns:
        wanted["name"] = TextColumn(columns["name"].index, required=False, parse=_clean_name, dtype=object)
    rows = table.read(wanted, where)
    if not (crs and crs.is_geocentric):
        rows.leave_out(is_impossible_height(rows.values["z"] * measures["z"].usual), "no height on earth")
    return rows


def _clean_name(cell: str) -> str:
    name = " ".join(cell.replace("\0", " ").split())
    if plain_name(name) in {"total", "sum", "mean", "average"}:
        raise ValueError(f"{name} is no point")
    return name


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
