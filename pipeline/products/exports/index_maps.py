"""The VARI of an orthophoto in colour, and the style of any index."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.radiometry.indices import compute_vari, spread_index_colours
from epitransfer.pipeline.products.exports.pictures import PictureSource
from epitransfer.pipeline.products.exports.styles import write_ramp_style
from epitransfer.pipeline.products.rasters.geotiff import RasterBand, write_blocks
from epitransfer.pipeline.products.rasters.grid import TILE_CELLS, Grid
from epitransfer.pipeline.products.rasters.ortho.bands import OrthoBands
from epitransfer.pipeline.products.rasters.raster_copies import StoredRaster, open_raster
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout, EncodedTile, RasterTile
from epitransfer.pipeline.quality.verdict import Judgement

VARI_MEANING = "VARI, uncalibrated: from the colours of the photos"
_SAMPLE_PX = 512
# Of 255. The bands of a grey orthophoto differ by less, despite its compression.
_LEAST_CHROMA = 4


def has_colours(orthophoto: Path) -> bool:
    """Whether an orthophoto has the colours of the ground: it is not grey, nor thermal, nor of measured values."""
    if StoredRaster.open(orthophoto).tags.get("VALUES") != OrthoBands().meaning:
        return False
    with open_raster(orthophoto) as file:
        sample = file.read((1, 2, 3), out_shape=(3, _SAMPLE_PX, _SAMPLE_PX))
    return bool(np.ptp(sample, axis=0).max() > _LEAST_CHROMA)


def write_vari(orthophoto: Path, path: Path, work: Work, verdict: Judgement | None = None, *, step: int = 1) -> Grid:
    """Converts an orthophoto to a GeoTIFF of floats, with `step` of its pixels along a cell; returns the grid."""
    if not has_colours(orthophoto):
        raise MissingInformationError(
            "E-BANDS-01", "the VARI needs colour photos", found="an orthomosaic in grey, or of measured values",
            expected="photos with red, green and blue",
        )  # fmt: skip
    raster = StoredRaster.open(orthophoto)
    own = raster.layout.grid
    grid = own.with_cell(step * own.cell)
    layout = BlockLayout(grid, 1)
    convert = partial(_convert_tile, PictureSource.of(orthophoto), layout)
    tiles = work.map_each(convert, grid.tiles(TILE_CELLS), "tiles of the VARI")
    write_blocks(path, raster.crs, layout, [RasterBand("VARI")], tiles, verdict=verdict, tags={"VALUES": VARI_MEANING})
    return grid


def _convert_tile(source: PictureSource, layout: BlockLayout, tile: Grid) -> EncodedTile:
    picture = source.read(tile)
    return layout.encode(RasterTile(tile, compute_vari(picture[..., :3])[None], picture[..., 3] > 0))


def write_index_style(raster: Path) -> None:
    """Writes a style beside the GeoTIFF of an index, with colours that span its values."""
    with open_raster(raster) as file:
        sample = file.read(1, out_shape=(_SAMPLE_PX, _SAMPLE_PX))
    write_ramp_style(raster, spread_index_colours(sample))
