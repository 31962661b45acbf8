"""Names, numbers, colours and figures of the report; figures are plotly data."""

from __future__ import annotations

import base64
import html
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats


@dataclass(frozen=True, slots=True)
class Figure:
    """A figure of the report, drawn by plotly in the browser."""

    key: str  # its anchor, unique in the page
    title: str
    caption: str  # how to read it, in one or two sentences
    traces: tuple[Mapping[str, Any], ...]  # plotly traces, ready for JSON
    layout: Mapping[str, Any]  # plotly layout without colours of background, text and grid, which the page adds
    height_px: int = 420
    is_wide: bool = False  # whether it takes the whole width of the page


@dataclass(frozen=True, slots=True)
class Picture:
    """A figure that is one image."""

    key: str
    title: str
    caption: str
    uri: str


def trace(kind: str, name: str, x: Any, y: Any, *, hover: str = "", **more: Any) -> dict[str, Any]:
    """A plotly trace; `hover` is the text that the reader sees at a point."""
    found = {"type": kind, "name": name, "x": x, "y": y, **({"hovertemplate": hover} if hover else {}), **more}
    # Plotly reads HTML tags in texts, and these may be names of photos or of surveyed points.
    for key in ("x", "y", "text", "customdata"):
        if isinstance(values := found.get(key), list):
            found[key] = [html.escape(one, quote=False) if isinstance(one, str) else one for one in values]
    return found


def axis(title: str, **more: Any) -> dict[str, Any]:
    """An axis with its title."""
    return {"title": {"text": title}, **more}


def layout_with_legend(xaxis: Mapping[str, Any], yaxis: Mapping[str, Any], **more: Any) -> dict[str, Any]:
    """A layout with the legend above the axes, with room for two rows."""
    legend = {"orientation": "h", "x": 0.0, "y": 1.0, "yanchor": "bottom"}
    return {"xaxis": xaxis, "yaxis": yaxis, "legend": legend, "margin": {"t": 76}, **more}


LEGEND_BELOW = {"orientation": "h", "x": 0.0, "yref": "container", "y": 0.01, "yanchor": "bottom"}


def style_method(method: str, colour: str) -> dict[str, Any]:
    """The line of a method. That of triangulation is dashed, since it often lies on that of epipolar transfer."""
    return {"color": colour, "width": 2, "dash": "dash"} if method == "dlt" else {"color": colour, "width": 3}


def map_layout(axes: Sequence[str]) -> dict[str, Any]:
    """The layout of a map with equal scales; `axes` are the titles of east and north."""
    look = {"tickformat": ",.3~f", "zeroline": False}
    # The name of the CRS is too long for a small figure.
    east, north = (title.partition(", ")[0] for title in axes[:2])
    return {
        "xaxis": axis(east, **look),
        # Northings have long labels.
        "yaxis": {"title": {"text": north, "standoff": 14}, "scaleanchor": "x", **look},
        "margin": {"t": 56},
        "modebar": {"remove": ["select2d", "lasso2d"]},
    }


def button_menu(buttons: list[dict[str, Any]], *, listed: bool) -> dict[str, Any]:
    """An entry of plotly's `updatemenus` above the left end of a figure: a drop-down list or a row of buttons."""
    place = {"x": 0.0, "xanchor": "left", "y": 1.0, "yanchor": "bottom", "pad": {"b": 6}}
    # plotly always highlights a pressed button in a light colour, so the text must be dark.
    look = {"bgcolor": "#d5dce4", "bordercolor": "#8f9aa3", "font": {"color": "#1b2733", "size": 12}}
    form = {"type": "dropdown", "direction": "down"} if listed else {"type": "buttons", "direction": "right"}
    return {**form, "buttons": buttons, **place, **look}


def vertical_colour_bar(title: str) -> dict[str, Any]:
    """A vertical colour bar."""
    return {"title": {"text": title, "side": "right"}, "thickness": 14, "outlinewidth": 0}


_TYPES = {np.dtype(np.float32): "f4", np.dtype(np.float64): "f8", np.dtype(np.uint8): "u1", np.dtype(np.int32): "i4"}


def plotly_array(values: AnyArray) -> dict[str, str]:
    """An array (n,) or (rows, columns) in plotly's binary JSON format; plotly draws NaN as a gap.

    Source: plotly.js, "typed array specification" (dtype, bdata, shape).
    """
    name = _TYPES[values.dtype]
    little = values.astype(values.dtype.newbyteorder("<"))
    found = {"dtype": name, "bdata": base64.b64encode(little.tobytes()).decode("ascii")}
    return found if values.ndim == 1 else found | {"shape": ", ".join(map(str, values.shape))}


def plotly_float32(values: AnyArray) -> dict[str, str]:
    """Like `plotly_array`, in single precision."""
    return plotly_array(np.asarray(values, np.float32))


