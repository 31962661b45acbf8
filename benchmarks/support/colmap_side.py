"""COLMAP's own way from photos to poses and points: extract, match all pairs, map incrementally.

usage: python -m benchmarks.support.colmap_side PHOTOS WORK THREADS [RUN]

WORK is an empty folder, where the database, the largest model and the seconds of each step are left. All options are
COLMAP's defaults but the processor instead of a graphics card, the threads and the seeds. With RUN its camera is given
and held; without, COLMAP takes the focal length from the tags and calibrates its default model by itself.
"""

from __future__ import annotations

import json
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pycolmap

from pipeline.engine.tables import read_table
from pipeline.flight import cameras_from_table
from pipeline.geometry.arrays import AnyArray, Bools, Floats
from pipeline.geometry.cameras import Camera

MODEL = "FULL_OPENCV"
SEED = 0


def parameters(camera: Camera) -> list[float]:
    """COLMAP's parameters of a pinhole or Brown camera; its first pixel's centre is (0.5, 0.5)."""
    if camera.model not in ("pinhole", "brown"):
        raise ValueError(f"a {camera.model} camera has no {MODEL} form")
    k1, k2, p1, p2, k3, k4, k5, k6 = (*camera.distortion, *([0.0] * 8))[:8]
    return [camera.fx, camera.fy, camera.cx + 0.5, camera.cy + 0.5, k1, k2, p1, p2, k3, k4, k5, k6]


@dataclass(frozen=True, slots=True)
class Observed:
    """Depths of points in photos that show them."""

    frame_id: AnyArray  # (n,) names
    pixels: Floats  # (n, 2)
    depth_m: Floats  # (n,) in that photo's camera, at the pose as logged

    def where(self, rows: Bools) -> Observed:
        """Some of them."""
        return Observed(self.frame_id[rows], self.pixels[rows], self.depth_m[rows])


def colmap_observations(model: pycolmap.Reconstruction, run: Path) -> tuple[Observed, Bools]:
    """COLMAP's points in every photo of their tracks, and which of these is the point's nearest view."""
    frames = read_table(run / "frames.parquet", "frames")
    names = dict(zip(frames.column("image").to_pylist(), frames.column("frame_id").to_pylist(), strict=True))
    ids, pixels, depths, points = [], [], [], []
    for image in model.images.values():
        pose = image.cam_from_world().matrix()
        seen = [point for point in image.points2D if point.has_point3D()]
        xyz = np.array([model.points3D[point.point3D_id].xyz for point in seen]).reshape(-1, 3)
        ids += [names[image.name]] * len(seen)
        # Its first pixel's centre is (0.5, 0.5).
        pixels.append(np.array([point.xy for point in seen]).reshape(-1, 2) - 0.5)
        depths.append(xyz @ pose[2, :3] + pose[2, 3])
        points += [point.point3D_id for point in seen]
    depth, point = np.concatenate(depths), np.array(points)
    order = np.lexsort([depth, point])
    nearest = np.zeros(len(depth), bool)
    nearest[order[np.append(True, np.diff(point[order]) != 0)]] = True
    return Observed(np.array(ids, object), np.concatenate(pixels), depth), nearest


def extract(database: Path, photos: Path, threads: int, run: Path | None) -> None:
    """SIFT on the processor."""
    reader = pycolmap.ImageReaderOptions()
    if run is not None:
        (camera,) = cameras_from_table(read_table(run / "cameras.parquet", "cameras")).values()
        reader.camera_model = MODEL
        reader.camera_params = ",".join(repr(value) for value in parameters(camera))
    options = pycolmap.FeatureExtractionOptions()
    options.num_threads, options.use_gpu = threads, False
    mode, device = pycolmap.CameraMode.SINGLE, pycolmap.Device.cpu
    pycolmap.extract_features(
        database, photos, camera_mode=mode, reader_options=reader, extraction_options=options, device=device
    )


def match(database: Path, threads: int) -> None:
    """All pairs, with COLMAP's own verification."""
    options = pycolmap.FeatureMatchingOptions()
    options.num_threads, options.use_gpu = threads, False
    verification = pycolmap.TwoViewGeometryOptions()
    verification.ransac.random_seed = SEED
    pycolmap.match_exhaustive(
        database, matching_options=options, verification_options=verification, device=pycolmap.Device.cpu
    )


def reconstruct(database: Path, photos: Path, out: Path, threads: int, *, held: bool) -> None:
    """Incremental mapping; leaves the model of most images in OUT."""
    options = pycolmap.IncrementalPipelineOptions()
    options.num_threads, options.random_seed = threads, SEED
    if held:
        options.ba_refine_focal_length = options.ba_refine_extra_params = options.ba_refine_principal_point = False
    made = out.with_name("models")
    made.mkdir()
    models = pycolmap.incremental_mapping(database, photos, made, options=options)
    if not models:
        raise RuntimeError("COLMAP found no model")
    out.mkdir()
    max(models.values(), key=lambda model: model.num_reg_images()).write(out)


def main(photos: Path, work: Path, threads: int, run: Path | None) -> None:
    """Leaves the model in WORK/model and the seconds in WORK/seconds.json."""
    database = work / "database.db"
    marks = [time.perf_counter()]
    extract(database, photos, threads, run)
    marks.append(time.perf_counter())
    match(database, threads)
    marks.append(time.perf_counter())
    reconstruct(database, photos, work / "model", threads, held=run is not None)
    marks.append(time.perf_counter())
    steps = ("extract", "match", "map")
    seconds = {name: end - start for name, start, end in zip(steps, marks[:-1], marks[1:], strict=True)}
    (work / "seconds.json").write_text(json.dumps(seconds), encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) not in (4, 5):
        sys.exit("usage: python -m benchmarks.support.colmap_side PHOTOS WORK THREADS [RUN]")
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4]) if len(sys.argv) == 5 else None)
