"""Runs and their results from Python. The commands call the same functions underneath."""

from __future__ import annotations

import logging
import os
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import pyarrow as pa
from pydantic import ValidationError
from pyproj import CRS

from epitransfer.pipeline.core.errors import EpiTransferError, InputError, UsageError, invalid_argument, quote
from epitransfer.pipeline.core.export_settings import ExportFile, parse_base
from epitransfer.pipeline.core.files.storage import refuse_url
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.geometry.arrays import Floats, Singles
from epitransfer.pipeline.core.points.geoparquet import mark_geometry
from epitransfer.pipeline.core.points.selection import has_sigma
from epitransfer.pipeline.core.progress import ProgressReporter, send_messages
from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.quality.assessment import Assessment, assess
from epitransfer.pipeline.quality.score_bases import read_common_scores, read_scores, read_sensitivity
from epitransfer.pipeline.quality.verdict import Judgement, Verdict, verdict_fields
from epitransfer.schemas import COMMON_SCORES, POINTS, SCORES, SENSITIVITY, TABLES
from epitransfer.stages.commands.app import environment_error
from epitransfer.stages.commands.child_process import call_in_child
from epitransfer.stages.commands.compare import write_comparison
from epitransfer.stages.commands.export import export_product
from epitransfer.stages.commands.marks import find_marks
from epitransfer.stages.commands.run import named_inputs, run_workflow
from epitransfer.stages.commands.run_volumes import measure_run
from epitransfer.stages.engine.config import Sections, absolute_paths
from epitransfer.stages.engine.delivery import find_acceptance, judge_delivery, judge_map
from epitransfer.stages.engine.registry import CONFIG_MODELS, OPTIONAL_STAGES, STAGES
from epitransfer.stages.engine.results import check_together, check_unchanged, open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import describe_staleness, stage_states, stored_configuration, stored_sections

if TYPE_CHECKING:
    from epitransfer.pipeline.products.measuring.volume import Volume

Location = str | os.PathLike[str]
Locations = Location | Iterable[Location] | None

_LOG = logging.getLogger("epitransfer")
# These tables come from the JSON files of a stage, which earlier versions have written too.
_JSON_TABLES = {
    SCORES.name: ("score", read_scores),
    COMMON_SCORES.name: ("score", read_common_scores),
    SENSITIVITY.name: ("sensitivity", read_sensitivity),
}


class StaleResultWarning(UserWarning):
    """Inputs or settings have changed since this result was made."""


class VerdictWarning(UserWarning):
    """This result is made of a map whose verdict is not `good`."""


def run(
    workflow: Location | None = None,
    *,
    out: Location,
    photos: Locations = None,
    logs: Locations = None,
    bags: Locations = None,
    videos: Locations = None,
    camera: Location | None = None,
    lidar: Location | None = None,
    settings: Mapping[str, Any] | None = None,
    dense: bool = False,
    first: str | None = None,
    last: str | None = None,
    jobs: int | None = None,
    scheduler: str | None = None,
    progress: bool = False,
    strict: bool = True,
    reference: Location | None = None,
) -> Run:
    """Processes a flight into the run folder `out`, like `epitransfer run`. What is up to date is skipped.

    Give a workflow file, or sources, or neither to continue a run. `settings` has keys such as "match.spacing_px".
    `first` and `last` name stages. With `progress`, messages go to stderr instead of the logger "epitransfer".
    A map that is unusable or fails `[accept]` raises an `UnusableMapError`, unless `strict` is false.
    """
    work = partial(
        run_workflow,
        RunFolder(_path(out)),
        None if workflow is None else _path(workflow),
        named_inputs(_listed(photos), _listed(logs), _listed(bags), _listed(videos), _plain(camera)),
        [("Python", _sections(settings or {}))],
        lidar=_plain(lidar), dense=dense, first=first, last=last, jobs=_jobs(jobs), scheduler=scheduler,
        strict=strict, reference=_plain(reference),
    )  # fmt: skip
    result = call_in_child(work, _listener(progress=progress))
    judgement = result.clearance.require()
    if result.exports:
        _warn_of_verdict(judgement)
    return open_run(out)


