"""The raster layers of the report's map and of the QGIS project: a small orthophoto, the surface, sigmas, overlap."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, MissingInformationError
from epitransfer.pipeline.core.export_settings import Index
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH, PRODUCTS
from epitransfer.pipeline.core.flight import ImageFile, numpy_column, numpy_columns
from epitransfer.pipeline.core.geodesy.crs import local_output_transform
from epitransfer.pipeline.core.geodesy.units import unit_symbols
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.cache import read_preview
from epitransfer.pipeline.inputs.radiometry.bands import open_band
from epitransfer.pipeline.inputs.radiometry.indices import spread_index_colours
from epitransfer.pipeline.inputs.radiometry.temperature import find_measurement
from epitransfer.pipeline.inputs.readers.photos.image_decoding import halve_to
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.coverage import Coverage
from epitransfer.pipeline.products.rasters.flown_ground import FLOWN_FILE, FlownGround
from epitransfer.pipeline.products.rasters.free_space import locate_eyes
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.ortho.bands import OrthoBands
from epitransfer.pipeline.products.rasters.ortho.drape import Drape, enclose
from epitransfer.pipeline.products.rasters.ortho.exposure import balance_exposure, sample_colours
from epitransfer.pipeline.products.rasters.ortho.mosaic import render_mosaic
from epitransfer.pipeline.products.rasters.ortho.spectral import BandSurvey, survey_bands
from epitransfer.pipeline.products.rasters.ortho.temperatures import ThermalSurvey, survey_temperatures
from epitransfer.pipeline.products.rasters.ortho.views import (
    CoarseSite,
    GroundView,
    add_depth_maps,
    sample_surface_points,
    trim_rim,
    view_site,
)
from epitransfer.pipeline.products.rasters.surface import Surface, SurfaceCells
from epitransfer.pipeline.products.rasters.unseen import list_depth_maps
from epitransfer.pipeline.products.report.figures import SEQUENTIAL_COLORMAP, apply_colormap, colour_limits
from epitransfer.pipeline.products.report.quality_checks import MapGaps
from epitransfer.pipeline.products.report.run_data import RunData
from epitransfer.pipeline.quality.verdict import is_unusable

_SPARSE_PIXELS = 500_000  # of the orthophoto
_DENSE_PIXELS = 2_500_000  # a dense run can afford more
_LEAST_ZOOM = 3  # pixels along a cell of the surface
_LONGEST_PX = 8_000  # WebP has at most 16,383 pixels per side
_BETTER = 1.3  # a photo shows a cell better than the photos before it if its merit is 1.3 times theirs
_BETTER_SHARE = 0.04  # of its cells; a photo that shows fewer of them better is left out
_LEAST_SHARE = 0.25  # of the points; an orthophoto with fewer is no map of them
_MOST_COVERAGE_CELLS = 500  # along a side
_COVERAGE_COLOURS = ((0.0, "#c2185b"), (50.0, "#f3e9d2"), (100.0, "#1f66b0"))
FILLED_GREY, _MISSING_PINK = 170, (250, 205, 215)
# East, north, up: from the north-west, as in printed maps.
_SUN = (-0.5, 0.5, math.sqrt(0.5))
_Previews = dict[ImageFile, tuple[GroundView, Bytes]]
_Colours = Sequence[tuple[float, str]]


@dataclass(frozen=True, slots=True)
class MapLayer:
    """A picture, values, or values with the picture that shows them."""

    name: str
    grid: Grid
    picture: Bytes | None = None  # (rows, columns, 4) red, green, blue, alpha
    values: Singles | None = None  # (rows, columns); NaN for none
    quantity: str = ""  # what the values are, with their unit
    colours: _Colours = ()  # values with their colours; none for the usual ones
    caption: str = ""  # what a reader must know of these values
    limits: tuple[float, float] | None = None  # of the usual colours; by default those of the values
    unit_m: float | None = None  # of values that are lengths; the page can show them in metres or in feet

    @property
    def colour_scale(self) -> tuple[tuple[float, float], Bytes]:
        """The values at the ends of its legend, and the colours (256, 3) between them."""
        if not self.colours:
            return self.limits or colour_limits(require(self.values)), SEQUENTIAL_COLORMAP
        stops, colours = zip(*((at, list(bytes.fromhex(colour[1:]))) for at, colour in self.colours), strict=True)
        channels = [np.interp(np.linspace(stops[0], stops[-1], 256), stops, one) for one in np.transpose(colours)]
        return (stops[0], stops[-1]), np.column_stack(channels).round().astype(np.uint8)

    def paint(self) -> MapLayer:
        """The layer with the picture of its values."""
        values, (limits, scale) = require(self.values), self.colour_scale
        colours = apply_colormap(np.nan_to_num(values, nan=limits[0]), *limits, scale)
        return replace(self, picture=_with_alpha(colours, np.isfinite(values)))


@dataclass(frozen=True, slots=True, kw_only=True)
class SurfaceLayer(MapLayer):
    """The heights, with what a reader must know of each."""

    values: Singles
    is_measured: Bools  # whether the cell or one of its eight neighbours has a point
    sigmas_m: Singles | None  # None for an unusable map
    area_m2: float
    cells: SurfaceCells | None = None
    gaps: MapGaps | None = None


def find_surface(layers: Sequence[MapLayer]) -> SurfaceLayer:
    """The layer with the heights; a map with layers has one."""
    return next(layer for layer in layers if isinstance(layer, SurfaceLayer))


def build_map_layers(
    run: RunData,
    dense: PointDataset | None = None,
    *,
    for_print: bool = False,
    box: Sequence[float] | None = None,
    area: shapely.Geometry | None = None,
    work: Work | None = None,
) -> tuple[MapLayer, ...]:
    """The layers, the first of which is shown; none if the flight shows no ground, or none in the `box`.

    Gaps are counted within `area`.
    """
    if run.points is None:
        return ()
    flight = replace(run.flight, images=run.images).subset(run.mapped)
    points = dense or run.points
    transform, work = run.map_frame.transform or local_output_transform("local"), work or Work()
    model = run.surface or open_map_surface(run, points, work)
    sample = sample_surface_points(model, len(flight.images)) if dense else run.point_sample
    try:
        site = add_depth_maps(
            view_site(flight, transform, sample, sample.num_rows, model.relief, model), model.maps, run.cache
        )
    except EmptyResultError:
        return ()
    wanted = site.overlap > 0.0
    if box is not None:
        (x, y), reach = site.grid.centres(), site.grid.cell
        wanted &= np.outer((y > box[1] - reach) & (y < box[3] + reach), (x > box[0] - reach) & (x < box[2] + reach))
    if not wanted.any():
        return ()
    extent, pixels = enclose(site.grid, wanted), _DENSE_PIXELS if dense or for_print else _SPARSE_PIXELS
    pixel = extent.cell * max(math.sqrt(extent.rows * extent.columns / pixels), max(extent.shape) / _LONGEST_PX)
    pixel = max(pixel, site.resolution)
    zoom = max(_LEAST_ZOOM, round(site.spacing / pixel))
    grid = Grid.covering(extent.box, pixel * zoom)
    # The few points of a small map are worth finer cells.
    heights = (model.with_cell(grid.cell) if grid.cell < model.grid.cell else model).read(grid, work)
    drape = Drape.from_surface(heights, float(site.units_m[0]), grid, site.relief)
    photo = _reduce_orthophoto(run.orthophoto, grid.with_cell(grid.cell / zoom)) if run.orthophoto else None
    has_bands = any(view.photo.image.other_lenses for view in site.views)
    previews = _choose_previews(run, site, grid.cell / zoom) if has_bands or not photo else {}
    photo = photo or _orthophoto(site, drape, zoom, previews)
    xy = numpy_columns(sample, ("x", "y"))
    if photo and photo.picture is not None:
        shown = photo.picture.reshape(-1, 4)[photo.grid.cell_numbers(xy)[0], 3]
        if np.count_nonzero(shown) < _LEAST_SHARE * len(xy if box is None else shown):
            return ()
    cells, inside = extent.cell_numbers(xy)
    count, total = (
        np.bincount(cells, weights, extent.rows * extent.columns).reshape(extent.shape)
        for weights in (None, numpy_column(sample, "sigma_z_m")[inside])
    )
    at = site.grid.slices(extent)

    def coarse(name: str, values: AnyArray, quantity: str, unit_m: float | None = None) -> MapLayer:
        shown = np.where(site.overlap[at], values, np.nan).astype(np.float32)
        return MapLayer(name, extent, None, shown, quantity, unit_m=unit_m)

    of_points = total / np.where(count, count, np.nan)
    sigmas = (
        coarse("height sigma", of_points, "vertical sigma (m)", 1.0),
        coarse("position sigma", np.where(count, site.sigma_m[at], np.nan), "horizontal sigma (m)", 1.0),
    )[: 2 if run.has_place else 1]
    model = replace(model, site=model.site or trim_rim(site).outline)
    surface = _shaded_surface(site, drape, heights, points, xy, require(model.site).covers(grid))
    surface = replace(surface, gaps=_count_gaps(run, model, photo, area, float(site.units_m[0])))
    return (
        *_measured_layers(run, site, drape, zoom, previews),
        *([photo] if photo else []),
        *([replace(surface, sigmas_m=None)] if is_unusable(run.judgement) else [surface, *sigmas]),
        *_draw_coverage(run, box),
        coarse("overlap", site.overlap[at], "overlap (photos)"),
    )


def _draw_coverage(run: RunData, box: Sequence[float] | None) -> Iterator[MapLayer]:
    """The ground that was flown, and what it lacks. It may reach far beyond the other layers."""
    flown, folder = run.recorded.surface.flown, run.paths.get(PRODUCTS["surface"])
    if not (flown and folder):
        return
    ground = FlownGround.load(folder / FLOWN_FILE)
    west, south, east, north = box or (*ground.centres.min(axis=0), *ground.centres.max(axis=0))
    cell = max(ground.cell, max(east - west, north - south) / _MOST_COVERAGE_CELLS)
    grid = Grid.covering((west, south, east, north), cell)
    cells, is_inside = grid.cell_numbers(ground.centres)
    count, total = (np.bincount(cells, one, grid.rows * grid.columns) for one in (None, ground.covered[is_inside]))
    if count.any():
        percent = (100.0 * total / np.where(count, count, np.nan)).reshape(grid.shape).astype(np.float32)
        caption = f"The share of {flown.ground} that has measured points. Red is missing."
        yield MapLayer("coverage", grid, None, percent, "coverage (%)", _COVERAGE_COLOURS, caption)


def _count_gaps(
    run: RunData, model: Surface, photo: MapLayer | None, area: shapely.Geometry | None, unit_m: float
) -> MapGaps:
    """What the stages have counted. Only an area is counted here."""
    facts = run.recorded
    if area is None and run.surface and facts.surface.missing_share is not None:
        heights = Coverage.of(facts.surface)
    else:
        heights = model.count_coverage(area)
    without_pixel = None
    if area is None and run.orthophoto:
        without_pixel = facts.orthophoto.missing_share
    # In the picture, a tinted hole looks like a place that was seen.
    elif photo and run.orthophoto and not run.setting("orthophoto", "fill_holes"):
        drawn = require(photo.picture)[..., 3] > 0
        in_site = require(model.site).covers(photo.grid)
        without_pixel = Coverage.count(drawn, drawn, in_site, cells_inside(photo.grid, area)).missing_share
    return MapGaps(model.grid.cell * unit_m, heights, without_pixel, is_whole=area is None)


def _reduce_orthophoto(path: Path, grid: Grid) -> MapLayer | None:
    """The run's orthophoto on a coarser grid; None if it holds measured values."""
    # They import GDAL, which is slow.
    from epitransfer.pipeline.products.exports.pictures import PictureSource  # noqa: PLC0415
    from epitransfer.pipeline.products.rasters.raster_copies import StoredRaster  # noqa: PLC0415

    if StoredRaster.open(path).layout.jpeg_quality is None:
        return None
    return MapLayer("orthophoto", grid, PictureSource.of(path).read(grid))


