"""Real photos and poses in the layouts that their sets have as ROS bags."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import cv2
import numpy as np
from scipy.spatial.transform import Rotation

from benchmarks.flights import euroc_scan, kitti_scans
from benchmarks.flights.flight_data import CACHE
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration
from tests.support.files import driver_bags as bags

# By the calibration of the set. The IMU lies beside the camera, so Kalibr's transform is not this mount.
_MARKER_FROM_CAM = bags.rigid((0.096, 0.036, -0.130), down_deg=19.4) @ bags.LINK_FROM_OPTICAL
_CAM_FROM_IMU = bags.rigid((0.065, -0.021, -0.008), yaw_deg=-89.0)
# kitti2bag publishes the lens of the raw images beside the rectified ones.
_RAW_LENS = {"k": [959.8, 0, 696.0, 0, 956.9, 224.2, 0, 0, 1], "d": [-0.369, 0.197, 0.001, 0.001, -0.068]}


def write_euroc_bag(folder: Path) -> list[str | Path]:
    """Two cameras, the poses of the marker, no transforms, and Kalibr's file. Returns the arguments of the run."""
    source = (CACHE / "euroc").resolve(strict=True)
    track, photos = np.loadtxt(source / "trajectory.txt"), sorted((source / "photos").iterdir())
    marker, rows = "vicon/firefly_sbx/firefly_sbx", []
    for time_s, *values in track:
        fields = bags.transform(marker, _as_matrix(values) @ np.linalg.inv(_MARKER_FROM_CAM))
        rows.append(bags.row(time_s - track[0, 0], f"/{marker}", "geometry_msgs/TransformStamped", "world", **fields))
    (fx, _, cx), (_, fy, cy), _ = euroc_scan.MATRIX.tolist()
    lens = {"intrinsics": [fx, fy, cx, cy], "distortion_coeffs": [*euroc_scan.DISTORTION[:4]]}
    lens |= {"resolution": euroc_scan.SIZE_PX, "distortion_model": "radtan", "T_cam_imu": _CAM_FROM_IMU.tolist()}
    chain = {name: {**lens, "rostopic": f"/{name}/image_raw"} for name in ("cam0", "cam1")}
    (folder / "camchain.yaml").write_text(json.dumps(chain))
    for photo in photos:
        time_s, pixels = int(photo.stem) / 1e9 - track[0, 0], cv2.imread(str(photo), cv2.IMREAD_GRAYSCALE)
        rows += [bags.image(time_s, one["rostopic"], name, pixels) for name, one in chain.items()]
    words = _write(source, folder, rows, euroc_scan.UNITS_PER_M)
    return [*words, "--camera", folder / "camchain.yaml", "--set", "ingest.image_topic=/cam0/image_raw"]


def write_kitti_bag(folder: Path) -> list[str | Path]:
    """Rectified images on `image_raw`, and poses on /tf."""
    source, frame = (CACHE / "kitti").resolve(strict=True), "camera_color_left"
    track = np.loadtxt(source / "poses.csv", delimiter=",", skiprows=1, usecols=range(1, 8))
    mount, lens = bags.rigid((1.1, -0.3, 0.7)) @ bags.LINK_FROM_OPTICAL, read_calibration(str(source / "camera.yaml"))
    rows = [bags.camera_info(f"/kitti/{frame}/camera_info", frame, lens.camera, **_RAW_LENS)]
    rows.append(bags.tree(0.0, "/tf_static", ("base_link", frame, mount)))
    for k, photo in enumerate(sorted((source / "photos").iterdir())):
        rows.append(bags.tree(0.1 * k, "/tf", ("world", "base_link", _as_matrix(track[k]) @ np.linalg.inv(mount))))
        rows.append(bags.image(0.1 * k, f"/kitti/{frame}/image_raw", frame, cv2.imread(str(photo)), "bgr8"))
    return _write(source, folder, rows, kitti_scans.UNITS_PER_M)


def _as_matrix(values: Floats | list[float]) -> Floats:
    matrix = bags.rigid(values[:3])
    matrix[:3, :3] = Rotation.from_quat(values[3:]).as_matrix()
    return matrix


def _write(source: Path, folder: Path, rows: list[tuple], units_per_m: float) -> list[str | Path]:
    """The bag, and the true depths under the names of its images."""
    (depths := folder / "depth").mkdir(exist_ok=True)
    for k, photo in enumerate(sorted((source / "photos").iterdir())):
        if (truth := source / "reference" / "depth" / f"{photo.stem}.png").exists():
            shutil.copyfile(truth, depths / f"lab_{k:06d}.png")
    bag = bags.write_bag(folder / "lab.bag", sorted(rows, key=lambda row: row[0]))
    return ["--bags", bag, "--set", f"score.depth_images={depths}", "--set", f"score.depth_units_per_m={units_per_m}"]
