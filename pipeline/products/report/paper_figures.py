"""The photos that the EpiTransfer paper shows: with the depths and errors of each method, and with its masked bands."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from epitransfer.pipeline.core.files.tables import open_dataset, read_table, table_errors
from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.depth.estimation import NEAR_EPIPOLE, NEAR_TRIFOCAL_PLANE
from epitransfer.pipeline.inputs.images.reading import resize_quickly
from epitransfer.pipeline.products.report.figures import (
    DEPTH_COLORMAP,
    DIVERGING_COLORMAP,
    apply_colormap,
    colour_limits,
    method_label,
    round_up,
    sort_methods,
)
from epitransfer.pipeline.products.report.pair_picture import GAP_PX, add_texts
from epitransfer.pipeline.products.report.photo_figures import darkened_photo, draw_dots, read_small_photo
from epitransfer.pipeline.products.report.run_data import RunData, rows_by_value
from epitransfer.pipeline.quality.score_bases import choose_leading_basis, find_leading_pixels, split_bases

_PANEL_PX = 400  # the longer side
_LEGEND_PX = 110
_LEGEND_STEPS = 5
_ERROR_SHARE = 90.0  # % of the errors lie within the colour range, so that outliers do not stretch it
_COLUMNS = ("method", "u", "v", "depth_m", "sigma_depth_m")
_OTHER = "other reasons"
_MASK_COLOURS = {
    "": (86, 180, 233), NEAR_EPIPOLE: (255, 221, 0), NEAR_TRIFOCAL_PLANE: (255, 60, 40), _OTHER: (170, 170, 170),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Panel:
    """A photo with dots."""

    title: str
    picture: Bytes
    legend: Sequence[tuple[tuple[int, ...], str]] = ()  # colours and their meanings
    width_px: int = _PANEL_PX


@dataclass(frozen=True, slots=True)
class Sheet:
    """The panels of one photo, with a column for each method."""

    title: str
    rows: Sequence[Sequence[Panel]]

    def draw(self) -> Image.Image:
        """As one image."""
        framed = [
            [add_texts(Image.fromarray(one.picture), one.title, one.legend, one.width_px) for one in row]
            for row in self.rows
        ]
        heights = [max(panel.height for panel in row) + GAP_PX for row in framed]
        widths = [panel.width + GAP_PX for panel in framed[0]]
        image = Image.new("RGB", (GAP_PX + sum(widths), GAP_PX + sum(heights)), "white")
        for number, row in enumerate(framed):
            for column, panel in enumerate(row):
                image.paste(panel, (GAP_PX + sum(widths[:column]), GAP_PX + sum(heights[:number])))
        return image


@dataclass(frozen=True, slots=True)
class _Photo:
    """A photo at the size of a panel."""

    size: tuple[int, int]  # as taken
    picture: Bytes  # grey if the photo is missing
    ground: Bytes  # darker, for dots

    @classmethod
    def read(cls, run: RunData, frame_id: str) -> Self:
        camera = run.flight.cameras[frame_id]
        size = camera.width, camera.height
        small = round(_PANEL_PX * size[0] / max(size)), round(_PANEL_PX * size[1] / max(size))
        photo = read_small_photo(run, frame_id)
        ground = resize_quickly(darkened_photo(photo, size), small)
        return cls(size, ground if photo is None else resize_quickly(photo, small), ground)

    def paint(self, pixels: Floats, colours: Bytes) -> Bytes:
        return draw_dots(self.ground, self.size, pixels, colours)


@dataclass(frozen=True, slots=True)
class _ColourScale:
    low: float
    high: float
    colours: Bytes
    label: str  # the format of a value

    def paint(self, title: str, photo: _Photo, pixels: Floats, values: Floats) -> Panel:
        return Panel(title, photo.paint(pixels, apply_colormap(values, self.low, self.high, self.colours)))

    def draw_legend(self, title: str) -> Panel:
        steps = np.linspace(self.low, self.high, _LEGEND_STEPS)
        colours = apply_colormap(steps, self.low, self.high, self.colours).tolist()
        legend = [(tuple(colour), self.label.format(step)) for colour, step in zip(colours, steps, strict=True)]
        return Panel(title, np.full((1, 1, 3), 255, np.uint8), legend, _LEGEND_PX)


def depth_sheets(run: RunData) -> list[Sheet]:
    """For some photos, the depths of every method; below them the reference and their errors."""
    return [
        Sheet(f"{frame_id}: {why}" if why else frame_id, _draw_depths(run, frame_id))
        for frame_id, why in select_frames(run).items()
    ]


def select_frames(run: RunData) -> dict[str, str]:
    """The photos with the smallest, the median and the largest AbsRel, each with that reason; or else any three."""
    methods = split_bases(run.metrics)[choose_leading_basis(run.metrics)]["methods"] if run.metrics else {}
    per_frame = methods.get(run.published_method, {}).get("per_frame", [])
    errors = {row["frame_id"]: row["all"]["abs_rel"] for row in per_frame if row["all"]["n"]}
    with_depths = {key[0] for counts in run.depth_counts.values() for key in counts if not key[3]}
    ranked = sorted(with_depths & errors.keys(), key=lambda name: (errors[name], name)) or sorted(with_depths)
    if not ranked:
        return {}
    ranks = {ranked[0]: "smallest", ranked[len(ranked) // 2]: "median", ranked[-1]: "largest"}
    return {
        name: f"the {rank} error, AbsRel {errors[name]:.4f}" if name in errors else "" for name, rank in ranks.items()
    }


def _draw_depths(run: RunData, frame_id: str) -> list[list[Panel]]:
    photo = _Photo.read(run, frame_id)
    scored: dict[str, pa.Table] = {}
    if "scores" in run.paths and (pixels := find_leading_pixels(run.paths["scores"])).exists():
        scored = _read_kept(pixels, "pixels", frame_id, (*_COLUMNS, "reference_m"))
    # Depths of the learned methods are only in the scores.
    depths = scored | _read_kept(run.paths["depths"], "depths", frame_id, _COLUMNS)
    methods = sort_methods({*depths, *run.setting("depth", "methods")})
    leading = depths.get(run.published_method, next(iter(depths.values())))
    # All methods and the reference share one scale.
    label = "{:.3g} m" if run.recorded.ingest.has_unit else "{:.3g}"
    scale = _ColourScale(*colour_limits(numpy_column(leading, "depth_m")), DEPTH_COLORMAP, label)
    top = [Panel(frame_id, photo.picture)]
    for method in methods:
        places, depth_m = _split(depths.get(method), "depth_m")
        top.append(scale.paint(f"{method_label(method)}: {len(places):,} depths", photo, places, depth_m))
    top.append(scale.draw_legend("Depth"))
    if not scored:
        return [top]
    of_reference = _split(scored.get(run.published_method, next(iter(scored.values()))), "reference_m")
    return [top, [scale.paint("Reference", photo, *of_reference), *_draw_errors(photo, methods, scored)]]


def _draw_errors(photo: _Photo, methods: Sequence[str], scored: Mapping[str, pa.Table]) -> list[Panel]:
    errors = {}
    for method in methods:
        places, depth_m = _split(scored.get(method), "depth_m")
        errors[method] = places, 100.0 * (depth_m / _split(scored.get(method), "reference_m")[1] - 1.0)
    sizes = np.abs(np.concatenate([percent for _, percent in errors.values()]))
    limit = round_up(max(float(np.percentile(sizes, _ERROR_SHARE)), 1e-3), (1, 2, 3, 5, 10))
    scale = _ColourScale(-limit, limit, DIVERGING_COLORMAP, "{:+g} %")
    panels = []
    for method, (places, percent) in errors.items():
        # The largest errors come last, so that they stay visible.
        order = np.argsort(np.abs(percent), kind="stable")
        panels.append(scale.paint(f"Error of {method_label(method)}", photo, places[order], percent[order]))
    return [*panels, scale.draw_legend("Error")]


def _read_kept(path: Path, name: str, frame_id: str, columns: Sequence[str]) -> dict[str, pa.Table]:
    """The kept depths of a photo by their method, the smallest sigma last."""
    wanted = (pc.field("frame_id") == frame_id) & pc.field("kept") & pc.field("depth_m").is_valid()
    with table_errors(path, name):
        table = open_dataset(path).to_table(columns=list(columns), filter=wanted)
    table = table.sort_by([("sigma_depth_m", "descending")])
    return {method: table.take(rows) for method, rows in rows_by_value(table, "method").items()}


def _split(table: pa.Table | None, column: str) -> tuple[Floats, Floats]:
    """The pixels (n, 2) and a column (n,)."""
    values = np.empty((0, 3)) if table is None else numpy_columns(table, ("u", "v", column))
    return values[:, :2], values[:, 2]


def mask_sheets(run: RunData) -> list[Sheet]:
    """Where each method has no depths, in the pairs that show best the trifocal plane and the epipole."""
    clarity: dict[str, Counter[tuple[Path, str]]] = {NEAR_TRIFOCAL_PLANE: Counter(), NEAR_EPIPOLE: Counter()}
    for file, counts in run.depth_counts.items():
        for (frame_id, pair_id, method, reason), count in counts.items():
            if reason in clarity:
                # A band only shows between kept depths, and not in a pair that is masked all over.
                clarity[reason][file, pair_id] += min(count, counts[frame_id, pair_id, method, ""])
    chosen = dict.fromkeys(pair for of_reason in clarity.values() for pair, _ in of_reason.most_common(1))
    if not chosen:
        # Far from both, as in a flight that looks down, a pair shows that nothing is masked for them.
        chosen = dict.fromkeys([(file, min(counts)[1]) for file, counts in run.depth_counts.items() if counts][:1])
    return [Sheet(f"Masked depths of {pair_id}", [_draw_masks(run, file, pair_id)]) for file, pair_id in chosen]


def _draw_masks(run: RunData, file: Path, pair_id: str) -> list[Panel]:
    depths = read_table(file, "depths").filter(pc.field("pair_id") == pair_id)
    frame_id = depths["frame_id"][0].as_py()
    photo = _Photo.read(run, frame_id)
    epipole_px = find_epipole(run, frame_id, pair_id)
    by_method = rows_by_value(depths, "method")
    panels = []
    for method in sort_methods(by_method):
        some = depths.take(by_method[method])
        reasons = [reason if reason in _MASK_COLOURS else _OTHER for reason in some["reason"].to_pylist()]
        colours = np.array([_MASK_COLOURS[reason] for reason in reasons], np.uint8)
        picture = photo.paint(numpy_columns(some, ("u", "v")), colours)
        if epipole_px is not None:
            column, row = (epipole_px * picture.shape[1] / photo.size[0]).astype(int).tolist()
            cv2.drawMarker(picture, (column, row), (255, 255, 255), cv2.MARKER_CROSS, thickness=2)
        legend = [(colour, f"{reasons.count(why):,}: {why or 'kept'}") for why, colour in _MASK_COLOURS.items()]
        panels.append(Panel(f"{frame_id}: {method_label(method)}", picture, legend))
    return panels


def find_epipole(run: RunData, frame_id: str, pair_id: str) -> Floats | None:
    """The pixel of a pair's epipole in the photo as taken; None if it lies beyond it."""
    pair = run.pairs.filter(pc.equal(run.pairs["pair_id"], pair_id))
    u, v = numpy_columns(pair, ("epipole_u", "epipole_v"))[0]
    camera = run.flight.cameras[frame_id]
    pixel = camera.project(np.linalg.solve(camera.calibration_matrix, [u, v, 1.0]))
    return pixel if camera.contains(pixel) else None
