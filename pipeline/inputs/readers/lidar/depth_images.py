"""Reads depth images, which store the depth along the optical axis of each pixel."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePosixPath

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import EmptyResultError, InputError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.files import DEPTH_IMAGE_SUFFIXES, find_files, read_source, without_suffix
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_stored_values

# 7-Scenes writes this value where depth is unknown; others write 0.
_NO_DEPTH = 65535
# Largest difference between the time stamps of both cameras of an RGB-D sensor, as in TUM's tools.
_LARGEST_GAP_S = 0.02
_ROLES = ("depth", "color", "colour", "rgb")


def find_depth_images(location: str, times_s: Mapping[str, float | None]) -> tuple[dict[str, str], float | None]:
    """Finds the depth image of each frame, by file name or by the time stamp in it; and the largest time difference, s.

    Names are compared without suffix and role: frame-000012.depth.png belongs to frame-000012.color.png. If frame ids
    contain folders, the folders must match too.
    """
    images = find_files(location, DEPTH_IMAGE_SUFFIXES)
    found: dict[str, str] = {}
    by_stem: dict[str, list[tuple[str, str]]] = {}
    for image in images:
        path = _strip_role(without_suffix(image))
        by_stem.setdefault(path.rpartition("/")[2], []).append((path, image))
    for frame in times_s:
        name = _strip_role(frame)
        own = [image for path, image in by_stem.get(name.rpartition("/")[2], []) if f"/{path}".endswith(f"/{name}")]
        if len(own) > 1:
            raise InputError(
                "E-DEPTH-14", "several depth images for one photo", where=f"{own[0]} and {own[1]}",
                expected=f"one image for {frame}", hint="set score.depth_images to the folder of this flight",
            )  # fmt: skip
        if own:
            found[frame] = own[0]
    gap = None
    if not found:
        found, gap = _match_by_time({name: of[-1][1] for name, of in by_stem.items()}, times_s)
    if not found:
        frame = next(iter(times_s), "none")
        raise EmptyResultError(
            "E-DEPTH-12", "no depth image belongs to a photo of the run", where=location,
            found=f"{len(images)} images" + (f", such as {PurePosixPath(images[0]).name}" if images else ""),
            expected=f"images named like the photos ({frame}), or named by their time in "
            f"seconds, within {_LARGEST_GAP_S:g} s of a photo",
            hint="check that score.depth_images belongs to this flight",
        )  # fmt: skip
    return found, gap


def read_depth_image(location: str, units_per_metre: float) -> Floats:
    """Reads a depth image, (h, w) m, NaN where unknown; 7-Scenes has 1000 units per metre, TUM RGB-D 5000."""
    data = read_source(location)
    try:
        picture = decode_stored_values(data, cv2.IMREAD_UNCHANGED)
        found = f"pixel type {picture.dtype}, size {picture.shape}"
    except UnusablePhotoError as error:
        picture, found = np.empty(0), str(error)
    if picture.ndim != 2 or picture.dtype not in (np.uint16, np.float32):
        raise InputError(
            "E-DEPTH-11", "not a depth image", where=location, found=found,
            expected="one channel with the pixel type uint16 or float32",
            hint="use the original depth images, not 8-bit previews",
        )  # fmt: skip
    depth = np.asarray(picture, np.float64)
    whole = picture.dtype == np.uint16
    nothing = ~np.isfinite(depth) | (depth <= 0.0) | (whole & (depth == _NO_DEPTH))
    return np.where(nothing, np.nan, depth / units_per_metre)


def _match_by_time(
    named: Mapping[str, str], times_s: Mapping[str, float | None]
) -> tuple[dict[str, str], float | None]:
    stamps = sorted((stamp, image) for name, image in named.items() if (stamp := _number(name)) is not None)
    if not stamps:
        return {}, None
    seconds = np.array([stamp for stamp, _ in stamps])
    found: dict[str, str] = {}
    gaps = []
    for frame, time in times_s.items():
        if time is None:
            continue
        nearest = int(np.argmin(np.abs(seconds - time)))
        gap = abs(float(seconds[nearest]) - time)
        if gap <= _LARGEST_GAP_S:
            found[frame] = stamps[nearest][1]
            gaps.append(gap)
    return found, max(gaps, default=None)


def _strip_role(stem: str) -> str:
    head, _, role = stem.rpartition(".")
    return head if role.lower() in _ROLES and head else stem


def _number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None
