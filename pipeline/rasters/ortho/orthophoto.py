"""Writes a true orthophoto and the raster of its horizontal sigma, tile by tile."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa

from pipeline.engine.errors import EmptyResultError, InputError
from pipeline.engine.progress import pluralize, say
from pipeline.engine.verdict import Judgement
from pipeline.engine.work import Work
from pipeline.flight import Flight
from pipeline.geodesy.crs import FrameTransform
from pipeline.geometry.arrays import AnyArray, Singles
from pipeline.images.cache import read_preview
from pipeline.images.reading import read_reduced, read_values
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.geotiff import Band, RasterTile, write_cog
from pipeline.rasters.grid import Grid, check_size
from pipeline.rasters.ortho.drape import MARGIN_CELLS, Drape, enclose, halve_values, resample
from pipeline.rasters.ortho.exposure import balance_exposure, prefer_sharp_photos, sample_colours, sample_detail
from pipeline.rasters.ortho.mosaic import position_sigmas, render_mosaic
from pipeline.rasters.ortho.views import SITE_COLUMNS, CoarseSite, GroundView, sample_points, survey_site

# Enough for several in each cell of the coarse site, also with little overlap.
_POINTS_PER_PHOTO, _MOST_POINTS = 4_000, 1_500_000
# Edge of a tile by the pixels along a cell of the surface: whole cells, whole blocks of the file, and limited memory.
_TILE_PX = {1: 1024, 2: 1536, 3: 1536} | dict.fromkeys((4, 6, 8, 12, 16, 24, 32, 48, 64), 3072)
# A cell of the sigma raster has at least so many pixels along its edge.
_SIGMA_PX = 24
_SIGMA_BANDS = (
    Band("sigma_horizontal", "m, one sigma of x and y together, including common errors of the map"),
    Band("sigma_local", "m, one sigma of x and y together, from the surface and the pixels alone"),
)


@dataclass(frozen=True, slots=True)
class _PixelType:
    dtype: str
    bands: int


_COLOUR = _PixelType("uint8", 3)


@dataclass(frozen=True, slots=True)
class _TileJob:
    """What all tiles share."""

    points: PointDataset
    pixel_type: _PixelType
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
) -> str:
    """Writes both rasters from the mapped photos, in the CRS of the points; returns a summary.

    `cell` is in the unit of the CRS; by default it is the ground resolution of the photos. `cache` is that of the run.
    """
    flight, pixel_type = _select_photos(flight)
    most = min(_POINTS_PER_PHOTO * max(len(flight.images), 1), _MOST_POINTS)
    site = survey_site(flight, transform, sample_points(points, SITE_COLUMNS, most), points.rows)
    # Arrow would keep the memory of the sample, which the tiles need.
    pa.default_memory_pool().release_unused()
    cell = cell or float(f"{site.resolution:.2g}")
    zoom = min(_TILE_PX, key=lambda zoom: abs(math.log(zoom * cell / site.spacing)))
    job = _TileJob(points, pixel_type, zoom, 2 ** max(math.ceil(math.log2(_SIGMA_PX / zoom)), 0))
    sigma_grid = Grid.covering(enclose(site.grid, site.overlap > 0.0).box, cell * zoom * job.sigma_cells)
    surface_grid = _rescale(sigma_grid, cell * zoom)
    grid = _rescale(sigma_grid, cell)
    check_size(grid, points.crs)
    if pixel_type == _COLOUR:
        colours, details = zip(*work.map_each(partial(_sample_preview, cache), site.views, "exposures"), strict=True)
        site = prefer_sharp_photos(balance_exposure(site, colours), details)
    parts = ((tile, site.subset(tile.padded(MARGIN_CELLS).box)) for tile in surface_grid.tiles(_TILE_PX[zoom] // zoom))
    sigmas: list[RasterTile] = []

    def tiles() -> Iterator[RasterTile]:
        for picture, sigma in work.map_each(
            partial(_render_tile, job), (one for one in parts if one[1].views), "tiles"
        ):
            if np.isfinite(sigma.values).any():
                sigmas.append(sigma)
                yield picture
        if not sigmas:
            raise EmptyResultError(
                "E-ORTHO-02", "the orthophoto would be empty", found=f"cells of {cell * site.units_m[0]:.3g} m",
                expected="cells much smaller than the site", hint="leave out --cell",
            )  # fmt: skip

    bands = [Band(name) for name in (("red", "green", "blue") if pixel_type.bands == 3 else ("value",))]
    options = {"compress": "jpeg", "quality": 92} if pixel_type == _COLOUR else None
    write_cog(path, points.crs, grid, bands, tiles(), dtype=pixel_type.dtype, options=options, verdict=verdict)
    write_cog(sigma_path, points.crs, sigma_grid, _SIGMA_BANDS, sigmas, verdict=verdict)
    known = np.concatenate([tile.values[0][np.isfinite(tile.values[0])] for tile in sigmas])
    filled = len(known) * sigma_grid.cell**2 / (np.count_nonzero(site.overlap) * site.grid.cell**2)
    if min(filled, site.share) < 0.5:
        say("warning: the orthophoto lacks most of the site: no photo sees it from above")
    return (
        f"orthophoto of {pluralize(len(site.views), 'photo')}, {grid.columns} by {grid.rows} cells of "
        f"{cell * site.units_m[0]:.3g} m, horizontal sigma typically {np.median(known):.2g} m"
    )


def _select_photos(flight: Flight) -> tuple[Flight, _PixelType]:
    """The photos with the most common type of pixels; one photo stands for its camera and format."""
    kinds = {
        name: (replace(flight.cameras[name], turn_rad=()), Path(image.location).suffix.lower())
        for name, image in flight.images.items()
    }
    examples = {kind: name for name, kind in kinds.items()}
    types = {kind: _pixel_type(read_values(flight.images[name])) for kind, name in examples.items()}
    counts = Counter(types[kind] for kind in kinds.values())
    usual = max(counts, key=counts.__getitem__, default=_COLOUR)
    if others := len(kinds) - counts[usual]:
        say(f"note: the orthophoto leaves out {pluralize(others, 'photo')} with another type of pixels")
    return flight.subset(name for name, kind in kinds.items() if types[kind] == usual), usual


def _pixel_type(values: AnyArray) -> _PixelType:
    if values.dtype == np.uint8:
        return _COLOUR
    return _PixelType(values.dtype.name, 3 if np.atleast_3d(values).shape[2] >= 3 else 1)


def _rescale(grid: Grid, cell: float) -> Grid:
    """The same area in other cells."""
    rows, columns = (round(count * grid.cell / cell) for count in grid.shape)
    return Grid(grid.west, grid.north, cell, rows, columns)


def _sample_preview(cache: Path, view: GroundView) -> tuple[Singles, Singles]:
    preview = read_preview(view.photo.image, cache)
    return sample_colours(view, preview), sample_detail(view, preview)


def _render_tile(job: _TileJob, part: tuple[Grid, CoarseSite]) -> Sequence[RasterTile]:
    """The pixels and the sigmas of a window of the surface."""
    tile, site = part
    around, pixels = tile.padded(MARGIN_CELLS), _rescale(tile, tile.cell / job.zoom)
    points = job.points.within(around.box, ())
    drape = Drape.from_points(points, site.units_m, around, resample(site.height, site.grid, around))
    read = partial(_read_photo, job.pixel_type, pixels.cell)
    mosaic = render_mosaic(site, drape, tile, job.zoom, job.pixel_type.bands, read)
    values, dtype = mosaic.values, np.dtype(job.pixel_type.dtype)
    if dtype.kind != "f":
        np.clip(np.rint(values, out=values), np.iinfo(dtype).min, np.iinfo(dtype).max, out=values)
    coarse = _rescale(tile, tile.cell * job.sigma_cells)
    sigmas = position_sigmas(site, mosaic, tile, pixels.cell)
    squares = np.ma.masked_invalid(sigmas**2).reshape(2, coarse.rows, job.sigma_cells, coarse.columns, -1)
    return (
        RasterTile(pixels, values.transpose(2, 0, 1).astype(dtype, order="C"), mosaic.valid),
        RasterTile(coarse, np.sqrt(squares.mean(axis=(2, 4)).filled(np.nan)).astype(np.float32)),
    )


def _read_photo(pixel_type: _PixelType, cell: float, view: GroundView) -> AnyArray:
    """The values (height, width, bands) of a photo, halved until a cell has less than two of its pixels."""
    image, least_px = view.photo.image, view.least_px(cell)
    if pixel_type == _COLOUR:
        return read_reduced(image, least_px)
    stored = read_values(image)
    if (found := _pixel_type(stored)) != pixel_type:
        raise InputError(
            "E-ORTHO-03", "the photos of one camera have different types of pixels", where=image.location,
            found=f"{found.bands} x {found.dtype}", expected=f"{pixel_type.bands} x {pixel_type.dtype}",
            hint="convert all photos in the same way, and run again",
        )  # fmt: skip
    values: AnyArray = np.ascontiguousarray(np.atleast_3d(stored)[..., pixel_type.bands - 1 :: -1], np.float32)
    return np.atleast_3d(halve_values(values, least_px))
