"""The points of a run as a flight of a dataset."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from pyproj import CRS

from pipeline.engine._acceptance import refuse_unaccepted
from pipeline.engine.assessment import assess
from pipeline.engine.digests import digest_json
from pipeline.engine.errors import (
    InputError,
    MissingInformationError,
    UsageError,
    quote,
)
from pipeline.engine.facts import require
from pipeline.engine.progress import say
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.tables import read_table
from pipeline.engine.verdict import verdict_fields
from pipeline.exports.flight_dataset import FlightDataset, find_first_time_ns, has_automatic_id
from pipeline.geodesy.crs import crs_height_datum, parse_crs
from pipeline.geodesy.crs_texts import crs_label
from pipeline.geodesy.enu import is_engineering
from pipeline.geodesy.units import horizontal_part, metres_per_unit
from pipeline.geodesy.vertical_datums import TAKEOFF, UNCONVERTIBLE, UNKNOWN
from pipeline.points.geoparquet import PointDataset
from stages.runs._delivery import find_acceptance
from stages.runs.results import check_same_results, convert_run_points, digest_results, open_points

# UTM stays below this in the zones beside its own, except near the equator.
_MOST_STRETCH = 0.01
_OTHER_CRS = "collect it into another folder, or give a --crs for all flights"


@dataclass(frozen=True, slots=True)
class RunPoints:
    """The sparse or the dense ones."""

    folder: RunFolder
    points: PointDataset

    @property
    def flight_id(self) -> str:
        """As in its points."""
        return require(self.points.label).flight_id

    @property
    def is_named(self) -> bool:
        """Whether the user has chosen its id."""
        return not has_automatic_id(
            {"flight_id": self.flight_id, "inputs": json.dumps(require(self.points.label).inputs)}
        )

    def spans_time(self, first_ns: int, last_ns: int) -> bool:
        """Whether it was in the air at some time between these."""
        own_first_ns = find_first_time_ns(self.points)
        return own_first_ns is not None and own_first_ns <= last_ns and first_ns <= require(self.points.last_time_ns)

    def read_photo_digests(self) -> list[str]:
        """None if the run was cut down to its points."""
        try:
            return list(read_table(self.folder.output_path("frames"), "frames")["image_sha256"].to_pylist())
        except InputError:
            return []


def open_run_points(run: Path, *, dense: bool) -> RunPoints:
    """Raises an error if the run has no such points, or fails `[accept]`."""
    points = open_points(run, dense=dense)
    refuse_unaccepted(find_acceptance(RunFolder(run)), run)
    return RunPoints(RunFolder(run, shows_unused=dense), points)


def collect_flight(dataset: FlightDataset, flight: RunPoints, crs: str | None, name: str | None = None) -> str:
    """Adds or replaces a flight, with the `name` of its card; returns what was done."""
    folder, verdict = flight.folder, flight.folder.judgement
    if verdict and verdict.needs_warning:
        say(f"warning: {name or flight.flight_id}: {verdict.describe()}")
    errors = assess(folder.facts)
    key = digest_json([digest_results(folder), verdict_fields(verdict), errors.to_json()])
    held_name = dataset.rows.get(flight.flight_id, {}).get("name")
    if dataset.has(flight.flight_id, key) and name in (None, held_name):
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
    dataset.add(points, key, verdict, errors, flight.read_photo_digests(), name or held_name)
    return f"{done}, {points.rows} points"


def _convert(flight: RunPoints, crs: CRS | str | None) -> PointDataset:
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


def check_dataset(dataset: FlightDataset, product: str, crs: str | None) -> None:
    """Raises a UsageError if it has another product or CRS."""
    wanted = parse_crs(crs, "--crs") if crs else None
    if dataset.crs is None:
        return
    held = next(iter(dataset.rows.values()))["product"]
    if held != product or wanted not in (None, dataset.crs, horizontal_part(dataset.crs)):
        raise UsageError(
            "E-COLLECT-02", "the dataset has another product or CRS", found=f"{held} in {crs_label(dataset.crs)}",
            hint=f"use --product {held} without --crs, or choose a new folder",
        )  # fmt: skip


def list_dataset_doubts(dataset: FlightDataset) -> Iterator[str]:
    """The warnings on a whole dataset."""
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
