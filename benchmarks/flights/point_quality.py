"""Does `quality` mark the wrong sparse points, and only those? Compares each point with the true depth of its pixel.

`town` has nine rendered photos that look down. `line` is the paper's flight through the same town: 20 degrees down,
and a photo every 5 m. A point is wrong beyond the share of the depth in `limit`. At an outline, the truth of a
neighbouring pixel counts too. "caught" is the share of the wrong points that have quality 4, and "marked" that of the
right points. The limits of the grades were set on kitti, art and line.
"""

from __future__ import annotations

import argparse
import subprocess
from collections import Counter
from collections.abc import Mapping
from itertools import product
from pathlib import Path

import numpy as np
import pandas as pd

from benchmarks.flights import euroc_scan, kitti_scans
from benchmarks.flights.flight_data import CACHE, PROJECT
from benchmarks.flights.flights_table import add_run_options, print_heading, print_row
from benchmarks.simulated.dense_town import CAMERA, EXACT, POSES, SITE, render
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, camera_poses_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.example.flight import FORWARD, simulate_trajectory
from epitransfer.pipeline.example.renderer import camera_rays
from epitransfer.pipeline.example.solids import TOP, Building
from epitransfer.pipeline.inputs.readers.lidar.depth_images import read_depth_image
from epitransfer.pipeline.score.reference import FrameDepthImage

_PATH = simulate_trajectory(SITE.terrain, 24, 0)
_LINE = {
    f"{k}": CameraPose(_PATH.rotation_enu_from_cam[k], _PATH.centre_in_enu_m[k])
    for k in range(_PATH.leg.count(FORWARD))
}
_RENDERED = {"town": POSES, "line": _LINE}
WRONG_BEYOND = {"kitti": 0.1, "art": 0.01, "line": 0.05, "ddad": 0.1, "ddad_side": 0.1, "euroc": 0.1, "town": 0.01}
_UNITS_PER_M = {"euroc": euroc_scan.UNITS_PER_M, "art": 1e4}
_AROUND_PX = np.array([*product((-1, 0, 1), repeat=2)])
_RANGE_M = 90.0
# A wall or pole is visible if two photos show it in so many pixels, at a quarter of their size.
_VISIBLE_PX = 10
_COLUMNS = {"set": 10, "limit": 0, "compared": 0, "wrong": 0, "in 1": 6, "in 2": 6, "in 3": 6, "in 4": 6} | {
    "in 1 to 3": 0, "caught": 0, "marked": 0,
}  # fmt: skip


def list_inputs(name: str, out: Path) -> list[str | Path]:
    """The arguments of `run` for a set; a rendered one is written into `out` the first time."""
    if name not in _RENDERED:
        exact = (*EXACT[1:], "ingest.pose_sigma_m=0.00001") if name == "art" else ()
        return [PROJECT / "workflows" / "public" / f"{name}.toml", *(word for one in exact for word in ("--set", one))]
    if not (folder := out / f"{name}.in").exists():
        render(folder, _RENDERED[name])
    settings = [word for one in EXACT for word in ("--set", one)]
    return [
        "--photos",
        folder / "photos",
        "--logs",
        folder / "poses.csv",
        "--camera",
        folder / "camera.yaml",
        *settings,
    ]


def _read_true_depths(name: str, frame: str, camera: Camera, pixels: Floats) -> Floats:
    """(n, k) depths at and beside pixels (n, 2); NaN where they are not known."""
    around = (pixels[:, None] + _AROUND_PX).reshape(-1, 2)
    if name in _RENDERED:
        pose = _RENDERED[name][frame]
        return SITE.cast(pose.centre, CAMERA.rays(around) @ pose.rotation.T).distance.reshape(len(pixels), -1)
    if not (file := CACHE / name / "reference" / "depth" / f"{frame}.png").exists():
        return np.full((len(pixels), 1), np.nan)
    image = read_depth_image(str(file), _UNITS_PER_M.get(name, kitti_scans.UNITS_PER_M))
    if name == "art":
        column, row = np.rint(around).astype(np.int64).T
        return image[row, column].reshape(len(pixels), -1)
    found = FrameDepthImage(camera, image, _RANGE_M).depths_at(pixels)
    return np.where(found.valid, found.depth_m, np.nan)[:, None]


