"""Checks and converts what a user gives to `depth_from_pair`: images, cameras, poses and matches."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import cv2
import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.errors import invalid_argument
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, to_finite_numbers
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.lens_residual import RESIDUAL_TERMS
from epitransfer.pipeline.core.geometry.matches import Matches, convert_matches
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose, PoseSigmas, split_pose
from epitransfer.pipeline.inputs.images.reading import stretch_contrast

CameraLike = Camera | Mapping[str, Any] | ArrayLike
PoseLike = CameraPose | Mapping[str, Any] | ArrayLike
_SMALLEST_SIDE_PX = 64
# The coefficients that each model has. OpenCV may append zeros.
_DISTORTION_TERMS = {"pinhole": 0, "brown": 8, "fisheye": 4}


def check_image(image: ArrayLike | None, name: str) -> Bytes:
    """The grey image (height, width) that the matchers see."""
    values = np.asarray(image)
    is_image = values.ndim >= 2 and values.shape[2:] in {(), (1,), (3,), (4,)} and values.dtype.kind in "uif"
    if not (is_image and min(values.shape[:2]) >= _SMALLEST_SIDE_PX and np.isfinite(values).all()):
        expected = f"finite numbers (height, width) or (height, width, 3), at least {_SMALLEST_SIDE_PX} px a side"
        raise invalid_argument(name, f"{values.dtype} {values.shape}", expected)
    values = np.atleast_3d(values)[..., :3]
    if values.dtype != np.uint8:
        low, high = np.percentile(values[::4, ::4], (0.1, 99.9))
        values = np.rint(np.interp(values, (low, high), (0.0, 255.0))).astype(np.uint8)
    grey = values[..., 0] if values.shape[2] == 1 else cv2.cvtColor(values, cv2.COLOR_RGB2GRAY)
    return stretch_contrast(np.array(grey, np.uint8, order="C"))


def check_matches(given: object, sigma_px: float) -> Matches:
    """All rows of the user's matches, also those with NaN."""
    try:
        ref_px, src_px = convert_matches(given)
    except ValueError as error:
        raise invalid_argument("matches", str(error), "two arrays (n, 2) of pixels") from error
    if not 0.0 < sigma_px < np.inf:
        raise invalid_argument("sigma_px", repr(sigma_px), "above 0")
    return Matches.isotropic(ref_px, src_px, np.full(len(ref_px), sigma_px**2), np.ones(len(ref_px)))


def check_camera(given: CameraLike, images: Sequence[Bytes], matches: Matches | None) -> Camera:
    """The camera of the images; without these, that of the matches."""
    if isinstance(given, Camera):
        camera = given
    elif isinstance(given, Mapping):
        camera = _read_entry(given)
    else:
        camera = _read_matrix(given, images, matches)
    numbers = to_finite_numbers([camera.width, camera.height, camera.fx, camera.fy, camera.cx, camera.cy])
    if numbers.shape != (6,) or (numbers[:4] <= 0.0).any() or (numbers[:2] % 1.0).any():
        raise invalid_argument("camera", repr(camera), "a size in whole pixels, positive focal lengths, and a centre")
    _check_lens(camera)
    width, height, fx, fy, cx, cy = numbers.tolist()
    if any(image.shape != (height, width) for image in images):
        sizes = " and ".join(f"{image.shape[1]} x {image.shape[0]}" for image in images)
        raise invalid_argument("image size", sizes, f"that of the camera, {width:g} x {height:g}")
    return replace(camera, width=int(width), height=int(height), fx=fx, fy=fy, cx=cx, cy=cy)


def _check_lens(camera: Camera) -> None:
    if not (isinstance(camera.model, str) and camera.model in _DISTORTION_TERMS):
        raise invalid_argument("camera", repr(camera), "the model pinhole, brown or fisheye")
    if any(camera.distortion[_DISTORTION_TERMS[camera.model] :]):
        found = f"{len(camera.distortion)} coefficients for the model {camera.model}"
        raise invalid_argument("distortion", found, "at most 8 for brown, 4 for fisheye, and none for pinhole")
    numbers = to_finite_numbers([camera.readout_s, *camera.turn_rad, *camera.distortion, *camera.residual_distortion])
    if not numbers.size or len(camera.turn_rad) != 3 or len(camera.residual_distortion) not in (0, RESIDUAL_TERMS):
        expected = f"finite numbers: 3 in turn_rad, and {RESIDUAL_TERMS} or none in residual_distortion"
        raise invalid_argument("camera", repr(camera), expected)


def _read_entry(entry: Mapping[str, Any]) -> Camera:
    """A frame of cameras.json, or only its camera."""
    try:
        return Camera(**entry.get("camera", entry))
    except TypeError as error:
        raise invalid_argument("camera", str(error), "a frame of cameras.json, or its camera") from error


def _read_matrix(given: ArrayLike, images: Sequence[Bytes], matches: Matches | None) -> Camera:
    matrix = to_finite_numbers(given)
    if matrix.shape != (3, 3) or not np.allclose(matrix.flat[[1, 3, 6, 7, 8]], (0, 0, 0, 0, 1)):
        raise invalid_argument("camera", repr(given), "a Camera, or [[fx, 0, cx], [0, fy, cy], [0, 0, 1]]")
    (fx, _, cx), (_, fy, cy), _ = matrix.tolist()
    width, height = images[0].shape[::-1] if images or not matches else _guess_size(matrix[:2, 2], matches)
    return Camera("pinhole", width, height, fx, fy, cx, cy)


def _guess_size(centre_px: Floats, matches: Matches) -> list[int]:
    """Width and height of an image around the principal point that holds all matches."""
    pixels = np.vstack([2.0 * centre_px, matches.ref_px, matches.src_px])
    return (np.ceil(np.max(pixels, axis=0, where=np.isfinite(pixels), initial=0.0)) + 1.0).tolist()


def check_pose(given: PoseLike, sigmas: PoseSigmas, name: str) -> MeasuredPose:
    """A pose with a proper rotation, and with its sigmas."""
    if isinstance(given, MeasuredPose):
        return given
    pose = given if isinstance(given, CameraPose) else CameraPose(*split_pose(given, name))
    rotation = to_finite_numbers(pose.rotation)
    centre = to_finite_numbers(pose.centre).ravel()
    is_rotation = rotation.shape == (3, 3) and np.allclose(rotation @ rotation.T, np.eye(3), atol=1e-3)
    if not (is_rotation and np.linalg.det(rotation) > 0.0 and centre.shape == (3,)):
        raise invalid_argument(name, repr(given), "a rotation matrix (3, 3) and a centre (3,)")
    # Rotations from text files are rounded.
    left, _, right = np.linalg.svd(rotation)
    return MeasuredPose(left @ right, centre, sigmas, PoseSigmas(np.zeros(3), np.zeros(3)))
