"""A town of equal towers on patterned ground: its photos by ray casting with OpenCV's lens, and its exact points."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import cv2
import numpy as np
import rasterio

from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.ortho.orthophoto import write_orthophoto
from tests.support.files.point_files import synthetic_columns, write_points

# Everything repeats after one block. Photos are taken above its corners.
BLOCK_M, FLYING_M, TOWER_M = 20.0, 40.0, 12.0
_TOWER_MIDDLE_M, _TOWER_HALF_M = 5.0, 2.5
CAMERA = Camera("brown", 320, 280, 220.0, 220.0, 162.0, 137.0, (-0.08, 0.02, 0.001, 0.0, 0.0))
ROOF, WALL = (200.0, 40.0, 40.0), (200.0, 40.0, 200.0)


def tower_distance(xy: Floats) -> Floats:
    """How far places (..., 2) are outside the nearest tower, m; negative inside."""
    return np.abs((xy - _TOWER_MIDDLE_M + BLOCK_M / 2) % BLOCK_M - BLOCK_M / 2).max(axis=-1) - _TOWER_HALF_M


def colours_from_above(xy: Floats) -> Floats:
    """The exact orthophoto (..., 3). On the ground, green is a wave along x, and blue one along y."""
    ground = np.concatenate([np.full_like(xy[..., :1], 80.0), 120.0 + 40.0 * np.sin(xy * np.pi / 2.0)], axis=-1)
    return np.where(tower_distance(xy)[..., None] < 0.0, ROOF, ground)


def render_photo(rotation: Floats) -> Floats:
    """Red, green and blue of a photo above a corner of a block."""
    pixels = np.mgrid[: CAMERA.width, : CAMERA.height].T.astype(np.float64)
    plane = cv2.undistortPoints(pixels.reshape(-1, 1, 2), CAMERA.calibration_matrix, np.array(CAMERA.distortion))
    rays = np.dstack([plane.reshape(pixels.shape), np.ones(pixels.shape[:2])]) @ rotation.T
    slope = rays[..., :2] / -rays[..., 2:]
    picture = colours_from_above(slope * FLYING_M)
    for height in np.linspace(0.0, TOWER_M, 13):
        picture[tower_distance(slope * (FLYING_M - height)) < 0.0] = ROOF if height == TOWER_M else WALL
    return picture


def store_photo(path: Path, values: AnyArray) -> ImageFile:
    """Writes one band, or red, green and blue."""
    cv2.imwrite(str(path), np.atleast_3d(values)[..., ::-1])
    return ImageFile(str(path), hashlib.sha256(path.read_bytes()).hexdigest())


ROTATION = cv2.Rodrigues(np.array([0.03, -0.02, 0.3]))[0] @ np.diag([1.0, -1.0, -1.0])
LOCAL = IdentityTransform()


@cache
def photo() -> Floats:
    """What every camera of the town sees."""
    return render_photo(ROTATION)


def read(path: Path, transform: FrameTransform = LOCAL) -> tuple[Floats, Floats]:
    """Places (n, 2) of the cells well inside the town, and their values (n, bands); NaN where masked."""
    with rasterio.open(path) as file:
        values = file.read(masked=True).astype(float).filled(np.nan).reshape(file.count, -1).T
        x, y = rasterio.transform.xy(file.transform, *np.indices(file.shape).reshape(2, -1))
    xy = transform.enu_from_crs(np.column_stack([x, y, np.zeros_like(x)]))[:, :2]
    inside = ((xy > 1.0) & (xy < (39.0, 19.0))).all(axis=1)
    return xy[inside], values[inside]


@dataclass(frozen=True)
class Town:
    """The inputs of an orthophoto."""

    folder: Path
    flight: Flight
    points: PointDataset
    transform: FrameTransform

    def write(self, cell: float | None = None, work: Work | None = None, name: str = "ortho") -> Path:
        """Writes NAME.tif and NAME.sigma.tif."""
        paths = self.folder / f"{name}.tif", self.folder / f"{name}.sigma.tif"
        write_orthophoto(self.flight, self.points, self.transform, *paths, cell, work or Work(), self.folder)
        return paths[0]


def build_town(
    folder: Path,
    transform: FrameTransform,
    photo: Callable[[int], ImageFile],
    blocks: tuple[int, int] = (2, 1),
    camera: Camera = CAMERA,
    tower_m: float = TOWER_M,
) -> Town:
    """A town with points every 0.2 m, whose horizontal sigma is 0.05 m; `photo` gives each photo by its number."""
    corners = np.ndindex(blocks[0] + 1, blocks[1] + 1)
    poses = {f"{x}_{y}": CameraPose(ROTATION, np.array([x * BLOCK_M, y * BLOCK_M, FLYING_M])) for x, y in corners}
    images = {name: photo(number) for number, name in enumerate(poses)}
    xy = np.mgrid[0.05 : blocks[0] * BLOCK_M : 0.2, 0.05 : blocks[1] * BLOCK_M : 0.2].reshape(2, -1).T
    xyz = transform.crs_from_enu(np.column_stack([xy, tower_m * (tower_distance(xy) < 0.0)]))
    columns = synthetic_columns(len(xy)) | dict(zip("xyz", xyz.T, strict=True))
    for name, value in {"sigma_x_m": 0.03, "sigma_y_m": 0.04, "depth_m": FLYING_M, "quality": 1}.items():
        columns[name] = np.full_like(columns[name], value)
    write_points(folder / "points", columns, transform.crs)
    flight = Flight({}, dict.fromkeys(poses, camera), {}, poses, images=images)
    return Town(folder, flight, PointDataset(folder / "points"), transform)
