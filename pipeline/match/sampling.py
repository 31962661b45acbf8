"""Bilinear interpolation of grey values, 16 at a time.

The image is stored as pairs: each pixel beside the one below it. So one read of 32 bits gets all four neighbours.
"""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.lanes import LANES, Lanes, load, load_words, store, to_float, to_int


def make_room(rows: int, length: int) -> Singles:
    """Zeros (rows, length or more); each row begins with a line of the cache."""
    length += -length % LANES
    values = np.zeros(rows * length + LANES, np.float32)
    first = -(values.ctypes.data // 4) % LANES
    return values[first : first + rows * length].reshape(rows, length)


def make_places(count: int) -> tuple[AnyArray, Singles]:
    """Room for the `indices` and `shares` of so many places, in whole lanes."""
    return make_room(1, count)[0].view(np.int32), make_room(1, 2 * (count + -count % LANES))[0]


@inlined
def copy_pairs(image: Bytes, width: int, first: int, columns: int, rows: int, stride: int, pairs: AnyArray) -> None:
    """Stores a part of a flattened image, from its pixel `first` on, as rows of pairs that are `stride` apart."""
    for row in range(rows):
        upper = first + row * width
        lower = upper + width
        if lower + columns + LANES <= len(image):
            for k in range(0, columns, LANES):
                store(pairs, row * stride + k, load(image, upper + k) + load(image, lower + k) * 256)
        else:
            # Whole lanes would pass the end of the image.
            for k in range(columns):
                pairs[row * stride + k] = np.uint16(image[upper + k]) + np.uint16(image[lower + k]) * 256


def pair_rows(image: Bytes) -> AnyArray:
    """The pairs (height - 1, width) of a whole image."""
    height, width = image.shape
    pairs = np.empty((height - 1, width), np.uint16)
    _fill_pairs(image.ravel(), width, height - 1, pairs.ravel())
    return pairs


@in_place
def _fill_pairs(image: Bytes, width: int, rows: int, pairs: AnyArray) -> None:
    copy_pairs(image, width, 0, width, rows, width, pairs)


@inlined
def locate(x: Lanes, y: Lanes, width: int, first: int, indices: AnyArray, shares: Singles) -> None:
    """Stores, from `first` on, where places lie among the pairs.

    Places must not be negative, nor reach the last column. `shares` has twice the length of `indices`.
    """
    column = to_int(x)
    row = to_int(y)
    store(indices, first, row * width + column)
    store(shares, 2 * first, x - to_float(column))
    store(shares, 2 * first + LANES, y - to_float(row))


@inlined
def interpolate(pairs: AnyArray, first: int, indices: AnyArray, shares: Singles) -> Lanes:
    """The grey values at the places that `locate` has stored."""
    four = load_words(pairs, indices, first)
    upper_left = to_float(four & 255)
    lower_left = to_float((four >> 8) & 255)
    upper_right = to_float((four >> 16) & 255)
    lower_right = to_float((four >> 24) & 255)
    right = load(shares, 2 * first)
    upper = upper_left + right * (upper_right - upper_left)
    lower = lower_left + right * (lower_right - lower_left)
    return upper + load(shares, 2 * first + LANES) * (lower - upper)
