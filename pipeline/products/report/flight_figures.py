"""The flight as it was read: its timeline and its plan."""

from __future__ import annotations

import html
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.flight import capture_order, numpy_column, numpy_columns
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.map_datum import frame_at
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.progress import format_duration
from epitransfer.pipeline.products.report.figures import (
    BAD,
    FLIGHT_LINE_COLOURS,
    LEGEND_BELOW,
    QUIET,
    Figure,
    map_layout,
    plotly_array,
    trace,
)
from epitransfer.pipeline.products.report.map_figures import (
    PHOTO_COLOUR,
    colours_by_value,
    line_segments,
    line_trace,
    marker_trace,
    subsample_points,
)
from epitransfer.pipeline.products.report.run_data import RunData, control_point_places, left_out_photos, rows_by_value

MOST_MAP_POINTS = 6_000
CHOSEN_PAIR = "chosen pair"
"""The trace of the plan in which the page marks a pair."""

_LOG, _EVENTS, _PAIRS, _MARKS, _START = "#2f7fd1", "#2f9e77", "#2f7fd1", "#b562b8", "#2f9e77"
_SORTIE_COLOURS = (PHOTO_COLOUR, *FLIGHT_LINE_COLOURS[3:])
_ARROWS = 12
# Shares of the extent of the photos: the room around them, and the length of a viewing direction.
_ROOM, _SIGHT = 0.3, 0.05
_MS_PER_S, _DAY_S = 1000.0, 86_400.0


@dataclass(frozen=True, slots=True)
class _Lane:
    """One row of the timeline."""

    label: str
    times_ms: Floats
    colour: str
    is_span: bool = False


def timeline_figures(run: RunData) -> list[Figure]:
    """The photos against the logs, by their own clocks and after the offset; none if nothing has a time."""
    logs = list(_list_log_lanes(run.timeline))
    as_read_ms = _read_times_ms(_select(run.timeline, "photo"))
    matched_ms = _read_times_ms(run.frames)
    panels = {}
    if len(as_read_ms):
        panels["As read, each by its own clock"] = [_Lane("photos", as_read_ms, PHOTO_COLOUR), *logs]
    offset_s = _find_offset_s(run)
    if not run.frames.num_rows:
        matched_ms = as_read_ms + _MS_PER_S * offset_s if offset_s else matched_ms
    if len(matched_ms) and (logs or offset_s or not panels):
        title = f"After the offset of the camera's clock, {offset_s:+.1f} s" if offset_s else "As used"
        panels[title] = [_Lane("photos", matched_ms, PHOTO_COLOUR), *logs]
    if not panels:
        return []
    caption = "Each photo must lie within its log, and above a camera event if the log has these. Times are UTC."
    if not logs:
        caption = "When the photos were taken. The run has no log with times."
    elif len(as_read_ms) and (gap_s := _measure_gap_s(as_read_ms, logs)):
        gap = f"{gap_s / _DAY_S:,.0f} days" if gap_s > 2.0 * _DAY_S else format_duration(gap_s)
        caption = f"As read, the photos and the nearest log are {gap} apart. {caption}"
    return [_draw_timeline(panels, caption)]


def _select(timeline: pa.Table, kind: str) -> pa.Table:
    return timeline.filter(pc.equal(timeline["kind"], kind))


def _read_times_ms(table: pa.Table) -> Floats:
    return np.asarray(table["time"].drop_null().cast(pa.int64()).to_numpy() / 1e6)


def _list_log_lanes(timeline: pa.Table) -> Iterator[_Lane]:
    for kind, colour in (("log", _LOG), ("event", _EVENTS)):
        rows = _select(timeline, kind)
        for source, of_source in rows_by_value(rows, "source").items():
            if len(times_ms := _read_times_ms(rows.take(of_source))):
                name = html.escape(PurePath(source).name)
                yield _Lane(name if kind == "log" else f"events in {name}", times_ms, colour, is_span=kind == "log")


def _find_offset_s(run: RunData) -> float:
    """The usual one that `ingest` has found; if it has failed, the one that it was given."""
    if not run.frames.num_rows:
        return run.given_offset_s
    photos = _select(run.timeline, "photo")
    as_read = photos.take(pc.index_in(run.frames["image"], photos["source"]))["time"]
    offsets_ns = pc.subtract(run.frames["time"].cast(pa.int64()), as_read.cast(pa.int64())).drop_null()
    return round(float(np.median(offsets_ns)) / 1e9, 1) if len(offsets_ns) else 0.0


def _measure_gap_s(photos_ms: Floats, logs: list[_Lane]) -> float:
    gaps_ms = (max(one.times_ms.min() - photos_ms.max(), photos_ms.min() - one.times_ms.max(), 0.0) for one in logs)
    return float(min(gaps_ms)) / _MS_PER_S


