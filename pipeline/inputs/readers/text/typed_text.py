"""Parses names, numbers and dates as people type them and spreadsheets save them."""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import datetime

# Metres, degrees and seconds per unit, by its `plain_name`.
LENGTHS = {
    **dict.fromkeys(("m", "meter", "meters", "metre", "metres", "mabovesealevel"), 1.0),
    **dict.fromkeys(("usft", "ftus", "usfeet", "usfoot", "footus", "feetus", "sft", "surveyft"), 1200 / 3937),
    **dict.fromkeys(("ussurveyfoot", "ussurveyfeet", "ussurveyft", "surveyfoot", "surveyfeet"), 1200 / 3937),
    **dict.fromkeys(("ft", "foot", "feet", "internationalfoot", "internationalfeet", "ift", "intft"), 0.3048),
    **dict.fromkeys(("in", "inch", "inches"), 0.0254),
    **dict.fromkeys(("yd", "yds", "yard", "yards"), 0.9144),
    **dict.fromkeys(("km", "kilometre", "kilometer", "kilometres", "kilometers"), 1000.0),
    "dm": 0.1,
    **dict.fromkeys(("cm", "centimetre", "centimeter", "centimetres", "centimeters"), 0.01),
    **dict.fromkeys(("mm", "millimetre", "millimeter", "millimetres", "millimeters"), 0.001),
}
ANGLES = {
    **dict.fromkeys(("deg", "degree", "degrees", "decimaldegrees", "dd", "dms"), 1.0),
    **dict.fromkeys(("rad", "radian", "radians"), 180.0 / math.pi),
    "gon": 0.9,
}
TIMES = {
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1.0),
    **dict.fromkeys(("ms", "millisecond", "milliseconds"), 1e-3),
    "us": 1e-6,
    "ns": 1e-9,
}
# Units that are not converted. In a header they are an error, unlike other words in brackets.
_OTHER_UNITS = (
    "mi", "mile", "miles", "nmi", "chain", "chains", "links", "rod", "rods", "fathom", "fathoms", "furlong", "furlongs",
    "min", "minutes", "hours", "days", "arcsec", "arcmin", "mrad", "mil", "cdeg", "grad",
)  # fmt: skip
_UNITS = frozenset({*LENGTHS, *ANGLES, *TIMES, *_OTHER_UNITS})
_UNIT_SIGNS = {"'": "ft", '"': "in", "''": "in"}
# As in "US survey feet".
_MOST_UNIT_WORDS = 3
_LONGEST_CELL = 200
_SIGNS = str.maketrans(
    {"\u2212": "-", "\u2013": "-", "\u2019": "'", "\u2032": "'", "\u2033": '"', "\u201d": '"', "\u00ba": "\u00b0"}
)
_NO_VALUE = frozenset({"", "-", "nan", "na", "n/a", "#n/a", "null", "none"})
# Such as #N/A, #DIV/0! and #NAME? in any language, LibreOffice's Err:502, and ### for a column that is too narrow.
_SPREADSHEET_ERROR = re.compile(r"#(?:[\u00a1\u00bf]?\w[\w/.]{1,15}[!?]|\w/\w|NV|PUUTTUU|SAKNAS|YOK|##+)|Err:\d{3}")
_NUMBER = re.compile(r"[-+]?(?:\d+(?:\.\d*|,\d+)?|[.,]\d+)(?:e[-+]?\d+)?")
_GROUPED = re.compile(r"[-+]?[1-9]\d{0,2}([ '.,])\d{3}(?:\1\d{3})*((?!\1)[.,]\d+)?")
_AMBIGUOUS = re.compile(r"[-+]?[1-9]\d{0,2}[.,]\d{3}")
_WITH_UNIT = re.compile(r"(.*\d) ?([a-z\u00b0][a-z .]*|''?|\")")
_PART = r"(\d+(?:[.,]\d+)?)"
_SEXAGESIMAL = re.compile(
    rf"([-+nsew]?) ?{_PART}(?:(?: ?(?:\u00b0|deg|:) ?| )(?:{_PART}(?:(?: ?[':] ?| )(?:{_PART} ?(?:\"|'')?)?)?)?)?"
    r" ?([nsew]?)"
)
_DATE = re.compile(r"(\d{1,4})([-/.:])(\d\d?)\2(\d{1,4})[ T,]+(\d\d?)(:[\d:.,]+) ?([AP]M)? ?(Z|UTC|GMT|[-+][\d:]+)?")


class AmbiguousNumberError(ValueError):
    """A number such as 1,234 in a file that has the other decimal mark."""


def plain_text(text: str) -> str:
    """Replaces typographic signs, no-break spaces and full-width characters by those of ASCII."""
    return text if text.isascii() else unicodedata.normalize("NFKC", text.translate(_SIGNS))


def plain_name(text: str) -> str:
    """The letters and digits of a name, in lower case."""
    return re.sub(r"[\W_]", "", plain_text(text[:_LONGEST_CELL]).lower().replace("\u00b0", "deg"))


def split_unit(cell: str) -> tuple[str, str]:
    """The name of a column and its unit in brackets, in lower case: "height(feet)", "OSD.height [ft]"."""
    name = plain_text(cell[:_LONGEST_CELL]).strip().strip('"').strip().lower()
    found = re.fullmatch(r"(.+)[\[(]([^\[(]*)[\])]", name)
    return (found[1].strip(), found[2].strip()) if found else (name, "")


