"""Writes what a run knows of its photos: model, depths, lens and pairs. Each function returns a line on its file."""

from __future__ import annotations

from epitransfer.pipeline.core.errors import InputError, UsageError, quote
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.points.selection import select_area, select_quality
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.pipeline.products.exports.colmap_model import ModelPoints
from epitransfer.pipeline.products.exports.lens_file import find_refined_lenses
from epitransfer.stages.commands.export_job import ExportJob
from epitransfer.stages.commands.export_report import open_finished_stages
from epitransfer.stages.engine.results import check_unchanged, open_result
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_transform

_TRACKS = ("frames", "refined_cameras", "poses", "observations")


def export_model(job: ExportJob) -> str:
    """Writes a COLMAP model."""
    run, request = job.reader.run, job.request
    open_result(run, "refine", "poses", _TRACKS)
    has_points = request.area or (_points_fit_poses(job.run) and job.run.output_path("points").is_dir())
    mapped = _open_tracked_points(job) if has_points else None
    images, count = job.write(run, request.to, mapped, overwrite=request.overwrite, provenance=job.provenance)
    if mapped is None:
        say(f"note: the model gets its points and georeference from fuse: epitransfer run --out {run}")
    return f"{images} images, {count} points"


def export_depths(job: ExportJob) -> str:
    """Writes the sparse depths of each photo."""
    run, request = job.reader.run, job.request
    mapped = _open_tracked_points(job)
    check_unchanged(job.run, *_TRACKS)
    if not _points_fit_poses(job.run):
        raise InputError(
            "E-EXPORT-61", "the points are older than the poses", where=str(run),
            hint=f"epitransfer run --out {quote(run)}",
        )  # fmt: skip
    photos, count = job.write(
        run, request.to, mapped, overwrite=request.overwrite, provenance=job.provenance, max_depth_m=request.max_depth
    )
    return f"{pluralize(count, 'depth')} in {pluralize(photos, 'photo')}"


def _open_tracked_points(job: ExportJob) -> ModelPoints:
    # Only for its error: the tracks need the rows of all points.
    select_quality(select_area(job.points, job.area), job.request.max_quality)
    return ModelPoints(job.points, load_transform(job.run, job.points), job.request.max_quality, job.area)


def _points_fit_poses(folder: RunFolder) -> bool:
    records = folder.manifest.get("stages", {})
    return records.keys() >= {"refine", "fuse"} and not replaced_inputs(records, "fuse")


def export_camera(job: ExportJob) -> str:
    """Writes the refined lens that took most photos."""
    run, names = job.reader.run, ("frames", "poses", "cameras", "refined_cameras")
    refined = open_result(run, "refine", "lenses", names).facts.refine
    tables = {name: read_table(job.run.output_path(name), name) for name in names if refined.frames_refined}
    if not (lenses := tables and find_refined_lenses(tables, refined.focal_lengths)):
        raise UsageError(
            "E-EXPORT-16", "no lens was refined", where=str(run), expected="a run whose flight was refined as a whole",
            hint=f"epitransfer run --out {quote(run)} --set refine.mode=flight",
        )  # fmt: skip
    lens, *others = lenses
    if others:
        left_out = ", ".join(f"{one.camera_id} ({pluralize(one.photos, 'photo')})" for one in others)
        say(f"note: writing {lens.camera_id}, which took most photos; not {left_out}")
    if not lens.is_determined:
        say(
            "warning: this flight did not determine the focal length: it is hardly better known than before. "
            "A flight with oblique photos, or at two heights, determines it"
        )
    with job.new_file() as path:
        job.write(lens, path)
    focal = f"focal length {lens.camera.fx:.1f} ± {lens.sigmas.focal * lens.camera.fx:.1f} px"
    doubt = "" if lens.is_determined else ", not determined by this flight"
    return f"lens of {lens.camera_id} from {pluralize(lens.photos, 'photo')}; {focal}{doubt}"


def export_pair(job: ExportJob) -> str:
    """Draws a pair of photos with its matches."""
    stages = open_finished_stages(job.run)
    if "matches" not in stages.paths:
        raise InputError(
            "E-EXPORT-62", "the run has no matches that fit its pairs", where=str(job.reader.run),
            hint=f"epitransfer run --out {quote(job.reader.run)} --to match",
        )  # fmt: skip
    with job.new_file() as path:
        return str(job.write(stages, job.request.pair, path))
