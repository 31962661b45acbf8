"""Turns the settings of a stage into the options of its step."""

from __future__ import annotations

from inspect import signature
from typing import Any, TypeVar

from epitransfer.stages.engine.stage import StageConfig

_Options = TypeVar("_Options")


def copy_settings(config: StageConfig, kind: type[_Options], **converted: Any) -> _Options:
    """Each option gets the setting of its name, unless it is among the `converted` ones."""
    names = signature(kind).parameters.keys() - converted.keys()
    return kind(**{name: getattr(config, name) for name in names}, **converted)
