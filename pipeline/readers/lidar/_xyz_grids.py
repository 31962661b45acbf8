"""Reads a grid of heights from text with x, y and z on each line, in any order and with gaps."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from html import unescape
from pathlib import Path

import numpy as np
from pyproj import CRS
from pyproj.exceptions import CRSError

from pipeline.engine.errors import InputError
from pipeline.geometry.arrays import Floats, Ints

_HEAD_BYTES = 4096
_NUMBER = re.compile(r"[-+]?(\d+[.,]?\d*|[.,]\d+)(e[-+]?\d+)?", re.IGNORECASE)
# How the names of x, y and z begin in a header.
_NAMES = (("x", "east", "lon", "rechts", "ost"), ("y", "north", "lat", "hoch", "nord"), ("z", "alt", "hei", "elev"))
# Coordinates are rounded when they are written, by up to this share of a cell.
_ROUNDING = 0.2
# Scattered points fit a grid of their last digit, and fill far less of it.
_LEAST_FILLED = 0.01


@dataclass(frozen=True, slots=True)
class XyzGrid:
    """Heights from north to south and from west to east; NaN in gaps."""

    heights: Floats  # (rows, columns)
    west: float  # of the outer edge
    north: float
    cell: tuple[float, float]  # along x and y
    crs_wkt: str | None


@dataclass(frozen=True, slots=True)
class _Layout:
    """How the lines are written."""

    skipped: int  # lines before the first numbers
    separator: str
    decimal: str
    columns: tuple[int, ...]  # of x, y and z


def is_xyz_grid(path: Path) -> bool:
    """Whether a file begins like such a grid."""
    return _find_layout(path) is not None


def read_xyz_grid(path: Path) -> XyzGrid:
    """Its CRS is that of a `.prj` or `.aux.xml` beside it."""
    state = path.stat()
    heights, west, north, cell = _read_cells(path, (state.st_mtime_ns, state.st_size))
    return XyzGrid(heights, west, north, cell, _read_crs(path))


def _find_layout(path: Path) -> _Layout | None:
    try:
        with path.open("rb") as file:
            lines = file.read(_HEAD_BYTES).decode("utf-8-sig", "replace").splitlines()
    except OSError:
        return None
    header: list[str] = []
    for number, line in enumerate(lines):
        if not line.strip() or line.startswith(("#", "/")):
            continue
        separator = ";" if ";" in line else r"\s+" if len(line.split()) >= 3 and ", " not in line else ","
        fields = [field.strip('"\t ') for field in re.split(separator, line.strip().rstrip(";,"))]
        if len(fields) >= 3 and all(map(_NUMBER.fullmatch, fields[:3])):
            has_commas = separator != "," and any("," in later for later in lines[number:])
            return _Layout(number, separator, "," if has_commas else ".", _find_columns(header))
        # Other grids have a header of several lines.
        if header or len(fields) < 3:
            return None
        header = fields
    return None


def _find_columns(header: list[str]) -> tuple[int, ...]:
    """By their names, if these tell; otherwise the first three."""
    found = [[k for k, name in enumerate(header) if name.lower().startswith(starts)] for starts in _NAMES]
    return tuple(columns[0] for columns in found) if all(found) else (0, 1, 2)


# A run opens each file several times.
@lru_cache(maxsize=4)
def _read_cells(path: Path, _version: tuple[int, int]) -> tuple[Floats, float, float, tuple[float, float]]:
    x, y, z = _read_lines(path).T
    column, width = _number_cells(x, path)
    row, height = _number_cells(-y, path)
    shape = int(row.max()) + 1, int(column.max()) + 1
    if len(z) < _LEAST_FILLED * shape[0] * shape[1]:
        raise _scattered_error(path)
    heights = np.full(shape, np.nan)
    heights[row, column] = z
    return heights, float(x.min()) - width / 2.0, float(y.max()) + height / 2.0, (width, height)


def _read_lines(path: Path) -> Floats:
    """(n, 3) x, y and z."""
    import pandas as pd  # noqa: PLC0415 - slow

    layout = _find_layout(path)
    if layout is None:
        raise _error(path, "no numbers")
    try:
        table = pd.read_csv(
            path, sep=layout.separator, decimal=layout.decimal, header=None, skiprows=layout.skipped, comment="#",
            usecols=layout.columns, dtype=np.float64, encoding="utf-8-sig", encoding_errors="replace",
        )  # fmt: skip
    except (ValueError, OSError) as error:
        raise _error(path, str(error)[:200]) from error
    xyz = table[[*layout.columns]].to_numpy()
    if not np.isfinite(xyz[:, :2]).all():
        raise _error(path, "a line without x and y; the file may be cut off")
    return np.asarray(xyz, np.float64)


def _number_cells(values: Floats, path: Path) -> tuple[Ints, float]:
    """The cell (n,) of each coordinate along one axis, and the width of the cells."""
    distinct, rank = np.unique(values, return_inverse=True)
    if len(distinct) < 2:
        raise _error(path, "a single row or column")
    gaps = np.diff(distinct)
    # Rounding makes the narrowest gap too narrow, so all gaps of one cell give the width.
    usual = gaps[gaps < 1.5 * gaps.min()].mean()
    number = np.append(0, np.cumsum(np.rint(gaps / usual))).astype(np.int64)
    width = float(np.ptp(distinct) / number[-1])
    if np.abs(distinct - distinct[0] - width * number).max() > _ROUNDING * width:
        raise _scattered_error(path)
    return number[rank], width


def _read_crs(path: Path) -> str | None:
    beside = path.with_suffix(".prj")
    auxiliary = Path(f"{path}.aux.xml")
    if auxiliary.is_file() and (found := re.search(r"<SRS[^>]*>([^<]+)", auxiliary.read_text("utf-8", "replace"))):
        beside, text = auxiliary, unescape(found[1])
    elif beside.is_file():
        text = beside.read_text("utf-8-sig", "replace")
    else:
        return None
    try:
        return CRS.from_user_input(text.strip()).to_wkt()
    except CRSError as error:
        raise _error(path, f"{beside.name} has no known CRS", "move that file away, and set score.lidar_crs") from error


def _scattered_error(path: Path) -> InputError:
    hint = f"convert a cloud of points to LAS: pdal translate {path.name} cloud.laz --readers.text.header='X Y Z'"
    return _error(path, "points that lie on no regular grid", hint)


def _error(path: Path, found: str, hint: str = "copy the file again") -> InputError:
    return InputError(
        "E-LIDAR-20", "the raster of heights cannot be read", where=str(path), found=found,
        expected="x, y and z of one cell of a regular grid on each line", hint=hint,
    )  # fmt: skip
