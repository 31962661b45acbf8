"""Writes the report as one HTML file: its tables and sections."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from importlib import resources
from typing import Any

import numpy as np
from jinja2 import Environment, PackageLoader, StrictUndefined, Template
from jinja2.utils import htmlsafe_json_dumps
from markupsafe import Markup

from epitransfer.pipeline.core.facts import ListedPoint, RunFacts, require
from epitransfer.pipeline.core.flight import cameras_from_table
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, lens_parameters
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.products.rasters.ground_view import measure_ground_share
from epitransfer.pipeline.products.report import error_figures, map_figures, photo_figures, summary
from epitransfer.pipeline.products.report.asprs import SCOPE, state_accuracy
from epitransfer.pipeline.products.report.camera_shifts import CameraShifts
from epitransfer.pipeline.products.report.delivered_heights import measure_surface_errors
from epitransfer.pipeline.products.report.figures import (
    MISSING,
    Figure,
    OverlayRow,
    format_interval,
    format_number,
    format_percent,
    format_signed,
    method_label,
    sort_methods,
)
from epitransfer.pipeline.products.report.folders import hide_folder, hide_input_folders, hide_quotations
from epitransfer.pipeline.products.report.letterhead import Letterhead
from epitransfer.pipeline.products.report.map_layers import MapLayer, find_surface
from epitransfer.pipeline.products.report.quality_checks import MapGaps
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    delivered_checkpoints,
    label_checkpoints,
    list_unmapped,
)
from epitransfer.pipeline.products.report.summary import Overview, build_overview, find_interval, untrained_methods
from epitransfer.pipeline.products.report.web_pages import join_scripts
from epitransfer.pipeline.products.report.web_preview import build_preview
from epitransfer.pipeline.quality.checkpoints import is_vegetated
from epitransfer.pipeline.quality.rounding import format_estimate
from epitransfer.pipeline.quality.verdict import Judgement, is_unusable

# Photos that look down by less, and show a smaller share of ground, are of an object: its map from above is scraps.
_SIDE_VIEW_RAD, _LEAST_GROUND = np.radians(45.0), 0.2
# Key in metrics.json, label, and whether a smaller value is better; in the order of the paper.
METRICS = (
    ("abs_rel", "AbsRel", True),
    ("rmse", "RMSE (m)", True),
    ("rmse_log", "RMSE log", True),
    ("mae", "MAE (m)", True),
    ("sq_rel", "SqRel (m)", True),
    ("delta1", "δ < 1.25", False),
    ("delta2", "δ < 1.25²", False),
    ("delta3", "δ < 1.25³", False),
)


@dataclass(frozen=True, slots=True)
class ReportTable:
    """A table of the report."""

    caption: str
    head: tuple[str, ...]  # column titles; the first column names the rows
    rows: tuple[tuple[str, ...], ...]
    note: str = ""
    strong: frozenset[tuple[int, int]] = frozenset()  # cells in bold: (row, column)
    texts: frozenset[int] = frozenset()  # columns with text, aligned to the left
    wide: frozenset[int] = frozenset()  # columns with coordinates


def accuracy_tables(metrics: Mapping[str, Any], untrained: frozenset[str]) -> tuple[ReportTable, ...]:
    """Depth errors on the common pixels and on each method's own; with control points, also without their shift."""
    without = metrics.get("without_control")
    fitted = "control points" if metrics.get("control_points") else "map"
    groups = [(metrics["methods"], f", reference shifted to fit the {fitted}" if without else "")]
    if without:
        groups.append((without["methods"], ", reference not shifted"))
    if registered := metrics.get("registered"):
        groups.append((registered["methods"], ", without the shift of the map"))
    return tuple(
        _accuracy_table(methods, which, f"Depth errors on {pixels}{shift}", untrained)
        for methods, shift in groups
        for which, pixels in (("common", "the pixels common to all methods"), ("all", "each method's own pixels"))
    )


