"""Collects the tags of a photo. Each fact comes from its EXIF, else from its XMP, else from the XMP files beside it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from epitransfer.pipeline.inputs.readers.files import is_url, name_sidecars, read_source
from epitransfer.pipeline.inputs.readers.photos import dji_tags, flir_records, makers
from epitransfer.pipeline.inputs.readers.photos.image_decoding import image_format, open_image
from epitransfer.pipeline.inputs.readers.photos.photo_tags import (
    MOST_XMP_BYTES,
    Exif,
    Xmp,
    find_xmp_packet,
    read_exif,
    read_intact_exif,
    read_xmp,
    xmp_number,
)

# Positions that differ by more were not only rounded, deg.
_SAME_POSITION_DEG = 1e-6
_SAME_HEIGHT_M = 0.1
# EXIF and the start of XMP lie within two segments of a JPEG.
_HEAD_BYTES = 1 << 17
# Previews and thermal counts may come before them.
_JPEG_TAGS_BYTES = 1 << 20


def collect_tags(data: bytes, packet: bytes, notes: list[str], location: str = "") -> tuple[Exif, Xmp]:
    """The tags of an image file, whose usual tag for XMP holds `packet`. A source that is not used gets a note."""
    inner = _read_inner_xmp(data, packet, notes)
    sidecars = _read_sidecars(location, notes)
    packets = (inner, *sidecars.values())
    # Later entries win.
    tags = [*(outer.tags for outer in reversed(sidecars.values())), _read_earlier_tags(data), inner.tags]
    xmp = Xmp(
        {name: value for some in tags for name, value in some.items()},
        next((one.creator_tool for one in packets if one.creator_tool), ""),
        {name: value for one in reversed(packets) for name, value in one.standard.items()},
    )
    # MakerNotes are slow to read, and only stand in for these angles.
    has_angles = all(xmp_number(xmp, name) is not None for name in (*makers.GIMBAL_TAGS[0], makers.HEADING_TAGS[0]))
    try:
        exif = read_intact_exif(_read_raw_profile(data, "exif") or data, maker_notes=not has_angles, packets=packets)
    except ValueError as error:
        notes.append(f"EXIF cannot be read ({error})")
        exif = read_exif(b"", packets=packets)
    for name, outer in sidecars.items():
        if what := _name_difference(read_exif(b"", packets=(outer,)), exif):
            notes.append(f"the {what} in {name} is not used, because the photo has another one")
    if exif.digital_zoom == 1.0 and (zoom := flir_records.measure_zoom(data)) > 1.0:
        notes.append(f"the picture has a digital zoom of {zoom:g}, which no tag states: its thermal counts show it")
        exif = replace(exif, digital_zoom=zoom, is_zoom_measured=True)
    return exif, xmp


def list_added_tags(location: str) -> dict[str, Any]:
    """What the XMP files of a photo add to its own tags, or contradict. A rating or a copy of its tags is nothing."""
    data = read_source(location, _JPEG_TAGS_BYTES)
    if image_format(data) != "JPEG":
        data = read_source(location)
    own = _list_used_tags(*collect_tags(data, b"", []))
    exif, xmp = collect_tags(data, b"", [], location)
    added = {name: value for name, value in _list_used_tags(exif, xmp).items() if value != own.get(name)}
    stated = (read_exif(b"", packets=(outer,)) for outer in _read_sidecars(location, []).values())
    if others := [one for one in stated if _name_difference(one, exif)]:
        added["other positions"] = [(one.latitude_deg, one.longitude_deg, one.altitude_m) for one in others]
    return added


def _list_used_tags(exif: Exif, xmp: Xmp) -> dict[str, Any]:
    # A program signs the XMP file that it writes, but only a viewer that rotates photos matters.
    edits = {"software": dji_tags.find_rotating_viewer(exif, xmp), "crop": dji_tags.read_crop(xmp)}
    return {**xmp.tags, **asdict(exif), **edits}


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


def _read_sidecars(location: str, notes: list[str]) -> dict[str, Xmp]:
    """Their tags by their names, the first in rank first. A run reads photos in object storage from their copies."""
    files = filter(os.path.isfile, name_sidecars(location)) if location and not is_url(location) else iter(())
    sidecars: dict[str, Xmp] = {}
    for file in files:
        name = Path(file).name
        # Some disks ignore the case of a name.
        if name.casefold() in map(str.casefold, sidecars):
            continue
        try:
            sidecars[name] = read_xmp(read_source(file, MOST_XMP_BYTES + 1))
        except ValueError as error:
            notes.append(f"the XMP file {name} is refused ({error}): write it again, or delete it")
    return sidecars


def _read_raw_profile(data: bytes, kind: str) -> bytes:
    """ImageMagick, GIMP and RawTherapee keep tags in a text of a PNG: a name, a length, and hexadecimal digits."""
    name = f"Raw profile type {kind}"
    if image_format(data) != "PNG" or name.encode() not in data:
        return b""
    with suppress(OSError, ValueError, SyntaxError, KeyError), open_image(data) as image:
        image.load()
        return bytes.fromhex("".join(image.info[name].split()[2:])).removeprefix(b"Exif\0\0")
    return b""


def _name_difference(one: Exif, other: Exif) -> str:
    """What both have, and is not the same; or empty."""

    def differ(a: float | None, b: float | None, limit: float) -> bool:
        return a is not None and b is not None and abs(a - b) > limit

    pairs = (one.latitude_deg, other.latitude_deg), (one.longitude_deg, other.longitude_deg)
    if any(differ(a, b, _SAME_POSITION_DEG) for a, b in pairs):
        return "position"
    return "height" if differ(one.altitude_m, other.altitude_m, _SAME_HEIGHT_M) else ""
