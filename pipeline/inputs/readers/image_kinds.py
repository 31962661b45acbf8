"""Tells photos from georeferenced rasters, and from the pictures that EpiTransfer exports."""

from __future__ import annotations

import re
import struct
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from PIL.TiffImagePlugin import BITSPERSAMPLE, SAMPLESPERPIXEL, ImageFileDirectory_v2

# Tags of GeoTIFF.
_PIXEL_SCALE = 33550
_TRANSFORM = 34264
_GDAL_METADATA = 42112
TIFF_SUFFIXES = (".tif", ".tiff")
# The texts in the picture of a pair. Earlier releases wrote only the second, with the verdict.
_PNG_MARKS = (b"tEXtSoftware\0EpiTransfer", b"tEXtepitransfer_version\0")
_PNG_TEXT_BYTES = 1 << 14
_TEXTURE = re.compile(r"(.*)\.(?:texture|unseen)(?:_\d+)?\.jpg")


class ImageKind(Enum):
    """What an image file holds."""

    PHOTO = auto()
    HEIGHTS = auto()
    MAP = auto()  # another georeferenced raster
    EXPORT = auto()  # of this program


def find_image_kind(path: Path) -> ImageKind:
    """A file that cannot be read counts as a photo, whose reader names the damage."""
    if _is_texture(path):
        return ImageKind.EXPORT
    # Pillow calls a file of another format a SyntaxError.
    with suppress(OSError, SyntaxError, ValueError, TypeError, OverflowError, struct.error), path.open("rb") as file:
        head = file.read(16)
        if head.startswith(b"\x89PNG"):
            texts = file.read(_PNG_TEXT_BYTES)
            return ImageKind.EXPORT if any(mark in texts for mark in _PNG_MARKS) else ImageKind.PHOTO
        tags = ImageFileDirectory_v2(head if b"+" in head[:4] else head[:8])
        file.seek(tags.next)
        tags.load(file)
        if "epitransfer_version" in str(tags.get(_GDAL_METADATA)):
            return ImageKind.EXPORT
        if _PIXEL_SCALE in tags or _TRANSFORM in tags:
            has_heights = tags.get(SAMPLESPERPIXEL, 1) == 1 and tags.get(BITSPERSAMPLE, (1,))[0] > 8
            return ImageKind.HEIGHTS if has_heights else ImageKind.MAP
    return ImageKind.PHOTO


def is_exported_picture(path: Path) -> bool:
    """Whether a file is an exported raster, the picture of a pair, or the texture of a mesh. It opens no JPEG."""
    if path.suffix.lower() in (*TIFF_SUFFIXES, ".png"):
        return find_image_kind(path) is ImageKind.EXPORT
    return _is_texture(path)


def _is_texture(path: Path) -> bool:
    named = _TEXTURE.fullmatch(path.name)
    return named is not None and path.with_name(f"{named[1]}.mtl").is_file()
