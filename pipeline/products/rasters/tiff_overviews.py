"""Reduces a block of a raster to its part of the next overview.

GDAL stretches an overview over the extent of its raster. So where a level has an odd number of cells, each cell of
the next one covers a little less than two of them, and begins up to one cell before its pair.
"""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints

_OPENCV_TYPES = ("uint8", "uint16", "int16", "float32")
_HALVES = np.array([0.5, 0.5], np.float32)


@dataclass(frozen=True, slots=True)
class BlockSide:
    """The rows or the columns of a block."""

    first: int  # within its level
    count: int
    total: int  # of its level

    @property
    def step(self) -> float:
        """The cells that one cell of the overview covers."""
        return self.total / ((self.total + 1) // 2)

    @property
    def edges(self) -> Floats:
        """Those (n + 1,) of the block's cells in the overview; 0 is the start of the cell before the block."""
        numbers = self.first // 2 + np.arange((self.count + 1) // 2 + 1)
        return numbers * self.total / ((self.total + 1) // 2) - self.first + 1.0

    def list_sources(self) -> tuple[Ints, Floats]:
        """The three cells (3, n) below each cell of the overview, counted as `edges`, and their weights."""
        edges = self.edges
        cells = 2 * np.arange(len(edges) - 1) + np.arange(3)[:, None]
        overlaps = np.minimum(cells + 1, edges[1:]) - np.maximum(cells, edges[:-1])
        return cells, np.maximum(overlaps, 0.0)


def reduce_block(values: AnyArray, valid: Bools, rows: BlockSide, columns: BlockSide) -> tuple[AnyArray, Bools]:
    """The means of the known values (rows, columns, bands) by area, and where there is one."""
    is_float = values.dtype.kind == "f"
    row_cells, row_weights = rows.list_sources()
    column_cells, column_weights = columns.list_sources()
    shape = row_cells.shape[1], column_cells.shape[1]
    if not valid.any():
        return values[: shape[0], : shape[1]], valid[: shape[0], : shape[1]]
    values, valid = _extend(values, valid)
    is_known = np.ones(shape, np.bool_)
    if not valid.all():
        is_known = _count_known(_count_known(valid, row_weights).T, column_weights).T > 0
    if values.dtype.name in _OPENCV_TYPES and values.shape[2] <= 4:
        reduced = _average(values, rows, columns, shape)
        # OpenCV cannot leave cells out, and may touch one whose weight is 0.
        is_whole = cv2.erode(valid.view(np.uint8), np.ones((3, 3), np.uint8))[1::2, 1::2][: shape[0], : shape[1]] > 0
        if is_float:
            is_whole &= np.isfinite(reduced.dot(np.ones(values.shape[2], "f4")))
        reduced[~is_known] = np.nan if is_float else 0
        rest = is_known & ~is_whole
    else:
        reduced = np.full((*shape, values.shape[2]), np.nan if is_float else 0, values.dtype)
        rest = is_known
    row, column = np.nonzero(rest)
    sources = row_cells[:, None, row], column_cells[None, :, column]
    known = valid[sources][..., None] & np.isfinite(values[sources])
    weights = known * (row_weights[:, None, row] * column_weights[None, :, column])[..., None]
    with np.errstate(invalid="ignore"):
        mean = (weights * np.where(known, values[sources], 0)).sum(axis=(0, 1)) / weights.sum(axis=(0, 1))
    reduced[row, column] = mean if is_float else np.rint(mean)
    return reduced, is_known


def _extend(values: AnyArray, valid: Bools) -> tuple[AnyArray, Bools]:
    """Adds a row above and a column to the left.

    They stand for the neighbours, which another process may have. Floats keep their slope, unless it is a step.
    """
    values = _repeat_edges(values)
    valid = _repeat_edges(valid)
    if values.dtype.kind == "f":
        for lines in (values, values.swapaxes(0, 1)):
            with np.errstate(all="ignore"):
                near, far = np.diff(lines[1:4], axis=0)
                slope = np.where(near * far > 0.0, np.where(np.abs(near) < np.abs(far), near, far), 0.0)
                lines[0] -= slope
    return values, valid


def _repeat_edges(cells: AnyArray) -> AnyArray:
    """As `np.pad`, but faster."""
    wider = np.empty((cells.shape[0] + 1, cells.shape[1] + 1, *cells.shape[2:]), cells.dtype)
    wider[1:, 1:] = cells
    wider[0, 1:] = cells[0]
    wider[:, 0] = wider[:, 1]
    return wider


def _count_known(known: AnyArray, weights: Floats) -> AnyArray:
    """Along the first axis, how many of the cells with a weight are known."""
    count = weights.shape[1]
    parts = (known[k::2][:count] * (weights[k, :, None] > 0.0) for k in range(3))
    return np.asarray(np.sum(list(parts), axis=0, dtype=np.uint8))


def _average(values: AnyArray, rows: BlockSide, columns: BlockSide, shape: tuple[int, int]) -> AnyArray:
    """The mean of two by two cells, at the places of the overview's cells."""
    if rows.step == columns.step == 2.0:
        return np.atleast_3d(cv2.resize(values[1 : 2 * shape[0] + 1, 1 : 2 * shape[1] + 1], shape[::-1]))
    # Mean k covers the cells k and k + 1, so its middle is the edge k + 1.
    means = cv2.sepFilter2D(values, -1, _HALVES, _HALVES, anchor=(0, 0), borderType=cv2.BORDER_REPLICATE)
    left, top = (side.edges[:2].mean() - 1.0 for side in (columns, rows))
    source_from_overview = np.array([[columns.step, 0.0, left], [0.0, rows.step, top]])
    flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    return np.atleast_3d(
        cv2.warpAffine(means, source_from_overview, shape[::-1], flags=flags, borderMode=cv2.BORDER_REPLICATE)
    )
