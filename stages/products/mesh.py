"""mesh: fuses the depth maps into triangles, and textures these with the photos."""

from __future__ import annotations

from dataclasses import replace

from epitransfer.pipeline.core.errors import InputError, quote
from epitransfer.pipeline.core.export_settings import OWN_PRODUCT, ProductOptions
from epitransfer.pipeline.core.facts import MeshFacts, require
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH, PRODUCTS
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.depth.depth_files import depth_map_path
from epitransfer.pipeline.products.meshes.mesh_files import save_mesh
from epitransfer.pipeline.products.meshes.model import MeshInputs, build_mesh
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.settings import MeshConfig
from epitransfer.stages.engine.declared_run import DeclaredRun
from epitransfer.stages.engine.missing_sources import check_photos
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.engine.surfaces import (
    MARGIN_M,
    check_ground,
    load_mapped_photos,
    load_posed_photos,
    load_product_points,
    load_transform,
    open_surface,
)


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


def load_mesh_inputs(
    folder: RunFolder, points: PointDataset, transform: FrameTransform, surface: Surface
) -> MeshInputs:
    """The mapped photos; with dense points, also their depth maps."""
    if not load_posed_photos(folder):
        raise InputError(
            "E-EXPORT-73", "the run lacks its poses, which the mesh needs", where=str(folder.root),
            hint=f"epitransfer run --out {quote(folder.root)}",
        )  # fmt: skip
    flight = load_mapped_photos(folder)
    if not points.is_dense:
        return MeshInputs(flight, points, transform, surface)
    facts, maps = require(folder.facts.dense), folder.output_path("dense") / DENSE_DEPTH
    files = {name: depth_map_path(maps, name) for name in flight.refined_poses if name not in facts.frames_without_map}
    return MeshInputs(flight, points, transform, surface, files, facts.spacing_m, maps)
