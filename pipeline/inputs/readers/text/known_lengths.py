"""Reads known lengths between named points, and the marks of these points in photos."""

from __future__ import annotations

import math
import re
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace

from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geodesy.enu import LOCAL_CRS_WKT
from epitransfer.pipeline.core.limits import CONTROL_BYTES, CONTROL_MARKS, check_limit
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.text.column_names import (
    CONTROL_COLUMNS,
    ColumnPatterns,
    NamedColumn,
    describe_unused,
    match_columns,
)
from epitransfer.pipeline.inputs.readers.text.control_points import ControlPoint, GcpImagePoint, GcpList, point_key
from epitransfer.pipeline.inputs.readers.text.positions_crs import is_crs_line
from epitransfer.pipeline.inputs.readers.text.text_table import (
    SEPARATORS,
    SPACES,
    describe_hidden_rows,
    filled_lines,
    is_comment,
    is_image_name,
    split_cells,
    split_header,
    trim_cells,
)
from epitransfer.pipeline.inputs.readers.text.typed_text import (
    LENGTHS,
    find_decimal_mark,
    is_number,
    parse_number,
    plain_name,
    plain_text,
)
from epitransfer.pipeline.inputs.readers.text.units import (
    Measure,
    describe_remarks,
    describe_title_unit,
    find_measures,
    is_unit_column,
    list_unit_columns,
)

_SIGMA_M = 0.005  # of a length that states none: a tape
# A larger sigma is something else, such as the digits after a decimal comma.
_MOST_SIGMA_SHARE = 0.1
_POINT = "(point|marker|target|name|label|pt)"
_LENGTH_COLUMNS: ColumnPatterns = {
    "one": (f"from{_POINT}?|start|a|{_POINT}[1a]",),
    "other": (f"to{_POINT}?|end|b|{_POINT}[2b]",),
    "length": ("(known|measured)?(length|distance|dist)",),
    "sigma": ("sigma|accuracy|std|stddev|error",),
}
_MARK_COLUMNS: ColumnPatterns = {
    "column": (*CONTROL_COLUMNS["column"], "x"),
    "row": (*CONTROL_COLUMNS["row"], "y"),
    "image": (*CONTROL_COLUMNS["image"], "camera"),
    "name": (*CONTROL_COLUMNS["name"], "point|marker|target"),
}
# The columns that have a unit, and its size if none is stated.
_SIZES = {"length": 1.0, "sigma": 1.0}
_MOST_COLUMNS = 50
_ROWS = 'a length "A B 2.5 [sigma]", or a mark "A IMG_0001.JPG column row"'
_Columns = Mapping[str, NamedColumn]


@dataclass(frozen=True, slots=True, eq=False)
class _Header:
    """The names of all columns, and those that are known."""

    names: tuple[str, ...] = ()
    columns: _Columns = field(default_factory=dict)


_USUAL_HEADER = _Header(
    tuple(_LENGTH_COLUMNS), {key: NamedColumn(0, index, "") for index, key in enumerate(_LENGTH_COLUMNS)}
)


@dataclass(frozen=True, slots=True)
class KnownLength:
    """The measured distance between two marked points."""

    one: str
    other: str
    length_m: float
    sigma_m: float = _SIGMA_M

    @property
    def name(self) -> str:
        """The names of both ends."""
        return f"{self.one} to {self.other}"


@dataclass(frozen=True, slots=True)
class LengthList:
    """The content of a file with lengths, marks or both."""

    lengths: tuple[KnownLength, ...]
    marks: GcpList  # Its points have no coordinates
    has_coordinates: bool  # Whether the rows of its marks give different coordinates, as those of control points do
    has_header: bool = False


def surveyed_list(location: str | None) -> str | None:
    """The location of a list of control points; None if it has only the marks of points, without their coordinates."""
    try:
        found = load_lengths(location) if location else None
    except InputError:
        return location
    return None if found and len(found.marks.points) > 1 and not found.has_coordinates else location


def read_length_row(row: Sequence[object]) -> KnownLength:
    """A length in a workflow: two names, metres, and perhaps a sigma. Raises ValueError."""
    cells = [str(cell) for cell in row]
    measures = find_measures(_USUAL_HEADER.names, [cells], _USUAL_HEADER.columns, _SIZES, "")
    return _parse_length(cells, _USUAL_HEADER, measures, find_decimal_mark(cells[2:]))


def load_lengths(location: str) -> LengthList:
    """Reads lengths and marks from a path or URL."""
    return parse_lengths(read_source(location, CONTROL_BYTES.most + 1), location)


