"""The ground of a map, the photos that show a place on it, and their pictures of it from above."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np
from scipy.spatial import KDTree

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from epitransfer.pipeline.inputs.images.reading import read_colour, read_stored_colour
from epitransfer.pipeline.inputs.readers.photos.gyro_correction import GyroTrack
from epitransfer.pipeline.refine.control.gcp_solver import PixelRays, triangulate

_NEIGHBOURS = 9  # Points that give the height of a place
_SLOPE_NEIGHBOURS = 40
_COARSE_POINTS = 100_000
_STEEPEST = 0.7  # A steeper plane runs between the ground and a roof or a tree
_LEAST_ELEVATION = math.sin(math.radians(15.0))  # From lower, grass hides a target
_MOST_COARSENESS = 3.0  # Pixels of a photo over those of the best one


@dataclass(frozen=True, slots=True)
class PosedPhoto:
    """A photo with its refined lens and pose. Its pixels are the stored ones, in which other programs mark it too."""

    frame_id: str
    image: ImageFile
    camera: Camera
    pose: CameraPose
    gyro_track: GyroTrack | None = None

    def read_colour(self) -> Bytes:
        """Red, green and blue (height, width, 3)."""
        return read_stored_colour(self.image) if self.gyro_track else read_colour(self.image)

    def rays(self, pixels: Floats) -> Floats:
        """Rays (..., 3) of pixels (..., 2), on the axes of the camera."""
        return self.camera.rays(self.gyro_track.find_corrected(pixels) if self.gyro_track else pixels)

    def project(self, places_m: Floats) -> Floats:
        """Pixels (..., 2) of places (..., 3) in ENU; NaN behind the camera."""
        pixels = self.camera.project((places_m - self.pose.centre) @ self.pose.rotation)
        return self.gyro_track.find_stored(pixels) if self.gyro_track else pixels

    def direction(self, pixel: Floats) -> Floats:
        """The unit ray (3,) of a pixel, in ENU."""
        ray = self.pose.rotation @ self.rays(pixel)
        return ray / np.linalg.norm(ray)

    def pixel_m(self, place_m: Floats) -> float:
        """The size of a pixel at a place, across the ray."""
        return float((place_m - self.pose.centre) @ self.pose.rotation[:, 2]) / self.camera.focal_px


class MappedGround:
    """The heights of the points (n, 3) of a map, in ENU."""

    def __init__(self, points_m: Floats) -> None:
        self.points_m, self._tree = points_m, KDTree(points_m[:, :2])

    def distance_m(self, places_m: Floats) -> Floats:
        """How far places (..., 2 or 3) are from the nearest point, horizontally."""
        return np.asarray(self._tree.query(places_m[..., :2])[0])

    def drop(self, places_m: Floats) -> Floats:
        """Places (..., 2 or 3) on the ground, (..., 3)."""
        heights = np.median(self._nearest(places_m, _NEIGHBOURS)[..., 2], axis=-1)
        return np.concatenate([places_m[..., :2], heights[..., None]], axis=-1)

    def meet(self, origin_m: Floats, ray: Floats, start_m: Floats | None = None) -> Floats:
        """Where a unit ray meets the ground: near `start_m`, or else near the point that lies most in its direction."""
        if start_m is None:
            away = self.points_m[:: len(self.points_m) // _COARSE_POINTS + 1] - origin_m
            start_m = origin_m + ray * (away @ ray)[np.argmax(away @ ray / np.linalg.norm(away, axis=1))]
        for _ in range(2 if -ray[2] > _LEAST_ELEVATION else 0):
            start_m = start_m + ray * (self.drop(start_m)[2] - start_m[2]) / ray[2]
        return start_m

    def slope(self, place_m: Floats) -> Floats:
        """(2,) rise to the east and to the north; level where the points lie on no gentle plane."""
        near = self._nearest(place_m, _SLOPE_NEIGHBOURS)
        near = near - near.mean(axis=0)
        slope = np.linalg.lstsq(near[:, :2], near[:, 2])[0]
        is_plane = np.std(near[:, 2] - near[:, :2] @ slope) < 0.1 * np.std(near[:, :2])
        return slope if is_plane and np.hypot(*slope) < _STEEPEST else np.zeros(2)

    def _nearest(self, places_m: Floats, count: int) -> Floats:
        ranks = list(range(1, min(count, len(self.points_m)) + 1))
        return self.points_m[self._tree.query(places_m[..., :2], ranks)[1]]


@dataclass(frozen=True, slots=True)
class GroundSquare:
    """A square of ground as a picture with north up."""

    centre_m: Floats  # (3,) ENU
    slope: Floats  # (2,) see `MappedGround.slope`
    cell_m: float
    half_px: int  # The middle pixel shows the centre

    def places(self, pixels: Floats) -> Floats:
        """The places (..., 3) of pixels (..., 2) of the picture."""
        level = (pixels - self.half_px) * (self.cell_m, -self.cell_m)
        return self.centre_m + np.concatenate([level, level @ self.slope[:, None]], axis=-1)

    def rectify(self, photo: PosedPhoto, colours: Bytes) -> tuple[Bytes, Bools]:
        """The picture that a photo with these colours gives, and where it has one."""
        steps = np.arange(2.0 * self.half_px + 1.0)
        pixels = photo.project(self.places(np.stack(np.meshgrid(steps, steps), axis=-1)))
        valid = photo.camera.contains(pixels)
        pixels = np.clip(np.nan_to_num(pixels), 0.0, np.array(colours.shape[1::-1]) - 1.0).astype(np.float32)
        if (step_px := self.cell_m / photo.pixel_m(self.centre_m)) > 1.5:
            left, top = np.maximum(pixels.min(axis=(0, 1)).astype(int) - 3, 0)
            right, bottom = pixels.max(axis=(0, 1)).astype(int) + 4
            colours = np.asarray(cv2.GaussianBlur(colours[top:bottom, left:right], (0, 0), 0.4 * step_px), np.uint8)
            pixels -= np.array([left, top], np.float32)
        picture = cv2.remap(colours, pixels[..., 0], pixels[..., 1], cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)
        return np.asarray(picture, np.uint8), valid


def choose_photos(photos: Sequence[PosedPhoto], places_m: Floats, most: int) -> list[list[PosedPhoto]]:
    """For each of the places (n, 3), photos that show it: the nearest, then near ones from other directions."""
    shown = np.array([photo.camera.contains(photo.project(places_m)) for photo in photos])
    centres, focal_px = np.array([one.pose.centre for one in photos]), np.array([one.camera.focal_px for one in photos])
    chosen = []
    for place, shows in zip(places_m, shown.T, strict=True):
        distance = np.linalg.norm(centres - place, axis=1)
        towards = (centres - place) / distance[:, None]
        rows = np.flatnonzero(shows & (towards[:, 2] > _LEAST_ELEVATION))
        detail = focal_px[rows] / distance[rows] * np.sqrt(towards[rows, 2])
        worth = np.where(detail * _MOST_COARSENESS > detail.max(initial=0.0), detail**2, 0.0)
        apart = np.ones(len(rows))
        best: list[PosedPhoto] = []
        while len(best) < most and worth.any():
            k = int(np.argmax(worth * (apart + 0.01)))
            best.append(photos[rows[k]])
            apart, worth[k] = np.minimum(apart, np.linalg.norm(towards[rows] - towards[rows[k]], axis=1)), 0.0
        chosen.append(best)
    return chosen


def intersect_marks(photos: Sequence[PosedPhoto], pixels: Floats, near_m: Floats) -> tuple[Floats, Floats]:
    """The place (3,) that pixels (m, 2) of m photos show, and their residuals (m,) in px.

    `near_m` gives the height if the rays do not.
    """
    xy = np.array([photo.rays(pixel)[:2] for photo, pixel in zip(photos, pixels, strict=True)])
    rays = PixelRays.of(xy, [photo.camera for photo in photos], [photo.pose for photo in photos])
    guess = GroundControlPoint("", near_m, 100.0, (), pixels, sigma_vertical_m=1.0)
    place, _ = triangulate(guess, rays, near_m)
    residuals = np.linalg.norm([photo.project(place) for photo in photos] - pixels, axis=1)
    return place, np.nan_to_num(residuals, nan=np.inf)