def find_unit(text: str) -> tuple[str, str]:
    """The `plain_name` of the unit among some words, or empty; and that of the others: "ft MSL", "NAVD88, in feet"."""
    text = plain_text(text[:_LONGEST_CELL]).strip().lower()
    if text in _UNIT_SIGNS:
        return _UNIT_SIGNS[text], ""
    words = re.findall(r"[^\W_]+", text.replace("\u00b0", " deg "))
    # Before other words, it is no inch.
    words = [word for k, word in enumerate(words) if word != "in" or k == len(words) - 1]
    for count in range(_MOST_UNIT_WORDS + 1, 0, -1):
        for first in range(len(words) - count + 1):
            if (unit := "".join(words[first : first + count])) in _UNITS:
                return unit, "".join(words[:first] + words[first + count :])
    return "", "".join(words)


def split_number(cell: str) -> tuple[str, str]:
    """A cell without the unit after its number, and the `plain_name` of that unit or an empty text."""
    found = _WITH_UNIT.fullmatch(plain_text(cell).strip().lower()) if len(cell) <= _LONGEST_CELL else None
    unit = found and (_UNIT_SIGNS.get(found[2]) or plain_name(found[2]))
    return (found[1], unit) if found and unit and unit in _UNITS else (cell, "")


def is_number(cell: str) -> bool:
    """Whether a cell is a number, with either decimal mark."""
    text = plain_text(cell[:_LONGEST_CELL]).strip().lower()
    return bool(_NUMBER.fullmatch(text) or _GROUPED.fullmatch(text))


def is_spreadsheet_error(cell: str) -> bool:
    """Whether a cell is what a spreadsheet shows instead of a value."""
    return _SPREADSHEET_ERROR.fullmatch(cell.strip(' \t"')) is not None


def find_decimal_mark(cells: Iterable[str]) -> str:
    """The decimal mark of most numbers. Those like 1,234 count only if there are no others."""
    votes = {".": [0, 0], ",": [0, 0]}
    for cell in filter(is_number, (split_number(cell)[0] for cell in cells)):
        if marks := re.findall(r"[.,]", cell):
            votes[marks[-1]][bool(_AMBIGUOUS.fullmatch(cell.strip()))] += 1
    return max(votes, key=votes.__getitem__)


def parse_number(cell: str, decimal_mark: str = ".", units: Collection[str] = ()) -> float:
    """A finite number, perhaps with one of the units after it; NaN if the cell has no value. Raises ValueError."""
    text = plain_text(cell).strip().lower() if len(cell) <= _LONGEST_CELL else "?"
    if text in _NO_VALUE or is_spreadsheet_error(cell):
        return math.nan
    if units and (parts := split_number(text))[1] in units:
        text = parts[0]
    if decimal_mark not in text and _AMBIGUOUS.fullmatch(text):
        raise AmbiguousNumberError(f"{text} may have a decimal mark or a thousands separator")
    # A spreadsheet with the wrong decimal mark turns 37.500099 into 37.500.099, so that form is no number.
    if (found := _GROUPED.fullmatch(text)) and (found[2] or found[1] in " '"):
        text = text.replace(found[1], "")
    if not _NUMBER.fullmatch(text) or math.isinf(value := float(text.replace(",", "."))):
        raise ValueError(f"{cell.strip()[:40]!r} is not a number")
    return value


def parse_degrees(cell: str, hemispheres: str) -> float:
    """A latitude (`hemispheres` "ns") or longitude ("ew"), also in degrees, minutes and seconds; raises ValueError."""
    found = _SEXAGESIMAL.fullmatch(plain_text(cell[:_LONGEST_CELL]).strip().lower())
    if found is None:
        return parse_number(cell)
    sign = found[1] + found[5]
    parts = [float(part.replace(",", ".")) for part in found.groups()[1:4] if part]
    if sign not in {"", "+", "-", *hemispheres} or max(parts[1:], default=0) > 60 or any(p % 1 for p in parts[:-1]):
        raise ValueError(f"{cell.strip()[:40]!r} is not a {'latitude' if 'n' in hemispheres else 'longitude'}")
    degrees = sum(part / 60.0**place for place, part in enumerate(parts))
    return -degrees if sign in {"-", "s", "w"} else degrees


def parse_date_time(cell: str) -> datetime:
    """A date with its time of day, and with a zone if it has one. Raises ValueError, also for 6/1/2024."""
    text = cell.strip()[:_LONGEST_CELL].upper()
    found = _DATE.fullmatch(plain_text(text))
    if found is None:
        with suppress(ValueError):
            if re.match(r"\d{8}T\d{6}", text):
                return datetime.fromisoformat(text)
    if found is None or 4 not in {len(found[1]), len(found[4])}:
        raise ValueError(f"{text[:40]!r} does not have the date format YYYY-MM-DD hh:mm:ss")
    if found[6].count(":") < 2:
        raise ValueError(f"the time {text} has no seconds")
    year, month, day, hour = (int(found[group]) for group in (1, 3, 4, 5))
    if len(found[4]) == 4:
        year, day = day, year
        if month > 12:
            month, day = day, month
        elif found[2] != "." and day <= 12 and day != month:
            raise ValueError(f"{text} may begin with the day or the month; use the date format YYYY-MM-DD hh:mm:ss")
    if found[7]:
        hour = hour % 12 + 12 * (found[7] == "PM")
    zone = "Z" if found[8] in {"UTC", "GMT"} else found[8] or ""
    return datetime.fromisoformat(f"{year:04}-{month:02}-{day:02}T{hour:02}{found[6]}{zone}")
