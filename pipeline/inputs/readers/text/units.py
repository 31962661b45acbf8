"""The unit of a number in a typed table: after the number, else in a column of units, else in the header."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from epitransfer.pipeline.inputs.readers.text.column_names import NamedColumn, unit_factor
from epitransfer.pipeline.inputs.readers.text.typed_text import (
    LENGTHS,
    find_unit,
    is_number,
    parse_number,
    plain_name,
    plain_text,
    split_number,
)

_UNIT_TITLE = re.compile(r"(.*?)(?:units?(?:ofmeasure(?:ment)?)?|uom|einheit|unité|unite|unidad|unità|eenheid)(.*)")
_ANY_QUANTITY = re.compile(r"(linear|coord(inate)?s?|position|pos|measure(ment)?|mass?|maß|angle|angular)?")
# Words beside "unit" that say which quantities it is for, by the pattern of their keys.
_QUANTITIES = {
    "sigma|accuracy|acc|std|stddev|sd|rms|error": "sigma.*",
    "horizontal|horiz|hor|hz|h|xy|grid": "x|y",
    "vertical|vert|v|z|height|elev|elevation|alt|altitude": "z|amsl|ellipsoidal|above_home",
    "length|distance|dist": "length|x|y|z",
}
# A column of units that follows such a column, which is not read, may belong to it alone.
_OTHER_LENGTH = re.compile(r"height|offset|depth|width|length|dist|diameter|radius")
_FEET_AND_INCHES = re.compile(r"(\d+) ?(?:'|ft|feet|foot)[ -]*(\d+(?:[.,]\d+)?) ?(?:\"|''|in|inch|inches)")
# In a sentence, and not after a number, as in "24 mm".
_UNIT_IN_TITLE = re.compile(
    r"(?<!\d)(?<!\d )\b(feet|foot|ft|usft|ftus|inches|yards|cm|mm|(?:centi|milli)?met(?:re|er)s)\b"
)


@dataclass(frozen=True, slots=True)
class Measure:
    """How the cells of a column become numbers in one unit, which is also that of a number that states none."""

    index: int
    sizes: Mapping[str, float]  # of the known units, such as `LENGTHS`
    usual: float  # the size of that one unit
    stated: float | None = None  # the size of the unit in the header
    unit_index: int | None = None  # the column with the unit of each row
    part: int | None = None  # of cells such as "0.02/0.05"

    @property
    def factor(self) -> float:
        """For plain numbers, if there is no column of units."""
        return (self.stated or self.usual) / self.usual

    def read(self, cells: Sequence[str], decimal_mark: str) -> float:
        """The value in a row; NaN if it has none. Raises ValueError."""
        number, size = self._split(cells)
        return parse_number(number, decimal_mark) * (self._snap(size or self.usual) / self.usual)

    def find_size(self, cells: Sequence[str]) -> float | None:
        """The size of the unit that holds in a row, if any is stated. Raises ValueError."""
        return self._split(cells)[1]

    def _split(self, cells: Sequence[str]) -> tuple[str, float | None]:
        cell = _cell(cells, self.index)
        if self.part is not None and is_number(part := cell.split("/")[self.part]):
            # Such a pair may have decimal points in any file.
            cell = f"{part.replace(',', '.')}e0" if "/" in cell and "e" not in part.lower() else part
        if self.sizes is LENGTHS and (both := _FEET_AND_INCHES.fullmatch(plain_text(cell[:40]).lower())):
            inches = 12.0 * float(both[1]) + float(both[2].replace(",", "."))
            # With an exponent, it suits either decimal mark.
            return f"{inches:.12e}", LENGTHS["in"]
        number, unit = split_number(cell)
        if unit in self.sizes:
            return number, self.sizes[unit]
        word = "" if self.unit_index is None else _cell(cells, self.unit_index)
        if not word.strip("- ") or not is_number(cell):
            return cell, self.stated
        size = self.sizes.get(find_unit(word)[0])
        if size is None:
            raise ValueError(f"{word[:40]!r} is no known unit")
        if self.stated and self._snap(size) != self.stated:
            raise ValueError(f"the unit {word[:40]!r} contradicts that of the header")
        return cell, size

    def _snap(self, size: float) -> float:
        """People also write "ft" for the US survey foot of their CRS."""
        return self.usual if abs(size / self.usual - 1.0) < 1e-5 else size


def find_measures(
    header: Sequence[str],
    rows: Sequence[Sequence[str]],
    columns: Mapping[str, NamedColumn],
    usual: Mapping[str, float],
    where: str,
    sizes: Mapping[str, float] = LENGTHS,
) -> dict[str, Measure]:
    """The measures of those `columns` that have a `usual` unit. `rows` are the first ones."""
    measures = {}
    for key in (key for key in usual if key in columns):
        stated = unit_factor(columns[key], sizes, usual[key], where) if columns[key].unit else None
        measures[key] = Measure(columns[key].index, sizes, usual[key], stated)
    taken = {column.index for column in columns.values()}
    titles = {
        index: title[1] + title[2]
        for index, name in enumerate(header)
        if index not in taken and (title := _UNIT_TITLE.fullmatch(plain_name(name)))
        if any(find_unit(_cell(row, index))[0] in sizes for row in rows)
    }
    general = [index for index, words in titles.items() if _ANY_QUANTITY.fullmatch(words)]
    # Those for one quantity come last, and so win.
    for index in sorted(titles, key=lambda index: index not in general):
        if index in general:
            keys = _list_served(header, measures, index, general, taken)
        else:
            keys = _list_named(header, measures, titles[index])
        measures |= {key: replace(measures[key], unit_index=index) for key in keys}
    return measures


def list_unit_columns(measures: Iterable[Measure]) -> set[int]:
    """The columns of units that are read."""
    return {one.unit_index for one in measures if one.unit_index is not None}


def is_unit_column(name: str, cells: Iterable[str]) -> bool:
    """Whether a column looks like one of units, by its title or by all its cells."""
    filled = [cell for cell in cells if cell.strip()]
    has_units = bool(filled) and all(plain_name(cell) in LENGTHS for cell in filled)
    return has_units or bool(filled and _UNIT_TITLE.fullmatch(plain_name(name)))


def describe_remarks(header: Sequence[str], columns: Iterable[NamedColumn]) -> list[str]:
    """The warning about words in brackets that may be a unit, but are no known one."""
    names = [header[one.index][:40] for one in columns if one.has_unknown_remark]
    return [f"the words in brackets are no known unit, and are ignored: {', '.join(names)}"] if names else []


def describe_title_unit(titles: Iterable[str], measure: Measure, rows: Sequence[Sequence[str]]) -> list[str]:
    """The warning about a title or comment that names another unit than that in which a column is read."""
    if measure.stated or measure.unit_index is not None or any(split_number(_cell(r, measure.index))[1] for r in rows):
        return []
    # A CRS names its own units.
    sentences = (line.lower() for line in titles if not re.search(r'\[.*"|\+units', line))
    words = [word for line in sentences for word in _UNIT_IN_TITLE.findall(line)]
    if not words or any(abs(LENGTHS[word] / measure.usual - 1.0) < 1e-5 for word in words):
        return []
    text = f"a title or comment says {words[0]!r}, but sets no unit. Write ({words[0]}) after the names of the columns"
    return [text]


def _cell(cells: Sequence[str], index: int) -> str:
    return cells[index].strip() if index < len(cells) else ""


def _list_served(
    header: Sequence[str], measures: Mapping[str, Measure], index: int, general: Sequence[int], taken: Collection[int]
) -> list[str]:
    """The quantities of a column that is only named "unit". Of several such, each is for the columns before it."""
    if index and index - 1 not in taken and _OTHER_LENGTH.search(plain_name(header[index - 1])):
        return []
    first = max((one for one in general if one < index), default=-1)
    keys = [key for key, one in measures.items() if len(general) == 1 or first < one.index < index]
    bare = [key for key in keys if not measures[key].stated]
    main = [key for key in keys if not key.startswith("sigma")]
    # If the header has the units of all, the column must agree with them.
    return bare if {*bare} & {*main} or not main else [*bare, *main]


def _list_named(header: Sequence[str], measures: Mapping[str, Measure], words: str) -> list[str]:
    """The quantities of a column such as "height unit"."""
    if same := [key for key, one in measures.items() if plain_name(header[one.index]) == words]:
        return same
    patterns = [keys for names, keys in _QUANTITIES.items() if re.fullmatch(names, words)]
    return [key for key in measures if any(re.fullmatch(pattern, key) for pattern in patterns)]
