"""Loads from a run what the PDF for the customer needs, and calls its writer."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from pipeline.engine.errors import EmptyResultError
from pipeline.engine.lineage import find_outdated
from pipeline.engine.progress import pluralize, say
from pipeline.engine.run_folder import RunFolder
from pipeline.exports.files import Provenance, new_file
from pipeline.measuring.areas import Area, place_outlines
from pipeline.measuring.volume import Volume
from pipeline.points.geoparquet import PointDataset
from pipeline.readers.text.outlines import SkippedOutline, outline_files, read_outlines
from pipeline.report.letterhead import load_letterhead
from pipeline.report.run_data import RunData
from stages.commands.export_requests import ExportRequest
from stages.commands.run_volumes import measure_run, warn_of_outlines
from stages.runs.registry import STAGES
from stages.runs.results import check_same_results, check_unchanged, open_points
from stages.runs.settings import ReportConfig
from stages.runs.workflow import stored_configuration, temperature_settings

if TYPE_CHECKING:
    from pipeline.report.pdf import PdfOptions

# An outline with a larger share of the box around the map is no pile.
_BOUNDARY_SHARE = 0.25


def list_report_sources(folder: RunFolder) -> list[object]:
    """What the PDF depends on, beside the map and the area: settings, the user's files, and scores."""
    settings = folder.workflow.get("report", {})
    logo, outlines = settings.get("logo"), settings.get("outlines")
    files = [*([logo] if logo else []), *(outline_files(Path(outlines)) if outlines else [])]
    return [settings, [*map(folder.digests.digest, files)], (folder.stage_record("score") or {}).get("key")]


def export_report(request: ExportRequest, provenance: Provenance, *, overwrite: bool) -> str:
    """Writes the PDF, and returns a line on it."""
    request.format.check_installed()
    folder = provenance.run
    run, options = load_report(folder, open_points(folder.root, dense=None), request.area)
    with new_file(request.to, None, overwrite=overwrite, export_format=request.format, provenance=provenance) as path:
        pages = request.format.write(run, options, path, verdict=folder.judgement)
        check_same_results(folder)
    measured = sum(isinstance(one, Volume) for one in options.volumes)
    return f"report of {pluralize(pages, 'page')}" + (f", with {pluralize(measured, 'volume')}" if measured else "")


def load_report(folder: RunFolder, points: PointDataset, area: Path | None) -> tuple[RunData, PdfOptions]:
    """The run, and what the user adds to it: for the PDF and for the web map."""
    from pipeline.report.pdf import PdfOptions  # noqa: PLC0415 - slow, and no other product needs it

    config: ReportConfig = stored_configuration(folder).sections.get("report") or ReportConfig.model_validate({})
    letterhead = load_letterhead(config.team, config.logo)
    boundary = _place(area, points) if area else []
    outlines = _place(Path(config.outlines), points) if config.outlines else boundary
    volumes: list[Volume | SkippedOutline] = []
    if config.volumes and outlines and not folder.facts.ingest.has_unit:
        say("warning: the PDF has no volumes, because the map has no unit")
    elif config.volumes and not config.outlines and _is_site_boundary(boundary, points):
        say("note: no volumes, because the area looks like the boundary of the site; name piles in report.outlines")
    elif config.volumes and (named := config.outlines or area):
        volumes = _measure(folder.root, Path(named), points)
    return _open_run(folder, points), PdfOptions(config.title, letterhead, boundary, outlines, volumes)


def _open_run(folder: RunFolder, points: PointDataset) -> RunData:
    """The run as the stage `report` sees it: without results that are out of date."""
    stage = STAGES["report"]
    unused = {*find_outdated(stage, folder, stored_configuration(folder))} & {"score", "sensitivity"}
    unused |= set() if points.is_dense else {"dense"}
    records = {name: one for name in stage.reads_records if name not in unused and (one := folder.stage_record(name))}
    names = [name for name in stage.inputs if not any(name in STAGES[other].outputs for other in unused)]
    check_unchanged(folder, *(name for name in names if name not in ("images", "matches", "dense")))
    paths = {name: folder.output_path(name) for name in names}
    # A missing table is for its reader to report.
    paths = {name: path for name, path in paths.items() if path.suffix or path.exists()}
    return RunData(paths, records, temperature_settings(stored_configuration(folder)))


def _place(file: Path, points: PointDataset) -> list[Area]:
    outlines, unread = read_outlines(file)
    areas, unplaced = place_outlines(outlines, points.crs, points.bounds)
    if not areas:
        found = "; ".join(f"{one.name}: {one.problem}" for one in unplaced[:5])
        raise EmptyResultError("E-REPORT-02", "the outlines contain nothing of the map", where=str(file), found=found)
    for one in (*unplaced, *unread):
        say(f"warning: {one.name} is not on the map of the PDF: {one.problem}")
    return areas


def _is_site_boundary(areas: list[Area], points: PointDataset) -> bool:
    west, south, east, north = points.box
    return any(one.polygon.area > _BOUNDARY_SHARE * (east - west) * (north - south) for one in areas)


def _measure(run: Path, file: Path, points: PointDataset) -> list[Volume | SkippedOutline]:
    try:
        found = measure_run(run, file, points=points)
    except EmptyResultError as error:
        say(f"warning: the PDF has no volumes: {error.found}")
        return []
    warn_of_outlines(found)
    return [*found.areas, *found.skipped]
