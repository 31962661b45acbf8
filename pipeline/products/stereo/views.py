"""Photos as pinhole views: without distortion, and without the rotation during a rolling shutter.

Between two such views, a pixel and its inverse depth give the other pixel with a few multiplications. That holds for
any motion, so nothing is rectified.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.inputs.images.reading import shrunk_size

# Three rows of six factors; see `PinholeView.mapping_to`. Compiled code keeps tuples in registers.
PixelMapping = tuple[tuple[np.float32, ...], ...]

# Longer sides of photos, and of their maps. Larger photos have less detail in each pixel.
_USUAL_PX = (1600, 4000, 5472), (1200, 1344, 1440)
# The search may begin at a size that is at most this.
_COARSEST_PX = 280
# A fisheye is cut off at this tangent: 65 degrees from its axis.
_WIDEST_TAN = 2.15
# A view has at most this multiple of the pixels of its photo.
_MOST_AREA = 2.0
_NODE_PX = 16
_OUTSIDE_PX = -1e4


@dataclass(frozen=True, slots=True)
class PinholeView:
    """The geometry of a photo at the size of its depth map."""

    camera: Camera  # Of the resized photo
    pinhole: Camera  # Of the view
    pose: CameraPose  # At the row of the principal point
    row_motion_m: Floats  # (3,) of the camera from one row of the view to the next, ENU

    @classmethod
    def from_camera(cls, camera: Camera, pose: CameraPose, velocity_m_s: Floats, levels: int) -> PinholeView:
        """The view that holds the whole photo, with a size that can be halved `levels` times."""
        pixels = grid_pixels(camera, 9)
        rays = camera.rays(pixels)[:, :2]
        if camera.model == "fisheye":
            rays = np.where(np.isnan(rays), np.sign(pixels - (camera.cx, camera.cy)) * _WIDEST_TAN, rays)
        low, high = np.clip([np.nanmin(rays, axis=0), np.nanmax(rays, axis=0)], -_WIDEST_TAN, _WIDEST_TAN)
        focal = min(camera.focal_px, float(np.sqrt(_MOST_AREA * camera.width * camera.height / np.prod(high - low))))
        width, height = (np.ceil((high - low) * focal / 2**levels).astype(int) * 2**levels).tolist()
        pinhole = Camera("pinhole", width, height, focal, focal, -low[0] * focal, -low[1] * focal)
        inner = np.all(np.abs(rays) < _WIDEST_TAN, axis=1)
        row_s, middle_s = np.polyfit(rays[inner, 1] * focal, camera.row_times(pixels[inner]), 1)
        placed = CameraPose(pose.rotation, pose.centre + middle_s * velocity_m_s)
        return cls(camera, pinhole, placed, row_s * velocity_m_s)

    def halve(self, times: int) -> PinholeView:
        """The view at a coarser level."""
        pinhole = self.pinhole.resize(self.pinhole.width >> times, self.pinhole.height >> times)
        return replace(self, pinhole=pinhole, row_motion_m=self.row_motion_m * 2**times)

    def crop(self, rows: slice, columns: slice) -> PinholeView:
        """The view of a rectangle of its pixels."""
        pinhole = replace(
            self.pinhole,
            width=columns.stop - columns.start,
            height=rows.stop - rows.start,
            cx=self.pinhole.cx - columns.start,
            cy=self.pinhole.cy - rows.start,
        )
        return replace(self, pinhole=pinhole)

    def shows_horizon(self, up: Floats) -> bool:
        """Whether a corner looks above the horizon; `up` (3,) is the vertical."""
        corners = self.pinhole.rays(grid_pixels(self.pinhole, 2)) @ self.pose.rotation.T
        return bool(np.any(corners @ up > 0.0))

    def points(self, pixels: AnyArray, depth_m: AnyArray) -> Floats:
        """(n, 3) ENU of pixels (n, 2) of the view with their depths (n,)."""
        x, y = pixels[:, 0] - self.pinhole.cx, pixels[:, 1] - self.pinhole.cy
        width_m = depth_m / self.pinhole.fx
        factors = np.column_stack([self.pose.rotation, self.row_motion_m])
        return (factors @ np.stack([x * width_m, y * width_m, depth_m, y]) + self.pose.centre[:, None]).T

    def project(self, p_in_enu_m: Floats) -> tuple[Floats, Floats]:
        """Rough pixels (n, 2) of the view, without the rolling shutter, and depths (n,) of points."""
        in_cam = (p_in_enu_m - self.pose.centre) @ self.pose.rotation
        x, y, z = in_cam.T
        scale = self.pinhole.fx / np.where(z > 0.0, z, np.nan)
        return np.array([x * scale + self.pinhole.cx, y * scale + self.pinhole.cy]).T, z

    def mapping_to(self, src: PinholeView) -> PixelMapping:
        """M with src pixel ~ M (x, y, 1, r, r y, r v): r is the inverse depth, v the src row from the middle."""
        to_src = src.pinhole.calibration_matrix @ src.pose.rotation.T
        at_infinity = to_src @ self.pose.rotation @ np.linalg.inv(self.pinhole.calibration_matrix)
        top = self.pose.centre - self.pinhole.cy * self.row_motion_m
        middle = src.pose.centre + (src.pinhole.height / 2 - src.pinhole.cy) * src.row_motion_m
        moves = to_src @ np.column_stack([top - middle, self.row_motion_m, -src.row_motion_m])
        return tuple(map(tuple, np.hstack([at_infinity, moves]).astype(np.float32)))

    def undistort(self, grey: Bytes, colour: Bytes, hidden: Bools | None = None) -> tuple[Bytes, Bytes]:
        """The view in grey, and every second row and column of it in colour.

        The grey is 0 only outside the photo, and where the photo is `hidden` (height, width).
        """
        u, v = self.pixels_in_photo()
        view = np.maximum(cv2.remap(grey, u, v, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE), 1)
        view *= (u >= -0.5) & (v >= -0.5) & (u <= self.camera.width - 0.5) & (v <= self.camera.height - 0.5)
        if hidden is not None:
            view *= cv2.remap(hidden.astype(np.uint8), u, v, cv2.INTER_NEAREST, borderMode=cv2.BORDER_REPLICATE) == 0
        few = cv2.remap(colour, u[::2, ::2], v[::2, ::2], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
        return view, np.asarray(few, np.uint8)

    def pixels_in_photo(self) -> list[Singles]:
        """Columns and rows (height, width) in the resized photo of all pixels of the view."""
        return _interpolate(lambda pixels: self.camera.project(self.pinhole.rays(pixels)), self.pinhole)

    def pixels_in_view(self) -> list[Singles]:
        """Columns and rows (height, width) in the view of all pixels of the resized photo."""
        return _interpolate(lambda pixels: self.pinhole.project(self.camera.rays(pixels)), self.camera)


def resize_for_map(camera: Camera, max_image_px: int | None) -> Camera:
    """The camera of a photo's depth map; without a limit, its size follows that of the photo."""
    side_px = max(camera.width, camera.height)
    usual_px = 16 * round(float(np.interp(side_px, *_USUAL_PX)) / 16)
    return camera.resize(*shrunk_size(camera.width, camera.height, max_image_px or usual_px))


