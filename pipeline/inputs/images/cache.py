"""Keeps reduced copies of the photos in a run's cache, so that each photo is decoded once.

The working copy is grey and uncompressed, and stays until the last of `match`, `depth` and `dense` in the same run.
The preview is a small colour JPEG.
A copy that is missing or damaged is made again from its photo, with the same pixels.
"""

from __future__ import annotations

import io
import shutil
from contextlib import suppress
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.writing import finished_file
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bytes
from epitransfer.pipeline.inputs.images.false_colours import convert_to_grey
from epitransfer.pipeline.inputs.images.reading import prepare_grey, read_reduced
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_reduced, halve_to

# A photo is halved as often as its longer side keeps WORKING_PX.
WORKING_PX, PREVIEW_PX = 1600, 450
_PREVIEW_OPTIONS = (cv2.IMWRITE_JPEG_QUALITY, 92)
_END_OF_JPEG = b"\xff\xd9"
# Working copies leave 4 GiB of the disk to the results.
_SPARE_BYTES = 4 << 30


def store_copies(cache: Path, sha256: str, data: bytes) -> None:
    """Decodes a photo and keeps both copies, unless an earlier run has done so; raises UnusablePhotoError."""
    # A preview alone may be that of an earlier release, which found less damage.
    if _preview_file(cache, sha256).exists() and _working_file(cache, sha256).exists():
        return
    colour = decode_reduced(data, WORKING_PX)
    _store_working_copy(colour, _working_file(cache, sha256))
    _store_preview(colour, _preview_file(cache, sha256))


def read_working_copy(image: ImageFile, cache: Path | None, least_px: int = WORKING_PX) -> Bytes:
    """Luminance (height, width) for matching. Only the usual size is cached; smaller ones are not made."""
    return prepare_grey(image, read_luminance(image, cache, least_px))


def read_luminance(image: ImageFile, cache: Path | None, least_px: int = WORKING_PX) -> Bytes:
    """The working copy as it is stored: with the photo's own contrast, and with what is fixed in it."""
    if cache is None or least_px > WORKING_PX:
        return convert_to_grey(read_reduced(image, max(least_px, WORKING_PX)))
    file = _working_file(cache, image.sha256)
    with suppress(OSError, ValueError, EOFError):
        return np.asarray(np.load(file, allow_pickle=False), np.uint8)
    return _store_working_copy(read_reduced(image, WORKING_PX), file)


def ensure_working_copy(image: ImageFile, cache: Path) -> bool:
    """Makes the working copy unless it is there; False if that fails, because the photo is gone or has changed."""
    try:
        read_luminance(image, cache)
    except InputError:
        return False
    return True


def read_preview(image: ImageFile, cache: Path) -> Bytes:
    """Red, green and blue (height, width, 3) of a photo, with a longer side below 900 px."""
    file, data = _preview_file(cache, image.sha256), b""
    with suppress(OSError):
        data = file.read_bytes()
    if not data.endswith(_END_OF_JPEG):
        data = _store_preview(read_reduced(image, WORKING_PX), file)
    return decode_reduced(data, PREVIEW_PX)


def remove_working_copies(cache: Path) -> None:
    """Frees the disk, on which they take about as much as the photos."""
    shutil.rmtree(cache / "working", ignore_errors=True)


def write_cache_file(file: Path, data: bytes) -> None:
    """Writes a file whole or not at all, also if another process writes the same one."""
    # Windows refuses while the other process reads its result.
    with suppress(PermissionError), finished_file(file, is_durable=False) as temporary:
        temporary.write_bytes(data)


def _working_file(cache: Path, sha256: str) -> Path:
    return cache / "working" / f"{sha256}.npy"


def _preview_file(cache: Path, sha256: str) -> Path:
    return cache / "previews" / f"{sha256}.jpg"


def _store_working_copy(colour: Bytes, file: Path) -> Bytes:
    grey, stream = convert_to_grey(colour), io.BytesIO()
    np.save(stream, grey)
    with suppress(OSError):
        if shutil.disk_usage(file.parents[1]).free > _SPARE_BYTES:
            write_cache_file(file, stream.getvalue())
    return grey


def _store_preview(colour: Bytes, file: Path) -> bytes:
    small = cv2.cvtColor(halve_to(colour, PREVIEW_PX), cv2.COLOR_RGB2BGR)
    data = cv2.imencode(".jpg", small, _PREVIEW_OPTIONS)[1].tobytes()
    # An archived run may be read only.
    with suppress(OSError):
        write_cache_file(file, data)
    return data