def open_map_surface(run: RunData, points: PointDataset, work: Work) -> Surface:
    """The surface through the sparse or the dense points of a run, for a report without that of the stage."""
    flight = replace(run.flight, images=run.images).subset(run.mapped)
    transform = run.map_frame.transform or local_output_transform("local")
    if not points.is_dense:
        return Surface.build(points, work, eyes=locate_eyes(flight, transform))
    return Surface.build(points, work, maps=list_depth_maps(flight, transform, run.paths["dense"] / DENSE_DEPTH))


def _choose_previews(run: RunData, site: CoarseSite, pixel: float) -> _Previews:
    """As few photos as the map needs, with their previews; none if all are gone."""
    best, chosen = np.zeros(site.grid.shape, np.float32), {}
    # In the order of the flight, each photo would add a narrow strip.
    for view in (view for first in (0, 4, 2, 6, 1, 5, 3, 7) for view in site.views[first::8]):
        at, merit = site.grid.slices(view.window), view.merit * (view.inset > 0.0)
        better = merit > _BETTER * best[at]
        if better.sum() < _BETTER_SHARE * np.count_nonzero(merit) and best[at][better].all():
            continue
        with suppress(InputError):
            chosen[view.photo.image] = view, halve_to(read_preview(view.photo.image, run.cache), view.least_px(pixel))
            np.maximum(best[at], merit, out=best[at])
    return chosen