def parse_lengths(data: bytes, where: str = "") -> LengthList:
    """Parses rows of lengths and of marks, in any order. A header holds for the rows of its kind below it."""
    check_limit(CONTROL_BYTES, len(data), where)
    text = decode_text(data)
    check_limit(CONTROL_MARKS, text.count("\n") - 2, where)
    lines = list(filled_lines(text))
    numbers = (cell for _, line in lines[:200] if not is_comment(line) for cell in re.split(r'[\s;|"]+', line))
    decimal_mark = find_decimal_mark(numbers)
    of_lengths, of_marks = _USUAL_HEADER, _Header()
    lengths, marks, places = list[KnownLength](), list[GcpImagePoint](), set[str]()
    # By `point_key`: the number of each point, and its first spelling.
    names: dict[str, tuple[int, str]] = {}
    titles: dict[int, str] = {}
    comments = [line for _, line in lines if is_comment(line)]
    # The columns that some row has used, by header.
    used: dict[_Header, set[int]] = {}
    doubts: list[str] = []
    for number, line in lines:
        here = f"{where}:{number}"
        if header := _match_header(line, _MARK_COLUMNS, 4):
            of_marks = header
            used[header] = {column.index for column in header.columns.values()}
        elif header := _match_header(line, _LENGTH_COLUMNS, 3):
            of_lengths, of_marks = header, _Header()
            doubts += describe_remarks(header.names, (header.columns[key] for key in _SIZES if key in header.columns))
        elif header := _add_units(of_lengths, line):
            of_lengths = header
        elif not (is_comment(line) or is_crs_line(line)):
            is_title = not (lengths or marks or of_marks.names) and of_lengths is _USUAL_HEADER
            try:
                if mark := _split_mark(line, of_marks.columns, names):
                    name, image, *pixel, place = mark
                    u_px, v_px = _parse_pixel(pixel, decimal_mark)
                    index, _ = names.setdefault(point_key(name), (len(names), name))
                    marks.append(GcpImagePoint(index, image, u_px, v_px, number))
                    places.add(place)
                elif cells := _split_length(line, of_lengths, is_title=is_title):
                    measures = find_measures(of_lengths.names, [cells], of_lengths.columns, _SIZES, here)
                    lengths.append(_parse_length(cells, of_lengths, measures, decimal_mark))
                    read = used.setdefault(of_lengths, {column.index for column in of_lengths.columns.values()})
                    read |= list_unit_columns(measures.values())
                    doubts += describe_title_unit([*titles.values(), *comments][:50], measures["length"], [cells])
                else:
                    titles[number] = line
            except ValueError as error:
                raise _invalid_row_error(here, f"{error}: {line[:120]}") from error
    if not (lengths or marks):
        raise _invalid_row_error(where, "no length and no mark")
    points = tuple(ControlPoint(name, (0.0, 0.0, 0.0)) for _, name in names.values())
    unused = [name for one, read in used.items() for index, name in enumerate(one.names) if name and index not in read]
    losses = [f"line {number} is read as a title" for number in list(titles)[:5]]
    losses += [*describe_hidden_rows(text), *dict.fromkeys(doubts)]
    # The coordinates in a list of control points are known, and not needed.
    losses += describe_unused([name for name in unused if not match_columns([name], CONTROL_COLUMNS)])
    listed = GcpList(where, CRS.from_wkt(LOCAL_CRS_WKT), points, tuple(marks), tuple(losses), tuple(unused))
    return LengthList(tuple(lengths), listed, len(places) > 1, any(one is not _USUAL_HEADER for one in used))


def _match_header(line: str, patterns: ColumnPatterns, needed: int) -> _Header | None:
    """The header in a line that has the first `needed` columns."""
    for cells in (split_header(line, separator)[:_MOST_COLUMNS] for separator in SEPARATORS):
        found = {} if any(map(is_number, cells)) else match_columns(cells, patterns)
        # A comment may list the columns after other words.
        begins = not is_comment(line) or any(one.index == 0 for some in found.values() for one in some)
        if found.keys() >= {*[*patterns][:needed]} and begins:
            return _Header(tuple(cells), {key: columns[0] for key, columns in found.items()})
    return None


def _add_units(header: _Header, line: str) -> _Header | None:
    """The header with the units in a row below it; None for any other line."""
    if header is _USUAL_HEADER or re.search(r"\d", line):
        return None
    for separator in SEPARATORS[:-1]:
        units = dict(enumerate(map(plain_name, split_cells(line, separator))))
        if units.get(header.columns["length"].index) in LENGTHS:
            stated = {key: units.get(one.index, "") for key, one in header.columns.items() if key in _SIZES}
            columns = {key: replace(header.columns[key], unit=unit) for key, unit in stated.items() if unit}
            return _Header(header.names, {**header.columns, **columns})
    return None


def _split_mark(line: str, columns: _Columns, names: Container[str]) -> list[str] | None:
    """Name, image, column, row, and the other cells as one text; None if the line is no mark."""
    for separator in SEPARATORS:
        cells = [cell for cell in trim_cells(split_cells(line, separator)) if cell or columns]
        if order := _order_by_header(cells, columns, names) or _order_by_photo(cells):
            return [*(cells[k] for k in order), " ".join(cell for k, cell in enumerate(cells) if k not in order)]
    if any(map(is_image_name, re.split(r'[\s,;|"]+', line))):
        raise ValueError("a mark needs the name of its point, a photo, a column and a row")
    return None


