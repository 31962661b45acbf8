"""The poses, lenses and laser scans of one drive of PandaSet (Hesai and Scale AI), in the formats of EpiTransfer."""

from __future__ import annotations

import gzip
import io
import json
import pickle
from collections.abc import Callable
from enum import IntEnum
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image
from scipy.spatial.transform import Rotation

from benchmarks.flights.kitti_scans import depth_image
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.poses import CameraPose

DRIVE = "test/data/002"
SIZE_PX = 1920, 1080
# The publisher's classes of returns. Those below the first are smoke, spray and reflections.
_FIRST_SOLID = 5
_GROUND = range(6, 13)
_ROAD_USERS = range(13, 34)
_STANDING = ("Parked", "Stopped")
_BOX_MARGIN_M = 0.3
_NEAREST_M = 0.3
# The largest depth that a depth image can store.
_FARTHEST_M = 255.0
_Read = Callable[[str], str | bytes]


class Kind(IntEnum):
    """What a return has hit."""

    OBSTACLE = 0
    MOVING = 1
    GROUND = 2


def read_camera_matrix(read: _Read, camera: str) -> Floats:
    """(3, 3); the photos have no distortion."""
    lens = json.loads(read(f"{DRIVE}/camera/{camera}/intrinsics.json"))
    return np.array([[lens["fx"], 0.0, lens["cx"]], [0.0, lens["fy"], lens["cy"]], [0.0, 0.0, 1.0]])


def read_times(read: _Read, camera: str) -> list[float]:
    """Unix time of each photo of the drive, s."""
    return json.loads(read(f"{DRIVE}/camera/{camera}/timestamps.json"))


def read_poses(read: _Read, camera: str) -> list[CameraPose]:
    """That of each photo of the drive."""
    poses = []
    for pose in json.loads(read(f"{DRIVE}/camera/{camera}/poses.json")):
        rotation = Rotation.from_quat([pose["heading"][axis] for axis in "xyzw"])
        centre = np.array([pose["position"][axis] for axis in "xyz"])
        poses.append(CameraPose(rotation.as_matrix(), centre))
    return poses


def write_panda_reference(camera: str, read: Callable[[str], bytes], photos: Path, out: Path) -> None:
    """Writes the scan of each photo twice: as depth/NAME.png, and with the kind of each return as returns/NAME.npz."""
    matrix = read_camera_matrix(read, camera)
    poses = read_poses(read, camera)
    for folder in ("depth", "returns"):
        (out / folder).mkdir(parents=True)
    for photo in sorted(photos.iterdir()):
        points, kinds = _read_scan(read, photo.stem)
        pose = poses[int(photo.stem)]
        in_camera = (points - pose.centre) @ pose.rotation
        is_ahead = (in_camera[:, 2] > _NEAREST_M) & (in_camera[:, 2] < _FARTHEST_M)
        depth = depth_image(in_camera[is_ahead] @ matrix.T, SIZE_PX)
        Image.fromarray(depth).save(out / "depth" / f"{photo.stem}.png")
        np.savez(out / "returns" / photo.stem, points=in_camera[is_ahead].astype(np.float32), kinds=kinds[is_ahead])


def _read_scan(read: Callable[[str], bytes], number: str) -> tuple[Floats, Ints]:
    """The returns (n, 3) of both lasers in the frame of the poses, and their kinds (n,)."""
    scan = _read_columns(read(f"{DRIVE}/lidar/{number}.pkl.gz"))
    boxes = _read_columns(read(f"{DRIVE}/annotations/cuboids/{number}.pkl.gz"))
    classes = _read_columns(read(f"{DRIVE}/annotations/semseg/{number}.pkl.gz"))["class"]
    points = np.column_stack([scan[axis] for axis in "xyz"])

    kinds = np.where(np.isin(classes, _GROUND), Kind.GROUND, Kind.OBSTACLE).astype(np.int8)
    road_users = np.flatnonzero(np.isin(classes, _ROAD_USERS))
    kinds[road_users[_is_in_moving_box(points[road_users], boxes)]] = Kind.MOVING
    is_solid = classes >= _FIRST_SOLID
    return points[is_solid], kinds[is_solid]


def _is_in_moving_box(points: Floats, boxes: dict[str, AnyArray]) -> Bools:
    is_inside = np.zeros(len(points), np.bool_)
    is_moving = ~boxes["stationary"] & ~np.isin(boxes["attributes.object_motion"], _STANDING)
    for box in np.flatnonzero(is_moving):
        centre = np.array([boxes[f"position.{axis}"][box] for axis in "xyz"])
        size_m = np.array([boxes[f"dimensions.{axis}"][box] for axis in "xyz"])
        in_box = (points - centre) @ Rotation.from_euler("z", boxes["yaw"][box]).as_matrix()
        is_inside |= np.all(np.abs(in_box) < size_m / 2.0 + _BOX_MARGIN_M, axis=1)
    return is_inside


class _Pickled:
    """What a pickle says of an object; it is not built."""

    def __init__(self, *arguments: Any) -> None:
        self.arguments = arguments

    def __setstate__(self, state: Any) -> None:
        self.state = state


class _ArrayUnpickler(pickle.Unpickler):
    """Builds only NumPy's arrays, so a downloaded file cannot run code."""

    def find_class(self, _module: str, name: str) -> Any:
        rebuild_array = np.empty(0).__reduce__()[0]
        builders = {"_reconstruct": rebuild_array, "ndarray": np.ndarray, "dtype": np.dtype}
        return builders.get(name, _Pickled)


def _read_columns(packed: bytes) -> dict[str, AnyArray]:
    """The columns of a pickled table of pandas, which stores those of one type as one block."""
    table = _ArrayUnpickler(io.BytesIO(gzip.decompress(packed))).load()
    _, blocks, indices, _ = table.state["_data"].state
    columns = {}
    for block, index in zip(blocks, indices, strict=True):
        names = index.arguments[1]["data"]
        columns |= dict(zip(names, block, strict=True))
    return columns
