"""`epitransfer collect`: many flights as one GeoParquet dataset."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

import typer
from pyproj import CRS

from pipeline.engine._acceptance import refuse_unaccepted
from pipeline.engine.assessment import assess
from pipeline.engine.digests import digest_json
from pipeline.engine.errors import (
    EpiTransferError,
    InputError,
    MissingInformationError,
    UnusableMapError,
    UsageError,
    quote,
)
from pipeline.engine.facts import require
from pipeline.engine.output_folder import OutputFolder
from pipeline.engine.progress import pluralize, say
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.tables import read_table
from pipeline.engine.verdict import verdict_fields
from pipeline.exports.flight_dataset import FlightDataset
from pipeline.geodesy.crs import crs_height_datum, parse_crs
from pipeline.geodesy.crs_texts import crs_label
from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import horizontal_part, metres_per_unit
from pipeline.geodesy.vertical_datums import TAKEOFF, UNCONVERTIBLE, UNKNOWN
from pipeline.points.geoparquet import PointDataset
from stages.commands.export_requests import check_destination
from stages.commands.json_output import format_json
from stages.runs._delivery import find_acceptance
from stages.runs.results import check_same_results, convert_run_points, digest_results, open_points

# UTM stays below this in the zones beside its own, except near the equator.
_MOST_STRETCH = 0.01
_OTHER_CRS = "collect it into another folder, or give a --crs for all flights"


@dataclass(frozen=True, slots=True)
class _RunPoints:
    folder: RunFolder
    points: PointDataset

    @property
    def flight_id(self) -> str:
        return require(self.points.label).flight_id

    def read_photo_digests(self) -> list[str]:
        """None if the run was cut down to its points."""
        try:
            return list(read_table(self.folder.output_path("frames"), "frames")["image_sha256"].to_pylist())
        except InputError:
            return []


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
        _check_options(dataset, product, crs)
        _check_ids(dataset, flights)
        given_ids = {flight.flight_id for flight in flights}
        for flight in flights:
            try:
                outcome = _collect_flight(dataset, flight, crs)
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
    warnings = list(_list_doubts(dataset))
    for text in warnings:
        say(f"warning: {text}")
    if as_json:
        whole = {"dataset": to, "flights": list(dataset.rows), "points": total, "crs": label}
        reasons = {name: error.message for name, error in refused.items()}
        typer.echo(format_json(whole | {"collected": outcomes, "refused": reasons, "warnings": warnings}))
    if refused:
        raise _explain_refusals(refused)


def _open_flights(runs: Sequence[Path], *, dense: bool) -> tuple[list[_RunPoints], dict[str, EpiTransferError]]:
    """The flights, and the errors of the runs that give none."""
    flights = []
    refused: dict[str, EpiTransferError] = {}
    for run in {run.resolve(): run for run in runs}.values():
        try:
            points = open_points(run, dense=dense)
            refuse_unaccepted(find_acceptance(RunFolder(run)), run)
            flights.append(_RunPoints(RunFolder(run, shows_unused=dense), points))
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


def _collect_flight(dataset: FlightDataset, flight: _RunPoints, crs: str | None) -> str:
    folder, verdict = flight.folder, flight.folder.judgement
    if verdict and verdict.needs_warning:
        say(f"warning: {flight.flight_id}: {verdict.describe()}")
    errors = assess(folder.facts)
    key = digest_json([digest_results(folder), verdict_fields(verdict), errors.to_json()])
    if dataset.has(flight.flight_id, key):
        return "up to date"
    done = "replaced" if flight.flight_id in dataset.rows else "added"
    wanted = dataset.crs or crs
    if dataset.crs and dataset.rows.keys() == {flight.flight_id} and crs_height_datum(dataset.crs) in UNCONVERTIBLE:
        # The flight may have gained a datum, and no other one needs the old heights.
        wanted = wanted if crs_height_datum(flight.points.crs) == crs_height_datum(dataset.crs) else crs
    points = _convert(flight, wanted)
    if points is not flight.points:
        _check_scale(flight.flight_id, points, is_wanted=crs is not None)
    check_same_results(folder)
    if wanted is not dataset.crs:
        dataset.crs = points.crs
    dataset.add(points, key, verdict, errors, flight.read_photo_digests())
    return f"{done}, {points.rows} points"


def _convert(flight: _RunPoints, crs: CRS | str | None) -> PointDataset:
    """Raises a MissingInformationError if that is not possible."""
    points = flight.points
    hint = "tie such a flight with refine.control_points or refine.reference, or collect it into another folder"
    if is_engineering(points.crs):
        raise MissingInformationError("E-COLLECT-04", "it is in a local frame", hint=hint)
    if crs is None or crs == points.crs:
        return points
    if isinstance(crs, CRS):
        own, wanted = map(crs_height_datum, (points.crs, crs))
        if own != wanted and {own, wanted} & {*UNCONVERTIBLE}:
            if own not in (TAKEOFF, UNKNOWN):
                hint = (
                    f"start a dataset with its heights: epitransfer collect {quote(flight.folder.root)} --to NEW_FOLDER"
                )
            raise MissingInformationError("E-COLLECT-04", f"its heights are {own}, and not {wanted}", hint=hint)
    try:
        return convert_run_points(flight.folder, points, crs)
    except UsageError as error:
        hint = _OTHER_CRS if isinstance(crs, CRS) else "leave out --crs, or give a projected CRS that covers the site"
        raise MissingInformationError("E-COLLECT-04", error.message, hint=hint) from error


def _check_scale(flight_id: str, points: PointDataset, *, is_wanted: bool) -> None:
    """PROJ also converts a flight into the UTM zone of another continent."""
    stretch = abs(metres_per_unit(points.crs) / points.ground_scale() - 1.0)[:2].max()
    if stretch > _MOST_STRETCH:
        text = f"at its place, the CRS stretches lengths by {100.0 * stretch:.0f} %"
        if not is_wanted:
            raise MissingInformationError("E-COLLECT-04", text, hint=_OTHER_CRS)
        say(f"warning: {flight_id}: {text}")


def _check_options(dataset: FlightDataset, product: str, crs: str | None) -> None:
    wanted = parse_crs(crs, "--crs") if crs else None
    if dataset.crs is None:
        return
    held = next(iter(dataset.rows.values()))["product"]
    if held != product or wanted not in (None, dataset.crs, horizontal_part(dataset.crs)):
        raise UsageError(
            "E-COLLECT-02", "the dataset has another product or CRS", found=f"{held} in {crs_label(dataset.crs)}",
            hint=f"use --product {held} without --crs, or choose a new folder",
        )  # fmt: skip


def _check_ids(dataset: FlightDataset, flights: Sequence[_RunPoints]) -> None:
    """Some disks do not tell capitals from small letters."""
    ids = [one.flight_id for one in flights]
    counts = Counter(name.casefold() for name in [*ids, *dataset.rows.keys() - ids])
    if twins := [one for one in flights if counts[one.flight_id.casefold()] > 1]:
        raise UsageError(
            "E-COLLECT-03", f"two flights have the id {twins[0].flight_id}",
            where=", ".join(str(one.folder.root) for one in twins),
            hint="leave one out, or rename it: epitransfer run --out RUN --set ingest.flight_id=NAME",
        )  # fmt: skip


def _list_doubts(dataset: FlightDataset) -> Iterator[str]:
    if len(dataset.rows) > 1 and crs_height_datum(require(dataset.crs)) in UNCONVERTIBLE:
        yield f"these flights have no height datum, so each has its own zero of z: {', '.join(dataset.rows)}"
    # A flight gets another id if it is renamed, or if a photo is changed or removed.
    by_trait = defaultdict(list)
    for flight_id, row in dataset.rows.items():
        photos = [one["sha256"] for one in json.loads(row["inputs"])[:1]]
        for trait in {*photos, row["first_time"], row["last_time"]} - {None}:
            by_trait[trait].append(flight_id)
    for names in sorted({" and ".join(ids[:2]) for ids in by_trait.values() if len(ids) > 1}):
        yield f"{names} may be one flight. To remove one, delete its folder in points/, and collect the other again"
