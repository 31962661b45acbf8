"""report: one self-contained HTML page with results, accuracy and what to distrust."""

from __future__ import annotations

import shutil
from pathlib import Path

from pipeline.engine.progress import pluralize
from pipeline.engine.run_folder import DENSE_POINTS
from pipeline.engine.stage import Context
from pipeline.points.geoparquet import PointDataset
from pipeline.readers.files import is_url
from pipeline.report.run_data import RunData
from stages.archived_runs import describe_earlier_points
from stages.results import has_dense_points
from stages.settings import ReportConfig


def run(config: ReportConfig, context: Context) -> str:
    """Writes `report/index.html` and the QGIS project `report/map.qgs`."""
    # Slow to import, and no other stage needs them.
    from pipeline.report.map_layers import build_map_layers  # noqa: PLC0415
    from pipeline.report.page import build_sections, render_page  # noqa: PLC0415
    from pipeline.report.qgis_project import write_qgis_project  # noqa: PLC0415
    from pipeline.report.summary import report_numbers  # noqa: PLC0415

    paths = {name: context.input_path(name) for name in context.stage.inputs}
    records = dict(context.records())
    if differences := describe_earlier_points(records):
        records["fuse"] = {**records["fuse"], "warnings": [*records["fuse"]["warnings"], *differences]}
    run_data = RunData({name: path for name, path in paths.items() if path.exists()}, records)
    found = report_numbers(run_data, config.title)
    has_dense = "dense" in run_data.paths and has_dense_points(paths["dense"].parent)
    layers = build_map_layers(run_data, PointDataset(paths["dense"] / DENSE_POINTS) if has_dense else None)
    folder = context.output_path("report")
    (folder / "index.html").write_text(render_page(found, build_sections(run_data, layers)), encoding="utf-8")
    write_qgis_project(run_data, folder, found["title"], layers)
    if not all(is_url(image.location) or Path(image.location).exists() for image in run_data.images.values()):
        _keep_page_with_photos(context)
    issues = found["distrust"]
    serious = sum(issue.rank == "serious" for issue in issues)
    return f"report/index.html, {pluralize(len(issues), 'quality issue')}, {serious} serious"


def _keep_page_with_photos(context: Context) -> None:
    """Without the photos, their figures cannot be made again: the last page that had them stays."""
    context.record_fact("photos_missing", True)
    earlier = context.folder.stage_record("report") or {}
    name = "with_photos.html" if earlier.get("facts", {}).get("photos_missing") else "index.html"
    if (page := context.folder.output_path("report") / name).is_file():
        shutil.copyfile(page, context.output_path("report") / "with_photos.html")
        context.print_message("note: photos are missing; the earlier page is kept as report/with_photos.html")
