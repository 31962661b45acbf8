"""Gives each block a photo, in whole pieces: iterated conditional modes on connected regions, with a Potts model."""

from __future__ import annotations

import cv2
import numpy as np
from scipy import ndimage, sparse

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Ints, Singles
from epitransfer.pipeline.core.geometry.groups import label_components

# The cost of a seam along one block, beside those of the blocks.
_SEAM_COST = 0.5
_ROUNDS = 6


def merge_pieces(labels: Ints, costs: Singles, piece_cost: float, is_free: Bools, longest: int) -> Ints:
    """The labels (rows, columns) after small pieces have joined larger neighbours, where that lowers the cost.

    `costs` (k, rows, columns) are those of each label in each block, and each piece adds `piece_cost`. A piece stays if
    one of its blocks is not free, or if it is more than `longest` blocks long. So the result has a limited reach.
    """
    by_block = np.ascontiguousarray(costs.reshape(len(costs), -1).T)
    numbers = np.arange(labels.size).reshape(labels.shape)
    sides = np.array([np.append(numbers[1:], numbers[:, 1:]), np.append(numbers[:-1], numbers[:, :-1])])
    for _ in range(_ROUNDS):
        flat = labels.ravel()
        is_seam = flat[sides[0]] != flat[sides[1]]
        piece = label_components(sides.T[~is_seam], flat.size)
        own, sizes = flat[np.unique(piece, return_index=True)[1]], np.bincount(piece)
        may_move = _find_movable(piece.reshape(labels.shape), is_free, longest)
        # Sizes of pieces that stay may depend on what lies far away.
        ranks = np.where(may_move, sizes, flat.size) + own / len(costs)
        one, other = piece[np.hstack([sides[:, is_seam], sides[::-1, is_seam]])]
        lengths = np.zeros((len(own), len(costs)))
        np.add.at(lengths, (one, own[other]), ranks[other] > ranks[one])
        sums = sparse.csr_array((np.ones(flat.size, np.float32), (piece, numbers.ravel()))) @ by_block
        gains = piece_cost + _SEAM_COST * lengths + sums[np.arange(len(own)), own, None] - sums
        gains[(lengths == 0.0) | ~may_move[:, None]] = 0.0
        if not (moves := gains.max(axis=1) > 0.0).any():
            break
        labels = np.where(moves, gains.argmax(axis=1), own)[piece].reshape(labels.shape)
    return labels


def _find_movable(piece: Ints, is_free: Bools, longest: int) -> Bools:
    lengths = [max(at.stop - at.start for at in box) for box in ndimage.find_objects(piece + 1)]
    return np.asarray((np.array(lengths) <= longest) & (np.bincount(piece.ravel(), ~is_free.ravel()) == 0))


def enlarge_labels(labels: Ints, factor: int) -> AnyArray:
    """The labels in cells that are `factor` times as fine, with round outlines."""
    found = labels.astype(np.int16).repeat(factor, axis=0).repeat(factor, axis=1)
    best = np.zeros(found.shape, np.uint8)
    lowest = int(labels.min())
    for label, box in enumerate(ndimage.find_objects(labels - lowest + 1), lowest):
        if box:
            at = tuple(slice(max(part.start - 1, 0), part.stop + 1) for part in box)
            fine = tuple(slice(factor * part.start, factor * part.stop) for part in at)
            share = cv2.resize((labels[at] == label) * np.uint8(255), None, fx=factor, fy=factor)
            found[fine][share > best[fine]] = label
            np.maximum(best[fine], share, out=best[fine])
    return found


def follow_walls(labels: Ints, cells: AnyArray, of_blocks: AnyArray, of_cells: Singles, wall: float) -> AnyArray:
    """The enlarged labels, in which each cell beside a wall takes that of the nearest block on its own side.

    `of_blocks` and `of_cells` are the heights. A wall is a step by more than `wall`.
    """
    factor = len(cells) // len(labels)
    square = np.ones((2 * factor + 1,) * 2, np.uint8)
    rows, columns = np.nonzero(cv2.morphologyEx(of_cells, cv2.MORPH_GRADIENT, square) > wall)
    down, across = np.mgrid[-1:2, -1:2].reshape(2, -1, 1)
    near = (
        np.clip(rows // factor + down, 0, len(labels) - 1),
        np.clip(columns // factor + across, 0, labels.shape[1] - 1),
    )
    squares = sum((block + 0.5 - (cell + 0.5) / factor) ** 2 for block, cell in zip(near, (rows, columns), strict=True))
    is_beyond = np.abs(of_blocks[near] - of_cells[rows, columns]) > wall
    found = cells.copy()
    found[rows, columns] = labels[near][np.argmin(squares + len(down) * is_beyond, axis=0), np.arange(len(rows))]
    return found