def _draw_timeline(panels: dict[str, list[_Lane]], caption: str) -> Figure:
    traces, titles = [], []
    layout: dict[str, Any] = {"showlegend": False, "margin": {"t": 24, "b": 44}}
    lanes_px = 26 * max(map(len, panels.values()))
    panel_px = lanes_px + 76
    plot_px = len(panels) * panel_px - 76
    for number, (title, lanes) in enumerate(panels.items()):
        suffix = str(number + 1) if number else ""
        top = 1.0 - number * panel_px / plot_px
        domain = [max(top - lanes_px / plot_px, 0.0), top]
        labels = {"tickvals": list(range(len(lanes))), "ticktext": [lane.label for lane in lanes]}
        layout[f"xaxis{suffix}"] = {"type": "date", "anchor": f"y{suffix}"}
        layout[f"yaxis{suffix}"] = {"domain": domain, "range": [len(lanes) - 0.5, -0.5], "zeroline": False, **labels}
        place = {"xref": "paper", "yref": "paper", "x": 0.0, "y": top, "xanchor": "left", "yanchor": "bottom"}
        titles.append({"text": title, "showarrow": False, **place})
        traces += [
            _draw_lane(lane, row) | {"xaxis": f"x{suffix}", "yaxis": f"y{suffix}"} for row, lane in enumerate(lanes)
        ]
    layout["annotations"] = titles
    return Figure("timeline", "Timeline", caption, tuple(traces), layout, plot_px + 68, is_wide=True)


def _draw_lane(lane: _Lane, row: int) -> dict[str, Any]:
    times_ms = np.array([lane.times_ms.min(), lane.times_ms.max()]) if lane.is_span else lane.times_ms
    look = {
        "mode": "lines+markers" if lane.is_span else "markers",
        "line": {"color": lane.colour, "width": 12},
        "marker": {"symbol": "line-ns", "size": 14, "line": {"color": lane.colour, "width": 2}},
    }
    rows = plotly_array(np.full(len(times_ms), row, np.int32))
    return trace("scatter", lane.label, plotly_array(times_ms), rows, hover="%{x|%Y-%m-%d %H:%M:%S.%L}", **look)


def plan_figures(run: RunData) -> list[Figure]:
    """The tracks of the logs, and the photos with their pairs above the points; none if nothing has a place."""
    tracks = _list_tracks(run)
    if run.frames.num_rows:
        photos = run.frames.take(capture_order(run.frames))
        photos = photos.filter(pc.is_in(photos["frame_id"], pa.array(run.best_poses, pa.string())))
        at = locate_photos(run, photos["frame_id"].to_pylist())
        traces = [*_draw_points(run), *_draw_pairs(run), *_draw_photos(run, photos, at), *_draw_marks(run)]
    else:
        photos = _select(run.timeline, "photo").sort_by("time")
        at = _locate(run, photos)
        traces = [_draw_sortie("photos", at, [], PHOTO_COLOUR)] if len(at) else []
    if not (paths := tracks or ({"path of the photos": at} if len(at) else {})):
        return []
    traces += [one for number, (name, path) in enumerate(paths.items()) for one in _draw_track(name, path, number)]
    layout = map_layout(run.map_frame.axes) | {"legend": LEGEND_BELOW, "hovermode": "closest"}
    layout["margin"] = {"t": 24, "b": 120}
    # If ingest has failed, a log far from the photos may be the cause.
    if run.frames.num_rows and len(at):
        room = _ROOM * max(float(np.ptp(at[:, :2], axis=0).max()), 1.0)
        for name, places in zip(("xaxis", "yaxis"), at.T, strict=False):
            layout[name]["range"] = [float(places.min() - room), float(places.max() + room)]
    caption = "Arrows show the direction of flight. Click on the legend to show or hide a layer."
    return [Figure("flight", "Plan", caption, tuple(traces), layout, 600)]


def locate_photos(run: RunData, names: list[str]) -> Floats:
    """(n, 3) some usable photos, in the frame of the maps."""
    centres = np.array([run.best_poses[name].centre for name in names]).reshape(-1, 3)
    return run.map_frame.from_enu(centres) if names else centres


def _list_tracks(run: RunData) -> dict[str, Floats]:
    samples = _select(run.timeline, "log")
    tracks = {name: _locate(run, samples.take(rows)) for name, rows in rows_by_value(samples, "source").items()}
    return {html.escape(PurePath(name).name): track for name, track in tracks.items() if len(track)}


def _locate(run: RunData, rows: pa.Table) -> Floats:
    """(n, 3) those rows of `timeline` that have a position, in the frame of the maps."""
    degrees = _read_degrees(rows)
    origin = run.recorded.ingest.origin
    if not len(degrees) or (run.frames.num_rows and (origin is None or run.is_local)):
        return np.empty((0, 3))
    first = _read_degrees(run.timeline)[0]
    frame = frame_at(origin) if origin else EnuFrame(first[0], first[1], 0.0)
    return run.map_frame.from_enu(frame.enu_from_geodetic(degrees[:, 0], degrees[:, 1], frame.height_m))


