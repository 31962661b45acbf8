"""What the tags of a photo say about its values: band names, exposure, gain and black level."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.photos import makers
from epitransfer.pipeline.inputs.readers.photos.image_decoding import count_bits, image_format, read_tiff_xmp
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, find_xmp_packet, parse_numbers
from epitransfer.pipeline.inputs.readers.photos.tag_sources import collect_tags

# The ISO speed at a gain of 1.
_BASE_ISO = 100.0
USUAL_BITS = 16
"""Makers state their formulas and black levels for counts of this many bits."""
# Real black levels are below 8 % of the range. One above this share is stated for `USUAL_BITS`.
_MOST_BLACK_SHARE = 0.125


@dataclass(frozen=True, slots=True)
class Radiometry:
    """A linear sensor stores black_level + radiance * exposure_s * gain / f_number**2, up to a constant factor.

    The arrays are (bands,), with NaN where no tag gives a value.
    """

    exposure_s: Floats
    gain: Floats
    f_number: Floats
    black_level: Floats
    names: tuple[str, ...]  # Of all bands, or empty
    is_thermal: bool


def read_radiometry(data: bytes, shape: tuple[int, ...], name: str) -> Radiometry:
    """Reads the tags of an image file, given the height, width and bands of its values, and its name without suffix."""
    return interpret_radiometry(*read_tags(data), shape, name, count_bits(data))


def read_tags(data: bytes) -> tuple[Exif, Xmp]:
    """The tags of an image file, without those that are damaged."""
    packet = b""
    # Ingest has reported damaged tags.
    with suppress(ValueError):
        packet = find_xmp_packet(data) or (read_tiff_xmp(data) if image_format(data) == "TIFF" else b"")
    return collect_tags(data, packet, [])


def interpret_radiometry(exif: Exif, xmp: Xmp, shape: tuple[int, ...], name: str, bits: int = USUAL_BITS) -> Radiometry:
    """As `read_radiometry`, from the tags and the bits of each value."""
    height, width, count = shape

    def per_band(tags: tuple[str, ...], *otherwise: float | None, unit: float = 1.0) -> Floats:
        stated = next(filter(None, (parse_numbers(xmp.tags.get(tag, "")) for tag in tags)), ())
        values = np.multiply(stated, unit) if stated else np.array(otherwise or [None], np.float64)
        # A black level is often given for each pixel of a block of 2 x 2.
        return values if len(values) == count else np.full(count, values.mean())

    exposure_s = per_band(makers.EXPOSURE_US_TAGS, makers.correct_exposure(exif), unit=1e-6)
    gain = per_band(makers.GAIN_TAGS, exif.iso and exif.iso / _BASE_ISO)
    lists = (tuple(map(str.strip, xmp.tags[tag].split(","))) for tag in makers.BAND_TAGS if xmp.tags.get(tag))
    # A Sequoia's BlackCurrent is not its black level.
    black = per_band(() if exif.black_levels else makers.BLACK_LEVEL_TAGS, *exif.black_levels)
    if bits < USUAL_BITS:
        black = np.where(black > _MOST_BLACK_SHARE * 2**bits, black / 2 ** (USUAL_BITS - bits), black)
    return Radiometry(
        exposure_s=np.where(exposure_s > 0.0, exposure_s, np.nan),
        gain=np.where(gain > 0.0, gain, np.nan),
        f_number=per_band((), exif.f_number),
        black_level=black,
        names=next((names for names in lists if len(names) == count), ()),
        is_thermal=makers.find_band(exif, xmp, width, height, name).kind is makers.BandKind.THERMAL,
    )
