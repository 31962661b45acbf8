"""Reads a grid of heights from text with x, y and z on each line, in any order and with gaps."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from html import unescape
from io import BytesIO
from pathlib import Path

import numpy as np
from pyproj import CRS
from pyproj.exceptions import CRSError

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.inputs.readers.text.column_names import CONTROL_COLUMNS, ColumnPatterns, match_columns

_HEAD_BYTES = 4096
_NUMBER = re.compile(r"[-+]?(\d+[.,]?\d*|[.,]\d+)(e[-+]?\d+)?", re.IGNORECASE)
_COLUMNS: ColumnPatterns = {
    "x": (*CONTROL_COLUMNS["x"], "(rechts|ost)(wert)?"),
    "y": (*CONTROL_COLUMNS["y"], "(hoch|nord)(wert)?"),
    "z": (*CONTROL_COLUMNS["z"], "h|h(o|oe|ö)he"),
}
# Some servers append their web page to a file.
_MARKUP = re.compile(rb"\n\s*<")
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
    unit: str  # of the heights, if the header names it


@dataclass(frozen=True, slots=True)
class _Layout:
    """How the lines are written."""

    skipped: int  # lines before the first numbers
    separator: str
    decimal: str
    columns: tuple[int, ...]  # of x, y and z
    unit: str  # of z, or empty


def is_xyz_grid(path: Path) -> bool:
    """Whether a file begins like such a grid."""
    return _find_layout(path) is not None


def read_xyz_grid(path: Path) -> XyzGrid:
    """Its CRS is that of a `.prj` or `.aux.xml` beside it."""
    state = path.stat()
    if (layout := _find_layout(path)) is None:
        raise _error(path, "no numbers")
    heights, west, north, cell = _read_cells(path, layout, (state.st_mtime_ns, state.st_size))
    return XyzGrid(heights, west, north, cell, _read_crs(path), layout.unit)


def _find_layout(path: Path) -> _Layout | None:
    try:
        with path.open("rb") as file:
            lines = _MARKUP.split(file.read(_HEAD_BYTES))[0].decode("utf-8-sig", "replace").splitlines()
    except OSError:
        return None
    header: list[str] = []
    for number, line in enumerate(lines):
        if not line.strip() or line.startswith(("#", "/")):
            continue
        separator = ";" if ";" in line else r"\s+" if len(line.split()) >= 3 and ", " not in line else ","
        fields = [field.strip('"\t ') for field in re.split(separator, line.strip().rstrip(";,"))]
        columns, unit = _find_columns(header, path) if header else ((0, 1, 2), "")
        if len(fields) > max(columns) and all(_NUMBER.fullmatch(fields[column]) for column in columns):
            has_commas = separator != "," and any("," in later for later in lines[number:])
            return _Layout(number, separator, "," if has_commas else ".", columns, unit)
        # Other grids have a header of several lines.
        if header or len(fields) < 3:
            return None
        header = fields
    return None


def _find_columns(header: list[str], path: Path) -> tuple[tuple[int, ...], str]:
    """Those of x, y and z, and the unit of z. Where no name tells x and y, they are the first three."""
    found = {key: columns[0] for key, columns in match_columns(header, _COLUMNS).items()}
    if not {"x", "y"} <= found.keys():
        return (0, 1, 2), ""
    x, y = found["x"].index, found["y"].index
    if "z" in found:
        return (x, y, found["z"].index), found["z"].unit
    if len(others := {*range(len(header))} - {x, y}) != 1:
        raise _error(path, f"the columns {', '.join(header)[:200]}", "name the column of the heights z")
    return (x, y, *others), ""


# A run opens each file several times.
@lru_cache(maxsize=4)
def _read_cells(
    path: Path, layout: _Layout, _version: tuple[int, int]
) -> tuple[Floats, float, float, tuple[float, float]]:
    x, y, z = _read_lines(path, layout).T
    column, width = _number_cells(x, path)
    row, height = _number_cells(-y, path)
    shape = int(row.max()) + 1, int(column.max()) + 1
    if len(z) < _LEAST_FILLED * shape[0] * shape[1]:
        raise _scattered_error(path)
    heights = np.full(shape, np.nan)
    heights[row, column] = z
    return heights, float(x.min()) - width / 2.0, float(y.max()) + height / 2.0, (width, height)


def _read_lines(path: Path, layout: _Layout) -> Floats:
    """(n, 3) x, y and z."""
    import pandas as pd  # noqa: PLC0415 - slow

    try:
        lines = BytesIO(_MARKUP.split(path.read_bytes(), maxsplit=1)[0])
        table = pd.read_csv(
            lines, sep=layout.separator, decimal=layout.decimal, header=None, skiprows=layout.skipped, comment="#",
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
