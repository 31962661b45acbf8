"""The records in a radiometric JPEG of FLIR: its raw counts, and the zoom of its picture against them."""

from __future__ import annotations

import struct

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.core.limits import THERMAL_PIXELS, THERMAL_RECORDS, check_limit
from epitransfer.pipeline.inputs.readers.photos.image_decoding import (
    convert_image_errors,
    decode_image,
    decode_stored_values,
    image_format,
    open_image,
)

COUNTS, CAMERA = 0x01, 0x20
"""The kinds of records."""
_PREFIX, _PREFIX_BYTES = b"FLIR\0", 8
# The first segment follows EXIF and XMP, which have one each.
_HEAD_BYTES = 1 << 18
# The steps of the digital zoom of a Zenmuse XT or XT2.
_ZOOMS = (1.0, 2.0, 4.0, 8.0)
# Edges are compared at this size. Picture and counts may be shifted against each other by up to a margin.
_EDGE_SIZE, _MARGIN_PX = (80, 64), 6
# A zoom counts if its correlation exceeds that of each other zoom by this much.
_LEAST_LEAD = 0.2


def read_records(data: bytes, where: str) -> dict[int, bytes]:
    """The records of a JPEG by their kind; empty if it is not FLIR's. Damage raises struct.error."""
    with convert_image_errors(), open_image(data) as image:
        segments = getattr(image, "applist", [])
    joined = b"".join(part[_PREFIX_BYTES:] for name, part in segments if name == "APP1" and part.startswith(_PREFIX))
    if not joined:
        return {}
    # The version, 100 to 199, shows the byte order of the directory.
    order = ">" if 100 <= struct.unpack_from(">I", joined, 20)[0] < 200 else "<"
    start, count = struct.unpack_from(f"{order}II", joined, 24)
    check_limit(THERMAL_RECORDS, count, where)
    entries = (struct.unpack_from(f"{order}H10xII", joined, start + 32 * k) for k in range(count))
    places = {kind: slice(at, at + length) for kind, at, length in entries}
    return {kind: joined[places[kind]] for kind in (COUNTS, CAMERA) if kind in places}


def find_byte_order(record: bytes) -> str:
    """The prefix for `struct`. Each record begins with a 2 in its own order."""
    return "<" if record[0] else ">"


def read_counts(record: bytes, where: str) -> AnyArray:
    """The counts (height, width) of the whole sensor."""
    order, pixels = find_byte_order(record), record[32:]
    is_png = pixels.startswith(b"\x89PNG")
    width, height = struct.unpack_from(">II", pixels, 16) if is_png else struct.unpack_from(f"{order}HH", record, 2)
    check_limit(THERMAL_PIXELS, width * height, where)
    if min(width, height) < 2:
        raise ValueError(f"{width} x {height} counts")
    if not is_png:
        return np.frombuffer(pixels, f"{order}u2", width * height).reshape(height, width)
    counts = decode_stored_values(pixels, cv2.IMREAD_ANYDEPTH)
    # Most cameras swap the bytes, against the standard of PNG. In the wrong order, neighbours differ far more.
    return min(counts.byteswap(), counts, key=lambda one: np.abs(np.diff(one.astype(np.int32))).sum())


def crop_to_zoom(counts: AnyArray, zoom: float) -> AnyArray:
    """The counts that a zoomed picture shows. A digital zoom enlarges the picture, but not the counts."""
    top, left = (int(0.5 * (side - 2) * (1.0 - 1.0 / zoom) + 0.5) for side in counts.shape)
    return counts[top : -top or None, left : -left or None]


def measure_zoom(data: bytes) -> float:
    """The digital zoom of a photo's picture against its counts; 1 without counts, or if no zoom stands out.

    A Zenmuse XT2 states its zoom in no tag and in no record.
    """
    if image_format(data) != "JPEG" or _PREFIX not in data[:_HEAD_BYTES]:
        return 1.0
    try:
        counts = read_counts(read_records(data, "")[COUNTS], "")
        picture = decode_image(data, colour=False)
    except (InputError, struct.error, ValueError, LookupError):
        # The picture may still be mapped. The reader of temperatures reports the damage.
        return 1.0
    middle = _find_edges(picture)[_MARGIN_PX:-_MARGIN_PX, _MARGIN_PX:-_MARGIN_PX]
    correlations = {
        zoom: float(cv2.matchTemplate(_find_edges(crop_to_zoom(counts, zoom)), middle, cv2.TM_CCOEFF_NORMED).max())
        for zoom in _ZOOMS
    }
    second, best = sorted(_ZOOMS, key=correlations.__getitem__)[-2:]
    return best if correlations[best] - correlations[second] >= _LEAST_LEAD else 1.0


def _find_edges(values: AnyArray) -> Singles:
    """The size of the gradient, which hardly depends on the palette."""
    small = cv2.resize(values.astype(np.float32), _EDGE_SIZE, interpolation=cv2.INTER_AREA)
    return np.asarray(np.hypot(*np.gradient(small)), np.float32)
