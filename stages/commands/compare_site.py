"""Loads from two runs what the site of their comparison shows, and calls its writer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pipeline.engine.errors import EmptyResultError, InputError
from pipeline.engine.executors import local_executor
from pipeline.engine.progress import ProgressReporter, say
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.verdict import Judgement
from pipeline.engine.work import Work
from pipeline.exports.files import temporary_folder_beside
from pipeline.exports.temporary_folders import safely_named
from pipeline.measuring.changes import SurfaceChanges
from pipeline.points.geoparquet import PointDataset
from pipeline.points.reprojection import points_transform
from pipeline.rasters.ortho.orthophoto import write_orthophoto
from pipeline.rasters.surface import Surface
from pipeline.report.change_report import name_runs
from pipeline.report.letterhead import Letterhead, load_letterhead
from pipeline.report.run_data import RunData
from pipeline.report.summary import flight_date
from pipeline.report.web_changes import write_change_site
from pipeline.report.web_map import WebProducts
from stages.commands.run_volumes import load_scale_errors
from stages.runs.archived_runs import check_photos
from stages.runs.results import check_unchanged
from stages.runs.surfaces import load_posed_photos, open_surface
from stages.runs.workflow import stored_configuration


def write_site(
    flights: Sequence[tuple[RunFolder, PointDataset]],
    changes: SurfaceChanges,
    found: Mapping[str, Any],
    folder: Path,
    verdict: Judgement | None,
    jobs: int,
) -> None:
    """Adds the site to the folder of a comparison. `flights` are both runs, with the points that were compared."""
    runs, products = [run for run, _ in flights], []
    with local_executor(jobs) as executor, temporary_folder_beside(folder) as beside, safely_named(beside) as scratch:
        work = Work(executor, ProgressReporter(), scratch)
        for number, (run, points) in enumerate(flights):
            surface = open_surface(run, points, work)
            scale = load_scale_errors(run, points) if run.output_path("relative_poses").exists() else None
            photo = _draw_orthophoto(run, surface, scratch / f"orthophoto_{number}.tif", work)
            products.append(WebProducts(points, surface, scale, photo))
        named = dict(zip(_name_flights(runs), products, strict=True))
        write_change_site(changes, found, named, _load_letterhead(runs[1]), folder, work, verdict)


def _open(run: RunFolder, *names: str) -> RunData:
    check_unchanged(run, *names)
    return RunData({name: run.output_path(name) for name in names}, {})


def _draw_orthophoto(run: RunFolder, surface: Surface, path: Path, work: Work) -> Path | None:
    """None for a run without its photos; a comparison needs only the points."""
    try:
        check_photos(run)
        if flight := load_posed_photos(run):
            points, mapped = surface.points, flight.subset(_open(run, "pairs", "depths").mapped)
            transform = points_transform(points, stored_configuration(run).value("ingest.geoid"), run.facts)
            write_orthophoto(mapped, points, transform, path, None, None, work, run.cache, surface=surface)
            return path
    except (EmptyResultError, InputError) as error:
        say(f"warning: the site has no orthophoto of {run.root}: {error.message}")
    return None


def _name_flights(runs: Sequence[RunFolder]) -> Sequence[str]:
    """Their dates; or the names of their folders, if the dates do not tell them apart."""
    dates = [flight_date(_open(run, "frames")) or "" for run in runs if run.output_path("frames").exists()]
    for names in (dates, name_runs(*(run.root.absolute() for run in runs))):
        if len({*names} - {""}) == 2:
            return names
    return "the first flight", "the second flight"


def _load_letterhead(run: RunFolder) -> Letterhead:
    settings = run.workflow.get("report", {})
    try:
        return load_letterhead(settings.get("team"), settings.get("logo"))
    except InputError as error:
        say(f"warning: the site has no logo: cannot read {error.where}")
        return load_letterhead(settings.get("team"), None)