def _accuracy_table(methods: Mapping[str, Any], which: str, caption: str, untrained: frozenset[str]) -> ReportTable:
    methods = {name: methods[name] for name in sort_methods(methods)}
    head = ("Metric", *(method_label(name) + (" (random weights)" if name in untrained else "") for name in methods))
    rows: list[tuple[str, ...]] = []
    strong: set[tuple[int, int]] = set()
    for key, words, less in METRICS:
        values = {name: entry[which][key] for name, entry in methods.items()}
        show = _format_share if key.startswith("delta") else format_number
        shown = {name: show(value) for name, value in values.items()}
        judged = {name: v for name, v in values.items() if v is not None and name not in untrained}
        if len(judged) > 1:
            best = shown[(min if less else max)(judged, key=lambda name: judged[name])]
            strong |= {(len(rows), 1 + i) for i, name in enumerate(methods) if name in judged and shown[name] == best}
        cells = (
            shown[name] + format_interval(find_interval(entry, which, key), show) for name, entry in methods.items()
        )
        rows.append((f"{words} {'↓' if less else '↑'}", *cells))
    rows.append(("Pixels", *(format_number(entry[which]["n"]) for entry in methods.values())))
    if which == "all":
        rows.append(("Pixels kept", *(format_percent(entry["kept_share"]) for entry in methods.values())))
    has_intervals = any(find_interval(entry, which, "abs_rel") for entry in methods.values())
    note = "Bold: best value. In brackets: 95 % interval (bootstrap over frames). " if has_intervals else ""
    if untrained & set(methods):
        note += "Ignore columns with random weights: they only show that the neural network runs."
    return ReportTable(caption, head, tuple(rows), note.strip(), frozenset(strong))


def _format_share(value: float | None) -> str:
    return MISSING if value is None else f"{value:.4f}"


def coordinate_tables(run: RunData) -> list[ReportTable]:
    """Datum, PROJ operations, units and scale of the points; none if the run has no record of them."""
    facts, points = run.recorded, run.points
    record = facts.fuse.conversion
    if record is None or points is None:
        return []
    level, up = unit_symbols(points.crs)
    along_x, along_y, _ = metres_per_unit(points.crs) / points.ground_scale()
    control = "control points" if facts.refine.control_points else "reference"
    inputs = {"positions file": facts.ingest.conversion, control: facts.refine.conversion}
    rows = (
        ("CRS", points.crs.name),
        ("Units", f"x and y in {level}, z in {up}, sigmas in m"),
        ("Datum of the positions", f"that of the {control}" if facts.refine.conversion else record.position_datum),
        *((f"PROJ operation of the {name}", conversion.operation) for name, conversion in inputs.items() if conversion),
        ("PROJ operation of the points", record.operation),
        ("Heights", record.heights),
        ("Combined scale factor", f"{(along_x * along_y) ** 0.5:.6f} (length on the grid / length on the ground)"),
    )
    note = "Accuracies are those that EPSG states. The sigmas of the points do not include them."
    if not facts.refine.conversion:
        note += " If the positions are in another datum than shown here, the whole map can be 1 to 2 m off."
    return [ReportTable("Datum and conversion", ("Item", "Value"), rows, note, texts=frozenset({1}))]


def checkpoint_table(checkpoints: Mapping[str, Any] | None) -> ReportTable | None:
    """Errors at the checkpoints and their mean."""
    if not checkpoints or not checkpoints["n"]:
        return None
    rows = [
        (point["name"], *map(format_signed, point["error_m"]), *map(format_number, [*point["sigma_m"], point["rays"]]))
        for point in checkpoints["points"]
    ]
    mean = checkpoints.get("mean_m") or (None, None, None)
    rows.append(("Mean", *(format_signed(e) for e in mean), "", "", "", ""))
    axes = ("east", "north", "height")
    head = ("Checkpoint", *(f"Error {axis} (m)" for axis in axes), *(f"Sigma {axis} (m)" for axis in axes), "Photos")
    return ReportTable("Errors at the checkpoints", head, tuple(rows), str(checkpoints.get("statement") or ""))


