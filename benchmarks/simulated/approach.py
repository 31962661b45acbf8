"""A rendered approach from 100 m down to 3 m: each third of its photos in the whole flight, and mapped alone.

usage: python -m benchmarks.simulated.approach OUT

The camera looks 35 degrees down, along a glide of 30 degrees.
One drone keeps its speed, one slows down as it sinks, and one first cruises for half of its photos.
The log has the noise of RTK. All kept depths count.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
import pandas as pd
from scipy.spatial.transform import Rotation

import epitransfer
from benchmarks.simulated.dense_town import CAMERA, SITE, render
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.example.site import enu_from_flight_axes

_CAMERA = CAMERA.resize(800, 600)
_PHOTOS = 45
_TOP_M = 100.0
# The heights of the glide path. Where it is above the top, the drone flies level.
_PATHS_M = {
    "steady": np.linspace(_TOP_M, 3.0, _PHOTOS),
    "slowing": np.geomspace(_TOP_M, 3.0, _PHOTOS),
    "cruising": np.append(np.linspace(238.0, 106.0, 23), np.geomspace(_TOP_M, 3.0, 22)),
}
_PAD = (60.0, 3.0)  # on the axes of the example flight
_GLIDE_RAD, _PITCH_RAD = np.radians(30.0), np.radians(35.0)
_SIGMA_M, _SIGMA_DEG = 0.02, 0.2
_Poses = Mapping[str, CameraPose]


def _fly(heights_m: Floats) -> _Poses:
    pad = enu_from_flight_axes(np.array(_PAD))
    ahead = np.append(enu_from_flight_axes(np.add(_PAD, (1.0, 0.0))) - pad, 0.0)
    up = np.array([0.0, 0.0, 1.0])
    pad_m = np.append(pad, 200.0) - up * SITE.cast(np.append(pad, 200.0), np.array([[1e-6, 1e-6, -1.0]])).distance[0]
    forward = np.cos(_PITCH_RAD) * ahead - np.sin(_PITCH_RAD) * up
    right = np.cross(ahead, up)
    rotation = np.column_stack([right, np.cross(forward, right), forward])
    return {
        f"{number:02}": CameraPose(rotation, pad_m + min(height_m, _TOP_M) * up - height_m / np.tan(_GLIDE_RAD) * ahead)
        for number, height_m in enumerate(heights_m)
    }


def _write_flight(folder: Path, poses: _Poses) -> None:
    render(folder, poses, _CAMERA)
    log, rng = pd.read_csv(folder / "poses.csv"), np.random.default_rng(0)
    log[["x_m", "y_m", "z_m"]] += rng.normal(0.0, _SIGMA_M, (len(log), 3))
    turns = Rotation.from_rotvec(rng.normal(0.0, _SIGMA_DEG, (len(log), 3)), degrees=True)
    log[["qx", "qy", "qz", "qw"]] = (turns * Rotation.from_quat(log[["qx", "qy", "qz", "qw"]].to_numpy())).as_quat()
    log.to_csv(folder / "poses.csv", index=False)


def _map_depths(folder: Path, name: str, frames: Sequence[str], poses: _Poses) -> pd.DataFrame:
    """The depths of the points in each photo, with their true `error` and whether it `is_covered` by two sigmas."""
    epitransfer.run(
        photos=[folder / "photos" / f"{frame}.jpg" for frame in frames], logs=folder / "poses.csv",
        camera=folder / "camera.yaml", out=folder / name, last="fuse",
        settings={"ingest.pose_sigma_m": _SIGMA_M, "ingest.pose_sigma_deg": _SIGMA_DEG},
    )  # fmt: skip
    seen = pd.read_parquet(folder / name / "observations")
    for frame, own in seen.groupby("frame_id"):
        rays = _CAMERA.rays(own[["u", "v"]].to_numpy(float)) @ poses[frame].rotation.T
        seen.loc[own.index, "true_m"] = SITE.cast(poses[frame].centre, rays).distance
    off_m = (seen.depth_m - seen.true_m).abs()
    return seen.assign(error=off_m / seen.true_m, is_covered=off_m < 2.0 * seen.sigma_depth_m)


def _describe(depths: pd.DataFrame) -> str:
    counts = f"{depths.frame_id.nunique()} photos, {len(depths):>6} depths"
    return f"{counts}, AbsRel {depths.error.mean():.4f}, {depths.is_covered.mean():.0%} in two sigmas"


def main() -> None:
    """Prints two lines for each third."""
    for name, path_m in _PATHS_M.items():
        heights_m = np.minimum(path_m, _TOP_M)
        folder, poses = Path(sys.argv[1]) / name, _fly(path_m)
        if not folder.exists():
            _write_flight(folder, poses)
        whole = _map_depths(folder, "whole", list(poses), poses)
        for number, (frames, some_m) in enumerate(
            zip(np.split(np.array([*poses]), 3), np.split(heights_m, 3), strict=True)
        ):
            print(f"{name}, {some_m[0]:.0f} to {some_m[-1]:.0f} m")
            print(f"  whole  {_describe(whole[whole.frame_id.isin(frames)])}")
            print(f"  alone  {_describe(_map_depths(folder, f'third {number}', frames, poses))}", flush=True)


if __name__ == "__main__":
    main()
