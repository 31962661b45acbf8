"""The one place that opens the results of a run, and checks that they belong together."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from pyproj import CRS

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, OutOfDateError, UsageError, quote
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.layout import DENSE_POINTS
from epitransfer.pipeline.core.flight_label import MAP_STAGES, FlightLabel, label_flight
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import convert_points
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.stage_records import digest_facts
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import Judgement
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.lineage import list_misfits, outdated_error, update_command
from epitransfer.stages.engine.migrations.wrong_results import find_release
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import damaged_table_error
from epitransfer.stages.engine.workflow import note_earlier_version, stored_configuration


def open_result(run: Path, stage: str, what: str, tables: Collection[str] = ()) -> RunFolder:
    """The run folder, to read the outputs of a stage with these tables and the facts of earlier stages.

    Raises an error if they do not belong together. `what`, such as "poses", names them in a note.
    """
    folder = RunFolder(run)
    check_together(folder, stage)
    check_unchanged(folder, *tables)
    note_earlier_version(folder, stage, what)
    return folder


def check_unchanged(folder: RunFolder, *tables: str, only: Path | None = None) -> None:
    """Raises an InputError if the rows of a table, or `only` this file of it, are not those that its stage wrote.

    A table may be gone as a whole.
    """
    for stage, record in folder.manifest.get("stages", {}).items():
        for name in (name for name in tables if name in record["outputs"] and folder.output_path(name).exists()):
            path, entry = folder.output_path(name), folder.with_files(name, record["outputs"][name])
            if path.is_dir():
                ending = only.relative_to(path).as_posix() if only else ".parquet"
                entry = {"files": {file: sha for file, sha in entry.get("files", {}).items() if file.endswith(ending)}}
            if changed := folder.changed_file(name, entry):
                raise damaged_table_error(folder, stage, name, changed)


def digest_results(folder: RunFolder) -> str:
    """Changes with all that exports, volumes and comparisons read of a run."""
    records = [folder.stage_record(name) or {} for name in MAP_STAGES]
    outputs = [entry["sha256"] for record in records for entry in record.get("outputs", {}).values()]
    geoid = folder.workflow.get("ingest", {}).get("geoid")
    return digest_json([outputs, [*map(digest_facts, records)], geoid, can_use_dense_points(folder)])


def check_same_results(folder: RunFolder) -> None:
    """Raises a UsageError if a stage has replaced results since this object first read the manifest."""
    if digest_results(folder.reopen()) != digest_results(folder):
        raise UsageError(
            "E-RUN-01", "another process has changed the run in the meantime; nothing was written",
            where=str(folder.root), hint="wait until it is finished, then run the same command again",
        )  # fmt: skip


def check_together(folder: RunFolder, stage: str) -> None:
    """Raises an error if the results of a stage do not fit those that it has read."""
    for name in (name for name in folder.uncommitted_stages if name in MAP_STAGES):
        raise OutOfDateError(
            "E-RUN-18", f"{name} has not finished replacing its results", where=str(folder.root),
            hint=update_command(folder, name),
        )  # fmt: skip
    for name in ("fuse", stage) if stage == "dense" else (stage,):
        if changed := list_misfits(folder.manifest.get("stages", {}), name):
            raise outdated_error(folder, name, changed, kind=OutOfDateError)


def open_points(
    run: Path, crs: CRS | str | None = None, *, dense: bool | None = False, alone: bool = False
) -> PointDataset:
    """The points of a run, in its own CRS or another one. Says how they are converted.

    With `dense=None`, they are the dense points if the run has them, else the sparse ones. Unless the caller uses
    them `alone`, they must fit the poses and the verdict of the run.
    """
    if not RunFolder(run).manifest and not (run / "points").exists():
        raise InputError(
            "E-POINTS-01", "not a run folder, so there are no points", where=str(run),
            hint=f"check the path, or make the run first: epitransfer run --photos DIR --out {quote(run)}",
        )  # fmt: skip
    folder = RunFolder(run, shows_unused=bool(dense))
    if not alone:
        check_together(folder, "dense" if dense else "fuse")
    if dense is None:
        dense = has_dense_points(run)
        if dense:
            say(f"note: using the dense points of {run}")
        elif folder.stage_record("dense"):
            warn_of_unused_dense(folder)
        elif "dense" in folder.unused_stages and folder.output_path("dense").exists():
            say(f"note: using the sparse points of {run}, because its workflow has no [dense]")
    points = load_points(folder, dense=dense)
    points.label = points.label or _label_from_manifest(folder, "dense" if dense else "fuse")
    note_earlier_version(folder, *(("dense", "dense points") if dense else ("fuse", "points")))
    return points if crs is None or crs == points.crs else convert_run_points(folder, points, crs)


def _label_from_manifest(folder: RunFolder, stage: str) -> FlightLabel:
    records = folder.manifest.get("stages", {})
    version = records.get(stage, {}).get("versions", {}).get("epitransfer", "")
    # The first releases did not record it.
    return label_flight(records, stage, folder.output_path("frames"), version or find_release(records) or "")


def read_label(folder: RunFolder) -> FlightLabel:
    """That of the sparse points, which may be gone."""
    label = None
    with suppress(InputError):
        label = PointDataset(folder.output_path("points")).label
    return label or _label_from_manifest(folder, "fuse")


def add_origin(folder: RunFolder, judgement: Judgement | None) -> Judgement | None:
    """The judgement with the flight, the version and the errors, which every file states beside it."""
    if judgement is None:
        return None
    label = read_label(folder)
    errors = {key: value for key, value in assess(folder.facts).to_columns().items() if value}
    return replace(judgement, metadata={"flight_id": label.flight_id, "epitransfer_version": label.version, **errors})


def warn_of_unused_dense(folder: RunFolder) -> None:
    """For a run that has had dense points, and cannot use them."""
    why = "the dense points are out of date and not used"
    if _dense_fits(folder):
        why = "the dense points were deleted, so what is not finished yet is computed from the sparse ones"
    say(f"warning: {why}. Run: epitransfer dense {quote(folder.root)}")


def load_points(folder: RunFolder, crs: str | None = None, *, dense: bool) -> PointDataset:
    """The points as their stage wrote them, or in another CRS."""
    if not dense:
        points = PointDataset(folder.output_path("points"))
    elif (facts := folder.facts.dense) and (folder.output_path("dense") / DENSE_POINTS).is_dir():
        points = PointDataset(folder.output_path("dense") / DENSE_POINTS, facts.correlation_m)
    else:
        raise InputError(
            "E-POINTS-01", "the run has no dense points", where=str(folder.root),
            hint=f"epitransfer dense {quote(folder.root)}",
        )  # fmt: skip
    check_unchanged(folder, "dense" if dense else "points")
    return points if crs is None or crs == points.crs else convert_run_points(folder, points, crs)


def has_dense_points(run: Path) -> bool:
    """Whether the run has dense points that were made from its present poses and sparse points."""
    return can_use_dense_points(RunFolder(run))


def can_use_dense_points(folder: RunFolder) -> bool:
    """As `has_dense_points`."""
    return _dense_fits(folder) and (folder.output_path("dense") / DENSE_POINTS).is_dir()


def _dense_fits(folder: RunFolder) -> bool:
    records = folder.manifest.get("stages", {})
    return "dense" in records and not (list_misfits(records, "fuse") or list_misfits(records, "dense"))


def read_geoid(folder: RunFolder) -> Any:
    """The setting `ingest.geoid`. If a stage reads it, it becomes a part of its key."""
    if isinstance(folder, DeclaredRun):
        return folder.setting("ingest.geoid")
    return stored_configuration(folder).value("ingest.geoid")


def convert_run_points(folder: RunFolder, points: PointDataset, crs: CRS | str) -> PointDataset:
    """The points of a run in another CRS; says how they are converted."""
    facts, geoid = folder.facts, read_geoid(folder)
    try:
        converted, messages = convert_points(points, crs if isinstance(crs, str) else crs.to_wkt(), geoid, facts)
    except MissingInformationError as error:
        # Only `run` takes the settings that the hint names.
        if error.code != "E-CRS-10":
            error.hint += f". Add settings to: epitransfer run --out {quote(folder.root)}"
        raise
    except UsageError as error:
        error.where = "--crs" if isinstance(crs, str) else str(folder.root)
        raise
    for message in messages:
        say(message)
    return converted
