"""Finds the table in a text file and reads its columns, whatever the separator, decimal mark and title.

A last number counts as cut off if no line break follows and it is shorter than the numbers above it. If those differ
in length, lost decimals cannot be noticed. An error of a spreadsheet, such as #N/A, is never a comment.
"""

from __future__ import annotations

import csv
import io
import re
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import islice, pairwise, zip_longest
from typing import Any, BinaryIO

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.limits import TABLE_BYTES, TABLE_COLUMNS, TABLE_ROWS, check_limit
from epitransfer.pipeline.core.progress import INTERVAL_S, ProgressReporter
from epitransfer.pipeline.inputs.readers.files import IMAGE_SUFFIXES, open_source
from epitransfer.pipeline.inputs.readers.text.typed_text import (
    ANGLES,
    LENGTHS,
    TIMES,
    AmbiguousNumberError,
    find_decimal_mark,
    is_number,
    is_spreadsheet_error,
    parse_number,
    plain_name,
)
from epitransfer.pipeline.inputs.readers.text.units import Measure

SPACES = " "  # As a separator: any number of spaces and tabs
SEPARATORS = (";", "\t", ",", "|", SPACES)
COMMENT_MARKS = ("#", "%", "//")
_NO_CONTENT = ' \t,;|"\0\u00a0'
_QUOTED_OR_WORD = re.compile(r'"([^"]*)"|(\S+)')
LONGEST_LINE = 1 << 17
_TITLE_LINES = 200
_SAMPLE_ROWS = 50
# Larger chunks keep the garbage collector busy.
_CHUNK_ROWS = 250
_HOPELESS_ROWS = 50_000
MOST_BAD_SHARE = 0.05

Line = tuple[int, str]  # Number, from 1, and text


def load_text(location: str) -> str:
    """The text of a log at a path or URL."""
    with open_source(location) as stream:
        return read_text(stream, location)


def read_text(stream: BinaryIO, where: str) -> str:
    """The text of a log; refuses one that is too large before any line is parsed."""
    if stream.seekable():
        check_limit(TABLE_BYTES, stream.seek(0, io.SEEK_END), where)
        stream.seek(0)
    data = io.BytesIO()
    while block := stream.read(1 << 20):
        data.write(block)
        check_limit(TABLE_BYTES, data.tell(), where)
    text = decode_text(data.getvalue())
    # The header does not count.
    check_limit(TABLE_ROWS, text.count("\n") - 1, where)
    return text


def split_lines(text: str, where: str = "") -> Iterator[str]:
    """The lines of a text, without a second copy of it in memory; shows progress if `where` names the file."""
    begin, shown_s = 0, time.monotonic()
    while begin < len(text):
        if where and time.monotonic() - shown_s > INTERVAL_S:
            shown_s = time.monotonic()
            ProgressReporter().print_message(f"reading {where}: {100 * begin // len(text)} %")
        end = text.find("\n", begin + LONGEST_LINE) % (len(text) + 1)
        yield from (line[:LONGEST_LINE] for line in text[begin:end].split("\n"))
        begin = end + 1


def filled_lines(text: str, where: str = "") -> Iterator[Line]:
    """The lines that have content: no empty rows, code fences, or separator lines for Excel."""
    for number, line in enumerate(split_lines(text, where), 1):
        if (bare := line.lstrip(_NO_CONTENT)) and not bare.startswith(("```", "sep=")) and not bare.isspace():
            yield number, line.strip(" \0")


def is_comment(line: str) -> bool:
    """Whether a line is a comment; spreadsheets may put it in quotes. A row that begins with #N/A is none."""
    if not line.lstrip('\t"').startswith(COMMENT_MARKS):
        return False
    first, *others = re.split(r"[\s,;|]+", line.strip(), maxsplit=_SAMPLE_ROWS)
    return not (is_spreadsheet_error(first) and sum(map(_is_value, others)) > 1)


