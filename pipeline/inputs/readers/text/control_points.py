"""Reads ground control points from OpenDroneMap's gcp_list.txt."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.limits import CONTROL_BYTES, CONTROL_MARKS, TABLE_COLUMNS, check_limit
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.text.column_names import (
    CONTROL_COLUMNS,
    NamedColumn,
    choose_columns,
    describe_unused,
    match_columns,
)
from epitransfer.pipeline.inputs.readers.text.coordinate_sets import choose_coordinates
from epitransfer.pipeline.inputs.readers.text.positions_crs import (
    CRS_FORMS,
    coordinate_units_m,
    is_crs_line,
    read_crs_line,
)
from epitransfer.pipeline.inputs.readers.text.text_table import (
    SEPARATORS,
    SPACES,
    Line,
    describe_error_cells,
    describe_hidden_rows,
    filled_lines,
    find_table,
    is_comment,
    is_image_name,
    is_impossible_height,
    split_cells,
    trim_cells,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import (
    find_decimal_mark,
    is_number,
    is_spreadsheet_error,
    parse_degrees,
    parse_number,
    plain_text,
)
from epitransfer.pipeline.inputs.readers.text.units import (
    Measure,
    describe_remarks,
    describe_title_unit,
    find_measures,
    list_unit_columns,
)

_NUMBERS = ("x", "y", "z", "column", "row")
_SIGMAS = ("sigma_horizontal", "sigma_vertical")
_USUAL_HEADER = (*_NUMBERS, "image", "name")
_Position = tuple[float, float, float]
_ROW = "x y z column row image [name], separated by spaces or tabs"


@dataclass(frozen=True, slots=True)
class ControlPoint:
    """A surveyed point."""

    name: str  # Name in the file, or "point N"
    xyz: tuple[float, float, float]  # East or longitude, north or latitude, up; in the units of the CRS
    # Accuracy of the survey, of each axis, in metres; None if the list does not state it.
    sigma_horizontal_m: float | None = None
    sigma_vertical_m: float | None = None


@dataclass(frozen=True, slots=True)
class GcpImagePoint:
    """The position of a control point in a photo."""

    point_index: int  # In `GcpList.points`
    image: str  # Name of the photo in the file
    u_px: float  # Column; pixel (0, 0) is the centre of the top-left pixel
    v_px: float
    line: int  # Line number, from 1


@dataclass(frozen=True, slots=True)
class GcpList:
    """Control points and their positions in photos, in file order."""

    where: str  # Path or URL of the file
    crs: CRS  # From the first line, with or without a vertical part
    points: tuple[ControlPoint, ...]
    image_points: tuple[GcpImagePoint, ...]
    losses: tuple[str, ...] = ()  # Warnings about rows and columns that are not used
    unused_columns: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Mark:
    """A row of the file."""

    point: ControlPoint  # Its name may be empty, and its height NaN
    seen: GcpImagePoint
    rest: str  # What follows the last column


def load_control_points(location: str) -> GcpList:
    """Reads control points from a path or URL."""
    return parse_control_points(read_source(location, CONTROL_BYTES.most + 1), location)


def parse_control_points(data: bytes, where: str = "") -> GcpList:
    """Parses a gcp_list.txt. Rows with the same coordinates belong to the same point.

    Source: OpenDroneMap documentation, "Ground Control Points".
    """
    check_limit(CONTROL_BYTES, len(data), where)
    text = decode_text(data)
    # The CRS and the header do not count.
    check_limit(CONTROL_MARKS, text.count("\n") - 2, where)
    table = find_table(text, _is_header)
    header = table.header if table else _USUAL_HEADER
    columns = choose_columns(header, CONTROL_COLUMNS, where)
    lines = [line for line in filled_lines(text) if table is None or line[0] != table.header_line]
    title = list(takewhile(lambda line: not _is_row(line[1]), lines[:200]))
    if all(is_comment(line) for _, line in lines):
        raise _invalid_gcp_error(where, "an empty file", "a CRS, then rows of " + _ROW)
    crs = _find_crs(title, lines[0], where)
    rows = {
        n: _split_row(line, columns, len(header), f"{where}:{n}")
        for n, line in lines[len(title) :]
        if not is_comment(line)
    }
    chosen = choose_coordinates(header, list(rows.values()), crs, where)
    columns |= chosen.columns
    sample = list(rows.values())[:50]
    horizontal_m, vertical_m = coordinate_units_m(crs)
    usual = {} if crs.is_geographic else {"x": horizontal_m, "y": horizontal_m}
    measures = find_measures(header, sample, columns, usual | {"z": vertical_m} | dict.fromkeys(_SIGMAS, 1.0), where)
    used = {column.index for column in columns.values()} | list_unit_columns(measures.values())
    unused = [name for index, name in enumerate(header) if index not in used]
    losses = describe_unused(unused) + describe_remarks(header, (columns[key] for key in measures))
    losses += describe_title_unit((line for _, line in title if not is_crs_line(line)), measures["z"], sample)
    losses += [*chosen.doubts, *describe_hidden_rows(text)]
    last = text.count("\n") + 1
    if len(rows) > 1 and last in rows and _is_cut(rows[last], next(iter(rows.values())), columns):
        del rows[last]
        losses.append(f"line {last} is cut off and was left out")
    if not rows:
        raise _invalid_gcp_error(where, "a CRS and no rows", "rows of " + _ROW)
    losses += describe_error_cells(
        {n: cell for n, cells in rows.items() for cell in cells if is_spreadsheet_error(cell)}
    )
    marks = _complete_names(_parse_rows(rows, columns, measures, len(header), crs, where), losses)
    if flat := [mark for mark in marks if math.isnan(mark.point.xyz[2])]:
        if len(flat) == len(marks):
            raise _invalid_gcp_error(f"{where}:{flat[0].seen.line}", "no point has a height", "points with x, y and z")
        names = dict.fromkeys(mark.point.name or f"line {mark.seen.line}" for mark in flat)
        losses.append(f"control points without a height were left out: {', '.join(names)[:300]}")
    points, seen = _collect_points([mark for mark in marks if not math.isnan(mark.point.xyz[2])], where, losses)
    losses += describe_similar_names(point.name for point in points)
    return GcpList(where, crs, points, seen, tuple(losses), tuple(unused))


def point_key(name: str) -> str:
    """What names of the same point have in common, whatever their letter case and spaces."""
    return "".join(filter(str.isprintable, plain_text(name).casefold())).replace(" ", "")


def describe_similar_names(names: Iterable[str]) -> list[str]:
    """The warning about points at different places whose names differ only in letter case or spaces."""
    by_key: dict[str, list[str]] = {}
    for name in names:
        by_key.setdefault(point_key(name), []).append(name)
    similar = [" and ".join(some) for some in by_key.values() if len(some) > 1]
    if not similar:
        return []
    return [f"these have nearly one name, but other coordinates, and stay different points: {'; '.join(similar)[:300]}"]


def _is_header(cells: list[str]) -> bool:
    if any(map(is_number, cells)):
        return False
    # The first cell counts, because a comment may list the columns after other words.
    return {*_NUMBERS, "image"} <= match_columns(cells, CONTROL_COLUMNS).keys() and bool(
        match_columns(cells[:1], CONTROL_COLUMNS)
    )


def _is_row(line: str) -> bool:
    if is_comment(line) or is_crs_line(line):
        return False
    cells = (split_cells(line, separator) for separator in SEPARATORS)
    return any(sum(map(is_number, some)) > 2 or any(map(is_image_name, some)) for some in cells)


def _find_crs(title: Sequence[Line], first: Line, where: str) -> CRS:
    """The CRS among the lines above the rows."""
    plain = [line for line in title if not is_comment(line[1])]
    found = [line for line in plain if is_crs_line(line[1])] or plain or [one for one in title if is_crs_line(one[1])]
    if not found:
        raise InputError(
            "E-CONTROL-02", "the control points have no CRS", where=f"{where}:{first[0]}", found=first[1][:120],
            expected=CRS_FORMS, hint="write the CRS into the first line",
        )  # fmt: skip
    number, text = found[0]
    # A header with unknown names may have another order.
    if below := [line for line in plain if line[0] > number]:
        raise _invalid_gcp_error(f"{where}:{below[0][0]}", below[0][1][:120], f"a header or a row of {_ROW}")
    message = "unknown CRS in the first line of the control points"
    return read_crs_line(text, "E-CONTROL-05", message, f"{where}:{number}")


def _split_row(line: str, columns: Mapping[str, NamedColumn], width: int, where: str) -> list[str]:
    """The cells of a row. Each row has its own separator, because people add rows to the list of a program."""
    image = columns["image"].index
    for separator in SEPARATORS:
        cells = trim_cells(split_cells(line, separator, image))
        check_limit(TABLE_COLUMNS, len(cells), where)
        if separator == "\t" and len(cells) > width:
            cells = [cell for cell in cells if cell]
        pixels = [columns["column"].index, columns["row"].index]
        if len(cells) > max(image, *pixels) and all(
            is_number(cells[k]) or is_spreadsheet_error(cells[k]) for k in pixels
        ):
            break
    if separator == "\t" and not is_image_name(cells[image]):
        # A space instead of a tab before the name.
        words = split_cells(cells[image], SPACES, 0)
        cells[image : image + 1] = words if any(map(is_image_name, words)) else [cells[image]]
    if separator == SPACES and "name" in columns and (name := columns["name"].index) < width - 1 < len(cells) - 1:
        end = name + 1 + len(cells) - width
        cells[name:end] = [" ".join(cells[name:end])]
    return cells


def _is_cut(last: Sequence[str], first: Sequence[str], columns: Mapping[str, NamedColumn]) -> bool:
    image = columns["image"].index
    if len(last) <= max(columns[key].index for key in (*_NUMBERS, "image")):
        return True
    return any(map(is_image_name, first)) and len(last) == image + 1 and not is_image_name(last[image])


def _parse_rows(
    rows: Mapping[int, list[str]],
    columns: Mapping[str, NamedColumn],
    measures: Mapping[str, Measure],
    width: int,
    crs: CRS,
    where: str,
) -> list[_Mark]:
    decimal_mark = find_decimal_mark(cell for cells in list(rows.values())[:50] for cell in cells)
    hemispheres = {"x": "ew", "y": "ns"} if crs.is_geographic else {}
    has_height = not crs.is_geocentric
    marks = []
    for line, cells in rows.items():
        here = f"{where}:{line}"
        cell = {key: cells[column.index] for key, column in columns.items() if column.index < len(cells)}
        cell |= {key: "" for key in ("image", "name") if is_spreadsheet_error(cell.get(key, ""))}
        if not cell.get("image") or (not is_image_name(cell["image"]) and any(map(is_image_name, cells))):
            raise _invalid_gcp_error(here, f"{len(cells)} columns: {' '.join(cells)[:120]}", _ROW)
        values = []
        for key in (*_NUMBERS, *_SIGMAS):
            text = cell.get(key, "")
            try:
                if key in measures:
                    value = measures[key].read(cells, decimal_mark)
                elif key in hemispheres:
                    value = parse_degrees(text, hemispheres[key])
                else:
                    value = parse_number(text, decimal_mark)
            except ValueError as error:
                raise _invalid_gcp_error(here, f"{key}: {error}", _ROW) from error
            if (value <= 0.0) if key in _SIGMAS else (math.isnan(value) and key != "z"):
                raise _invalid_gcp_error(here, f"{key} = {text}", "an accuracy above 0" if key in _SIGMAS else _ROW)
            values.append(value)
        x, y, z, u, v, *sigmas = values
        if hemispheres and (abs(x) > 360.0 or abs(y) > 90.0):
            raise _invalid_gcp_error(here, f"x = {x}, y = {y}", "x the longitude and y the latitude, in degrees")
        if has_height and is_impossible_height(np.array(z * measures["z"].usual)):
            raise _invalid_gcp_error(here, f"z = {z}", "a height on earth, or NaN for none")
        point = ControlPoint(cell.get("name", ""), (x, y, z), *(None if math.isnan(s) else s for s in sigmas))
        marks.append(_Mark(point, GcpImagePoint(0, cell["image"], u, v, line), " ".join(cells[width:])))
    return marks


def _complete_names(marks: list[_Mark], losses: list[str]) -> list[_Mark]:
    """Reads the words after a name as its rest, as in "GCP 01", if only they tell the points apart."""
    longer = [mark for mark in marks if mark.rest]
    places = {(mark.point.name, mark.point.xyz[:2]) for mark in longer}
    whole = {(mark.point.name, mark.rest, mark.point.xyz[:2]) for mark in longer}
    if len({name for name, _ in places}) < len(places) == len(whole):
        return [replace(m, point=replace(m.point, name=f"{m.point.name} {m.rest}".strip())) for m in marks]
    if longer:
        losses.append(
            f"what follows the name is not used, such as {longer[0].rest[:40]!r} in line {longer[0].seen.line}; "
            "accuracies need a header, and names with a space need tabs"
        )
    return marks


def _collect_points(
    marks: Sequence[_Mark], where: str, losses: list[str]
) -> tuple[tuple[ControlPoint, ...], tuple[GcpImagePoint, ...]]:
    points: dict[_Position, tuple[int, ControlPoint]] = {}
    named: dict[str, tuple[_Position, int]] = {}
    seen: dict[tuple[int, str], GcpImagePoint] = {}
    differing = []
    for mark in marks:
        new, line = mark.point, mark.seen.line
        if new.name and (first := named.setdefault(new.name, (new.xyz, line)))[0] != new.xyz:
            raise InputError(
                "E-CONTROL-03", f"control point {new.name} has two positions", where=f"{where}:{line}",
                found=f"{new.xyz} here, {first[0]} in line {first[1]}",
                expected="the same coordinates in all rows of a point",
                hint="correct the coordinates, or give the points different names",
            )  # fmt: skip
        index, point = points.get(new.xyz, (len(points), new))
        for key in ("name", "sigma_horizontal_m", "sigma_vertical_m"):
            if (value := getattr(new, key)) and not getattr(point, key):
                point = replace(point, **{key: value})
            elif value and point_key(str(value)) != point_key(str(getattr(point, key))):
                differing.append(f"{value} in line {line}")
        points[new.xyz] = index, point
        image, u, v = mark.seen.image, mark.seen.u_px, mark.seen.v_px
        known = seen.setdefault((index, image), replace(mark.seen, point_index=index))
        if (known.u_px, known.v_px) != (u, v):
            raise InputError(
                "E-CONTROL-04", "a control point has two positions in one photo", where=f"{where}:{line}",
                found=f"{image}: column {u:g}, row {v:g} here; column {known.u_px:g}, row {known.v_px:g} in line "
                f"{known.line}",
                expected="one row per point and photo", hint="correct the photo's name, or delete one of the rows",
            )  # fmt: skip
    if differing:
        losses.append(f"a point keeps its first name and accuracy; not used: {', '.join(differing[:5])}")
    numbered = (replace(point, name=point.name or f"point {index + 1}") for index, point in points.values())
    return tuple(numbered), tuple(seen.values())


def _invalid_gcp_error(where: str, found: str, expected: str) -> InputError:
    return InputError(
        "E-CONTROL-01", "invalid list of control points", where=where, found=found, expected=expected,
        hint="use the format of OpenDroneMap's gcp_list.txt (see docs/control_points.md)",
    )  # fmt: skip
