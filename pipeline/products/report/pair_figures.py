"""Shows how the pairs were chosen: all candidates against the limits, a photo with its epipoles, and their list."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.pair.pairing import INFINITE_PX, PairRules, epipole_margins
from epitransfer.pipeline.products.report.figures import (
    BAD,
    LEGEND_BELOW,
    QUIET,
    Figure,
    axis,
    plotly_array,
    plotly_float32,
    trace,
)
from epitransfer.pipeline.products.report.flight_figures import CHOSEN_PAIR, locate_photos
from epitransfer.pipeline.products.report.photo_figures import PANEL_PX, darkened_photo, image_panel, read_small_photo
from epitransfer.pipeline.products.report.run_data import RunData, thin_rows

_REASON = re.compile(r"(?P<what>\D+?) \S+ (?:(?P<unit>\w+), )?(?P<side>above|below) (?P<limit>\S+)")
# By the first word of a reason. The last is drawn on top.
_OUTCOMES = {
    "baseline": ("rejected: baseline", BAD, "x-thin-open"),
    "view": ("rejected: view angle", "#b562b8", "square-open"),
    "epipole": ("rejected: epipole", "#e0822b", "diamond-open"),
    "overlap": ("rejected: overlap", "#7a5c3e", "triangle-down-open"),
    "surplus": ("not needed", QUIET, "circle-open"),
    "not": ("not consecutive", QUIET, "circle-open"),
    "": ("selected", "#2f7fd1", "circle"),
}
# The axis of the margins is linear up to about this, and logarithmic beyond. It ends at infinity.
_LINEAR_PX = 100.0
_MARGIN_TICKS_PX = (-10_000, -1_000, -100, 0, 100, 1_000, 10_000, 100_000)
_SHORTEST_M = 1e-3
# Of candidates in one such cell of the plot, one stands for all.
_PLOT_CELLS = 150
_MOST_LISTED_REJECTIONS = 100_000
# The region is found for every so many pixels of the small photo.
_STEP_PX = 4
# An epipole that is farther from the photo, as a share of its size, is drawn at this distance.
_BEYOND = 0.25


def rejection_rule(reason: str) -> str:
    """The rule in a pair's reason: "baseline above 16 m" for "baseline 20.1 m, above 16"."""
    found = _REASON.fullmatch(reason)
    return f"{found['what']} {found['side']} {found['limit']} {found['unit'] or ''}".strip() if found else reason


def pair_figures(run: RunData) -> list[Figure]:
    """None for a run without candidates."""
    return [_plot_candidates(run), _draw_region(run)] if run.pairs.num_rows else []


def _plot_candidates(run: RunData) -> Figure:
    baseline_m = np.maximum(numpy_column(run.pairs, "baseline_m"), _SHORTEST_M)
    margin_px = np.minimum(numpy_columns(run.pairs, ("epipole_margin_px",))[:, 0], INFINITE_PX)
    height = np.arcsinh(margin_px / _LINEAR_PX)
    least_height = float(np.arcsinh((run.setting("pair", "epipole_margin_px") or 0.0) / _LINEAR_PX))
    limits_m = run.recorded.pair.baseline_limits_m or ()

    across = np.log10([baseline_m.min(), baseline_m.max(), *limits_m])
    across = np.array([across.min() - 0.1, across.max() + 0.1])
    up = np.array([np.nanmin([*height, least_height]) - 0.5, np.nanmax([*height, least_height]) + 0.5])
    cell = np.round(_PLOT_CELLS * np.column_stack([np.log10(baseline_m) / np.ptp(across), height / np.ptp(up)]))
    traces = []
    for label, marker, is_member in _group_outcomes(run.pairs):
        rows = np.flatnonzero(is_member & np.isfinite(height))
        rows = rows[np.unique(cell[rows], axis=0, return_index=True)[1]]
        look = {"mode": "markers", "marker": marker, "customdata": plotly_float32(margin_px[rows])}
        hover = f"%{{x:.3g}} m, %{{customdata:,.0f}} px<extra>{label}</extra>"
        x = plotly_float32(baseline_m[rows])
        y = plotly_float32(height[rows])
        traces.append(trace("scatter", f"{label} ({is_member.sum():,})", x, y, hover=hover, **look))

    ticks_px = [*_MARGIN_TICKS_PX, INFINITE_PX]
    ticks = {
        "tickvals": np.arcsinh(np.array(ticks_px) / _LINEAR_PX).tolist(),
        "ticktext": [*(f"{tick:,}" for tick in _MARGIN_TICKS_PX), "∞"],
    }
    layout = {
        "xaxis": axis("baseline (m)", type="log", range=across.tolist(), minorloglabels="complete"),
        "yaxis": axis("epipole margin (px)", range=up.tolist(), zeroline=False, **ticks),
        "legend": LEGEND_BELOW,
        "showlegend": True,
        "margin": {"t": 16, "b": 130},
    }
    caption = "A negative margin is an epipole in the region of interest."
    if limits_m:
        box = {"x0": limits_m[0], "x1": limits_m[1], "y0": least_height, "y1": float(up[1] + 1.0)}
        look = {"line": {"color": "#2f9e77", "dash": "dash"}, "fillcolor": "rgba(47,158,119,0.12)", "layer": "below"}
        layout["shapes"] = [{"type": "rect", **box, **look}]
        caption = (
            f"The green box has the limits: a baseline of {limits_m[0]:g} to {limits_m[1]:g} m, and a margin of at "
            f"least {run.setting('pair', 'epipole_margin_px'):g} px. {caption}"
        )
    if n_exceptions := sum(map(bool, run.pairs["chosen_because"].to_pylist())):
        caption += f" The list says why {n_exceptions:,} of the selected pairs may break a limit."
    return Figure("candidates", "Candidates by baseline and epipole", caption, tuple(traces), layout, 500)


