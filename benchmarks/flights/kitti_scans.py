"""Turns the laser scans of KITTI's odometry sequence 04 into references for `score`."""

from __future__ import annotations

import io
from collections.abc import Callable
from pathlib import Path

import laspy
import numpy as np
from PIL import Image

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats

UNITS_PER_M = 256
_ROOT = "KITTI_SAMPLE/ODOMETRY"


def write_kitti_reference(read: Callable[[str], bytes], photos: Path, out: Path) -> None:
    """Writes the scan of each photo twice: as depth/NAME.png, and whole as scans/NAME.laz in the frame of poses.csv."""
    calibration = dict(
        line.split(":") for line in read(f"{_ROOT}/sequences/04/calib.txt").decode().strip().splitlines()
    )
    projection, cam0_from_laser = (np.array(calibration[key].split(), float).reshape(3, 4) for key in ("P2", "Tr"))
    start_from_cam0 = np.loadtxt(io.BytesIO(read(f"{_ROOT}/poses/04.txt"))).reshape(-1, 3, 4)
    for folder in ("depth", "scans"):
        (out / folder).mkdir(parents=True)
    for photo in sorted(photos.iterdir()):
        scan = np.frombuffer(read(f"{_ROOT}/sequences/04/velodyne/{photo.stem}.bin"), "<f4").reshape(-1, 4)
        in_cam0 = _transform(cam0_from_laser, scan[:, :3])
        with Image.open(photo) as image:
            depth = depth_image(_transform(projection, in_cam0), image.size)
        Image.fromarray(depth).save(out / "depth" / f"{photo.stem}.png")
        right, down, forward = _transform(start_from_cam0[int(photo.stem)], in_cam0).T
        header = laspy.LasHeader(point_format=0)
        header.scales = np.full(3, 0.001)
        tile = laspy.LasData(header)
        tile.x, tile.y, tile.z = right, forward, -down
        tile.write(out / "scans" / f"{photo.stem}.laz")


def _transform(matrix: Floats, points: AnyArray) -> Floats:
    return points @ matrix[:, :3].T + matrix[:, 3]


def depth_image(projected: Floats, size: tuple[int, int]) -> AnyArray:
    """The nearest of the points (n, 3), homogeneous pixels, in each pixel; 0 for none."""
    projected = projected[projected[:, 2] > 0.0]
    pixels = np.rint(projected[:, :2] / projected[:, 2:])
    inside = np.all((pixels >= 0) & (pixels < size), axis=1)
    column, row = pixels[inside].astype(np.int64).T
    depth = np.full(size[::-1], np.inf)
    np.minimum.at(depth, (row, column), projected[inside, 2])
    return np.rint(np.nan_to_num(depth, posinf=0.0) * UNITS_PER_M).astype(np.uint16)
