"""The photos with depths, errors and masked bands that the paper shows; for `paper.py`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from epitransfer.pipeline.core.files.tables import read_table, table_errors
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.depth.estimation import NEAR_EPIPOLE, NEAR_TRIFOCAL_PLANE
from epitransfer.pipeline.products.report.figures import (
    DEPTH_COLORMAP,
    DIVERGING_COLORMAP,
    Figure,
    apply_colormap,
    colour_limits,
    method_label,
    plotly_colorscale,
    round_up,
)
from epitransfer.pipeline.products.report.photo_figures import (
    PANEL_PX,
    darkened_photo,
    draw_dots,
    image_panel,
    read_small_photo,
)
from epitransfer.pipeline.products.report.run_data import RunData, rows_by_value

# Width of a sheet, and smallest width of a panel, px.
_PAGE_PX, _NARROWEST_PX = 1130, 280


@dataclass(frozen=True, slots=True)
class OverlayRow:
    """Images of one frame side by side, and why this frame is shown."""

    frame_id: str
    why: str
    panels: tuple[Figure, ...]


def _colour_bar(title: str, low: float, high: float, scale: Bytes) -> dict[str, Any]:
    """The marker of an empty trace, which shows a colour bar from `low` to `high`."""
    bar = {
        "title": {"text": title, "side": "bottom"},
        "orientation": "h",
        "yref": "container",
        "y": 0.0,
        "yanchor": "bottom",
        "ypad": 2,
        "thickness": 9,
        "nticks": 6,
        "outlinewidth": 0,
    }
    ends = {"color": [low], "cmin": low, "cmax": high}
    return {**ends, "colorscale": plotly_colorscale(scale), "showscale": True, "colorbar": bar}


MAX_SHOWN_FRAMES = 6
"""Number of frames in the report."""

_DEGENERATE_COLOURS = {NEAR_EPIPOLE: (255, 221, 0), NEAR_TRIFOCAL_PLANE: (255, 60, 40)}
_KEPT = 86, 180, 233
_MASKED = 170, 170, 170

_DLT, _REFERENCE = "dlt", "Reference"
_ROWS = ("frame_id", "method", "u", "v", "depth_m", "sigma_depth_m")
_ERROR_SHARE = 90.0  # % of the errors lie within the colour range, so that outliers do not stretch it


@dataclass(frozen=True, slots=True)
class _FrameDepths:
    """Kept depths of one method in one frame, the smallest sigma last."""

    pixels: Floats  # (n, 2) u, v, px
    depth_m: Floats  # (n,)
    error_percent: Floats  # (n,) signed; NaN without a reference

    @staticmethod
    def from_table(table: pa.Table) -> _FrameDepths:
        """The depths in `depths`, or in the scored pixels, which have a reference."""
        sigma, depth = (np.asarray(numpy_column(table, name), np.float64) for name in ("sigma_depth_m", "depth_m"))
        order = np.argsort(-np.nan_to_num(sigma, nan=np.inf), kind="stable")
        has_reference = "reference_m" in table.column_names
        reference = np.asarray(numpy_column(table, "reference_m"), np.float64) if has_reference else np.nan
        error = 100.0 * (depth / reference - 1.0)
        return _FrameDepths(numpy_columns(table, ("u", "v"))[order], depth[order], error[order])

    def to_reference(self) -> _FrameDepths:
        """The depths of the reference at the same pixels."""
        return _FrameDepths(self.pixels, self.depth_m / (1.0 + self.error_percent / 100.0), np.zeros(len(self.pixels)))


_NO_DEPTHS = _FrameDepths(np.empty((0, 2)), np.empty(0), np.empty(0))


def overlay_rows(run: RunData, *, is_full: bool = False) -> list[OverlayRow]:
    """Some frames with the depths of every method, and the errors of the published method and of triangulation.

    A full row also has the reference, and the errors of all methods.
    """
    chosen = select_frames(run)
    if not chosen:
        return []
    files = [file for file, counts in run.depth_counts.items() if any(key[0] in chosen for key in counts)]
    depths, scored = _read_depths(files, "depths", list(chosen), _ROWS), {}
    if "scores" in run.paths and (path := run.paths["scores"] / "pixels.parquet").exists():
        scored = _read_depths([path], "pixels", list(chosen), (*_ROWS, "reference_m"))
    # Depths of the learned methods are only in the scores.
    shown = {frame_id: {**scored.get(frame_id, {}), **depths.get(frame_id, {})} for frame_id in chosen}
    published = run.published_method
    methods = sorted(
        {name for of_frame in shown.values() for name in of_frame},
        key=lambda name: (name != published, name != _DLT, name.startswith(published), name),
    )
    wanted = methods if is_full else (published, _DLT)
    judged = [name for name in methods if name in wanted and any(name in one for one in scored.values())]
    width_px = min(max(_PAGE_PX / (1 + len(methods) + len(judged)), _NARROWEST_PX), PANEL_PX)
    found = []
    for frame_id, why in chosen.items():
        dots = {name: shown[frame_id].get(name, _NO_DEPTHS) for name in methods}
        errors = {name: scored.get(frame_id, {}).get(name, _NO_DEPTHS) for name in judged}
        if is_full and published in errors:
            dots[_REFERENCE] = errors[published].to_reference()
        found.append(OverlayRow(frame_id, why, _panels(run, frame_id, dots, errors, width_px)))
    return found


def _panels(
    run: RunData, frame_id: str, depths: Mapping[str, _FrameDepths], errors: Mapping[str, _FrameDepths], width_px: float
) -> tuple[Figure, ...]:
    """The photo of a frame, the depths of each method (the published one first), and the errors of some methods."""
    full = (run.flight.cameras[frame_id].width, run.flight.cameras[frame_id].height)
    photo = read_small_photo(run, frame_id)
    ground = darkened_photo(photo, full)
    caption = "Original photo."
    if photo is None:
        photo = ground
        caption = "The photo is missing or has changed."

    def panel(name: str, title: str, caption: str, picture: Bytes, bar: Mapping[str, Any] | None = None) -> Figure:
        return image_panel(f"overlay-{frame_id}-{name}", title, caption, picture, full, width_px, bar)

    found = [panel("photo", "Photo", caption, photo)]
    # All methods get the colours of the first one that has depths.
    span = colour_limits(next((dots.depth_m for dots in depths.values() if len(dots.depth_m)), np.empty(0)))
    for method, dots in depths.items():
        picture = draw_dots(ground, full, dots.pixels, apply_colormap(dots.depth_m, *span, DEPTH_COLORMAP))
        bar = _colour_bar("depth (m)", *span, DEPTH_COLORMAP)
        found.append(panel(method, method_label(method), f"{len(dots.depth_m):,} depths.", picture, bar))
    sizes = np.abs(np.concatenate([np.empty(0), *(dots.error_percent for dots in errors.values())]))
    limit = round_up(max(float(np.percentile(sizes, _ERROR_SHARE)), 1e-3), (1, 2, 3, 5, 10)) if len(sizes) else 1.0
    for method, dots in errors.items():
        # The largest errors last, so that they stay visible.
        order = np.argsort(np.abs(dots.error_percent), kind="stable")
        colours = apply_colormap(dots.error_percent[order], -limit, limit, DIVERGING_COLORMAP)
        picture = draw_dots(ground, full, dots.pixels[order], colours)
        bar = _colour_bar("error (%)", -limit, limit, DIVERGING_COLORMAP)
        title, caption = f"Error of {method_label(method)}", f"{len(order):,} pixels."
        found.append(panel(f"{method}-error", title, caption, picture, bar))
    return tuple(found)


def degeneracy_figures(run: RunData) -> list[Figure]:
    """For each method, where it masks depths near the epipole or the trifocal plane, in one pair."""
    scores: dict[tuple[Path, str], int] = {}
    for file, counts in run.depth_counts.items():
        for (frame_id, pair_id, method, reason), count in counts.items():
            if reason in _DEGENERATE_COLOURS:
                # A band only shows between kept depths, and not in a pair that is masked all over.
                kept = counts[frame_id, pair_id, method, ""]
                scores[file, pair_id] = scores.get((file, pair_id), 0) + min(count, kept)
    if not scores:
        return []
    return draw_masked(run, *max(scores, key=scores.__getitem__))


def draw_masked(run: RunData, file: Path, pair_id: str) -> list[Figure]:
    """Where the depths of a pair were kept, and where they were rejected."""
    depths = read_table(file, "depths")
    depths = depths.filter(pc.equal(depths["pair_id"], pair_id))
    frame_id = depths["frame_id"][0].as_py()
    full = run.flight.cameras[frame_id].width, run.flight.cameras[frame_id].height
    ground = darkened_photo(read_small_photo(run, frame_id), full)
    epipole_px = find_epipole(run, frame_id, pair_id)
    about_epipole = "The epipole is beyond the photo." if epipole_px is None else "White cross: the epipole."
    figures = []
    for method, rows in rows_by_value(depths, "method").items():
        reasons = numpy_column(depths, "reason")[rows]
        colours = np.array([_DEGENERATE_COLOURS.get(one, _MASKED if one else _KEPT) for one in reasons], np.uint8)
        picture = draw_dots(ground, full, numpy_columns(depths, ("u", "v"))[rows], colours)
        if epipole_px is not None:
            column, row = (epipole_px * picture.shape[1] / full[0]).astype(int).tolist()
            cv2.drawMarker(picture, (column, row), (255, 255, 255), cv2.MARKER_CROSS, thickness=2)
        caption = (
            f"{pair_id}. Blue: {np.sum(reasons == '')} kept. Yellow: {np.sum(reasons == NEAR_EPIPOLE)} {NEAR_EPIPOLE}. "
            f"Red: {np.sum(reasons == NEAR_TRIFOCAL_PLANE)} {NEAR_TRIFOCAL_PLANE}. Grey: masked for other reasons. "
            f"{about_epipole}"
        )
        title = f"Masked by {method_label(method)}"
        figures.append(image_panel(f"masked-{method}", title, caption, picture, full, PANEL_PX))
    return figures


def find_epipole(run: RunData, frame_id: str, pair_id: str) -> Floats | None:
    """The pixel of a pair's epipole in the photo as taken; None if it lies beyond it."""
    pair = run.pairs.filter(pc.equal(run.pairs["pair_id"], pair_id))
    u, v = numpy_columns(pair, ("epipole_u", "epipole_v"))[0]
    camera = run.flight.cameras[frame_id]
    pixel = camera.project(np.linalg.solve(camera.calibration_matrix, [u, v, 1.0]))
    return pixel if camera.contains(pixel) else None


