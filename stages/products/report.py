"""report: one self-contained HTML page with results, accuracy and what to distrust."""

from __future__ import annotations

import operator
import shutil
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from epitransfer.pipeline.core.facts import ReportFacts
from epitransfer.pipeline.core.files.layout import ORTHOPHOTO_FILE, PRODUCTS
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.core.stop import RunStop
from epitransfer.pipeline.inputs.readers.files import is_url
from epitransfer.pipeline.products.report.folders import hide_folders, hide_quotations
from epitransfer.pipeline.products.report.letterhead import load_letterhead
from epitransfer.pipeline.products.report.overlays import check_overlays, load_overlays
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.products.report.settings import ReportConfig
from epitransfer.stages.engine.delivery import find_acceptance
from epitransfer.stages.engine.lineage import FOR_LATER_STAGES, list_finished_stages
from epitransfer.stages.engine.migrations.wrong_results import describe_wrong_results
from epitransfer.stages.engine.registry import CONFIG_MODELS, STAGES
from epitransfer.stages.engine.results import has_dense_points
from epitransfer.stages.engine.runner import stage_state
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.stage_keys import IGNORED_KEYS
from epitransfer.stages.engine.workflow import temperature_settings

if TYPE_CHECKING:
    from epitransfer.pipeline.products.report.page import Section


def run(config: ReportConfig, context: Context) -> str:
    """Writes `report/index.html` and the QGIS project `report/map.qgs`."""
    # Slow to import, and no other stage needs them.
    from epitransfer.pipeline.products.report.page import render_page  # noqa: PLC0415
    from epitransfer.stages.engine.surfaces import open_surface  # noqa: PLC0415

    letterhead = load_letterhead(config.team, config.logo)
    records = _list_shown_records(context)
    hidden = {table for name in context.stage.reads_records if name not in records for table in STAGES[name].outputs}
    paths = {name: context.input_path(name) for name in context.stage.inputs if name not in hidden}
    paths = {name: path for name, path in paths.items() if path.exists()}
    stop = _restate_stop(context)
    if "depth" not in records:
        return _write_unfinished(config, context, RunData(paths, records, stop=stop))
    if not has_dense_points(context.folder.root):
        records.pop("dense", None)
    if differences := describe_wrong_results(records):
        records["fuse"] = {**records["fuse"], "warnings": [*records["fuse"]["warnings"], *differences]}
    records = {name: _restate_settings(name, records) for name in records}
    accept = context.configuration.sections.get("accept")
    if accept and accept.vertical_m:
        # The acceptance tests them, so they count in the key.
        context.setting("export.surfaces")
    acceptance = find_acceptance(context.folder, context.configuration)
    temperature = temperature_settings(context.configuration)
    run_data = RunData(paths, records, temperature, accept=accept, acceptance=acceptance)
    if points := run_data.dense_points or run_data.points:
        orthophoto = paths[PRODUCTS["orthophoto"]] / ORTHOPHOTO_FILE if "orthophoto" in records else None
        run_data = replace(run_data, surface=open_surface(context.folder, points, context), orthophoto=orthophoto)
        run_data = replace(run_data, overlays=load_overlays(config.overlays, points))
    folder = context.output_path("report")
    halves: tuple[Callable[[], Any], ...] = (
        partial(_write_map, run_data, config.title, folder),
        partial(_describe, run_data, config),
    )
    results: list[Any] = list(context.map_each(operator.call, halves, "halves"))
    opening, (found, flight, sections) = results
    # The model has taken the place of the 3D view.
    sections = [*flight, *(one for one in sections if opening.tools or one.key != "points")]
    if config.overlays and not opening.tools:
        context.warn("the overlays are not drawn, because the report has no map from above")
    if opening.gaps:
        issues = sorted([*opening.gaps.list_issues(), *found["distrust"]], key=lambda issue: issue.rank != "serious")
        judgement = opening.gaps.add_to(found["judgement"])
        found |= {"gaps": opening.gaps, "distrust": issues, "judgement": judgement}
    (folder / "index.html").write_text(render_page(found, [opening, *sections], letterhead, stop), encoding="utf-8")
    if not all(is_url(image.location) or Path(image.location).exists() for image in run_data.images.values()):
        _keep_page_with_photos(context)
    issues = found["distrust"]
    serious = sum(issue.rank == "serious" for issue in issues)
    return f"report/index.html, {pluralize(len(issues), 'quality issue')}, {serious} serious"


def preflight(config: ReportConfig, _setting: Callable[[str], Any], _ingested: Mapping[str, Any]) -> None:
    """Reads the logo and the overlays before the long stages."""
    load_letterhead(config.team, config.logo)
    check_overlays(config.overlays)