def _order_by_header(cells: Sequence[str], columns: _Columns, names: Container[str]) -> list[int]:
    """Where name, image, column and row stand. A photo needs no suffix here, unless it has the name of a point."""
    order = [columns[key].index for key in ("name", "image", "column", "row") if columns]
    if not order or len(cells) <= max(order):
        return []
    name, photo, u, v = (cells[k] for k in order)
    is_photo = is_image_name(photo) or (photo and point_key(photo) not in names and not is_number(photo))
    return order if name and is_photo and is_number(u) and is_number(v) else []


def _order_by_photo(cells: Sequence[str]) -> list[int]:
    """The same without a header: the pixel stands before the photo, as in a gcp_list.txt, or in a row of four cells."""
    image = next((k for k, cell in enumerate(cells) if is_image_name(cell)), None)
    if image is None or len(cells) < 4:
        return []
    if image > 1 and all(map(is_number, cells[image - 2 : image])) and (image == 3 or len(cells) > image + 1):
        return [0 if image == 3 else image + 1, image, image - 2, image - 1]
    if image > 1 or len(cells) > 4:
        return []
    first, second, last = (k for k in range(4) if k != image)
    return [first, image, second, last] if is_number(cells[last]) else [last, image, first, second]


def _parse_pixel(cells: Sequence[str], decimal_mark: str) -> tuple[float, float]:
    u_px, v_px = (parse_number(cell, decimal_mark) for cell in cells)
    if math.isnan(u_px + v_px):
        raise ValueError("a mark needs a column and a row")
    return u_px, v_px


def _split_length(line: str, header: _Header, *, is_title: bool) -> list[str]:
    """The cells of a length; none for other text where a title may stand."""
    columns = header.columns
    for separator in SEPARATORS:
        cells = trim_cells(split_cells(line, separator))
        # Without a column of its own, a unit belongs to the number before it.
        for k in reversed(range(3, len(cells))):
            has_column = header is not _USUAL_HEADER and len(cells) <= len(header.names)
            has_column &= separator != SPACES or any(is_unit_column(name, ["?"]) for name in header.names)
            if not has_column and plain_name(cells[k]) in LENGTHS and is_number(cells[k - 1]):
                cells[k - 1 : k + 1] = [f"{cells[k - 1]} {cells[k]}"]
        index, last = columns["length"].index, max(columns[key].index for key in ("one", "other", "length"))
        # In "A B 2,5 0,01", the commas separate no cells.
        has_decimal_commas = separator == "," and len(cells[0].split()) > 2 and re.search(r" \d+,\d", line)
        if len(cells) > last and re.match(r"[-+]?[.,]?\d", plain_text(cells[index])) and not has_decimal_commas:
            return cells
    if not is_title:
        raise ValueError("neither a length nor a mark")
    return []


def _parse_length(
    cells: Sequence[str], header: _Header, measures: Mapping[str, Measure], decimal_mark: str
) -> KnownLength:
    if len(cells) < 3:
        raise ValueError("a length needs two names and a number")
    if header is _USUAL_HEADER and len(cells) > len(header.names):
        raise ValueError("a length has two names, a number and perhaps its sigma")
    for index, cell in enumerate(cells):
        has_title = index < len(header.names) and header.names[index]
        if not has_title and plain_name(cell) in LENGTHS:
            raise ValueError(f"the unit {cell[:40]!r} needs a column that is named unit")
    one, other = (cells[header.columns[key].index] for key in ("one", "other"))
    length_m = measures["length"].read(cells, decimal_mark)
    sigma_m = math.nan
    if sigma := measures.get("sigma"):
        # A sigma without a unit has that of its length.
        has_unit = sigma.find_size(cells) is not None
        sigma_m = sigma.read(cells, decimal_mark) * (1.0 if has_unit else measures["length"].find_size(cells) or 1.0)
    if not one or not other or point_key(one) == point_key(other):
        raise ValueError("a length needs two different points")
    if not length_m > 0.0:
        raise ValueError("a length must be above 0")
    if math.isnan(sigma_m):
        return KnownLength(one, other, length_m, min(_SIGMA_M, _MOST_SIGMA_SHARE * length_m))
    if not 0.0 < sigma_m <= _MOST_SIGMA_SHARE * length_m:
        raise ValueError(f"a sigma must be above 0, and at most {_MOST_SIGMA_SHARE:.0%} of its length")
    return KnownLength(one, other, length_m, sigma_m)


def _invalid_row_error(where: str, found: str) -> InputError:
    return InputError(
        "E-LENGTH-01", "invalid list of known lengths", where=where, found=found, expected=_ROWS,
        hint="correct this line; put names with spaces in quotes (see docs/control_points.md)",
    )  # fmt: skip