def _orthophoto(site: CoarseSite, drape: Drape, zoom: int, previews: _Previews) -> MapLayer | None:
    if not previews:
        return None
    views = tuple(replace(view, photo=view.photo.simplify()) for view, _ in previews.values())
    colours = [sample_colours(view, picture) for view, picture in previews.values()]
    balanced = balance_exposure(replace(site, views=views), colours)
    mosaic = render_mosaic(balanced, drape, drape.grid, zoom, 3, lambda view: previews[view.photo.image][1])
    return MapLayer(
        "orthophoto", drape.grid.with_cell(drape.grid.cell / zoom), _with_alpha(mosaic.values, mosaic.valid)
    )


def _measured_layers(
    run: RunData, site: CoarseSite, drape: Drape, zoom: int, previews: _Previews
) -> Iterator[MapLayer]:
    """The NDVI and the temperatures, if the photos give them. If not, their exports say why."""
    # One exposure shows whether it is worth reading more.
    example = site.views[len(site.views) // 2].photo.image
    with suppress(InputError, MissingInformationError):
        if previews and any(map(open_band, example.other_lenses)):
            few = replace(site, views=tuple(view for view, _ in previews.values()))
            bands = survey_bands(
                few, run.recorded.ingest.panels, run.setting("ingest", "panel_reflectance"), Work(), Index.NDVI
            )
            yield _draw_values(bands, spread_index_colours, drape, zoom)
    with suppress(InputError, MissingInformationError):
        find_measurement(run.temperature, example)
        thermal = survey_temperatures(site, run.temperature, Work())
        yield _draw_values(thermal, lambda _: thermal.colours, drape, zoom)


def _draw_values(
    survey: BandSurvey | ThermalSurvey, choose_colours: Callable[[Singles], _Colours], drape: Drape, zoom: int
) -> MapLayer:
    """A layer with the mosaic of one measured quantity, as values and as their picture."""
    values, pixels = survey.values, drape.grid.with_cell(drape.grid.cell / zoom)
    read = partial(OrthoBands.from_values(values).read, pixels.cell)
    mosaic = render_mosaic(survey.site, drape, drape.grid, zoom, len(survey.site.views[0].lenses) or 1, read)
    band = np.where(mosaic.valid, (values.combine(mosaic.values) if values.combine else mosaic.values)[..., 0], np.nan)
    name, caption = (
        values.names[0],
        " ".join(f"{one[0].upper()}{one[1:]}." for one in (values.meaning, *survey.warnings)),
    )
    quantity = f"{name} ({values.unit})" if values.unit else name
    return MapLayer(name, pixels, None, band, quantity, choose_colours(band), caption).paint()


def _shaded_surface(
    site: CoarseSite, drape: Drape, cells: SurfaceCells, points: PointDataset, xy: Floats, wanted: Bools
) -> SurfaceLayer:
    """Heights as colours, lit by a sun. Wide gaps are grey if they are filled, and pink if `wanted` and missing."""
    height, has_points = cells.height_m / np.float32(site.units_m[2]), cells.is_measured.astype(np.uint8)
    has_points.flat[drape.grid.cell_numbers(xy)[0]] = 1
    is_near = cv2.dilate(has_points, np.ones((3, 3), np.uint8)) > 0
    known = site.covers(drape.grid) & (cells.is_known | is_near)
    values = np.where(known, height, np.nan)
    colours = apply_colormap(height.astype(np.float64), *colour_limits(values), SEQUENTIAL_COLORMAP)
    is_filled = (cells.sigma_gap_m > 0.0) & ~is_near
    colours = shade_relief(colours, is_filled, drape.measured, drape.grid.cell)
    picture = _with_alpha(np.where(known[..., None], colours, _MISSING_PINK), known | wanted)
    return SurfaceLayer(
        "shaded surface", drape.grid, picture, values=values, quantity=f"height ({unit_symbols(points.crs)[1]})",
        unit_m=float(site.units_m[2]), is_measured=is_near, sigmas_m=cells.sigma_m, cells=cells,
        area_m2=float(np.count_nonzero(known | wanted) * drape.grid.cell**2 * points.ground_scale()[:2].prod()),
    )  # fmt: skip


def shade_relief(colours: Bytes, is_filled: Bools, height: Singles, cell: float) -> Bytes:
    """Hillshade: the colours (rows, columns, 3) of heights, lit by a sun, and grey in filled gaps.

    `cell` has the unit of the heights.
    """
    east, south = (cv2.Sobel(height, -1, dx, 1 - dx, scale=1.0 / (8.0 * cell)) for dx in (1, 0))
    light = (_SUN[2] - _SUN[0] * east + _SUN[1] * south) / np.sqrt(1.0 + east**2 + south**2)
    brightness = cv2.merge([0.35 + 0.9 * np.maximum(light, 0.0)] * 3)
    plain = np.where(is_filled[..., None], np.uint8(FILLED_GREY), colours)
    return np.asarray(cv2.multiply(plain, brightness, dtype=cv2.CV_8U), np.uint8)


def _with_alpha(colours: AnyArray, shown: AnyArray) -> Bytes:
    picture = np.asarray(cv2.cvtColor(cv2.convertScaleAbs(colours), cv2.COLOR_RGB2RGBA), np.uint8)
    picture[..., 3] *= shown
    return picture
