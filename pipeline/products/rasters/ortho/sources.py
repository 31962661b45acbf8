"""Which photo gives each cell of an orthophoto, and the outlines of these parts: the seamlines."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import shapely
from rasterio import Affine, features
from shapely.geometry import shape

from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.products.rasters.grid import Grid

SOURCES_FILE = "sources.npz"
"""Its name in the output of the stage `orthophoto`."""


@dataclass(frozen=True, slots=True)
class SourceTile:
    """The photos of a window, as runs of cells with the same one, row by row."""

    window: Grid
    runs: AnyArray  # (2, n) the number of the photo, negative for none; and the length

    @classmethod
    def from_numbers(cls, window: Grid, numbers: AnyArray) -> SourceTile:
        """From the number (rows, columns) of the photo of each cell."""
        flat = numbers.ravel()
        starts = np.append(0, np.flatnonzero(np.diff(flat)) + 1)
        return cls(window, np.array([flat[starts], np.diff(starts, append=flat.size)], np.int32))

    @property
    def numbers(self) -> AnyArray:
        """What `from_numbers` was given."""
        return np.repeat(*self.runs).reshape(self.window.shape)


@dataclass(frozen=True, slots=True)
class MosaicSources:
    """The photos of a whole orthophoto."""

    grid: Grid
    frame_ids: Sequence[str]
    tiles: Sequence[SourceTile]

    def save(self, path: Path) -> None:
        """Writes an .npz file."""
        grid, slices = self.grid, [self.grid.slices(tile.window) for tile in self.tiles]
        np.savez_compressed(
            path,
            place=[grid.west, grid.north, grid.cell],
            shape=grid.shape,
            frame_ids=list(self.frame_ids),
            corners=[(rows.start, columns.start) for rows, columns in slices],
            shapes=[tile.window.shape for tile in self.tiles],
            counts=[tile.runs.shape[1] for tile in self.tiles],
            runs=np.hstack([tile.runs for tile in self.tiles]),
        )

    @classmethod
    def load(cls, path: Path) -> MosaicSources:
        """What `save` wrote."""
        with np.load(path) as file:
            grid = Grid(*file["place"].tolist(), *file["shape"].tolist())
            windows = [grid.window(*row) for row in np.hstack([file["corners"], file["shapes"]]).tolist()]
            runs = np.split(file["runs"], np.cumsum(file["counts"])[:-1], axis=1)
            return cls(grid, file["frame_ids"].tolist(), list(map(SourceTile, windows, runs)))

    def trace(self, area: shapely.Geometry | None = None) -> Iterator[tuple[str, shapely.MultiPolygon]]:
        """Each photo that gives a part of an area, with this part. The parts do not overlap."""
        grid, pieces = self.grid, defaultdict(list)
        for tile in self.tiles:
            numbers, (rows, columns) = tile.numbers, grid.slices(tile.window)
            # In whole cells, the pieces of two tiles fit exactly.
            corner = Affine.translation(columns.start, rows.start)
            for outline, number in features.shapes(numbers, numbers >= 0, transform=corner):
                pieces[int(number)].append(shape(outline))
        scale, origin = np.array([grid.cell, -grid.cell]), np.array([grid.west, grid.north])
        for number in sorted(pieces):
            whole = shapely.transform(shapely.union_all(pieces[number]), lambda cells: origin + scale * cells)
            parts = shapely.get_parts(whole if area is None else shapely.intersection(whole, area))
            if len(polygons := parts[shapely.area(parts) > 0.0]):
                yield self.frame_ids[number], shapely.multipolygons(polygons)
