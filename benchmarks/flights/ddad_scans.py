"""The poses, lenses and laser scans of one scene of DDAD (Toyota Research Institute), in the formats of EpiTransfer."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

import numpy as np
from PIL import Image
from scipy.spatial.transform import Rotation

from benchmarks.flights.kitti_scans import depth_image
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose

SCENE = "tests/data/dgp/test_scene/scene_02"
SIZE_PX = 1936, 1216
_INDEX = f"{SCENE}/scene_fe9f29d3bde25d182dcf88caf1011acd8cc13624.json"
_CALIBRATION = f"{SCENE}/calibration/64b9fde6360457d8beddcfb06c512fec6e2989d8.json"
_Read = Callable[[str], str | bytes]


@dataclass(frozen=True, slots=True)
class Exposure:
    """A photo, and the scan of the same turn of the laser."""

    photo: str
    camera_pose: CameraPose
    scan: str  # Path in the repository
    laser_pose: CameraPose


def list_exposures(read: _Read, camera: str) -> Iterator[Exposure]:
    """Those of one camera, in order of time."""
    index = json.loads(read(_INDEX))
    by_key = {entry["key"]: entry for entry in index["data"]}
    for sample in index["samples"]:
        by_sensor = {by_key[key]["id"]["name"]: by_key[key]["datum"] for key in sample["datum_keys"]}
        image = by_sensor[camera]["image"]
        scan = by_sensor["LIDAR"]["point_cloud"]
        name = PurePosixPath(image["filename"]).name
        yield Exposure(name, _read_pose(image["pose"]), f"{SCENE}/{scan['filename']}", _read_pose(scan["pose"]))


def _read_pose(pose: Mapping[str, Any]) -> CameraPose:
    q_xyzw = [pose["rotation"][f"q{axis}"] for axis in "xyzw"]
    centre = np.array([pose["translation"][axis] for axis in "xyz"])
    return CameraPose(Rotation.from_quat(q_xyzw).as_matrix(), centre)


def read_camera_matrix(read: _Read, camera: str) -> Floats:
    """(3, 3); the photos have no distortion."""
    calibration = json.loads(read(_CALIBRATION))
    lens = calibration["intrinsics"][calibration["names"].index(camera)]
    return np.array([[lens["fx"], 0.0, lens["cx"]], [0.0, lens["fy"], lens["cy"]], [0.0, 0.0, 1.0]])


def write_ddad_reference(camera: str, read: Callable[[str], bytes], _photos: Path, out: Path) -> None:
    """Writes depth/NAME.png with the scan of each photo, and other_scans/K/NAME.png with the K-th scan after it.

    The scans follow each other in a ring. The scene stands still, so they differ only by the errors of the truth.
    """
    exposures = list(list_exposures(read, camera))
    matrix = read_camera_matrix(read, camera)
    scans = [_read_scan(read, one) for one in exposures]
    for later in range(len(scans)):
        folder = out / "other_scans" / str(later) if later else out / "depth"
        folder.mkdir(parents=True)
        for k, one in enumerate(exposures):
            points = scans[(k + later) % len(scans)]
            in_camera = (points - one.camera_pose.centre) @ one.camera_pose.rotation
            depth = depth_image(in_camera @ matrix.T, SIZE_PX)
            Image.fromarray(depth).save(folder / f"{Path(one.photo).stem}.png")


def _read_scan(read: Callable[[str], bytes], exposure: Exposure) -> Floats:
    """(n, 3) points in the frame of the poses."""
    points = np.load(io.BytesIO(read(exposure.scan)))["data"][:, :3].astype(np.float64)
    return np.asarray(points @ exposure.laser_pose.rotation.T + exposure.laser_pose.centre)
