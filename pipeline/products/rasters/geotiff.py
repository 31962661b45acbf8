"""Writes cloud-optimised GeoTIFFs tile by tile.

GDAL states the tags and `tiff_blocks` compresses the values, in any process. Here they are only put in order.
"""

from __future__ import annotations

import pickle
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.geodesy.units import axis_directions, has_map_axes, horizontal_part, metres_per_unit
from epitransfer.pipeline.core.library_warnings import ignore_warnings
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.tiff_blocks import (
    BLOCK_CELLS,
    Block,
    BlockLayout,
    BlockPart,
    BlockPlace,
    EncodedTile,
    RasterTile,
)
from epitransfer.pipeline.products.rasters.tiff_file import write_tiff
from epitransfer.pipeline.quality.verdict import Judgement, verdict_tags

__all__ = ["BLOCK_CELLS", "RasterBand", "RasterTile", "own_band_names", "write_blocks", "write_cog"]

JPEG_QUALITY = 92


@dataclass(frozen=True, slots=True)
class RasterBand:
    """One layer of a raster."""

    name: str
    unit: str = ""
    imagery: Mapping[str, str] | None = None  # tags of this domain, such as the wavelength


def write_cog(
    path: Path,
    crs: CRS,
    grid: Grid,
    bands: Sequence[RasterBand],
    tiles: Iterable[RasterTile],
    *,
    dtype: str = "float32",
    options: Mapping[str, Any] | None = None,
    verdict: Judgement | None = None,
    tags: Mapping[str, str] | None = None,
    alpha: bool = False,
) -> None:
    """As `write_blocks`, but compresses the tiles itself. With `options` of its driver COG, GDAL copies the file.

    Cells without a tile or a value are NaN in floats, and masked in integers. Colours may have `alpha` instead.
    """
    layout = BlockLayout(grid, len(bands), dtype, alpha=alpha)
    write_blocks(path, crs, layout, bands, map(layout.encode, tiles), verdict=verdict, tags=tags)
    if options:
        import rasterio.shutil  # noqa: PLC0415 - slow to import

        chosen = {"compress": "deflate", "predictor": "yes"} | {key.lower(): one for key, one in options.items()}
        with rasterio.MemoryFile() as memory:
            rasterio.shutil.copy(path, memory.name, driver="COG", **chosen)
            path.write_bytes(memory.getbuffer())


def write_blocks(
    path: Path,
    crs: CRS,
    layout: BlockLayout,
    bands: Sequence[RasterBand],
    tiles: Iterable[EncodedTile],
    *,
    verdict: Judgement | None = None,
    tags: Mapping[str, str] | None = None,
) -> None:
    """Writes what `layout.encode` made of some tiles, with overviews; raises an OSError if the disk is full."""
    model = write_model(crs, layout, bands, {**(tags or {}), **verdict_tags(verdict)})
    # The smallest overview comes first in the file, and is known last.
    with TemporaryFile(dir=path.parent) as file:
        spool = _Spool(file)
        for tile in tiles:
            spool.add(tile.blocks, tile.parts)
        while spool.parts:
            place = min(spool.parts)
            block, halved = layout.join(place, [*map(spool.read, spool.parts.pop(place))])
            spool.add({place: block} if block else {}, halved)
        empty = layout.empty_block()
        sizes = defaultdict(lambda: [*map(len, empty)], spool.sizes)
        write_tiff(path, model, layout, sizes, lambda at: spool.read(spool.blocks[at]) if at in spool.blocks else empty)


