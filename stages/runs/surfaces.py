"""Opens the kept surface of a run."""

from __future__ import annotations

from pipeline.engine.run_folder import DENSE_DEPTH, RunFolder
from pipeline.engine.tables import read_table
from pipeline.engine.work import Work
from pipeline.flight import Flight
from pipeline.images.image_files import image_files
from pipeline.points.geoparquet import PointDataset
from pipeline.points.reprojection import points_transform
from pipeline.points.selection import select_quality
from pipeline.rasters.surface import Surface, SurfaceSource
from pipeline.rasters.unseen import list_depth_maps
from stages.runs.results import check_unchanged
from stages.runs.workflow import stored_configuration

_POSES = ("frames", "refined_cameras", "poses")


def load_posed_photos(folder: RunFolder) -> Flight | None:
    """The photos with their refined cameras and poses; None for a run that was cut down to its points."""
    if not all(folder.output_path(name).exists() for name in _POSES):
        return None
    check_unchanged(folder, *_POSES)
    tables = {name: read_table(folder.output_path(name), name) for name in _POSES}
    root = folder.facts.ingest.photo_root or ""
    return Flight.from_tables(tables, image_files(tables["frames"], root, folder.output_path("images"), folder.cache))


def open_surface(folder: RunFolder, points: PointDataset, work: Work, max_quality: int | None = None) -> Surface:
    """The surface through the points that `open_points` gave, in their CRS."""
    maps = []
    if points.is_dense and (flight := load_posed_photos(folder)):
        transform = points_transform(points, stored_configuration(folder).value("ingest.geoid"), folder.facts)
        maps = list_depth_maps(flight, transform, folder.output_path("dense") / DENSE_DEPTH)
    source = SurfaceSource.of_run(folder.cache, folder.manifest.get("stages", {}), points, maps)
    return Surface.open(select_quality(points, max_quality), work, source)
