"""Turns tiles of a raster into the compressed blocks of a TIFF file and of its overviews. Any process can do so."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product

import cv2
import numpy as np
from zlib_ng import zlib_ng

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_overviews import BlockSide, reduce_block

BLOCK_CELLS = 512
"""Edge of the blocks in the file. Tiles that are multiples of it are the fastest to write."""

BlockPlace = tuple[int, int, int]
"""The level, which is 0 for the raster and 1 for its first overview; row and column of the block."""
Block = tuple[bytes, ...]
"""The compressed values, and the mask if the file has one."""


@dataclass(frozen=True, slots=True)
class RasterTile:
    """The values of a window."""

    window: Grid
    values: AnyArray  # (bands, rows, columns)
    valid: Bools | None = None  # (rows, columns) the cells with a value; floats may use NaN instead

    @property
    def has_values(self) -> bool:
        """Whether any cell has one."""
        return bool((np.isfinite(self.values[0]) if self.valid is None else self.valid).any())


@dataclass(frozen=True, slots=True)
class BlockPart:
    """Some cells of a block."""

    place: BlockPlace
    at: tuple[slice, slice]
    values: AnyArray  # (rows, columns, bands)
    valid: Bools


@dataclass(frozen=True, slots=True)
class EncodedTile:
    """The blocks that a tile fills, and its parts of those that it shares with others."""

    blocks: dict[BlockPlace, Block]
    parts: list[BlockPart]
    has_values: bool


@dataclass(frozen=True, slots=True)
class BlockLayout:
    """How a raster is stored. Empty cells are NaN in floats, and masked in integers unless they have `alpha`."""

    grid: Grid
    bands: int  # without alpha
    dtype: str = "float32"
    jpeg_quality: int | None = None  # only for three bands of bytes; without it, Deflate
    alpha: bool = False

    @property
    def is_float(self) -> bool:
        """Whether empty cells are NaN."""
        return np.dtype(self.dtype).kind == "f"

    @property
    def has_mask(self) -> bool:
        """Whether each block is followed by its mask."""
        return not (self.is_float or self.alpha)

    @property
    def shapes(self) -> list[tuple[int, int]]:
        """Rows and columns of each level; the last one fits into a block."""
        shapes = [self.grid.shape]
        while max(shapes[-1]) > BLOCK_CELLS:
            shapes.append(((shapes[-1][0] + 1) // 2, (shapes[-1][1] + 1) // 2))
        return shapes

    def list_blocks(self, level: int) -> list[BlockPlace]:
        """Those of one level, row by row."""
        rows, columns = (range(-(-count // BLOCK_CELLS)) for count in self.shapes[level])
        return list(product([level], rows, columns))

    def encode(self, tile: RasterTile) -> EncodedTile:
        """Compresses as much as a tile can alone. Tiles must not overlap."""
        blocks, shared, parts = {}, [], list(self._cut(tile))
        while parts:
            groups = defaultdict(list)
            for part in parts:
                groups[part.place].append(part)
            parts = []
            for place, group in groups.items():
                if sum(part.valid.size for part in group) < np.prod(self._shape(place)):
                    shared += [part for part in group if part.valid.any()]
                else:
                    blocks[place], halved = self.join(place, group)
                    parts += halved
        return EncodedTile({place: block for place, block in blocks.items() if block}, shared, tile.has_values)

    def join(self, place: BlockPlace, parts: Sequence[BlockPart]) -> tuple[Block, list[BlockPart]]:
        """The block with these parts, or none if they are empty; and its part of the next level, if there is one."""
        values, valid = self._blank()
        for part in parts:
            values[part.at], valid[part.at] = part.values, part.valid
        if self.is_float and not valid.all():
            np.copyto(values, np.nan, where=~valid[..., None])
        block, (level, row, column) = self._compress(values, valid) if valid.any() else (), place
        if level + 1 == len(self.shapes):
            return block, []
        height, width = self._shape(place)
        rows = BlockSide(row * BLOCK_CELLS, height, self.shapes[level][0])
        columns = BlockSide(column * BLOCK_CELLS, width, self.shapes[level][1])
        values, valid = reduce_block(values, valid, rows, columns)
        top, left = row % 2 * BLOCK_CELLS // 2, column % 2 * BLOCK_CELLS // 2
        at = slice(top, top + valid.shape[0]), slice(left, left + valid.shape[1])
        return block, [BlockPart((level + 1, row // 2, column // 2), at, values, valid)]

    def empty_block(self) -> Block:
        """Many programs cannot read a file that leaves such blocks out."""
        return self._compress(*self._blank())

    def _shape(self, place: BlockPlace) -> tuple[int, ...]:
        sizes = zip(self.shapes[place[0]], place[1:], strict=True)
        return tuple(min(count - number * BLOCK_CELLS, BLOCK_CELLS) for count, number in sizes)

    def _blank(self) -> tuple[AnyArray, Bools]:
        shape = BLOCK_CELLS, BLOCK_CELLS
        return np.full((*shape, self.bands), np.nan if self.is_float else 0, self.dtype), np.zeros(shape, np.bool_)

    def _cut(self, tile: RasterTile) -> Iterator[BlockPart]:
        values = np.moveaxis(tile.values, 0, 2).astype(self.dtype, copy=False)
        valid = np.ones(tile.window.shape, np.bool_) if tile.valid is None else tile.valid
        for (row, *rows), (column, *columns) in product(*map(_cut_line, self.grid.slices(tile.window))):
            source = rows[1], columns[1]
            yield BlockPart((0, row, column), (rows[0], columns[0]), values[source], valid[source])

    def _compress(self, values: AnyArray, valid: Bools) -> Block:
        if self.jpeg_quality:
            options = cv2.IMWRITE_JPEG_QUALITY, self.jpeg_quality
            data = cv2.imencode(".jpg", cv2.cvtColor(values, cv2.COLOR_RGB2BGR), options)[1].tobytes()
        else:
            data = _deflate(_predict(np.dstack([values, valid * np.uint8(255)]) if self.alpha else values))
        return (data, _deflate(np.packbits(valid))) if self.has_mask else (data,)


def _cut_line(cells: slice) -> Iterator[tuple[int, slice, slice]]:
    """The blocks along some rows or columns: the number of each, the cells within it, and those within the line."""
    for number in range(cells.start // BLOCK_CELLS, -(-cells.stop // BLOCK_CELLS)):
        edge = number * BLOCK_CELLS
        first, last = max(cells.start, edge), min(cells.stop, edge + BLOCK_CELLS)
        yield number, slice(first - edge, last - edge), slice(first - cells.start, last - cells.start)


def _predict(values: AnyArray) -> AnyArray:
    """The differences along each row: predictor 2 of TIFF 6.0, or for floats 3 of Adobe's technical note 3."""
    if values.dtype.kind == "f":
        planes = values.view(np.uint8).reshape(len(values), -1, values.itemsize)[..., ::-1].swapaxes(1, 2)
        values = planes.reshape(len(values), -1, values.shape[2])
    differences = values.copy()
    differences[:, 1:] -= values[:, :-1]
    return differences


def _deflate(values: AnyArray) -> bytes:
    # Differences repeat only in runs. Searching for more takes twice as long.
    stream = zlib_ng.compressobj(1, strategy=zlib_ng.Z_RLE)
    return stream.compress(values.data) + stream.flush()
