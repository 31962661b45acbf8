"""Loads from a run what its mesh is made of."""

from __future__ import annotations

from pathlib import Path

from pipeline.engine.facts import require
from pipeline.engine.run_folder import DENSE_DEPTH, RunFolder
from pipeline.engine.tables import count_rows, read_table
from pipeline.flight import Flight
from pipeline.geodesy.crs import FrameTransform
from pipeline.images.image_files import image_files
from pipeline.meshes.model import MeshInputs
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.ortho.views import mapped_frames
from pipeline.stereo.depth_files import depth_map_path
from stages.runs.archived_runs import check_photos
from stages.runs.results import check_unchanged

_TABLES = ("frames", "refined_cameras", "poses", "pairs")


def load_mesh_inputs(
    folder: RunFolder, points: PointDataset, transform: FrameTransform, surface: Path | None
) -> MeshInputs:
    """The mapped photos; with dense points, also their depth maps."""
    check_photos(folder)
    check_unchanged(folder, "depths", *_TABLES)
    tables, root = (
        {name: read_table(folder.output_path(name), name) for name in _TABLES},
        folder.facts.ingest.photo_root,
    )
    images = image_files(tables["frames"], root or "", folder.output_path("images"), folder.cache)
    flight = Flight.from_tables(tables, images)
    names = mapped_frames(count_rows(folder.output_path("depths"), ("pair_id", "method", "kept")), flight.pairs)
    if not points.is_dense:
        return MeshInputs(flight.subset(names), points, transform, surface)
    facts, maps = require(folder.facts.dense), folder.output_path("dense") / DENSE_DEPTH
    files = {name: depth_map_path(maps, name) for name in names if name not in facts.frames_without_map}
    return MeshInputs(flight.subset(names), points, transform, surface, files, facts.spacing_m)
