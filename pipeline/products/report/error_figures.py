"""Figures of depth errors, predicted errors and sensitivity."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.compute as pc

from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geodesy.units import unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.products.report.figures import (
    BAD,
    DIVERGING_COLORMAP,
    FLIGHT_LINE_COLOURS,
    LEGEND_BELOW,
    QUIET,
    SEQUENTIAL_COLORMAP,
    Figure,
    axis,
    button_menu,
    heatmap,
    layout_with_legend,
    map_layout,
    method_colours,
    method_label,
    plotly_array,
    plotly_float32,
    round_up,
    sort_methods,
    style_method,
    trace,
)
from epitransfer.pipeline.products.report.run_data import MapFrame, RunData, rows_by_value, sample_rows
from epitransfer.pipeline.quality.score_bases import find_leading_pixels

# The mean error of fewer pixels is not reliable.
LEAST_PIXELS = 30
_RELATIVE = "AbsRel"
_LINE, _DOTS = "lines+markers", "markers"


def depth_error_figures(metrics: Mapping[str, Any], untrained: frozenset[str]) -> list[Figure]:
    """Depth errors by range, parallax and frame, without the methods with random weights (`untrained`)."""
    methods = {name: metrics["methods"][name] for name in sort_methods(metrics["methods"]) if name not in untrained}
    parallax = "Parallax, the angle between the two rays (deg)"
    return [
        *_binned_error_figure(methods, "by_range", "Error by range", "Distance from the camera (m)"),
        *_binned_error_figure(methods, "by_parallax", "Error by parallax", parallax),
        *_frame_error_figure(methods),
    ]


def _binned_error_figure(methods: Mapping[str, Any], key: str, title: str, axis_title: str) -> Iterator[Figure]:
    shades, traces = method_colours(methods), []
    spans, counts = [], {}
    for name, entry in methods.items():
        bins = {_bin_label(one): one["common"] for one in entry.get(key) or []}
        full = {label: found for label, found in bins.items() if found["n"] >= LEAST_PIXELS}
        if full:
            look: dict[str, Any] = {"line": style_method(name, shades[name]), "marker": {"size": 5}}
            traces.append(_method_trace(name, list(full), list(full.values()), _LINE) | look)
            # The same pixels for all methods.
            spans, counts = list(bins), {label: found["n"] for label, found in bins.items() if found["n"]}
    if not traces:
        return
    look = {"yaxis": "y2", "showlegend": False, "marker": {"color": QUIET}}
    traces.insert(1, trace("bar", "Pixels", list(counts), list(counts.values()), hover="%{y:,} pixels", **look))
    layout = layout_with_legend(
        axis(axis_title, type="category", categoryorder="array", categoryarray=spans, anchor="y2"),
        axis(_RELATIVE, rangemode="tozero", domain=[0.36, 1.0]),
        yaxis2=axis("Pixels", domain=[0.0, 0.26], rangemode="tozero"),
        barmode="group",
    )
    caption = (
        "Top: mean relative error of the pixels common to all methods. Bottom: number of these pixels. The lines skip "
        f"bins with fewer than {LEAST_PIXELS}."
    )
    yield Figure(key.replace("_", "-"), title, caption, tuple(traces), layout)


def _method_trace(method: str, x: Sequence[str], found: Sequence[Mapping[str, Any]], mode: str) -> dict[str, Any]:
    """AbsRel with the number of pixels."""
    errors, counts = [one["abs_rel"] for one in found], [one["n"] for one in found]
    hover = "%{x}: %{y:.4f} (%{customdata:,} pixels)"
    return trace("scatter", method_label(method), x, errors, hover=hover, mode=mode, customdata=counts)


def _bin_label(one: Mapping[str, Any]) -> str:
    return f"over {one['from']:g}" if one["to"] is None else f"{one['from']:g} to {one['to']:g}"


def _frame_error_figure(methods: Mapping[str, Any]) -> Iterator[Figure]:
    shades = method_colours(methods)
    traces: list[dict[str, Any]] = []
    for name, entry in methods.items():
        rows = [row for row in entry.get("per_frame") or [] if row["all"]["n"] >= LEAST_PIXELS]
        if rows:
            found = _method_trace(name, [row["frame_id"] for row in rows], [row["all"] for row in rows], _DOTS)
            traces.append(
                found | {"marker": {"color": shades[name], "size": 8, "symbol": "circle-open" if traces else "circle"}}
            )
    if not traces:
        return
    layout = layout_with_legend(
        axis("Photo", type="category", tickangle=-45, nticks=12, automargin=True), axis(_RELATIVE, rangemode="tozero")
    )
    caption = "Mean relative error of each photo, on the pixels that the method keeps. Check those that stand out."
    yield Figure("by-frame", "Error by photo", caption, tuple(traces), layout)


def _identity_line(low: float, high: float) -> dict[str, Any]:
    look: dict[str, Any] = {"line": {"dash": "dash", "color": QUIET, "width": 1.5}, "hoverinfo": "skip"}
    return trace("scatter", "Ideal", [low, high], [low, high], mode="lines", **look)


def calibration_figures(metrics: Mapping[str, Any]) -> list[Figure]:
    """Observed against predicted errors."""
    calibration = metrics.get("calibration") or {}
    (colour,) = method_colours([calibration.get("method", "epitransfer")]).values()
    return [*_reliability_diagram(calibration, colour), *_predicted_error_figure(calibration, colour)]


def _reliability_diagram(calibration: Mapping[str, Any], colour: str) -> Iterator[Figure]:
    traces = [_identity_line(0.0, 1.0)]
    without_pose = calibration.get("without_pose") or {}
    for name, entry, dash in (("Observed", calibration, "solid"), ("Without pose errors", without_pose, "dot")):
        curve = [point for point in entry.get("curve") or [] if point["observed"] is not None]
        if not curve:
            continue
        x, y = ([point[key] for point in curve] for key in ("nominal", "observed"))
        look = {"line": {"color": colour, "dash": dash, "width": 2}, "marker": {"size": 6}}
        hover = "%{x:.2f} expected, %{y:.3f} observed"
        traces.append(trace("scatter", name, x, y, hover=hover, mode=_LINE, **look))
    if len(traces) == 1:
        return
    layout = layout_with_legend(
        axis("Expected share of errors within the limit", range=[0.0, 1.0]),
        axis("Observed share", range=[0.0, 1.02]),
    )
    caption = (
        "On the dashed line the predicted errors (sigmas) are right. Below it they are too small, above it too large. "
        "Errors that all frames share bend the whole curve."
    )
    yield Figure("calibration", "Are the predicted errors right?", caption, tuple(traces), layout)


def _predicted_error_figure(calibration: Mapping[str, Any], colour: str) -> Iterator[Figure]:
    bins = [b for b in calibration.get("by_sigma") or [] if b["n"] >= LEAST_PIXELS and b["predicted"] and b["observed"]]
    if not bins:
        return
    predicted, observed, counts = ([b[key] for b in bins] for key in ("predicted", "observed", "n"))
    low, high = min(*predicted, *observed) / 1.5, max(*predicted, *observed) * 1.5
    look = {"line": {"color": colour, "width": 2}, "marker": {"size": 7}}
    hover = "%{x:.4f} predicted, %{y:.4f} observed (%{customdata:,} pixels)"
    traces = (
        _identity_line(low, high),
        trace("scatter", "Depths", predicted, observed, hover=hover, mode=_LINE, customdata=counts, **look),
    )
    log = {"type": "log", "range": [math.log10(low), math.log10(high)], "dtick": "D1"}
    layout = layout_with_legend(
        axis("Predicted relative error, rms", **log), axis("Observed relative error, rms", **log)
    )
    caption = (
        "Depths grouped by their predicted relative error. Above the dashed line the real errors are larger than "
        "predicted."
    )
    yield Figure("by-sigma", "Observed against predicted error", caption, traces, layout)


def sensitivity_figures(sensitivity: Mapping[str, Any] | None) -> list[Figure]:
    """One figure per kind of injected error; none if the stage sensitivity did not run."""
    if sensitivity is None:
        return []
    found = []
    caption = (
        "Solid lines: pose with the injected error. Dotted lines: after refinement of the pair. Circles: an epipole "
        "lies inside the image; no method finds depth near it. A take is one line of the flight."
    )
    rows = [row for row in sensitivity["curves"] if row["method"] == sensitivity["method"] and row["n"]]
    for kind in dict.fromkeys(row["kind"] for row in rows):
        some, words = [row for row in rows if row["kind"] == kind], kind.replace("_", " ")
        layout = layout_with_legend(
            axis(f"Injected {words} error ({some[0]['unit']})"),
            axis(f"AbsRel against {sensitivity['reference']}", type="log"),
        )
        traces = tuple(_sensitivity_traces(some))
        found.append(Figure(f"sensitivity-{kind}", f"Sensitivity to {words}", caption, traces, layout, 400))
    return found


def _sensitivity_traces(rows: Sequence[Mapping[str, Any]]) -> Iterator[dict[str, Any]]:
    for number, take in enumerate(dict.fromkeys(row["take"] for row in rows)):
        colour = FLIGHT_LINE_COLOURS[number % len(FLIGHT_LINE_COLOURS)]
        for refined, way, dash in ((False, "as injected", "solid"), (True, "refined", "dot")):
            some = [row for row in rows if row["take"] == take and row["refined"] == refined]
            some.sort(key=lambda row: float(row["injected"]))
            injected, errors, counts = ([row[key] for row in some] for key in ("injected", "abs_rel", "n"))
            hover = f"{way}: %{{x}}, AbsRel %{{y:.4f}} (%{{customdata:,}} pixels)"
            look = {"line": {"color": colour, "width": 2, "dash": dash}, "marker": {"size": 5}}
            group = {"legendgroup": take, "showlegend": not refined}
            yield trace("scatter", take, injected, errors, hover=hover, mode=_LINE, customdata=counts, **look, **group)
    marked = [row for row in rows if row["marked"] and not row["refined"]]
    if marked:
        injected, errors = ([row[key] for row in marked] for key in ("injected", "abs_rel"))
        marker = {"symbol": "circle-open", "size": 13, "color": BAD, "line": {"width": 2}}
        yield trace("scatter", "Epipole in the image", injected, errors, mode=_DOTS, marker=marker, hoverinfo="skip")


_COLUMNS = ("frame_id", "method", "u", "v", "depth_m", "reference_m")
_MOST_PIXELS = 1_000_000  # more would not change the figures
_BINS = 60  # of the histogram
_IMAGE_CELLS = 32  # along the longer side of the image
_PLAN_CELLS = 140  # along the longer side of the ground map
_CELL_SHARE = 95.0  # % of the published method's cells lie within the colour range
_LEAST = 3  # pixels; a cell with fewer stays empty


@dataclass(frozen=True, slots=True)
class DepthErrors:
    """The errors of the kept depths of one method, or a sample of them."""

    method: str
    image_share: Floats  # (n, 2) column and row, from 0 to 1
    ground_m: Floats  # (n, 2) in the frame of the maps
    error_m: Floats  # (n,) estimated minus reference depth
    percent: Floats  # (n,) the same as a share of the reference


def read_depth_errors(run: RunData, ground: MapFrame) -> list[DepthErrors]:
    """The errors of every method, the published one first; empty for a run without scores."""
    path = find_leading_pixels(run.paths.get("scores", Path()))
    flight = run.flight
    if not path.exists():
        return []
    kept = pc.field("kept") & pc.field("depth_m").is_valid()
    table = sample_rows(path, "pixels", _COLUMNS, _MOST_PIXELS, kept)
    pixels, (depth, reference) = numpy_columns(table, ("u", "v")), numpy_columns(table, ("depth_m", "reference_m")).T
    share, points = np.empty_like(pixels), np.empty((len(pixels), 3))
    for frame, rows in rows_by_value(table, "frame_id").items():
        camera, pose = flight.cameras[frame], flight.refined_poses[frame]
        share[rows] = (pixels[rows] + 0.5) / (camera.width, camera.height)
        points[rows] = pose.centre + reference[rows, None] * camera.rays(pixels[rows]) @ pose.rotation.T
    at, error = ground.from_enu(points)[:, :2], depth - reference
    order = list(run.setting("depth", "methods") or ())
    by_method = rows_by_value(table, "method")
    names = sorted(by_method, key=lambda name: (order.index(name) if name in order else len(order), name))
    columns = share, at, error, 100.0 * error / reference
    return [DepthErrors(name, *(column[by_method[name]] for column in columns)) for name in names]


def error_map_figures(run: RunData) -> list[Figure]:
    """Histogram, image map and ground map of the depth errors; none for a run without scores."""
    errors = read_depth_errors(run, run.map_frame)
    return [_error_histogram(errors), _image_heatmap(run, errors), _ground_heatmap(run, errors)] if errors else []


def _error_histogram(errors: Sequence[DepthErrors]) -> Figure:
    limit = max(1.5 * float(np.percentile(np.abs(errors[0].percent), 98.0)), 1e-3)
    colours, traces = method_colours(one.method for one in errors), []
    for one in errors:
        counts, edges = np.histogram(one.percent, _BINS, (-limit, limit))
        published, label = one is errors[0], method_label(one.method)
        look = {
            "fill": "tozeroy" if published else "none",
            "line": {"shape": "hvh", **style_method(one.method, colours[one.method])},
        }
        x, y = plotly_float32((edges[1:] + edges[:-1]) / 2.0), plotly_float32(100.0 * counts / len(one.percent))
        beyond = 100.0 * (1.0 - counts.sum() / len(one.percent))
        hover = f"%{{x:.2f}} %: %{{y:.2f}} % of pixels<extra>{label}</extra>"
        traces.append(trace("scatter", f"{label} ({beyond:.1f} % outside)", x, y, hover=hover, mode="lines", **look))
    layout = {
        "xaxis": axis("signed error (% of the reference)", range=[-limit, limit]),
        "yaxis": axis("share of kept pixels per bin (%)", rangemode="tozero"),
        "legend": LEGEND_BELOW,
        "margin": {"b": 110},
    }
    caption = (
        "Errors of each method on its own pixels. Positive: the estimated depth is too large. A peak away from zero is "
        "a bias, usually from the poses or the calibration. The legend gives the share of errors outside the figure."
    )
    return Figure("error-spread", "Distribution of the errors", caption, tuple(traces), layout, 420)


def cell_means(places: Floats, values: Floats, edges: Sequence[Floats]) -> Floats:
    """(rows, columns) means of values (n,) at places (n, 2), x and y, in cells; NaN for cells with too few."""
    x, y = places.T
    n, total = (np.histogram2d(x, y, list(edges), weights=weights)[0].T for weights in (None, values))
    return np.where(n >= _LEAST, total / np.maximum(n, 1), np.nan)


def _heatmaps(
    errors: Sequence[DepthErrors], means: Floats, draw: Callable[..., dict[str, Any]], hover: str, *, is_signed: bool
) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """One heatmap per method, and the menu that shows one of them; `means` (m, rows, columns) is NaN for no value."""
    known = np.abs(means[0][np.isfinite(means[0])])
    limit = float(np.percentile(known, _CELL_SHARE)) if known.any() else 1.0
    limits, scale = ((-limit, limit), DIVERGING_COLORMAP) if is_signed else ((0.0, limit), SEQUENTIAL_COLORMAP)
    traces, buttons, numbers = [], [], list(range(len(errors)))
    for m in numbers:
        name = method_label(errors[m].method)
        text = f"{hover}<extra>{name}</extra>"
        traces.append(draw(means[m], limits=limits, scale=scale, hover=text, name=name, visible=m == 0))
        buttons.append({"label": name, "method": "restyle", "args": [{"visible": [k == m for k in numbers]}, numbers]})
    return traces, [button_menu(buttons, listed=True)] if len(errors) > 1 else []


def _image_heatmap(run: RunData, errors: Sequence[DepthErrors]) -> Figure:
    """The images of all cameras, scaled to the size of the first one."""
    camera = next(iter(run.flight.cameras.values()))
    width, height = camera.width, camera.height
    cells = [max(round(_IMAGE_CELLS * side / max(width, height)), 1) for side in (width, height)]
    grid = [np.linspace(0.0, 1.0, n + 1) for n in cells]
    means = np.array([cell_means(one.image_share, np.abs(one.percent), grid) for one in errors])
    edges = width / cells[0], height / cells[1]
    draw = partial(heatmap, corner=(-0.5, -0.5), edges=edges, title="mean |error| (% of the reference)")
    traces, menus = _heatmaps(errors, means, draw, "u %{x:.0f} px, v %{y:.0f} px: %{z:.2f} %", is_signed=False)
    plain = {"constrain": "domain", "showgrid": False, "zeroline": False}
    layout = {
        # Keep the image next to its colour bar on wide pages.
        "xaxis": axis("column u (px)", range=[-0.5, width - 0.5], constraintoward="right", **plain),
        "yaxis": axis("row v (px)", range=[height - 0.5, -0.5], scaleanchor="x", **plain),
        "updatemenus": menus,
        "margin": {"t": 56},
    }
    caption = (
        "Mean absolute error by position in the image, over all frames. A band of large errors comes from weak "
        "geometry (near the epipole or the trifocal plane), a ring or a corner from the lens calibration. Empty cells "
        "have too few pixels."
    )
    return Figure("error-image", "Errors over the image", caption, tuple(traces), layout)


def _ground_heatmap(run: RunData, errors: Sequence[DepthErrors]) -> Figure:
    ground, places = run.map_frame, np.concatenate([one.ground_m for one in errors])
    low, high = np.nanmin(places, axis=0), np.nanmax(places, axis=0)
    cell = round_up(max(float((high - low).max()), 1e-2) / _PLAN_CELLS, (1.0, 2.0, 5.0, 10.0))
    grid = [np.arange(np.floor(a / cell), np.floor(b / cell) + 2.0) * cell for a, b in zip(low, high, strict=True)]
    means = np.array([cell_means(one.ground_m, one.error_m, grid) for one in errors])
    draw = partial(heatmap, corner=(grid[0][0], grid[1][0]), edges=(cell, cell), title="mean error of the depth (m)")
    traces, menus = _heatmaps(errors, means, draw, "%{x:,.1f}, %{y:,.1f}: %{z:.3f} m", is_signed=True)
    placed = run.flight.refined_poses
    at = np.round(ground.from_enu(np.array([pose.centre for pose in placed.values()]).reshape(-1, 3)), 2)
    look = {"text": list(placed), "marker": {"size": 6, "symbol": "triangle-up", "color": QUIET}}
    x, y = plotly_array(at[:, 0]), plotly_array(at[:, 1])
    traces.append(trace("scatter", "frames", x, y, hover="%{text}<extra></extra>", mode="markers", **look))
    layout = map_layout(ground.axes) | {"updatemenus": menus, "showlegend": False}
    unit = "m" if ground.transform is None else unit_symbols(ground.transform.crs)[0]
    caption = f"Mean depth error in cells of {cell:g} {unit}. Red: depth too large. Blue: too small. Triangles: frames."
    return Figure("error-plan", "Errors on the ground", caption, tuple(traces), layout)
