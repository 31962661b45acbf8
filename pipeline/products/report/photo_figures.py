"""Photos with dots and masks, for figures."""

from __future__ import annotations

import base64
import io
import math
from contextlib import suppress

import cv2
import numpy as np
from PIL import Image, WebPImagePlugin  # noqa: F401 - without it, Pillow imports all its formats

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
from epitransfer.pipeline.depth.depth_files import read_sky, sky_path
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.images.fixed_pattern import hidden_pixels
from epitransfer.pipeline.inputs.images.reading import resize_quickly, shrunk_size
from epitransfer.pipeline.products.report.figures import (
    Figure,
)
from epitransfer.pipeline.products.report.run_data import RunData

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


def read_small_photo(run: RunData, frame_id: str) -> Bytes | None:
    """As `shrink_photo`; None if the photo is missing or has changed."""
    try:
        return shrink_photo(read_preview(run.images[frame_id], run.cache))
    except InputError:
        return None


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


PANEL_PX = 520
_MARGIN = {"l": 52, "r": 14, "t": 8, "b": 92}


def image_panel(key: str, title: str, caption: str, picture: Bytes, full: tuple[int, int], width_px: float) -> Figure:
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
    return Figure(key, title, caption, (empty,), layout, height_px)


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
    return image_panel(kind, f"A photo with its {kind}", caption, picture, full, PANEL_PX)


_COMPARED_MASKS = 50
_MASK_TINT = np.array([127, 0, 127], np.uint8)
