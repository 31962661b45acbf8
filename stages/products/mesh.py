"""mesh: fuses the depth maps into triangles, and textures these with the photos."""

from __future__ import annotations

from dataclasses import replace

from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, ProductOptions
from epitransfer.pipeline.core.facts import MeshFacts
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.products.meshes.mesh_files import save_mesh
from epitransfer.pipeline.products.meshes.model import build_mesh
from epitransfer.pipeline.products.settings import MeshConfig
from epitransfer.stages.engine.archived_runs import check_photos
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.mesh_inputs import load_mesh_inputs
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import MARGIN_M, check_ground, load_product_points, load_transform, open_surface


def run(config: MeshConfig, context: Context, options: ProductOptions = OWN_PRODUCT) -> str:
    """Writes `products/mesh`: textured tiles in the local frame."""
    folder, output = DeclaredRun(context), context.empty_output(PRODUCTS["mesh"])
    check_photos(folder)
    whole, points = load_product_points(folder, options, MARGIN_M)
    if not points.is_dense:
        check_ground(folder)
    surface = open_surface(folder, whole, context, options.max_quality)
    inputs = load_mesh_inputs(folder, points, load_transform(folder, whole), surface)
    inputs = replace(inputs, only_subject=config.extent == "subject")
    cell_m = options.cell_m or config.cell_m
    model = build_mesh(inputs, cell_m, context, folder.cache, is_one_file=not options.has_levels, folder=output)
    save_mesh(model, output)
    facts = MeshFacts(
        cell_m=model.site.voxel_m,
        triangles=sum(tile.triangles for tile in model.tiles),
        unseen_share=model.unseen_share,
        is_reduced=model.is_reduced,
        finest_m=model.site.finest_m,
    )
    context.record_facts(facts)
    return model.describe()