# Name in the report and colour, in the order of the paper.
_METHODS = {
    "epitransfer": ("EpiTransfer", "#2f7fd1"),
    "dlt": ("Triangulation (DLT)", "#e0822b"),
    "zoedepth": ("ZoeDepth", "#2f9e77"),
    "depth-anything-v2": ("Depth Anything V2", "#b562b8"),
    "epitransfer-lateral": ("EpiTransfer, lateral view", "#7a5c3e"),
    "epitransfer-vertical": ("EpiTransfer, vertical view", "#c9a227"),
}
FLIGHT_LINE_COLOURS = ("#2f7fd1", "#e0822b", "#2f9e77", "#b562b8", "#c9a227", "#5b93a8", "#7b86d6", "#a0703c")
_SPARE = ("#d1556b", "#7b86d6", "#8f9aa3")
BAD, QUIET = "#d1556b", "#8f9aa3"


def method_label(method: str) -> str:
    """The name of a method in the report."""
    return _METHODS[method][0] if method in _METHODS else method


def sort_methods(methods: Iterable[str]) -> list[str]:
    """Methods in the order of the paper, then all others."""
    known = list(_METHODS)
    return sorted(methods, key=lambda name: (known.index(name) if name in known else len(known), name))


def method_colours(methods: Iterable[str]) -> dict[str, str]:
    """The colour of each method."""
    spare = cycle(_SPARE)
    return {name: _METHODS[name][1] if name in _METHODS else next(spare) for name in methods}


MISSING = "\N{EN DASH}"


def format_number(value: float | None, digits: int = 3) -> str:
    """A number with some significant digits, without an exponent; a dash for None."""
    if value is None:
        return MISSING
    if isinstance(value, int):
        return f"{value:,}"
    text = f"{value:#.{digits}g}".rstrip(".")
    return f"{value:,.0f}" if abs(value) >= 10**digits else text


def format_percent(value: float | None) -> str:
    """A share in percent."""
    return MISSING if value is None else f"{100.0 * value:.1f} %"


def format_signed(value: float | None) -> str:
    """An error in metres with its sign."""
    return MISSING if value is None else f"{value:+.3f}"


def round_up(value: float, steps: Iterable[float]) -> float:
    """The next round number: one of `steps`, which end with 10, times a power of ten."""
    decade = 10.0 ** np.floor(np.log10(value))
    return float(decade * next(step for step in steps if step * decade >= value * (1.0 - 1e-9)))


_STOPS = 18


def _colormap(*stops: tuple[int, int, int]) -> Bytes:
    places = np.linspace(0.0, 255.0, len(stops))
    channels = [np.interp(np.arange(256), places, [stop[c] for stop in stops]) for c in range(3)]
    return np.stack(channels, axis=-1).round().astype(np.uint8)


SEQUENTIAL_COLORMAP = _colormap(
    (98, 98, 200),
    (58, 110, 165),
    (38, 130, 142),
    (31, 158, 137),
    (53, 183, 121),
    (110, 206, 88),
    (181, 222, 43),
    (253, 231, 37),
)
"""For small to large values: viridis with a lighter start."""

DEPTH_COLORMAP = SEQUENTIAL_COLORMAP[::-1].copy()
"""For depths: near is light, far is dark."""

DIVERGING_COLORMAP = _colormap(
    (49, 116, 206), (120, 170, 226), (176, 198, 222), (208, 208, 208), (232, 182, 164), (230, 124, 98), (200, 46, 46)
)
"""For signed errors: blue below zero, grey at zero, red above. The grey is visible on light and dark pages."""


def plotly_colorscale(scale: Bytes) -> list[list[object]]:
    """A (256, 3) RGB colour map in plotly's format."""
    places = np.linspace(0, 255, _STOPS).round().astype(np.int64)
    return [[float(place) / 255.0, "rgb({},{},{})".format(*scale[place])] for place in places]


def heatmap(
    cells: Floats,
    corner: Sequence[float],
    edges: Sequence[float],
    limits: tuple[float, float],
    scale: Bytes,
    title: str,
    hover: str,
    **more: Any,
) -> dict[str, Any]:
    """The trace of a heatmap; `cells` (rows, columns) is NaN for no value.

    `corner` is the x and y where the first cell begins, and `edges` are the steps to the next column and row.
    """
    return {
        "type": "heatmap",
        "z": plotly_float32(cells),
        **{f"{key}0": float(low + edge / 2.0) for key, low, edge in zip("xy", corner, edges, strict=True)},
        **{f"d{key}": edge for key, edge in zip("xy", edges, strict=True)},
        "zmin": limits[0],
        "zmax": limits[1],
        "hoverongaps": False,
        "colorscale": plotly_colorscale(scale),
        "colorbar": vertical_colour_bar(title),
        "hovertemplate": hover,
        **more,
    }


def colour_limits(values: AnyArray) -> tuple[float, float]:
    """The ends of a colour range that outliers do not stretch."""
    known = values[np.isfinite(values)]
    low, high = np.percentile(known, (1.0, 99.0)).tolist() if known.size else (0.0, 1.0)
    return low, max(high, low + 1e-3)


def apply_colormap(values: Floats, low: float, high: float, scale: Bytes) -> Bytes:
    """The (n, 3) RGB colours of finite values; the first colour is for `low`, the last for `high`."""
    share = (values - low) / (high - low) if high > low else np.full(len(values), 0.5)
    return scale.take(np.clip(np.round(share * 255.0), 0, 255).astype(np.uint8), axis=0)
