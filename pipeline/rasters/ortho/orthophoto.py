"""Writes a true orthophoto and the raster of its horizontal sigma, tile by tile."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import shapely

from pipeline.engine.errors import EmptyResultError
from pipeline.engine.progress import pluralize, say
from pipeline.engine.verdict import Judgement
from pipeline.engine.work import Work
from pipeline.flight import Flight
from pipeline.geodesy.crs import FrameTransform
from pipeline.geometry.arrays import Singles
from pipeline.images.cache import read_preview
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.clipping import cells_inside, clip_tiles, crop_grid, touches
from pipeline.rasters.coverage import Coverage
from pipeline.rasters.geotiff import Band, RasterTile, write_cog
from pipeline.rasters.grid import Grid, check_size
from pipeline.rasters.ortho.bands import OrthoBands, equalise_exposures, select_photos
from pipeline.rasters.ortho.drape import MARGIN_CELLS, Drape, enclose
from pipeline.rasters.ortho.exposure import balance_exposure, prefer_sharp_photos, sample_colours, sample_detail
from pipeline.rasters.ortho.mosaic import position_sigmas, render_mosaic
from pipeline.rasters.ortho.views import (
    CoarseSite,
    GroundView,
    add_depth_maps,
    keep_roofs_whole,
    outline_site,
)
from pipeline.rasters.surface import Surface

# Edge of a tile by the pixels along a cell of the surface: whole cells, whole blocks of the file, and limited memory.
_TILE_PX = {1: 1024, 2: 1536, 3: 1536} | dict.fromkeys((4, 6, 8, 12, 16, 24, 32, 48, 64), 3072)
# With more bands than three, tiles are halved until they have no more values than this.
_TILE_VALUES = 3 * 3072**2
# A cell of the sigma raster has at least 24 pixels along its edge.
_SIGMA_PX = 24
# Above this share of the site, the holes get a note.
_MISSING_SHARE = 0.01
# If the cells that suit the pixels are within this factor of the default ones, the default surface is used.
_SAME_CELLS = 1.5
_SIGMA_BANDS = (
    Band("sigma_horizontal", "m, one sigma of x and y together, including common errors of the map"),
    Band("sigma_local", "m, one sigma of x and y together, from the surface and the pixels alone"),
)


@dataclass(frozen=True, slots=True)
class _TileJob:
    """What all tiles share."""

    surface: Surface
    area: shapely.Geometry | None
    bands: OrthoBands
    zoom: int  # pixels along a cell of the surface
    sigma_cells: int  # cells of the surface along one of the sigma raster


def write_orthophoto(
    flight: Flight,
    points: PointDataset,
    transform: FrameTransform,
    path: Path,
    sigma_path: Path,
    cell: float | None,
    work: Work,
    cache: Path,
    verdict: Judgement | None = None,
    *,
    lossless: bool = False,
    surface: Surface | None = None,
) -> str:
    """Writes both rasters from the mapped photos, in the CRS of the points; returns a summary.

    `cell` is in the unit of the CRS; by default it is the ground resolution of the photos. `cache` is that of the run,
    and so is `surface`.
    """
    flight, bands = select_photos(flight)
    surface = surface or Surface.open(points, work)
    site = outline_site(flight, transform, points, surface.relief)
    cell = cell or float(f"{site.resolution:.2g}")
    zoom = min(_TILE_PX, key=lambda zoom: abs(math.log(zoom * cell / site.spacing)))
    sigma_cells = 2 ** max(math.ceil(math.log2(_SIGMA_PX / zoom)), 0)
    sigma_grid = Grid.covering(enclose(site.grid, site.overlap > 0.0).box, cell * zoom * sigma_cells)
    sigma_grid = crop_grid(sigma_grid, points.area)
    surface_grid = _rescale(sigma_grid, cell * zoom)
    grid = _rescale(sigma_grid, cell)
    check_size(grid, points.crs)
    if bands.are_colours:
        colours, details = zip(*work.map_each(partial(_sample_preview, cache), site.views, "exposures"), strict=True)
        site = prefer_sharp_photos(balance_exposure(site, colours), details)
    else:
        bands = equalise_exposures(bands, site, work)
    site = add_depth_maps(keep_roofs_whole(site), surface.maps, cache)
    if not 1.0 / _SAME_CELLS < surface_grid.cell / surface.grid.cell < _SAME_CELLS:
        surface = surface.with_cell(surface_grid.cell)
    surface.prepare(work, points.area and points.area.buffer(MARGIN_CELLS * surface_grid.cell))
    job, tile_px = _TileJob(surface, points.area, bands, zoom, sigma_cells), _TILE_PX[zoom]
    while tile_px**2 * len(bands.names) > _TILE_VALUES and tile_px % (2 * zoom * sigma_cells) == 0:
        tile_px //= 2
    windows = [tile for tile in surface_grid.tiles(tile_px // zoom) if touches(tile, points.area)]
    parts = ((tile, site.subset(tile.padded(MARGIN_CELLS).box)) for tile in windows)
    sigmas, coverages = list[RasterTile](), list[Coverage]()

    def tiles() -> Iterator[RasterTile]:
        for picture, sigma, coverage in work.map_each(
            partial(_render_tile, job), (one for one in parts if one[1].views), "tiles"
        ):
            coverages.append(coverage)
            if np.isfinite(sigma.values).any():
                sigmas.append(sigma)
                yield picture
        if not sigmas:
            raise EmptyResultError(
                "E-ORTHO-02", "the orthophoto would be empty", found=f"cells of {cell * site.units_m[0]:.3g} m",
                expected="cells much smaller than the site", hint="leave out --cell",
            )  # fmt: skip

    options = {"compress": "jpeg", "quality": 92} if bands.are_colours and not lossless else None
    layers, tags = [Band(name) for name in bands.names], {"VALUES": bands.meaning}
    pictures, alpha = clip_tiles(tiles(), points.area), lossless and bands.are_colours
    write_cog(
        path, points.crs, grid, layers, pictures, dtype=bands.dtype, options=options, verdict=verdict, tags=tags,
        alpha=alpha,
    )  # fmt: skip
    sigmas = list(clip_tiles(sigmas, points.area, touching=True))
    write_cog(sigma_path, points.crs, sigma_grid, _SIGMA_BANDS, sigmas, verdict=verdict)
    known = np.concatenate([tile.values[0][np.isfinite(tile.values[0])] for tile in sigmas])
    coverage = Coverage.join(coverages)
    if min(1.0 - coverage.missing_share, site.share) < 0.5:
        say("warning: the orthophoto lacks most of the site: no photo sees it from above")
    elif coverage.missing_share > _MISSING_SHARE:
        say(f"note: {coverage.missing_share:.1%} of the site is missing: it is hidden or masked in all photos")
    return (
        f"orthophoto of {pluralize(len(site.views), 'photo')}, {grid.columns} by {grid.rows} cells of "
        f"{cell * site.units_m[0]:.3g} m, horizontal sigma typically {np.median(known):.2g} m; {coverage}"
    )


def _rescale(grid: Grid, cell: float) -> Grid:
    """The same area in other cells."""
    rows, columns = (round(count * grid.cell / cell) for count in grid.shape)
    return Grid(grid.west, grid.north, cell, rows, columns)


def _sample_preview(cache: Path, view: GroundView) -> tuple[Singles, Singles]:
    preview = read_preview(view.photo.image, cache)
    return sample_colours(view, preview), sample_detail(view, preview)


def _render_tile(job: _TileJob, part: tuple[Grid, CoarseSite]) -> tuple[RasterTile, RasterTile, Coverage]:
    """The pixels, the sigmas and the coverage of a window of the surface."""
    tile, site = part
    around, pixels = tile.padded(MARGIN_CELLS), _rescale(tile, tile.cell / job.zoom)
    cells = job.surface.read(around)
    drape = Drape.from_surface(cells, float(site.units_m[0]), around, site.relief)
    read = partial(job.bands.read, pixels.cell)
    mosaic = render_mosaic(site, drape, tile, job.zoom, len(job.bands.names), read)
    values, dtype = mosaic.values, np.dtype(job.bands.dtype)
    if dtype.kind != "f":
        np.clip(np.rint(values, out=values), np.iinfo(dtype).min, np.iinfo(dtype).max, out=values)
    coarse = _rescale(tile, tile.cell * job.sigma_cells)
    sigmas = position_sigmas(site, mosaic, tile, pixels.cell)
    squares = np.ma.masked_invalid(sigmas**2).reshape(2, coarse.rows, job.sigma_cells, coarse.columns, -1)
    measured, shown = cells.is_measured[around.slices(tile)], mosaic.chosen >= 0
    return (
        RasterTile(pixels, values.transpose(2, 0, 1).astype(dtype, order="C"), mosaic.valid),
        RasterTile(coarse, np.sqrt(squares.mean(axis=(2, 4)).filled(np.nan)).astype(np.float32)),
        Coverage.count(measured, shown, site.covers(tile), cells_inside(tile, job.area)),
    )
