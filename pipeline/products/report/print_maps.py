"""The maps of the PDF: a picture, and where the marks, the ticks, the scale bar and north lie on it."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import shapely
from PIL import Image

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geodesy.units import unit_symbols
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.rasters.grid import Grid, round_up
from epitransfer.pipeline.products.report.camera_shifts import CameraShifts
from epitransfer.pipeline.products.report.map_figures import MOST_CLOUD_POINTS, subsample_points
from epitransfer.pipeline.products.report.map_layers import MapLayer, SurfaceLayer
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    checkpoint_places,
    control_point_places,
    label_checkpoints,
)

# Least length of the scale bar and least distance between ticks, as shares of the longer side.
_BAR_SHARE, _TICK_SHARE = 0.12, 0.18
# Of the longer side; with fewer, edges look jagged.
_LEAST_PX = 700
_MARGIN_PX = 30
# More names would hide the map.
_MOST_NAMES = 40


def draw_points(run: RunData) -> MapLayer:
    """The points from above, for a flight that shows no ground."""
    shown = subsample_points(run, MOST_CLOUD_POINTS)
    low, high = shown.xyz[:, :2].min(axis=0), shown.xyz[:, :2].max(axis=0)
    grid = Grid.covering((*low, *high), max(float((high - low).max()), 1.0) / _LEAST_PX).padded(2)
    order, picture = np.argsort(shown.xyz[:, 2]), np.zeros((*grid.shape, 4), np.uint8)
    cells, inside = grid.cell_numbers(shown.xyz[order])
    picture.reshape(-1, 4)[cells] = np.column_stack([shown.rgb[order][inside], np.full(len(cells), 255)])
    return MapLayer("points", grid, np.asarray(cv2.dilate(picture, np.ones((2, 2), np.uint8)), np.uint8))


def enlarge_layer(layer: MapLayer) -> MapLayer:
    """A layer whose picture has enough pixels for print."""
    zoom = math.ceil(_LEAST_PX / max(layer.grid.shape))
    grid = layer.grid.with_cell(layer.grid.cell / zoom)
    picture = np.asarray(cv2.resize(require(layer.picture), (grid.columns, grid.rows)), np.uint8)
    picture[..., 3] *= picture[..., 3] > 127
    return replace(layer, grid=grid, picture=picture)


def clip_layer(layer: MapLayer, areas: Sequence[Area]) -> MapLayer:
    """A layer whose picture shows only what lies inside some outlines. A surface gets the area of that part."""
    (x, y), picture = layer.grid.centres(), require(layer.picture)
    inside = shapely.contains_xy(shapely.union_all([one.polygon for one in areas]), x[None], y[:, None])
    clipped = picture * inside[..., None]
    if not isinstance(layer, SurfaceLayer):
        return replace(layer, picture=clipped)
    share = np.count_nonzero(clipped[..., 3]) / (np.count_nonzero(picture[..., 3]) or 1)
    return replace(layer, picture=clipped, area_m2=float(share) * layer.area_m2)


def _widen_layer(layer: MapLayer, places: Floats) -> MapLayer:
    """The layer with an empty margin that takes in places (n, 2), such as cameras that look at it from the side."""
    corners = np.vstack([np.reshape(layer.grid.box, (2, 2)), places])
    grid = Grid.covering((*corners.min(axis=0), *corners.max(axis=0)), layer.grid.cell).padded(_MARGIN_PX)
    west, _, _, north = np.subtract(layer.grid.box, grid.box) / grid.cell
    picture = Image.new("RGBA", (grid.columns, grid.rows))
    picture.paste(Image.fromarray(require(layer.picture)), (round(west), round(-north)))
    return replace(layer, grid=grid, picture=np.asarray(picture))


def write_print_map(run: RunData, layer: MapLayer, outlines: Sequence[Area], file: Path) -> dict[str, Any]:
    """Writes the picture as a JPEG. Returns what report.typ draws on it, in shares of its width and height."""
    # Cameras would give away the flight beyond an area.
    shifts = CameraShifts.of(run) if layer.name in {"overlap", "points"} and run.area is None else None
    if shifts:
        layer = _widen_layer(layer, run.map_frame.from_enu(shifts.adjusted_m)[:, :2])
    grid, picture, points = layer.grid, require(layer.picture), require(run.points)
    colours = np.where(picture[..., 3:] > 0, picture[..., :3], np.uint8(255))
    for overlay in run.overlays:
        overlay.draw(colours, grid)
    Image.fromarray(colours).save(file, quality=88)
    (west, south, east, north), side = grid.box, max(grid.shape) * grid.cell

    def shares(places: Floats) -> list[Any]:
        return list(((places[..., :2] - (west, north)) / (east - west, south - north)).tolist())

    def ticks(start: float, end: float) -> list[tuple[float, str]]:
        step, low, high = round_up(_TICK_SHARE * side), min(start, end), max(start, end)
        values = step * np.arange(math.ceil(low / step), math.floor(high / step) + 1)
        return [((value - start) / (end - start), f"{value:,.10g}") for value in values.tolist()]

    metres = float(points.ground_scale()[0])
    bar_m = round_up(_BAR_SHARE * side * metres)
    here, northward = run.map_frame.from_enu(np.array([[0.0, 0.0, 0.0], [0.0, 1.0, 0.0]]))
    control, checks = (
        {name: at for name, at in places.items() if grid.cell_numbers(at[None])[1].all()}
        for places in (control_point_places(run), checkpoint_places(run))
    )
    surveyed, far = control | checks, label_checkpoints(run)
    # Other names would hide those of the far-off checkpoints.
    named = [name for name in surveyed if name in far] or list(surveyed if len(surveyed) <= _MOST_NAMES else ())
    names = [(far.get(name, name), shares(surveyed[name])) for name in named]
    if len(outlines) <= _MOST_NAMES:
        # A name stands above its outline, since it would hide a small one.
        tops = [np.array([one.polygon.point_on_surface().x, one.polygon.bounds[3]]) for one in outlines]
        names += [(one.name, np.clip(shares(top), 0.0, 1.0).tolist()) for one, top in zip(outlines, tops, strict=True)]
    return {
        "cameras": shares(run.map_frame.from_enu(shifts.lines_m).swapaxes(0, 1)) if shifts else [],
        "camera_caption": shifts.caption if shifts else "",
        "file": file.name, "aspect": grid.columns / grid.rows, "unit": unit_symbols(points.crs)[0],
        "x_ticks": ticks(west, east), "y_ticks": ticks(north, south),
        "bar": {"share": bar_m / metres / (east - west), "text": f"{bar_m:g} m"},
        "north_deg": None if run.is_local else math.degrees(math.atan2(*(northward - here)[:2])),
        "control": [shares(at) for at in control.values()],
        "checkpoints": [shares(at) for at in checks.values()],
        "rings": [shares(ring) for one in outlines for ring in one.rings],
        "names": names,
    }  # fmt: skip
