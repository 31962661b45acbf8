"""What commands print, beside the texts in `tests/golden`."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from epitransfer.stages.commands.app import run as command_line
from tests.support.flights import preloaded_workers

GOLDEN = Path(__file__).parents[1] / "golden"


def compared(name: str, text: str, **hidden: object) -> None:
    """Compares a text with the one kept; what differs from place to place is replaced by its name first."""
    for label, value in hidden.items():
        text = text.replace(str(value), f"<{label}>")
    text = re.sub(r"\(\d+\.\d s\)", "(<seconds> s)", text)
    path = GOLDEN / f"{name}.txt"
    if os.environ.get("UPDATE_GOLDEN"):
        path.write_text(text, encoding="utf-8")
    assert text == path.read_text(encoding="utf-8")


def spoken(capsys: pytest.CaptureFixture[str], *arguments: object) -> tuple[int, str, str]:
    """Exit code, stdout and stderr of a command line run in this process."""
    capsys.readouterr()
    with preloaded_workers():
        code = command_line([str(argument) for argument in arguments])
    captured = capsys.readouterr()
    return code, captured.out, captured.err