def list_checkpoint_tables(run: RunData, checkpoints: Mapping[str, Any] | None) -> list[ReportTable]:
    """The statements of accuracy that the checkpoints allow, and their coordinates and errors."""
    if not checkpoints or (errors := checkpoint_table(checkpoints)) is None:
        return []
    surface_errors_m = measure_surface_errors(run)
    errors = _add_surface_errors(errors, surface_errors_m)
    errors = _add_surveyed_places(errors, checkpoints["points"])
    errors = _mark_far_checkpoints(errors, run)
    # The statements are on the whole flight, and may name points beyond an area.
    if run.area is not None or is_unusable(run.judgement):
        return [errors]
    stage = "score" if run.recorded.score.checkpoints else "refine"
    is_given = not run.is_default(stage, "control_sigma_m")
    is_accepted = run.acceptance.is_accepted if run.acceptance else None
    rows = state_accuracy(run.recorded, run.accept, surface_errors_m, is_accepted=is_accepted, is_sigma_given=is_given)
    if not rows:
        return [errors]
    statements = ReportTable("Accuracy statement (ASPRS)", (), tuple(rows), SCOPE, texts=frozenset({1}))
    rmse = f"RMSE_H {checkpoints['rmse_h_m']:.3f} m, RMSE_V {checkpoints['rmse_v_m']:.3f} m"
    note = f"The map minus the survey, at the marks in the photos. With the survey's error, {rmse}."
    if surface_errors_m:
        note += " The error of the DSM is that of the delivered surface."
    return [statements, replace(errors, note=note)]


def _add_surface_errors(table: ReportTable, errors_m: Mapping[str, float]) -> ReportTable:
    """As a column after the three errors. The last row is the mean."""
    if not errors_m:
        return table
    column = [errors_m.get(row[0]) for row in table.rows[:-1]]
    counted = [error_m for name, error_m in errors_m.items() if not is_vegetated(name)]
    column.append(float(np.mean(counted)) if counted else None)
    rows = ((*row[:4], format_signed(error_m), *row[4:]) for row, error_m in zip(table.rows, column, strict=True))
    return replace(table, head=(*table.head[:4], "Error DSM (m)", *table.head[4:]), rows=tuple(rows))


def _add_surveyed_places(table: ReportTable, points: Sequence[Mapping[str, Any]]) -> ReportTable:
    """As the list has them. Earlier versions did not record that."""
    listed = [ListedPoint.of(point["listed"]) for point in points if point.get("listed")]
    if len(listed) < len(points):
        return replace(table, wide=frozenset({0}))
    level, up = listed[0].units
    head = (table.head[0], f"Surveyed x ({level})", f"Surveyed y ({level})", f"Surveyed z ({up})", *table.head[1:])
    places = [[np.format_float_positional(value, min_digits=3) for value in point.xyz] for point in listed]
    rows = ((name, *place, *errors) for (name, *errors), place in zip(table.rows, [*places, [""] * 3], strict=True))
    return replace(table, head=head, rows=tuple(rows), wide=frozenset({1, 2, 3}))


def _mark_far_checkpoints(table: ReportTable, run: RunData) -> ReportTable:
    labels = label_checkpoints(run)
    return replace(table, rows=tuple((labels.get(name, name), *cells) for name, *cells in table.rows))


def control_table(control: Mapping[str, Any] | None) -> ReportTable | None:
    """Reprojection errors of the control points before and after the shift."""
    if not control:
        return None
    keys = ("observations", "rms_before_px", "rms_after_px")
    rows = [
        (name, *(format_number(one[key]) for key in keys))
        for name, one in (*control["by_point"].items(), ("All", control))
    ]
    shift = ", ".join(
        f"{axis} {format_estimate(t, s)} m"
        for axis, t, s in zip(("east", "north", "up"), control["translation_m"], control["sigma_m"], strict=True)
    )
    head = ("Control point", "Photos", "RMS before shift (px)", "RMS after shift (px)")
    note = f"The reference was shifted to fit the control points: {shift}."
    return ReportTable("Reprojection errors of the control points", head, tuple(rows), note)