def select_frames(run: RunData) -> dict[str, str]:
    """Frames with the largest, median and smallest AbsRel, and others evenly spread, each with the reason."""
    with_depths = {key[0] for counts in run.depth_counts.values() for key in counts}
    ordered = [name for name in run.poses.column("frame_id").to_pylist() if name in with_depths]
    reasons: dict[str, str] = {}
    per_frame = run.metrics["methods"].get(run.published_method, {}).get("per_frame", []) if run.metrics else []
    error = {row["frame_id"]: row["all"]["abs_rel"] for row in per_frame if row["all"]["n"]}
    ranked = sorted((name for name in ordered if name in error), key=lambda name: error[name])
    for place, words in ((-1, "largest"), (0, "smallest"), (len(ranked) // 2, "median")):
        if ranked and ranked[place] not in reasons:
            reasons[ranked[place]] = f"{words} error of all frames: AbsRel {error[ranked[place]]:.4f}"
    count = min(MAX_SHOWN_FRAMES, len(ordered))
    for place in np.linspace(0, len(ordered) - 1, count).round().astype(np.int64):
        # The nearest frame that is not chosen yet.
        free = sorted((abs(i - place), i) for i, name in enumerate(ordered) if name not in reasons)
        if len(reasons) < count and free:
            reasons[ordered[free[0][1]]] = "evenly spread selection"
    return {name: reasons[name] for name in ordered if name in reasons}


def _read_depths(
    files: Sequence[Path], name: str, frames: Sequence[str], wanted: Sequence[str]
) -> dict[str, dict[str, _FrameDepths]]:
    """Kept depths by frame and method."""
    parts, names = [], pa.array(frames, pa.string())
    for path in files:
        with table_errors(path, name), pq.ParquetFile(path, page_checksum_verification=True) as file:
            for group in range(file.num_row_groups):
                rows = file.read_row_group(group, [*wanted, "kept"], use_threads=False)
                kept = pc.and_(rows["kept"], pc.is_valid(rows["depth_m"]))
                parts.append(rows.filter(pc.and_(kept, pc.is_in(rows["frame_id"], names))))
    if not parts:
        return {}
    table = pa.concat_tables(parts).combine_chunks()
    found = {}
    for frame_id, of_frame in rows_by_value(table, "frame_id").items():
        here = table.take(of_frame)
        by_method = rows_by_value(here, "method")
        found[frame_id] = {method: _FrameDepths.from_table(here.take(some)) for method, some in by_method.items()}
    return found