def _group_outcomes(pairs: pa.Table) -> Iterator[tuple[str, dict[str, Any], Bools]]:
    """The label, the marker and the members of each outcome that occurs."""
    first_words = np.array([re.split("[ ,]", reason, maxsplit=1)[0] for reason in pairs["reason"].to_pylist()])
    for word, (label, colour, symbol) in _OUTCOMES.items():
        if (is_member := first_words == word).any():
            yield label, {"color": colour, "symbol": symbol, "size": 7}, is_member


def _draw_region(run: RunData) -> Figure:
    """Of the photo with the most selected pairs, or else with the most candidates."""
    counts = run.pairs.group_by("ref_frame_id", use_threads=False).aggregate([("selected", "sum"), ([], "count_all")])
    name = max(counts.to_pylist(), key=lambda row: (row["selected_sum"], row["count_all"]))["ref_frame_id"]
    camera = run.oriented.start_cameras()[name]
    size = np.array([camera.width, camera.height])
    photo = read_small_photo(run, name)
    dark = darkened_photo(photo, (camera.width, camera.height))
    is_inside = _find_region(run, name, camera, dark.shape[:2])
    picture = np.where(is_inside[..., None], 2 * dark if photo is None else photo, dark)

    pairs = run.pairs.filter(pc.equal(run.pairs["ref_frame_id"], name))
    epipoles_px = _place_epipoles(pairs, camera)
    traces = []
    for label, marker, is_member in _group_outcomes(pairs):
        u, v = map(plotly_float32, epipoles_px[is_member].T)
        look = {
            "mode": "markers",
            "marker": marker | {"size": 11},
            "text": pairs["pair_id"].filter(is_member).to_pylist(),
        }
        traces.append(trace("scatter", label, u, v, hover="%{text}<extra></extra>", **look))
    caption = (
        f"{name}. The bright part is the region of interest. Markers are the epipoles of its candidates; those beyond "
        "the figure lie on its rim."
    )
    panel = image_panel("region", "Region of interest and epipoles", caption, picture, tuple(size.tolist()), PANEL_PX)
    low = (-1.15 * _BEYOND * size).tolist()
    high = ((1.0 + 1.15 * _BEYOND) * size).tolist()
    layout = {
        **panel.layout,
        "xaxis": panel.layout["xaxis"] | {"range": [low[0], high[0]], "showline": True, "mirror": True},
        "yaxis": panel.layout["yaxis"] | {"range": [high[1], low[1]], "showline": True, "mirror": True},
        "legend": LEGEND_BELOW,
        "showlegend": True,
        "margin": {"t": 16, "b": 110},
    }
    return Figure(panel.key, panel.title, caption, tuple(traces), layout, 500)


