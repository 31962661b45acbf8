"""What the photos of a bag show of its rig: which lens fits them, how the camera is turned, and which axis is up."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Literal

import cv2
import numpy as np
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import epipolar_sines
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.orientation.vertical import VerticalClues
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_image

_PAIRS, _SMALL_PX, _FEATURES, _FEWEST_MATCHES = 6, 800, 800, 20
# The other lens must leave less than this share of the residuals.
_CLEARLY_LESS = 0.5
# A camera is fixed to the body if the mounts of most photos agree within this angle. An unknown delay is part of it.
_RIGID_RAD = np.radians(5.0)
# In the costs of `VerticalClues`. A camera that looks along z may as well look down, and that is the convention.
_CLEARLY_LIKELIER = 3.0
# A drone leans by less, nine tenths of the time.
_UPRIGHT_RAD = np.radians(35.0)
# It clearly turns about one axis if the other one sways twice as much, and by at least this angle.
_LEAST_TURN_RAD = np.radians(5.0)
_Y, _Z = 1, 2


def fits_other_lens(files: Sequence[Path], poses: CameraPose, named: Camera, other: Camera) -> bool:
    """Whether neighbouring photos clearly fit the other lens better. Their logged poses are NaN where unknown."""
    pairs = list(pairwise(range(len(files))))
    ratios = []
    for ref, src in pairs[:: 1 + len(pairs) // _PAIRS]:
        pixels = _match(files[ref], files[src], named)
        ref_from_src = poses.rotation[ref].T @ poses.rotation[src]
        centre = (poses.centre[src] - poses.centre[ref]) @ poses.rotation[ref]
        before, after = (_measure_residuals(pixels, lens, ref_from_src, centre) for lens in (named, other))
        if np.isfinite(before[0] + after[0]):
            ratios.append(np.nan_to_num(after / np.maximum(before, 1e-6), nan=1.0))
    if not ratios:
        return False
    free, logged = np.median(ratios, axis=0)
    # On a straight way forward, any lens fits a free pose. Only the log then shows a wrong principal point.
    return bool(free < _CLEARLY_LESS or (logged < _CLEARLY_LESS and free * logged < _CLEARLY_LESS))


def _match(ref: Path, src: Path, lens: Camera) -> Floats:
    """(2, n, 2) pixels of the lens, by SIFT without any geometry."""
    scale, found = min(_SMALL_PX / lens.width, 1.0), []
    for file in (ref, src):
        size = round(scale * lens.width), round(scale * lens.height)
        small = cv2.resize(decode_image(file.read_bytes(), colour=False), size, interpolation=cv2.INTER_AREA)
        found.append(cv2.SIFT.create(_FEATURES).detectAndCompute(small, np.full_like(small, 1)))
    (of_ref, descriptors), (of_src, others) = found
    if min(len(of_ref), len(of_src)) < _FEWEST_MATCHES:
        return np.zeros((2, 0, 2))
    best = [a for a, b in cv2.BFMatcher().knnMatch(descriptors, others, k=2) if a.distance < 0.7 * b.distance]
    pixels = np.reshape([(of_ref[one.queryIdx].pt, of_src[one.trainIdx].pt) for one in best], (-1, 2, 2))
    return np.ascontiguousarray((pixels.swapaxes(0, 1) + 0.5) / scale - 0.5)


def _measure_residuals(pixels: Floats, lens: Camera, ref_from_src: Floats, centre: Floats) -> Floats:
    """Median epipolar residuals, px, under the best relative pose and under the logged one."""
    rays = np.array([lens.rays(some) for some in pixels])
    ref, src = rays[:, np.isfinite(rays).all(axis=(0, 2))]
    if len(ref) < _FEWEST_MATCHES:
        return np.full(2, np.nan)
    essential, _ = cv2.findEssentialMat(src[:, :2].copy(), ref[:, :2].copy(), np.eye(3), cv2.LMEDS)
    if np.shape(essential) != (3, 3):
        return np.full(2, np.nan)
    rotation, _, direction = cv2.decomposeEssentialMat(essential)
    poses = (rotation, direction.ravel().astype(np.float64)), (ref_from_src, centre)
    return lens.focal_px * np.array([np.median(np.abs(epipolar_sines(ref, src @ turn.T, way))) for turn, way in poses])


def fit_boresight(world_from_body: Floats, world_from_camera: Floats, within_rad: float = _RIGID_RAD) -> Floats | None:
    """body_from_camera (3, 3) from attitudes (n, 3, 3); None unless the camera is fixed to the body."""
    each = world_from_body.swapaxes(1, 2) @ world_from_camera
    each = each[np.isfinite(each).all(axis=(1, 2))]
    if len(each) < 2:
        return None
    mounts = Rotation.from_matrix(each)
    off_rad = (mounts.mean().inv() * mounts).magnitude()
    return (
        mounts[np.flatnonzero(off_rad < 2.0 * within_rad)].mean().as_matrix()
        if np.median(off_rad) < within_rad
        else None
    )


def find_up_axis(world_from_body: Floats, cameras: CameraPose) -> Literal["y", "z"] | None:
    """By the logged attitudes (n, 3, 3) of the vehicle, and else by its cameras, which may hang at any roll.

    None if the vehicle is upright with z, but its cameras with y, and its motion fits both.
    """
    # How much each axis of the world moves in the body. The vertical moves least.
    _, sway_y, sway_z = np.linalg.norm(world_from_body.std(axis=0), axis=1)
    stays_along = np.quantile(np.abs(world_from_body), 0.1, axis=0) > np.cos(_UPRIGHT_RAD)
    if sway_y > max(2.0 * sway_z, _LEAST_TURN_RAD):
        return "z"
    if not is_y_up(cameras):
        turns_about_y = sway_z > max(2.0 * sway_y, _LEAST_TURN_RAD)
        is_vehicle = not np.allclose(world_from_body, cameras.rotation, atol=_RIGID_RAD)
        return "y" if is_vehicle and stays_along[_Y, _Z] and turns_about_y else "z"
    if not stays_along[_Z, _Z]:
        return "y"
    return None if stays_along[_Y, _Y] and np.median(world_from_body[:, _Y, _Y]) > 0.0 else "z"


def is_y_up(poses: CameraPose) -> bool:
    """Whether cameras are clearly upright with y as the vertical, and not with z."""
    known = np.isfinite(poses.rotation[:, 0, 0] + poses.centre[:, 0])
    if known.sum() < 2:
        return False
    rotation = poses.rotation[known]
    clues = VerticalClues.of(CameraPose(rotation, poses.centre[known]), np.full_like(rotation, np.nan), [])
    with_y, with_z = clues.measure_cost(np.eye(3)[1:])
    return bool(with_y + _CLEARLY_LIKELIER < with_z)
