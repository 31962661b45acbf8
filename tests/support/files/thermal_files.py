"""Radiometric JPEGs, written byte by byte, and the counts that a camera would measure."""

from __future__ import annotations

import io
import struct

import cv2
import numpy as np
from PIL import Image

from epitransfer.pipeline.core.geometry.arrays import AnyArray

# Those of a Zenmuse XT.
R1, R2, B, F, OFFSET = 17096.453, 0.046582, 1428.0, 1.0, -267
AIR = (0.006569, 0.01262, -0.002276, -0.00667, 1.9)


def flir_counts(celsius: AnyArray | float) -> AnyArray:
    """What a black body gives without air."""
    return np.asarray(R1 / (R2 * (np.exp(B / (celsius + 273.15)) - F)) - OFFSET)


def picture_of(values: AnyArray, zoom: int = 1, **options: object) -> bytes:
    """A grey JPEG of some values."""
    grey = cv2.normalize(cv2.resize(values.astype(np.float32), None, fx=zoom, fy=zoom), None, 0, 255, cv2.NORM_MINMAX)
    Image.fromarray(grey.astype(np.uint8)).save(stream := io.BytesIO(), "JPEG", **options)
    return stream.getvalue()


def _segments(marker: int, data: bytes, *, is_flir: bool = False) -> bytes:
    parts = [data[at : at + 60_000] for at in range(0, len(data), 60_000)]
    if is_flir:
        parts = [b"FLIR\0\1" + bytes([k % 256, (len(parts) - 1) % 256]) + part for k, part in enumerate(parts)]
    return b"".join(struct.pack(">BBH", 0xFF, 0xE0 + marker, len(part) + 2) + part for part in parts)


def _insert(picture: bytes, segments: bytes) -> bytes:
    """After the tags, as the cameras do."""
    at = 2
    while picture[at + 1] in (0xE0, 0xE1):
        at += 2 + int.from_bytes(picture[at + 2 : at + 4])
    return picture[:at] + segments + picture[at:]


def flir_jpeg(
    counts: AnyArray,
    picture: bytes | None = None,
    *,
    order: str = "<",
    packing: str = "raw",
    conditions: tuple[float, ...] = (1.0, 0.0, 293.15, 293.15, 293.15, 1.0, 0.5),
    records: int = 2,
) -> bytes:
    """`conditions`: emissivity, distance, kelvins of the sky, the air and the window, its transmission, humidity."""
    words = np.rint(counts).astype(np.uint16)
    pixels = words.astype(f"{order}u2").tobytes()
    if packing != "raw":
        pixels = cv2.imencode(".png", words.byteswap() if packing == "swapped png" else words)[1].tobytes()
    raw = struct.pack(f"{order}3H26x", 2, *words.shape[::-1]) + pixels
    camera = bytearray(struct.pack(f"{order}H30x6f4xf24x3f12x5f", 2, *conditions, R1, B, F, *AIR).ljust(0x308, b"\0"))
    camera += struct.pack(f"{order}if400x", OFFSET, R2)
    first = 64 + 32 * records
    entries = ((0x20, first, len(camera)), (1, first + len(camera), len(raw)))
    directory = b"".join(struct.pack(f"{order}H10xII12x", *entry) for entry in entries).ljust(32 * records, b"\0")
    data = struct.pack(f"{order}4s16x3I32x", b"FFF", 100, 64, records) + directory + camera + raw
    return _insert(picture or picture_of(counts), _segments(1, data, is_flir=True))


def dji_jpeg(
    kelvin: AnyArray,
    picture: bytes | None = None,
    *,
    name: bytes = b"iirp",
    conditions: tuple[float, ...] = (25.0, 5.0, 0.95, 0.5, 25.0),
    head: tuple[int, ...] = (1, 3, 0xFFFF, 0xFFFF),
    word: int = 295,
) -> bytes:
    """`conditions`: air, distance, emissivity, humidity, sky. Only this word of the table says that 75 % pass."""
    settings = struct.pack("<5f", *conditions)
    settings = (b"\xff\xd2\xd1\xff" + name).ljust(32, b"\0") + settings.ljust(224, b"\0") if name else settings
    table = np.full(1000, 16384 if head[0] != 0xFFFF else 0xFFFF, "<u2")
    table[:4], table[word] = head, 12288
    parts = np.rint(64.0 * kelvin).astype("<u2").tobytes(), settings.ljust(224, b"\0"), table.tobytes()
    return _insert(picture or picture_of(kelvin), b"".join(map(_segments, (3, 4, 5), parts)))
