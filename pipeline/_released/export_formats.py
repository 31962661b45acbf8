"""Export names of earlier versions, made from today's table of formats."""

from __future__ import annotations

import os
import pkgutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from pipeline.engine.export_settings import Product
from pipeline.engine.verdict import Judgement
from pipeline.exports.files import new_file
from pipeline.exports.formats import FORMATS, STYLE_FILE, FormatKind, find_format
from pipeline.exports.las import GroundTest
from pipeline.exports.styles import write_surface_style
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.contours import Contours

DATASET_FORMATS = tuple(one for one in FORMATS if one.kind is FormatKind.POINTS or Product.SURFACE in one.products)
"""The formats whose writers need only the points."""
COLMAP_SUFFIX = ".colmap"
LAS_SUFFIXES = (".copc.laz", ".laz", ".las")
WRITERS: dict[str, Callable[[PointDataset, Path], object]] = {
    one.suffixes[0]: partial(pkgutil.resolve_name(one.writer), **one.options) for one in DATASET_FORMATS
}


def export_points(
    points: PointDataset,
    target: Path,
    *,
    overwrite: bool = False,
    is_ground: GroundTest | None = None,
    verdict: Judgement | None = None,
) -> int:
    """Writes points to one file, whose suffix selects the format; returns their number. `is_ground` is for LAS."""
    chosen = find_format(target, among=DATASET_FORMATS)
    with new_file(target, points.crs, overwrite=overwrite, export_format=chosen) as path:
        if is_ground is None:
            chosen.write(points, path, verdict=verdict)
        else:
            chosen.write(points, path, is_ground=is_ground, verdict=verdict)
        if STYLE_FILE in chosen.companions:
            write_surface_style(points, path)
    return points.rows


def find_writer(target: Path) -> Callable[[PointDataset, Path], object]:
    """The writer for the suffix of a file."""
    found = next((write for suffix, write in WRITERS.items() if target.name.lower().endswith(suffix)), None)
    return found or find_format(target, among=DATASET_FORMATS).write


def write_contours(contours: Contours, path: Path) -> None:
    """Writes a GeoPackage, or a DXF drawing for any other suffix."""
    name = path if path.suffix.lower() == ".gpkg" else path.with_suffix(".dxf")
    find_format(name, Product.CONTOURS).write(contours, path)


def add_style(path: Path, target: Path, style: str) -> None:
    """Adds a QGIS style to a `new_file`, unless its target has one."""
    if not os.path.lexists(STYLE_FILE.beside(target)):
        STYLE_FILE.beside(path).write_text(style, encoding="utf-8")


def _is_beside(request: Any) -> bool:
    """Whether a798512 wrote a file in a second thread. Today, the engine runs all that is independent side by side."""
    return (
        request.product in (Product.POINTS, Product.DENSE, Product.TERRAIN, Product.CONTOURS) and not request.is_model
    )


is_beside = property(_is_beside)
