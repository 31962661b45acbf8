"""Maps without a unit: their lengths in texts, and the error for what needs metres.

All code counts and writes lengths as metres. Where texts on a run reach the user, `label_lengths` renames the unit.
"""

from __future__ import annotations

import re
from dataclasses import fields, is_dataclass, replace
from typing import Any, TypeVar, cast

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.facts import IngestFacts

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
    return texts if has_unit else cast("_Texts", _relabel(texts))


def _relabel(value: Any) -> Any:
    if isinstance(value, str):
        text = _SYMBOL.sub(lambda found: _SYMBOLS[found[1]], _MULTIPLE.sub(_in_metres, value))
        # An enum stays one.
        return value if text == value else text.replace(f"per square {NO_UNIT}", "per square unit")
    if isinstance(value, dict):
        return {key: _relabel(one) for key, one in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_relabel, value))
    if is_dataclass(value) and not isinstance(value, type):
        return replace(value, **{one.name: _relabel(getattr(value, one.name)) for one in fields(value) if one.init})
    return value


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
