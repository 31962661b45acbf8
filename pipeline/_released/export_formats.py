"""Export names of earlier versions, made from today's table of formats."""

from __future__ import annotations

import os
import pkgutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

from pipeline.engine.export_settings import Product
from pipeline.exports.formats import STYLE_FILE, find_format
from pipeline.exports.point_files import DATASET_FORMATS
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.contours import Contours

COLMAP_SUFFIX = ".colmap"
LAS_SUFFIXES = (".copc.laz", ".laz", ".las")
WRITERS: dict[str, Callable[[PointDataset, Path], object]] = {
    one.suffixes[0]: partial(pkgutil.resolve_name(one.writer), **one.options) for one in DATASET_FORMATS
}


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
