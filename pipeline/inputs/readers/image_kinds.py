"""Tells photos from georeferenced rasters by their TIFF tags."""

from __future__ import annotations

import struct
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from PIL.TiffImagePlugin import BITSPERSAMPLE, SAMPLESPERPIXEL, ImageFileDirectory_v2

# Tags of GeoTIFF.
_PIXEL_SCALE = 33550
_TRANSFORM = 34264
_GDAL_METADATA = 42112


class ImageKind(Enum):
    """What an image file holds."""

    PHOTO = auto()
    HEIGHTS = auto()
    MAP = auto()  # another georeferenced raster
    EXPORT = auto()  # of this program


def find_image_kind(path: Path) -> ImageKind:
    """A file that cannot be read counts as a photo, whose reader names the damage."""
    # Pillow calls a file of another format a SyntaxError.
    with suppress(OSError, SyntaxError, struct.error), path.open("rb") as file:
        head = file.read(16)
        tags = ImageFileDirectory_v2(head if b"+" in head[:4] else head[:8])
        file.seek(tags.next)
        tags.load(file)
        if "epitransfer_version" in str(tags.get(_GDAL_METADATA)):
            return ImageKind.EXPORT
        if _PIXEL_SCALE in tags or _TRANSFORM in tags:
            has_heights = tags.get(SAMPLESPERPIXEL, 1) == 1 and tags.get(BITSPERSAMPLE, (1,))[0] > 8
            return ImageKind.HEIGHTS if has_heights else ImageKind.MAP
    return ImageKind.PHOTO