def control_tables(facts: RunFacts) -> Iterator[ReportTable]:
    """How the control points, the site grid and the reference of `refine` fit."""
    control, site, fit = facts.refine.control_points, facts.refine.site_grid, facts.refine.reference
    if control:
        axes, rows = ("east", "north", "height"), []
        for name, one in control.by_point.items():
            left_out = control.left_out[name].error_m if name in control.left_out else None
            errors = (format_signed(m) for some in (one.error_m, left_out) for m in some or (None,) * 3)
            used = "no" if name in control.rejected else "yes"
            rows.append((name, used, str(one.observations), format_number(one.rms_after_px), *errors))
        head = [f"{what} {axis} (m)" for what in ("Residual", "Left out:") for axis in axes]
        note = (
            "The map minus the survey. Residuals are small because the map was fitted to these points. The error of a "
            "map without the point shows the accuracy."
        )
        yield ReportTable(
            "Control points (GCPs)", ("Name", "Used", "Photos", "Residual (px)", *head), tuple(rows), note
        )
    if site and (origin := facts.ingest.origin):
        x, y = site.origin_m
        lines = (
            ("Latitude and longitude", f"{origin.latitude_deg:.8f}°, {origin.longitude_deg:.8f}°"),
            ("The same place in the grid", f"x {x:.3f} m, y {y:.3f} m"),
            ("Direction of its y axis", f"{site.north_deg:+.4f}° from true north, clockwise"),
            ("A metre of the grid, by the log", f"{site.scale:.4f} m; the map has the lengths of the grid"),
            ("Residual before the map was tied", f"{format_number(site.misfit_m)} m at {site.points} points (RMS)"),
        )
        note = "Coordinates follow the control points. Their place on earth is only as accurate as the log."
        yield ReportTable("Site grid", ("Transform", "Value"), lines, note)
    if fit:
        checked = f"{format_number(fit.check_rmse_m)} m at {fit.check_points:,} points (RMSE)"
        found = (
            ("Kind of the reference", fit.kind or MISSING),
            ("Shift of the map: east, north, up", ", ".join(f"{format_signed(m)} m" for m in fit.shift_m)),
            ("Tilt and doming removed", f"{format_number(fit.bend_m)} m (RMS)"),
            ("Points in the adjustment", f"{fit.points:,}"),
            ("Ground and roofs that differ, and were left out", format_percent(fit.changed_share)),
            (f"The others, in blocks of {fit.block_m:.0f} m that were not used", checked),
        )
        yield ReportTable("Tie to the reference", ("Result", "Value"), found)


def group_tables(facts: RunFacts) -> Iterator[ReportTable]:
    """The variance components of the adjustment."""
    rows = []
    for one in facts.refine.observation_groups:
        name = ", ".join(filter(None, (one.kind.capitalize(), one.part))) + (f" ({one.source})" if one.source else "")
        sigmas = one.stated_sigma, one.estimated_sigma, one.used_sigma
        texts = (MISSING if sigma is None else f"{format_number(sigma)} {one.unit}" for sigma in sigmas)
        test = {True: "passed", False: "noisier than stated", None: "too little redundancy"}[one.passed]
        rows.append((name, f"{one.count:,}", f"{one.redundancy:,.1f}", *texts, test))
    head = ("Group", "Count", "Redundancy", "Stated sigma", "Estimated sigma", "Sigma of the weights", "Test")
    note = (
        "Counts are single coordinates, without outliers. Positions and attitudes have their noise from photo to "
        "photo. Matches and points on a reference weigh less than their noise suggests, because neighbours share "
        "errors. The test has a significance level of 0.1 %."
    )
    if rows:
        yield ReportTable("Observations of the adjustment", head, tuple(rows), note, texts=frozenset({6}))