def _is_value(cell: str) -> bool:
    """Whether a cell belongs to a row, not to a title. Titles may be framed by ###."""
    return is_number(cell.strip('"')) or is_image_name(cell) or (is_spreadsheet_error(cell) and "##" not in cell)


def describe_hidden_rows(text: str) -> list[str]:
    """The warning about comments that may be rows, such as that of a point named #1."""
    numbers = [
        str(number)
        for number, line in filled_lines(text)
        if is_comment(line) and re.match(r'[\t"]*(#|%|//)-?\w', line) and "[" not in line
        if re.search(r'[\s,;|"]-?\d+[.,]\d', line) or sum(map(_is_value, re.split(r'[\s,;|"]+', line))) > 1
    ]
    return [f"lines that look like rows are comments, and are not used: {', '.join(numbers)[:200]}"] if numbers else []


def describe_error_cells(cells: Mapping[int, str]) -> list[str]:
    """The warning about spreadsheet errors in optional cells, given by line, if there are any."""
    return [f"spreadsheet errors are read as empty cells in {len(cells)} lines: {_list_lines(cells)}"] if cells else []


def _list_lines(texts: Mapping[int, str]) -> str:
    return ", ".join(f"{line} ({texts[line]})" for line in sorted(texts)[:5]) + (", ..." if len(texts) > 5 else "")


def is_image_name(cell: str) -> bool:
    """Whether a cell ends like the name of a photo."""
    return cell.strip().lower().endswith((*IMAGE_SUFFIXES, ".dng"))


def image_name(cell: str) -> str:
    """The name or path of a photo, with forward slashes; raises ValueError if it is empty."""
    if not (name := cell.strip().strip("\0").replace("\\", "/")):
        raise ValueError("no image name")
    return name


def is_impossible_height(height_m: Floats) -> Bools:
    """Which heights no camera has, such as -9999 for "no value", or a number that has lost its decimal mark."""
    return (height_m < -2_000.0) | (height_m > 20_000.0)


def split_cells(line: str, separator: str, image_column: int | None = None) -> list[str]:
    """The cells of one line, so that a stray quote affects no other line. The name of a photo may contain spaces."""
    if separator != SPACES:
        if '"' in line:
            with suppress(csv.Error):
                return next(csv.reader([line], delimiter=separator, skipinitialspace=True))
        return line.split(separator)
    cells = [quoted or word for quoted, word in _QUOTED_OR_WORD.findall(line)] if '"' in line else line.split()
    if image_column is not None:
        last = next((k for k in range(image_column, len(cells)) if is_image_name(cells[k])), 0)
        if last > image_column and not any(all(map(is_number, two)) for two in pairwise(cells[image_column:last])):
            cells[image_column : last + 1] = [" ".join(cells[image_column : last + 1])]
    return cells


def split_header(line: str, separator: str) -> list[str]:
    """The names in a header, which may be written as a comment."""
    line = line.lstrip("#%/ ")
    if separator == SPACES:
        line = re.sub(r" (?=[\[(])", "", line)
    return trim_cells(split_cells(line, separator))


def trim_cells(cells: Sequence[str]) -> list[str]:
    """Cells without spaces around them, and without empty ones at the end."""
    out = [cell.strip() for cell in cells]
    while out and not out[-1]:
        out.pop()
    return out


@dataclass(frozen=True, slots=True)
class TextColumn:
    """How to read a column."""

    index: int
    required: bool = True  # Otherwise an empty cell gives NaN
    units: Collection[str] = ()  # May follow each number
    parse: Callable[[str], Any] | None = None  # Replaces `parse_number`; raises ValueError
    dtype: type = np.float64  # With this one, `parse` is not asked for a column of plain numbers
    measure: Measure | None = None  # Replaces `units`, and converts the numbers


