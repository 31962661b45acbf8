"""terrain: finds the bare ground among the points, and spans it under houses and trees (DTM)."""

from __future__ import annotations

from pipeline.engine.declared_run import DeclaredRun
from pipeline.engine.export_settings import OWN_PRODUCT, ProductOptions
from pipeline.engine.facts import TerrainFacts
from pipeline.engine.layout import PRODUCTS
from pipeline.engine.lengths import check_unit
from pipeline.engine.stage import Context
from pipeline.geodesy.units import metres_per_unit
from pipeline.points.selection import describe_points, select_quality
from pipeline.rasters.terrain import add_unseen, build_terrain, cut_to_site
from stages.runs.settings import TerrainConfig
from stages.runs.surfaces import check_ground, load_product_points, load_site, open_surface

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
