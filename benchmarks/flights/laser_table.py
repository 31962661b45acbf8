"""Sparse depths and points against the lasers of three drives and a room, with COLMAP's points beside them.

"Calibrated" is after one rotation, shift and scale of the laser, which are fitted to the program's own points.
"The data's own" is the AbsRel that this correction has itself: a perfect method would get it from the raw laser.
"""

from __future__ import annotations

import argparse
import subprocess
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import laspy
import numpy as np
import pandas as pd
import pycolmap
from scipy.spatial.transform import Rotation

from benchmarks.flights import euroc_scan
from benchmarks.flights.flight_data import CACHE, PROJECT
from benchmarks.flights.flights_table import add_run_options, measure_colmap, print_heading, print_row
from benchmarks.flights.laser_truth import Laser, Returns
from benchmarks.flights.panda_scans import Kind
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import camera_poses_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.inputs.readers.lidar.depth_images import read_depth_image
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration

_SETS = ("kitti", "panda_front", "panda_oblique", "euroc")
_ERRORS = dict.fromkeys(("set", "what"), 14) | dict.fromkeys(
    ("as scored", "calibrated", "the data's own", "obstacles", "stray"), 0
)
_QUALITIES = {"set": 14} | dict.fromkeys(("quality 1", "2", "3", "4", "best 90 %"), 22)
# KITTI's camera is 1.65 m above the road.
_KITTI_GROUND_BELOW_M = 1.3
_NEAREST_M = 0.5
_EUROC_STEP_PX = 3
_Poses = Mapping[str, CameraPose]


def _read_logged_poses(name: str) -> dict[str, CameraPose]:
    if name == "euroc":
        frames = [photo.stem for photo in sorted((CACHE / name / "photos").iterdir())]
        poses = euroc_scan.true_poses(np.loadtxt(CACHE / name / "trajectory.txt"), frames)
        return {frame: CameraPose(rotation, centre) for frame, (centre, rotation) in poses.items()}
    poses = {}
    for row in pd.read_csv(CACHE / name / "poses.csv").itertuples():
        rotation = Rotation.from_quat([row.qx, row.qy, row.qz, row.qw])
        poses[Path(row.image).stem] = CameraPose(rotation.as_matrix(), np.array([row.x_m, row.y_m, row.z_m]))
    return poses


def _read_returns(name: str, frame: str, pose: CameraPose, camera: Camera) -> Returns:
    reference = CACHE / name / "reference"
    if name == "euroc":
        depth_m = read_depth_image(str(reference / "depth" / f"{frame}.png"), euroc_scan.UNITS_PER_M)
        rows, columns = _EUROC_STEP_PX * np.argwhere(depth_m[::_EUROC_STEP_PX, ::_EUROC_STEP_PX] > 0.0).T
        rays = camera.rays(np.column_stack([columns, rows]).astype(np.float64))
        return Returns(rays * depth_m[rows, columns, None], np.full(len(rays), Kind.OBSTACLE))
    if name == "kitti":
        points = (laspy.read(reference / "scans" / f"{frame}.laz").xyz - pose.centre) @ pose.rotation
        return _keep_in_view(points, np.where(points[:, 1] > _KITTI_GROUND_BELOW_M, Kind.GROUND, Kind.OBSTACLE), camera)
    with np.load(reference / "returns" / f"{frame}.npz") as file:
        return _keep_in_view(file["points"].astype(np.float64), file["kinds"], camera)


def _keep_in_view(points: Floats, kinds: Ints, camera: Camera) -> Returns:
    rows = np.flatnonzero(points[:, 2] > _NEAREST_M)
    pixels = camera.project(points[rows])
    rows = rows[np.all((pixels > 0.0) & (pixels < (camera.width - 1, camera.height - 1)), axis=1)]
    return Returns(points[rows], kinds[rows])


def read_laser(name: str) -> Laser:
    """The laser of a set as its publisher gives it."""
    camera = read_calibration(str(CACHE / name / "camera.yaml")).camera
    poses = _read_logged_poses(name)
    return Laser(camera, {frame: _read_returns(name, frame, pose, camera) for frame, pose in poses.items()})


def _calibrate_laser(name: str, laser: Laser, points: pd.DataFrame, poses: _Poses) -> Laser:
    """The laser that fits a map best. The scan of the room stands still, so the map's own poses look at it."""
    if name == "euroc":
        logged = _read_logged_poses(name)
        both = {frame: (pose, poses[frame]) for frame, pose in logged.items() if frame in poses}
        laser = replace(laser, returns={frame: laser.returns[frame] for frame in both}, poses=both)
    return laser.calibrate(points)


def read_sightings(run: Path) -> pd.DataFrame:
    """Each point of a run in each photo that shows it; `is_best` marks the photo that `points` names."""
    points = pd.read_parquet(run / "points", columns=["tile", "frame_id", "quality"])
    points = points.astype({"tile": str}).rename(columns={"frame_id": "best"})
    points["point"] = points.groupby("tile").cumcount()
    seen = pd.read_parquet(run / "observations").astype({"tile": str, "frame_id": str}).merge(points)
    return seen.assign(is_best=seen.frame_id == seen.best.astype(str))


