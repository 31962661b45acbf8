"""Where up truly is in the small sets, by what no run reads: an accelerometer, a depth camera, or a tower's axis."""

from __future__ import annotations

import io
import json
import struct
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
from PIL import Image
from PIL.ExifTags import IFD, Base

from epitransfer.pipeline.core.geometry.arrays import Floats

# `make data` has only the core packages.
if TYPE_CHECKING:
    from benchmarks.support.map_scores import PinholeView

_APPLE_ACCELERATION, _APPLE_HEADER = 8, 14
# Model-labelled pixels on the axis of the tower, the tip of its spire and the middle of its shaft, by the start of the
# photo's name. They give its direction to about 1 deg.
_TOWER_AXIS_PX = {
    "01D9": ((323, 122), (304, 702)),
    "1AD8": ((525, 94), (520, 818)),
    "28ED": ((421, 65), (416, 748)),
    "91E9": ((456, 112), (461, 702)),
    "FF55": ((594, 159), (599, 772)),
}
# Of the depth camera of `kitchen`.
_DEPTH_FOCAL_PX, _DEPTH_STEP_PX = 585.0, 20
# Cosines within which a surface is taken for level: first to the image's upward direction, then to the mean so far.
_LEVEL_COSINES = np.cos(np.radians([45.0, 30.0, 20.0, 10.0, 5.0, 5.0]))


def find_true_up(flight: Path, views: Mapping[str, PinholeView]) -> Floats:
    """(3,) the true vertical in the frame of a map, from the views of the photos as they were published."""
    if flight.name == "tower":
        return _find_tower_axis(views)
    if flight.name == "kitchen":
        in_camera = json.loads((flight / "reference" / "up.json").read_text(encoding="utf-8"))
    else:
        in_camera = {photo.stem: _read_accelerometer(photo) for photo in (flight / "photos").iterdir()}
    up = np.median([view.world_from_cam @ in_camera[name] for name, view in views.items()], axis=0)
    return np.asarray(up / np.linalg.norm(up))


def _read_accelerometer(photo: Path) -> Floats:
    """(3,) up on the axes of an iPhone's photo."""
    with Image.open(photo) as image:
        tags = image.getexif()
        note = tags.get_ifd(IFD.Exif).get(Base.MakerNote)
    if Base.ImageDescription in tags:
        gravity = json.loads(tags[Base.ImageDescription])["MAPAccelerometerVector"]
        x, y, z = (gravity[axis] for axis in "xyz")
        # Mapillary's app has turned the pixels upright.
        return np.array([-np.sign(x) * y, -abs(x), z])
    (count,) = struct.unpack_from(">H", note, _APPLE_HEADER)
    entries = (struct.unpack_from(">HHII", note, _APPLE_HEADER + 2 + 12 * k) for k in range(count))
    start = next(offset for tag, _, _, offset in entries if tag == _APPLE_ACCELERATION)
    fractions = np.reshape(struct.unpack_from(">6i", note, start), (3, 2))
    x, y, z = fractions[:, 0] / fractions[:, 1]
    return np.array([y, x, z])


def _find_tower_axis(views: Mapping[str, PinholeView]) -> Floats:
    """Each photo gives a plane that contains the axis."""
    normals, upward = [], np.zeros(3)
    for name, view in views.items():
        if pixels := _TOWER_AXIS_PX.get(name[:4]):
            rays = np.column_stack([np.subtract(pixels, view.principal_px) / view.focal_px, np.ones(2)])
            top, bottom = rays @ view.world_from_cam.T
            normals.append(np.cross(top, bottom) / np.linalg.norm(np.cross(top, bottom)))
            upward += top - bottom
    axis = np.linalg.svd(np.array(normals))[2][-1]
    return np.asarray(axis * np.sign(axis @ upward))


def write_kitchen_reference(read: Callable[[str], bytes], photos: Path, out: Path) -> None:
    """Writes up.json: on the axes of each photo, the normal of floor and table tops in the depth images."""
    names = sorted(photo.stem for photo in photos.iterdir())
    rotations = {name: np.loadtxt(io.BytesIO(read(f"data/{name}.pose.txt")))[:3, :3] for name in names}
    normals = np.concatenate([_find_normals(read(f"data/{name}.depth.png")) @ rotations[name].T for name in names])
    up = -rotations[names[0]][:, 1]
    for cosine in _LEVEL_COSINES:
        up = normals[normals @ up > cosine].mean(axis=0)
        up /= np.linalg.norm(up)
    out.mkdir(parents=True)
    in_camera = {name: (up @ rotation).tolist() for name, rotation in rotations.items()}
    (out / "up.json").write_text(json.dumps(in_camera), encoding="utf-8")


def _find_normals(depth_png: bytes) -> Floats:
    """(n, 3) unit normals of a depth image, towards the camera."""
    depth = np.asarray(Image.open(io.BytesIO(depth_png)), np.float64)
    rows, columns = np.indices(depth.shape)
    plane = np.dstack([columns - depth.shape[1] / 2, rows - depth.shape[0] / 2]) / _DEPTH_FOCAL_PX
    points = np.dstack([plane, np.ones(depth.shape)]) * np.where(depth > 0.0, depth, np.nan)[:, :, None]
    grid = points[::_DEPTH_STEP_PX, ::_DEPTH_STEP_PX]
    normals = np.cross(grid[1:, :-1] - grid[:-1, :-1], grid[:-1, 1:] - grid[:-1, :-1]).reshape(-1, 3)
    normals = normals[np.isfinite(normals).all(axis=1)]
    return np.asarray(normals / np.linalg.norm(normals, axis=1, keepdims=True))