def count_levels(long_side_px: int) -> int:
    """How often views of this size are halved for the first search."""
    return max(int(np.ceil(np.log2(long_side_px / _COARSEST_PX))), 1)


def grid_pixels(camera: Camera, count: int) -> Floats:
    """(count^2, 2) pixels all over an image, with its edges."""
    axes = (np.linspace(0.0, size - 1.0, count) for size in (camera.width, camera.height))
    return np.stack(np.meshgrid(*axes), axis=-1).reshape(-1, 2)


def _interpolate(function: Callable[[Floats], Floats], camera: Camera) -> list[Singles]:
    """Both components of a smooth function at all pixels, from its values at a few."""
    axes = ((np.arange(-1, size // _NODE_PX + 2) + 0.5) * _NODE_PX - 0.5 for size in (camera.width, camera.height))
    values = function(np.stack(np.meshgrid(*axes), axis=-1)).astype(np.float32)
    inside = np.s_[_NODE_PX : _NODE_PX + camera.height, _NODE_PX : _NODE_PX + camera.width]
    planes = (cv2.resize(values[..., k], None, fx=_NODE_PX, fy=_NODE_PX) for k in range(2))
    return [np.asarray(cv2.patchNaNs(plane, _OUTSIDE_PX), np.float32)[inside] for plane in planes]
