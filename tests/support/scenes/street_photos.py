"""A street between two façades whose windows repeat exactly; only stains and the pavement differ along it."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import cv2
import numpy as np
from PIL import Image
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.poses import CameraPose

WIDTH_PX, HEIGHT_PX, FOCAL_PX = 640, 480, 520.0
BAY_M, _HALF_WIDTH_M, _LENGTH_M, _TEXEL_M = 3.0, 6.0, 90.0, 0.02
_SHAPE = round(2 * _HALF_WIDTH_M / _TEXEL_M), round(_LENGTH_M / _TEXEL_M)


def _make_noise(rng, shape, sizes):
    layers = [cv2.GaussianBlur(rng.normal(size=shape).astype(np.float32), (0, 0), size) for size in sizes]
    return sum(layer / layer.std() for layer in layers) / np.sqrt(len(layers))


@cache
def _paint_surfaces(stains):
    """The pavement and both façades; `stains` is the contrast of what does not repeat."""
    rng, side = np.random.default_rng(5), round(BAY_M / _TEXEL_M)
    painted = [110.0 + stains * _make_noise(rng, _SHAPE, (2, 6))]
    for _ in range(2):
        bay = 160.0 + 14.0 * _make_noise(rng, (side, side), (2, 5))
        bay[30:120, 40:110] -= 90.0
        bay[30:120, 72:78] += 90.0
        painted.append(np.tile(bay, (_SHAPE[0] // side, _SHAPE[1] // side)) + stains * _make_noise(rng, _SHAPE, (2, 6)))
    return painted


def walk_along(places_m, yaw_deg=40.0, roll_deg=0.0):
    """Poses of a camera in the hand, at these places along the street. It looks `yaw_deg` to the left."""
    rng, count = np.random.default_rng(1), len(places_m)
    ahead = np.array([[0.0, 0.0, 1.0], [-1.0, 0.0, 0.0], [0.0, -1.0, 0.0]])
    angles_deg = rng.normal((0.0, -5.0, roll_deg), (6.0, 3.0, 1.0), (count, 3))
    angles_deg[:, 0] += yaw_deg
    centres = rng.normal((10.0, -1.0, 1.7), (0.1, 0.4, 0.1), (count, 3))
    centres[:, 0] += places_m
    return CameraPose(Rotation.from_euler("ZYX", angles_deg, degrees=True).as_matrix() @ ahead, centres)


def render_street(rotation, centre, focal_px=FOCAL_PX, stains=14.0):
    """A grey image, by casting four rays per pixel."""
    v, u = (np.mgrid[: 2 * HEIGHT_PX, : 2 * WIDTH_PX].astype(np.float32) + 0.5) / 2.0
    rays = np.dstack([u - WIDTH_PX / 2, v - HEIGHT_PX / 2, np.full_like(u, focal_px)]) @ rotation.T.astype(np.float32)
    picture, nearest = np.full_like(u, 230.0), np.full_like(u, np.inf)
    planes = ((2, 0.0, 1, _HALF_WIDTH_M), (1, _HALF_WIDTH_M, 2, 0.0), (1, -_HALF_WIDTH_M, 2, 0.0))
    for paint, (axis, at_m, other, offset_m) in zip(_paint_surfaces(stains), planes, strict=True):
        reach = np.float32(at_m - centre[axis]) / (rays[..., axis] + 1e-9)
        column = (np.float32(centre[0]) + reach * rays[..., 0]) / _TEXEL_M
        row = (np.float32(centre[other] + offset_m) + reach * rays[..., other]) / _TEXEL_M
        hit = (reach > 0.0) & (reach < nearest) & (row >= 0) & (row < _SHAPE[0]) & (column >= 0) & (column < _SHAPE[1])
        picture[hit], nearest[hit] = cv2.remap(paint, column, row, cv2.INTER_LINEAR)[hit], reach[hit]
    return np.clip(cv2.resize(picture, None, fx=0.5, fy=0.5, interpolation=cv2.INTER_AREA), 0, 255).astype(np.uint8)


def write_street(folder: Path, poses, focals_px=None, tag=1, stains=14.0) -> Path:
    """Photos named by their number. Without `focals_px` they state their lens. Pixels are stored as `tag` says."""
    folder.mkdir(parents=True)
    tags = Image.Exif()
    tags[0x0112] = tag
    if focals_px is None:
        tags.get_ifd(0x8769)[0xA405] = round(FOCAL_PX * 43.27 / np.hypot(WIDTH_PX, HEIGHT_PX))
    for k, (rotation, centre) in enumerate(zip(poses.rotation, poses.centre, strict=True)):
        picture = render_street(rotation, centre, FOCAL_PX if focals_px is None else focals_px[k], stains)
        stored = np.rot90(picture, {1: 0, 6: 1, 3: 2, 8: 3}[tag])
        Image.fromarray(stored).convert("RGB").save(folder / f"{k:02d}.jpg", quality=92, exif=tags)
    return folder
