"""How much of a site is measured, filled and missing in a raster. These three words mean the same everywhere."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import astuple, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.facts import SurfaceFacts
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.clipping import cells_inside, touches
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid
from epitransfer.pipeline.products.rasters.gridding import disc, resample

# A hole lies at least this many cells within the outline.
_RIM_CELLS = 2


@dataclass(frozen=True, slots=True)
class SiteOutline:
    """The ground that the photos look down on, in coarse cells."""

    grid: Grid
    inside: Bools
    holes: Bools | None = None  # the cells within it where the surface has no height; None if it does not end here

    @classmethod
    def load(cls, path: Path) -> SiteOutline:
        """What `save` wrote."""
        with np.load(path) as file:
            return cls(Grid(*file["place"].tolist(), *file["inside"].shape), file["inside"], file.get("holes"))

    def save(self, path: Path) -> None:
        """Writes an .npz file."""
        masks: dict[str, Any] = {"inside": self.inside} | ({} if self.holes is None else {"holes": self.holes})
        np.savez_compressed(path, place=[self.grid.west, self.grid.north, self.grid.cell], **masks)

    def with_holes(self, is_known: Bools) -> SiteOutline:
        """The outline whose holes are the wide places within it that are not known. Notches at its rim are none."""
        inner = cv2.erode(self.inside.view(np.uint8), disc(_RIM_CELLS), borderValue=(0,)) > 0
        return replace(self, holes=cv2.morphologyEx((inner & ~is_known).view(np.uint8), cv2.MORPH_OPEN, disc(1)) > 0)

    def has_heights(self, grid: Grid) -> Bools:
        """Which cells of a finer grid belong to the site, and to none of its holes."""
        return self.covers(grid) if self.holes is None else self.covers(grid) & ~self._enlarge(self.holes, grid)

    def measure_outside(self, xy: Floats) -> float:
        """The share of some points (n, 2) that lie beyond the outline."""
        cells, _ = self.grid.cell_numbers(xy)
        return 1.0 - np.count_nonzero(self.inside.ravel()[cells]) / max(len(xy), 1)

    def covers(self, grid: Grid) -> Bools:
        """Which cells of a finer grid belong to the site."""
        return self._enlarge(self.inside, grid)

    def _enlarge(self, mask: Bools, grid: Grid) -> Bools:
        return resample(cv2.GaussianBlur(mask.astype(np.float32), (3, 3), 0.0), self.grid, grid) > 0.4


@dataclass(frozen=True, slots=True)
class Coverage:
    """Numbers of cells."""

    measured: int  # with a point
    filled: int  # with a value, but without a point
    missing: int  # in the site, but without a value

    @classmethod
    def count(cls, measured: Bools, known: Bools, wanted: Bools, inside: Bools) -> Coverage:
        """Of the cells `inside` an area; `known` have a value, and `wanted` belong to the site."""
        kinds = known & measured, known & ~measured, wanted & ~known
        return cls(*(int(np.count_nonzero(kind & inside)) for kind in kinds))

    @classmethod
    def of(cls, facts: SurfaceFacts) -> Coverage:
        """What the stage `surface` has counted."""
        return cls(facts.measured, facts.filled, facts.missing)

    @classmethod
    def join(cls, parts: Iterable[Coverage]) -> Coverage:
        """The sum of some tiles."""
        return cls(*np.sum([(0, 0, 0), *map(astuple, parts)], axis=0).tolist())

    @property
    def missing_share(self) -> float:
        """Of the site."""
        return self.missing / max(sum(astuple(self)), 1)

    def __str__(self) -> str:
        measured, filled, missing = np.divide(astuple(self), max(sum(astuple(self)), 1))
        return f"{measured:.1%} of the cells with a point, {filled:.1%} filled, {missing:.1%} missing"


def describe_cover(facts: SurfaceFacts) -> str:
    """Remarks for a `Coverage`. Cells are about as small as the distance between points, so many lack one."""
    remarks = ""
    if facts.covered_share is not None:
        with_points = facts.covered_share * (1.0 - (facts.missing_share or 0.0))
        remarks += f". With the cells between neighbours, {100.0 * with_points:.0f} % of the site has measured points"
    if round(facts.outside_share, 2):
        remarks += f". {facts.outside_share:.0%} of the points lie beyond the outline of the site, and are left out"
    return remarks


def count_coverage(
    grid: Grid,
    read: Callable[[Grid], tuple[Bools, Bools]],
    covers: Callable[[Grid], Bools] | None,
    area: shapely.Geometry | None,
    work: Work | None = None,
) -> Coverage:
    """`read` gives the measured and the known cells of a window, and `covers` those of the site, if it is known."""
    tiles = [tile for tile in grid.tiles(TILE_CELLS) if touches(tile, area)]
    return Coverage.join((work or Work()).map_each(partial(_count_tile, read, covers, area), tiles, "coverage"))


def _count_tile(
    read: Callable[[Grid], tuple[Bools, Bools]],
    covers: Callable[[Grid], Bools] | None,
    area: shapely.Geometry | None,
    tile: Grid,
) -> Coverage:
    measured, known = read(tile)
    return Coverage.count(measured, known, covers(tile) if covers else known, cells_inside(tile, area))
