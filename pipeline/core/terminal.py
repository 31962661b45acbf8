"""Text for people: short, wrapped at words, and with one colour for each meaning. Pipes get it plain by default."""

from __future__ import annotations

import os
import re
import shutil
import sys
import textwrap
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextvars import ContextVar
from typing import TextIO

VERBOSE = threading.Event()
"""While it is set, a terminal gets all details too."""
BRIEF_PIPES = ContextVar("brief_pipes", default=False)
"""Whether files and pipes get the short lines of a terminal too, without colours and bars."""

MEETS_ACCEPT, FAILS_ACCEPT = "The map meets [accept].", "The map fails [accept]."

_COLUMNS = 80
_PIPE_COLUMNS = 120
_GREEN, _YELLOW, _RED = 32, 33, 31
_COLOURS = {
    MEETS_ACCEPT: _GREEN,
    FAILS_ACCEPT: _RED,
    "Verdict: good": _GREEN,
    "Verdict: check": _YELLOW,
    "warning": _YELLOW,
    "Verdict: unusable": _RED,
    "error": _RED,
}
# An indent, and a label that ends with two spaces or more.
_LABEL = re.compile(r" *(\S+( \S+){0,3}  +)?")
# A command or a line of a workflow is copied, so no line break may cut it.
_COMMAND = re.compile(r"(?<=:) +(?=epitransfer \w)|(?<=\]:) (?=[\w.]+ = )")
# Neither may one cut a number from its sigma or its unit.
_IN_FIGURE = re.compile(r"(?<=\d) (?=[±%]|m\b)|(?<=±) ")


def is_brief(stream: TextIO | None = None) -> bool:
    """Whether a person reads this stream, and has not asked for the details; default: stdout."""
    return ((stream or sys.stdout).isatty() or BRIEF_PIPES.get()) and not VERBOSE.is_set()


def show(text: str, stream: TextIO | None = None) -> None:
    """Prints some lines; default: on stdout."""
    stream = stream or sys.stdout
    print(fit_to_terminal(text) if stream.isatty() else fit_to_pipe(text), file=stream, flush=True)


def fit_to_pipe(text: str) -> str:
    """Wraps some lines if pipes are to be brief."""
    return "\n".join(_wrap(line, _PIPE_COLUMNS) for line in text.split("\n")) if BRIEF_PIPES.get() else text


def fit_to_terminal(text: str) -> str:
    """Wraps and colours some lines."""
    width = shutil.get_terminal_size().columns
    lines = text.split("\n")
    # Nothing of a refused map is green.
    colours = {start: colour for start, colour in _COLOURS.items() if colour != _GREEN or FAILS_ACCEPT not in lines}
    return "\n".join(_colour(_wrap(line, width), colours) for line in lines)


def wrap_lines(lines: Iterable[str]) -> list[str]:
    """The lines in 80 columns, for a terminal and a file alike."""
    return [part for line in lines for part in _wrap(line, _COLUMNS).split("\n")]


def align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    """A table as indented lines."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  " + "   ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def _wrap(line: str, width: int) -> str:
    if len(line) <= width:
        return line
    label = _LABEL.match(line)
    indent = " " * (label.end() if label and 0 < label.end() < width // 3 else 2)
    words, *command = _COMMAND.split(line, maxsplit=1)
    words = _IN_FIGURE.sub("\0", words)
    lines = textwrap.wrap(words, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return "\n".join([*lines, *(f"  {one}" for one in command)]).replace("\0", " ")


def _colour(line: str, colours: Mapping[str, int]) -> str:
    # The old console of Windows has no TERM, and would print the codes.
    if os.environ.get("NO_COLOR") or os.environ.get("TERM", "dumb") == "dumb":
        return line
    for start, colour in colours.items():
        if line.startswith(start):
            return f"\x1b[1;{colour}m{start}\x1b[0m{line.removeprefix(start)}"
    return line
