"""The 3D view of the points, and the shifts of the cameras."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geodesy.units import metres_per_unit, unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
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
    RunData,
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


def colours_by_value(values: Floats, title: str) -> dict[str, Any]:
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


PHOTO_COLOUR = "#e0822b"


def camera_shift_figures(run: RunData) -> list[Figure]:
    """The adjusted camera positions against the logged ones, if the run has both."""
    if (shifts := CameraShifts.of(run)) is None:
        return []
    adjusted, towards_logged = run.map_frame.from_enu(shifts.lines_m)
    lines = line_trace("to the logged position", line_segments(adjusted, towards_logged), BAD, 0.9, 1.4)
    marker = {"size": 8, **colours_by_value(shifts.shift_m[:, 2], "height: adjusted - logged (m)")}
    cameras = marker_trace("adjusted cameras", adjusted, "%{text}<extra></extra>", marker, text=list(shifts.frames))
    layout = map_layout(run.map_frame.axes) | {"legend": LEGEND_BELOW, "margin": {"t": 40, "b": 96}}
    return [
        Figure("camera-shifts", "Logged and adjusted camera positions", shifts.caption, (lines, cameras), layout, 480)
    ]


def line_segments(start: Floats, end: Floats) -> Floats:
    """(3 n, 2) start, end and gap of each line."""
    return np.stack([start, end, np.full_like(start, np.nan)], axis=1).reshape(-1, 3)[:, :2]


def line_trace(name: str, at: Floats, colour: str, opacity: float, width: float) -> dict[str, Any]:
    """A line through places (n, 2) of a map; NaN is a gap."""
    look: dict[str, Any] = {"line": {"color": colour, "width": width}, "opacity": opacity, "hoverinfo": "skip"}
    x, y = (plotly_array(np.round(at[:, i], 2)) for i in range(2))
    return trace("scatter", name, x, y, mode="lines", **look)


def marker_trace(name: str, at: Floats, hover: str, marker: dict[str, Any], **more: Any) -> dict[str, Any]:
    """Markers at places (n, 2) of a map."""
    x, y = (plotly_array(np.round(at[:, i], 2)) for i in range(2))
    return trace("scatter", name, x, y, hover=hover, mode="markers", marker=marker, **more)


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
    return [] if run.points is None else [_cloud_figure(run, drop_stray_points(_sample_cloud(run)))]


def model_figure(run: RunData) -> Figure:
    """The same view for a customer: the points fill it, without axes, and are seen from the side of the photos."""
    shown = drop_stray_points(_sample_cloud(run))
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


def drop_stray_points(shown: DisplayedPoints) -> DisplayedPoints:
    """Without the few that lie far from the rest."""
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
        "height": colours_by_value(shown.xyz[:, 2], ground.axes[2]),
        "sigma": colours_by_value(shown.sigma_m, "sigma of the position (m)"),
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
    east, north, up = (axis(f"{name} ({unit})", nticks=4) for name in ("east", "north", "height"))
    # Beside the two others, this axis is too short for any text.
    up |= {"title": {"text": ""}, "showticklabels": False}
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
    return Figure("cloud", "Points and cameras", caption, traces, layout, 520, is_wide=True)


def _camera_trace(run: RunData, shown: DisplayedPoints, corner: Floats, units: Floats) -> dict[str, Any]:
    placed, cameras, ground = run.flight.refined_poses, run.flight.cameras, run.map_frame
    names = list(placed)[:: 1 + len(placed) // _MOST_FRAMES]
    centres = np.array([placed[name].centre for name in names])
    span = np.ptp(np.concatenate([shown.xyz, ground.from_enu(centres)])[:, :2], axis=0).max()
    lines = [camera_frustum(placed[name], cameras[name], _PYRAMID_SHARE * float(span * units[0])) for name in names]
    at = (ground.from_enu(np.concatenate(lines)) - corner) * units / units[0]
    text = [name for name, line in zip(names, lines, strict=True) for _ in line]
    look = {"line": {"color": PHOTO_COLOUR, "width": 2}, "text": text, "connectgaps": False}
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
