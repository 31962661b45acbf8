"""How much of a site is measured, filled and missing in a raster. These three words mean the same everywhere."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import astuple, dataclass
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import shapely

from pipeline.engine.facts import SurfaceFacts
from pipeline.engine.work import Work
from pipeline.geometry.arrays import Bools
from pipeline.rasters.clipping import cells_inside, touches
from pipeline.rasters.grid import Grid
from pipeline.rasters.gridding import resample

_TILE_CELLS = 1024


@dataclass(frozen=True, slots=True)
class SiteOutline:
    """The ground that the photos look down on, in coarse cells."""

    grid: Grid
    inside: Bools

    @classmethod
    def load(cls, path: Path) -> SiteOutline:
        """What `save` wrote."""
        with np.load(path) as file:
            return cls(Grid(*file["place"].tolist(), *file["inside"].shape), file["inside"])

    def save(self, path: Path) -> None:
        """Writes an .npz file."""
        np.savez_compressed(path, place=[self.grid.west, self.grid.north, self.grid.cell], inside=self.inside)

    def covers(self, grid: Grid) -> Bools:
        """Which cells of a finer grid belong to the site."""
        return resample(cv2.GaussianBlur(self.inside.astype(np.float32), (3, 3), 0.0), self.grid, grid) > 0.4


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
        return f"{measured:.1%} measured, {filled:.1%} filled, {missing:.1%} missing"


def count_coverage(
    grid: Grid,
    read: Callable[[Grid], tuple[Bools, Bools]],
    covers: Callable[[Grid], Bools] | None,
    area: shapely.Geometry | None,
    work: Work | None = None,
) -> Coverage:
    """`read` gives the measured and the known cells of a window, and `covers` those of the site, if it is known."""
    tiles = [tile for tile in grid.tiles(_TILE_CELLS) if touches(tile, area)]
    return Coverage.join((work or Work()).map_each(partial(_count_tile, read, covers, area), tiles, "coverage"))


def _count_tile(
    read: Callable[[Grid], tuple[Bools, Bools]],
    covers: Callable[[Grid], Bools] | None,
    area: shapely.Geometry | None,
    tile: Grid,
) -> Coverage:
    measured, known = read(tile)
    return Coverage.count(measured, known, covers(tile) if covers else known, cells_inside(tile, area))
