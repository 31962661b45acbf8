"""TIFF files with any bands and tags, written byte by byte."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray

MAKE, PHOTOMETRIC, EXTRA_SAMPLES, XMP, NODATA = 271, 262, 338, 700, 42113
EXPOSURE_TIME, F_NUMBER, ISO, ISO_SPEED, BLACK_LEVEL = 0x829A, 0x829D, 0x8827, 0x8833, 0xC61A


def write_stack(path: Path, values: AnyArray, tags: Mapping[int, Any] | None = None, *, planar: bool = False) -> Path:
    """Writes values (height, width, bands) as an uncompressed TIFF, without GDAL; `tags` go into its directory."""
    height, width, count = values.shape
    strips = [one.tobytes() for one in np.moveaxis(values, 2, 0)] if planar else [values.tobytes()]
    entries = {
        256: width, 257: height, 258: (8 * values.itemsize,) * count, 259: 1, 262: 1, 277: count, 278: height,
        273: tuple(8 + k * len(strips[0]) for k in range(len(strips))), 279: tuple(map(len, strips)),
        284: 1 + planar, 339: (" uif".index(values.dtype.kind),) * count, **(tags or {}),
    }  # fmt: skip
    if extra := count - (3 if entries[262] == 2 else 1):
        entries.setdefault(338, (0,) * extra)
    start = 8 + values.nbytes
    directory, heap = struct.pack("<H", len(entries)), b""
    for tag, value in sorted(entries.items()):
        kind, number, data = _tiff_field(value)
        if len(data) > 4:
            data, heap = struct.pack("<I", start + 6 + 12 * len(entries) + len(heap)), heap + data
        directory += struct.pack("<HHI4s", tag, kind, number, data)
    path.write_bytes(b"II*\0" + struct.pack("<I", start) + b"".join(strips) + directory + bytes(4) + heap)
    return path


def _tiff_field(value: Any) -> tuple[int, int, bytes]:
    """Type, count and bytes."""
    if isinstance(value, str):
        return 2, len(value) + 1, value.encode() + b"\0"
    if isinstance(value, bytes):
        return 1, len(value), value
    if isinstance(value, float):
        return 5, 1, struct.pack("<II", round(value * 10**6), 10**6)
    numbers = np.atleast_1d(value)
    kind, dtype = (3, "<u2") if max(numbers) < 1 << 16 else (4, "<u4")
    return kind, len(numbers), numbers.astype(dtype).tobytes()
