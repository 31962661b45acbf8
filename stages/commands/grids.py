"""`epitransfer grids`: downloads geoid and datum grids."""

from __future__ import annotations

from typing import Annotated

import typer

from epitransfer.pipeline.core.geodesy.grids import downloaded_grids, fetch_grid, grid_folder


def command(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[FILE]...", help="Grids, as a warning or an error names them. None: list the grids."),
    ] = None,
) -> None:
    """Downloads grids from cdn.proj.org, or from the server in PROJ_NETWORK_ENDPOINT."""
    present = downloaded_grids()
    if not names:
        typer.echo(f"{grid_folder()}: {', '.join(present) or 'no grids'}. EGM96 is built in.")
    for name in names or ():
        if name not in present:
            typer.echo(f"downloading {name}", err=True)
        typer.echo(fetch_grid(name))
