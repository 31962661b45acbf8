"""Draws one pair: both photos with their matches and epipoles, and its depths with what was masked."""

from __future__ import annotations

import colorsys
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image, ImageDraw, ImageFont, PngImagePlugin

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.files.tables import count_rows, open_dataset, table_errors
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.lengths import label_lengths
from epitransfer.pipeline.inputs.images.reading import resize_quickly
from epitransfer.pipeline.products.report.figures import DEPTH_COLORMAP, Picture, apply_colormap, colour_limits
from epitransfer.pipeline.products.report.pair_figures import rejection_rule
from epitransfer.pipeline.products.report.photo_figures import (
    WIDEST_PX,
    darkened_photo,
    data_uri,
    draw_dots,
    read_small_photo,
)
from epitransfer.pipeline.products.report.run_data import RunData, thin_rows
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags

_SHOWN_INLIERS, _SHOWN_OUTLIERS, _LINES = 150, 50, 10
_LINE_PX = 22
GAP_PX = 10
_FONT = ImageFont.load_default(16)
_KEPT = 86, 180, 233
# For the most common reasons, and for all others.
_MASK_COLOURS = (255, 221, 0), (255, 60, 40), (230, 120, 255), (200, 200, 200)
# Around the plane of a match, from one epipole to the other.
_ARC = np.linspace(-0.5 * np.pi, 0.5 * np.pi, 721)[1:-1]


@dataclass(frozen=True, slots=True)
class _View:
    """One photo of a pair."""

    name: str
    camera: Camera
    cam_from_enu: Floats
    photo: Bytes | None

    @property
    def size(self) -> tuple[int, int]:
        return self.camera.width, self.camera.height

    def draw_ground(self, *, is_dark: bool) -> Bytes:
        """The photo at the size of a panel; grey if it is missing."""
        small = darkened_photo(self.photo, self.size) if is_dark or self.photo is None else self.photo
        scale = WIDEST_PX / max(self.size)
        return resize_quickly(small, (round(scale * self.camera.width), round(scale * self.camera.height)))

    def to_panel(self, pixels: Floats) -> Floats:
        return np.asarray((pixels + 0.5) * WIDEST_PX / max(self.size))

    def project(self, directions: Floats) -> Floats:
        """(n, 2) in the panel, of directions (n, 3) in ENU; NaN beyond the photo."""
        pixels = self.camera.project(directions @ self.cam_from_enu.T)
        return np.where(self.camera.contains(pixels)[:, None], self.to_panel(pixels), np.nan)


