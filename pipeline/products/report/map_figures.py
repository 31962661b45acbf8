"""Figures of the flight: its map with frames and pairs, and a 3D view of the points."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.products.rasters.ortho.views import sample_points
from epitransfer.pipeline.products.report.camera_shifts import CameraShifts
from epitransfer.pipeline.products.report.figures import (
    BAD,
    LEGEND_BELOW,
    SEQUENTIAL_COLORMAP,
    Figure,
    axis,
    button_menu,
    colour_limits,
    map_layout,
    plotly_array,
    plotly_colorscale,
    plotly_float32,
    trace,
    vertical_colour_bar,
)
from epitransfer.pipeline.products.report.run_data import (
    MapFrame,
    RunData,
    control_point_places,
    count_rejections,
    left_out_photos,
    thin_rows,
)
from epitransfer.pipeline.quality.verdict import is_unusable

_XYZ, _SIGMAS, _RGB = ("x", "y", "z"), ("sigma_x_m", "sigma_y_m", "sigma_z_m"), ("red", "green", "blue")


@dataclass(frozen=True, slots=True)
class DisplayedPoints:
    """Points to draw."""

    xyz: Floats  # (n, 3) in the CRS of the dataset
    sigma_m: Floats  # (n,) 3D position sigma
    rgb: Bytes  # (n, 3)


def subsample_points(run: RunData, limit: int) -> DisplayedPoints:
    """At most `limit` points; they are stored along a curve through each tile, so every n-th one shows all parts."""
    return _displayed(thin_rows(run.point_sample, limit))


def _displayed(table: pa.Table) -> DisplayedPoints:
    sigma = np.linalg.norm(numpy_columns(table, _SIGMAS), axis=1)
    return DisplayedPoints(numpy_columns(table, _XYZ), sigma, numpy_columns(table, _RGB).astype(np.uint8))


def _colours_by_value(values: Floats, title: str) -> dict[str, Any]:
    """`marker` entries that colour the points by a value."""
    low, high = colour_limits(values)
    return {
        "color": plotly_float32(values),
        "cmin": low,
        "cmax": high,
        "colorscale": plotly_colorscale(SEQUENTIAL_COLORMAP),
        "showscale": True,
        "colorbar": vertical_colour_bar(title),
    }


MOST_MAP_POINTS = 6_000
"""Largest number of points on the map."""

# Largest number of rejected pairs on the map.
_MOST_REJECTED = 5_000
_FRAMES, _PAIRS, _REJECTED, _MARKS = "#e0822b", "#2f7fd1", "#8f9aa3", "#b562b8"
_POSE_SIGMAS = ("sigma_east_m", "sigma_north_m", "sigma_up_m")
# Length of the view direction lines, and of the usual error ellipse, as shares of the map size.
_SIGHT_SHARE, _ELLIPSE_SHARE = 0.05, 0.015
_CIRCLE = np.linspace(0.0, 2.0 * np.pi, 25)


def flight_figure(run: RunData) -> Figure:
    """The points from above, under the frames, pairs and control points."""
    ground, shown = run.map_frame, subsample_points(run, MOST_MAP_POINTS)
    traces = [*_pair_traces(run), *_frame_traces(run, shown)]
    marks = [*_left_out_traces(run), *_control_point_traces(run)]
    layout = map_layout(ground.axes) | {"legend": LEGEND_BELOW, "hovermode": "closest", "margin": {"t": 40, "b": 96}}
    caption = "Drag to zoom, double-click to go back. Click on the legend to show or hide a layer."
    if run.points is not None:
        heights = plotly_array(np.round(shown.xyz[:, 2:], 2))
        hover = "%{x:.2f}, %{y:.2f}, height %{customdata[0]:.2f}<extra></extra>"
        marker = {"size": 3, **_colours_by_value(shown.xyz[:, 2], ground.axes[2])}
        traces.insert(0, _markers("points", shown.xyz, hover, marker, customdata=heights))
        caption = f"{len(shown.xyz):,} of {run.points.rows:,} points. {caption}"
    return Figure("flight", "Frames, pairs and points", caption, (*traces, *marks), layout, 620)


def camera_shift_figures(run: RunData) -> list[Figure]:
    """The adjusted camera positions against the logged ones, if the run has both."""
    if (shifts := CameraShifts.of(run)) is None:
        return []
    adjusted, towards_logged = run.map_frame.from_enu(shifts.lines_m)
    lines = _line_trace("to the logged position", _line_segments(adjusted, towards_logged), BAD, 0.9, 1.4)
    marker = {"size": 8, **_colours_by_value(shifts.shift_m[:, 2], "height: adjusted - logged (m)")}
    cameras = _markers("adjusted cameras", adjusted, "%{text}<extra></extra>", marker, text=list(shifts.frames))
    layout = map_layout(run.map_frame.axes) | {"legend": LEGEND_BELOW, "margin": {"t": 40, "b": 96}}
    return [
        Figure("camera-shifts", "Logged and adjusted camera positions", shifts.caption, (lines, cameras), layout, 620)
    ]


def _left_out_traces(run: RunData) -> list[dict[str, Any]]:
    photos = left_out_photos(run)
    if not photos.num_rows:
        return []
    marker = {"size": 11, "symbol": "x", "color": BAD, "line": {"width": 1, "color": "#ffffff"}}
    more = {"text": photos.column("frame_id").to_pylist(), "customdata": photos.column("problem").to_pylist()}
    hover = "<b>%{text}</b><br>%{customdata}<extra></extra>"
    return [_markers("photos left out", numpy_columns(photos, _XYZ), hover, marker, **more)]


def _pair_traces(run: RunData) -> list[dict[str, Any]]:
    centres = {name: placed.centre for name, placed in run.flight.refined_poses.items()}
    ends = [numpy_column(run.pairs, name) for name in ("ref_frame_id", "src_frame_id")]
    placed = np.array([one in centres and other in centres for one, other in zip(*ends, strict=True)], np.bool_)
    selected = np.asarray(numpy_column(run.pairs, "selected"), np.bool_)
    rejected = np.flatnonzero(placed & ~selected)
    drawn = np.isin(np.arange(len(placed)), rejected[:: 1 + len(rejected) // _MOST_REJECTED])

    def lines(which: Bools) -> Floats:
        both = np.array([[centres[name] for name in end[which]] for end in ends]).reshape(2, -1, 3)
        return _line_segments(*run.map_frame.from_enu(both))

    return [
        _line_trace("rejected pairs", lines(drawn), _REJECTED, 0.45, 1.0),
        _line_trace("selected pairs", lines(placed & selected), _PAIRS, 0.8, 1.4),
    ]


def _line_segments(start: Floats, end: Floats) -> Floats:
    """(3 n, 2) start, end and gap of each line."""
    return np.stack([start, end, np.full_like(start, np.nan)], axis=1).reshape(-1, 3)[:, :2]


def _line_trace(name: str, at: Floats, colour: str, opacity: float, width: float) -> dict[str, Any]:
    look: dict[str, Any] = {"line": {"color": colour, "width": width}, "opacity": opacity, "hoverinfo": "skip"}
    x, y = (plotly_array(np.round(at[:, i], 2)) for i in range(2))
    return trace("scatter", name, x, y, mode="lines", **look)


def _markers(name: str, at: Floats, hover: str, marker: dict[str, Any], **more: Any) -> dict[str, Any]:
    x, y = (plotly_array(np.round(at[:, i], 2)) for i in range(2))
    return trace("scatter", name, x, y, hover=hover, mode="markers", marker=marker, **more)


def _frame_traces(run: RunData, shown: DisplayedPoints) -> list[dict[str, Any]]:
    placed, ground = run.flight.refined_poses, run.map_frame
    if not placed:
        return []
    centres = np.array([pose.centre for pose in placed.values()])
    axes = np.array([pose.rotation[:, 2] for pose in placed.values()])
    at = ground.from_enu(centres)
    span = float(np.ptp(np.concatenate([at, shown.xyz])[:, :2], axis=0).max())
    span *= 1.0 if ground.transform is None else metres_per_unit(ground.transform.crs)[0]
    sight = _line_segments(at, ground.from_enu(centres + max(_SIGHT_SHARE * span, 0.1) * axes))
    sigma = numpy_columns(run.poses, _POSE_SIGMAS)
    details = np.column_stack([at[:, 2], np.hypot(sigma[:, 0], sigma[:, 1]), sigma[:, 2]])
    marker = {"size": 5, "color": _FRAMES, "line": {"width": 1, "color": "#ffffff"}}
    hover = (
        "<b>%{text}</b><br>height %{customdata[0]:.2f}<br>"
        "sigma: %{customdata[1]:.3f} m horizontal, %{customdata[2]:.3f} m vertical<extra></extra>"
    )
    more = {"text": list(placed), "customdata": plotly_array(np.round(details, 3))}
    return [
        _line_trace("view direction", sight, _FRAMES, 1.0, 1.6),
        _ellipse_trace(run, ground, centres, span),
        _markers("frames", at, hover, marker, **more),
    ]


def _ellipse_trace(run: RunData, ground: MapFrame, centres: Floats, span: float) -> dict[str, Any]:
    """Error ellipses of the camera positions (one sigma), enlarged to be visible."""
    covariance = np.stack(run.poses.column("cov").to_numpy()).reshape(-1, 6, 6)[:, 3:5, 3:5]
    values, axes = np.linalg.eigh(covariance)
    radii = np.sqrt(np.maximum(values, 0.0))
    usual = max(float(np.median(radii[:, 1])), 1e-6)
    scale = 10.0 ** max(0, round(np.log10(_ELLIPSE_SHARE * span / usual)))
    rings = scale * np.einsum("nij,nj,jk->nki", axes, radii, np.stack([np.cos(_CIRCLE), np.sin(_CIRCLE)]))
    edges = np.repeat(centres[:, None], len(_CIRCLE) + 1, axis=1)
    edges[:, :-1, :2] += rings
    at = ground.from_enu(edges)
    at[:, -1] = np.nan
    name = "position errors" if scale == 1.0 else f"position errors, {scale:,.0f} times"
    return _line_trace(name, at.reshape(-1, 3), _MARKS, 1.0, 1.2)


def _control_point_traces(run: RunData) -> list[dict[str, Any]]:
    control = control_point_places(run)
    if not control:
        return []
    marker = {"size": 10, "symbol": "triangle-up", "color": _MARKS, "line": {"width": 1, "color": "#ffffff"}}
    hover = "<b>%{text}</b><extra>control points</extra>"
    return [_markers("control points", np.array([*control.values()]), hover, marker, text=list(control))]


def rejection_figures(run: RunData) -> list[Figure]:
    """The number of rejected pairs by rule."""
    rules = count_rejections(run)
    if not rules:
        return []
    names, counts = list(rules)[::-1], list(rules.values())[::-1]
    look = {"orientation": "h", "text": counts, "marker": {"color": BAD}}
    layout = {
        "xaxis": axis("Pairs rejected (1)", rangemode="tozero"),
        "yaxis": axis("Rule (name)", automargin=True),
        "showlegend": False,
    }
    caption = "A pair is counted at the first rule that rejects it."
    traces = (trace("bar", "", counts, names, hover="%{y}: %{x} pairs", **look),)
    return [Figure("rejected", "Rejected pairs by rule", caption, traces, layout, 150 + 34 * len(rules))]


MOST_CLOUD_POINTS = 40_000
"""Largest number of sparse points in the 3D view."""

# More make the view slow without a graphics card.
_MOST_DENSE_POINTS = 100_000
# Largest number of cameras in the 3D view.
_MOST_FRAMES = 400
# Height of a camera pyramid, as a share of the scene size.
_PYRAMID_SHARE = 0.025
# Stray points beyond these shares along an axis would leave the model small.
_MODEL_ENDS, _MODEL_MARGIN = (0.005, 0.995), 0.05
# From the middle of the model, in its longest side; and the least and the greatest angle above the horizon.
_EYE_DISTANCE, _EYE_ANGLES_RAD = 1.45, (np.radians(15.0), np.radians(50.0))


def cloud_figures(run: RunData) -> list[Figure]:
    """The 3D view of the cameras and the points, the dense ones if there are any; none for a run without points."""
    return [] if run.points is None else [_cloud_figure(run, _sample_cloud(run))]


def model_figure(run: RunData) -> Figure:
    """The same view for a customer: the points fill it, without axes, and are seen from the side of the photos."""
    shown = _drop_stray_points(_sample_cloud(run))
    cloud = _cloud_figure(run, shown)
    sides = np.maximum(np.ptp(shown.xyz, axis=0) * metres_per_unit(require(run.points).crs), 0.01)
    # Plotly scales a scene so that the product of its sides is 1.
    eye = _choose_eye(run) * sides.max() / np.cbrt(sides.prod())
    scene = {**cloud.layout["scene"], "camera": {"eye": dict(zip(_XYZ, eye.tolist(), strict=True))}}
    scene |= {f"{name}axis": {**scene[f"{name}axis"], "visible": False} for name in _XYZ}
    points, cameras = cloud.traces
    caption = f"{len(shown.xyz):,} points. Drag to rotate, scroll to zoom."
    traces = {**points, "showlegend": False}, {**cameras, "visible": "legendonly"}
    layout = {**cloud.layout, "scene": scene, "showlegend": True}
    return replace(cloud, title="3D model", caption=caption, traces=traces, layout=layout, height_px=540)


def _drop_stray_points(shown: DisplayedPoints) -> DisplayedPoints:
    low, high = np.quantile(shown.xyz, _MODEL_ENDS, axis=0)
    margin = _MODEL_MARGIN * (high - low).max()
    kept = np.all((shown.xyz >= low - margin) & (shown.xyz <= high + margin), axis=1)
    return DisplayedPoints(shown.xyz[kept], shown.sigma_m[kept], shown.rgb[kept])


def _choose_eye(run: RunData) -> Floats:
    """(3,) a place behind the photo whose direction is nearest to that of most others."""
    poses = run.flight.refined_poses
    axes = np.array([poses[name].rotation[:, 2] for name in run.mapped or poses])
    east, north, up = -axes[np.argmax(axes @ axes.mean(axis=0))]
    heading = np.arctan2(north, east)
    angle = np.clip(np.arctan2(up, np.hypot(east, north)), *_EYE_ANGLES_RAD)
    return _EYE_DISTANCE * np.array([np.cos(heading) * np.cos(angle), np.sin(heading) * np.cos(angle), np.sin(angle)])


def _sample_cloud(run: RunData) -> DisplayedPoints:
    if run.dense_points:
        return _displayed(sample_points(run.dense_points, (*_SIGMAS, *_RGB), _MOST_DENSE_POINTS))
    return subsample_points(run, MOST_CLOUD_POINTS)


def _cloud_figure(run: RunData, shown: DisplayedPoints) -> Figure:
    dense, ground = run.dense_points, run.map_frame
    points = dense or require(run.points)
    corner, units = ground.offset_m, metres_per_unit(points.crs)
    # Heights get the unit of x and y, so that slopes look right.
    unit, stretch = unit_symbols(points.crs)[0], units / units[0]
    codes = ("#" + shown.rgb.tobytes().hex(" ", 3).replace(" ", " #")).split()
    colours = {
        "photo colours": {"color": codes, "showscale": False},
        "height": _colours_by_value(shown.xyz[:, 2], ground.axes[2]),
        "sigma": _colours_by_value(shown.sigma_m, "sigma of the position (m)"),
    }
    if is_unusable(run.judgement):
        del colours["sigma"]
    buttons = [
        {"label": name, "method": "restyle", "args": [{f"marker.{key}": [v] for key, v in look.items()}, [0]]}
        for name, look in colours.items()
    ]
    total = "" if len(shown.xyz) == points.rows else f" of {points.rows:,}"
    marker = {"size": 2, "line": {"width": 0}, **colours["photo colours"]}
    hover = f"east %{{x:.2f}} {unit}, north %{{y:.2f}} {unit}, height %{{z:.2f}} {unit}<extra></extra>"
    traces = (
        _trace_3d("points", (shown.xyz - corner) * stretch, hover, mode="markers", marker=marker),
        _camera_trace(run, shown, corner, units),
    )
    east, north, up = (axis(f"{name} ({unit})") for name in ("east", "north", "height"))
    view = {"eye": {"x": -1.0, "y": -1.9, "z": 1.25}, "center": {"x": 0.0, "y": 0.0, "z": -0.2}}
    layout = {
        "scene": {"aspectmode": "data", "xaxis": east, "yaxis": north, "zaxis": up, "camera": view},
        "updatemenus": [button_menu(buttons, listed=False)],
        "margin": {"l": 0, "r": 0, "t": 44, "b": 0},
        "legend": {"x": 0.0, "y": 0.0, "yanchor": "bottom"},
    }
    what = "dense points" if dense else "points"
    caption = f"{len(shown.xyz):,}{total} {what}, and the cameras as pyramids. Drag to rotate, scroll to zoom."
    if ground.transform is not None:
        crs = ground.transform.crs.name
        caption += f" Add {corner[0]:,.0f} {unit} to east and {corner[1]:,.0f} {unit} to north for {crs}."
    return Figure("cloud", "Points and cameras", caption, traces, layout, 620)


def _camera_trace(run: RunData, shown: DisplayedPoints, corner: Floats, units: Floats) -> dict[str, Any]:
    placed, cameras, ground = run.flight.refined_poses, run.flight.cameras, run.map_frame
    names = list(placed)[:: 1 + len(placed) // _MOST_FRAMES]
    centres = np.array([placed[name].centre for name in names])
    span = np.ptp(np.concatenate([shown.xyz, ground.from_enu(centres)])[:, :2], axis=0).max()
    lines = [camera_frustum(placed[name], cameras[name], _PYRAMID_SHARE * float(span * units[0])) for name in names]
    at = (ground.from_enu(np.concatenate(lines)) - corner) * units / units[0]
    text = [name for name, line in zip(names, lines, strict=True) for _ in line]
    look = {"line": {"color": _FRAMES, "width": 2}, "text": text, "connectgaps": False}
    return _trace_3d("cameras", at, "%{text}<extra></extra>", mode="lines", **look)


def _trace_3d(name: str, at: Floats, hover: str, **more: Any) -> dict[str, Any]:
    x, y, z = (plotly_float32(np.round(at[:, i], 2)) for i in range(3))
    return trace("scatter3d", name, x, y, z=z, hover=hover, **more)


def camera_frustum(placed: CameraPose, camera: Camera, height_m: float) -> Floats:
    """A line along the edges of a camera's view pyramid, (12, 3) ENU, m; its last point is a gap."""
    right, bottom = camera.width / 2.0 / camera.fx, camera.height / 2.0 / camera.fy
    corners = np.array([[-right, -bottom, 1.0], [right, -bottom, 1.0], [right, bottom, 1.0], [-right, bottom, 1.0]])
    a, b, c, d = placed.centre + height_m * corners @ placed.rotation.T
    o, gap = placed.centre, np.full(3, np.nan)
    return np.array([o, a, b, o, c, b, c, d, o, d, a, gap])
