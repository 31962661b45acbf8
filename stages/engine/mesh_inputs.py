"""Loads from a run what its mesh is made of."""

from __future__ import annotations

from epitransfer.pipeline.core.errors import InputError, quote
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.files.depth_files import depth_map_path
from epitransfer.pipeline.core.files.layout import DENSE_DEPTH
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.products.meshes.model import MeshInputs
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_mapped_photos, load_posed_photos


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
