"""`epitransfer collect`: many flights as one GeoParquet dataset."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Literal

import typer

from pipeline.engine.errors import (
    EpiTransferError,
    InputError,
    MissingInformationError,
    UnusableMapError,
    UsageError,
)
from pipeline.engine.output_folder import OutputFolder
from pipeline.engine.progress import pluralize, say
from pipeline.exports.flight_dataset import FlightDataset
from pipeline.geodesy.crs import crs_height_datum
from pipeline.geodesy.crs_texts import crs_label
from pipeline.geodesy.vertical_datums import UNCONVERTIBLE
from stages.commands._run_points import RunPoints, check_dataset, collect_flight, list_dataset_doubts, open_run_points
from stages.commands.export_requests import check_destination
from stages.commands.json_output import format_json


def command(
    runs: Annotated[list[Path], typer.Argument(metavar="RUN...", help="Run folders.")],
    to: Annotated[str, typer.Option("--to", metavar="FOLDER", help="The dataset: a path, or s3://BUCKET/FOLDER.")],
    product: Annotated[
        Literal["points", "dense"], typer.Option(case_sensitive=False, help="The sparse or the dense points.")
    ] = "points",
    crs: Annotated[
        str | None, typer.Option(metavar="EPSG:N", help="Of a new dataset; default: that of the first flight.")
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")] = False,
) -> None:
    """Adds or replaces flights. Those that cannot be taken are named after the others are written."""
    folder = OutputFolder(to)
    if "://" not in to:
        check_destination(runs[0], Path(to) / "points")
    show = say if as_json else typer.echo
    flights, refused = _open_flights(runs, dense=product == "dense")
    outcomes = {}
    with folder.open_scratch() as scratch:
        dataset = FlightDataset(folder, scratch)
        check_dataset(dataset, product, crs)
        _check_ids(dataset, flights)
        given_ids = {flight.flight_id for flight in flights}
        for flight in flights:
            try:
                outcome = collect_flight(dataset, flight, crs)
            except (InputError, MissingInformationError) as error:
                refused[f"{flight.flight_id} ({flight.folder.root})"] = error
                continue
            if outgrown := dataset.remove_outgrown(flight.flight_id, flight.read_photo_digests(), given_ids):
                outcome += f"; it replaces {', '.join(outgrown)}, which had fewer of its photos"
            outcomes[flight.flight_id] = outcome
            show(f"{flight.flight_id}: {outcome}")
        dataset.write_catalogue()
    total = sum(row["points"] for row in dataset.rows.values())
    label = crs_label(dataset.crs) if dataset.crs else None
    if label:
        show(f"{to}: {pluralize(len(dataset.rows), 'flight')}, {total} points, {label}")
    warnings = list(list_dataset_doubts(dataset))
    for text in warnings:
        say(f"warning: {text}")
    if as_json:
        whole = {"dataset": to, "flights": list(dataset.rows), "points": total, "crs": label}
        reasons = {name: error.message for name, error in refused.items()}
        typer.echo(format_json(whole | {"collected": outcomes, "refused": reasons, "warnings": warnings}))
    if refused:
        raise _explain_refusals(refused)


def _open_flights(runs: Sequence[Path], *, dense: bool) -> tuple[list[RunPoints], dict[str, EpiTransferError]]:
    """The flights, and the errors of the runs that give none."""
    flights = []
    refused: dict[str, EpiTransferError] = {}
    for run in {run.resolve(): run for run in runs}.values():
        try:
            flights.append(open_run_points(run, dense=dense))
        except EpiTransferError as error:
            refused[str(run)] = error
    if not flights and len(refused) == 1:
        raise next(iter(refused.values()))
    # Heights without a datum must not decide that of the dataset.
    flights.sort(key=lambda flight: crs_height_datum(flight.points.crs) in UNCONVERTIBLE)
    return flights, refused


def _explain_refusals(refused: dict[str, EpiTransferError]) -> EpiTransferError:
    are_unfit = all(isinstance(error, UnusableMapError) for error in refused.values())
    kind = UnusableMapError if are_unfit else MissingInformationError
    return kind(
        "E-COLLECT-04",
        f"{pluralize(len(refused), 'flight')} cannot be added to the dataset",
        found="; ".join(f"{name}: {error.message}" for name, error in refused.items()),
        hint="; ".join(dict.fromkeys(error.hint for error in refused.values())),
    )


def _check_ids(dataset: FlightDataset, flights: Sequence[RunPoints]) -> None:
    """Some disks do not tell capitals from small letters."""
    ids = [one.flight_id for one in flights]
    counts = Counter(name.casefold() for name in [*ids, *dataset.rows.keys() - ids])
    if twins := [one for one in flights if counts[one.flight_id.casefold()] > 1]:
        raise UsageError(
            "E-COLLECT-03", f"two flights have the id {twins[0].flight_id}",
            where=", ".join(str(one.folder.root) for one in twins),
            hint="leave one out, or rename it: epitransfer run --out RUN --set ingest.flight_id=NAME",
        )  # fmt: skip
