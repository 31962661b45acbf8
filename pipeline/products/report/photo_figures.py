"""Depths drawn over photos."""

from __future__ import annotations

import base64
import io
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from PIL import Image, WebPImagePlugin  # noqa: F401 - without it, Pillow imports all its formats

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH
from epitransfer.pipeline.core.files.tables import read_table, table_errors
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
from epitransfer.pipeline.depth.depth_files import read_sky, sky_path
from epitransfer.pipeline.depth.estimation import NEAR_EPIPOLE, NEAR_TRIFOCAL_PLANE
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.images.fixed_pattern import hidden_pixels
from epitransfer.pipeline.inputs.images.reading import resize_quickly, shrunk_size
from epitransfer.pipeline.products.report.figures import (
    DEPTH_COLORMAP,
    DIVERGING_COLORMAP,
    Figure,
    OverlayRow,
    apply_colormap,
    colour_limits,
    method_label,
    plotly_colorscale,
    round_up,
)
from epitransfer.pipeline.products.report.run_data import RunData, rows_by_value

WIDEST_PX = 640
_QUALITY = 78
_DARKEST_SHARE = 0.3
# Background without a photo: dark and light dots are both visible on this grey.
_PLAIN_GREY = 48
# Share of the image that the dots should cover, and the limits of their radius.
_COVER = 0.4
_SMALLEST_PX, _LARGEST_PX = 1, 3


def shrink_photo(photo: Bytes) -> Bytes:
    """A photo at the size used in the report."""
    height, width = photo.shape[:2]
    return resize_quickly(photo, shrunk_size(width, height, WIDEST_PX))


def darkened_photo(photo: Bytes | None, full: tuple[int, int]) -> Bytes:
    """The background of the dots: the photo from `shrink_photo` in dark grey, or plain grey for None."""
    if photo is None:
        width, height = shrunk_size(*full, WIDEST_PX)
        return np.full((height, width, 3), _PLAIN_GREY, np.uint8)
    grey = cv2.cvtColor(photo, cv2.COLOR_RGB2GRAY)
    return np.asarray(cv2.merge([cv2.convertScaleAbs(grey, alpha=_DARKEST_SHARE)] * 3), np.uint8)


def draw_dots(ground: Bytes, full: tuple[int, int], pixels: Floats, colours: Bytes) -> Bytes:
    """A copy of an image with dots at pixels (n, 2) of the photo, whose width and height are `full`."""
    height, width = ground.shape[:2]
    u, v = np.round((pixels + 0.5) * (np.array([width, height]) / np.array(full)) - 0.5).astype(np.int64).T
    # With a border and four bytes per pixel, one number addresses a pixel and one holds its colour.
    edge, stride = _LARGEST_PX, width + 2 * _LARGEST_PX
    out = cv2.copyMakeBorder(cv2.cvtColor(ground, cv2.COLOR_RGB2RGBA), edge, edge, edge, edge, cv2.BORDER_CONSTANT)
    inside = (u >= 0) & (u < width) & (v >= 0) & (v < height)
    places = ((v + edge) * stride + u + edge)[inside]
    packed = np.pad(colours[inside], ((0, 0), (0, 1))).ravel().view(np.uint32)
    dots = max(len(set(places.tolist())), 1)
    radius = int(np.clip(np.sqrt(_COVER * height * width / (np.pi * dots)), _SMALLEST_PX, _LARGEST_PX))
    reach = range(-radius, radius + 1)
    # From the edge of the dots to their centres.
    for distance, step in sorted(((math.hypot(x, y), y * stride + x) for x in reach for y in reach), reverse=True):
        if distance <= radius + 0.3:
            out.view(np.uint32).reshape(-1)[places + step] = packed
    return np.asarray(cv2.cvtColor(out[edge:-edge, edge:-edge], cv2.COLOR_RGBA2RGB), np.uint8)


def data_uri(picture: Bytes) -> str:
    """An image as a data URI: JPEG for red, green and blue, and WebP, which is much slower, for one with alpha."""
    encoded, kind = io.BytesIO(), "webp" if picture.shape[2] == 4 else "jpeg"
    Image.fromarray(picture).save(encoded, kind, quality=_QUALITY, method=0)
    return f"data:image/{kind};base64," + base64.b64encode(encoded.getvalue()).decode("ascii")


# Width of the page, and smallest and largest width of a panel, px.
_PAGE_PX, _NARROWEST_PX, _WIDEST_PX = 1130, 280, 520
_MARGIN = {"l": 52, "r": 14, "t": 8, "b": 92}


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