def camera_shift_tables(run: RunData) -> Iterator[ReportTable]:
    """How far the adjustment has moved the cameras from their logged positions."""
    if (shifts := CameraShifts.of(run)) is None:
        return
    shift_m = shifts.shift_m
    rows = (
        ("Mean", *map(format_signed, shift_m.mean(axis=0))),
        ("RMS", *map(format_number, np.sqrt(np.mean(shift_m**2, axis=0)))),
        ("Largest", *map(format_number, np.abs(shift_m).max(axis=0))),
    )
    note = f"Of {len(shift_m)} photos. This shows how well log and map agree, and is no check of the map."
    if shifts.datum_offset_m is not None:
        note += f" The log has another height datum, so the mean of {shifts.datum_offset_m:+.2f} m is taken off."
    if shifts.n_others:
        note += f" Not counted: {shifts.n_others} that were not adjusted, or whose position comes from the photos."
    head = ("Adjusted minus logged", "East (m)", "North (m)", "Height (m)")
    yield ReportTable("Camera positions", head, rows, note)


def cloud_table(cloud: Mapping[str, Any] | None) -> ReportTable | None:
    """Accuracy, completeness and F1 score of the points at each tolerance."""
    if not cloud:
        return None
    columns = zip(cloud["tolerances_m"], cloud["accuracy"], cloud["completeness"], cloud["f1"], strict=True)
    rows = tuple((f"{t:g} m", format_percent(a), format_percent(c), format_percent(f)) for t, a, c, f in columns)
    note = (
        "Accuracy: share of our points within the tolerance of the reference. Completeness: share of the reference "
        f"within the tolerance of our points. {format_number(cloud['n_points'])} points and "
        f"{format_number(cloud['n_reference'])} reference points."
    )
    head = ("Tolerance", "Accuracy", "Completeness", "F1 score")
    return ReportTable("Point cloud compared with the reference", head, rows, note)


def m3c2_table(found: Mapping[str, Any] | None) -> ReportTable | None:
    """Distances from the reference to the points along the surface normal, with their level of detection."""
    if not found:
        return None
    rows = (
        ("Compared places", format_number(found["n"])),
        ("Median distance (m)", format_signed(found["median_m"])),
        ("Mean distance (m)", format_signed(found["mean_m"])),
        ("RMS distance (m)", format_number(found["rms_m"])),
        ("Level of detection at 95 %, median (m)", format_number(found["lod95_median_m"])),
        ("Distances below the level of detection", format_percent(found["within_lod_share"])),
    )
    note = "95 % of the distances should be below the level of detection if the predicted errors are right."
    return ReportTable("Distance between points and reference (M3C2-EP)", ("Measure", "Value"), rows, note)


_LENS_LABELS = {
    "focal": "focal length (px)", "aspect": "fy / fx", "cx": "cx (px)", "cy": "cy (px)", "readout": "readout time (s)",
}  # fmt: skip


def lens_tables(run: RunData) -> Iterator[ReportTable]:
    """The lens parameters of each camera with their sigmas and correlations."""
    cameras, covariances = cameras_from_table(run.cameras), run.cameras.column("lens_covariance").to_pylist()
    for (camera_id, camera), numbers in zip(cameras.items(), covariances, strict=True):
        covariance = np.reshape(numbers, (len(LENS_PARAMETERS), -1))
        sigma, values = np.sqrt(np.diag(covariance)), lens_parameters(camera)
        shown = np.flatnonzero(sigma)
        if not len(shown):
            continue
        scale = np.where(np.arange(len(sigma)) == 0, camera.fx, 1.0)
        names = [_LENS_LABELS.get(LENS_PARAMETERS[k], LENS_PARAMETERS[k]) for k in shown]
        rows = []
        for name, k in zip(names, shown, strict=True):
            correlations = (f"{covariance[k, j] / (sigma[k] * sigma[j]):.2f}" if j < k else "" for j in shown[:-1])
            rows.append((name, f"{values[k]:.6g}", f"{sigma[k] * scale[k]:.2g}", *correlations))
        head = ("Parameter", "Value", "Sigma", *(name.partition(" (")[0] for name in names[:-1]))
        note = "The columns on the right are correlations."
        yield ReportTable(f"Lens of {camera_id}", head, tuple(rows), note)


