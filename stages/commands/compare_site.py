"""Loads from two runs what the site of their comparison shows, and calls its writer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import EmptyResultError, InputError
from epitransfer.pipeline.core.export_settings import ProductOptions
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.layout import ORTHOPHOTO_FILE, PRODUCTS
from epitransfer.pipeline.core.files.temporary_folders import safely_named
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import ReprojectedPoints
from epitransfer.pipeline.core.progress import ProgressReporter, say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.files import temporary_folder_beside
from epitransfer.pipeline.products.measuring.changes import SurfaceChanges
from epitransfer.pipeline.products.report.change_report import name_runs
from epitransfer.pipeline.products.report.letterhead import Letterhead, load_letterhead
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.products.report.summary import flight_date
from epitransfer.pipeline.products.report.web_changes import write_change_site
from epitransfer.pipeline.products.report.web_map import WebProducts
from epitransfer.pipeline.quality.verdict import Judgement
from epitransfer.stages.commands.run_volumes import load_scale_errors
from epitransfer.stages.engine.plan import PlannedProduct, RunPlan, open_executor
from epitransfer.stages.engine.results import check_unchanged
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_surface
from epitransfer.stages.engine.workflow import find_configuration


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
    with (
        temporary_folder_beside(folder) as beside,
        safely_named(beside) as scratch,
        open_executor(scratch, jobs, None) as (executor, scheduler),
    ):
        work = Work(executor, ProgressReporter(), scratch)
        for run, points in flights:
            plan = RunPlan(RunFolder(run.root), find_configuration(run), executor, scheduler, scratch)
            options = ProductOptions(points.crs.to_wkt() if isinstance(points, ReprojectedPoints) else None)
            orthophoto = plan.add_product("orthophoto", options, lambda: True)
            plan.run()
            surface = open_surface(require(orthophoto.base).open(), points, work)
            scale = load_scale_errors(run, points) if run.output_path("relative_poses").exists() else None
            products.append(WebProducts(points, surface, scale, _find_orthophoto(run, orthophoto)))
        named = dict(zip(_name_flights(runs), products, strict=True))
        write_change_site(changes, found, named, _load_letterhead(runs[1]), folder, work, verdict)


def _open(run: RunFolder, *names: str) -> RunData:
    check_unchanged(run, *names)
    return RunData({name: run.output_path(name) for name in names}, {})


def _find_orthophoto(run: RunFolder, product: PlannedProduct) -> Path | None:
    """None for a run without its photos; a comparison needs only the points."""
    try:
        return product.open().output_path(PRODUCTS["orthophoto"]) / ORTHOPHOTO_FILE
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
