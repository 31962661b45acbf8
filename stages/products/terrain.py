"""terrain: finds the bare ground among the points, and spans it under houses and trees (DTM)."""

from __future__ import annotations

from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, ProductOptions
from epitransfer.pipeline.core.facts import TerrainFacts
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.points.selection import describe_points, select_quality
from epitransfer.pipeline.products.rasters.terrain import add_unseen, build_terrain, cut_to_site
from epitransfer.pipeline.products.settings import TerrainConfig
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import check_ground, load_product_points, load_site, open_surface

# The ground filter looks 50 m far to tell a roof from a hill.
_MARGIN_M = 50.0


def run(config: TerrainConfig, context: Context, options: ProductOptions = OWN_PRODUCT) -> str:
    """Writes `products/terrain`: the layers of a `TerrainModel`."""
    del config
    folder = DeclaredRun(context)
    check_unit(folder.facts.ingest, "the terrain", folder.root)
    check_ground(folder)
    whole, points = load_product_points(folder, options, _MARGIN_M)
    terrain = build_terrain(points, context)
    if points.is_dense:
        terrain = add_unseen(terrain, open_surface(folder, whole, context, options.max_quality), context)
    if (site := load_site(folder, select_quality(whole, options.max_quality))) and site.holes is not None:
        terrain = cut_to_site(terrain, site)
    terrain.save(context.empty_output(PRODUCTS["terrain"]))
    cell_m = terrain.grid.cell * float(metres_per_unit(points.crs)[0])
    context.record_facts(TerrainFacts(cell_m=cell_m, ground_share=terrain.measured_share))
    return f"cells of {cell_m:.3g} m from {describe_points(points)}; ground in {terrain.measured_share:.0%} of the map"
