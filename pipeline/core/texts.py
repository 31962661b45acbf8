"""Changes every text within records and collections."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import fields, is_dataclass, replace
from typing import Any, TypeVar, cast

_Texts = TypeVar("_Texts")


def rewrite_texts(texts: _Texts, rewrite: Callable[[str], str]) -> _Texts:
    """A copy with the rewritten texts; keys and all other values stay."""

    def visit(value: Any) -> Any:
        if isinstance(value, str):
            text = rewrite(value)
            # An enum stays one.
            return value if text == value else text
        if isinstance(value, dict):
            return {key: visit(item) for key, item in value.items()}
        if type(value) in (list, tuple):
            return type(value)(map(visit, value))
        if is_dataclass(value) and not isinstance(value, type):
            names = (field.name for field in fields(value) if field.init)
            return replace(value, **{name: visit(getattr(value, name)) for name in names})
        return value

    return cast("_Texts", visit(texts))


def numbered(name: str) -> tuple[str, str]:
    """A key that sorts names by their numbers: 9 comes before 10."""
    return re.sub(r"[0-9]+", lambda digits: digits[0].zfill(20), name), name