def _list_shown_records(context: Context) -> dict[str, Mapping[str, Any]]:
    """Those that fit each other, and that the stage at which the run has stopped was not about to replace."""
    records = dict(context.records())
    stop = context.folder.stop
    finished = list_finished_stages(context.folder)
    if "fuse" in finished:
        return {name: record for name, record in records.items() if not (stop and name == stop.stage)}
    # A stage that finds no pair keeps its candidates.
    if stop and stop.stage == "pair" and "pair" in records:
        key = stage_state(STAGES["pair"], context.folder, context.configuration).key
        finished += ["pair"] if records["pair"]["key"] == key else []
    return {name: record for name, record in records.items() if name in finished}


def _restate_stop(context: Context) -> RunStop | None:
    """Without the folders of this computer, and without what a reader has not understood."""
    if (stop := context.folder.stop) is None:
        return None
    problems = [problem | {"found": hide_quotations(problem["found"])} for problem in stop.problems]
    return hide_folders(replace(stop, problems=problems), [*context.list_named_paths(), str(context.folder.root)])


def _write_unfinished(config: ReportConfig, context: Context, run_data: RunData) -> str:
    """The page of a run without depths. That of an earlier map stays beside it, with its QGIS project."""
    from epitransfer.pipeline.products.report.page import render_unfinished_page  # noqa: PLC0415

    records = {name: _restate_settings(name, run_data.records) for name in run_data.records}
    run_data = replace(run_data, records=records)
    if "ingest" not in records and (timeline := context.folder.find_unfinished("ingest", "timeline")):
        offset_s = context.configuration.sections["ingest"].stated_offset_s
        run_data = replace(run_data, paths={"timeline": timeline}, given_offset_s=offset_s or 0.0)
    folder = context.output_path("report")
    earlier = context.folder.output_path("report")
    written = (context.folder.stage_record("report") or {}).get("outputs", {}).get("report", {}).get("files", ())
    for name in (name for name in written if (earlier / name).is_file() and name != "index.html"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(earlier / name, folder / name)
    if (earlier / "index.html").is_file() and not context.folder.facts.report.is_unfinished:
        shutil.copyfile(earlier / "index.html", folder / "last_map.html")
    page = render_unfinished_page(run_data, config.title, load_letterhead(config.team, config.logo))
    (folder / "index.html").write_text(page, encoding="utf-8")
    context.record_facts(ReportFacts(is_unfinished=True))
    return "report/index.html, of a run without a map"


def _restate_settings(stage: str, records: Mapping[str, Mapping[str, Any]]) -> Mapping[str, Any]:
    """The record of a stage with the settings that decide the map, however and whenever they were given."""
    defaults = CONFIG_MODELS[stage].model_construct().model_dump(mode="json")
    of_points = records.get("fuse", {}).get("parts", {})
    settings = {}
    for key, entry in records[stage]["config"].items():
        value = entry["value"]
        if f"{stage}.{key}" in FOR_LATER_STAGES:
            # Their own stage does not run again for them, so its record may have earlier values than the points.
            value = of_points.get(f"{stage}.{key}", value)
        is_default = value == defaults.get(key) or entry == {"value": value, "from": "default"}
        if key not in IGNORED_KEYS:
            settings[key] = {"value": value, "from": "default" if is_default else "set"}
    return {**records[stage], "config": settings}


def _write_map(run_data: RunData, title: str | None, folder: Path) -> Section:
    """Writes the QGIS project; returns the map of the page, or else its model."""
    from epitransfer.pipeline.products.report.map_layers import build_map_layers  # noqa: PLC0415
    from epitransfer.pipeline.products.report.page import build_opening_section  # noqa: PLC0415
    from epitransfer.pipeline.products.report.qgis_project import write_qgis_project  # noqa: PLC0415
    from epitransfer.pipeline.products.report.summary import default_title  # noqa: PLC0415

    layers = build_map_layers(run_data, run_data.dense_points)
    write_qgis_project(run_data, folder, title or default_title(run_data), layers)
    return build_opening_section(run_data, layers)


def _describe(run_data: RunData, config: ReportConfig) -> tuple[dict[str, Any], list[Section], list[Section]]:
    from epitransfer.pipeline.products.report import page  # noqa: PLC0415
    from epitransfer.pipeline.products.report.summary import report_numbers  # noqa: PLC0415

    flight = page.tidy_sections(run_data, page.build_flight_sections(run_data, has_plan=run_data.points is not None))
    return report_numbers(run_data, config.title), flight, page.build_other_sections(run_data, has_paper=config.paper)


def _keep_page_with_photos(context: Context) -> None:
    """Without the photos, their figures cannot be made again: the last page that had them stays."""
    context.record_facts(ReportFacts(photos_missing=True))
    name = "with_photos.html" if context.folder.facts.report.photos_missing else "index.html"
    if (page := context.folder.output_path("report") / name).is_file():
        shutil.copyfile(page, context.output_path("report") / "with_photos.html")
        context.print_message("note: photos are missing; the earlier page is kept as report/with_photos.html")
