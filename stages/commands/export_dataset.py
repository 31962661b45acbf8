"""`epitransfer export DATASET`: cuts one file of points out of many flights."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UnusableMapError, UsageError, quote
from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.output_folder import OutputFolder
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum, height_datum_hint
from epitransfer.pipeline.core.geodesy.vertical_datums import CONTROL, UNCONVERTIBLE
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import convert_points
from epitransfer.pipeline.core.points.selection import empty_area_error, filter_points
from epitransfer.pipeline.core.progress import list_first, pluralize, say
from epitransfer.pipeline.products.exports.cut_verdicts import have_one_takeoff, is_fit, judge_cut, name_flight
from epitransfer.pipeline.products.exports.dataset_photos import PHOTOS_FILE
from epitransfer.pipeline.products.exports.files import new_file, refuse_existing, temporary_folder_beside
from epitransfer.pipeline.products.exports.flight_dataset import FlightDataset, read_footprint
from epitransfer.pipeline.products.exports.formats import FormatKind
from epitransfer.pipeline.products.measuring.areas import place_area
from epitransfer.schemas.points import BBOX
from epitransfer.stages.commands.export_requests import Export, ExportRequest
from epitransfer.stages.engine.delivery import WAY_ROUND

_Row = Mapping[str, Any]


def export_dataset(
    location: Path | str, request: ExportRequest, flights: Sequence[str], *, overwrite: bool, strict: bool
) -> Export:
    """Opens only the files of the flights that are asked for and touch the area. Without `flights`, all count."""
    _check_request(Path(location), request)
    refuse_existing(request.to, overwrite=overwrite)
    folder = OutputFolder(location)
    dataset = FlightDataset(folder)
    if dataset.has_damaged_table:
        raise InputError(
            "E-EXPORT-64", "a file of the dataset is damaged", where=folder.locate("flights.parquet"),
            hint=f"collect any of its runs again: epitransfer collect RUN --to {quote(folder.location)}; "
            "or delete this table, because each flight has a copy of its row",
        )  # fmt: skip
    rows = _select_flights(dataset, flights, folder.location)
    area = place_area(request.area, require(dataset.crs), _join_bounds(rows)) if request.area else None
    if area is not None and not (rows := [row for row in rows if area.intersects(read_footprint(row))]):
        raise empty_area_error("no flight has points there")

    request.to.parent.mkdir(parents=True, exist_ok=True)
    with temporary_folder_beside(request.to) as scratch, _damaged_flights(folder, rows, scratch):
        row_by_file = {folder.fetch(row["file"], scratch): row for row in rows}
        points = PointDataset(scratch, files=list(row_by_file))
        if len(rows) > 1:
            # The settings and the datum of one flight are not those of the file.
            points.label = None
        points = filter_points(points, area, request.max_quality, request.max_sigma)
        rows = [row_by_file[file] for file in points.files]
        if strict:
            _refuse_unfit(rows, folder.location)
        _refuse_several_zeros(rows, crs_height_datum(points.crs), folder.location)
        if request.crs:
            points = _convert(points, request.crs)

        judgement = judge_cut(rows)
        options = {"plain": True} if request.plain else {}
        with new_file(request.to, points.crs, overwrite=overwrite, export_format=request.format) as path:
            request.format.write(points, path, verdict=judgement, **options)
    summary = f"{points.rows} points of {pluralize(len(rows), 'flight')}: {list_first([*map(name_flight, rows)])}"
    return Export(request.to, Product(rows[0]["product"]), summary, judgement)


@contextmanager
def _damaged_flights(folder: OutputFolder, rows: Sequence[_Row], scratch: Path) -> Iterator[None]:
    """Names the flight of a file that cannot be read. The reader's own hint is for a run."""
    try:
        yield
    except InputError as error:
        for row in rows:
            if Path(error.where) in (Path(folder.locate(row["file"])), scratch / row["file"]):
                raise InputError(
                    "E-EXPORT-64", "a file of the dataset is damaged", where=folder.locate(row["file"]),
                    found=error.found,
                    hint=f"collect {name_flight(row)} again: epitransfer collect RUN --to {quote(folder.location)}"
                    f"{' --product dense' if row['product'] == Product.DENSE else ''}, or repeat its season; "
                    "or choose the other flights with --flight",
                ) from error  # fmt: skip
        raise


