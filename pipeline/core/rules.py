"""Marks the rules in the options record of an algorithm, so that a benchmark can turn each of them off.

A rule is a step that drops, masks, widens or overrules by a hand-set number.
"""

from __future__ import annotations

from dataclasses import field, fields, replace
from typing import Any, TypeVar

_Value = TypeVar("_Value")
_Options = TypeVar("_Options", bound=Any)


def rule(limit: _Value, *, off: _Value) -> _Value:
    """A field of an options record: the limit of a rule, and the value at which the rule does nothing."""
    return field(default=limit, metadata={"off": off})


def list_rules(options: Any) -> dict[str, Any]:
    """The value that turns each rule of a record off, by the name of the rule."""
    return {entry.name: entry.metadata["off"] for entry in fields(options) if "off" in entry.metadata}


def turn_off(options: _Options, name: str) -> _Options:
    """The options without one rule."""
    return replace(options, **{name: list_rules(options)[name]})
