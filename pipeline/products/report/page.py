"""Writes the report as one HTML file, section by section."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from importlib import resources
from typing import Any

import numpy as np
from jinja2 import Environment, PackageLoader, StrictUndefined, Template
from jinja2.utils import htmlsafe_json_dumps
from markupsafe import Markup

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.core.stop import RunStop
from epitransfer.pipeline.products.rasters.ground_view import measure_ground_share
from epitransfer.pipeline.products.report import error_figures, flight_figures, map_figures, photo_figures, summary
from epitransfer.pipeline.products.report.figures import (
    Figure,
    Picture,
)
from epitransfer.pipeline.products.report.folders import hide_input_folders
from epitransfer.pipeline.products.report.letterhead import Letterhead
from epitransfer.pipeline.products.report.map_layers import MapLayer, find_surface
from epitransfer.pipeline.products.report.pair_figures import list_candidates, pair_figures
from epitransfer.pipeline.products.report.pair_picture import pair_pictures
from epitransfer.pipeline.products.report.paper_figures import depth_sheets, mask_sheets
from epitransfer.pipeline.products.report.paper_table import list_paper_tables
from epitransfer.pipeline.products.report.quality_checks import MapGaps, list_stage_warnings
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    delivered_checkpoints,
)
from epitransfer.pipeline.products.report.summary import Overview, build_overview, untrained_methods
from epitransfer.pipeline.products.report.tables import (
    ReportTable,
    camera_shift_tables,
    cloud_table,
    configuration_table,
    control_table,
    control_tables,
    coordinate_tables,
    depth_table,
    frame_table,
    group_tables,
    lens_tables,
    list_checkpoint_tables,
    m3c2_table,
    shifted_checkpoint_table,
    stage_table,
)
from epitransfer.pipeline.products.report.web_pages import join_scripts
from epitransfer.pipeline.products.report.web_preview import build_preview
from epitransfer.pipeline.quality.score_bases import (
    REGISTERED_PIXELS_FILE,
    Basis,
    choose_leading_basis,
    find_leading_pixels,
    find_own_basis,
    split_bases,
)
from epitransfer.pipeline.quality.verdict import Judgement

# Photos that look down by less, and show a smaller share of ground, are of an object: its map from above is scraps.
_SIDE_VIEW_RAD, _LEAST_GROUND = np.radians(45.0), 0.2


@dataclass(frozen=True, slots=True)
class Section:
    """A section of the page."""

    key: str
    title: str
    lead: str  # sentence below the heading
    tables: tuple[ReportTable, ...] = ()
    figures: tuple[Figure, ...] = ()
    pictures: tuple[Picture, ...] = ()
    pairs: Mapping[str, Any] | None = None  # the data of the list of candidates
    folded: tuple[ReportTable, ...] = ()  # tables that the reader has to open
    opens_page: bool = False  # whether its figures stand at the top, before the summary
    tools: Mapping[str, Any] | None = None  # the data of its web map
    area_m2: float | None = None  # of its map
    gaps: MapGaps | None = None  # likewise


def build_map_section(run: RunData, layers: Sequence[MapLayer]) -> Section:
    """The section that opens the page: the web map, or the flight if there are no layers."""
    section = Section("where", "Map", "", opens_page=True)
    if not layers or run.points is None:
        return replace(section, figures=tuple(flight_figures.plan_figures(run)))
    surface = find_surface(layers)
    return replace(section, tools=build_preview(run, layers), area_m2=surface.area_m2, gaps=surface.gaps)


def build_opening_section(run: RunData, layers: Sequence[MapLayer]) -> Section:
    """As `build_map_section`; but the model, if the run has points and no map from above that shows them."""
    if run.points is None or (layers and not _shows_mostly_walls(run)):
        return build_map_section(run, layers)
    gaps = find_surface(layers).gaps if layers else None
    return Section("opening", "Model", "", figures=(map_figures.model_figure(run),), opens_page=True, gaps=gaps)


def _shows_mostly_walls(run: RunData) -> bool:
    downward = [-pose.rotation[2, 2] for pose in run.flight.refined_poses.values()]
    if np.median(downward) > np.sin(_SIDE_VIEW_RAD):
        return False
    return measure_ground_share(run.flight, require(run.points)) < _LEAST_GROUND


def build_flight_sections(run: RunData, *, has_plan: bool = True) -> list[Section]:
    """The flight as it was read, and its pairs; without the plan if the page opens with it."""
    plan = flight_figures.plan_figures(run) if has_plan else []
    figures = (*flight_figures.timeline_figures(run), *plan)
    return [
        Section("photos", "Flight", "When and where the photos were taken.", (), figures, pairs=list_candidates(run)),
        Section(
            "pairs",
            "Pairs",
            "A pair gives depth if its baseline is long enough, and its epipole lies clear of the ground.",
            figures=tuple(pair_figures(run)),
        ),
        Section("matches", "Matches", "", pictures=tuple(pair_pictures(run))),
    ]


def build_other_sections(run: RunData, *, has_paper: bool = False) -> list[Section]:
    """The sections below the summary; empty ones are left out."""
    found = [
        _accuracy_section(run),
        Section("points", "3D view", "", figures=tuple(map_figures.cloud_figures(run))),
        Section(
            "coordinates",
            "Coordinates",
            "What the coordinates of the points refer to.",
            tables=tuple(coordinate_tables(run)),
        ),
        Section(
            "masks",
            "Masks",
            "Masks, the sky, and legs or texts that stay in place keep parts of the photos out of the map.",
            figures=tuple(photo_figures.mask_figures(run)),
        ),
        *([_paper_section(run)] if has_paper else []),
        Section(
            "sensitivity",
            "Sensitivity",
            "How much an error of the logged camera pose changes the depths.",
            figures=tuple(error_figures.sensitivity_figures(run.sensitivity_results)),
        ),
    ]
    return tidy_sections(run, [*found, build_run_section(run)])


def build_run_section(run: RunData) -> Section:
    """The stages and their settings."""
    if not run.records:
        return Section("run", "Run", "")
    folded = tuple(filter(None, (frame_table(run), configuration_table(run.records))))
    return Section(
        "run", "Run", "Results, time and settings of each stage.", (stage_table(run.records),), folded=folded
    )


def tidy_sections(run: RunData, sections: Sequence[Section]) -> list[Section]:
    """Without the empty ones, and without the folders of the inputs."""
    hide = partial(hide_input_folders, records=run.records)
    shown = (one for one in sections if one.tables or one.figures or one.pictures or one.folded)
    return [replace(section, tables=hide(section.tables), folded=hide(section.folded)) for section in shown]


def _accuracy_section(run: RunData) -> Section:
    metrics = run.metrics or {}
    untrained = untrained_methods(run)
    delivered = split_bases(metrics).get(Basis.DELIVERED, {})
    tables = (
        depth_table(metrics, untrained) if metrics else None,
        *list_checkpoint_tables(run, delivered_checkpoints(run)),
        *control_tables(run.recorded),
        cloud_table(delivered.get("cloud")),
        *camera_shift_tables(run),
    )
    folded = (
        shifted_checkpoint_table(metrics),
        control_table(metrics.get("control_points")),
        m3c2_table(delivered.get("m3c2_ep")),
        *group_tables(run.recorded),
        *lens_tables(run),
    )
    figures = map_figures.camera_shift_figures(run)
    if metrics:
        basis = choose_leading_basis(metrics)
        leading = split_bases(metrics)[basis]
        of_sums = [*error_figures.depth_error_figures(leading, untrained), *error_figures.calibration_figures(leading)]
        of_pixels = error_figures.error_map_figures(run)
        figures += _name_basis(of_sums, basis)
        figures += _name_basis(of_pixels, _find_basis_of_pixels(run))
    return Section(
        "accuracy", "Accuracy", "", tuple(filter(None, tables)), tuple(figures), folded=tuple(filter(None, folded))
    )


def _paper_section(run: RunData) -> Section:
    tables = list_paper_tables(run.metrics, untrained_methods(run)) if run.metrics else []
    lead = "The comparison of the EpiTransfer paper, for this flight."
    of_depths = "Each dot is a kept depth."
    if tables:
        of_depths += f" Below: the reference, and the errors of {_find_basis_of_pixels(run).meaning}."
    else:
        lead += " Its table and the errors need a reference that shows the site: see score.lidar."
    of_masks = "Where each method gives no depth. A white cross marks the epipole, if it lies in the photo."
    kinds = (("depths", depth_sheets(run), of_depths), ("masks", mask_sheets(run), of_masks))
    pictures = tuple(
        Picture(f"paper-{kind}-{number}", sheet.title, caption, photo_figures.data_uri(np.asarray(sheet.draw())))
        for kind, sheets, caption in kinds
        for number, sheet in enumerate(sheets, 1)
    )
    return Section("paper", "Paper", lead, tuple(tables[:1]), pictures=pictures, folded=tuple(tables[1:]))


def _find_basis_of_pixels(run: RunData) -> Basis:
    is_registered = find_leading_pixels(run.paths["scores"]).name == REGISTERED_PIXELS_FILE
    return Basis.REGISTERED if is_registered else find_own_basis(require(run.metrics))


def _name_basis(figures: Sequence[Figure], basis: Basis) -> list[Figure]:
    return [replace(one, caption=f"Of {basis.meaning}. {one.caption}") for one in figures]


def render_page(
    numbers: dict[str, Any], parts: Sequence[Section], letterhead: Letterhead | None = None, stop: RunStop | None = None
) -> str:
    """The HTML of the report, from `report_numbers` and the sections."""
    content: dict[str, Any] = {
        "overview": build_overview(numbers, next((part.area_m2 for part in parts if part.opens_page), None)),
        "judgement": numbers.get("judgement"),
        "answer": numbers.get("advice", ""),
        "headline": summary.headline(numbers),
        "panels": (
            ("Flight", [*summary.flight_lines(numbers)]),
            ("Result", [*summary.output_lines(numbers)]),
            ("Accuracy", [*summary.accuracy_lines(numbers)]),
        ),
        "issues": numbers["distrust"],
        "sections": parts,
    }
    content = label_lengths(content, has_unit=numbers.get("has_unit", True))
    return render(kind="Survey report", letterhead=letterhead, title=numbers["title"], stop=stop, **content)


def render_unfinished_page(run: RunData, title: str | None, letterhead: Letterhead) -> str:
    """The HTML for a run without depths. It begins with the section that may show why the run has stopped."""
    sections = build_flight_sections(run)
    if run.stop and run.stop.stage != "ingest" and run.pairs.num_rows:
        sections.reverse()
    content: dict[str, Any] = {
        "answer": "" if run.stop else f"There is no map yet. Finished stages: {', '.join(run.records) or 'none'}.",
        "issues": hide_input_folders(list(list_stage_warnings(run, {})), run.records),
        "sections": tidy_sections(run, [*sections, build_run_section(run)]),
    }
    content = label_lengths(content, has_unit=run.recorded.ingest.has_unit)
    title = title or (summary.default_title(run) if run.frames.num_rows else "Flight")
    return render(
        kind="Unfinished run", letterhead=letterhead, title=title, stop=run.stop, headline=(), panels=(), **content
    )


def render(
    *,
    judgement: Judgement | None = None,
    overview: Overview | None = None,
    letterhead: Letterhead | None = None,
    stop: RunStop | None = None,
    **content: Any,
) -> str:
    """The HTML of a page, from what its template needs. The verdict gets a box of its own, above the answer."""
    has_map = any(section.tools for section in content["sections"])
    # Safe: the files of Leaflet, and ours.
    map_style, map_script = map(Markup, join_scripts() if has_map else ("", ""))
    return load_template("report.html.jinja").render(
        **content,
        map_style=map_style,
        map_script=map_script,
        judgement=judgement,
        site_lines=summary.SITE_LINES,
        stop=stop,
        overview=overview,
        letterhead=letterhead or Letterhead(),
        # Safe: plotly's own file, without user data.
        plotly=Markup(  # noqa: S704
            (resources.files("plotly") / "package_data" / "plotly.min.js").read_text(encoding="utf-8")
        ),
    )


def load_template(name: str) -> Template:
    """A template of this folder; it escapes all texts."""
    environment = Environment(
        loader=PackageLoader("epitransfer.pipeline.products.report", "."),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters["figure_json"] = figure_json
    environment.policies["json.dumps_kwargs"] = {"allow_nan": False}
    return environment.get_template(name)


def figure_json(figure: Figure) -> Markup:
    """A figure as JSON for a script element, escaped so that no text can end the element."""
    data = {"traces": figure.traces, "layout": figure.layout}
    return htmlsafe_json_dumps(data, separators=(",", ":"), allow_nan=False)