def season(
    folder: Location,
    *,
    flight: str | None = None,
    dataset: Location | None = None,
    sites: bool = True,
    settings: Mapping[str, Any] | None = None,
    jobs: int | None = None,
    scheduler: str | None = None,
    progress: bool = False,
    strict: bool = True,
    crs: str | None = None,
    plain: bool = False,
) -> pa.Table:
    """Maps all cards of a folder, like `epitransfer season`, and returns the rows of its `flights.csv`.

    If a flight fails, the others are finished first, and a `TooManyFailuresError` is raised then.
    Without `strict`, nothing is raised, and unfit maps are delivered too.
    """
    # Slow, and no other function needs them.
    from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions  # noqa: PLC0415
    from epitransfer.stages.commands.seasons.steps import map_season  # noqa: PLC0415

    overrides = [("Python", _sections(settings or {}))]
    options = SeasonOptions(
        flight, _plain(dataset), sites, overrides, scheduler, crs=crs, is_plain=plain, strict=strict
    )
    work = partial(map_season, Season(_path(folder), options), _jobs(jobs))
    result = call_in_child(work, _listener(progress=progress))
    if strict:
        result.raise_failures()
    return pa.Table.from_pylist([asdict(one) for one in result.flights])


def open_run(folder: Location) -> Run:
    """Opens a run folder, also one of an earlier version. Nothing is computed."""
    with _quietly():
        stored_sections(RunFolder(_path(folder)))
    return Run(_path(folder))