def pair_pictures(run: RunData) -> list[Picture]:
    """A typical pair and the weakest, by their inliers. Before there are matches, the first selected one."""
    if not (ranked := _rank_pairs(run)):
        return []
    titles = {ranked[0]: "The weakest pair", ranked[len(ranked) // 2]: "A typical pair"}
    pictures = []
    for key, (pair_id, title) in zip(("pair-typical", "pair-weakest"), reversed(titles.items()), strict=False):
        sheet, summary = _draw_pair(run, _find_pair(run, pair_id))
        pictures.append(Picture(key, title, f"{summary}.", data_uri(np.asarray(sheet))))
    return pictures


def write_pair_picture(run: RunData, pair_id: str | None, path: Path, *, verdict: Judgement | None = None) -> str:
    """Writes a PNG file, by default of a typical pair; returns a line on it."""
    if pair_id is None:
        ranked = _rank_pairs(run)
        pair_id = ranked[len(ranked) // 2]
    sheet, summary = _draw_pair(run, _find_pair(run, pair_id))
    notes = PngImagePlugin.PngInfo()
    # By this text, a run tells the picture from a photo.
    notes.add_text("Software", "EpiTransfer")
    for key, value in verdict_tags(verdict).items():
        notes.add_text(key, value)
    sheet.save(path, "PNG", pnginfo=notes, compress_level=1)
    return summary


def _rank_pairs(run: RunData) -> list[str]:
    """The selected ones, that with the fewest inliers first."""
    selected = run.pairs["pair_id"].filter(run.pairs["selected"]).to_pylist()
    if "matches" not in run.paths:
        return selected[len(selected) // 2 :][:1]
    counts = count_rows(run.paths["matches"], ("pair_id", "inlier"))
    return sorted(selected, key=lambda pair_id: counts[pair_id, True])


def _find_pair(run: RunData, pair_id: str) -> dict[str, Any]:
    """Its row in `pairs`. The photos may be named in either order."""
    ids = run.pairs["pair_id"]
    spellings = pa.array([pair_id, "~".join(reversed(pair_id.split("~")))])
    if rows := run.pairs.filter(pc.is_in(ids, spellings)).to_pylist():
        return dict(rows[0])
    selected = ids.filter(run.pairs["selected"]).to_pylist()
    nearest = get_close_matches(pair_id[:200], selected, 1, 0.0)
    raise UsageError(
        "E-EXPORT-11", "invalid --pair", found=pair_id, expected=f"a pair_id of the table pairs, such as {nearest[0]}"
    )


def _read_rows(run: RunData, name: str, wanted: Any) -> pa.Table | None:
    if name not in run.paths:
        return None
    with table_errors(run.paths[name], name):
        return open_dataset(run.paths[name]).to_table(filter=wanted, use_threads=False)


def _draw_pair(run: RunData, pair: dict[str, Any]) -> tuple[Image.Image, str]:
    """The sheet, and a line on it."""
    names = pair["ref_frame_id"], pair["src_frame_id"]
    cameras = run.flight.cameras if run.flight.refined_poses else run.oriented.start_cameras()
    poses = [run.best_poses[name] for name in names]
    ref, src = (
        _View(name, cameras[name], pose.rotation.T, read_small_photo(run, name))
        for name, pose in zip(names, poses, strict=True)
    )
    is_pair = pc.field("pair_id") == pair["pair_id"]
    matches = _read_rows(run, "matches", is_pair)
    depths = _read_rows(run, "depths", is_pair & (pc.field("method") == run.published_method))

    baseline = poses[1].centre - poses[0].centre
    rows = [_draw_photos(ref, src, baseline / max(float(np.linalg.norm(baseline)), 1e-12), matches)]
    summary = f"{pair['pair_id']}, {pair['baseline_m']:.3g} m apart: "
    if pair["reason"]:
        summary += f"rejected, {rejection_rule(pair['reason'])}"
    elif matches is None:
        summary += "no matches"
    else:
        summary += f"{pc.sum(matches['inlier']).as_py() or 0:,} inliers of {matches.num_rows:,} matches"
    has_unit = run.recorded.ingest.has_unit
    if depths is not None and depths.num_rows:
        rows.append([_draw_depths(ref, depths, "m" if has_unit else "units"), _draw_masks(ref, depths)])
        summary += f", {pc.sum(depths['kept']).as_py():,} depths"
    return _join_panels(label_lengths(summary, has_unit=has_unit), rows), summary


def _draw_photos(ref: _View, src: _View, baseline: Floats, matches: pa.Table | None) -> list[Image.Image]:
    """A match has the same colour in both."""
    inliers_px = outliers_px = np.empty((0, 4))
    if matches is not None:
        columns = "ref_u", "ref_v", "src_u", "src_v"
        inliers_px = numpy_columns(thin_rows(matches.filter(matches["inlier"]), _SHOWN_INLIERS), columns)
        outliers_px = numpy_columns(thin_rows(matches.filter(pc.invert(matches["inlier"])), _SHOWN_OUTLIERS), columns)
    hues = np.random.default_rng(0).uniform(0.1, 0.85, len(inliers_px))
    colours = [tuple(round(255 * part) for part in colorsys.hsv_to_rgb(hue, 0.9, 1.0)) for hue in hues]
    on_lines_px = inliers_px[:: max(len(inliers_px) // _LINES, 1), :2]
    rays = ref.camera.rays(on_lines_px) @ ref.cam_from_enu

    panels = []
    for view, own in ((ref, slice(0, 2)), (src, slice(2, 4))):
        panel = Image.fromarray(view.draw_ground(is_dark=False))
        pen = ImageDraw.Draw(panel)
        for ray in rays:
            _draw_epipolar_line(pen, view, ray, baseline)
        for (u, v), colour in zip(view.to_panel(inliers_px[:, own]), colours, strict=True):
            pen.ellipse((u - 3.5, v - 3.5, u + 3.5, v + 3.5), colour, "black")
        for u, v in view.to_panel(outliers_px[:, own]):
            pen.line((u - 3, v - 3, u + 3, v + 3), "red", 2)
            pen.line((u - 3, v + 3, u + 3, v - 3), "red", 2)
        epipoles = view.project(np.array([baseline, -baseline]))
        for u, v in (epipoles := epipoles[np.isfinite(epipoles[:, 0])]):
            pen.line((u - 14, v, u + 14, v), "red", 4)
            pen.line((u, v - 14, u, v + 14), "red", 4)
        title = f"{view.name}: " + ("epipole (+)" if len(epipoles) else "the epipole is beyond the photo")
        panels.append(add_texts(panel, title if view.photo is not None else f"{view.name}: the photo is missing"))
    return panels


def _draw_epipolar_line(pen: ImageDraw.ImageDraw, view: _View, ray: Floats, baseline: Floats) -> None:
    """The lens may bend it."""
    across = ray - (ray @ baseline) * baseline
    across /= max(float(np.linalg.norm(across)), 1e-12)
    line = view.project(np.cos(_ARC)[:, None] * across + np.sin(_ARC)[:, None] * baseline)
    steps = np.hstack([line[:-1], line[1:]])
    for step in steps[np.isfinite(steps).all(axis=1)].tolist():
        pen.line(step, "white")


def _draw_depths(view: _View, depths: pa.Table, unit: str) -> Image.Image:
    kept = depths.filter(depths["kept"])
    log_depths = np.log(numpy_columns(kept, ("depth_m",))[:, 0])
    near, far = colour_limits(log_depths)
    panel = _draw_on_dark(view, kept, apply_colormap(log_depths, near, far, DEPTH_COLORMAP))
    steps = np.linspace(near, far, 4 if kept.num_rows else 0)
    colours = apply_colormap(steps, near, far, DEPTH_COLORMAP).tolist()
    legend = [(tuple(colour), f"{np.exp(step):.3g} {unit}") for colour, step in zip(colours, steps, strict=True)]
    return add_texts(panel, f"{view.name}: depths", legend)


def _draw_masks(view: _View, depths: pa.Table) -> Image.Image:
    reasons: AnyArray = numpy_column(depths, "reason")
    counts = Counter(filter(None, reasons)).most_common()
    named = counts[: len(_MASK_COLOURS) - 1]
    others = counts[len(_MASK_COLOURS) - 1 :]
    colour_of = {"": _KEPT, **{reason: colour for (reason, _), colour in zip(named, _MASK_COLOURS, strict=False)}}
    legend = [(colour_of[reason], f"{count:,}: {reason}") for reason, count in named]
    if others:
        legend.append((_MASK_COLOURS[-1], f"{sum(count for _, count in others):,}: other reasons"))
    colours = np.array([colour_of.get(reason, _MASK_COLOURS[-1]) for reason in reasons], np.uint8)
    return add_texts(_draw_on_dark(view, depths, colours), f"{view.name}: kept (blue) and masked", legend)


def _draw_on_dark(view: _View, depths: pa.Table, colours: Bytes) -> Image.Image:
    pixels = numpy_columns(depths, ("u", "v"))
    return Image.fromarray(draw_dots(view.draw_ground(is_dark=True), view.size, pixels, colours))


def add_texts(
    panel: Image.Image, title: str, legend: Sequence[tuple[tuple[int, ...], str]] = (), width_px: int = WIDEST_PX
) -> Image.Image:
    """A panel with its title above it, and below it colours with their meanings; at least `width_px` wide."""
    framed = Image.new("RGB", (max(panel.width, width_px), panel.height + (1 + len(legend)) * _LINE_PX), "white")
    framed.paste(panel, (0, _LINE_PX))
    pen = ImageDraw.Draw(framed)
    pen.text((0, 0), title, "black", _FONT)
    for row, (colour, text) in enumerate(legend, 1):
        top = panel.height + row * _LINE_PX + 3
        pen.ellipse((1, top + 2, 15, top + 16), colour, "black")
        pen.text((22, top), text, "black", _FONT)
    return framed


def _join_panels(title: str, rows: Sequence[Sequence[Image.Image]]) -> Image.Image:
    heights = [max(panel.height for panel in row) + GAP_PX for row in rows]
    top = 2 * _LINE_PX + 2 * GAP_PX
    sheet = Image.new("RGB", (2 * WIDEST_PX + 3 * GAP_PX, top + sum(heights)), "white")
    pen = ImageDraw.Draw(sheet)
    pen.text((GAP_PX, GAP_PX), title, "black", _FONT)
    legend = "Dots: some inliers, each with one colour in both photos. Red x: some outliers. White: epipolar lines."
    pen.text((GAP_PX, GAP_PX + _LINE_PX), legend, "dimgray", _FONT)
    for row, height in zip(rows, heights, strict=True):
        for column, panel in enumerate(row):
            sheet.paste(panel, (GAP_PX + column * (WIDEST_PX + GAP_PX), top))
        top += height
    return sheet
