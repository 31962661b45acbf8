"""Finds roughly where src sees each pixel of ref when the poses are poor: optical flow from a predicted surface."""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass, replace
from functools import lru_cache

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.coarse_depth import interpolate_inverse_depths
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.match.subpixel import PhotoLevel

# Distance between the pixels of the small image that are projected to src; the others are interpolated.
_NODE_PX = 8
# Search for a place's twins at half size: half the patch's side, how far to look, and how near is the place itself.
_TWIN_PX, _TWIN_CORRELATION, _TWIN_SAMPLES = (10, 34, 5), 0.7, 24


@lru_cache(maxsize=16)
def _node_rays(camera: Camera) -> Floats:
    return camera.rays(_nodes(camera.width, camera.height))


def _nodes(width: int, height: int) -> Floats:
    """(rows, columns, 2) every `_NODE_PX` pixels of an image, with one node more on each side."""
    columns, rows = (np.arange(-1, math.ceil(size / _NODE_PX) + 1) for size in (width, height))
    return np.stack(np.meshgrid(columns, rows), axis=-1).astype(np.float64) * _NODE_PX + 0.5 * (_NODE_PX - 1)


@lru_cache(maxsize=4)
def _pixel_grid(width: int, height: int) -> Singles:
    return np.stack(np.meshgrid(np.arange(width), np.arange(height)), axis=-1).astype(np.float32)


class _Flow(threading.local):
    """The optical flow, one object per thread: it keeps its buffers."""

    def __init__(self) -> None:
        self.dis = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
        # Half the small image: trees and houses need it.
        self.dis.setFinestScale(1)


_FLOW = _Flow()


@dataclass(frozen=True, slots=True)
class CoarsePlaces:
    """Where src sees each pixel of ref's small image, in pixels of src's small image."""

    ref: Bytes
    src: Bytes
    u: Singles  # (height, width) columns
    v: Singles  # (height, width) rows

    @classmethod
    def on_plane(
        cls, images: tuple[Bytes, Bytes], cameras: tuple[Camera, Camera], pose: RelativePose, plane: Floats
    ) -> CoarsePlaces:
        """The places of a plane's points, from the small images of ref and src.

        The product of `plane` (3,) with a ray of ref is the inverse depth of the ray's point; at most 0 is infinity.
        Any other surface is given by its inverse depths (rows, columns) at the nodes.
        """
        ref_camera, src_camera = (
            camera.resize(*image.shape[::-1]) for image, camera in zip(images, cameras, strict=True)
        )
        # The rotation while rows are read differs from photo to photo, and hardly matters here.
        rays = _node_rays(replace(ref_camera, turn_rad=(0.0, 0.0, 0.0)))
        inverse_depth = np.maximum(rays @ plane, 0.0) if plane.ndim == 1 else plane
        nodes = src_camera.project(rays @ pose.rotation.T + inverse_depth[..., None] * pose.translation)
        nodes = np.where(np.isfinite(nodes), nodes, -1e4).astype(np.float32)
        whole = cv2.resize(nodes, None, fx=_NODE_PX, fy=_NODE_PX, interpolation=cv2.INTER_LINEAR)
        inner = whole[_NODE_PX : _NODE_PX + ref_camera.height, _NODE_PX : _NODE_PX + ref_camera.width]
        u, v = (np.ascontiguousarray(inner[..., i], np.float32) for i in (0, 1))
        return cls(*images, u, v)

    def seen(self, unseen: Bytes) -> Bytes:
        """Src resampled to ref's pixels, and another image where src does not see them."""
        out = np.asarray(
            cv2.remap(self.src, self.u, self.v, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE), np.uint8
        )
        height, width = self.src.shape
        np.copyto(out, unseen, where=(self.u < 0.0) | (self.v < 0.0) | (self.u > width - 1) | (self.v > height - 1))
        return out

    def add_flow(self) -> Singles:
        """(height, width, 2) the places after the optical flow between both images."""
        # Without ref's own pixels, the edge of the seen area would cause a flow.
        flow = _FLOW.dis.calc(self.ref, self.seen(self.ref), np.empty(0, np.float32))
        landing = cv2.blur(flow, (5, 5)) + _pixel_grid(*self.ref.shape[::-1])
        x, y = (np.ascontiguousarray(landing[..., i]) for i in (0, 1))
        moved = [cv2.remap(part, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE) for part in (self.u, self.v)]
        return np.stack(moved, axis=-1)

    def align(self) -> tuple[float, CoarsePlaces]:
        """Shifts the whole image to where it fits best, and says how well."""
        found, fit = self, 0.0
        grey, height, width = self.ref.astype(np.float32), *self.ref.shape
        window, flat = cv2.createHanningWindow((width, height), cv2.CV_32F), np.full_like(self.ref, grey.mean())
        for _ in range(2):
            shift, fit = cv2.phaseCorrelate(grey, found.seen(flat).astype(np.float32), window)
            rows = np.clip(np.arange(height) + round(shift[1]), 0, height - 1)
            columns = np.clip(np.arange(width) + round(shift[0]), 0, width - 1)
            found = replace(found, u=found.u[np.ix_(rows, columns)], v=found.v[np.ix_(rows, columns)])
        return fit, found


def surface_at_nodes(tie_points: Floats, camera: Camera, small: PhotoLevel) -> Floats:
    """The surface through tie points (n, 3), as `CoarsePlaces.on_plane` takes it."""
    nodes = small.full_pixels(_nodes(*small.image.shape[::-1]))
    return interpolate_inverse_depths(tie_points, camera, nodes.reshape(-1, 2)).reshape(nodes.shape[:2])


def share_of_twins(half: PhotoLevel, pixels: Floats, least: float = 0.0, within_px: float = math.inf) -> float:
    """Share of pixels (n, 2) with a similar place nearby: high on solar panels, vineyards and car parks.

    Once the share must stay below `least`, it is that of the pixels which were tried so far.
    Places further than `within_px` of the image at half size do not count.
    """
    side, farthest, own = _TWIN_PX
    reach = math.ceil(np.clip(within_px, own, farthest))
    image, border = half.image, side + reach
    places = np.rint(half.pixels(pixels)).astype(np.int64)
    places = places[np.all((places >= border) & (places < np.array(image.shape[::-1]) - border), axis=1)]
    twins: list[bool] = []
    samples = places[:: max(1, len(places) // _TWIN_SAMPLES)].tolist()
    for x, y in samples:
        if twins.count(False) > (1.0 - least) * len(samples):
            break
        around = image[y - border : y + border + 1, x - border : x + border + 1]
        patch = image[y - side : y + side + 1, x - side : x + side + 1]
        found = cv2.matchTemplate(around, patch, cv2.TM_CCOEFF_NORMED)
        found[reach - own : reach + own + 1, reach - own : reach + own + 1] = 0.0
        twins.append(bool(found.max() > _TWIN_CORRELATION))
    return float(np.mean(twins)) if twins else 0.0
