"""Finds the silhouettes of crowns in a photo: the places that have texture, and yet could not be matched."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np

from pipeline.engine.errors import InputError
from pipeline.geometry.arrays import AnyArray, Bools, Floats, Singles
from pipeline.images.cache import read_preview
from pipeline.images.fixed_pattern import hidden_pixels
from pipeline.rasters.crown_options import CrownOptions
from pipeline.rasters.placed_photos import PlacedPhoto
from pipeline.rasters.unseen import DepthMap
from pipeline.stereo.depth_files import read_depth_map

LEAVES, PLAIN = -1.0, -2.0
"""What a pixel without a measured depth shows. NaN says nothing."""

# The focal length of a silhouette, so that a voxel is about two pixels wide; and the tangent of its widest ray.
_FOCAL_PX, _WIDEST = 180.0, 1.5
# The search gives a place that it could not match at least this sigma, as a share of the depth.
_UNMATCHED_SIGMA = 0.3
# A measured depth has at most this sigma beside that of the best ones, which is what the whole photo shares.
_MEASURED_SIGMA = 0.04
# Sigmas of the blurs between which light and shade of boughs lie, px.
_BOUGHS_PX = 1.2, 8.0
# The window in which texture is measured, in a preview.
_TEXTURE_PX = 13, 13
# Added to grey values, so that the ratios of dark ones stay tame.
_DARK = 20.0


@dataclass(frozen=True, slots=True)
class Silhouette:
    """A small pinhole view of a photo, in a file.

    Its first layer has the measured depth in m, or LEAVES, PLAIN or NaN. The second has the pattern of the leaves.
    """

    file: Path
    centre: Floats  # (3,) on the map
    matrix: Floats  # (3, 3) from the centre to the pixel times the depth; pixels count from the corner
    size: tuple[int, int]
    distance_m: float  # the median of the measured depths, or NaN

    def may_show(self, places: Floats) -> bool:
        """Whether any of some places (n, 3) lies in it."""
        u, v, depth = self.matrix @ (places - self.centre).T
        return bool(np.any((u > 0.0) & (v > 0.0) & (u < self.size[0] * depth) & (v < self.size[1] * depth)))

    def look_up(self, places: Floats) -> tuple[Floats, Floats]:
        """The first layer (n,) at some places (n, 3), and their depths in m; both NaN outside."""
        u, v, depth = self.matrix @ (places - self.centre).T
        is_inside = (u > 0.0) & (v > 0.0) & (u < self.size[0] * depth) & (v < self.size[1] * depth)
        kinds = np.full(len(places), np.nan)
        if is_inside.any():
            rows, columns = (np.array([v, u])[:, is_inside] / depth[is_inside]).astype(np.int64)
            kinds[is_inside] = np.load(self.file, mmap_mode="r")[rows, columns, 0]
        return kinds, np.where(is_inside, depth, np.nan)


def store_silhouette(options: CrownOptions, job: tuple[DepthMap, Path]) -> Silhouette | None:
    """Writes the file; None if neither the photo nor its preview is there."""
    depth_map, file = job
    photo = depth_map.photo.simplify()
    try:
        preview = read_preview(photo.image, depth_map.previews or file.parent)
    except InputError:
        return None
    grey = cv2.cvtColor(preview, cv2.COLOR_RGB2GRAY).astype(np.float32)
    kinds = _classify_pixels(depth_map.path, grey, options)
    if (hidden := hidden_pixels(photo.image, grey.shape[::-1])) is not None:
        kinds[hidden] = np.nan
    calibration, pixels = _plan_pinhole(photo, grey.shape[1])
    kinds = cv2.remap(kinds, *pixels, cv2.INTER_NEAREST, borderValue=(np.nan,))
    matrix = calibration @ photo.cam_from_map
    kinds[(kinds == LEAVES) & (_find_depressions(matrix, kinds.shape) < np.sin(options.least_depression_rad))] = np.nan
    shade = cv2.remap(cv2.GaussianBlur(np.log(grey + _DARK), (0, 0), 0.7), *pixels, cv2.INTER_LINEAR)
    np.save(file, np.dstack([kinds, _find_pattern(shade, kinds == LEAVES)]).astype(np.float32))
    depths_m = kinds[kinds > 0.0]
    distance_m = float(np.median(depths_m)) if len(depths_m) else np.nan
    return Silhouette(file, photo.centre, matrix, kinds.shape[::-1], distance_m)


def _classify_pixels(path: Path, grey: AnyArray, options: CrownOptions) -> AnyArray:
    """The first layer of a silhouette, for the pixels of a preview."""
    size = grey.shape[::-1]
    depth_m, sigma_m = (cv2.resize(one, size, interpolation=cv2.INTER_NEAREST_EXACT) for one in read_depth_map(path))
    shares = sigma_m / depth_m
    known = shares[::4, ::4][np.isfinite(shares[::4, ::4])]
    shared = np.quantile(known, 0.02) if len(known) else 0.0
    is_measured = shares < min(np.hypot(shared, max(shared, _MEASURED_SIGMA)), _UNMATCHED_SIGMA)
    is_guess = shares > _UNMATCHED_SIGMA
    detail = cv2.blur(np.abs(grey - cv2.GaussianBlur(grey, (0, 0), 2.0)), _TEXTURE_PX)
    has_texture = _keep_majority(detail > options.leaf_contrast * (cv2.blur(grey, _TEXTURE_PX) + _DARK))
    # The maps leave single pixels at every step of the depth empty.
    is_hole = _keep_majority(~is_measured) & (cv2.dilate(is_guess.view(np.uint8), np.ones((5, 5), np.uint8)) > 0)
    return np.where(is_hole, np.where(has_texture, LEAVES, PLAIN), np.where(is_measured, depth_m, np.nan)).astype("f4")


def _keep_majority(mask: Bools) -> Bools:
    return np.asarray(cv2.blur(mask * np.uint8(255), (7, 7)) > 127)


def _plan_pinhole(photo: PlacedPhoto, width: int) -> tuple[Floats, tuple[Singles, Singles]]:
    """The calibration matrix of the silhouette, and where its pixels lie in a copy of the photo with this width."""
    camera = photo.camera
    border = np.mgrid[0:1:3j, 0:1:3j].reshape(2, -1).T * (camera.width, camera.height)
    rays = np.nan_to_num(camera.rays(border)[:, :2])
    low, high = np.clip([rays.min(axis=0), rays.max(axis=0)], -_WIDEST, _WIDEST)
    columns, rows = np.maximum(np.ceil((high - low) * _FOCAL_PX), 1).astype(int)
    x, y = np.meshgrid(*((np.arange(n) + 0.5) / _FOCAL_PX + at for n, at in zip((columns, rows), low, strict=True)))
    pixels = (camera.project(np.dstack([x, y, np.ones_like(x)])) + 0.5) * width / camera.width - 0.5
    u, v = np.moveaxis(np.nan_to_num(pixels, nan=-2.0), 2, 0).astype(np.float32)
    calibration = np.array([[1.0, 0.0, -low[0]], [0.0, 1.0, -low[1]], [0.0, 0.0, 1.0 / _FOCAL_PX]]) * _FOCAL_PX
    return calibration, (u, v)


def _find_depressions(matrix: Floats, shape: tuple[int, ...]) -> Floats:
    """The sines (height, width) of the angles by which the rays of a silhouette fall."""
    v, u = np.ogrid[: shape[0], : shape[1]]
    east, north, up = (row[0] * u + (row[1] * v + row[2]) for row in np.linalg.inv(matrix))
    return np.asarray(-up / np.sqrt(east**2 + north**2 + up**2))


def _find_pattern(shade: AnyArray, is_leaf: Bools) -> AnyArray:
    """Light and shade within the leaves, with a mean of 0 and a variance of 1. Their outline adds nothing to it."""
    weight = cv2.erode(is_leaf.view(np.uint8), np.ones((3, 3), np.uint8)).astype(np.float32)
    if not weight.any():
        return weight

    def blur(values: AnyArray, sigma_px: float) -> AnyArray:
        sums = cv2.GaussianBlur(cv2.merge([values * weight, weight]), (0, 0), sigma_px)
        return np.asarray(sums[..., 0] / (sums[..., 1] + 1e-6))

    fine_px, wide_px = _BOUGHS_PX
    pattern = blur(shade, fine_px) - blur(shade, wide_px)
    return np.asarray(weight * pattern / np.sqrt(blur(pattern**2, wide_px) + 1e-4))
