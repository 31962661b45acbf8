"""The compiled loops of the mosaic."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.products.rasters.grid import Grid


def sample_cells(
    values: Singles, source: Grid, target: Grid, rows: Ints, columns: Ints, *, beyond: float | None = None
) -> Singles:
    """As `resample`, for some cells of the target: (n, bands). `beyond` is the value outside the source."""
    values, (x, y) = np.ascontiguousarray(np.atleast_3d(values), np.float32), target.centres()
    u, v = (x - source.west) / source.cell - 0.5, (source.north - y) / source.cell - 0.5
    found = np.full((len(rows), values.shape[2]), beyond or 0.0, np.float32)
    reach = np.inf if beyond is None else 0.5
    _sample_cells(values, u, v, rows.astype(np.int64, copy=False), columns.astype(np.int64, copy=False), reach, found)
    return found


@in_place
def _sample_cells(
    values: Singles, u: Floats, v: Floats, rows: Ints, columns: Ints, reach: float, found: Singles
) -> None:
    height, width, bands = values.shape
    for i in range(len(rows)):
        x, y = u[columns[i]], v[rows[i]]
        if -reach < x < width - 1 + reach and -reach < y < height - 1 + reach:
            (left, right, a), (top, bottom, b) = _between(x, width), _between(y, height)
            for k in range(bands):
                upper = (1.0 - a) * values[top, left, k] + a * values[top, right, k]
                found[i, k] = (1.0 - b) * upper + b * (
                    (1.0 - a) * values[bottom, left, k] + a * values[bottom, right, k]
                )


@inlined
def _between(at: float, size: int) -> tuple[int, int, float]:
    """The cells before and after a place, and the share of the second."""
    at = min(max(at, 0.0), size - 1.0)
    return int(at), min(int(at) + 1, size - 1), at - int(at)


def add_squares(values: AnyArray, corners: Ints, sums: AnyArray) -> None:
    """Adds squares (n, zoom, zoom, bands) to an image, at rows and columns (n, 2) of squares. Bytes end at 255."""
    count, zoom, _, bands = values.shape
    _add_squares(values.reshape(count, zoom, zoom * bands), corners, sums.reshape(len(sums), -1))


@in_place
def _add_squares(values: AnyArray, corners: Ints, sums: AnyArray) -> None:
    count, rows, length = values.shape
    for n in range(count):
        for i in range(rows):
            line = sums[corners[n, 0] * rows + i, corners[n, 1] * length :]
            for j in range(length):
                line[j] += min(values[n, i, j], 255 - line[j]) if values.itemsize == 1 else values[n, i, j]
