"""`epitransfer collect`: many flights as one GeoParquet dataset."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import typer

from epitransfer.pipeline.core.errors import (
    EpiTransferError,
    MissingInformationError,
    OutOfDateError,
    UnusableMapError,
    UsageError,
)
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum
from epitransfer.pipeline.core.geodesy.crs_texts import crs_label
from epitransfer.pipeline.core.geodesy.vertical_datums import UNCONVERTIBLE
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset
from epitransfer.stages.commands.dataset_update import StoredFlight, store_flights, withhold_flight
from epitransfer.stages.commands.export_requests import check_destination
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.commands.run_points import (
    RunPoints,
    add_flight,
    check_dataset,
    fit_flight,
    list_dataset_doubts,
    open_run_points,
    open_unfit_flight,
    warn_of_flight,
)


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
    plain: Annotated[
        bool, typer.Option("--plain", help="A new dataset gets points/ID.parquet, not points/ID/points.parquet.")
    ] = False,
    strict: Strict = True,
) -> None:
    """Adds or replaces flights. Those that cannot be taken are named after the others are written."""
    folder = OutputFolder(to)
    if "://" not in to:
        check_destination(runs[0], Path(to) / "points")
    show = say if as_json else typer.echo
    flights, refused = _open_flights(runs, dense=product == "dense", strict=strict)
    _withhold_unfit(folder, [*map(Path, refused)])
    if not flights and len(refused) == 1:
        raise next(iter(refused.values()))
    with folder.open_scratch() as scratch:
        dataset = FlightDataset(folder, scratch, is_plain=plain)
        check_dataset(dataset, product, crs, is_plain=plain)
        _check_ids(dataset, flights)
        stored, unfit = store_flights(flights, partial(_store, dataset, crs), [dataset])
    refused |= {f"{flight.flight_id} ({flight.folder.root})": error for flight, error in unfit.items()}
    outcomes = {one.flight.flight_id: _describe_outcome(one) for one in stored}
    for flight_id, outcome in outcomes.items():
        show(f"{flight_id}: {outcome}")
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


def _withhold_unfit(folder: OutputFolder, runs: Sequence[Path]) -> None:
    unfit = [*filter(None, map(open_unfit_flight, runs))]
    if unfit and FlightDataset(folder).rows:
        with folder.open_scratch() as scratch:
            dataset = FlightDataset(folder, scratch)
            for flight in unfit:
                withhold_flight(flight, dataset)
            dataset.write_catalogue()


def _store(dataset: FlightDataset, crs: str | None, flight: RunPoints) -> StoredFlight:
    warn_of_flight(flight)
    if flight.is_current_in(dataset):
        return StoredFlight(flight, dataset, "up to date")
    if dataset.crs and not _has_gained_datum(dataset, flight):
        points = fit_flight(flight, dataset.crs)
    else:
        points = fit_flight(flight, crs)
        dataset.crs = points.crs
    return StoredFlight(flight, dataset, add_flight(dataset, flight, points))


def _has_gained_datum(dataset: FlightDataset, flight: RunPoints) -> bool:
    """Only if no other flight needs the old heights."""
    held, own = crs_height_datum(require(dataset.crs)), crs_height_datum(flight.points.crs)
    return dataset.rows.keys() == {flight.flight_id} and held in UNCONVERTIBLE and own != held


def _describe_outcome(stored: StoredFlight) -> str:
    if not stored.replaced:
        return stored.outcome
    return f"{stored.outcome}; it replaces {', '.join(stored.replaced)}, an earlier state of that flight"


def _open_flights(
    runs: Sequence[Path], *, dense: bool, strict: bool
) -> tuple[list[RunPoints], dict[str, EpiTransferError]]:
    """The flights, and the errors of the runs that give none."""
    flights = []
    refused: dict[str, EpiTransferError] = {}
    for run in {run.resolve(): run for run in runs}.values():
        try:
            flights.append(open_run_points(run, dense=dense, strict=strict))
        except EpiTransferError as error:
            refused[str(run)] = error
    # Heights without a datum must not decide that of the dataset.
    flights.sort(key=lambda flight: crs_height_datum(flight.points.crs) in UNCONVERTIBLE)
    return flights, refused


def _explain_refusals(refused: dict[str, EpiTransferError]) -> EpiTransferError:
    kinds = {type(error) for error in refused.values()}
    kind: type[EpiTransferError] = MissingInformationError
    if kinds <= {UnusableMapError, OutOfDateError}:
        kind = OutOfDateError if OutOfDateError in kinds else UnusableMapError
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
