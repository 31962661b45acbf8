"""Fills the holes of an orthophoto with the colours of the ground at their rim. Nothing but a smooth tint is made up.

A hole may be wider than a tile. So the colours of the whole site are spread first, and each tile only adds their
difference to its own pixels nearby.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Singles
from epitransfer.pipeline.inputs.radiometry.balance import DARK
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import fill_gaps, gap_distance, resample
from epitransfer.pipeline.products.rasters.ortho.drape import Drape
from epitransfer.pipeline.products.rasters.ortho.exposure import find_seen_cells
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite, find_raised_cells

# The colours at the rim fade into those of the site over this distance, in cells of the surface.
_FADE_CELLS = 24


@dataclass(frozen=True, slots=True)
class TileHoles:
    """The holes of a tile; the arrays begin with the (rows, columns) of its cells."""

    is_hole: Bools
    is_rim: Bools  # the cells with a photo that lie near a hole, but not on a roof above it
    colours: Singles  # of the site

    @classmethod
    def find(cls, site: CoarseSite, colours: Singles, drape: Drape, tile: Grid, is_shown: Bools) -> TileHoles:
        """`colours` (rows, columns, 3) belong to the cells of the site."""
        is_hole = site.covers(tile) & ~is_shown
        is_rim = drape.widen(tile, is_hole, _FADE_CELLS) & (gap_distance(is_shown) > 2.0)
        return cls(is_hole, is_rim, resample(colours, site.grid, tile))

    def fill(self, values: Bytes, valid: Bools) -> tuple[Bytes, Bools]:
        """The pixels (height, width, 3) of the tile with its holes filled, and which of them have a value."""
        if not self.is_hole.any():
            return values, valid
        size, colours = valid.shape[::-1], self.colours
        if self.is_rim.any():
            own = cv2.resize(values, self.is_hole.shape[::-1], interpolation=cv2.INTER_AREA)
            steps = _spread(own - colours, self.is_rim)
            colours = colours + steps * np.maximum(1.0 - gap_distance(~self.is_rim) / _FADE_CELLS, 0.0)[..., None]
        is_new = (cv2.resize(self.is_hole * np.uint8(255), size) > 0) & ~valid
        tint = cv2.resize(colours.clip(0.0, 255.0).astype(np.uint8), size)
        return np.where(is_new[..., None], tint, values), valid | is_new


def spread_ground_colours(site: CoarseSite, samples: Sequence[Singles]) -> Singles:
    """(rows, columns, 3) for all cells of a site, from the `sample_colours` of its views; without roofs and trees."""
    total, weights = np.zeros((*site.grid.shape, 3), np.float32), np.zeros(site.grid.shape, np.float32)
    for view, logs, is_seen in zip(site.views, samples, find_seen_cells(site), strict=True):
        # A sample beside a hidden place shows a part of what hides it.
        at, weight = site.grid.slices(view.window), view.merit * (gap_distance(is_seen) > 2.0)
        total[at] += weight[..., None] * (np.exp(logs) - DARK) * (1.0 if view.gain is None else view.gain)
        weights[at] += weight
    is_ground = (weights > 0.0) & (cv2.dilate(find_raised_cells(site), np.ones((3, 3), np.uint8)) == 0)
    return _spread(total / np.maximum(weights, 1e-30)[..., None], is_ground | (not is_ground.any()))


def _spread(values: AnyArray, is_known: Bools) -> Singles:
    bands = [fill_gaps(np.where(is_known, band, np.nan))[0] for band in np.moveaxis(values, 2, 0)]
    return np.dstack(bands).astype(np.float32)
