"""Decodes and resizes photos."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.digests import FileVersion
from epitransfer.pipeline.core.files.storage import open_file
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.inputs.images.fixed_pattern import remove_pattern
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.image_decoding import (
    Bands,
    decode_bands,
    decode_image,
    decode_reduced,
    decode_stored_values,
    halve_to,
)
from epitransfer.pipeline.inputs.readers.photos.radiometry import Radiometry, read_radiometry

# Grey levels between the 5 % darkest and the 5 % brightest pixels. Usual photos have more than 90, dark ones 10 to 35.
_FEWEST_LEVELS = 48
# Contrast limit and number of tiles per side, for cv2.createCLAHE. A dark flight gets 40 times the matches.
_CONTRAST_LIMIT, _CONTRAST_TILES = 4.0, (8, 8)
_Decoded = TypeVar("_Decoded")


def read_grey(image: ImageFile | Path | str) -> Bytes:
    """Luminance (height, width) of a photo for matching; dark and flat photos get more local contrast."""
    return prepare_grey(image, _decode(image, partial(decode_image, colour=False)))


def prepare_grey(image: ImageFile | Path | str, grey: Bytes) -> Bytes:
    """A photo's luminance (height, width) of any size as matchers see it: without what is fixed, and not flat."""
    return stretch_contrast(remove_pattern(image, grey) if isinstance(image, ImageFile) else grey)


def stretch_contrast(grey: Bytes) -> Bytes:
    """Gives a dark or flat image (height, width) more local contrast; others stay as they are."""
    # The stable sort of bytes only counts them, and the percentiles of sorted values take little time.
    darkest, brightest = np.percentile(np.sort(grey[::8, ::8], axis=None, kind="stable"), (5.0, 95.0))
    if brightest - darkest >= _FEWEST_LEVELS:
        return grey
    return np.asarray(cv2.createCLAHE(_CONTRAST_LIMIT, _CONTRAST_TILES).apply(grey), np.uint8)


def read_colour(image: ImageFile | Path | str) -> Bytes:
    """Red, green and blue (height, width, 3) of a photo; see `read_grey`."""
    return _decode(image, partial(decode_image, colour=True))


def read_stored_colour(image: ImageFile) -> Bytes:
    """As `read_colour` for a JPEG, but without the correction by its gyroscope."""
    return _decode(image, partial(decode_stored_values, flags=cv2.IMREAD_COLOR_RGB))


def read_reduced(image: ImageFile | Path | str, least_px: int) -> Bytes:
    """As `read_colour`, but halved as often as the longer side keeps `least_px`."""
    return _decode(image, partial(decode_reduced, least_px=least_px))


def read_bands(image: ImageFile) -> Bands:
    """All bands of a photo, in their stored type."""
    return _decode(image, decode_bands)


def read_bands_with_tags(image: ImageFile) -> tuple[Bands, Radiometry]:
    """As `read_bands`, with what the tags say about the values."""

    def decode(data: bytes) -> tuple[Bands, Radiometry]:
        bands = decode_bands(data)
        return bands, read_radiometry(data, bands.values.shape, Path(image.location).stem)

    return _decode(image, decode)


def read_file(image: ImageFile | Path | str) -> bytes:
    """The bytes of a photo; raises an error if it is gone, or has changed since ingest."""
    location, sha256 = (image.location, image.sha256) if isinstance(image, ImageFile) else (str(image), None)
    version = FileVersion(location)
    try:
        with open_file(location) as stream:
            data = stream.read()
    except OSError as error:
        raise InputError(
            "E-IMAGE-01",
            "cannot read the image",
            where=location,
            found=str(error),
            hint="copy the photo again from the card; if you moved the photos: epitransfer ingest RUN --photos FOLDER",
        ) from error
    # Check the same bytes that are decoded: the file may change between two reads.
    if sha256 is not None and (found := version.digest(data)) != sha256:
        raise InputError(
            "E-IMAGE-03",
            "the photo has changed since it was first read",
            where=location,
            found=f"SHA-256 {found[:12]}..., {len(data)} bytes",
            expected=f"SHA-256 {sha256[:12]}...",
            hint="restore the photo, or read all photos again: epitransfer ingest RUN",
        )
    return data


def check_photo(image: ImageFile) -> None:
    """Raises the errors of `read_file`; reads the photo only if this process does not know it yet."""
    if FileVersion(image.location).known_digest != image.sha256:
        read_file(image)


def _decode(image: ImageFile | Path | str, decode: Callable[[bytes], _Decoded]) -> _Decoded:
    try:
        return decode(read_file(image))
    except UnusablePhotoError as error:
        raise InputError(
            "E-IMAGE-02",
            "the photo cannot be read",
            where=image.location if isinstance(image, ImageFile) else str(image),
            found=str(error),
            hint="copy it again from the card, then read all photos again: epitransfer ingest RUN",
        ) from error


def shrunk_size(width: int, height: int, longest_px: int) -> tuple[int, int]:
    """Width and height of an image after its longer side is limited to `longest_px`."""
    scale = min(1.0, longest_px / max(width, height))
    return max(1, round(width * scale)), max(1, round(height * scale))


def resize_image(image: Bytes, size: tuple[int, int]) -> Bytes:
    """Resizes an image (height, width[, 3]) to a width and height by averaging."""
    if size == (image.shape[1], image.shape[0]):
        return image
    return np.asarray(cv2.resize(image, size, interpolation=cv2.INTER_AREA), np.uint8)


def resize_quickly(image: Bytes, size: tuple[int, int]) -> Bytes:
    """Resizes an image by halving and interpolating: ten times as fast as `resize_image`, with a little aliasing."""
    return np.asarray(cv2.resize(halve_to(image, max(size)), size), np.uint8)


def to_full_pixels(pixels: Floats, shrunk: tuple[int, int], full: tuple[int, int]) -> Floats:
    """Converts pixels (n, 2) from a shrunk image to the full one; sizes are width and height."""
    return (pixels + 0.5) * (np.array(full) / np.array(shrunk)) - 0.5
