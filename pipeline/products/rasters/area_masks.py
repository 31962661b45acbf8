"""Which pixels of a photo show an area of the map, by ray marching through the surface.

The surface is known only within its errors. So a ray must stay in the area from where it may first meet the surface to
where it has surely met it.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import cv2
import numpy as np
import shapely

from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints, Singles
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.surface import Surface

# Rays lie this far apart in the reduced photo. A block of pixels needs those at all its corners.
_BLOCK_PX = 8
# The surface may be off by this many of its local sigmas.
_SIGMAS = 2.0
_FEWEST_STEPS, _MOST_STEPS = 32, 2048


@dataclass(frozen=True, slots=True)
class SurfaceBounds:
    """The surface lies between two heights (rows, columns), in the unit of x and y."""

    grid: Grid
    lower: Singles
    upper: Singles

    @classmethod
    def of(cls, surface: Surface) -> SurfaceBounds:
        """From the overview of a surface, with its crowns. A wall may stand one cell farther in or out."""
        coarse = surface.overview
        unit_m = np.float32(metres_per_unit(surface.points.crs)[0])
        crown_m, sigma_crown_m = coarse.read_crowns(coarse.grid)
        lower_m = coarse.height_m - _SIGMAS * coarse.sigma_local_m
        upper_m = np.fmax(coarse.height_m + _SIGMAS * coarse.sigma_local_m, crown_m + _SIGMAS * sigma_crown_m)
        around = np.ones((3, 3), np.uint8)
        lower = cv2.erode(lower_m / unit_m, around)
        upper = cv2.dilate(upper_m / unit_m, around)
        return cls(coarse.grid, np.asarray(lower, np.float32), np.asarray(upper, np.float32))


def mask_area(photo: PlacedPhoto, size: tuple[int, int], bounds: SurfaceBounds, area: shapely.Geometry) -> Bools:
    """(height, width) the pixels that show only the area, in the photo at a width and height."""
    width, height = size
    columns, rows = (np.arange(0, side + _BLOCK_PX, _BLOCK_PX) for side in size)
    corners = np.stack(np.meshgrid(columns, rows), axis=-1)
    camera = photo.camera
    pixels = np.asarray(corners * (camera.width / width, camera.height / height) - 0.5, np.float64)
    rays = camera.rays(pixels) @ np.linalg.inv(photo.cam_from_map).T
    ends_inside = _march_rays(photo.centre, rays.reshape(-1, 3), bounds, area).reshape(corners.shape[:2])
    blocks = ends_inside[:-1, :-1] & ends_inside[1:, :-1] & ends_inside[:-1, 1:] & ends_inside[1:, 1:]
    # A corner of something outside may reach into a block between two rays.
    blocks = cv2.erode(blocks.astype(np.uint8), np.ones((3, 3), np.uint8)) > 0
    return np.repeat(np.repeat(blocks, _BLOCK_PX, axis=0), _BLOCK_PX, axis=1)[:height, :width]


def _march_rays(eye: Floats, rays: Floats, bounds: SurfaceBounds, area: shapely.Geometry) -> Bools:
    """Whether each of some rays (n, 3) meets the surface in the area, and nothing before."""
    ends_inside = np.zeros(len(rays), bool)
    open_rays, start, end = _clip_rays(eye, rays, bounds, area)
    if not len(open_rays):
        return ends_inside
    longest = np.linalg.norm((end - start)[:, :2], axis=1).max()
    steps = int(np.clip(math.ceil(longest / bounds.grid.cell), _FEWEST_STEPS, _MOST_STEPS))
    stride = (end - start) / steps
    place = start
    shapely.prepare(area)
    for _ in range(steps):
        before, place = place, place + stride
        row, column = (
            np.clip(index, 0, count - 1).astype(np.int64)
            for index, count in zip(bounds.grid.locate(place), bounds.grid.shape, strict=True)
        )
        may_meet = place[:, 2] <= bounds.upper[row, column]
        has_met = place[:, 2] <= bounds.lower[row, column]
        is_outside = np.zeros_like(may_meet)
        is_inside = shapely.contains_xy(area, place[may_meet, :2]) & shapely.contains_xy(area, before[may_meet, :2])
        is_outside[may_meet] = ~is_inside
        ends_inside[open_rays[has_met & ~is_outside]] = True
        goes_on = ~(has_met | is_outside)
        open_rays, place, stride = open_rays[goes_on], place[goes_on], stride[goes_on]
        if not len(open_rays):
            break
    return ends_inside


def _clip_rays(eye: Floats, rays: Floats, bounds: SurfaceBounds, area: shapely.Geometry) -> tuple[Ints, Floats, Floats]:
    """The numbers of the rays that can reach the area, and the ends (m, 3) of their parts near the surface."""
    rays = rays / np.linalg.norm(rays, axis=1, keepdims=True)
    lowest = float(bounds.lower.min()) - bounds.grid.cell
    highest = float(bounds.upper.max())
    corners = np.reshape(area.bounds, (2, 2))
    farthest = math.hypot(*np.abs(corners - eye[:2]).max(axis=0), max(eye[2] - lowest, highest - eye[2]))
    # A level ray, or one that rises, may still meet a wall.
    drop = np.maximum(-rays[:, 2], 1e-9)
    first = max(eye[2] - highest, 0.0) / drop
    last = np.minimum((eye[2] - lowest) / drop, farthest)
    numbers = np.flatnonzero(first < last)
    start, end = (eye + length[numbers, None] * rays[numbers] for length in (first, last))
    is_near = (np.maximum(start, end)[:, :2] >= corners[0]) & (np.minimum(start, end)[:, :2] <= corners[1])
    reaches = is_near.all(axis=1)
    return numbers[reaches], start[reaches], end[reaches]
