"""Writes the chosen images of a bag, and their depth images, in one pass over it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Ints
from epitransfer.pipeline.ingest.georeferencing.log_sources import LogSource
from epitransfer.pipeline.ingest.georeferencing.reference_topics import decode_depths, find_registration
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import (
    decode_pixels,
    encode_image_message,
    read_image_messages,
    skip_damaged_image,
)
from epitransfer.pipeline.inputs.readers.bags.video_packets import find_codec
from epitransfer.pipeline.inputs.readers.flight_log import MM_PER_M, NS_PER_MS, ImageStream, nearest_index
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_image, encode_png

# Between a photo and its depth image.
_LARGEST_GAP_NS = 20 * NS_PER_MS
# Depth images that wait for the choice of their photos.
_MOST_WAITING = 16


def write_bag_images(
    source: LogSource,
    stream: ImageStream,
    files: Mapping[int, Path],
    accepts: Callable[[int, Bytes], bool] | None,
    depth_folder: Path | None,
) -> dict[int, Path | None]:
    """Writes those of the `files`, by number of the image, that are accepted; returns them, and None for the others.

    Damaged images are missing in the result.
    """
    log, rows = source.streams.log, np.array([*files], np.int64)
    wanted = {stream.stream: dict(zip(stream.time_ns[rows].tolist(), files, strict=True))}
    only_ns = _list_log_times(stream, rows)
    depth = source.rig.depth if source.rig and depth_folder else None
    register = find_registration(log, depth, stream) if depth else None
    if depth:
        nearest = nearest_index(depth.time_ns, stream.time_ns[rows], _LARGEST_GAP_NS)
        rows, nearest = rows[nearest >= 0], nearest[nearest >= 0]
        wanted[depth.stream] = dict(zip(depth.time_ns[nearest].tolist(), rows.tolist(), strict=True))
        only_ns = only_ns and only_ns + (_list_log_times(depth, nearest) or [])
    written: dict[int, Path | None] = {}
    waiting: dict[int, Any] = {}
    for topic, time_ns, message in read_image_messages(log.location, wanted, source.more, only_ns):
        number = wanted[topic][time_ns]
        with skip_damaged_image(f"{log.location} {topic}"):
            if topic != stream.stream:
                waiting = dict([*waiting.items()][-_MOST_WAITING:]) | {number: message}
            elif accepts and not accepts(number, _decode_grey(message)):
                written[number] = None
            else:
                written[number] = _write_image(files[number], message)
            if register and depth_folder and written.get(number) and number in waiting:
                _write_depths(depth_folder / files[number].name, register(decode_depths(waiting.pop(number))))
    return written


def _list_log_times(stream: ImageStream, rows: Ints) -> list[int] | None:
    """None if all messages must be read."""
    return None if stream.log_ns is None or find_codec(stream.encoding) else stream.log_ns[rows].tolist()


def _decode_grey(message: Any) -> Bytes:
    if hasattr(message, "encoding") and (pixels := decode_pixels(message)).dtype == np.uint8:
        return np.asarray(cv2.cvtColor(pixels, cv2.COLOR_BGR2GRAY) if pixels.ndim == 3 else pixels, np.uint8)
    return decode_image(encode_image_message(message)[0], colour=False)


def _write_image(file: Path, message: Any) -> Path:
    data, suffix = encode_image_message(message)
    file.with_suffix(suffix).write_bytes(data)
    return file.with_suffix(suffix)


def _write_depths(file: Path, depth_m: Floats) -> None:
    """In millimetres: as a PNG if they fit into its 16 bits, else as a TIFF of floats."""
    file.parent.mkdir(parents=True, exist_ok=True)
    millimetres = np.rint(MM_PER_M * np.fmax(depth_m, 0.0))
    # A camera writes the largest value where the depth is unknown.
    if millimetres.max() <= np.iinfo(np.uint16).max:
        file.write_bytes(encode_png(millimetres.astype(np.uint16)))
    else:
        file.with_suffix(".tif").write_bytes(cv2.imencode(".tif", millimetres.astype(np.float32))[1].tobytes())
