"""`epitransfer marks`: finds surveyed targets in the photos, and writes a page to check and correct their marks."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.quality.verdict import warn_of_verdict
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.engine.delivery import judge_map
from epitransfer.stages.engine.run_folder import RunFolder


def command(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="Run folder with a map.")],
    points: Annotated[
        str, typer.Option(metavar="SURVEY", help="Table of name, easting, northing and height; or a gcp_list.txt.")
    ],
    out: Annotated[Path, typer.Option(metavar="FOLDER", help="New folder for index.html and gcp_list.txt.")],
    crs: Annotated[
        str | None,
        typer.Option(
            metavar="EPSG:N", help="CRS of the points, or local for a site grid; default: the file's or map's."
        ),
    ] = None,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")] = False,
) -> None:
    """Finds chequered, cross, disc and ArUco targets at the surveyed points, and marks them in the photos.

    gcp_list.txt gets the marks that are certain. Open index.html to check them, and to mark the other points.
    """
    found = find_marks(run, points, out, crs=crs, jobs=choose_jobs(jobs))
    remark = warn_of_verdict(judge_map(RunFolder(run)))
    typer.echo(format_json(found) if as_json else f"{out}: {found['summary']}{remark}")


def find_marks(run: Path, points: str, out: Path, *, crs: str | None = None, jobs: int = 1) -> dict[str, Any]:
    """Writes the folder, with the options of the command; returns what was found."""
    from epitransfer.stages.commands.marks_folder import mark_run  # noqa: PLC0415 - slow, and `--help` does not need it

    return mark_run(run, points, out, crs=crs, jobs=jobs)