class _Spool:
    """Keeps blocks and their parts in a file, and knows where they start."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.blocks: dict[BlockPlace, int] = {}
        self.sizes: dict[BlockPlace, list[int]] = {}
        self.parts: dict[BlockPlace, list[int]] = defaultdict(list)

    def add(self, blocks: Mapping[BlockPlace, Block], parts: Iterable[BlockPart]) -> None:
        for place, block in blocks.items():
            self.blocks[place], self.sizes[place] = self._write(block), [*map(len, block)]
        for part in parts:
            self.parts[part.place].append(self._write(part))

    def read(self, start: int) -> Any:
        self._file.seek(start)
        return pickle.load(self._file)  # noqa: S301 - our own file

    def _write(self, value: object) -> int:
        start = self._file.seek(0, 2)
        pickle.dump(value, self._file, pickle.HIGHEST_PROTOCOL)
        return start


def own_band_names(path: Path) -> tuple[str, ...]:
    """The names of the bands if `write_cog` wrote this file; none for any other file."""
    import rasterio  # noqa: PLC0415 - slow to import

    try:
        with ignore_warnings(UserWarning), rasterio.open(path, driver="GTiff") as file:
            return tuple(map(str, file.descriptions)) if "CRS_WITH_HEIGHTS" in file.tags() else ()
    except OSError:
        return ()


def write_model(crs: CRS, layout: BlockLayout, bands: Sequence[RasterBand], tags: Mapping[str, str]) -> bytes:
    """A file with all tags of a raster, but only one cell."""
    import rasterio  # noqa: PLC0415 - slow to import

    grid, bands = layout.grid, [*bands, *[RasterBand("alpha")] * layout.alpha]
    profile = {
        "driver": "GTiff", "width": 1, "height": 1, "count": len(bands), "dtype": layout.dtype,
        "nodata": np.nan if layout.is_float else None, "alpha": "yes" if layout.alpha else "unspecified",
        "crs": rasterio.CRS.from_wkt(_stored_crs(crs).to_wkt("WKT2_2019")),
        "transform": rasterio.Affine(grid.cell, 0.0, grid.west, 0.0, -grid.cell, grid.north),
        "photometric": "rgb" if [band.name for band in bands[:3]] == ["red", "green", "blue"] else "minisblack",
        "tiled": True, "blockxsize": BLOCK_CELLS, "blockysize": BLOCK_CELLS, "sparse_ok": True, "interleave": "pixel",
        "endianness": "little", "bigtiff": "no", "compress": "deflate", "predictor": 3 if layout.is_float else 2,
    }  # fmt: skip
    if layout.jpeg_quality:
        profile |= {"compress": "jpeg", "photometric": "ycbcr", "predictor": 1}
    with rasterio.MemoryFile() as memory:
        with memory.open(**profile) as file:
            file.update_tags(CRS_WITH_HEIGHTS=crs.to_wkt("WKT2_2019"), **tags)
            for number, band in enumerate(bands, 1):
                file.set_band_description(number, band.name)
                file.set_band_unit(number, band.unit)
                if band.imagery:
                    file.update_tags(number, ns="IMAGERY", **band.imagery)
                    # Older readers show only the default domain.
                    file.update_tags(number, **band.imagery)
        return bytes(memory.read())


def _stored_crs(crs: CRS) -> CRS:
    """As much of a CRS as GeoTIFF can hold; raises a UsageError if readers would put the raster elsewhere."""
    if is_engineering(crs):
        return crs
    level = horizontal_part(crs)
    # It knows no projected CRS with a height above the ellipsoid. GDAL reads a vertical CRS without a code as metres.
    keeps_heights = crs.is_compound and (metres_per_unit(crs)[2] == 1.0 or crs.sub_crs_list[1].to_epsg())
    for one in (crs, level) if keeps_heights else (level,):
        if _survives_geotiff(one):
            return one
    raise UsageError(
        "E-EXPORT-30", "a GeoTIFF cannot hold this CRS",
        found=f"{level.name}, with axes {', '.join(axis_directions(level))}",
        expected="a CRS with an EPSG code, or a common projection with axes east and north",
        hint="give its EPSG code with --crs, or choose the UTM zone with --crs auto",
    )  # fmt: skip


def _survives_geotiff(crs: CRS) -> bool:
    """Whether GDAL reads back a CRS with these axes. It drops what the format lacks without a word."""
    import rasterio  # noqa: PLC0415 - slow to import

    stated = rasterio.CRS.from_wkt(crs.to_wkt("WKT2_2019"))
    with ignore_warnings(UserWarning), rasterio.Env(GDAL_PAM_ENABLED=False), rasterio.MemoryFile() as memory:
        memory.open(driver="GTiff", width=1, height=1, count=1, dtype="uint8", crs=stated).close()
        with memory.open() as file:
            found = file.crs and CRS(file.crs.to_wkt(version="WKT2_2019"))
    if not found:
        return False
    return has_map_axes(found) if has_map_axes(crs) else axis_directions(found) == axis_directions(crs)