@dataclass(slots=True)
class TextRows:
    """The values of the valid rows of a table, and what is wrong with the others."""

    line: Ints
    values: dict[str, AnyArray]
    problems: dict[int, str]  # By line number
    error_cells: dict[int, str] = field(default_factory=dict)  # Spreadsheet errors in optional columns, by line

    def leave_out(self, bad: Bools, problem: str) -> None:
        """Removes rows."""
        if bad.any():
            self.problems = dict.fromkeys(self.line[bad].tolist(), problem) | self.problems
            self.select(~bad)

    def select(self, which: AnyArray) -> None:
        """Keeps rows by mask or indices."""
        self.line = self.line[which]
        for name, column in self.values.items():
            self.values[name] = column[which]

    def check(self, location: str, code: str, hint: str, most_bad_share: float = MOST_BAD_SHARE) -> list[str]:
        """The warnings about invalid lines and cells; raises an error if there are too many."""
        bad = sorted(self.problems)
        count = len(bad) + len(self.line)
        found = f"{len(bad)} of {count} lines are invalid"
        # One bad line is always accepted: the last one of a file that was cut off.
        if not len(self.line) or len(bad) > max(1.0, most_bad_share * count):
            raise InputError(
                code, "too many invalid rows in the log" if len(self.line) else "no readable rows in the log",
                where=f"{location}:{bad[0]}" if bad else location, expected="one pose per line", hint=hint,
                found=f"{found}: {self.problems[bad[0]]}" if bad else "no poses",
            )  # fmt: skip
        left_out = [f"{found} and were left out: {_list_lines(self.problems)}"] if bad else []
        return left_out + describe_error_cells(
            {n: cell for n, cell in self.error_cells.items() if n not in self.problems}
        )


