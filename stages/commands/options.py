"""The options that several commands share, and that `--help` needs without the stages."""

from __future__ import annotations

from typing import Annotated

import typer

Strict = Annotated[
    bool,
    typer.Option(
        "--strict/--no-strict",
        help="Refuse a map that is unusable, fails [accept] or is out of date. Without that, each file says so.",
    ),
]
