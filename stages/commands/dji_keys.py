"""`epitransfer dji-keys`: gets the keys of encrypted flight records."""

from __future__ import annotations

from typing import Annotated

import typer

from epitransfer.pipeline.inputs.readers.files import find_logs
from epitransfer.pipeline.inputs.readers.logs.dji_record import fetch_keys


def command(
    records: Annotated[
        list[str],
        typer.Argument(metavar="RECORD...", help="Records of DJI's app, or their folder. Set DJI_API_KEY first."),
    ],
) -> None:
    """Asks DJI's server once for each record; all other commands then read it offline."""
    for location in find_logs(records):
        typer.echo(f"{location}: {fetch_keys(location)}")