@dataclass(frozen=True, slots=True)
class Run:
    """A run folder. Every call reads what is there now.

    What gives points, depths or a measure refuses a map that is unfit or out of date, unless `strict` is false.
    A result that is given although it is out of date comes with a `StaleResultWarning`.
    """

    folder: Path

    @property
    def verdict(self) -> Verdict | None:
        """Whether the map can be relied on: "good", "check" or "unusable"; None before `fuse`."""
        with self._reading("fuse", "points") as folder:
            return judgement.verdict if (judgement := folder.judgement) else None

    @property
    def accepted(self) -> bool | None:
        """Whether the map meets `[accept]` of its workflow; None without that section."""
        with self._reading("fuse", "points") as folder:
            acceptance = find_acceptance(folder)
        return acceptance.is_accepted if acceptance else None

    @property
    def verdict_reasons(self) -> list[str]:
        """Why the verdict is not "good", and what to do; each begins with its kind and a colon."""
        with self._reading("fuse", "points") as folder:
            return list(verdict_fields(folder.judgement)["verdict_reasons"])

    @property
    def accuracy(self) -> str:
        """The verdict, what became a map, and how accurate it should be, in a few sentences; empty before `fuse`."""
        with self._reading("fuse", "points") as folder:
            return describe_accuracy(folder.manifest["stages"])

    @property
    def assessment(self) -> Assessment | None:
        """The errors of the map as numbers, each with its source; None before `fuse`."""
        with self._reading("fuse", "points") as folder:
            return assess(folder.facts) if folder.judgement else None

    @property
    def warnings(self) -> list[str]:
        """The warnings of all stages."""
        with _quietly():
            records = RunFolder(self.folder).manifest.get("stages", {})
        return [f"{name}: {text}" for name, record in records.items() for text in record.get("warnings", ())]

    @property
    def crs(self) -> CRS:
        """The coordinate system of the points, with its heights."""
        with _quietly():
            return open_points(self.folder, alone=True).crs

    def status(self) -> dict[str, str]:
        """For each stage of the workflow: "fresh", "stale", "missing" or "failed"."""
        with _quietly():
            folder = RunFolder(self.folder)
            return {name: state.status for name, state in stage_states(folder, stored_configuration(folder)).items()}

    def points(
        self,
        bbox: Sequence[float] | None = None,
        max_quality: int | None = None,
        *,
        dense: bool = False,
        max_sigma: float | None = None,
        strict: bool = True,
    ) -> pa.Table:
        """The sparse or the dense points; possibly none.

        `bbox` is (xmin, ymin, xmax, ymax) in `crs`; only its tiles are read. `max_quality` is 1 (best) to 4 (all).
        `max_sigma` limits `sigma_z_m`. `geopandas.GeoDataFrame.from_arrow` finds the geometry and its CRS.
        """
        if bbox is not None and not _is_box(bbox):
            raise invalid_argument("bbox", str(bbox), "(xmin, ymin, xmax, ymax)")
        if max_quality not in (None, 1, 2, 3, 4):
            raise invalid_argument("max_quality", repr(max_quality), "1, 2, 3 or 4")
        if max_sigma is not None and not (isinstance(_plain(max_sigma), int | float) and max_sigma > 0.0):
            raise invalid_argument("max_sigma", repr(max_sigma), "metres above 0")

        def select(table: pa.Table) -> pa.Table:
            if max_quality is not None:
                table = table.filter(table["quality"].to_numpy() <= max_quality)
            return table if max_sigma is None else table.filter(has_sigma(max_sigma, table))

        with self._delivering("dense" if dense else "fuse", "points", strict=strict):
            points = open_points(self.folder, dense=dense, alone=True)
            tables = [*map(select, points.within(bbox))] or [POINTS.empty_table()]
            return mark_geometry(pa.concat_tables(tables), points.crs)

    def table(self, name: str) -> pa.Table:
        """A whole table, such as "frames", "poses" or "depths". `epitransfer schema` explains the columns."""
        if name in _JSON_TABLES:
            writer, read = _JSON_TABLES[name]
            with self._reading(writer, name) as folder:
                return read(folder.output_path(STAGES[writer].outputs[0]))
        writers = {table: stage.name for stage in STAGES.values() for table in stage.outputs if table in TABLES}
        if name not in writers:
            raise UsageError("E-SCHEMA-01", f"unknown table {name}", expected=", ".join([*writers, *_JSON_TABLES]))
        if name == POINTS.name:
            return self.points(strict=False)
        with self._reading(writers[name], name) as folder:
            if name in folder.cleaned:
                raise InputError(
                    "E-TABLE-01", f"the table {name} was deleted to save space", where=str(self.folder),
                    hint=f"write it again: epitransfer {writers[name]} {quote(self.folder)}",
                )  # fmt: skip
            return read_table(folder.output_path(name), name)

    def sparse_depths(self, frame_id: str, *, strict: bool = True) -> tuple[Floats, Floats, Floats]:
        """Pixels (n, 2), depths (n,) and sigmas (n,) in metres, of all points that were measured in a photo."""
        from epitransfer.pipeline.products.exports.sparse_depths import read_sparse_depths  # noqa: PLC0415 - slow to import

        with self._delivering("fuse", "observations", strict=strict) as folder:
            check_unchanged(folder, "observations")
            return read_sparse_depths(self.folder, frame_id)

    def depth_map(self, frame_id: str, *, strict: bool = True) -> tuple[Singles, Singles]:
        """Depth and sigma (rows, columns) in metres, of the photo as given but resized; NaN where unknown."""
        from epitransfer.pipeline.depth.depth_files import depth_map_path, read_depth_map  # noqa: PLC0415 - slow to import

        with self._delivering("dense", "depth maps", strict=strict) as folder:
            path = depth_map_path(folder.output_path("dense") / "depth", frame_id)
            if not path.is_file():
                raise InputError(
                    "E-API-02", f"{frame_id} has no depth map", where=str(path),
                    expected="the frame_id of a mapped photo, in a run with dense=True",
                )  # fmt: skip
            check_unchanged(folder, "dense", only=path)
            return read_depth_map(path)

    def export(
        self,
        to: Location,
        *,
        product: str | None = None,
        crs: CRS | str | int | None = None,
        cell: float | None = None,
        interval: float | str | None = None,
        max_quality: int | None = None,
        max_sigma: float | None = None,
        area: Location | None = None,
        base: Location | float | None = None,
        lossless: bool = False,
        index: str | None = None,
        classes: Sequence[int] | int | str | None = None,
        with_photos: bool = False,
        max_depth: float | None = None,
        plain: bool = False,
        pair: str | None = None,
        overwrite: bool = False,
        jobs: int | None = None,
        progress: bool = False,
        strict: bool = True,
    ) -> Any:
        """Writes a product and returns its `Path` or URL. The arguments are the options of `epitransfer export`."""
        file = _export_file(locals())
        work = partial(export_product, self.folder, file, overwrite=overwrite, jobs=_jobs(jobs), strict=strict)
        done = call_in_child(work, _listener(progress=progress))
        _warn_of_verdict(done.verdict)
        return done.path

    def volumes(self, area: Location, base: Location | float | None = None, *, strict: bool = True) -> list[Volume]:
        """The volume in each polygon of a file; `base` as in `epitransfer volume`. Doubtful ones give a warning."""
        with self._delivering("fuse", "points", strict=strict):
            found = measure_run(self.folder, _path(area), parse_base(_plain(base)))
        for outline in found.skipped:
            warnings.warn(f"no volume for {outline.name}: {outline.problem}", stacklevel=2)
        for one in (one for one in found.areas if one.warning):
            warnings.warn(f"{one.name}: {one.warning}", stacklevel=2)
        return found.areas

    def compare(self, after: Run | Location, out: Location, *, strict: bool = True) -> dict[str, Any]:
        """Writes what changed until a later flight into a new folder; returns the content of its `changes.json`."""
        later = after if isinstance(after, Run) else open_run(after)
        with _quietly():
            found, judgement = write_comparison(self.folder, later.folder, _path(out), strict=strict)
        _warn_of_verdict(judgement)
        return found

    def marks(
        self,
        points: Location,
        out: Location,
        *,
        crs: CRS | str | None = None,
        jobs: int | None = None,
        progress: bool = False,
    ) -> dict[str, Any]:
        """Marks surveyed points in the photos, like `epitransfer marks`; returns what its `--json` prints."""
        work = partial(find_marks, self.folder, _plain(points), _path(out), crs=_plain(crs), jobs=_jobs(jobs))
        listener = _listener(progress=progress)
        with self._reading("fuse", "points") as folder:
            found = call_in_child(work, listener)
        _warn_of_verdict(judge_map(folder))
        return found

    @contextmanager
    def _reading(self, stage: str, what: str) -> Iterator[RunFolder]:
        with _quietly():
            yield self._open(stage, what)

    @contextmanager
    def _delivering(self, stage: str, what: str, *, strict: bool) -> Iterator[RunFolder]:
        """Reads behind the door."""
        with _quietly():
            judgement = judge_delivery(RunFolder(self.folder), strict=strict).require()
            folder = self._open(stage, what)
            if strict:
                check_together(folder, stage)
            yield folder
        _warn_of_verdict(judgement, stacklevel=5)

    def _open(self, stage: str, what: str) -> RunFolder:
        folder = RunFolder(self.folder, shows_unused=stage in OPTIONAL_STAGES)
        stored_sections(folder)
        if text := describe_staleness(folder, stage, what):
            warnings.warn(text, StaleResultWarning, stacklevel=5)
        return folder


