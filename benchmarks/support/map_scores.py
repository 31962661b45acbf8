"""How much of a flight became a map. Reads the files of a run directly, so it also scores other versions.

A photo is mapped if it is in a pair with at least 30 depths. Parts are the groups that such pairs connect. Coverage is
the share of a photo's 24 x 18 cells into which a point projects, as a mean over the photos with a pose. It ignores
distortion and occlusion, and says nothing about accuracy.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pycolmap
from matplotlib.figure import Figure
from numpy.typing import NDArray
from scipy.cluster.hierarchy import DisjointSet
from scipy.spatial.transform import Rotation
from scipy.stats import binned_statistic_2d

_CELLS = (24, 18)
_FEWEST_DEPTHS = 30
_ENOUGH_POINTS = 500_000
_Floats = NDArray[np.float64]


@dataclass(frozen=True, slots=True)
class PinholeView:
    """A photo with a pose."""

    world_from_cam: _Floats  # (3, 3)
    centre: _Floats  # (3,)
    focal_px: float
    principal_px: tuple[float, float]
    size_px: tuple[int, int]


@dataclass(frozen=True, slots=True)
class MapScore:
    """The extent of a map."""

    parts: list[int]  # Photos of each part, largest first
    points: int
    coverage: float


def measure_coverage(points: _Floats, views: Iterable[PinholeView]) -> float:
    """The mean share of a photo's cells that contain one of the points (n, 3)."""
    points = points[:: max(1, len(points) // _ENOUGH_POINTS)]
    shares = []
    for view in views:
        in_cam = (points - view.centre) @ view.world_from_cam
        ahead = in_cam[in_cam[:, 2] > 0.0]
        cells = (ahead[:, :2] / ahead[:, 2:] * view.focal_px + view.principal_px) * _CELLS / view.size_px
        filled = np.zeros(_CELLS, bool)
        filled[tuple(cells[((cells >= 0) & (cells < _CELLS)).all(axis=1)].astype(int).T)] = True
        shares.append(filled.mean())
    return float(np.mean(shares))


def stage_facts(run: Path, stage: str) -> dict[str, Any]:
    """What a stage recorded; empty if it did not finish."""
    manifest = run / "manifest.json"
    stages = json.loads(manifest.read_bytes())["stages"] if manifest.exists() else {}
    return stages.get(stage, {}).get("facts", {})


def read_views(run: Path) -> dict[str, PinholeView]:
    """The refined photos by frame, in ENU."""
    frames = pd.read_parquet(run / "frames.parquet", columns=["frame_id", "camera_id"])
    cameras = pd.read_parquet(
        run / "refined_cameras.parquet", columns=["camera_id", "fx", "cx", "cy", "width", "height"]
    )
    rows = pd.read_parquet(run / "poses.parquet").merge(frames).merge(cameras, on="camera_id")
    return {
        row.frame_id: PinholeView(
            Rotation.from_quat([row.qx, row.qy, row.qz, row.qw]).as_matrix(),
            np.array([row.east_m, row.north_m, row.up_m]),
            row.fx,
            (row.cx, row.cy),
            (row.width, row.height),
        )
        for row in rows.itertuples()
    }


def find_parts(run: Path) -> list[set[str]]:
    """The frames of each part, largest first."""
    kept = [("kept", "=", True), ("method", "=", "epitransfer")]
    depths = pd.read_parquet(run / "depths", columns=["pair_id"], filters=kept).pair_id.value_counts().to_dict()
    groups = DisjointSet()
    for pair in pd.read_parquet(run / "pairs.parquet").itertuples():
        if depths.get(pair.pair_id, 0) >= _FEWEST_DEPTHS:
            groups.add(pair.ref_frame_id)
            groups.add(pair.src_frame_id)
            groups.merge(pair.ref_frame_id, pair.src_frame_id)
    return sorted(groups.subsets(), key=len, reverse=True)


def score_run(run: Path, picture: Path | None = None) -> MapScore | None:
    """Scores a run and draws its map from above; None if it has no points."""
    if not (run / "points").exists():
        return None
    views, parts = read_views(run), find_parts(run)
    points = pd.read_parquet(run / "points", columns=["frame_id", "u", "v", "depth_m", *"xyz", "red", "green", "blue"])
    enu_m = np.empty((len(points), 3))
    for frame, rows in points.groupby("frame_id", observed=True):
        view = views[frame]
        rays = np.insert((rows[["u", "v"]].to_numpy(float) - view.principal_px) / view.focal_px, 2, 1.0, axis=1)
        enu_m[rows.index] = view.centre + (rays * rows[["depth_m"]].to_numpy()) @ view.world_from_cam.T
    if picture:
        _draw_top_view(points, enu_m, views, parts, picture)
    return MapScore([len(part) for part in parts], len(points), measure_coverage(enu_m, views.values()))


def score_colmap(models: Path) -> MapScore | None:
    """Scores all models in a folder together; None if there is none."""
    photos, coverage, points = [], [], 0
    for folder in sorted(models.glob("[0-9]*")):
        model = pycolmap.Reconstruction(folder)
        views = [
            PinholeView(
                image.cam_from_world().inverse().rotation.matrix(),
                image.projection_center(),
                image.camera.mean_focal_length(),
                (image.camera.principal_point_x, image.camera.principal_point_y),
                (image.camera.width, image.camera.height),
            )
            for image in map(model.image, model.reg_image_ids())
        ]
        xyz = np.array([point.xyz for point in model.points3D.values()]).reshape(-1, 3)
        photos.append(len(views))
        coverage.append(measure_coverage(xyz, views))
        points += len(xyz)
    return (
        MapScore(sorted(photos, reverse=True), points, float(np.average(coverage, weights=photos))) if photos else None
    )


def _draw_top_view(
    points: pd.DataFrame, enu_m: _Floats, views: dict[str, PinholeView], parts: list[set[str]], picture: Path
) -> None:
    xy = points[["x", "y"]].to_numpy()
    xy, middle_m = xy - xy.mean(axis=0), enu_m[:, :2].mean(axis=0)
    # Poses are in ENU and points in the map's CRS. The points, known in both, give the turn between the two.
    left, _, right = np.linalg.svd((enu_m[:, :2] - middle_m).T @ xy)
    cameras = (np.array([view.centre[:2] for view in views.values()]) - middle_m) @ left @ right
    shown = np.vstack([np.percentile(xy, [0.5, 99.5], axis=0), cameras])
    margin = 0.03 * np.ptp(shown, axis=0).max()
    low, high = shown.min(axis=0) - margin, shown.max(axis=0) + margin
    cell = (high - low).max() / np.clip(np.sqrt(len(xy)), 50, 500)
    x, y = (np.arange(start, end + cell, cell) for start, end in zip(low, high, strict=True))
    values = points[["red", "green", "blue", "z"]].to_numpy(float).T
    grid = binned_statistic_2d(*xy.T, values, bins=[x, y]).statistic.T
    figure = Figure(figsize=(13, 6.5), layout="constrained")
    colour, height = figure.subplots(1, 2, sharex=True, sharey=True)
    place = {"origin": "lower", "extent": (x[0], x[-1], y[0], y[-1])}
    colour.imshow(np.nan_to_num(grid[..., :3], nan=255).astype(np.uint8), **place)
    heights = height.imshow(grid[..., 3], cmap="turbo", clim=np.percentile(points.z, [1, 99]), **place)
    figure.colorbar(heights, label="height (m)")
    part_of = {frame: number for number, part in enumerate(parts) for frame in part}
    part = np.array([part_of.get(frame, -1) for frame in views])
    for label, style, rows in (
        ("largest part", "b.", part == 0),
        ("other parts", "m^", part > 0),
        ("not mapped", "rx", part < 0),
    ):
        colour.plot(*cameras[rows].T, style, label=f"{label}: {rows.sum()}")
    figure.legend(loc="outside lower center", ncols=3, title="photos with a pose")
    figure.suptitle(f"{picture.stem}: {len(points):,} points; metres from their mean")
    figure.savefig(picture, dpi=90)
