"""Two photos of a flat textured ground, and where one's pixels are seen in the other."""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import MeasuredPose
from epitransfer.pipeline.example.renderer import Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import ORIGIN, Site, Terrain
from epitransfer.pipeline.example.surfaces import Material, octaves
from tests.support.scenes.feature_scenes import pose

PLANE_CAMERA = Camera("pinhole", 800, 600, 700.0, 702.0, 401.0, 298.0)
_GROUND = Material((125.0, 125.0, 125.0), noise=((octaves(0.08, 6), 0.12),))


@dataclass(frozen=True)
class PlanePhotos:
    """Photos from 30 m above.

    Args:
        images: (h, w) of ref and src.
        cameras: Of ref and src.
        poses: Of ref and src, without error.
        src_from_ref: (3, 3) homography between their pixels.
    """

    images: tuple[Bytes, Bytes]
    cameras: tuple[Camera, Camera]
    poses: tuple[MeasuredPose, MeasuredPose]
    src_from_ref: Floats

    def errors(self, ref_px: Floats, src_px: Floats) -> Floats:
        """(n, 2) px: how far src pixels lie from where ref's are seen."""
        there = np.column_stack([ref_px, np.ones(len(ref_px))]) @ self.src_from_ref.T
        out: Floats = src_px - there[:, :2] / there[:, 2:]
        return out


def plane_photos(
    rng: np.random.Generator, cameras: tuple[Camera, Camera] = (PLANE_CAMERA, PLANE_CAMERA)
) -> PlanePhotos:
    """Pinhole cameras above level ground, with noise of two grey values."""
    level = Site(ORIGIN, Terrain(()), (), _GROUND, (), np.empty((0, 3)), int(rng.integers(1 << 30)))
    shader = Shader.from_site(level)
    poses = pose((10, -80, 0), (2.0, 3.0, 30.0)), pose((14, -78, 3), (-1.5, 0.0, 31.0))
    images, to_image = [], []
    for camera, of in zip(cameras, poses, strict=True):
        picture, _ = Renderer(camera, camera_rays(camera), shader).render(of.rotation, of.centre)
        images.append(np.asarray(cv2.cvtColor(add_sensor_noise(picture, rng), cv2.COLOR_RGB2GRAY), np.uint8))
        to_image.append(camera.calibration_matrix @ np.column_stack([of.rotation.T[:, :2], -of.rotation.T @ of.centre]))
    return PlanePhotos((images[0], images[1]), cameras, poses, to_image[1] @ np.linalg.inv(to_image[0]))
