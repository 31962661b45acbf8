"""Reads a mask in any usual picture format and bit depth. Black and transparent pixels are left out.

Values up to half of the brightest count as black. Of a copy of the photo, the erased parts are left out, or else its
pure black. Of black strokes on a transparent layer, the strokes are left out.
"""

from __future__ import annotations

import io
from dataclasses import dataclass
from enum import Enum

import numpy as np
from PIL import Image, ImageOps, UnidentifiedImageError

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.image_decoding import convert_image_errors, decode_bands, image_format

# Pillow has more, but starts other programs for some.
_FORMATS = ("PNG", "JPEG", "TIFF", "BMP", "GIF", "WEBP", "PPM", "TGA")
# With more than this share of its pixels in this range of its brightest, and with many levels, a mask is a photo.
_PHOTO_SHARE, _GREY_RANGE, _PHOTO_LEVELS = 0.25, (0.1, 0.85), 24
# In a photo, only paint is darker than this share of the brightest value.
_PAINT = 0.03
# What tells a photo from a mask is measured on about this many pixels.
_SAMPLES = 1 << 16


class MaskDoubt(Enum):
    """Why a mask may mean something else; the value follows the number of such masks in a warning."""

    PAINTED_PHOTO = "look like photos, so only pure black is left out. Draw masks in black and white"
    BLACK_LAYER = "are black or transparent, and nowhere white. The black part is left out, and the rest stays"


@dataclass(frozen=True, slots=True)
class MaskImage:
    """A mask as an editor shows it."""

    hidden: Bools  # (height, width)
    doubt: MaskDoubt | None = None


def read_mask(location: str) -> MaskImage:
    """Reads a mask from a path or URL. Its brightest value counts as white: some programs write 1."""
    try:
        brightness, is_clear = _decode(read_source(location))
    except UnusablePhotoError as error:
        raise InputError(
            "E-MASK-01", "a mask cannot be read", where=location, found=str(error).partition(": copy it")[0],
            expected=", ".join(_FORMATS), hint="save it again as a PNG file",
        ) from error  # fmt: skip
    if is_clear.all():
        # An empty layer, or a format whose fourth byte has no meaning.
        is_clear = ~is_clear
        if not np.ptp(brightness):
            return MaskImage(is_clear)
    shown = brightness[~is_clear]
    white = float(shown.max())
    if is_clear.any() and white <= _PAINT * 255:
        return MaskImage(~is_clear, MaskDoubt.BLACK_LAYER)
    if not _is_photo(shown, white):
        return MaskImage(is_clear | (brightness <= white / 2))
    if is_clear.any():
        return MaskImage(is_clear)
    return MaskImage(brightness <= _PAINT * white, MaskDoubt.PAINTED_PHOTO)


def turn_as_stored(upright: Bools, orientation: int) -> Bools:
    """Undoes what an editor does with a photo that has this orientation tag. Source: CIPA DC-008, tag 274."""
    turned = upright[::-1] if orientation in (3, 4, 7, 8) else upright
    turned = turned[:, ::-1] if orientation in (2, 3, 6, 7) else turned
    return turned.T if orientation in (5, 6, 7, 8) else turned


def _decode(data: bytes) -> tuple[AnyArray, Bools]:
    """The brightest band (height, width), and where the picture is transparent."""
    with convert_image_errors():
        try:
            image: Image.Image = Image.open(io.BytesIO(data), formats=_FORMATS)
        except UnidentifiedImageError as error:
            if image_format(data) != "TIFF":
                raise UnusablePhotoError("no picture, or one in another format") from error
            # Pillow lacks some types of values that a GIS writes.
            bands = decode_bands(data)
            brightness = np.nan_to_num(bands.values).max(axis=2)
            return brightness, np.zeros(brightness.shape, np.bool_) if bands.missing is None else bands.missing
        ImageOps.exif_transpose(image, in_place=True)
        is_clear = np.zeros(image.size[::-1], np.bool_)
        if image.mode[0] in "IF":
            # More than 8 bits, which `convert` would cut off.
            values = np.nan_to_num(np.asarray(image))
            return values, is_clear | (values == image.info.get("transparency", np.nan))
        if image.has_transparency_data:
            image = image.convert("RGBA")
            is_clear = np.asarray(image.getchannel("A")) < 128
        layers = (image.convert("L"),) if image.mode in ("1", "L") else image.convert("RGB").split()
        return np.maximum.reduce([np.asarray(layer) for layer in layers]), is_clear


def _is_photo(values: AnyArray, white: float) -> bool:
    sample = values[:: len(values) // _SAMPLES + 1]
    grey = sample[(sample > _GREY_RANGE[0] * white) & (sample < _GREY_RANGE[1] * white)]
    return len(grey) > _PHOTO_SHARE * len(sample) and len(np.unique(grey)) > _PHOTO_LEVELS
