"""Writes the report for the customer as a PDF. Typst sets report.typ, and gets all texts as data."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from importlib import resources
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import shapely

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.outlines import SkippedOutline
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.measuring.volume import Volume
from epitransfer.pipeline.products.report.figures import MISSING, format_number
from epitransfer.pipeline.products.report.folders import hide_input_folders
from epitransfer.pipeline.products.report.letterhead import Letterhead
from epitransfer.pipeline.products.report.map_layers import MapLayer, SurfaceLayer, build_map_layers
from epitransfer.pipeline.products.report.print_maps import clip_layer, draw_points, enlarge_layer, write_print_map
from epitransfer.pipeline.products.report.quality_checks import SERIOUS, WARNING_OF
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    checkpoint_places,
    control_point_places,
    delivered_checkpoints,
)
from epitransfer.pipeline.products.report.summary import Numbers, Overview, build_overview, path_lines, report_numbers
from epitransfer.pipeline.products.report.tables import (
    ReportTable,
    camera_shift_tables,
    control_tables,
    group_tables,
    lens_tables,
    list_checkpoint_tables,
)
from epitransfer.pipeline.quality.findings import FINDINGS
from epitransfer.pipeline.quality.verdict import Judgement, acceptance_lines, is_unusable, maker_lines

_MOST_PAGES = 4
# A signed report lists all checkpoints. So many fit beside the rest, and so many on a further page.
_CHECKPOINTS_WITHIN, _CHECKPOINTS_PER_PAGE = 15, 50
# Rows of one table: more never fit, and fewer say nothing.
_MOST_ROWS, _FEWEST_ROWS = 150, 3
_NARROW_LEGEND = 2.0  # the widest range of an index
_JUDGED_STAGES = ("fuse", "dense", "score")
_HEADINGS = {"orthophoto": "Orthomosaic", "shaded surface": "Heights (DSM)"}
_CAPTIONS = {
    "orthophoto": "The site from above, at reduced resolution.",
    "shaded surface": "Heights of the surface. Grey is filled, and may hide a tree or a roof. Pink is missing.",
    "overlap": "The number of photos that contain each place. Heights need two, and are surer with more.",
    "points": "The points from above.",
}


@dataclass(frozen=True, slots=True)
class PdfOptions:
    """What the user adds to the PDF."""

    title: str | None = None
    letterhead: Letterhead = Letterhead()  # noqa: RUF009 - frozen
    boundary: Sequence[Area] = ()  # the maps show only what lies inside; none for all
    outlines: Sequence[Area] = ()
    volumes: Sequence[Volume | SkippedOutline] = ()
    acceptance: str = ""  # the result of `[accept]`, for a verdict that lacks it


@dataclass(frozen=True, slots=True)
class PrintedReport:
    """What the PDF of a run with points shows. The web map has the same overview."""

    run: RunData
    options: PdfOptions
    numbers: Numbers
    layers: Sequence[MapLayer]
    overview: Overview

    @classmethod
    def compose(
        cls, run: RunData, options: PdfOptions, verdict: Judgement | None, work: Work | None = None
    ) -> PrintedReport:
        """Draws the maps, and counts their gaps within the boundary."""
        layers = _layers(run, options.boundary, work)
        surface = next((layer for layer in layers if isinstance(layer, SurfaceLayer)), None)
        gaps = surface.gaps if surface else None
        if verdict and run.judgement:
            verdict = replace(verdict, gaps=run.judgement.gaps)
        judgement = gaps.add_to(verdict) if gaps else verdict
        numbers = report_numbers(run, options.title) | {"judgement": judgement, "gaps": gaps}
        return cls(run, options, numbers, layers, build_overview(numbers, surface.area_m2 if surface else None))

    def write(self, path: Path) -> int:
        """Writes the file, and returns its number of pages."""
        run, options, numbers = self.run, self.options, self.numbers
        unusable = is_unusable(numbers["judgement"])
        appendices = list(_lens_tables(run, with_sigmas=not unusable))
        tables = [
            *_caution_tables(numbers, options.acceptance, is_whole=run.area is None),
            *([_volume_table(options.volumes, with_sigmas=not unusable)] if options.volumes else []),
            *(() if unusable else _survey_tables(run)),
            *(() if unusable else camera_shift_tables(run)),
            _flight_table(numbers, run.recorded.refine.median_epipolar_residual_after_px),
            *appendices,
        ]
        tables = hide_input_folders(tables, run.records)
        printed = replace(self.overview, lines=(*self.overview.lines, ("Processed on", _date_processing(run))))
        with TemporaryDirectory() as scratch:
            folder = Path(scratch)
            (folder / "logo.png").write_bytes(options.letterhead.logo)
            maps = [
                write_print_map(run, layer, options.outlines, folder / f"map_{number}.jpg") | _legend(layer)
                for number, layer in enumerate(self.layers)
            ]
            overview, maps, tables = label_lengths((asdict(printed), maps, tables), has_unit=numbers["has_unit"])
            content = {
                "title": numbers["title"], "team": options.letterhead.team, "has_logo": bool(options.letterhead.logo),
                "overview": overview, "maps": maps, "appendices": len(appendices),
                "keywords": [*acceptance_lines(numbers["judgement"]), *maker_lines(numbers["judgement"])],
                "is_clipped": bool(options.boundary) and any(isinstance(one, SurfaceLayer) for one in self.layers),
            }  # fmt: skip
            pdf, pages = _typeset(content, tables, folder)
        path.write_bytes(pdf)
        return pages


def write_pdf(run: RunData, options: PdfOptions, path: Path, *, verdict: Judgement | None) -> int:
    """Writes the PDF of a run with points, and returns its number of pages."""
    return PrintedReport.compose(run, options, verdict).write(path)


def _date_processing(run: RunData) -> str:
    """The day on which the last stage with a figure of the map has ended."""
    times = [time for name in _JUDGED_STAGES if (time := run.records.get(name, {}).get("finished"))]
    return f"{max(times)[:10]} (UTC)" if times else "Not recorded by the version that made the map"


def _layers(run: RunData, boundary: Sequence[Area], work: Work | None) -> list[MapLayer]:
    """The layers that have a picture."""
    area = shapely.union_all([one.polygon for one in boundary]) if boundary else None
    layers = build_map_layers(run, run.dense_points, for_print=True, box=area and area.bounds, area=area, work=work)
    layers = layers or (draw_points(run),)
    pictures = [enlarge_layer(one) for one in layers if one.picture is not None]
    pictures = [clip_layer(one, boundary) if boundary else one for one in pictures]
    if not np.any(require(pictures[-1].picture)):
        raise EmptyResultError(
            "E-REPORT-02", "the outlines contain nothing of the map", found=", ".join(one.name for one in boundary[:5]),
            hint="draw them on the map of report/index.html, or leave out --area",
        )  # fmt: skip
    coarse = [enlarge_layer(one.paint()) for one in layers if one.name in ("coverage", "overlap")]
    return [*pictures, *(clip_layer(one, boundary) if boundary else one for one in coarse)]


def _legend(layer: MapLayer) -> dict[str, Any]:
    heading = _HEADINGS.get(layer.name, layer.name[0].upper() + layer.name[1:])
    texts = {"heading": heading, "caption": layer.caption or _CAPTIONS[layer.name]}
    if layer.values is None:
        return texts | {"colours": None}
    limits, scale = layer.colour_scale
    stops = scale[np.linspace(0, 255, 16).astype(int)].tolist()
    digits = 2 if limits[1] - limits[0] <= _NARROW_LEGEND else 1
    low, high = (f"{value:,.{digits}f}" for value in limits)
    return texts | {"colours": {"stops": stops, "low": low, "high": high, "quantity": layer.quantity}}


def _caution_tables(numbers: Numbers, acceptance: str, *, is_whole: bool) -> Iterator[ReportTable]:
    """The result of `[accept]`, and what to distrust. A finding comes without its remedy, which is for the operator."""
    rows = [("Acceptance", acceptance)] if acceptance else []
    warnings = []
    holes = numbers["gaps"].list_issues() if numbers["gaps"] else []
    for issue in (*numbers["distrust"], *holes):
        finding = FINDINGS.get(issue.rule)
        # Reasons and warnings may name surveyed points beyond an area.
        if not is_whole and (not finding or issue.rank == SERIOUS):
            continue
        if issue.rule.startswith(WARNING_OF):
            warnings.append((f"Stage {issue.rule.removeprefix(WARNING_OF)}", issue.text))
        else:
            rows.append((issue.rank.capitalize(), issue.text.removesuffix(finding.remedy if finding else "").strip()))
    if rows:
        yield ReportTable("Cautions", (), tuple(rows), texts=frozenset({1}))
    if warnings:
        yield ReportTable("Warnings to the operator", (), tuple(warnings), texts=frozenset({1}))


def _volume_table(volumes: Sequence[Volume | SkippedOutline], *, with_sigmas: bool) -> ReportTable:
    def cell(volume_m3: float, sigma_m3: float) -> str:
        # Two digits of the error, and the volume as precisely.
        digits = max(0, 1 - math.floor(math.log10(max(sigma_m3, 1e-2))))
        return f"{volume_m3:,.{digits}f}" + (f" ± {sigma_m3:,.{digits}f}" if with_sigmas else "")

    def row(one: Volume | SkippedOutline) -> tuple[str, ...]:
        if isinstance(one, SkippedOutline):
            return one.name, MISSING, "not measured", MISSING, MISSING
        net = cell(one.volume_m3, one.sigma_m3) + (" (!)" if one.warning else "")
        cut, fill = cell(one.cut_m3, one.sigma_cut_m3), cell(one.fill_m3, one.sigma_fill_m3)
        return one.name, format_number(one.area_m2), net, cut, fill

    head = ("Outline", "Area (m²)", "Net (m³)", "Cut (m³)", "Fill (m³)")
    note = "Cut lies above a plane through the ground around the outline, and fill below it. "
    note += "± is one sigma." if with_sigmas else "Do not rely on these volumes."
    if any(isinstance(one, Volume) and one.warning for one in volumes):
        note += " (!) The ground around this outline is not one plane, so its volume may be far off."
    return ReportTable("Volumes", head, tuple(map(row, volumes)), note)


def _survey_tables(run: RunData) -> Iterator[ReportTable]:
    """With an area, they list only the points that are known to lie in it."""
    checked, facts = delivered_checkpoints(run), run.recorded
    if run.area is not None and checked:
        inside = [point for point in checked["points"] if point["name"] in checkpoint_places(run)]
        mean_m = np.mean([point["error_m"] for point in inside], axis=0).tolist() if inside else None
        checked = {"n": len(inside), "points": inside, "mean_m": mean_m}
    if run.area is not None and (control := facts.refine.control_points):
        by_point = {name: one for name, one in control.by_point.items() if name in control_point_places(run)}
        control = control.model_copy(update={"by_point": by_point}) if by_point else None
        facts = facts.model_copy(update={"refine": facts.refine.model_copy(update={"control_points": control})})
    yield from list_checkpoint_tables(run, checked)
    yield from control_tables(facts)
    yield from group_tables(facts)


def _flight_table(numbers: Numbers, residual_px: float | None) -> ReportTable:
    lines = list(path_lines(numbers))
    for one in numbers["flown"]["cameras"]:
        size = f"{one['width']} x {one['height']} pixels, focal length {one['fx']:.0f} pixels"
        lines.append(("Camera", f"{_name_camera(one['camera_id'])}: {size}"))
    if residual_px is not None:
        lines.append(
            ("Epipolar residual", f"{residual_px:.2f} pixels (median): the reprojection error across the line")
        )
    lines += numbers["flown"].get("processing", ())
    return ReportTable("Flight and processing", (), tuple(lines), texts=frozenset({1}))


def _name_camera(text: str) -> str:
    """Without the size and the digest that a camera_id ends with."""
    return re.sub(r"-\d+x\d+-[0-9a-f]{6}", "", text)


def _lens_tables(run: RunData, *, with_sigmas: bool) -> Iterator[ReportTable]:
    columns = 3 if with_sigmas else 2
    for lens in lens_tables(run):
        yield ReportTable(
            f"Appendix: {_name_camera(lens.caption)}", lens.head[:columns], tuple(row[:columns] for row in lens.rows)
        )


def _may_shorten(table: ReportTable) -> bool:
    """Statements and surveyed coordinates stay whole."""
    return bool(table.head) and not table.wide


def _shorten(table: ReportTable, most: int) -> ReportTable:
    """A table with at most `most` rows. The last stays: it may be a mean."""
    if len(table.rows) <= most or not _may_shorten(table):
        return table
    gap = ("…", *[""] * (len(table.rows[0]) - 1))
    note = f"{pluralize(len(table.rows) - most, 'row')} left out for lack of space. {table.note}"
    return replace(table, rows=(*table.rows[: most - 1], gap, table.rows[-1]), note=note)


def _typeset(content: dict[str, Any], tables: Sequence[ReportTable], folder: Path) -> tuple[bytes, int]:
    """The PDF and its number of pages. The longest tables are shortened until it fits."""
    import typst  # noqa: PLC0415 - optional

    (main := folder / "report.typ").write_bytes((resources.files(__package__) / main.name).read_bytes())
    fonts, most = typst.Fonts(), min(max(len(table.rows) for table in tables), _MOST_ROWS)
    surveyed = sum(len(table.rows) for table in tables if table.wide)
    most_pages = _MOST_PAGES + math.ceil((surveyed - _CHECKPOINTS_WITHIN) / _CHECKPOINTS_PER_PAGE)
    while True:
        shown = [asdict(_shorten(table, most)) for table in tables]
        text = json.dumps(content | {"tables": shown}, default=sorted, ensure_ascii=False)
        (folder / "content.json").write_text(text, encoding="utf-8", errors="replace")
        compiler = typst.Compiler(main, font_paths=fonts)
        pages = int(compiler.query("<pages>", field="value", one=True))
        if pages <= most_pages or most <= _FEWEST_ROWS:
            break
        most = most * 4 // 5
    for table in (table for table in tables if _may_shorten(table) and len(table.rows) > most):
        say(f'warning: "{table.caption}" shows only {most} of its {len(table.rows)} rows, to keep the PDF short')
    try:
        # Only PDF/A makes Typst report a letter that no font has.
        compiler.compile(pdf_standards="a-2b", sys_inputs={"pdf-a": ""})
    except typst.TypstError as error:
        found = error.message.removeprefix("PDF/A-2b error: ").partition(" with font")[0]
        say(f"warning: in the PDF, {found}. Install a font that has it, and export again")
    pdf = compiler.compile(sys_inputs=None)
    assert isinstance(pdf, bytes)  # noqa: S101 - only pictures come as a list
    return pdf, pages
