"""Loads from a run what the PDF for the customer needs, and calls its writer."""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import shapely

from epitransfer.pipeline.core.errors import EmptyResultError, InputError
from epitransfer.pipeline.core.export_settings import Product
from epitransfer.pipeline.core.files.layout import ORTHOPHOTO_FILE, PRODUCTS
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.inputs.readers.text.outlines import SkippedOutline, outline_files, read_outlines
from epitransfer.pipeline.products.measuring.areas import Area, place_outlines
from epitransfer.pipeline.products.measuring.volume import Volume
from epitransfer.pipeline.products.report.letterhead import load_letterhead
from epitransfer.pipeline.products.report.overlays import load_overlays
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.products.report.settings import ReportConfig
from epitransfer.stages.commands.export_job import ExportJob
from epitransfer.stages.commands.run_volumes import measure_run, warn_of_outlines
from epitransfer.stages.engine.lineage import find_outdated, list_finished_stages
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.results import check_unchanged
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage_keys import configuration_key_parts
from epitransfer.stages.engine.workflow import find_configuration, stored_configuration, temperature_settings

if TYPE_CHECKING:
    from epitransfer.pipeline.products.report.pdf import PdfOptions

# An outline with a larger share of the box around the map is no pile.
_BOUNDARY_SHARE = 0.25
# Of its size; edges of an area and an outline that are this near count as the same.
_SAME_SHARE = 1e-4


def list_report_sources(folder: RunFolder) -> list[object]:
    """What the PDF depends on, beside its products: the settings of the report, and the keys of the stages in it."""
    configuration = find_configuration(folder)
    config = configuration.sections.get("report") or ReportConfig.model_validate({})
    configuration = replace(configuration, sections={**configuration.sections, "report": config})
    shown = (name for name in STAGES["report"].reads_records if name not in (*PRODUCTS, "sensitivity"))
    # Only the PDF draws them, so they are no source of the stage.
    outlines = outline_files(Path(config.outlines)) if config.outlines else []
    return [
        configuration_key_parts(STAGES["report"], folder, configuration),
        [(folder.stage_record(name) or {}).get("key") for name in shown],
        [*map(folder.digests.digest, outlines)],
    ]


def export_pdf(job: ExportJob) -> str:
    """Writes the PDF, and returns a line on it."""
    from epitransfer.pipeline.products.report.pdf import PrintedReport  # noqa: PLC0415 - slow, and no other product needs it

    run, options = load_shown_run(job)
    with job.new_file() as path:
        printed = PrintedReport.compose(run, options, job.verdict)
        pages = printed.write(path)
    measured = sum(isinstance(one, Volume) for one in options.volumes)
    volumes = f", with {pluralize(measured, 'volume')}" if measured else ""
    return f"report of {pluralize(pages, 'page')}{volumes}; {printed.overview.gaps}".rstrip(".; ")


def open_finished_stages(folder: RunFolder) -> RunData:
    """The tables up to the depths, as far as they are there and fit each other."""
    records = {name: folder.manifest["stages"][name] for name in list_finished_stages(folder) if name != "fuse"}
    paths = {name: folder.output_path(name) for record in records.values() for name in record["outputs"]}
    return RunData({name: path for name, path in paths.items() if path.exists()}, records)


def load_shown_run(job: ExportJob) -> tuple[RunData, PdfOptions]:
    """As `load_report`, with the products of an export. Without an orthophoto, the maps have a preview."""
    run, options = load_report(job.run, job.points, job.request.area)
    records = {name: record for name, record in run.records.items() if name not in PRODUCTS}
    records["surface"] = job.open_run(Product.SURFACE).manifest["stages"]["surface"]
    orthophoto = None
    if job.products[Product.ORTHOPHOTO].outcome is not None:
        with suppress(EmptyResultError, InputError):
            records["orthophoto"] = job.open_run(Product.ORTHOPHOTO).manifest["stages"]["orthophoto"]
            orthophoto = job.find_folder(Product.ORTHOPHOTO) / ORTHOPHOTO_FILE
    paths = {**run.paths, PRODUCTS["surface"]: job.find_folder(Product.SURFACE)}
    run = replace(run, acceptance=job.verdict.acceptance if job.verdict else None)
    return replace(run, paths=paths, records=records, surface=job.open_surface(), orthophoto=orthophoto), options


def load_report(folder: RunFolder, points: PointDataset, area: Path | None) -> tuple[RunData, PdfOptions]:
    """The run, and what the user adds to it: for the PDF and for the web map."""
    from epitransfer.pipeline.products.report.pdf import PdfOptions  # noqa: PLC0415 - slow, and no other product needs it

    config: ReportConfig = stored_configuration(folder).sections.get("report") or ReportConfig.model_validate({})
    letterhead = load_letterhead(config.team, config.logo)
    boundary = _place(area, points) if area else []
    inside = shapely.union_all(shapely.make_valid([one.polygon for one in boundary])) if boundary else None
    outlines = _keep_inside(_place(Path(config.outlines), points), inside) if config.outlines else boundary
    volumes: list[Volume | SkippedOutline] = []
    if config.volumes and outlines and not folder.facts.ingest.has_unit:
        say("warning: the PDF has no volumes, because the map has no unit")
    elif config.volumes and not config.outlines and _is_site_boundary(boundary, points):
        say("note: no volumes, because the area looks like the boundary of the site; name piles in report.outlines")
    elif config.volumes and outlines and (named := config.outlines or area):
        volumes = _measure(folder.root, Path(named), points, outlines if config.outlines and boundary else None)
    run = replace(_open_run(folder, points), area=inside, overlays=load_overlays(config.overlays, points, inside))
    return run, PdfOptions(config.title, letterhead, boundary, outlines, volumes)


def _keep_inside(outlines: list[Area], area: shapely.Geometry | None) -> list[Area]:
    """An outline that reaches beyond the area would give away its shape and its volume there."""
    if area is None:
        return outlines
    # The area may be one of the outlines, from another CRS.
    wider = area.buffer(_SAME_SHARE * math.sqrt(area.area))
    kept = [one for one in outlines if wider.covers(one.polygon)]
    if left_out := len(outlines) - len(kept):
        say(f"note: left out {pluralize(left_out, 'outline')} of report.outlines beyond the area")
    return kept


def _open_run(folder: RunFolder, points: PointDataset) -> RunData:
    """The run as the stage `report` sees it: without results that are out of date."""
    stage = STAGES["report"]
    unused = {*find_outdated(stage, folder, stored_configuration(folder))} & {"score", "sensitivity"}
    # The export brings its own.
    unused.add("surface")
    unused.update(folder.unused_stages)
    unused |= set() if points.is_dense else {"dense"}
    records = {name: one for name in stage.reads_records if name not in unused and (one := folder.stage_record(name))}
    names = [name for name in stage.inputs if not any(name in STAGES[other].outputs for other in unused)]
    check_unchanged(folder, *(name for name in names if name not in ("images", "matches", "dense")))
    paths = {name: folder.output_path(name) for name in names}
    # A missing table is for its reader to report.
    paths = {name: path for name, path in paths.items() if path.suffix or path.exists()}
    configuration = stored_configuration(folder)
    return RunData(paths, records, temperature_settings(configuration), accept=configuration.sections.get("accept"))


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


def _measure(run: Path, file: Path, points: PointDataset, only: list[Area] | None) -> list[Volume | SkippedOutline]:
    try:
        found = measure_run(run, file, points=points, only=only)
    except EmptyResultError as error:
        say(f"warning: the PDF has no volumes: {error.found}")
        return []
    warn_of_outlines(found)
    return [*found.areas, *found.skipped]