def frame_table(run: RunData) -> ReportTable | None:
    """Frames without depths, and those with a problem in `frames` or `poses`, used or not."""
    unmapped = list_unmapped(run)
    of_poses = dict(zip(*(run.poses[name].to_pylist() for name in ("frame_id", "problem")), strict=True))
    rows = []
    for row in run.frames.select(["frame_id", "usable", "problem"]).to_pylist():
        name = row["frame_id"]
        problems = unmapped[name].text if name in unmapped else "", row["problem"], of_poses.get(name)
        if any(problems) or not row["usable"]:
            is_used = row["usable"] and name not in unmapped
            rows.append((name, "yes" if is_used else "no", hide_quotations("; ".join(filter(None, problems)))))
    if not rows:
        return None
    return ReportTable("Frames with a problem", ("Frame", "Used", "Problem"), tuple(rows), texts=frozenset({2}))


def stage_table(records: Mapping[str, Mapping[str, Any]]) -> ReportTable:
    """Result, time and memory of each stage."""
    rows = tuple(
        (stage, record.get("summary", ""), f"{record['seconds']:.1f}", format_number(record["peak_memory_mib"]))
        for stage, record in records.items()
    )
    return ReportTable("Stages", ("Stage", "Result", "Time (s)", "Peak memory (MiB)"), rows, texts=frozenset({1}))


def configuration_table(records: Mapping[str, Mapping[str, Any]]) -> ReportTable:
    """Every setting with its value and origin."""
    rows = tuple(
        (f"{stage}.{key}", _format_setting(entry["value"]), str(entry["from"]))
        for stage, record in records.items()
        for key, entry in record.get("config", {}).items()
    )
    note = "Bold: not the default."
    strong = frozenset((i, 1) for i, row in enumerate(rows) if row[2] != "default")
    return ReportTable("Configuration", ("Setting", "Value", "Origin"), rows, note, strong, frozenset({1, 2}))


def _format_setting(value: Any) -> str:
    if value is None:
        return MISSING
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list | tuple):
        return ", ".join(_format_setting(item) for item in value)
    if isinstance(value, dict):
        return ", ".join(f"{key} {_format_setting(item)}" for key, item in value.items())
    return f"{value:g}" if isinstance(value, float) else hide_folder(str(value))


@dataclass(frozen=True, slots=True)
class Section:
    """A section of the page."""

    key: str
    title: str
    lead: str  # sentence below the heading
    tables: tuple[ReportTable, ...] = ()
    figures: tuple[Figure, ...] = ()
    rows: tuple[OverlayRow, ...] = ()  # photos with depths, one row per frame
    folded: tuple[ReportTable, ...] = ()  # tables that the reader has to open
    opens_page: bool = False  # whether its figures stand at the top, before the summary
    tools: Mapping[str, Any] | None = None  # the data of its web map
    area_m2: float | None = None  # of its map
    gaps: MapGaps | None = None  # likewise


def build_map_section(run: RunData, layers: Sequence[MapLayer]) -> Section:
    """The section that opens the page: the web map, or the flight if there are no layers."""
    section = Section("where", "Map", "", opens_page=True)
    if not layers or run.points is None:
        return replace(section, figures=(map_figures.flight_figure(run),))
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


def build_flight_section(run: RunData) -> Section:
    """The flight, for a page that opens with the web map or the model."""
    figures = (map_figures.flight_figure(run), *map_figures.camera_shift_figures(run))
    return Section("photos", "Flight", "Where the photos were taken.", tuple(camera_shift_tables(run)), figures)


