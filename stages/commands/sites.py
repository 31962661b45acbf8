"""`epitransfer sites`: the web maps of several flights in one folder, and a page that lists them."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import run_checks
from epitransfer.pipeline.core.export_settings import ExportFile, Product
from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.quality.verdict import warn_of_verdict
from epitransfer.stages.commands.export_requests import check_request
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.engine.delivery import judge_delivery
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import stored_configuration


def command(
    runs: Annotated[list[Path], typer.Argument(metavar="RUN...", help="Run folders, each with another name.")],
    to: Annotated[Path, typer.Option(metavar="FOLDER", help="Gets NAME/site for each run, and index.html.")],
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
    ] = None,
    strict: Strict = True,
) -> None:
    """Writes the web map of each run, with its PDF, and a page that lists all such maps in the folder.

    Maps that are up to date are skipped. No file that you wrote or changed is replaced.
    """
    from epitransfer.pipeline.products.report.web_list import SITE, write_list  # noqa: PLC0415 - slow, and `--help` does not need it

    places = {to / run.resolve().name / SITE: run for run in runs}
    if len(places) < len({run.resolve() for run in runs}):
        raise typer.BadParameter("two runs have the same name; give each its own --to", param_hint="RUN")
    try:
        run_checks(
            *(partial(write_site, run, place, choose_jobs(jobs), strict=strict) for place, run in places.items())
        )
    finally:
        # Also if one flight failed.
        if page := write_list(to):
            typer.echo(f"{page}: the list of the flights")


def write_site(run: Path, place: Path, jobs: int, *, strict: bool) -> None:
    """Writes the web map of one run, with the area of its workflow, unless it is up to date."""
    from epitransfer.stages.commands.export_products import open_exporter  # noqa: PLC0415 - as above

    folder = RunFolder(run)
    config = stored_configuration(folder).sections.get("export") if folder.manifest else None
    if config and any(config.locate(one, run).resolve() == place.resolve() for one in config.files):
        # The workflow writes it, with its own options.
        judge_delivery(folder, strict=strict).require()
        return
    file = ExportFile(to=str(place), product=Product.WEBMAP, area=config and config.area)
    request = check_request(run, file, renews=True)
    request.check_unit(folder.facts.ingest)
    with open_exporter(run, jobs, None, strict=strict) as exporter:
        done = exporter.write(request)
    typer.echo(f"{done.path}: {done.summary}{warn_of_verdict(done.verdict)}")
