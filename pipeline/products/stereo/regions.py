"""The part of a view that is searched. The steps work on the rectangle around it, as if the rest were masked."""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.views import PinholeView

# The side of a block, in cells.
_BLOCK = 8


@dataclass(frozen=True, slots=True)
class Region:
    """Some cells of a view. A cell is a pixel of the coarsest level, so a region fits all levels."""

    cells: Bools  # (rows, columns)
    cell_px: int

    @classmethod
    def from_blocks(cls, blocks: Bools, view: PinholeView, levels: int) -> Region:
        """From a mask with the shape of `average_blocks`."""
        rows, columns = view.pinhole.height >> levels, view.pinhole.width >> levels
        cells = blocks.repeat(_BLOCK, axis=0).repeat(_BLOCK, axis=1)[:rows, :columns]
        return cls(cells.copy(), 2**levels)

    def widen(self) -> Region:
        """With one more cell all around, for the windows at its border."""
        return Region(cv2.dilate(self.cells.view(np.uint8), np.ones((3, 3), np.uint8)) > 0, self.cell_px)

    def mask(self, stride: int = 1) -> Bools:
        """Its pixels in the whole view, or those of every so many rows and columns."""
        factor = self.cell_px // stride
        pixels = cv2.resize(self.cells.view(np.uint8), None, fx=factor, fy=factor, interpolation=cv2.INTER_NEAREST)
        return pixels.view(np.bool_)

    def crop(self, view: PinholeView) -> PinholeView:
        """The view of its rectangle."""
        return view.crop(*self._find_box(1))

    def cut(self, image: AnyArray, stride: int = 1) -> AnyArray:
        """Its rectangle in an image (..., rows, columns) of the view; no copy."""
        return image[..., *self._find_box(stride)]

    def paste(self, part: AnyArray, stride: int = 1) -> AnyArray:
        """The reverse of `cut`, with 0 outside the rectangle."""
        factor = self.cell_px // stride
        image = np.zeros((factor * len(self.cells), factor * self.cells.shape[1]), part.dtype)
        image[self._find_box(stride)] = part
        return image

    def _find_box(self, stride: int) -> tuple[slice, slice]:
        # An empty region has the first cell, so that no step meets an empty image.
        box = cv2.boundingRect(self.cells.view(np.uint8)) if self.cells.any() else (0, 0, 1, 1)
        left, top, width, height = (side * self.cell_px // stride for side in box)
        return slice(top, top + height), slice(left, left + width)


def average_blocks(image: Singles, view: PinholeView, levels: int) -> AnyArray:
    """(rows, columns) the mean in each block of an image that covers the view."""
    rows, columns = view.pinhole.height >> levels, view.pinhole.width >> levels
    cells = cv2.resize(image, (columns, rows), interpolation=cv2.INTER_AREA)
    padded = np.pad(cells, ((0, -rows % _BLOCK), (0, -columns % _BLOCK)), mode="symmetric")
    return cv2.resize(padded, None, fx=1 / _BLOCK, fy=1 / _BLOCK, interpolation=cv2.INTER_AREA)


def choose_blocks(
    ranks: Singles | None, roughness: AnyArray | float, view: PinholeView, levels: int, options: DenseOptions
) -> tuple[Bools, Bools]:
    """The blocks to search, and those of them to finish; from the ranks of a `ViewPlan`, and a roughness of 0 to 1."""
    u, v = (
        (np.arange(0, side >> levels, _BLOCK) + _BLOCK / 2) / (side >> levels)
        for side in (view.pinhole.width, view.pinhole.height)
    )
    if ranks is None:
        every = np.ones((len(v), len(u)), np.bool_)
        return every, every
    nodes = np.array(np.meshgrid(u, v), np.float32) * np.float32(len(ranks) - 1)
    # Ranks grow with the square of the distance. A half more puts the limits between whole ranks.
    rank = cv2.remap(np.sqrt(ranks), nodes[0], nodes[1], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE) ** 2 + 0.5
    finished = rank < options.finished_maps + roughness * options.rough_maps
    # The cost of the later steps follows the rectangle. It must hold the blocks that no other view finishes.
    worth = np.where(rank < options.finished_maps, rank.size, finished)
    finished &= _frame_blocks(worth - options.frame_cost)
    return finished | (rank < options.smooth_maps), finished


def _frame_blocks(gains: Floats) -> Bools:
    """The rectangle with the largest sum of gains (rows, columns); empty if no sum is positive."""
    above = np.pad(gains.cumsum(axis=0).cumsum(axis=1), ((1, 0), (1, 0)))
    # By top, bottom and right side: the sum from the left rim on.
    strips = above[None] - above[:, None]
    strips[np.tril_indices(len(above))] = 0.0
    best_sums = strips - np.minimum.accumulate(strips, axis=2)
    top, bottom, right = np.unravel_index(best_sums.argmax(), best_sums.shape)
    left = np.argmin(strips[top, bottom, : right + 1])
    frame = np.zeros(gains.shape, np.bool_)
    frame[top:bottom, left:right] = True
    return frame
