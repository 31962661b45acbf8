"""Figures of a run in a local frame that was scored against depth images."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.files.digests import digest_file
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, camera_poses_from_table, numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.lidar.depth_images import read_depth_image
from epitransfer.pipeline.score.baseline_models import (
    BASELINES,
    BaselineOptions,
    FoundModel,
    find_model_folder,
    find_models,
)
from epitransfer.pipeline.score.metrics import error_sums, is_gross, metrics_by_name
from epitransfer.pipeline.score.reference import FrameDepthImage


def nearest_depths(image_m: Floats, pixels: Floats) -> Floats:
    """(n,) the nearest measurement within 1.5 px, if the nearest five agree to 10 %; else NaN.

    This rule shares nothing with `score`, so it shows whether the choice of pixels there hides errors.
    """
    rows, columns = np.nonzero(np.isfinite(image_m))
    if len(rows) < 5:
        return np.full(len(pixels), np.nan)
    distance, near = map(np.asarray, cKDTree(np.column_stack([columns, rows]), balanced_tree=False).query(pixels, k=5))
    depth = image_m[rows[near], columns[near]]
    return np.where((distance[:, 0] <= 1.5) & (depth.max(axis=1) <= 1.1 * depth.min(axis=1)), depth[:, 0], np.nan)


def default_figures(run: Path, depth_images: Path, units_per_m: float) -> dict[str, Any]:
    """The scores of the depths, the same by `nearest_depths`, and those of the fused points in their best photos."""
    metrics = json.loads((run / "scores" / "metrics.json").read_text(encoding="utf-8"))
    tables = {name: read_table(run / f"{name}.parquet", name) for name in ("frames", "refined_cameras")}
    lenses = Flight.from_tables(tables).cameras
    depths = pq.read_table(run / "depths", filters=[("method", "=", "epitransfer")])
    depth_m, ref_px = numpy_column(depths, "depth_m").astype(np.float64), numpy_columns(depths, ("u", "v"))
    frame, kept = numpy_column(depths, "frame_id"), numpy_column(depths, "kept")
    points = pq.read_table(run / "points", columns=["x", "y", "z", "u", "v", "frame_id", "quality"])
    xyz, pixels = numpy_columns(points, ("x", "y", "z")), numpy_columns(points, ("u", "v"))
    best_frame, worst = numpy_column(points, "frame_id"), numpy_column(points, "quality") == 4
    nearest = np.full(len(depth_m), np.nan)
    fused, reference = np.full((2, len(xyz)), np.nan)
    for name, pose in camera_poses_from_table(read_table(run / "poses.parquet", "poses")).items():
        image = read_depth_image(str(depth_images / f"{name}.png"), units_per_m)
        rows = (frame == name) & kept
        nearest[rows] = nearest_depths(image, ref_px[rows])
        rows = best_frame == name
        found = FrameDepthImage(lenses[name], image, metrics["truth"]["max_range_m"]).depths_at(pixels[rows])
        reference[rows] = np.where(found.valid, found.depth_m, np.nan)
        fused[rows] = (xyz[rows] - pose.centre) @ pose.rotation[:, 2]
    gross, published = is_gross(fused, reference), metrics["methods"]["epitransfer"]
    return {
        "depths": {**published["all"], "gross_share": published["gross_share"]["all"]},
        "nearest": _errors(depth_m, nearest),
        "calibration": metrics["calibration"],
        "reference_error": metrics["truth"]["error"],
        "points": {
            **_errors(fused, reference),
            "count": len(xyz),
            "quality_4": float(worst.mean()),
            "n_gross": int(gross.sum()),
            "quality_4_of_gross": float(worst[gross].mean()) if gross.any() else None,
        },
    }


def _errors(depth_m: Floats, reference_m: Floats) -> dict[str, Any]:
    depth, reference = depth_m[np.isfinite(reference_m)], reference_m[np.isfinite(reference_m)]
    gross = float(is_gross(depth, reference).mean()) if len(depth) else None
    return {**metrics_by_name(error_sums(depth, reference)[0]), "gross_share": gross}


@dataclass(frozen=True, slots=True)
class NetworkDepths:
    """The baselines of `score`, with their depth maps kept on disk by the checksums of weights and photo."""

    models: tuple[FoundModel, ...]
    folder: Path

    @staticmethod
    def installed(folder: Path) -> NetworkDepths:
        """Every baseline that has been downloaded."""
        return NetworkDepths(find_models([name for name in BASELINES if find_model_folder(name)]), folder)

    def at(self, model: FoundModel, photo: Path, pixels: Floats) -> Floats:
        """(n,) depths at pixels (n, 2), m."""
        from epitransfer.pipeline.score.baselines import predict_depth_maps, sample_bilinear  # noqa: PLC0415 - torch is slow

        file = self.folder / f"{model.sha256[:16]}-{digest_file(photo)[:16]}.npy"
        if not file.exists():
            self.folder.mkdir(parents=True, exist_ok=True)
            new = file.with_suffix(".new.npy")
            np.save(new, predict_depth_maps(BaselineOptions((model.baseline,), (model,)), photo)[model.baseline])
            new.replace(file)
        return sample_bilinear(np.load(file), pixels)


def paper_figures(run: Path, photos: Sequence[Path], networks: NetworkDepths) -> dict[str, Any]:
    """`all`, `common` and `kept_share` of the run's methods and of the networks, on the pixels of `score`."""
    table = pq.read_table(run / "scores" / "pixels.parquet")
    method, kept = numpy_column(table, "method"), numpy_column(table, "kept")
    every = np.where(kept, numpy_column(table, "depth_m"), np.nan)
    depths = {name: every[method == name] for name in dict.fromkeys(method)}
    table = table.filter(method == method[0])
    frame, pixels = numpy_column(table, "frame_id"), numpy_columns(table, ("u", "v"))
    for model in networks.models:
        depths[model.baseline] = np.full(len(frame), np.nan)
        for photo in photos:
            if (rows := frame == photo.stem).any():
                depths[model.baseline][rows] = networks.at(model, photo, pixels[rows])
    has = {name: np.isfinite(depth) for name, depth in depths.items()}
    common, reference = np.all(list(has.values()), axis=0), numpy_column(table, "reference_m")
    return {
        name: {
            "all": _errors(depth[has[name]], reference[has[name]]),
            "common": _errors(depth[common], reference[common]),
            "kept_share": float(has[name].mean()),
        }
        for name, depth in depths.items()
    }
