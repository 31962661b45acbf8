"""surface: grids the points into the one surface model (DSM) that all other products read."""

from __future__ import annotations

from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, ProductOptions
from epitransfer.pipeline.core.facts import FlownCoverage, SurfaceFacts, require
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.points.selection import NearPoints, describe_points, select_quality
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.array_store import ArrayStore
from epitransfer.pipeline.products.rasters.coverage import describe_cover
from epitransfer.pipeline.products.rasters.flown_ground import FLOWN_FILE, find_flown_ground
from epitransfer.pipeline.products.rasters.ortho.views import sample_surface_points
from epitransfer.pipeline.products.rasters.placed_photos import place_photos
from epitransfer.pipeline.products.rasters.surface import Surface, identify_points
from epitransfer.pipeline.products.settings import SurfaceConfig
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import (
    MARGIN_M,
    SITE_FILE,
    build_surface,
    find_site,
    load_all_photos,
    load_posed_photos,
    load_product_points,
    load_transform,
)


def run(config: SurfaceConfig, context: Context, options: ProductOptions = OWN_PRODUCT) -> str:
    """Writes `products/surface`: the tiles, a coarse model of the whole map, and the outline of the site."""
    folder, output = DeclaredRun(context), context.empty_output(PRODUCTS["surface"])
    whole, near = load_product_points(folder, replace(options, max_quality=None), MARGIN_M)
    points = select_quality(whole, options.max_quality)
    surface = build_surface(folder, whole, points, ArrayStore((output,)), context)
    outside_share = 0.0
    if site := find_site(folder, whole, surface, context, fill_holes=config.fill_holes):
        site.save(output / SITE_FILE)
        if site.holes is not None:
            sample = sample_surface_points(surface, len(require(load_posed_photos(folder)).images), context)
            outside_share = site.measure_outside(numpy_columns(sample, ("x", "y")))
        surface = surface.with_site(site)
    surface.prepare(context, near.area)
    coverage = surface.count_coverage(near.area, context)
    cell_m = surface.grid.cell * float(metres_per_unit(points.crs)[0])
    missing_share = coverage.missing_share if surface.site else None
    if isinstance(whole, NearPoints):
        inside = (1.0 - outside_share) * points.rows
        outside_share = 1.0 - inside / select_quality(whole.with_far, options.max_quality).rows
    facts = SurfaceFacts(
        points=identify_points(points),
        cell_m=cell_m,
        missing_share=missing_share,
        covered_share=surface.measure_cover(near.area),
        outside_share=outside_share,
        **asdict(coverage),
    )
    if options == OWN_PRODUCT and surface.site and (flown := _measure_flown_ground(folder, surface, output, context)):
        facts |= SurfaceFacts(flown=flown)
    context.record_facts(facts)
    return f"cells of {cell_m:.3g} m from {describe_points(points)}; {coverage}{describe_cover(facts)}"


def _measure_flown_ground(folder: DeclaredRun, surface: Surface, output: Path, work: Work) -> FlownCoverage | None:
    """Writes what is covered and what is missing. None if two photos see no ground, or the run lacks its range."""
    depths = folder.facts.depth
    if not (depths.distance_m and (range_m := depths.near_m or depths.range_m)):
        return None
    area = None
    # Without that limit, another area of the exports must not make all products stale.
    if folder.setting("accept.tests_coverage") and (file := folder.setting("export.area")):
        from epitransfer.pipeline.products.measuring.areas import read_whole_area  # noqa: PLC0415 - it imports terrain and contours

        area = read_whole_area(Path(file), surface.points)
    flight, n_given = load_all_photos(folder)
    photos = list(place_photos(flight, load_transform(folder, surface.points)))
    ground = find_flown_ground(photos, surface, depths.distance_m, range_m, area, partial(work.map_each, label="views"))
    if not len(ground.covered):
        return None
    ground.save(output / FLOWN_FILE)
    return FlownCoverage(
        share=round(float(ground.covered.mean()), 4),
        is_of_area=area is not None,
        unplaced_share=0.0 if area else round(1.0 - len(photos) / n_given, 4),
    )
