"""The errors of points by range, on the paper's line at several heights: 20 degrees down, and a photo every 5 m.

usage: python -m benchmarks.simulated.far_range OUT

The photos are rendered. Only points of quality 1 to 3 count, and a point is wrong beyond 10 % of the depth.
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
import pandas as pd

import epitransfer
from benchmarks.simulated.dense_town import CAMERA, SITE, render
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.example.flight import simulate_trajectory

_HEIGHTS_M = (10, 15, 30, 60)
_PHOTOS = 8
_RANGES_M = (0, 30, 60, 90, 150, 1000)
_CAMERA = CAMERA.resize(1000, 750)
_WRONG_BEYOND = 0.1


def _fly(height_m: float) -> dict[str, CameraPose]:
    path = simulate_trajectory(SITE.terrain, 24, 0)
    centres = path.centre_in_enu_m[:_PHOTOS]
    above_ground_m = SITE.cast(centres[0], np.array([[0.001, 0.001, -1.0]])).distance[0]
    centres = centres + np.array([0.0, 0.0, height_m - above_ground_m])
    return {str(k): CameraPose(path.rotation_enu_from_cam[k], centres[k]) for k in range(_PHOTOS)}


def _map_line(height_m: float, folder: Path) -> pd.DataFrame:
    poses = _fly(height_m)
    if not folder.exists():
        render(folder, poses, _CAMERA)
    inputs = {"photos": folder / "photos", "logs": folder / "poses.csv", "camera": folder / "camera.yaml"}
    points = epitransfer.run(**inputs, out=folder / "run", last="fuse", jobs=1).points(max_quality=3).to_pandas()
    for frame, own in points.groupby("frame_id"):
        pose = poses[frame]
        rays = _CAMERA.rays(own[["u", "v"]].to_numpy(float))
        true_m = SITE.cast(pose.centre, rays @ pose.rotation.T).distance
        sights_m = own[["x", "y", "z"]].to_numpy() - pose.centre
        points.loc[own.index, "range_m"] = np.linalg.norm(sights_m, axis=1)
        points.loc[own.index, "error"] = np.abs(sights_m @ pose.rotation[:, 2] / true_m - 1.0)
    return points


def main() -> None:
    """Prints the number of points, their median error and the share of wrong ones, for each height and range."""
    for height_m in _HEIGHTS_M:
        points = _map_line(height_m, Path(sys.argv[1]) / str(height_m))
        for span, errors in points.error.groupby(pd.cut(points.range_m, _RANGES_M), observed=True):
            wrong_share = (errors > _WRONG_BEYOND).mean()
            print(f"{height_m} m high, {span} m: {len(errors)}, {errors.median():.2%}, {wrong_share:.1%}")


if __name__ == "__main__":
    main()
