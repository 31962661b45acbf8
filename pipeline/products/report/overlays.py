"""The user's own drawings, in the CRS of a map and cut to its area: for the pages and for the PDF."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.products.rasters.grid import Grid

if TYPE_CHECKING:
    from epitransfer.pipeline.inputs.readers.text.outlines import DrawnShape, SkippedOutline

# One for each file. The tools of the map use yellow, light blue and orange.
_COLOURS = ((255, 61, 242), (157, 255, 61), (255, 77, 77), (176, 140, 255), (61, 110, 255))
_MOST_REASONS, _MOST_NAMES = 8, 5
# OpenCV draws at sixteenths of a pixel.
_FRACTION_BITS = 4
_LINES_ACROSS = 700  # so many lines side by side fill a printed map
_Named = str | Sequence[str] | None


@dataclass(frozen=True, slots=True)
class Overlay:
    """The shapes of one file."""

    name: str
    colour: tuple[int, int, int]
    shapes: Mapping[str, Sequence[Floats]]  # by name: the corners (n, 2) of each line; a point has one

    def describe(self) -> dict[str, Any]:
        """What web_lines.js needs."""
        shapes = [[name, [corners.round(3).tolist() for corners in some]] for name, some in self.shapes.items()]
        return {"name": self.name, "colour": self.colour, "shapes": shapes}

    def draw(self, picture: Bytes, grid: Grid) -> None:
        """Draws the shapes into a picture (rows, columns, 3)."""
        width = max(round(max(grid.shape) / _LINES_ACROSS), 1)
        for some in self.shapes.values():
            for corners in some:
                pixels = np.column_stack(grid.locate(corners)[::-1]) - 0.5
                line = np.round(pixels * 2**_FRACTION_BITS).astype(np.int32)
                if len(line) == 1:
                    radius = 3 * width * 2**_FRACTION_BITS
                    cv2.circle(picture, line[0].tolist(), radius, self.colour, -1, cv2.LINE_AA, _FRACTION_BITS)
                else:
                    cv2.polylines(
                        picture, [line], isClosed=False, color=self.colour, thickness=width, lineType=cv2.LINE_AA,
                        shift=_FRACTION_BITS,
                    )  # fmt: skip


def check_overlays(named: _Named) -> None:
    """Raises an error if a file of `report.overlays` is missing or cannot be read."""
    if not named:
        return
    from epitransfer.pipeline.inputs.readers.text.outlines import read_lines  # noqa: PLC0415 - slow, and most runs have no overlays
    from epitransfer.pipeline.inputs.readers.text.overlay_files import find_overlays  # noqa: PLC0415

    for file in find_overlays(named)[0]:
        read_lines(file)


def load_overlays(named: _Named, points: PointDataset, area: shapely.Geometry | None = None) -> list[Overlay]:
    """What the files of `report.overlays` have on the map, within an area; says what is left out."""
    if not named:
        return []
    from epitransfer.pipeline.inputs.readers.text.outlines import read_lines  # noqa: PLC0415
    from epitransfer.pipeline.inputs.readers.text.overlay_files import find_overlays  # noqa: PLC0415
    from epitransfer.pipeline.products.measuring.areas import place_shapes  # noqa: PLC0415 - as above

    files, others = find_overlays(named)
    if others:
        say(f"warning: these files of report.overlays have another format, and are not used: {_list_names(others)}")
    west, south, east, north = points.box
    # A line may run on for kilometres, which no view shows.
    in_view = shapely.box(west, south, east, north).buffer(max(east - west, north - south), join_style="mitre")
    overlays = []
    for number, file in enumerate(files):
        shapes, unread = read_lines(file)
        placed, unplaced = place_shapes(shapes, points.crs, points.bounds)
        for text in _describe_skipped([*unread, *unplaced]):
            say(f"warning: overlay {file.name}: left out {text}")
        shown, beyond = _cut_shapes(placed, in_view if area is None else area)
        if beyond:
            say(f"note: overlay {file.name}: left out {pluralize(beyond, 'object')} beyond the area")
        if shown:
            overlays.append(Overlay(file.stem, _COLOURS[number % len(_COLOURS)], shown))
        else:
            say(f"warning: overlay {file.name} is not drawn: nothing of it lies on the map")
    return overlays


def _cut_shapes(shapes: Sequence[DrawnShape], area: shapely.Geometry) -> tuple[dict[str, list[Floats]], int]:
    """The parts in an area by their names, and the number of shapes without any."""
    shown: defaultdict[str, list[Floats]] = defaultdict(list)
    beyond = 0
    shapely.prepare(area)
    for one in shapes:
        inside = one.geometry if area.covers(one.geometry) else shapely.intersection(one.geometry, area)
        # A line that only touches the area leaves a point.
        dimension = shapely.get_dimensions(one.geometry)
        parts = [part for part in shapely.get_parts(inside) if part and shapely.get_dimensions(part) == dimension]
        beyond += not parts
        for part in parts:
            shown[one.name].append(shapely.get_coordinates(part))
    return dict(shown), beyond


def _describe_skipped(skipped: Sequence[SkippedOutline]) -> Iterator[str]:
    """One text for each reason."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    for one in skipped:
        names[one.problem].append(one.name or "an object without a name")
    groups = list(names.items())
    for problem, some in groups[:_MOST_REASONS]:
        count = f" ({len(some)} objects)" if len(some) > 1 else ""
        yield f"{_list_names(some)}{count}: {problem}"
    if rest := [name for _, some in groups[_MOST_REASONS:] for name in some]:
        yield f"{pluralize(len(rest), 'more object')}, of {_list_names(rest)}"


def _list_names(names: Sequence[str | Path]) -> str:
    distinct = list(dict.fromkeys(one.name if isinstance(one, Path) else one for one in names))
    more = f" and {len(distinct) - _MOST_NAMES} more" if len(distinct) > _MOST_NAMES else ""
    return ", ".join(distinct[:_MOST_NAMES]) + more
