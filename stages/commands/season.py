"""`epitransfer season`: all cards of a folder, side by side, to deliverables and one dataset."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer

from epitransfer.pipeline.core.geodesy.crs_texts import crs_label
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.terminal import BRIEF_PIPES
from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.commands.run import AsJson, Brief, Device, Jobs, Overrides, Scheduler, parse_command_line
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions
from epitransfer.stages.commands.seasons.steps import SeasonResult, map_season, outlive_terminal
from epitransfer.stages.commands.seasons.table import tabulate_flights


def command(
    folder: Annotated[Path, typer.Argument(help="Folder with cards/NAME/ for each flight.")] = Path(),
    flight: Annotated[str | None, typer.Option(metavar="NAME", help="Map only this card.")] = None,
    dataset: Annotated[
        str | None, typer.Option(metavar="PATH", help="A folder, or s3://BUCKET/FOLDER; default: FOLDER/dataset.")
    ] = None,
    no_sites: Annotated[bool, typer.Option("--no-sites", help="Write no web maps.")] = False,
    set_: Overrides = None,
    jobs: Jobs = None,
    scheduler: Scheduler = None,
    as_json: AsJson = False,
    device: Device = None,
    brief: Brief = False,
    crs: Annotated[
        str | None, typer.Option(metavar="EPSG:N", help="Of a new dataset; default: that of most flights with a datum.")
    ] = None,
    plain: Annotated[
        bool, typer.Option("--plain", help="A new dataset gets points/ID.parquet, not points/ID/points.parquet.")
    ] = False,
    strict: Strict = True,
    # Makefiles pass on the options of `run`.
    dense: Annotated[bool, typer.Option("--dense", hidden=True)] = False,
    first: Annotated[str | None, typer.Option("--from", hidden=True)] = None,
    last: Annotated[str | None, typer.Option("--to", hidden=True)] = None,
    lidar: Annotated[str | None, typer.Option(hidden=True)] = None,
    reference: Annotated[str | None, typer.Option(hidden=True)] = None,
) -> None:
    """Writes runs/NAME, deliveries/NAME, flights.csv and the dataset. What is up to date is skipped.

    A flight that fails stops no other; the command then ends with exit code 8.
    """
    BRIEF_PIPES.set(brief)
    outlive_terminal()
    options = SeasonOptions(
        flight=flight or None, dataset=dataset or None, has_sites=not no_sites,
        overrides=parse_command_line(set_, device), scheduler=scheduler, dense=dense, first=first, last=last,
        lidar=lidar, reference=reference, crs=crs, is_plain=plain, strict=strict,
    )  # fmt: skip
    season = Season(folder.absolute(), options)
    result = map_season(season, choose_jobs(jobs))
    typer.echo(_format_answer(season, result) if as_json else "\n".join(_summarize(season, result)))
    result.raise_failures()


def _format_answer(season: Season, result: SeasonResult) -> str:
    datasets = [_describe_dataset(dataset) for dataset in result.collection.datasets]
    first = datasets[0] if datasets else {"flights": [], "points": 0, "crs": None}
    return format_json(
        {
            "season": str(season.root),
            "table": str(result.table),
            "flights": [asdict(one) | {"log": str(season.locate_log(one.flight))} for one in result.flights],
            "failed": result.failed,
            "dataset": first | {"path": season.dataset},
            "datasets": [one for one in datasets if one["flights"]],
        }
    )


def _summarize(season: Season, result: SeasonResult) -> list[str]:
    lines = [
        *tabulate_flights(result.flights),
        *(f"{one.flight}: {one.problem}" for one in result.flights if one.problem),
    ]
    lines.append(f"The table is {result.table}; the logs are in {season.state}")
    for one in (_describe_dataset(dataset) for dataset in result.collection.datasets if dataset.rows):
        counts = f"{pluralize(len(one['flights']), 'flight')}, {one['points']} points"
        lines.append(f"{one['path']}: {counts}, {one['crs']}")
    return lines


def _describe_dataset(dataset: FlightDataset) -> dict[str, Any]:
    return {
        "path": dataset.location,
        "flights": list(dataset.rows),
        "points": sum(row["points"] for row in dataset.rows.values()),
        "crs": crs_label(dataset.crs) if dataset.crs else None,
    }