@dataclass(frozen=True)
class TextTable:
    """A table in a text."""

    text: str
    title: Sequence[Line]  # The lines above the table, with comments
    header: Sequence[str]  # Empty if the file has none
    header_line: int  # Rows follow this line
    separator: str
    image_column: int | None = None
    ragged: bool = False  # Whether rows may end before their optional columns

    def _lines(self, where: str = "") -> Iterator[Line]:
        return (
            (n, line) for n, line in filled_lines(self.text, where) if n > self.header_line and not is_comment(line)
        )

    @cached_property
    def sample(self) -> list[list[str]]:
        """The cells of the first rows."""
        rows = (split_cells(line, self.separator, self.image_column) for _, line in self._lines())
        return [cells[: TABLE_COLUMNS.most + 1] for cells in islice(rows, _SAMPLE_ROWS)]

    @cached_property
    def width(self) -> int:
        """The number of cells in most rows."""
        counts = Counter(map(len, self.sample))
        return max(counts, key=lambda width: (counts[width], width == len(self.header)), default=len(self.header))

    def read(self, columns: Mapping[str, TextColumn], location: str) -> TextRows:
        """Reads columns; `header` must name all columns of the table."""
        check_limit(TABLE_COLUMNS, max(self.width, len(self.header)), location)
        used = {column.index for column in columns.values()}
        mark = find_decimal_mark(row[index] for row in self.sample for index in used if index < len(row))
        problems: dict[int, str] = {}
        error_cells: dict[int, str] = {}
        parts: dict[str, list[AnyArray]] = {name: [np.empty(0, column.dtype)] for name, column in columns.items()}
        lines = [np.empty(0, np.int64)]
        rows = self._complete_rows(columns.values(), location, problems)
        while chunk := list(islice(rows, _CHUNK_ROWS)):
            numbers = [number for number, _ in chunk]
            lines.append(np.array(numbers))
            for name, column in columns.items():
                values, errors = _parse_cells([cells for _, cells in chunk], column, mark)
                parts[name].append(values)
                for row, error in errors.items():
                    problem = f"{self.header[column.index][:40]}: {error}"
                    if isinstance(error, AmbiguousNumberError):
                        raise InputError(
                            "E-TEXT-01", "a number is ambiguous", where=f"{location}:{numbers[row]}", found=problem,
                            hint="write all numbers with the same decimal mark, and without thousands separators",
                        )  # fmt: skip
                    is_empty = isinstance(error, _SpreadsheetError) and not column.required
                    (error_cells if is_empty else problems).setdefault(numbers[row], problem)
        joined = {name: np.concatenate(parts.pop(name)) for name in columns}
        out = TextRows(np.concatenate(lines), joined, problems, error_cells)
        if len(out.line) and self._is_cut_in_number(used):
            problems.setdefault(self.text.count("\n") + 1, "cut off; if it is complete, add a line break after it")
        out.leave_out(np.isin(out.line, list(problems)), "")
        return out

    def _complete_rows(
        self, columns: Collection[TextColumn], location: str, problems: dict[int, str]
    ) -> Iterator[tuple[int, list[str]]]:
        """The rows whose cells are in their columns."""
        named, usual = len(self.header), min(self.width, len(self.header))
        least = max([0 if self.ragged else usual, *(column.index + 1 for column in columns if column.required)])
        ends_unread = all(column.index < named - 1 for column in columns)
        ends_unread &= all(column.measure.unit_index != named - 1 for column in columns if column.measure)
        # Where the last cell may be empty, one more empty cell can mean that a decimal comma has shifted the row.
        ends_filled = all(row[named - 1].strip() for row in self.sample if len(row) >= named)
        for number, line in self._lines(location):
            # `TextRows.check` will refuse such a table.
            if len(problems) > _HOPELESS_ROWS and len(problems) > 0.75 * number:
                return
            cells = split_cells(line, self.separator, self.image_column)
            # Files that were joined repeat their header.
            if cells[0] == self.header[0] and trim_cells(cells) == list(self.header):
                continue
            if len(cells) != named:
                if self.separator == "\t" and len(words := split_cells(line, SPACES, self.image_column)) == usual:
                    cells = words
                if len(cells) > named:
                    is_remark = ends_unread and cells[named - 1].strip() and not is_number(cells[named - 1])
                    is_padded = len(trim_cells(cells)) <= named and (ends_filled or len(cells) <= self.width)
                    if not is_remark and not is_padded:
                        cause = "; a decimal comma?" if self.separator == "," else ""
                        problems[number] = f"{len(cells)} columns instead of {named}{cause}"
                        continue
                elif len(cells) < least:
                    problems[number] = f"{len(cells)} columns instead of {least}"
                    continue
                cells += [""] * (named - len(cells))
            yield number, cells

    def _is_cut_in_number(self, used: set[int]) -> bool:
        """Whether the text ends without a line break, in a number that has fewer digits than those above it."""
        lines = self.text[-LONGEST_LINE:].split("\n")[-_SAMPLE_ROWS:]
        *above, last = (split_cells(line, self.separator, self.image_column) for line in lines)
        index = len(last) - 1
        if index not in used - {0} or is_comment(lines[-1]) or not re.fullmatch(r" *-?\d*[.,]?\d{0,7}", last[index]):
            return False
        cells = [row[index] for row in above if len(row) > index and is_number(row[index])] + [last[index]]
        parts = [cell.strip(" -").replace(",", ".").partition(".") for cell in cells]
        *wholes, whole = (len(part[0]) for part in parts)
        *decimals, decimal = (len(part[2]) for part in parts)
        if len(decimals) < 2:
            return False
        return decimal < min(decimals) == max(decimals) or (decimal == 0 < max(decimals) and whole < min(wholes))


class _SpreadsheetError(ValueError):
    """A cell such as #N/A."""


