"""The tables of the report and of the PDF."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from epitransfer.pipeline.core.facts import ListedPoint, RunFacts
from epitransfer.pipeline.core.flight import cameras_from_table
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.cameras import LENS_PARAMETERS, lens_parameters
from epitransfer.pipeline.products.report.asprs import SCOPE, state_accuracy
from epitransfer.pipeline.products.report.camera_shifts import CameraShifts
from epitransfer.pipeline.products.report.delivered_heights import measure_surface_errors
from epitransfer.pipeline.products.report.figures import (
    MISSING,
    format_number,
    format_percent,
    format_signed,
    method_label,
)
from epitransfer.pipeline.products.report.folders import hide_folder, hide_quotations
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    label_checkpoints,
    list_unmapped,
)
from epitransfer.pipeline.quality.checkpoints import is_vegetated
from epitransfer.pipeline.quality.rounding import format_estimate
from epitransfer.pipeline.quality.score_bases import (
    Basis,
    choose_leading_basis,
    tabulate_scores,
)
from epitransfer.pipeline.quality.verdict import is_unusable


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


def depth_table(metrics: Mapping[str, Any], untrained: frozenset[str]) -> ReportTable:
    """The table `scores`, with the delivered map beside the leading basis."""
    bases = dict.fromkeys((Basis.DELIVERED, choose_leading_basis(metrics)))
    rows = []
    for row in tabulate_scores(metrics).to_pylist():
        if row["basis"] in bases:
            name = method_label(row["method"]) + (" (random weights)" if row["method"] in untrained else "")
            errors = [format_number(row[key]) for key in ("abs_rel", "rmse", "rmse_log", "mae", "sq_rel")]
            shares = [_format_share(row[key]) for key in ("delta1", "delta2", "delta3")]
            rows.append(
                (name, row["basis"], *errors, *shares, format_number(row["n"]), format_percent(row["kept_share"]))
            )
    head = ("Method", "Basis", "AbsRel", "RMSE (m)", "RMSE log", "MAE (m)", "SqRel (m)", "δ < 1.25", "δ < 1.25²")
    note = " ".join(f"{basis.capitalize()}: {basis.meaning}." for basis in bases)
    note += " Each method has the pixels that it keeps. δ is better if it is larger, all others if they are smaller."
    if (metrics.get("truth") or {}).get("height_removed_m"):
        note += " The map has no known zero of its heights, so each basis is without that."
    if untrained & metrics["methods"].keys():
        note += " Ignore rows with random weights: they only show that the neural network runs."
    return ReportTable("Depth errors", (*head, "δ < 1.25³", "Pixels", "Kept"), tuple(rows), note, texts=frozenset({1}))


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
    """Accuracy, completeness and F1 score of the delivered points at each tolerance."""
    if not cloud:
        return None
    columns = zip(cloud["tolerances_m"], cloud["accuracy"], cloud["completeness"], cloud["f1"], strict=True)
    rows = tuple((f"{t:g} m", format_percent(a), format_percent(c), format_percent(f)) for t, a, c, f in columns)
    note = (
        "The two shares are also called accuracy and completeness. They include the shift of the map. "
        f"{format_number(cloud['n_points'])} points and "
        f"{format_number(cloud['n_reference'])} reference points."
    )
    head = ("Tolerance", "Our points within it", "Reference within it", "F1 score")
    return ReportTable("The delivered points against the reference", head, rows, note)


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
    return ReportTable(
        "Distance between the delivered points and the reference (M3C2-EP)", ("Measure", "Value"), rows, note
    )


_LENS_LABELS = {
    "focal": "focal length (px)", "aspect": "fy / fx", "cx": "cx (px)", "cy": "cy (px)", "readout": "readout time (s)",
}  # fmt: skip


def lens_tables(run: RunData) -> Iterator[ReportTable]:
    """The lens parameters of each camera with their sigmas and correlations."""
    cameras = cameras_from_table(run.cameras)
    covariances = run.cameras.column("lens_covariance").to_pylist()
    for (camera_id, camera), numbers in zip(cameras.items(), covariances, strict=True):
        covariance = np.reshape(numbers, (len(LENS_PARAMETERS), -1))
        sigma = np.sqrt(np.diag(covariance))
        values = lens_parameters(camera)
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


def shifted_checkpoint_table(metrics: Mapping[str, Any]) -> ReportTable | None:
    """It gets no statement of accuracy, since the delivered map still has its shift."""
    table = checkpoint_table(metrics.get("checkpoints")) if metrics.get("without_control") else None
    note = "Each point is compared using the shift of the others (leave-one-out). The delivered map has that shift."
    return table and replace(table, caption="The same points without the shift of the map", note=note)
