"""The compiled loops of the mosaic."""

from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import AnyArray, Floats, Ints, Singles
from pipeline.geometry.compiled import in_place, inlined
from pipeline.rasters.grid import Grid

_ZERO, _HALF, _WHITE = np.array([0.0, 0.5, 255.0], np.float32)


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
def _sample_cells(values: Singles, u: Floats, v: Floats, rows: Ints, columns: Ints, reach: float, found: Singles) -> None:
    height, width, bands = values.shape
    for i in range(len(rows)):
        x, y = u[columns[i]], v[rows[i]]
        if -reach < x < width - 1 + reach and -reach < y < height - 1 + reach:
            (left, right, a), (top, bottom, b) = _between(np.float32(x), width), _between(np.float32(y), height)
            for k in range(bands):
                upper = _mix(values[top, left, k], values[top, right, k], a)
                found[i, k] = _mix(upper, _mix(values[bottom, left, k], values[bottom, right, k], a), b)


@inlined
def _between(at: np.float32, size: int) -> tuple[np.uint32, np.uint32, np.float32]:
    """The pixels before and after a place, and the share of the second. The border continues; NaN is the first."""
    at = min(at, np.float32(size - 1)) if at > _ZERO else _ZERO
    first = np.int32(at)
    return np.uint32(first), np.uint32(min(first + 1, size - 1)), at - np.float32(first)


@inlined
def _mix(one: np.float32, other: np.float32, share: np.float32) -> np.float32:
    return np.float32(one) + (np.float32(other) - np.float32(one)) * share


def warp_squares(
    picture: AnyArray, squares: Ints, pixels: Singles, side: Singles, factors: Singles, zoom: int
) -> AnyArray:
    """The values (n, zoom, zoom, bands) of a picture in squares (n, 4) of cells, in its own type.

    Each cell has two pixels (cells, 4), of which the second counts where `side` is positive; and `factors` (cells,
    bands or 1). All are interpolated.
    """
    values = np.empty((len(squares), zoom, zoom, picture.shape[2]), picture.dtype)
    steps = ((np.arange(zoom) + zoom // 2 + 0.5) / zoom - 0.5).astype(np.float32)
    factors = np.array(np.broadcast_to(factors, (len(side), picture.shape[2])), np.float32, order="C")
    _warp_squares(picture, squares, pixels, side, factors, steps, values)
    return values


@in_place
def _warp_squares(
    picture: AnyArray, squares: Ints, pixels: Singles, side: Singles, factors: Singles, steps: Singles, values: AnyArray
) -> None:
    # The compiler unrolls the loop over a known number of bands.
    if picture.shape[2] == 3:
        _warp_bands(picture, 3, squares, pixels, side, factors, steps, values)
    else:
        _warp_bands(picture, picture.shape[2], squares, pixels, side, factors, steps, values)


@inlined
def _warp_bands(
    picture: AnyArray,
    bands: int,
    squares: Ints,
    pixels: Singles,
    side: Singles,
    factors: Singles,
    steps: Singles,
    values: AnyArray,
) -> None:
    height, width = picture.shape[:2]
    for n in range(len(squares)):
        p, q, r, s = np.uint32(squares[n, 0]), np.uint32(squares[n, 1]), np.uint32(squares[n, 2]), np.uint32(squares[n, 3])
        for i in range(len(steps)):
            down = steps[i]
            sides = _mix(side[p], side[r], down), _mix(side[q], side[s], down)
            starts, ends = _mix_pixels(pixels, p, r, down), _mix_pixels(pixels, q, s, down)
            for j in range(len(steps)):
                along = steps[j]
                if _mix(sides[0], sides[1], along) > _ZERO:
                    u, v = _mix(starts[2], ends[2], along), _mix(starts[3], ends[3], along)
                else:
                    u, v = _mix(starts[0], ends[0], along), _mix(starts[1], ends[1], along)
                (left, right, a), (top, bottom, b) = _between(u, width), _between(v, height)
                for k in range(bands):
                    upper = _mix(picture[top, left, k], picture[top, right, k], a)
                    value = _mix(upper, _mix(picture[bottom, left, k], picture[bottom, right, k], a), b)
                    value *= _mix(_mix(factors[p, k], factors[r, k], down), _mix(factors[q, k], factors[s, k], down), along)
                    values[n, i, j, k] = min(value + _HALF, _WHITE) if values.itemsize == 1 else value


@inlined
def _mix_pixels(pixels: Singles, one: int, other: int, share: np.float32) -> tuple[np.float32, ...]:
    return (
        _mix(pixels[one, 0], pixels[other, 0], share), _mix(pixels[one, 1], pixels[other, 1], share),
        _mix(pixels[one, 2], pixels[other, 2], share), _mix(pixels[one, 3], pixels[other, 3], share),
    )  # fmt: skip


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