def _read_degrees(rows: pa.Table) -> Floats:
    degrees = numpy_columns(rows, ("latitude_deg", "longitude_deg"))
    return np.asarray(degrees[np.isfinite(degrees).all(axis=1)])


def _draw_track(name: str, path: Floats, number: int) -> Iterator[dict[str, Any]]:
    group = {"legendgroup": f"track {number}"}
    yield line_trace(name, path, QUIET, 1.0, 1.2) | group
    travelled = np.cumsum(np.linalg.norm(np.diff(path[:, :2], axis=0, prepend=path[:1, :2]), axis=1))
    if travelled[-1] > 0.0:
        heads = np.unique(np.searchsorted(travelled, np.linspace(0.0, travelled[-1], _ARROWS + 2)[1:-1]))
        east, north = (path[heads] - path[heads - 1])[:, :2].T
        arrow = {"symbol": "arrow", "size": 12, "color": QUIET, "angle": np.degrees(np.arctan2(east, north)).tolist()}
        yield marker_trace("direction", path[heads], "", arrow, showlegend=False, hoverinfo="skip", **group)
    ring = {"symbol": "circle-open", "size": 16, "color": _START, "line": {"width": 3}}
    yield marker_trace("start", path[:1], "start<extra></extra>", ring, showlegend=not number)


def _draw_points(run: RunData) -> Iterator[dict[str, Any]]:
    if run.points is not None:
        xyz = subsample_points(run, MOST_MAP_POINTS).xyz
        marker = {"size": 3, "opacity": 0.5, **colours_by_value(xyz[:, 2], ""), "showscale": False}
        hover = "%{x:.2f}, %{y:.2f}, height %{customdata[0]:.2f}<extra></extra>"
        yield marker_trace("points", xyz, hover, marker, customdata=plotly_array(np.round(xyz[:, 2:], 2)))


def _draw_pairs(run: RunData) -> Iterator[dict[str, Any]]:
    selected = run.pairs.filter(run.pairs["selected"])
    if selected.num_rows:
        ends = (locate_photos(run, selected[name].to_pylist()) for name in ("ref_frame_id", "src_frame_id"))
        yield line_trace("selected pairs", line_segments(*ends), _PAIRS, 0.5, 1.0)
    look = {"mode": "lines+markers", "showlegend": False, "zorder": 1, "marker": {"size": 11}}
    yield line_trace(CHOSEN_PAIR, np.empty((0, 2)), BAD, 1.0, 4.0) | look


def _draw_photos(run: RunData, photos: pa.Table, at: Floats) -> Iterator[dict[str, Any]]:
    if not len(at):
        return
    names = numpy_column(photos, "frame_id")
    poses = [run.best_poses[name] for name in names]
    centres = np.array([pose.centre for pose in poses])
    sight_m = max(_SIGHT * float(np.ptp(centres[:, :2], axis=0).max()), 0.1)
    ahead = run.map_frame.from_enu(centres + sight_m * np.array([pose.rotation[:, 2] for pose in poses]))
    yield line_trace("viewing direction", line_segments(at, ahead), PHOTO_COLOUR, 0.7, 1.2)
    sortie: AnyArray = photos["sortie"].fill_null(1).to_numpy()
    numbers = np.unique(sortie).tolist()
    for index, number in enumerate(numbers):
        label = f"photos of sortie {number}" if numbers[1:] else "photos"
        colour = _SORTIE_COLOURS[index % len(_SORTIE_COLOURS)]
        yield _draw_sortie(label, at[sortie == number], names[sortie == number].tolist(), colour)


def _draw_sortie(label: str, at: Floats, names: list[str], colour: str) -> dict[str, Any]:
    marker = {"size": 7, "color": colour, "line": {"width": 1, "color": "#ffffff"}}
    return marker_trace(label, at, "%{text}<extra></extra>" if names else "", marker, text=names)


def _draw_marks(run: RunData) -> Iterator[dict[str, Any]]:
    outline = {"width": 1, "color": "#ffffff"}
    if (photos := left_out_photos(run)).num_rows:
        marker = {"size": 11, "symbol": "x", "color": BAD, "line": outline}
        texts = {"text": photos["frame_id"].to_pylist(), "customdata": photos["problem"].to_pylist()}
        hover = "<b>%{text}</b><br>%{customdata}<extra></extra>"
        yield marker_trace("photos left out", numpy_columns(photos, ("x", "y", "z")), hover, marker, **texts)
    if control := control_point_places(run):
        marker = {"size": 10, "symbol": "triangle-up", "color": _MARKS, "line": outline}
        hover = "<b>%{text}</b><extra>control points</extra>"
        yield marker_trace("control points", np.array([*control.values()]), hover, marker, text=list(control))
