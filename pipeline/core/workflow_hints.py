"""Gives the options in a hint as lines of a workflow file, since the next run of that file would drop them."""

from __future__ import annotations

import json
import os
import re
import shlex
import tomllib
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path

WORKFLOW_FILE: ContextVar[Path | None] = ContextVar("workflow_file", default=None)
"""The file that the run of this command comes from."""

_SET = re.compile(r"""--set ((?:'[^']*'|"[^"]*"|[^\s'"])+)""")
_SETTING = re.compile(r"([a-z]+)\.([a-z_.]+)=(.+)")
_SOURCE = re.compile(r"(?:with|add|:) --(logs|camera|videos)\b")
# Placeholders that stand without quotes.
_NUMBERS = ("METRES", "HEIGHT", "YEAR", "VALUE")


def list_workflow_lines(hint: str) -> list[str]:
    """One indented line for each setting that a text proposes; none for a run without a workflow file."""
    file = WORKFLOW_FILE.get()
    if file is None:
        return []
    settings = [f"ingest.{key}=FILE" for key in _SOURCE.findall(hint)]
    for word in _SET.findall(hint):
        with suppress(ValueError):
            settings += shlex.split(word.rstrip(".,;)"))
    parsed = filter(None, map(_SETTING.fullmatch, dict.fromkeys(settings)))
    return [f"  {format_workflow_line(file, match[1], match[2], _as_toml(match[3], file))}" for match in parsed]


def format_workflow_line(file: Path, section: str, key: str, value: str) -> str:
    """Where a setting belongs, and its line; `value` is TOML."""
    return f"in {file.name}, under [{section}]: {key} = {value}"


def format_workflow_paths(file: Path, paths: list[str]) -> str:
    """Absolute paths or URLs as a value in TOML; those below the folder of the file are relative to it."""
    prefix = f"{file.resolve().parent}{os.sep}"
    names = [path.removeprefix(prefix).replace(os.sep, "/") for path in paths]
    return json.dumps(names if len(names) > 1 else names[0], ensure_ascii=False)


def _as_toml(value: str, file: Path) -> str:
    if value in _NUMBERS:
        return value
    with suppress(tomllib.TOMLDecodeError):
        tomllib.loads(f"key = {value}")
        return value
    # A word such as "flight" may also be the name of a folder.
    if not value.isalpha() and os.path.lexists(value):
        return format_workflow_paths(file, [str(Path(value).absolute())])
    return json.dumps(value, ensure_ascii=False)