def image_panel(
    key: str,
    title: str,
    caption: str,
    picture: Bytes,
    full: tuple[int, int],
    width_px: float,
    bar: Mapping[str, Any] | None = None,
) -> Figure:
    """An image with the pixel axes of the original photo, whose width and height are `full`; about `width_px` wide."""
    width, height = full
    # (0, 0) is the centre of the top-left pixel, so the image starts half a pixel earlier.
    place = {"xref": "x", "yref": "y", "x": -0.5, "y": -0.5, "sizex": width, "sizey": height}
    image = {"source": data_uri(picture), **place, "sizing": "stretch", "layer": "below"}
    axis = {"zeroline": False, "showgrid": False, "constrain": "domain", "nticks": 5}
    across = {**axis, "title": {"text": "column u (px)", "standoff": 4}, "range": [-0.5, width - 0.5]}
    down = {**axis, "title": {"text": "row v (px)", "standoff": 4}, "range": [height - 0.5, -0.5], "scaleanchor": "x"}
    layout = {"images": [image], "xaxis": across, "yaxis": down, "margin": _MARGIN, "showlegend": False}
    # plotly draws no axes without a trace.
    empty = {"type": "scatter", "mode": "markers", "x": [None], "y": [None], "hoverinfo": "skip", "showlegend": False}
    inner = (width_px - _MARGIN["l"] - _MARGIN["r"]) * height / width
    height_px = round(inner) + _MARGIN["t"] + _MARGIN["b"]
    return Figure(key, title, caption, ({**empty, "marker": bar} if bar else empty,), layout, height_px)


def mask_figures(run: RunData) -> list[Figure]:
    """One photo with what its mask leaves out, and one with its sky; none of a kind that the run lacks."""
    return [*_draw_mask(run), *_draw_sky(run)]


def _draw_mask(run: RunData) -> list[Figure]:
    by_pattern = {image.pattern: name for name, image in run.images.items() if image.pattern}
    found = []
    for name in list(by_pattern.values())[:: len(by_pattern) // _COMPARED_MASKS + 1]:
        camera = run.flight.cameras[name]
        # A run that was cut down has no patterns.
        with suppress(OSError):
            hidden = hidden_pixels(run.images[name], shrunk_size(camera.width, camera.height, WIDEST_PX))
            if hidden is not None and hidden.any():
                found.append((name, hidden))
    if not found:
        return []
    # The mask that shows most of both parts.
    name, hidden = min(found, key=lambda one: abs(one[1].mean() - 0.5))
    return [_draw_hidden(run, name, hidden, "mask", "")]


def _draw_sky(run: RunData) -> list[Figure]:
    if not (shares := run.recorded.dense.sky_shares if "dense" in run.records else {}):
        return []
    # The largest sky is the most likely to include a wall.
    name = max(shares, key=shares.__getitem__)
    try:
        is_sky = read_sky(sky_path(run.paths["dense"] / DENSE_DEPTH, name))
    except InputError:
        return []
    hidden = shrink_photo(is_sky * np.uint8(255)) > 127
    return [_draw_hidden(run, name, hidden, "sky", " If it is no sky, set dense.mask_sky=false.")]


def _draw_hidden(run: RunData, name: str, hidden: Bools, kind: str, remark: str) -> Figure:
    full = run.flight.cameras[name].width, run.flight.cameras[name].height
    try:
        photo = resize_quickly(read_preview(run.images[name], run.cache), hidden.shape[::-1])
    except InputError:
        photo = np.full((*hidden.shape, 3), _PLAIN_GREY, np.uint8)
    picture = np.where(hidden[..., None], photo // 2 + _MASK_TINT, photo)
    caption = f"{name}, as stored. The magenta part, {hidden.mean():.0%} of it, is left out of the map.{remark}"
    return image_panel(kind, f"A photo with its {kind}", caption, picture, full, _WIDEST_PX)


_COMPARED_MASKS = 50
_MASK_TINT = np.array([127, 0, 127], np.uint8)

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
    width_px = min(max(_PAGE_PX / (1 + len(methods) + len(judged)), _NARROWEST_PX), _WIDEST_PX)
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
    photo = _read_small_photo(run, frame_id)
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
    ground = darkened_photo(_read_small_photo(run, frame_id), full)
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
        figures.append(image_panel(f"masked-{method}", title, caption, picture, full, _WIDEST_PX))
    return figures


def find_epipole(run: RunData, frame_id: str, pair_id: str) -> Floats | None:
    """The pixel of a pair's epipole in the photo as taken; None if it lies beyond it."""
    pair = run.pairs.filter(pc.equal(run.pairs["pair_id"], pair_id))
    u, v = numpy_columns(pair, ("epipole_u", "epipole_v"))[0]
    camera = run.flight.cameras[frame_id]
    pixel = camera.project(np.linalg.solve(camera.calibration_matrix, [u, v, 1.0]))
    return pixel if camera.contains(pixel) else None


def _read_small_photo(run: RunData, frame_id: str) -> Bytes | None:
    try:
        return shrink_photo(read_preview(run.images[frame_id], run.cache))
    except InputError:
        return None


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