def _find_region(run: RunData, name: str, camera: Camera, shape: tuple[int, ...]) -> Bools:
    """(rows, columns) where in the small photo an epipole would have a negative margin."""
    facts = run.recorded.pair
    range_m = run.setting("pair", "max_range_m")
    if range_m == "auto":
        range_m = facts.distances.farthest_m * (facts.range_factors or {}).get(name, 1.0) if facts.distances else np.inf
    height_m = run.frames.filter(pc.equal(run.frames["frame_id"], name))["height_m"][0].as_py()
    above_ground_m = np.inf if facts.ground_height_m is None or height_m is None else height_m - facts.ground_height_m
    rules = PairRules((0.0, np.inf), np.pi, 0.0, 0.0, run.setting("pair", "roi"), range_m)

    rows, columns = np.mgrid[: shape[0] : _STEP_PX, : shape[1] : _STEP_PX] + 0.5 * _STEP_PX
    pixels = np.column_stack([columns.ravel(), rows.ravel()]) * camera.width / shape[1]
    undistorted_px = (camera.rays(pixels) @ camera.calibration_matrix.T)[:, :2]
    pose = run.oriented.start_poses()[name]
    poses = CameraPose(np.tile(pose.rotation, (len(pixels), 1, 1)), np.tile(pose.centre, (len(pixels), 1)))
    margin_px = epipole_margins(poses, undistorted_px, camera, rules, np.full(len(pixels), above_ground_m))
    is_inside = (margin_px < 0.0).reshape(rows.shape)
    return is_inside.repeat(_STEP_PX, axis=0).repeat(_STEP_PX, axis=1)[: shape[0], : shape[1]]


def _place_epipoles(pairs: pa.Table, camera: Camera) -> Floats:
    """(m, 2) in the photo as taken; far ones are drawn in towards its middle."""
    undistorted_px = numpy_columns(pairs, ("epipole_u", "epipole_v"))
    rays = np.column_stack([undistorted_px, np.ones(len(pairs))]) @ np.linalg.inv(camera.calibration_matrix).T
    distorted_px = camera.project(rays)
    pixels = np.where(camera.contains(distorted_px)[:, None], distorted_px, undistorted_px)
    middle = 0.5 * np.array([camera.width, camera.height])
    reach = np.abs((pixels - middle) / middle).max(axis=1, keepdims=True) / (1.0 + 2.0 * _BEYOND)
    return np.asarray(middle + (pixels - middle) / np.maximum(reach, 1.0))


def list_candidates(run: RunData) -> dict[str, Any] | None:
    """The columns that the page lists, the selected pairs first; None without candidates."""
    if not run.pairs.num_rows:
        return None
    rejected = run.pairs.filter(pc.invert(run.pairs["selected"]))
    pairs = pa.concat_tables([run.pairs.filter(run.pairs["selected"]), thin_rows(rejected, _MOST_LISTED_REJECTIONS)])
    names = list(run.best_poses)
    texts = zip(pairs["reason"].to_pylist(), pairs["chosen_because"].to_pylist(), strict=True)
    outcomes = pa.array([_describe_outcome(*row) for row in texts]).dictionary_encode()
    numbers = ("baseline_m", "epipole_margin_px", "view_angle_deg", "overlap")
    return {
        "total": run.pairs.num_rows,
        # One text, which no figure gets. A file name has no zero byte.
        "photos": "\0".join(names),
        "outcomes": outcomes.dictionary.to_pylist(),
        "trace": CHOSEN_PAIR,
        "arrays": {
            "places": plotly_array(locate_photos(run, names)[:, :2].ravel()),
            "outcome": plotly_array(outcomes.indices.to_numpy()),
            **{
                end: plotly_array(pc.index_in(pairs[f"{end}_frame_id"], pa.array(names)).to_numpy())
                for end in ("ref", "src")
            },
            **dict(zip(numbers, map(plotly_float32, numpy_columns(pairs, numbers).T), strict=True)),
        },
    }


def _describe_outcome(reason: str, chosen_because: str | None) -> str:
    if reason:
        return f"rejected: {rejection_rule(reason)}"
    return f"selected: {chosen_because}" if chosen_because else "selected: within the limits"
