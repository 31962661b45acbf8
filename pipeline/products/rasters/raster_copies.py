"""Copies a GeoTIFF of `geotiff.write_blocks` with other tags, or cuts an area out of it."""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import IO, Any

import numpy as np
import rasterio
import shapely
from pyproj import CRS
from rasterio.windows import Window

from epitransfer.pipeline.core.geometry.arrays import Bools
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.clipping import clip_tile, crop_grid, require_values, touches
from epitransfer.pipeline.products.rasters.coverage import Coverage, count_coverage
from epitransfer.pipeline.products.rasters.geotiff import JPEG_QUALITY, RasterBand, write_blocks, write_model
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.tiff_blocks import (
    BLOCK_CELLS,
    Block,
    BlockLayout,
    BlockPlace,
    EncodedTile,
    RasterTile,
)
from epitransfer.pipeline.products.rasters.tiff_file import write_tiff
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags

# GDAL's default is a share of all memory.
_CACHE_BYTES = 64 << 20
_TILE_CELLS = 4 * BLOCK_CELLS
# A cut along the squares of JPEG loses hardly anything when it is compressed again.
_JPEG_PX = 16
# Before and after each block of a cloud-optimised GeoTIFF.
_LEADER = struct.Struct("<I")
_TRAILER_BYTES = 4

BlockSpans = Sequence[tuple[int, int]]
"""Start and length in the file of each part of a `Block`."""


@contextmanager
def open_raster(path: Path) -> Iterator[Any]:
    """A GeoTIFF, with a limit on the memory for its blocks."""
    with rasterio.Env(GDAL_CACHEMAX=_CACHE_BYTES), rasterio.open(path) as file:
        yield file


@dataclass(frozen=True, slots=True)
class StoredRaster:
    """One of our own GeoTIFFs."""

    path: Path
    layout: BlockLayout
    bands: Sequence[RasterBand]
    tags: Mapping[str, str]
    crs: CRS
    first_block: int  # where the blocks start in the file

    @classmethod
    def open(cls, path: Path) -> StoredRaster:
        """Reads the header."""
        with open_raster(path) as file:
            has_alpha = file.descriptions[-1] == "alpha"
            numbers = range(1, file.count + 1 - has_alpha)
            bands = [
                RasterBand(file.descriptions[k - 1], file.units[k - 1] or "", file.tags(k, "IMAGERY")) for k in numbers
            ]
            grid = Grid(file.transform.c, file.transform.f, file.transform.a, *file.shape)
            quality = JPEG_QUALITY if file.compression.name == "jpeg" else None
            layout = BlockLayout(grid, len(bands), file.dtypes[0], quality, has_alpha)
            smallest = {"ovr": len(layout.shapes) - 2} if len(layout.shapes) > 1 else {}
            first_block = int(file.get_tag_item("BLOCK_OFFSET_0_0", "TIFF", bidx=1, **smallest)) - _LEADER.size
            tags = file.tags()
        del tags["AREA_OR_POINT"]
        crs = CRS(tags.pop("CRS_WITH_HEIGHTS"))
        return cls(path, layout, bands, tags, crs, first_block)

    def find_blocks(self, stream: IO[bytes]) -> dict[BlockPlace, BlockSpans]:
        """Where each block lies in the open file."""
        start = self.first_block
        found: dict[BlockPlace, BlockSpans] = {}
        for level in reversed(range(len(self.layout.shapes))):
            for place in self.layout.list_blocks(level):
                spans = []
                for _ in range(1 + self.layout.has_mask):
                    stream.seek(start)
                    (length,) = _LEADER.unpack(stream.read(_LEADER.size))
                    spans.append((start + _LEADER.size, length))
                    start += _LEADER.size + length + _TRAILER_BYTES
                found[place] = spans
        return found

    def copy(self, path: Path, verdict: Judgement | None) -> None:
        """Writes the same blocks, and the verdict."""
        model = write_model(self.crs, self.layout, self.bands, {**self.tags, **verdict_tags(verdict)})
        with self.path.open("rb") as stream:
            blocks = self.find_blocks(stream)
            sizes = {place: [length for _, length in spans] for place, spans in blocks.items()}
            write_tiff(path, model, self.layout, sizes, lambda place: read_block(stream, blocks[place]))

    def cut(
        self, path: Path, area: shapely.Geometry, work: Work, verdict: Judgement | None, *, touching: bool = False
    ) -> Grid:
        """Writes only the cells whose middle is in an area, or with `touching` any part; returns their grid."""
        whole = self.layout.grid
        grid = crop_grid(whole, area)
        if self.layout.jpeg_quality:
            rows, columns = whole.slices(grid)
            above = rows.start % _JPEG_PX
            before = columns.start % _JPEG_PX
            grid = grid.window(-above, -before, grid.rows + above, grid.columns + before)
        layout = replace(self.layout, grid=grid)
        windows = [tile for tile in grid.tiles(_TILE_CELLS) if touches(tile, area)]
        tiles = work.map_each(partial(self._cut_tile, layout, area, touching), windows, "tiles")
        write_blocks(path, self.crs, layout, self.bands, require_values(tiles, area), verdict=verdict, tags=self.tags)
        return grid

    def _cut_tile(self, layout: BlockLayout, area: shapely.Geometry, touching: bool, tile: Grid) -> EncodedTile:
        window = Window.from_slices(*self.layout.grid.slices(tile))
        with open_raster(self.path) as file:
            values = file.read(list(range(1, layout.bands + 1)), window=window)
            valid = np.isfinite(values).any(axis=0) if layout.is_float else file.read_masks(1, window=window) > 0
        return layout.encode(clip_tile(RasterTile(tile, values, valid), area, touching=touching))

    def count_coverage(self, surface: Surface, area: shapely.Geometry | None, work: Work | None = None) -> Coverage:
        """Of an orthophoto in an area, in the cells of its surface."""
        grid = crop_grid(Grid.covering(self.layout.grid.box, surface.grid.cell), area)
        read = partial(self._read_coverage, surface)
        return count_coverage(grid, read, surface.site_test, area, work)

    def _read_coverage(self, surface: Surface, window: Grid) -> tuple[Bools, Bools]:
        return surface.read(window).is_measured, self._read_known(window)

    def _read_known(self, window: Grid) -> Bools:
        """Which cells of any grid have a value in their middle."""
        own = self.layout.grid
        step = 2 ** max(math.floor(math.log2(window.cell / own.cell)) - 1, 0)
        x, y = window.centres()
        rows = np.floor((own.north - y) / own.cell).astype(np.int64)
        columns = np.floor((x - own.west) / own.cell).astype(np.int64)
        has_row = (rows >= 0) & (rows < own.rows)
        has_column = (columns >= 0) & (columns < own.columns)
        known = np.zeros(window.shape, bool)
        if has_row.any() and has_column.any():
            rows, columns = rows[has_row], columns[has_column]
            part = Window.from_slices((rows[0], rows[-1] + 1), (columns[0], columns[-1] + 1))
            shape = math.ceil(part.height / step), math.ceil(part.width / step)
            with open_raster(self.path) as file:
                mask = file.read_masks(1, window=part, out_shape=shape) > 0
            known[np.ix_(has_row, has_column)] = mask[np.ix_((rows - rows[0]) // step, (columns - columns[0]) // step)]
        return known


def read_block(stream: IO[bytes], spans: BlockSpans) -> Block:
    """The bytes of a block."""
    parts = []
    for start, length in spans:
        stream.seek(start)
        parts.append(stream.read(length))
    return tuple(parts)
