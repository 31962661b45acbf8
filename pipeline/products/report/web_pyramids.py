"""Pictures for the web map, in pyramids of tiles. Workers draw and compress them; the main process writes the files."""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from PIL import Image

from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_blocks import BLOCK_CELLS, Block

if TYPE_CHECKING:
    from epitransfer.pipeline.products.rasters.raster_copies import StoredRaster

TILE_PX = BLOCK_CELLS
_QUALITY = 90
# The main process joins the pictures of so many shards to the upper levels.
_MOST_SHARDS = 64
_BLOCKS_PER_SHARD = 8

Draw = Callable[[Grid], Sequence[AnyArray]]
"""Gives RGBA on the grid of a tile, for each of some pyramids."""
_Tile = tuple[int, int, int]  # level, column and row; level 0 has the finest pixels
_Pictures = Sequence[Image.Image]
_Files = dict[tuple[int, str], bytes]  # by the number of the pyramid, and the name of the tile


@dataclass(frozen=True, slots=True)
class Pyramid:
    """Tiles that share the corner of a grid. Their pixels are its cell times 2^level."""

    grid: Grid

    @property
    def top(self) -> int:
        """The level with one tile."""
        return max(math.ceil(math.log2(max(self.grid.shape) / TILE_PX)), 0)

    def write(self, folder: Path, keys: Sequence[str], cell: float, draw: Draw, work: Work) -> list[dict[str, Any]]:
        """Writes the tiles with pixels of at most `cell`, and the levels above; returns what the page knows of each."""
        finest = min(max(math.floor(math.log2(cell / self.grid.cell) + 1e-6), 0), self.top)
        level = next(one for one in range(finest, self.top + 1) if len(self._list_tiles(one)) <= _MOST_SHARDS)
        names: list[list[str]] = [[] for _ in keys]

        def save(files: _Files) -> None:
            for (number, name), data in files.items():
                (folder / f"{keys[number]}_{name}.webp").write_bytes(data)
                names[number].append(name)

        tiles = self._list_tiles(level)
        halved: dict[_Tile, _Pictures] = {}
        shards = work.map_each(partial(self._draw_branch, finest, draw), tiles, "tiles of the web map")
        for tile, (files, pictures) in zip(tiles, shards, strict=True):
            save(files)
            halved[tile] = pictures
        for upper in range(level + 1, self.top + 1):
            for tile in self._list_tiles(upper):
                pictures = _join_children(tile, halved)
                save(_encode_tile(tile, pictures))
                halved[tile] = [one.reduce(2) for one in pictures]
        return [{"key": key, "finest": finest, "tiles": some} for key, some in zip(keys, names, strict=True)]

    def copy(self, folder: Path, key: str, raster: StoredRaster, work: Work) -> dict[str, Any]:
        """The same for a GeoTIFF of JPEG blocks on this grid. A block without a hole is a tile as it is."""
        from epitransfer.pipeline.products.rasters.raster_copies import read_block  # noqa: PLC0415 - slow, and the report does not need it

        jpegs: list[str] = []
        with_holes: list[tuple[str, Block]] = []
        with raster.path.open("rb") as stream:
            for (level, row, column), spans in raster.find_blocks(stream).items():
                name = _name_tile((level, column, row))
                jpeg, mask = read_block(stream, spans)
                bits = np.frombuffer(zlib.decompress(mask), np.uint8)
                # The list of a season shows the top tile, and needs one name for it.
                if bits.min() == 255 and level < self.top:
                    (folder / f"{key}_{name}.jpg").write_bytes(jpeg)
                    jpegs.append(name)
                elif bits.any():
                    with_holes.append((name, (jpeg, mask)))
        for shard in work.map(_add_alpha, with_holes, shard=_BLOCKS_PER_SHARD, label="tiles of the web map"):
            for name, data in shard:
                (folder / f"{key}_{name}.webp").write_bytes(data)
        tiles = [*(name for name, _ in with_holes), *jpegs]
        # An overview fills the extent of its raster, so its pixels may be a little smaller than those of its level.
        sizes = np.array(raster.layout.shapes)[:, ::-1]
        scales = sizes[0] / sizes / 2 ** np.arange(len(sizes))[:, None]
        return {"key": key, "finest": 0, "tiles": tiles, "jpegs": jpegs, "scales": scales.tolist()}

    def _list_tiles(self, level: int) -> list[_Tile]:
        rows, columns = (math.ceil(count / (TILE_PX << level)) for count in self.grid.shape)
        return [(level, column, row) for row in range(rows) for column in range(columns)]

    def _draw_branch(self, finest: int, draw: Draw, tile: _Tile) -> tuple[_Files, _Pictures]:
        """The files of a tile and of all below it, and its pictures at half their size."""
        level, column, row = tile
        cells = TILE_PX << level
        files: _Files = {}
        if column * cells >= self.grid.columns or row * cells >= self.grid.rows:
            return files, ()
        if level == finest:
            corner = self.grid.window(row * cells, column * cells, TILE_PX, TILE_PX)
            pictures: _Pictures = [*map(Image.fromarray, draw(replace(corner, cell=self.grid.cell * 2**level)))]
        else:
            halved = {}
            for child in _list_children(tile):
                below, halved[child] = self._draw_branch(finest, draw, child)
                files |= below
            pictures = _join_children(tile, halved)
        return files | _encode_tile(tile, pictures), [one.reduce(2) for one in pictures]


def _list_children(tile: _Tile) -> list[_Tile]:
    level, column, row = tile
    return [(level - 1, 2 * column + x, 2 * row + y) for y in range(2) for x in range(2)]


def _join_children(tile: _Tile, halved: Mapping[_Tile, _Pictures]) -> _Pictures:
    parts = {child: halved.get(child, ()) for child in _list_children(tile)}
    pictures = [Image.new("RGBA", (TILE_PX, TILE_PX)) for _ in range(max(map(len, parts.values())))]
    for (_, column, row), quarters in parts.items():
        for picture, quarter in zip(pictures, quarters, strict=False):
            picture.paste(quarter, (column % 2 * TILE_PX // 2, row % 2 * TILE_PX // 2))
    return pictures


def _name_tile(tile: _Tile) -> str:
    return "_".join(map(str, tile))


def _encode_tile(tile: _Tile, pictures: _Pictures) -> _Files:
    return {(number, _name_tile(tile)): _encode(one) for number, one in enumerate(pictures) if one.getbbox()}


def _encode(picture: Image.Image) -> bytes:
    stream = BytesIO()
    picture.save(stream, "WEBP", quality=_QUALITY, method=0)
    return stream.getvalue()


def _add_alpha(blocks: Sequence[tuple[str, Block]]) -> list[tuple[str, bytes]]:
    found = []
    for name, (jpeg, mask) in blocks:
        picture = Image.open(BytesIO(jpeg))
        picture.putalpha(Image.frombytes("1", picture.size, zlib.decompress(mask)))
        found.append((name, _encode(picture)))
    return found
