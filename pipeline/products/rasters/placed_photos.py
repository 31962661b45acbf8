"""Photos in the coordinates of the map."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

import cv2
import numpy as np

from epitransfer.pipeline.core.flight import Flight, ImageFile
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Floats, plain
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.inputs.images.fixed_pattern import shows_scene


@dataclass(frozen=True, slots=True)
class PlacedPhoto:
    """A photo in the coordinates of the map, where heights have the unit of x and y."""

    image: ImageFile
    camera: Camera
    centre: Floats  # (3,)
    # (3, 3) to metres. Within one photo, the curvature of the earth and of the projection is far below a pixel.
    cam_from_map: Floats
    time_s: float = np.nan  # of the exposure

    def project(self, places: Floats) -> Floats:
        """The pixels (..., 2) of places (..., 3)."""
        return self.camera.project(self.to_camera(places))

    def to_camera(self, places: Floats) -> Floats:
        """Places (..., 3) on the axes of the camera, m."""
        if not np.size(places):
            return places
        # NumPy takes five times as long.
        affine = np.column_stack([self.cam_from_map, -self.cam_from_map @ self.centre])
        return np.asarray(cv2.transform(plain(places).reshape(-1, 1, 3), affine), np.float64).reshape(np.shape(places))

    def simplify(self) -> PlacedPhoto:
        """Without rolling shutter and residual distortion: a few pixels off, and much quicker to project."""
        return replace(self, camera=replace(self.camera, turn_rad=(0.0, 0.0, 0.0), residual_distortion=()))

    def inset(self, pixels: Floats) -> Floats:
        """How far pixels (..., 2) are from the border, as a share of the size; 0 outside, and in a mask."""
        u, v = (pixels[..., 0] + 0.5) / self.camera.width, (pixels[..., 1] + 0.5) / self.camera.height
        clear = shows_scene(self.image, pixels.reshape(-1, 2), (self.camera.width, self.camera.height))
        return np.fmax(0.5 - np.maximum(np.abs(u - 0.5), np.abs(v - 0.5)), 0.0) * clear.reshape(u.shape)


def place_photos(flight: Flight, transform: FrameTransform) -> Iterator[PlacedPhoto]:
    """The photos in the order of `flight.refined_poses`."""
    units_m = metres_per_unit(transform.crs)
    stretch, in_enu = units_m / units_m[0], np.array([pose.centre for pose in flight.refined_poses.values()])
    centres = transform.crs_from_enu(in_enu) * stretch
    enu_from_map = np.linalg.inv(transform.jacobian(in_enu) * stretch[:, None])
    times_s = flight.time_s
    for k, (name, pose) in enumerate(flight.refined_poses.items()):
        cam_from_map = pose.rotation.T @ enu_from_map[k]
        yield PlacedPhoto(
            flight.images[name], flight.cameras[name], centres[k], cam_from_map, times_s.get(name, np.nan)
        )
