"""Collects the tags of a photo. Each fact comes from its EXIF, else from its XMP, else from an XMP file beside it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pipeline.readers.files import is_url, name_sidecars, read_source
from pipeline.readers.photos import makers
from pipeline.readers.photos.image_decoding import image_format, open_image
from pipeline.readers.photos.photo_tags import (
    MOST_XMP_BYTES,
    Exif,
    Xmp,
    find_xmp_packet,
    read_exif,
    read_xmp,
    xmp_number,
)

# Positions that differ by more were not only rounded, deg.
_SAME_POSITION_DEG = 1e-6
# EXIF and the start of XMP lie within two segments of a JPEG.
_HEAD_BYTES = 1 << 17


def collect_tags(data: bytes, packet: bytes, notes: list[str], location: str = "") -> tuple[Exif, Xmp]:
    """The tags of an image file, whose usual tag for XMP holds `packet`. A source that is not used gets a note."""
    inner = _read_inner_xmp(data, packet, notes)
    file, outer = _read_sidecar(location, notes)
    xmp = Xmp({**outer.tags, **_read_earlier_tags(data), **inner.tags}, inner.creator_tool or outer.creator_tool)
    # MakerNotes are slow to read, and only stand in for these angles.
    has_angles = all(xmp_number(xmp, name) is not None for name in (*makers.GIMBAL_TAGS[0], makers.HEADING_TAGS[0]))
    try:
        exif = read_exif(_read_raw_profile(data, "exif") or data, maker_notes=not has_angles, packets=(inner, outer))
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - exifread raises many types of exceptions for damaged tags
        notes.append(f"EXIF cannot be read ({type(error).__name__}: {error})")
        exif = read_exif(b"", packets=(inner, outer))
    if file and _has_other_position(read_exif(b"", packets=(outer,)), exif):
        notes.append(f"the position in {Path(file).name} is not used, because the photo has another one")
    return exif, replace(xmp, standard={**outer.standard, **inner.standard})


def _read_inner_xmp(data: bytes, packet: bytes, notes: list[str]) -> Xmp:
    # Some programs write the XMP packet into another tag.
    packet = find_xmp_packet(packet) or packet or find_xmp_packet(data) or _read_raw_profile(data, "xmp")
    try:
        return read_xmp(packet) if packet else Xmp()
    except ValueError as error:
        notes.append(f"the XMP packet cannot be read ({error})")
        return Xmp()


def _read_earlier_tags(data: bytes) -> Mapping[str, str]:
    """Some cameras keep their XMP in a tag of EXIF. An editor then adds a second packet in the usual place."""
    head = data[:_HEAD_BYTES]
    if head.count(b"<x:xmpmeta") < 2:
        return {}
    with suppress(ValueError):
        return read_xmp(find_xmp_packet(head)).tags
    return {}


def _read_sidecar(location: str, notes: list[str]) -> tuple[str, Xmp]:
    """Its path and its tags. A run reads photos in object storage from their copies."""
    files = filter(os.path.isfile, name_sidecars(location)) if location and not is_url(location) else iter(())
    if not (file := next(files, "")):
        return "", Xmp()
    try:
        return file, read_xmp(read_source(file, MOST_XMP_BYTES + 1))
    except ValueError as error:
        notes.append(f"the XMP file {Path(file).name} is refused ({error}): write it again, or delete it")
        return "", Xmp()


def _read_raw_profile(data: bytes, kind: str) -> bytes:
    """ImageMagick, GIMP and RawTherapee keep tags in a text of a PNG: a name, a length, and hexadecimal digits."""
    name = f"Raw profile type {kind}"
    if image_format(data) != "PNG" or name.encode() not in data:
        return b""
    with suppress(OSError, ValueError, SyntaxError, KeyError), open_image(data) as image:
        image.load()
        return bytes.fromhex("".join(image.info[name].split()[2:])).removeprefix(b"Exif\0\0")
    return b""


def _has_other_position(one: Exif, other: Exif) -> bool:
    pairs = (one.latitude_deg, other.latitude_deg), (one.longitude_deg, other.longitude_deg)
    return any(a is not None and b is not None and abs(a - b) > _SAME_POSITION_DEG for a, b in pairs)
