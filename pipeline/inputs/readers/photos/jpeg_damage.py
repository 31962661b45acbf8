"""Decodes a JPEG with libjpeg-turbo, and tells its reports of damage from those that whole photos cause.

A JPEG has no checksum. After a hole, the decoder goes on at a wrong place of the picture, and so its data end too early
or too late. OpenCV and Pillow return such pixels as if they were right.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import simplejpeg

from epitransfer.pipeline.core.geometry.arrays import Bytes
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError

# The marker and the length of a segment of the header.
_SEGMENT = re.compile(rb"\xff[\xc0-\xcf\xda-\xfe](..)", re.DOTALL)
_END_OF_SCAN = re.compile(rb"\xff[\xc0-\xcf\xd8-\xfe]")
# The decoder reports any other major version than 1.
_JFIF_VERSION = re.compile(rb"\A(\xff\xe0..JFIF\0).", re.DOTALL)
_START_OF_IMAGE = b"\xff\xd8"
_END_OF_IMAGE = b"\xff\xd9"
_START_OF_SCAN = b"\xff\xda"
_HUFFMAN_TABLES = b"\xff\xc4"
_SEQUENTIAL_FRAMES = (b"\xff\xc0", b"\xff\xc1")
# The header of a sequential scan ends with these bytes. Samsung writes zeros.
_ALL_COEFFICIENTS = b"\x00\x3f\x00"
_END_OF_BLOCK = b"\x00"
# These reports are about the header, or about a layout that only OpenCV decodes.
_HARMLESS = re.compile("Unknown Adobe color transform|subsampling")
_UNUSED_BYTES = re.compile(r"(\d+) extraneous bytes before marker 0x(\w\w)")
# Encoders fill their last word or line of memory with anything. Longer padding repeats one byte.
_MOST_FILL_BYTES = 64
# Half a sector of a card.
_HOLE = bytes(256)
_DAMAGED = "damaged or truncated ({}): copy it again from the card"


def decode_checked_jpeg(data: bytes, width: int, height: int) -> Bytes | None:
    """Red, green and blue at 1, 1/2, 1/4 or 1/8 of the size; None if a harmless report has stopped the decoder."""
    # The decoder gives only its first report. So the quirks of a header are removed: they would hide the damage.
    segments, scans = _split_header(data)
    if any(segment.startswith(_SEQUENTIAL_FRAMES) for segment in segments):
        segments[-1] = segments[-1][: -len(_ALL_COEFFICIENTS)] + _ALL_COEFFICIENTS
        # After one such hole in 16, the data end at about the right place, and the decoder reports nothing.
        if _has_zeros_inside(scans) and not _codes_flat_areas_as_zeros(segments):
            raise UnusablePhotoError(_DAMAGED.format("zeros have replaced a part of the picture"))
    plain = b"".join([_START_OF_IMAGE, *segments, scans])
    try:
        return simplejpeg.decode_jpeg(plain, min_width=width, min_height=height, strict=True)
    except ValueError as error:
        report = str(error)
        if _HARMLESS.search(report) or _is_padding(report, scans):
            return None
        raise UnusablePhotoError(_DAMAGED.format(report)) from error


def _split_header(data: bytes) -> tuple[list[bytes], bytes]:
    """The segments of the header, without stray bytes and odd versions, and the rest of the file."""
    segments = []
    end = 0
    while found := _SEGMENT.search(data, end):
        end = found.start(1) + int.from_bytes(found[1])
        segments.append(_JFIF_VERSION.sub(b"\\1\x01", data[found.start() : end]))
        if found[0].startswith(_START_OF_SCAN):
            break
    return segments, data[end:]


def _has_zeros_inside(scans: bytes) -> bool:
    """Whether the first scan has a long run of zeros that is no padding before a marker."""
    start = scans.find(_HOLE)
    if start < 0 or _END_OF_SCAN.search(scans, 0, start):
        return False
    return not scans[start:].lstrip(b"\0").startswith(b"\xff")


def _codes_flat_areas_as_zeros(segments: list[bytes]) -> bool:
    """Optimised Huffman tables may do so. With all others, such as the standard's, no picture gives many zeros."""
    return set(_list_first_ac_symbols(segments)) == {_END_OF_BLOCK}


def _list_first_ac_symbols(segments: list[bytes]) -> Iterator[bytes]:
    """The symbol whose code is all zeros, of each table. A table has its class, 16 counts, and then its symbols."""
    for tables in (segment for segment in segments if segment.startswith(_HUFFMAN_TABLES)):
        start = 4
        while start < len(tables):
            symbols = start + 17
            if tables[start] >> 4:
                yield tables[symbols : symbols + 1]
            start = symbols + sum(tables[start + 1 : symbols])


def _is_padding(report: str, scans: bytes) -> bool:
    """Whether the report is about bytes that the camera has added, and not about data that a hole has left over."""
    if not (unused := _UNUSED_BYTES.search(report)):
        return False
    count = int(unused[1])
    before_markers = scans.split(bytes.fromhex(f"ff{unused[2]}"))[:-1]
    if any(piece.endswith(piece[-1:] * count) for piece in before_markers if piece):
        return True
    coded = scans.partition(_END_OF_IMAGE)[0]
    return count <= _MOST_FILL_BYTES and _HOLE not in coded