def _parse_cells(rows: list[list[str]], column: TextColumn, mark: str) -> tuple[AnyArray, dict[int, Exception]]:
    """The values of a column, and the errors by row."""
    cells, measure = [row[column.index] for row in rows], column.measure
    is_float = column.dtype is np.float64
    has_one_unit = measure is None or measure.unit_index is None
    if is_float and has_one_unit and "_" not in (joined := "".join(cells)) and (mark == "." or "." not in joined):
        with suppress(ValueError):
            plain = cells if mark == "." else [cell.replace(",", ".") for cell in cells]
            if np.isfinite(numbers := np.fromiter(map(float, plain), np.float64)).all():
                return numbers * measure.factor if measure else numbers, {}
    parse = column.parse or partial(parse_number, decimal_mark=mark, units=column.units)
    values: AnyArray = np.zeros(len(cells), column.dtype)
    errors: dict[int, Exception] = {}
    for row, cell in enumerate(cells):
        try:
            if is_spreadsheet_error(cell):
                errors[row] = _SpreadsheetError(cell.strip()[:40])
            if measure and row not in errors:
                values[row] = measure.read(rows[row], mark)
            elif row not in errors or not column.required:
                values[row] = parse("" if row in errors else cell)
        except ValueError as error:
            errors[row] = error
        except ArithmeticError:
            errors[row] = ValueError(f"{cell[:40]!r} is out of range")
    if is_float and column.required:
        errors |= dict.fromkeys(np.flatnonzero(np.isnan(values)).tolist(), ValueError("no value"))
    return values, errors


def find_table(
    text: str, is_header: Callable[[list[str]], bool], is_row: Callable[[list[str]], bool] | None = None
) -> TextTable | None:
    """The table below a header; without one, the table that begins with a row. None if the text has neither."""
    lines = list(islice(filled_lines(text), _TITLE_LINES))
    commented = None
    for k, (_, line) in enumerate(lines):
        for separator in SEPARATORS:
            header = split_header(line, separator)[: TABLE_COLUMNS.most + 1]
            if len(header) > 1 and is_header(header):
                table = _table_below(text, lines, k, header, separator)
                # A sentence in a title may contain the names of columns.
                if not is_comment(line) and (separator != SPACES or _has_numbers(table)):
                    return table
                if separator != SPACES or is_row is None or table.width == len(header):
                    commented = table
                break
    if commented is not None or is_row is None:
        return commented
    return _table_without_header(text, lines, is_row)


def _table_without_header(text: str, lines: Sequence[Line], is_row: Callable[[list[str]], bool]) -> TextTable | None:
    for k, (_, line) in enumerate(lines):
        for separator in () if is_comment(line) else SEPARATORS:
            if is_row(trim_cells(split_cells(line, separator, 0))):
                first = k
                while first and _is_damaged_row(lines[first - 1][1], separator):
                    first -= 1
                return TextTable(text, lines[:first], (), lines[first][0] - 1, separator)
    return None


def _has_numbers(table: TextTable) -> bool:
    return not table.sample or any(map(is_number, table.sample[0]))


def _is_damaged_row(line: str, separator: str) -> bool:
    cells = split_cells(line, separator, 0)
    # WKT has numbers between commas too.
    return not is_comment(line) and (is_image_name(cells[0]) or (sum(map(_is_value, cells)) > 1 and "[" not in line))


def _table_below(text: str, lines: Sequence[Line], k: int, header: list[str], separator: str) -> TextTable:
    """The table whose header is `lines[k]`, with the units of a row below it."""
    number = lines[k][0]
    below = [line for line in lines[k + 1 :] if not is_comment(line[1])][:5]
    if below:
        units = trim_cells(split_cells(below[0][1], separator))
        if not re.search(r"\d", below[0][1]) and {*map(plain_name, units)} & {*LENGTHS, *ANGLES, *TIMES}:
            # Between spaces, the first columns (name, time) leave no empty cell for their unit.
            units = [""] * (len(header) - len(units)) * (separator == SPACES) + units
            pairs = zip_longest(header, map(plain_name, units), fillvalue="")
            header = [f"{name} ({unit})" if unit and name[-1:] not in ")]" else name for name, unit in pairs]
            number = below[0][0]
        # Metashape writes commas in the header and tabs in the rows.
        widths = {each: len(split_cells(below[len(below) // 2][1], each)) for each in (separator, *SEPARATORS)}
        if is_comment(lines[k][1]):
            separator = min(widths, key=lambda each: abs(widths[each] - len(header)))
    return TextTable(text, lines[:k], header, number, separator)
