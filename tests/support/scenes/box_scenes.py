"""Scenes of boxes whose colour follows the place: photos and depth maps by ray casting with OpenCV's lens."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.depth.depth_files import write_depth_map
from epitransfer.pipeline.products.meshes.model import MeshInputs
from epitransfer.pipeline.products.rasters.surface import Surface
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.scenes.town_photos import LOCAL, store_photo

CAMERA = Camera("brown", 200, 150, 150.0, 150.0, 101.0, 73.0, (-0.08, 0.02, 0.001, 0.0, 0.0))
# The sigma of a depth, as a share.
NOISE = 0.003


def look_from(eye: Sequence[float], target: Sequence[float]) -> CameraPose:
    """An upright camera."""
    forward = np.subtract(target, eye, dtype=float)
    right = np.cross(forward, (0.0, 1e-3, 1.0))
    axes = np.column_stack([right, np.cross(forward, right), forward])
    return CameraPose(axes / np.linalg.norm(axes, axis=0), np.array(eye, float))


def orbit(radius: float, height: float, count: int, target: Sequence[float]) -> list[CameraPose]:
    """Cameras on a circle around the origin."""
    angles = 0.1 + np.arange(count) * 2.0 * np.pi / count
    return [look_from((radius * np.cos(one), radius * np.sin(one), height), target) for one in angles]


@dataclass(frozen=True)
class BoxScene:
    """Solid boxes (n, 2, 3), each with its lowest and highest corner, and the cameras."""

    boxes: Floats
    poses: Sequence[CameraPose]
    wave_m: float  # length of the waves of colour

    def colours(self, places: Floats) -> Floats:
        """Red is a wave along x, green along y, and blue along z."""
        return 120.0 + 50.0 * np.sin(places * 2.0 * np.pi / self.wave_m)

    def distances(self, places: Floats) -> Floats:
        """How far places (n, 3) are from the nearest box; negative inside."""
        beyond = np.abs(places[:, None] - self.boxes.mean(axis=1)) - 0.5 * np.ptp(self.boxes, axis=1)
        return (np.linalg.norm(beyond.clip(0.0), axis=2) + beyond.max(axis=2).clip(None, 0.0)).min(axis=1)

    def cast(self, pose: CameraPose) -> tuple[Floats, Floats]:
        """The depths (height, width) of a photo, NaN in the sky; and its rays."""
        pixels = np.mgrid[: CAMERA.width, : CAMERA.height].T.astype(np.float64)
        plane = cv2.undistortPoints(pixels.reshape(-1, 1, 2), CAMERA.calibration_matrix, np.array(CAMERA.distortion))
        rays = np.dstack([plane.reshape(pixels.shape), np.ones(pixels.shape[:2])]) @ pose.rotation.T
        depths = np.full(rays.shape[:2], np.nan)
        for box in self.boxes:
            with np.errstate(divide="ignore"):  # A ray along a face meets it at infinity.
                ends = (box - pose.centre)[:, :, None, None] / rays.transpose(2, 0, 1)
            enter, leave = ends.min(axis=0).max(axis=0), ends.max(axis=0).min(axis=0)
            depths = np.fmin(depths, np.where((enter > 0.0) & (enter < leave), enter, np.nan))
        return depths, rays

    def write(self, folder: Path, transform: FrameTransform = LOCAL, exposures: float = 0.0) -> MeshInputs:
        """Photos, noisy depth maps, points and their surface. The exposures differ by up to a share."""
        random, images, maps, found = np.random.default_rng(0), {}, {}, []
        poses = {str(number): pose for number, pose in enumerate(self.poses)}
        for name, pose in poses.items():
            depths, rays = self.cast(pose)
            colours = np.nan_to_num(self.colours(pose.centre + depths[..., None] * rays), nan=255.0)
            colours *= 1.0 + exposures * (-1) ** int(name)
            images[name] = store_photo(folder / f"{name}.png", np.rint(colours.clip(0, 255)).astype(np.uint8))
            depths *= random.normal(1.0, NOISE, depths.shape)
            write_depth_map(maps.setdefault(name, folder / f"{name}.tif"), depths, NOISE * depths)
            found.append(np.dstack([pose.centre + depths[..., None] * rays, depths])[::3, ::3].reshape(-1, 4))
        places = np.concatenate(found)
        places = places[np.isfinite(places[:, 3])]
        columns = synthetic_columns(len(places)) | dict(
            zip("xyz", transform.crs_from_enu(places[:, :3]).T, strict=True)
        )
        for name, values in {"depth_m": places[:, 3], "sigma_local_m": NOISE * places[:, 3], "quality": 1}.items():
            columns[name] = np.full_like(columns[name], values)
        write_points(folder / "points", columns, transform.crs)
        spacing_m = 1.5 * float(np.median(places[:, 3])) / CAMERA.fx
        points = PointDataset(folder / "points", 5.0 * spacing_m)
        surface = Surface.build(points, Work(scratch=folder))
        flight = Flight({}, dict.fromkeys(poses, CAMERA), {}, poses, images=images)
        return MeshInputs(flight, points, transform, surface, maps, spacing_m)


# A deck 5 m above the ground, on two piers.
BRIDGE = BoxScene(
    np.array([
        [(-16, -14, -1), (16, 14, 0)], [(-10, -2, 5), (10, 2, 6.5)],
        [(-10, -2, 0), (-7, 2, 5)], [(7, -2, 0), (10, 2, 5)],
    ], float),
    [*orbit(20.0, 13.0, 8, (0, 0, 2)), *orbit(7.0, 26.0, 4, (0, 0, 0))],
    8.0,
)  # fmt: skip
# The cameras fly below its top. The ground reaches the horizon.
TOWER = BoxScene(
    np.array([[(-900, -900, -1), (900, 900, 0)], [(-3, -3, 0), (3, 3, 22)]], float),
    [*orbit(16.0, 8.0, 8, (0, 0, 4)), *orbit(16.0, 16.0, 8, (0, 0, 14))],
    8.0,
)
# Floor, ceiling, four walls and a cupboard. The cameras look across the room, up and down.
ROOM = BoxScene(
    np.array([
        [(-3, -3, -1), (3, 3, 0)], [(-3, -3, 2.6), (3, 3, 3)], [(-3, -3, 0), (-2.5, 3, 3)], [(2.5, -3, 0), (3, 3, 3)],
        [(-3, -3, 0), (3, -2, 3)], [(-3, 2, 0), (3, 3, 3)], [(1.7, 1.0, 0), (2.5, 2, 1.0)],
    ], float),
    [*orbit(1.5, 1.6, 8, (0, 0, 0.9)), *orbit(1.5, 1.2, 8, (0, 0, 1.8))],
    1.5,
)  # fmt: skip
