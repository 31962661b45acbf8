"""surface: grids the points into the one surface model (DSM) that all other products read."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, replace

from pipeline.engine.declared_run import DeclaredRun
from pipeline.engine.errors import EmptyResultError
from pipeline.engine.export_settings import OWN_PRODUCT, ProductOptions
from pipeline.engine.facts import SurfaceFacts
from pipeline.engine.manifests import PRODUCTS
from pipeline.engine.stage import Context
from pipeline.flight import numpy_columns
from pipeline.geodesy.units import metres_per_unit
from pipeline.points.selection import NearPoints, describe_points, select_quality
from pipeline.rasters.array_store import ArrayStore
from pipeline.rasters.coverage import describe_cover
from pipeline.rasters.ortho.views import outline_surface, sample_surface_points
from pipeline.rasters.surface import Surface, identify_points
from stages.runs.settings import SurfaceConfig
from stages.runs.surfaces import (
    MARGIN_M,
    SITE_FILE,
    load_depth_maps,
    load_posed_photos,
    load_product_points,
    load_transform,
)

# The surface ends with the site if that has this share of the points. Photos from the ground look down on fewer.
_LEAST_SHARE = 0.5


def run(config: SurfaceConfig, context: Context, options: ProductOptions = OWN_PRODUCT) -> str:
    """Writes `products/surface`: the tiles, a coarse model of the whole map, and the outline of the site."""
    folder, output = DeclaredRun(context), context.empty_output(PRODUCTS["surface"])
    whole, near = load_product_points(folder, replace(options, max_quality=None), MARGIN_M)
    points = select_quality(whole, options.max_quality)
    surface = Surface.build(points, context, ArrayStore((output,)), load_depth_maps(folder, whole))
    outside_share = 0.0
    # The surface of a wall or a room has no site around it.
    with suppress(EmptyResultError):
        if flight := load_posed_photos(folder):
            site = outline_surface(flight, load_transform(folder, whole), points, surface, context)
            outline = site.outline
            if site.share > _LEAST_SHARE:
                outline = outline.with_holes((surface.overview.measure_share(site.grid) > 0.5) | config.fill_holes)
                sample = sample_surface_points(surface, len(flight.images), context)
                outside_share = outline.measure_outside(numpy_columns(sample, ("x", "y")))
            outline.save(output / SITE_FILE)
            surface = surface.with_site(outline)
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
    context.record_facts(facts)
    return f"cells of {cell_m:.3g} m from {describe_points(points)}; {coverage}{describe_cover(facts)}"