def compare_points(name: str, run: Path) -> pd.DataFrame:
    """The points of a run, with the `error` of each as a share of its true depth."""
    tables = {table: read_table(run / f"{table}.parquet", table) for table in ("frames", "refined_cameras")}
    cameras = Flight.from_tables(tables).cameras
    points = pd.read_parquet(run / "points").assign(error=np.nan)
    xyz, seen = points[["x", "y", "z"]].to_numpy(), points
    if name == "art":
        # Few of its photos have a truth, so any that shows a point counts.
        numbers = points[["tile"]].assign(point=points.groupby("tile").cumcount(), row=points.index)
        seen = pd.read_parquet(run / "observations").merge(numbers).set_index("row")
    poses = camera_poses_from_table(read_table(run / "poses.parquet", "poses"))
    for frame, own in seen.groupby("frame_id"):
        true_m = _read_true_depths(name, frame, cameras[frame], own[["u", "v"]].to_numpy(np.float64))
        depth_m = (xyz[own.index] - poses[frame].centre) @ poses[frame].rotation[:, 2]
        errors = np.fmin.reduce(np.abs(depth_m[:, None] / true_m - 1.0), axis=1)
        points.loc[own.index, "error"] = np.fmin(points.error[own.index], errors)
    return points


def _judge(name: str, points: pd.DataFrame) -> dict[str, str]:
    points = points[points.error.notna()]
    wrong, marked = points.error > WRONG_BEYOND[name], points.quality == 4
    shares = {f"in {quality}": wrong[points.quality == quality].mean() for quality in (1, 2, 3, 4)}
    shares |= {"in 1 to 3": wrong[~marked].mean(), "caught": marked[wrong].mean(), "marked": marked[~wrong].mean()}
    cells = {"set": name, "limit": f"{WRONG_BEYOND[name]:.0%}", "compared": str(len(points)), "wrong": str(wrong.sum())}
    return cells | {key: f"{share:.2%}" for key, share in shares.items() if np.isfinite(share)}


def _count_uprights(pose: CameraPose, rays: Floats) -> Counter[tuple[str, int, int]]:
    """How many of the rays (n, 3) end on each wall and pole within the range."""
    hits = SITE.cast(pose.centre, rays @ pose.rotation.T)
    is_near = hits.distance * np.linalg.norm(rays, axis=1) < _RANGE_M
    rows = is_near & (hits.object_id >= 0) & (hits.face != TOP)
    return Counter(
        ("walls", solid, face) if isinstance(SITE.solids[solid], Building) else ("poles", solid, 0)
        for solid, face in zip(hits.object_id[rows], hits.face[rows], strict=True)
    )


def _describe_uprights(poses: Mapping[str, CameraPose], confirmed: pd.DataFrame) -> str:
    rays = camera_rays(CAMERA)[::4, ::4].reshape(-1, 3)
    photos, measured = Counter(), set()
    for frame, pose in poses.items():
        photos.update(one for one, pixels in _count_uprights(pose, rays).items() if pixels >= _VISIBLE_PX)
        own = confirmed[confirmed.frame_id == frame]
        to_points = (own[["x", "y", "z"]].to_numpy() - pose.centre) @ pose.rotation
        is_on_it = np.abs(SITE.cast(pose.centre, to_points @ pose.rotation.T).distance - 1.0) < WRONG_BEYOND["town"]
        measured.update(_count_uprights(pose, to_points[is_on_it]))
    visible = {one for one, count in photos.items() if count >= 2}
    seen, missed = (Counter(kind for kind, _, _ in some) for some in (visible, visible - measured))
    return ", ".join(f"{missed[kind]} of {seen[kind]} {kind}" for kind in sorted(seen))


def main() -> None:
    """Brings the runs up to date, and prints their rows."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=[*WRONG_BEYOND], default=[*WRONG_BEYOND])
    add_run_options(parser, "runs/quality")
    options = parser.parse_args()
    print_heading(_COLUMNS)
    remarks = []
    for name in options.only:
        run = options.out / name
        if not options.score_only:
            words = ["run", *list_inputs(name, options.out), "--out", run, "--to", "fuse", "--jobs", str(options.jobs)]
            subprocess.run([*options.program, *words], check=True, capture_output=True)
        points = compare_points(name, run)
        print_row(_COLUMNS, _judge(name, points))
        if name in _RENDERED:
            missed = _describe_uprights(_RENDERED[name], points[points.quality < 4])
            remarks.append(f"{name}: {missed} have no confirmed point")
    print(*remarks, sep="\n")


if __name__ == "__main__":
    main()