@contextmanager
def _quietly() -> Iterator[None]:
    """Sends messages to the logger, and raises our errors for problems of the machine, as the command does."""
    try:
        with send_messages(_LOG.info):
            yield
    except EpiTransferError:
        raise
    except Exception as error:
        if explained := environment_error(error):
            raise explained from error
        raise


def _warn_of_verdict(judgement: Judgement | None, stacklevel: int = 3) -> None:
    if judgement and judgement.needs_warning:
        warnings.warn(judgement.describe(), VerdictWarning, stacklevel=stacklevel)


def _listener(*, progress: bool) -> Callable[[str], None]:
    return ProgressReporter().print_message if progress else _LOG.info


def _path(location: Location) -> Path:
    if not isinstance(location, str | os.PathLike) or "\0" in str(location):
        raise invalid_argument("path", repr(location), "a text or a Path")
    refuse_url(location)
    return Path(location).expanduser().absolute()


def _export_file(arguments: Mapping[str, Any]) -> ExportFile:
    """The arguments of `Run.export` as a workflow would have them; a number is an EPSG code."""
    plain = _plain({name: arguments[name] for name in ExportFile.model_fields})
    to, area = arguments["to"], arguments["area"]
    plain["to"] = str(to if "://" in str(to) else _path(to))
    plain["area"] = None if area is None else str(_path(area))
    if type(plain["crs"]) is int:
        plain["crs"] = f"EPSG:{plain['crs']}"
    try:
        return ExportFile(**plain)
    except ValidationError as error:
        first = error.errors()[0]
        raise UsageError(
            "E-EXPORT-11", f"invalid {first['loc'][0]}", found=repr(first["input"]), expected=first["msg"]
        ) from None


def _jobs(jobs: int | None) -> int:
    if jobs is not None and not (isinstance(jobs, int | np.integer) and jobs >= 1):
        raise invalid_argument("jobs", repr(jobs), "at least 1, or None for one per core, if the memory allows")
    with _quietly():
        return int(choose_jobs(jobs))


def _is_box(box: Any) -> bool:
    try:
        west, south, east, north = box
        return bool(east - west >= 0 and north - south >= 0)
    except (TypeError, ValueError):
        return False


def _listed(locations: Locations) -> list[str]:
    return _plain([locations] if isinstance(locations, str | os.PathLike) else list(locations or ()))


def _plain(value: Any) -> Any:
    """A value as a workflow file would have it."""
    if isinstance(value, Mapping):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, np.ndarray | np.generic):
        return value.tolist()
    if hasattr(value, "to_wkt"):  # the CRS of pyproj or rasterio
        return value.to_wkt()
    return os.fspath(value) if isinstance(value, os.PathLike) else value


def _sections(settings: Mapping[str, Any]) -> Sections:
    """Sections from keys such as "ingest.mount.pitch_deg", or from dictionaries in dictionaries."""
    sections: Sections = {}
    for key, value in _plain(settings).items():
        *tables, name = names = key.split(".")
        if names[0] not in CONFIG_MODELS or not (tables or isinstance(value, dict)):
            raise UsageError(
                "E-CONFIG-05", f"unknown setting {key}", where="settings",
                expected=f"section.key, with one of the sections {', '.join(CONFIG_MODELS)}",
                hint="list all settings: epitransfer config",
            )  # fmt: skip
        place: dict[str, Any] = sections
        for table in tables:
            place = place.setdefault(table, {})
        place[name] = place.get(name, {}) | value if isinstance(value, dict) else value
    return absolute_paths(sections, CONFIG_MODELS, Path.cwd())
