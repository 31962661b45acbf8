"""The points of a run as a flight of a dataset."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import pyarrow as pa
from pyproj import CRS

from epitransfer.pipeline.core.errors import (
    EpiTransferError,
    InputError,
    MissingInformationError,
    UsageError,
    quote,
)
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight_days import is_later_day
from epitransfer.pipeline.core.geodesy.crs import crs_height_datum, parse_crs
from epitransfer.pipeline.core.geodesy.crs_texts import crs_label
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.units import horizontal_part, metres_per_unit
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF, UNCONVERTIBLE, UNKNOWN
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import points_transform
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.inputs.readers.files import as_list
from epitransfer.pipeline.products.exports.dataset_photos import hide_folders, tabulate_photos
from epitransfer.pipeline.products.exports.flight_dataset import (
    FlightDataset,
    find_first_time_ns,
    has_automatic_id,
    shorten_digests,
)
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import Judgement, is_unusable, verdict_fields
from epitransfer.schemas.photos import PHOTOS
from epitransfer.stages.engine.delivery import judge_delivery, judge_map
from epitransfer.stages.engine.results import (
    check_same_results,
    convert_run_points,
    digest_results,
    open_points,
    read_geoid,
)
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import stored_configuration

# UTM stays below this in the zones beside its own, except near the equator.
_MOST_STRETCH = 0.01
_OTHER_CRS = "collect it into another folder, or give a --crs for all flights"


@dataclass(frozen=True, eq=False)
class RunPoints:
    """The sparse or the dense ones."""

    folder: RunFolder
    points: PointDataset
    judgement: Judgement | None
    card: str | None = None  # its name in a season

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

    @cached_property
    def photos(self) -> dict[str, int | None]:
        """The time of each photo by its shortened digest; none if the run was cut down to its points."""
        try:
            frames = read_table(self.folder.output_path("frames"), "frames")
        except InputError:
            return {}
        pairs = zip(frames["image_sha256"].to_pylist(), frames["time"].cast(pa.int64()).to_pylist(), strict=True)
        return {digest: time_ns for whole, time_ns in pairs for digest in shorten_digests([whole])}

    def continues(self, photos: Collection[str]) -> bool:
        """Whether it has some of these photos, and no others of a later day. Those would make a new flight."""
        shared_ns = [time_ns for digest, time_ns in self.photos.items() if digest in photos]
        last_ns, last_shared_ns = (max(filter(None, some), default=None) for some in (self.photos.values(), shared_ns))
        return bool(shared_ns) and not is_later_day(last_ns, last_shared_ns)

    @cached_property
    def key(self) -> str:
        """Changes with its points, their verdict and their errors."""
        folder = self.folder
        return digest_json([digest_results(folder), verdict_fields(self.judgement), assess(folder.facts).to_json()])

    def is_current_in(self, dataset: FlightDataset) -> bool:
        """Whether a dataset has these very points, with their photos and the name of their card."""
        if not (dataset.photos.has(self.flight_id, self.key) and dataset.has(self.flight_id, self.key)):
            return False
        return self.card in (None, dataset.rows[self.flight_id]["name"])


def open_run_points(run: Path, *, dense: bool, strict: bool, card: str | None = None) -> RunPoints:
    """Raises an error if the run has no such points, or if they may not be delivered."""
    points = open_points(run, dense=dense)
    judgement = judge_delivery(RunFolder(run), strict=strict).require()
    return RunPoints(RunFolder(run, shows_unused=dense), points, judgement, card)


def open_unfit_flight(run: Path, card: str | None = None) -> RunPoints | None:
    """The flight of a run whose map is unusable or fails `[accept]`; None for any other folder."""
    with suppress(EpiTransferError):
        judgement = judge_map(RunFolder(run))
        if judgement and (judgement.is_refused or is_unusable(judgement)):
            return RunPoints(RunFolder(run), open_points(run, alone=True), judgement, card)
    return None


def warn_of_flight(flight: RunPoints) -> None:
    """Of its verdict."""
    if (verdict := flight.judgement) and verdict.needs_warning:
        say(f"warning: {flight.card or flight.flight_id}: {verdict.describe()}")


def fit_flight(flight: RunPoints, crs: CRS | str | None) -> PointDataset:
    """Its points in the CRS of a dataset, or of --crs; raises a MissingInformationError if they do not fit that."""
    points = _convert(flight, crs)
    if points is not flight.points:
        _check_scale(points)
    return points


def add_flight(dataset: FlightDataset, flight: RunPoints, points: PointDataset) -> str:
    """Adds or replaces a flight with the points of `fit_flight`; returns what was done."""
    folder = flight.folder
    check_same_results(folder)
    held = dataset.rows.get(flight.flight_id)
    name = flight.card or (held and held["name"])
    takeoff_m = folder.facts.ingest.takeoff_altitude_m
    dataset.add(points, flight.key, flight.judgement, assess(folder.facts), flight.photos, name or None, takeoff_m)
    try:
        dataset.photos.add(flight.flight_id, flight.key, _tabulate_photos(flight, points))
    except MissingInformationError as error:
        say(f"warning: the photos of {flight.flight_id} are left out: {error.message}. To add them: {error.hint}")
    return f"{'replaced' if held else 'added'}, {points.rows} points"


def _tabulate_photos(flight: RunPoints, points: PointDataset) -> pa.Table:
    """In the CRS of `points`; no rows if the run was cut down to its points."""
    try:
        frames, poses = (read_table(flight.folder.output_path(name), name) for name in ("frames", "poses"))
    except InputError:
        return PHOTOS.empty_table()
    sources = as_list(stored_configuration(flight.folder).value("ingest.photos"))
    frames = hide_folders(frames, flight.folder.facts.ingest.photo_root or "", sources)
    transform = points_transform(points, read_geoid(flight.folder), flight.folder.facts)
    return tabulate_photos(flight.flight_id, frames, poses, transform)


def _convert(flight: RunPoints, crs: CRS | str | None) -> PointDataset:
    """Raises a MissingInformationError if that is not possible."""
    points = flight.points
    hint = (
        "place such a flight with ingest.takeoff_height_m, refine.control_points or refine.reference, or collect it "
        "into another folder"
    )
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


def _check_scale(points: PointDataset) -> None:
    """PROJ also converts a flight into the UTM zone of another continent."""
    stretch = abs(metres_per_unit(points.crs) / points.ground_scale() - 1.0)[:2].max()
    if stretch > _MOST_STRETCH:
        text = f"at its place, the CRS stretches lengths by {100.0 * stretch:.0f} %"
        raise MissingInformationError("E-COLLECT-04", text, hint="collect it into a new folder, without --crs")


def check_dataset(dataset: FlightDataset, product: str, crs: str | None, *, is_plain: bool = False) -> None:
    """Raises a UsageError if it has another product or CRS. It also keeps its layout, which needs only a note."""
    wanted = parse_crs(crs, "--crs") if crs else None
    if dataset.crs is None:
        return
    if is_plain and not dataset.is_plain:
        say(f"warning: --plain is not used, because {dataset.location} keeps its layout; choose a new folder")
    held = next(iter(dataset.rows.values()))["product"]
    if held != product or wanted not in (None, dataset.crs, horizontal_part(dataset.crs)):
        raise UsageError(
            "E-COLLECT-02", "the dataset has another product or CRS", found=f"{held} in {crs_label(dataset.crs)}",
            hint=f"{'leave out --crs' if held == product else f'use --product {held}'}, or choose a new folder",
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
