"""Maps without a unit: their lengths in texts, and the error for what needs metres.

All code counts and writes lengths as metres. Where texts on a run reach the user, `label_lengths` renames the unit.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, TypeVar

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.texts import rewrite_texts

if TYPE_CHECKING:
    from epitransfer.pipeline.core.facts import IngestFacts

NO_UNIT = "units"
UNIT_REMEDY = (
    "Mark control points (epitransfer marks) and set refine.control_points, or give a known length in refine.distances."
)
_Texts = TypeVar("_Texts")
_SYMBOLS = {"m": NO_UNIT, "metres": NO_UNIT, "m²": f"square {NO_UNIT}", "m2": f"square {NO_UNIT}"}
_MULTIPLES = {"cm": (0.01, "m"), "ha": (1e4, "m²")}
_END = r"(?=$|[\s,;:)<]|\.(?!\w))"
_MULTIPLE, _SYMBOL = re.compile(rf"(\d[\d,]*\.?\d*) (cm|ha){_END}"), re.compile(rf"(?<=[ (])(m|metres|m²|m2){_END}")


def label_lengths(texts: _Texts, *, has_unit: bool) -> _Texts:
    """A text, or records and collections with texts; without a unit, "49 cm" becomes "0.49 units"."""
    return texts if has_unit else rewrite_texts(texts, _relabel)


def _relabel(text: str) -> str:
    relabelled = _SYMBOL.sub(lambda match: _SYMBOLS[match[1]], _MULTIPLE.sub(_in_metres, text))
    return relabelled.replace(f"per square {NO_UNIT}", "per square unit")


def _in_metres(found: re.Match[str]) -> str:
    factor, symbol = _MULTIPLES[found[2]]
    return f"{factor * float(found[1].replace(',', '')):,.10g} {symbol}"


def check_unit(facts: IngestFacts, what: str, where: object = "") -> None:
    """Raises a MissingInformationError if the map has no unit; `what` needs one, such as "a volume"."""
    if not facts.has_unit:
        raise MissingInformationError(
            "E-UNIT-01", f"{what} needs metres, but the map has no unit", where=str(where),
            found="photos that neither positions, control points nor known lengths place",
            expected="a map with a size; one without gives points, depth maps, a mesh, the lens and the report",
            hint=UNIT_REMEDY,
        )  # fmt: skip
