"""Brute-force matching of descriptors, in tiles whose similarities stay in the processor's cache."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place
from epitransfer.pipeline.core.geometry.lanes import LANE_NUMBERS, LANES, load, store, where

_ROWS, _COLUMNS = 192, 512


def find_two_nearest(ref: Singles, src: Singles) -> tuple[Ints, Singles, Singles, Singles]:
    """For descriptors (n, d) and (m, d) of unit length: who is most similar to whom.

    Returns for each of ref (n,) the row of its best in src, their similarity, and that of its second best; and for each
    of src (m,) the similarity of its best in ref. A missing one has -1.
    """
    columns = np.zeros(len(ref) * LANES, np.int32)
    best, second = np.full((2, len(ref) * LANES), -1.0, np.float32)
    back = np.full(len(src) + LANES, -1.0, np.float32)
    tile = np.empty((_ROWS, _COLUMNS), np.float32)
    for left in range(0, len(src), _COLUMNS):
        others = src[left : left + _COLUMNS]
        tile[:, len(others) :] = -1.0
        for top in range(0, len(ref), _ROWS):
            some = ref[top : top + _ROWS]
            np.matmul(some, others.T, out=tile[: len(some), : len(others)])
            _compare_tile(tile[: len(some)], top, left, len(others), columns, best, second, back)

    # Each lane has its own two best.
    winner = np.arange(0, len(best), LANES) + best.reshape(-1, LANES).argmax(axis=1)
    nearest = best[winner]
    best[winner] = second[winner]
    runner_up = best.reshape(-1, LANES).T.copy().max(axis=0)
    return columns[winner].astype(np.int64), nearest, runner_up, back[: len(src)]


@in_place
def _compare_tile(
    tile: Singles, top: int, left: int, width: int, columns: AnyArray, best: Singles, second: Singles, back: Singles
) -> None:
    for row in range(len(tile)):
        own = (top + row) * LANES
        column, first, next_best = load(columns, own), load(best, own), load(second, own)
        for k in range(0, width, LANES):
            similarity = load(tile[row], k)
            is_best = similarity > first
            loser = where(is_best, first, similarity)
            next_best = where(loser > next_best, loser, next_best)
            first = where(is_best, similarity, first)
            column = where(is_best, load(LANE_NUMBERS, 0) + (left + k), column)
            of_src = load(back, left + k)
            store(back, left + k, where(similarity > of_src, similarity, of_src))
        store(columns, own, column)
        store(best, own, first)
        store(second, own, next_best)


def compile_kernels() -> None:
    """Compiles the loop for this machine, or reads it from disk."""
    one = np.ones((1, 1), np.float32)
    find_two_nearest(one, one)
