"""The one place that opens the results of a run, and checks that they are up to date."""

from __future__ import annotations

from pathlib import Path

from pyproj import CRS

from pipeline.engine.errors import InputError, MissingInformationError, UsageError, quote
from pipeline.engine.progress import say
from pipeline.engine.run_folder import RunFolder
from pipeline.points.geoparquet import PointDataset
from pipeline.points.reprojection import convert_points
from stages.runs.workflow import stored_configuration, warn_if_stale


def open_result(run: Path, stage: str, what: str) -> RunFolder:
    """The run folder, to read the outputs of a stage. Warns that `what`, such as "poses", are out of date if so."""
    folder = RunFolder(run)
    warn_if_stale(folder, stage, what)
    return folder


def open_points(run: Path, crs: CRS | str | None = None, *, dense: bool | None = False) -> PointDataset:
    """The points of a run, in its own CRS or another one. Says if they are out of date, and how they are converted.

    With `dense=None`, they are the dense points if the run has them, else the sparse ones.
    """
    if not RunFolder(run).manifest and not (run / "points").exists():
        raise InputError(
            "E-POINTS-01", "not a run folder, so there are no points", where=str(run),
            hint=f"check the path, or make the run first: epitransfer run --photos DIR --out {quote(run)}",
        )  # fmt: skip
    if dense is None:
        dense = has_dense_points(run)
        if dense:
            say(f"note: using the dense points of {run}")
        elif RunFolder(run).stage_record("dense"):
            say(f"warning: the dense points are out of date and not used. Run: epitransfer dense {quote(run)}")
    if not dense:
        points = PointDataset(run / "points")
    elif (facts := RunFolder(run).facts.dense) and (run / "dense" / "points").is_dir():
        points = PointDataset(run / "dense" / "points", facts.correlation_m)
    else:
        raise InputError(
            "E-POINTS-01", "the run has no dense points", where=str(run), hint=f"epitransfer dense {quote(run)}"
        )
    folder = open_result(run, "dense", "dense points") if dense else open_result(run, "fuse", "points")
    return points if crs is None or crs == points.crs else _convert(folder, points, crs)


def has_dense_points(run: Path) -> bool:
    """Whether the run has dense points that were made from its present poses and sparse points."""
    records = RunFolder(run).manifest.get("stages", {})
    if "dense" not in records or not (run / "dense" / "points").is_dir():
        return False
    used = records["dense"]["parts"]
    present = {name: entry["sha256"] for record in records.values() for name, entry in record["outputs"].items()}
    present |= {key: value for key, value in records.get("fuse", {}).get("parts", {}).items() if "." in key}
    return all(used[name] == value for name, value in present.items() if name in used)


def _convert(folder: RunFolder, points: PointDataset, crs: CRS | str) -> PointDataset:
    facts, geoid = folder.facts, stored_configuration(folder).value("ingest.geoid")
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
