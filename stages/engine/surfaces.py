"""Loads from a run what all products are made of: its points, its photos, and its surface."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np
import pyarrow as pa
import shapely
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.export_settings import Product, ProductOptions, SurfaceCut
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH, PRODUCTS
from epitransfer.pipeline.core.files.tables import count_rows, read_table
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.points.reprojection import ReprojectedPoints, points_transform
from epitransfer.pipeline.core.points.selection import NearPoints, select_area, select_quality
from epitransfer.pipeline.core.progress import send_messages
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.pipeline.products.rasters.array_store import ArrayStore
from epitransfer.pipeline.products.rasters.coverage import SiteOutline
from epitransfer.pipeline.products.rasters.flown_ground import pose_all_photos
from epitransfer.pipeline.products.rasters.free_space import locate_eyes
from epitransfer.pipeline.products.rasters.ground_view import LEAST_DEPRESSION_DEG, shows_ground
from epitransfer.pipeline.products.rasters.surface import Surface, identify_points
from epitransfer.pipeline.products.rasters.unseen import DepthMap, list_depth_maps
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.registry import STAGES, with_product_sections
from epitransfer.stages.engine.results import can_use_dense_points, check_unchanged, load_points, read_geoid
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import stage_state

if TYPE_CHECKING:
    from epitransfer.pipeline.products.classes.class_map import ClassMap

SITE_FILE = "site.npz"
"""The outline of the site, in the output of the stage `surface`."""
MARGIN_M = 15.0
"""Of the map around an area: for what hides it, and for the gaps at its edge."""
# The surface ends with the site if that has this share of the points. Photos from the ground look down on fewer.
_LEAST_SHARE = 0.5
_POSES = ("frames", "refined_cameras", "poses")


def load_product_points(
    folder: RunFolder, options: ProductOptions, margin_m: float
) -> tuple[PointDataset, PointDataset]:
    """All points of the map in the CRS of a product; and those of its quality, in its area and a margin around it."""
    # The export has said what there is to say about these options.
    with send_messages(lambda _: None):
        whole = load_points(folder, options.crs, dense=can_use_dense_points(folder))
        area = None
        if options.area:
            from epitransfer.pipeline.products.measuring.areas import read_area  # noqa: PLC0415 - it imports terrain and contours

            area = read_area(options.area, whole)
    whole = _drop_far_points(folder, whole)
    near = select_area(whole, area, margin_m / metres_per_unit(whole.crs)[0])
    return whole, select_quality(near, options.max_quality)


def _drop_far_points(folder: RunFolder, points: PointDataset) -> PointDataset:
    near_m = folder.facts.fuse.near_m
    if near_m is None or points.is_dense or isinstance(points, NearPoints):
        return points
    near = NearPoints(points, near_m)
    return near if 0 < near.rows < points.rows else points


def _with_far_points(points: PointDataset) -> PointDataset:
    return points.with_far if isinstance(points, NearPoints) else points


def load_transform(folder: RunFolder, points: PointDataset) -> FrameTransform:
    """From the local frame of a run to the CRS of its points."""
    return points_transform(_with_far_points(points), read_geoid(folder), folder.facts)


def load_drawn_points(
    folder: RunFolder, points: PointDataset
) -> tuple[PointDataset, Callable[[shapely.Geometry], shapely.Geometry]]:
    """The points in the run's own CRS, in which the outlines of its settings are placed; and the way to their CRS.

    So a drawing that names no CRS stays in its place, whatever CRS an export asks for.
    """
    points = _with_far_points(points)
    if not isinstance(points, ReprojectedPoints):
        return points, lambda shape: shape
    own = load_points(folder, dense=points.is_dense)
    source = load_transform(folder, own)

    def convert(xy: Floats) -> Floats:
        xyz = np.column_stack([xy, np.full(len(xy), own.middle[2])])
        return points.transform.crs_from_enu(source.enu_from_crs(xyz))[:, :2]

    return own, lambda shape: shapely.transform(shape, convert)


def load_posed_photos(folder: RunFolder) -> Flight | None:
    """The photos with their refined cameras and poses; None for a run that was cut down to its points."""
    if not all(folder.output_path(name).exists() for name in _POSES):
        return None
    return _load_flight(folder, *_POSES)


def load_all_photos(folder: RunFolder) -> tuple[Flight, int]:
    """The given photos that have a position, mapped or not; and the number of all given ones."""
    frames = read_table(folder.output_path("frames"), "frames")
    # Unusable photos have masks too.
    as_usable = frames.drop_columns("usable").append_column("usable", pa.repeat(value=True, size=len(frames)))
    images = image_files(as_usable, folder.facts.ingest.photo_root or "", folder.output_path("images"), folder.cache)
    return replace(pose_all_photos(_load_flight(folder, *_POSES), frames), images=images), len(frames)


def load_mapped_photos(folder: RunFolder, *more: str) -> Flight:
    """Those of them that gave depths, with `more` tables."""
    from epitransfer.pipeline.products.rasters.ortho.views import mapped_frames  # noqa: PLC0415 - it imports numba, which is slow

    check_unchanged(folder, "depths")
    flight = _load_flight(folder, *_POSES, "pairs", *more)
    depths = count_rows(folder.output_path("depths"), ("pair_id", "method", "kept"))
    return flight.subset(mapped_frames(depths, flight.pairs))


def _load_flight(folder: RunFolder, *names: str) -> Flight:
    check_unchanged(folder, *names)
    tables = {name: read_table(folder.output_path(name), name) for name in names}
    root = folder.facts.ingest.photo_root or ""
    return Flight.from_tables(tables, image_files(tables["frames"], root, folder.output_path("images"), folder.cache))


def check_ground(folder: RunFolder) -> None:
    """Refuses a flight that looks down on no ground."""
    flight = load_posed_photos(folder)
    if flight and not shows_ground(flight, PointDataset(folder.output_path("points"))):
        raise EmptyResultError(
            "E-EXPORT-10", "the flight shows no ground", where=str(folder.root),
            found="nearly all points lie on walls, or are seen from the side",
            expected=f"ground that the photos see at least {LEAST_DEPRESSION_DEG:g} degrees below the horizon",
            hint=f"the points can be exported: epitransfer export {folder.root} --to points.laz",
        )  # fmt: skip


def build_surface(
    folder: RunFolder, points: PointDataset, selected: PointDataset, store: ArrayStore, work: Work
) -> Surface:
    """The surface through a selection of the points of a run. Its photos show how high a gap may be."""
    if not points.is_dense and (flight := load_posed_photos(folder)):
        return Surface.build(selected, work, store, eyes=locate_eyes(flight, load_transform(folder, points)))
    return Surface.build(selected, work, store, load_depth_maps(folder, points))


def load_depth_maps(folder: RunFolder, points: PointDataset) -> list[DepthMap]:
    """Those that dense points were made of, in the CRS of these points."""
    if not (points.is_dense and (flight := load_posed_photos(folder))):
        return []
    maps = list_depth_maps(flight, load_transform(folder, points), folder.output_path("dense") / DENSE_DEPTH)
    return [replace(one, previews=folder.cache) for one in maps]


def open_classes(folder: RunFolder, crs: CRS | None = None) -> ClassMap:
    """What the stage `classes` has made; `crs` is that of its options."""
    from epitransfer.pipeline.products.classes.class_map import ClassMap  # noqa: PLC0415 - a plain run needs no classes

    crs = crs or PointDataset(folder.output_path("points")).crs
    return ClassMap(folder.output_path(PRODUCTS["classes"]), folder.output_path(PRODUCTS["terrain"]), crs)


def open_surface(folder: RunFolder, points: PointDataset, work: Work, max_quality: int | None = None) -> Surface:
    """The surface through the points that `open_points` gave, in their CRS.

    It is that of the stage `surface`. Tiles that the stage has not made are computed when they are read.
    """
    selected = select_quality(_drop_far_points(folder, points), max_quality)
    made = (folder.output_path(PRODUCTS["surface"]),) if _is_surface_made(folder, selected) else ()
    store = ArrayStore((work.scratch / f"surface-{uuid.uuid4().hex}",), made)
    surface = build_surface(folder, points, selected, store, work)
    site = load_site(folder, selected)
    return surface.with_site(site) if site else surface


def measure_at_checkpoints(
    folder: RunFolder, configuration: Configuration, cut: SurfaceCut, work: Work
) -> dict[str, float]:
    """The errors of the heights of a delivered surface or terrain, m, by the names of the checkpoints."""
    points = load_points(folder, dense=can_use_dense_points(folder))
    cell = cut.cell_m and cut.cell_m / float(metres_per_unit(points.crs)[0])
    surface = open_surface(folder, points, work, cut.max_quality)
    configuration = with_product_sections(configuration)
    # Checkpoints beyond the site are in no file, whether or not the run has kept its outline.
    fill_holes = configuration.value("surface.fill_holes")
    if site := surface.site or find_site(folder, points, surface, work, fill_holes=fill_holes):
        surface = surface.with_site(site)
    in_enu_m = folder.facts.checkpoint_places_m
    in_crs = load_transform(folder, points).crs_from_enu(np.array([*in_enu_m.values()]))
    places = dict(zip(in_enu_m, in_crs, strict=True))
    if cut.product is Product.SURFACE:
        return surface.with_cell(cell).measure_errors(places)

    from epitransfer.pipeline.products.rasters.terrain import TerrainModel, build_terrain, cut_to_site  # noqa: PLC0415 - slow

    made = folder.output_path(PRODUCTS["terrain"])
    state = stage_state(STAGES["terrain"], folder, configuration)
    if not cut.max_quality and state.status == "fresh" and made.is_dir():
        terrain = TerrainModel.load(made, points.crs)
    else:
        try:
            terrain = build_terrain(surface.points, work)
        except EmptyResultError:
            # Without ground, no terrain is delivered.
            return {}
        if site and site.holes is not None:
            terrain = cut_to_site(terrain, site)
    return terrain.measure_errors(places, cell, surface.measure_errors(places))


def find_site(
    folder: RunFolder, points: PointDataset, surface: Surface, work: Work, *, fill_holes: bool
) -> SiteOutline | None:
    """The outline of the site, with its holes if the surface ends there. A wall or a room has no site around it."""
    from epitransfer.pipeline.products.rasters.ortho.views import outline_surface  # noqa: PLC0415 - slow

    with suppress(EmptyResultError):
        if flight := load_posed_photos(folder):
            site = outline_surface(flight, load_transform(folder, points), surface.points, surface, work)
            if site.share <= _LEAST_SHARE:
                return site.outline
            return site.outline.with_holes((surface.overview.measure_share(site.grid) > 0.5) | fill_holes)
    return None


def load_site(folder: RunFolder, points: PointDataset) -> SiteOutline | None:
    """The outline that the stage `surface` has found for these points, if any."""
    file = folder.output_path(PRODUCTS["surface"]) / SITE_FILE
    return SiteOutline.load(file) if _is_surface_made(folder, points) and file.exists() else None


def _is_surface_made(folder: RunFolder, points: PointDataset) -> bool:
    return bool(
        folder.facts.surface.points == identify_points(points)
        and folder.manifest["stages"]["surface"]["version"] == STAGES["surface"].version
    )