def build_other_sections(run: RunData) -> list[Section]:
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
            "pictures",
            "Photos",
            "Depths and their errors, drawn on some photos. Red: the depth is too large. Blue: too small.",
            rows=tuple(photo_figures.overlay_rows(run)),
        ),
        Section(
            "masks",
            "Masks",
            "Masks, the sky, and legs or texts that stay in place keep parts of the photos out of the map.",
            figures=tuple(photo_figures.mask_figures(run)),
        ),
        Section(
            "uncertainty",
            "Uncertainty",
            "Are the errors as large as predicted? Sigma is the predicted standard deviation.",
            figures=tuple(error_figures.calibration_figures(_without_shift(run.metrics))) if run.metrics else (),
        ),
        Section(
            "pairs",
            "Pairs",
            "Which pairs of photos were used, and why others were rejected.",
            figures=(*map_figures.rejection_figures(run), *photo_figures.degeneracy_figures(run)),
        ),
        Section(
            "sensitivity",
            "Sensitivity",
            "How much an error of the logged camera pose changes the depths.",
            figures=tuple(error_figures.sensitivity_figures(run.sensitivity_results)),
        ),
        Section(
            "run",
            "Run",
            "Results, time and settings of each stage.",
            tables=(stage_table(run.records),),
            folded=tuple(filter(None, (frame_table(run), configuration_table(run.records)))),
        ),
    ]
    hide = partial(hide_input_folders, records=run.records)
    shown = (section for section in found if section.tables or section.figures or section.rows or section.folded)
    return [replace(section, tables=hide(section.tables), folded=hide(section.folded)) for section in shown]


def _without_shift(metrics: dict[str, Any]) -> dict[str, Any]:
    """The metrics with the depth errors after the registration, if there is one."""
    return metrics | (metrics.get("registered") or {})


def _shifted_checkpoint_table(metrics: Mapping[str, Any]) -> ReportTable | None:
    """It gets no statement of accuracy, since the delivered map still has its shift."""
    table = checkpoint_table(metrics.get("checkpoints")) if metrics.get("without_control") else None
    note = "Each point is compared using the shift of the others (leave-one-out). The delivered map has that shift."
    return table and replace(table, caption="The same points without the shift of the map", note=note)


def _accuracy_section(run: RunData) -> Section:
    metrics, random = run.metrics or {}, untrained_methods(run)
    variants = list(accuracy_tables(metrics, random)) if metrics else []
    # The one of the headline: each method's own pixels, without the shift of the map if that is known.
    depth_errors = variants.pop(-1 if metrics.get("registered") else 1) if variants else None
    tables = (
        depth_errors,
        *list_checkpoint_tables(run, delivered_checkpoints(run)),
        _shifted_checkpoint_table(metrics),
        *control_tables(run.recorded),
        *group_tables(run.recorded),
        control_table(metrics.get("control_points")),
        cloud_table(metrics.get("cloud")),
        m3c2_table(metrics.get("m3c2_ep")),
    )
    section = Section("accuracy", "Accuracy", "", tuple(filter(None, tables)), folded=(*variants, *lens_tables(run)))
    if not metrics:
        return section
    figures = (
        *error_figures.depth_error_figures(_without_shift(metrics), random),
        *error_figures.error_map_figures(run),
    )
    lead = "Depths compared with the reference. ↓: smaller is better, ↑: larger is better."
    return replace(section, lead=lead, figures=figures)


def render_page(numbers: dict[str, Any], parts: Sequence[Section], letterhead: Letterhead | None = None) -> str:
    """The HTML of the report, from `report_numbers` and the sections."""
    content: dict[str, Any] = {
        "overview": build_overview(numbers, next((part.area_m2 for part in parts if part.opens_page), None)),
        "judgement": numbers.get("judgement"),
        "answer": "",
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
    return render(kind="Survey report", letterhead=letterhead, title=numbers["title"], **content)


def render(
    *,
    judgement: Judgement | None = None,
    overview: Overview | None = None,
    letterhead: Letterhead | None = None,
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