def _convert(points: PointDataset, crs: str) -> PointDataset:
    try:
        converted, messages = convert_points(points, crs, None, {})
    except MissingInformationError as error:
        # A dataset has no settings.
        advice = [part for part in error.hint.split("; or ") if "--set" not in part]
        error.hint = "; or ".join([*advice, "export the flights from their runs, which can state a geoid or a datum"])
        raise
    for message in messages:
        say(message)
    return converted


def _check_request(folder: Path, request: ExportRequest) -> None:
    if request.format.kind is not FormatKind.POINTS or request.product is Product.TERRAIN or request.classes:
        raise UsageError(
            "E-EXPORT-11", "a dataset has only points, without classes", where=str(folder),
            expected="a format of points, such as .laz, .gpkg or .csv", hint="export other products from the run",
        )  # fmt: skip
    if (folder / "cards").is_dir() and not (folder / "points").is_dir():
        raise UsageError(
            "E-EXPORT-11", "this is a season, not a dataset", where=str(folder),
            hint=f"export one that the column `dataset` of flights.csv names, such as {quote(folder / 'dataset')}",
        )  # fmt: skip
    target, root = request.to.resolve(), folder.resolve()
    if target.is_relative_to(root / "points") or target in (root / "flights.parquet", root / PHOTOS_FILE):
        raise UsageError(
            "E-EXPORT-06", "cannot export into the files of the dataset", where=str(request.to),
            hint=f"--to {root.parent / target.name}",
        )  # fmt: skip
    request.format.check_installed()


def _select_flights(dataset: FlightDataset, wanted: Sequence[str], location: str) -> list[_Row]:
    """By their ids, or by the names of their cards."""
    rows = list(dataset.rows.values())
    known = {name for row in rows for name in (row["flight_id"], row["name"])}
    if (unknown := [name for name in wanted if name not in known]) or not rows:
        raise UsageError(
            "E-EXPORT-11", "the dataset has no such flight", where=location, found=list_first(unknown),
            expected=list_first([*map(name_flight, rows)]),
            hint="in a season, the column `dataset` of flights.csv names the dataset of each flight",
        )  # fmt: skip
    return [row for row in rows if not wanted or {row["flight_id"], row["name"]} & {*wanted}]


def _join_bounds(rows: Sequence[_Row]) -> list[float]:
    bounds = np.array([[row[side.name] for side in BBOX] for row in rows])
    return [*bounds[:, :3].min(axis=0), *bounds[:, 3:].max(axis=0)]


def _refuse_unfit(rows: Sequence[_Row], location: str) -> None:
    if unfit := [name_flight(row) for row in rows if not is_fit(row)]:
        raise UnusableMapError(
            "E-VERDICT-01", "some flights are unfit or out of date; nothing was delivered", where=location,
            found=list_first(unfit), hint=f"choose the others with --flight; or, {WAY_ROUND}",
        )  # fmt: skip


def _refuse_several_zeros(rows: Sequence[_Row], datum: str, location: str) -> None:
    """The file would have a step between its flights that no sigma covers."""
    if len(rows) > 1 and datum in UNCONVERTIBLE and not have_one_takeoff(rows):
        tie = "give each a height datum with ingest.takeoff_height_m, refine.control_points or refine.reference"
        raise MissingInformationError(
            "E-EXPORT-63", "each of these flights has its own zero of heights, such as its take-off",
            where=location, found=list_first([*map(name_flight, rows)]), expected="one flight, or one height datum",
            hint=f"cut one at a time, as with --flight {quote(rows[0]['flight_id'])}; or "
            f"{height_datum_hint(datum) if datum == CONTROL else tie}, and collect them into a new folder",
        )  # fmt: skip