def _read_colmap(name: str) -> tuple[pd.DataFrame, _Poses]:
    """The sightings and poses of COLMAP's largest model, after a similarity to the logged positions."""
    models = map(pycolmap.Reconstruction, (CACHE / name / "colmap" / "models").iterdir())
    model = max(models, key=pycolmap.Reconstruction.num_reg_images)
    logged = _read_logged_poses(name)
    images = {Path(image.name).stem: image for image in model.images.values() if image.has_pose}
    frames = [frame for frame in logged if frame in images]
    own_m = np.array([images[frame].projection_center() for frame in frames])
    logged_m = np.array([logged[frame].centre for frame in frames])
    model.transform(pycolmap.estimate_sim3d(own_m, logged_m))

    rows = []
    poses = {}
    for frame in frames:
        image = model.images[images[frame].image_id]
        pose = poses[frame] = CameraPose(image.cam_from_world().rotation.matrix().T, image.projection_center())
        for feature in image.get_observation_points2D():
            depth_m = (model.points3D[feature.point3D_id].xyz - pose.centre) @ pose.rotation[:, 2]
            rows.append((frame, *(feature.xy - 0.5), depth_m, feature.point3D_id))
    seen = pd.DataFrame(rows, columns=["frame_id", "u", "v", "depth_m", "point"])
    nearest = seen.groupby("point").depth_m.transform("min")
    return seen.assign(is_best=seen.depth_m == nearest), poses


def _percent(share: float, digits: int = 2) -> str:
    return f"{100.0 * share:.{digits}f}"


def _score_depths(depths: pd.DataFrame, raw: Laser, calibrated: Laser) -> dict[str, str]:
    before = raw.compare(depths)
    after = calibrated.compare(depths)
    return {
        "as scored": _percent(before.error.abs().mean()),
        "calibrated": _percent(after.error.abs().mean()),
        "the data's own": _percent((after.true_m / before.true_m - 1.0).abs().mean()),
    }


def _score_points(seen: pd.DataFrame, raw: Laser, calibrated: Laser) -> dict[str, str]:
    """Errors are those in each point's best photo."""
    cells = _score_depths(seen[seen.is_best], raw, calibrated)
    # The scan of the room has only its flat surfaces.
    if not calibrated.poses:
        cells["obstacles"] = _percent(calibrated.cover_obstacles(seen), 1)
    return cells | {"stray": _percent(calibrated.compare(seen).is_stray.mean())}


def _score_qualities(points: pd.DataFrame, calibrated: Laser) -> dict[str, str]:
    """For each quality: the number of points, their AbsRel, and the share within two sigmas."""
    compared = calibrated.compare(points).dropna(subset="error")
    compared = compared.assign(error=compared.error.abs(), sigma=compared.sigma_depth_m / compared.depth_m)
    groups = [compared[compared.quality == quality] for quality in (1, 2, 3, 4)]
    groups.append(compared.nsmallest(int(0.9 * len(compared)), "sigma"))
    cells = [
        f"{len(rows):,}; {_percent(rows.error.mean())}; {_percent((rows.error < 2.0 * rows.sigma).mean(), 0)}"
        for rows in groups
    ]
    return dict(zip([*_QUALITIES][1:], cells, strict=True))


def _score_run(name: str, run: Path, raw: Laser) -> dict[str, str]:
    """Prints the rows of its errors, and returns that of its qualities."""
    seen = read_sightings(run)
    poses = camera_poses_from_table(read_table(run / "poses.parquet", "poses"))
    calibrated = _calibrate_laser(name, raw, seen[seen.is_best], poses)
    depths = pd.read_parquet(run / "depths", columns=["frame_id", "u", "v", "depth_m", "kept", "method"])
    depths = depths[depths.kept & (depths.method == "epitransfer")]
    print_row(_ERRORS, {"set": f"`{name}`", "what": "all depths"} | _score_depths(depths, raw, calibrated))
    print_row(_ERRORS, {"set": "", "what": "quality 1 to 3"} | _score_points(seen[seen.quality < 4], raw, calibrated))
    return {"set": f"`{name}`"} | _score_qualities(seen[seen.is_best], calibrated)


def _score_colmap(name: str, raw: Laser, *, cached_only: bool) -> dict[str, str]:
    if "CPU s" not in measure_colmap(CACHE / name, cached_only=cached_only):
        return {}
    seen, poses = _read_colmap(name)
    cells = _score_points(seen, raw, _calibrate_laser(name, raw, seen[seen.is_best], poses))
    # Its correction also takes up the errors of its own lens.
    del cells["the data's own"]
    return cells


def main() -> None:
    """Brings the runs up to date, and prints both tables. All figures are per cent."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=_SETS, default=_SETS)
    add_run_options(parser, "runs/lasers")
    options = parser.parse_args()
    print_heading(_ERRORS)
    qualities = []
    for name in options.only:
        run = options.out / name
        if not options.score_only:
            workflow = PROJECT / "workflows" / "public" / f"{name}.toml"
            words = ["run", workflow, "--out", run, "--to", "fuse", "--jobs", str(options.jobs)]
            subprocess.run([*options.program, *words], check=True, capture_output=True)
        raw = read_laser(name)
        qualities.append(_score_run(name, run, raw))
        print_row(_ERRORS, {"set": "", "what": "COLMAP"} | _score_colmap(name, raw, cached_only=options.score_only))
    print("\nPoints; calibrated AbsRel; within two sigmas:\n")
    print_heading(_QUALITIES)
    for cells in qualities:
        print_row(_QUALITIES, cells)


if __name__ == "__main__":
    main()
