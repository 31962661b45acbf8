"""Writes a true orthophoto and the raster of its horizontal sigma.

Workers plan the tiles, paint the patches of each photo, then blend and compress the tiles. Files carry the patches.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.core.workers.work import Work, load_part, save_part
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.radiometry.photo_values import PhotoValues
from epitransfer.pipeline.products.rasters.clipping import (
    cells_inside,
    clip_tile,
    clip_tiles,
    crop_grid,
    require_values,
    touches,
)
from epitransfer.pipeline.products.rasters.coverage import Coverage
from epitransfer.pipeline.products.rasters.geotiff import JPEG_QUALITY, RasterBand, RasterTile, write_blocks, write_cog
from epitransfer.pipeline.products.rasters.grid import Grid, check_size
from epitransfer.pipeline.products.rasters.ortho.bands import OrthoBands, equalise_exposures, select_photos
from epitransfer.pipeline.products.rasters.ortho.choice import NO_PHOTO
from epitransfer.pipeline.products.rasters.ortho.drape import MARGIN_CELLS, Drape, enclose
from epitransfer.pipeline.products.rasters.ortho.exposure import (
    balance_exposure,
    prefer_sharp_photos,
    sample_colours,
    sample_detail,
)
from epitransfer.pipeline.products.rasters.ortho.holes import TileHoles, spread_ground_colours
from epitransfer.pipeline.products.rasters.ortho.kept_tiles import KeptTiles, TileFacts
from epitransfer.pipeline.products.rasters.ortho.mending import (
    Mend,
    PatchOutline,
    flatten_surface,
    list_named_views,
    plan_mends,
)
from epitransfer.pipeline.products.rasters.ortho.mosaic import (
    blend_patches,
    paint_patch,
    plan_mosaic,
    position_sigmas,
    read_pictures,
)
from epitransfer.pipeline.products.rasters.ortho.seams import TileSeams
from epitransfer.pipeline.products.rasters.ortho.sources import MosaicSources, SourceTile
from epitransfer.pipeline.products.rasters.ortho.views import (
    CoarseSite,
    GroundView,
    add_depth_maps,
    keep_roofs_whole,
    outline_surface,
)
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.tiff_blocks import BlockLayout, EncodedTile
from epitransfer.pipeline.quality.verdict import Judgement

# Edge of a tile by the pixels along a cell of the surface: whole cells, whole blocks of the file, and limited memory.
_TILE_PX = {1: 1024, 2: 1536, 3: 1536, 5: 2560, 10: 2560} | dict.fromkeys((4, 6, 8, 12, 16, 24, 32, 48, 64), 3072)
# With more bands than three, tiles are halved until they have no more values than this.
_TILE_VALUES = 3 * 3072**2
# A cell of the sigma raster has at least 24 pixels along its edge.
_SIGMA_PX = 24
# Above this share of the site, the holes get a note.
_MISSING_SHARE = 0.01
# If the cells that suit the pixels are so many times as wide as the default ones, they get a surface of their own.
_SAME_CELLS = 1.5
# The photo of a patch is blended into the cells up to this distance.
_BLEND_CELLS = 4
_PAINTED = ".painted"
_SIGMA_BANDS = (
    RasterBand("sigma_horizontal", "m, one sigma of x and y together, including common errors of the map"),
    RasterBand("sigma_local", "m, one sigma of x and y together, from the surface and the pixels alone"),
    RasterBand("filled", "the share that is a filled hole, and has no sigma"),
)


@dataclass(frozen=True, slots=True)
class _TileJob:
    """What all tiles share."""

    surface: Surface
    area: shapely.Geometry | None
    bands: OrthoBands
    zoom: int  # pixels along a cell of the surface
    sigma_cells: int  # cells of the surface along one of the sigma raster
    layout: BlockLayout
    folder: Path
    cache: Path  # of the run
    numbers: Mapping[ImageFile, int]  # of the photos in the flight
    mends: Sequence[Mend]
    kept: KeptTiles | None
    ground: tuple[CoarseSite, Singles] | None  # if holes are filled: the site without its views, and its colours

    def save(self, name: str, value: object) -> Path:
        return save_part(self.folder / name, value)


@dataclass(frozen=True, slots=True)
class _TilePlan:
    """A window of the surface whose photos are chosen."""

    window: Grid
    patches: dict[ImageFile, Path]
    is_shown: Path | None  # as in `MosaicPlan`; None for a tile that is kept already
    facts: TileFacts
    name: str  # among the kept tiles
    holes: Path | None = None  # those that are to be filled


@dataclass(frozen=True, slots=True)
class OrthophotoSummary:
    """What an orthophoto holds."""

    photos: int
    grid: Grid
    cell_m: float
    sigma_m: float  # horizontal; the median
    coverage: Coverage
    patches: int = 0

    def __str__(self) -> str:
        return (
            f"orthophoto of {pluralize(self.photos, 'photo')}, {self.grid.columns} by {self.grid.rows} cells of "
            f"{self.cell_m:.3g} m, horizontal sigma typically {self.sigma_m:.2g} m; "
            f"in the grid of the surface, {self.coverage}"
        ) + (f"; mended in {pluralize(self.patches, 'outline')}" if self.patches else "")


def write_orthophoto(*arguments: Any, **named: Any) -> str:
    """As `draw_orthophoto`, with the summary as a text."""
    return str(draw_orthophoto(*arguments, **named))


def draw_orthophoto(
    flight: Flight,
    points: PointDataset,
    transform: FrameTransform,
    path: Path,
    sigma_path: Path | None,
    cell: float | None,
    work: Work,
    cache: Path,
    verdict: Judgement | None = None,
    *,
    lossless: bool = False,
    surface: Surface | None = None,
    values: PhotoValues | None = None,
    site: CoarseSite | None = None,
    sources_path: Path | None = None,
    patches: Sequence[PatchOutline] = (),
    kept: KeptTiles | None = None,
    fill_holes: bool = False,
) -> OrthophotoSummary:
    """Writes both rasters from the mapped photos, in the CRS of the points.

    `cell` is in the unit of the CRS; by default it is the ground resolution of the photos. `cache` is that of the run,
    and so is `surface`. With `values`, the raster holds these as floats. `site` replaces that of the flight.
    Tiles that are `kept` are not computed again, unless one of the user's `patches` has changed near them.
    `fill_holes` is only for colours; the raster of the sigmas then gets a band that marks the holes.
    """
    flight, bands = (flight, OrthoBands.from_values(values)) if values else select_photos(flight)
    surface = surface or Surface.build(points, work)
    site = site or outline_surface(flight, transform, points, surface, work)
    cell = cell or float(f"{site.resolution:.2g}")
    wanted = site.spacing / cell
    zoom = min(_TILE_PX, key=lambda zoom: abs(math.log(zoom / wanted)))
    sigma_cells = 2 ** max(math.ceil(math.log2(_SIGMA_PX / zoom)), 0)
    sigma_grid = Grid.covering(enclose(site.grid, site.overlap > 0.0).box, cell * zoom * sigma_cells)
    sigma_grid = crop_grid(sigma_grid, points.area)
    surface_grid = sigma_grid.with_cell(cell * zoom)
    grid = sigma_grid.with_cell(cell)
    check_size(grid, points.crs)
    site, bands, samples = _even_out(add_depth_maps(site, surface.maps, cache), bands, work, cache)
    ground = (replace(site, views=()), spread_ground_colours(site, samples)) if fill_holes and samples else None
    site = keep_roofs_whole(site)
    if surface_grid.cell > _SAME_CELLS * surface.grid.cell:
        surface = surface.with_cell(surface_grid.cell)
    surface.prepare(work, points.area and points.area.buffer(MARGIN_CELLS * surface_grid.cell))
    tile_px = _TILE_PX[zoom]
    while tile_px**2 * len(bands.names) > _TILE_VALUES and tile_px % (2 * zoom * sigma_cells) == 0:
        tile_px //= 2
    windows = [tile for tile in surface_grid.tiles(tile_px // zoom) if touches(tile, points.area)]
    parts = [(k, tile, site.subset(tile.padded(MARGIN_CELLS).box)) for k, tile in enumerate(windows)]
    quality = JPEG_QUALITY if bands.are_colours and not lossless else None
    layout = BlockLayout(grid, len(bands.names), bands.dtype, quality, alpha=lossless and bands.are_colours)
    unit, of_bands, tags = values.unit if values else "", values.tags if values else (), {"VALUES": bands.meaning}
    layers = [RasterBand(name, unit, imagery) for name, imagery in zip_longest(bands.names, of_bands)]
    numbers = {image: number for number, image in enumerate(flight.images.values())}
    mends = plan_mends(patches, flight.images, site, surface)
    with TemporaryDirectory(dir=work.scratch, ignore_cleanup_errors=True) as folder:
        job = _TileJob(
            replace(surface, recent={}),
            points.area,
            bands,
            zoom,
            sigma_cells,
            layout,
            Path(folder),
            cache,
            numbers,
            mends,
            kept,
            ground,
        )
        plans = list(work.map_each(partial(_plan_tile, job), (one for one in parts if one[2].views), "seams"))
        if not (shown := [plan for plan in plans if plan.facts.sigma.has_values]):
            raise EmptyResultError(
                "E-ORTHO-02", "the orthophoto would be empty", found=f"cells of {cell * site.units_m[0]:.3g} m",
                expected="cells much smaller than the site", hint="leave out --cell",
            )  # fmt: skip
        tiles = require_values(_render_tiles(job, site, shown, work), points.area)
        write_blocks(path, points.crs, layout, layers, tiles, verdict=verdict, tags=tags)
    if kept:
        kept.keep_only({plan.name for plan in shown})
    sigmas = list(clip_tiles((plan.facts.sigma for plan in shown), points.area, touching=True))
    if sigma_path:
        write_cog(sigma_path, points.crs, sigma_grid, _SIGMA_BANDS[: len(sigmas[0].values)], sigmas, verdict=verdict)
    if sources_path:
        MosaicSources(surface_grid, list(flight.images), [plan.facts.sources for plan in shown]).save(sources_path)
    known = np.concatenate([tile.values[0][np.isfinite(tile.values[0])] for tile in sigmas])
    coverage = Coverage.join(plan.facts.coverage for plan in plans)
    _say_what_is_missing(coverage, site)
    cell_m = float(cell * site.units_m[0])
    sigma_m = float(np.median(known))
    return OrthophotoSummary(len(site.views), grid, cell_m, sigma_m, coverage, len(mends))


def _say_what_is_missing(coverage: Coverage, site: CoarseSite) -> None:
    if min(1.0 - coverage.missing_share, site.share) < 0.5:
        say("warning: the orthophoto lacks most of the site: no photo sees it from above")
    elif coverage.missing_share > _MISSING_SHARE:
        say(f"note: {coverage.missing_share:.1%} of the site is missing: it is hidden or masked in all photos")


def _even_out(
    site: CoarseSite, bands: OrthoBands, work: Work, cache: Path
) -> tuple[CoarseSite, OrthoBands, Sequence[Singles]]:
    """Also gives the `sample_colours` of the views, if these have colours."""
    if not bands.are_colours:
        return site, bands if bands.calibrated else equalise_exposures(bands, site, work), ()
    colours, details = zip(*work.map_each(partial(_sample_preview, cache), site.views, "exposures"), strict=True)
    return prefer_sharp_photos(balance_exposure(site, colours), details), bands, colours


def _sample_preview(cache: Path, view: GroundView) -> tuple[Singles, Singles]:
    preview = read_preview(view.photo.image, cache)
    return sample_colours(view, preview), sample_detail(view, preview)


def _plan_tile(job: _TileJob, part: tuple[int, Grid, CoarseSite]) -> _TilePlan:
    """Stores the patches of a window of the surface."""
    number, tile, site = part
    around, coarse = tile.padded(MARGIN_CELLS), tile.with_cell(tile.cell * job.sigma_cells)
    mends = [mend for mend in job.mends if touches(around if mend.plane else tile.padded(_BLEND_CELLS), mend.polygon)]
    name = job.kept.name(number, [mend.key for mend in mends]) if job.kept else ""
    if job.kept and (found := job.kept.load(name)):
        return _TilePlan(tile, {}, None, found[0], name)
    own = job.surface.read(around)
    cells = flatten_surface(own, around, mends)
    drape = Drape.from_surface(cells, float(site.units_m[0]), around, site.relief)
    seams = TileSeams(site, drape, lambda view: read_preview(view.photo.image, job.cache))
    plan = plan_mosaic(site, drape, tile, job.zoom, seams, list_named_views(site, drape, mends))
    patches = {site.views[k].photo.image: job.save(f"{number}-{k}", patch) for k, patch in plan.patches.items()}
    squares = position_sigmas(site, plan, tile, tile.cell / job.zoom) ** 2
    total, count = (
        np.array([cv2.resize(layer, coarse.shape[::-1], interpolation=cv2.INTER_AREA) for layer in layers])
        for layers in (np.fmax(squares, 0.0), np.isfinite(squares).astype(np.float32))
    )
    measured = own.is_measured[around.slices(tile)]
    numbers = np.array([*(job.numbers[view.photo.image] for view in site.views), NO_PHOTO])
    sigmas, is_shown, holes = np.sqrt(total / np.where(count > 0.0, count, np.nan)), plan.chosen >= 0, None
    if job.ground:
        gaps = TileHoles.find(*job.ground, plan.drape, tile, is_shown)
        share = cv2.resize(gaps.is_hole.astype(np.float32), coarse.shape[::-1], interpolation=cv2.INTER_AREA)
        sigmas = np.array([*sigmas, np.where(share + count[0] > 0.0, share, np.nan)])
        holes = job.save(f"{number}-holes", gaps)
    facts = TileFacts(
        RasterTile(coarse, sigmas),
        # A hole that gets a tint is still not seen.
        Coverage.count(measured, is_shown, site.covers(tile), cells_inside(tile, job.area)),
        SourceTile.from_numbers(tile, numbers[plan.chosen]),
    )
    return _TilePlan(tile, patches, job.save(str(number), plan.is_shown), facts, name, holes)


def _render_tiles(job: _TileJob, site: CoarseSite, plans: Sequence[_TilePlan], work: Work) -> Iterator[EncodedTile]:
    files = defaultdict(list)
    for plan in plans:
        for image, file in plan.patches.items():
            files[image].append(file)
    photos = [(view, files[view.photo.image]) for view in site.views if view.photo.image in files]
    list(work.map_each(partial(_paint_photo, job), photos, "photos"))
    yield from work.map_each(partial(_finish_tile, job), plans, "tiles")
    # This takes seconds. It is a step of its own, because a cluster may have to repeat a shard.
    list(work.map_each(_remove_patches, plans, "temporary files"))


def _paint_photo(job: _TileJob, part: tuple[GroundView, Sequence[Path]]) -> None:
    view, files = part
    pictures = read_pictures(view, partial(job.bands.read, job.layout.grid.cell))
    for file in files:
        job.save(file.name + _PAINTED, paint_patch(view, pictures, load_part(file), job.zoom))


def _finish_tile(job: _TileJob, plan: _TilePlan) -> EncodedTile:
    if plan.is_shown is None:
        if not (job.kept and (found := job.kept.load(plan.name))):
            raise OSError("a kept tile of the orthophoto was removed during the run")
        return found[1]
    patches = (load_part(file.with_suffix(_PAINTED)) for file in plan.patches.values())
    values, valid = blend_patches(patches, load_part(plan.is_shown), job.zoom, job.layout.bands)
    if plan.holes:
        values, valid = load_part(plan.holes).fill(values, valid)
    if combine := job.bands.calibrated and job.bands.calibrated.combine:
        values = combine(values)
    if values.dtype.kind == "f" and not job.layout.is_float:
        limits = np.iinfo(job.layout.dtype)
        np.clip(np.rint(values, out=values), limits.min, limits.max, out=values)
    tile = RasterTile(plan.window.with_cell(job.layout.grid.cell), np.moveaxis(values, 2, 0), valid)
    encoded = job.layout.encode(clip_tile(tile, job.area))
    if job.kept:
        job.kept.save(plan.name, plan.facts, encoded)
    return encoded


def _remove_patches(plan: _TilePlan) -> None:
    for file in plan.patches.values():
        file.unlink(missing_ok=True)
        file.with_suffix(_PAINTED).unlink(missing_ok=True)
