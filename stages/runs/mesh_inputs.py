"""Loads from a run what its mesh is made of."""

from __future__ import annotations

from pipeline.engine.errors import InputError, quote
from pipeline.engine.facts import require
from pipeline.engine.layout import DENSE_DEPTH
from pipeline.engine.run_folder import RunFolder
from pipeline.geodesy.crs import FrameTransform
from pipeline.meshes.model import MeshInputs
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.surface import Surface
from pipeline.stereo.depth_files import depth_map_path
from stages.runs.surfaces import load_mapped_photos, load_posed_photos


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
