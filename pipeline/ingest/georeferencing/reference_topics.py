"""Chooses what a bag offers for a score: the sweeps of a LiDAR, or else the images of a depth camera."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import vehicle_edges
from epitransfer.pipeline.ingest.georeferencing.stream_choice import StreamTest, choose_stream
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import message_bytes
from epitransfer.pipeline.inputs.readers.bags.drivers import find_stream_driver
from epitransfer.pipeline.inputs.readers.bags.frame_tree import transform_between
from epitransfer.pipeline.inputs.readers.flight_log import MM_PER_M, FlightLog, ImageStream, SweepStream
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_stored_values
from epitransfer.pipeline.inputs.readers.stream_identity import StreamSubject

_Stream = TypeVar("_Stream", ImageStream, SweepStream)
# compressed_depth_image_transport puts its format, and two factors of the inverse depth, before the PNG.
_DEPTH_HEADER = struct.Struct("<iff")


def choose_references(
    log: FlightLog, images: ImageStream, lidar_topic: str | None, depth_topic: str | None, notes: list[str]
) -> tuple[SweepStream | None, ImageStream | None]:
    """The LiDAR, or else the depth images, which are less accurate. The other one is None."""
    depths = [one for one in log.images if _is_depth(one) and find_registration(log, one, images)]
    lidar = _find_named(log, log.sweeps, "lidar_topic", lidar_topic, "point clouds")
    depth = _find_named(log, depths, "depth_topic", depth_topic, "depth images that can be aligned with the photos")
    if lidar and depth:
        notes.append("ingest.depth_topic is not used, since ingest.lidar_topic names the reference")
    if lidar or depth:
        return lidar, None if lidar else depth
    lidar = _choose_lidar(log)
    if depths and (lidar is None or lidar.identity.subject is not StreamSubject.SCENE):
        return None, min(depths, key=lambda one: ("aligned" not in one.identity.topic, one.stream))
    if lidar and lidar.identity.subject is StreamSubject.DEPTH:
        notes.append(f"a score uses {lidar.stream}, the cloud of a depth camera, whose errors may exceed the map's")
    return lidar, None


def _choose_lidar(log: FlightLog) -> SweepStream | None:
    placed = {frame for edge in vehicle_edges(log) for frame in (edge.parent, edge.child)}
    tests: list[StreamTest[SweepStream]] = [
        StreamTest("of a depth camera", lambda stream: stream.identity.subject is not StreamSubject.DEPTH),
        StreamTest("derived", lambda stream: stream.identity.subject is not StreamSubject.DERIVED),
        StreamTest("no transform to it", lambda stream: stream.frame in placed),
        StreamTest("unknown driver", lambda stream: bool(find_stream_driver(log, stream).name)),
    ]
    choice = choose_stream("LiDAR", sorted(log.sweeps, key=lambda stream: stream.stream), tests)
    return choice.best if choice else None


def _find_named(
    log: FlightLog, streams: Sequence[_Stream], setting: str, topic: str | None, what: str
) -> _Stream | None:
    found = next((one for one in streams if one.stream == topic), None)
    if topic and not found:
        raise InputError(
            "E-BAG-27", f"ingest.{setting} names a topic without {what}", where=log.location, found=topic,
            expected=", ".join(one.stream for one in streams) or "no value, because the bag has no such topic",
            hint="name one of these topics, or remove the setting",
        )  # fmt: skip
    return found


def _is_depth(stream: ImageStream) -> bool:
    encoding = stream.encoding.lower()
    is_read = encoding.startswith(("16uc1", "32fc1", "mono16")) and not ("rvl" in encoding or "jp" in encoding)
    return is_read and stream.identity.subject is StreamSubject.DEPTH


def find_registration(log: FlightLog, depth: ImageStream, images: ImageStream) -> Callable[[Floats], Floats] | None:
    """What turns a depth image into that of the photo; None if the bag does not say."""
    lenses = {one.frame: one.camera for one in log.cameras}
    own, wanted = lenses.get(depth.frame), lenses.get(images.frame)
    if depth.identity.frame == images.identity.frame and ("aligned" in depth.identity.topic or own in (None, wanted)):
        return np.asarray
    between = transform_between(log.transforms, images.frame, depth.frame)
    if own and wanted and between:
        return partial(_reproject, own, wanted, rotation_from_quaternion(between[1]), between[0])
    return None


def _reproject(own: Camera, wanted: Camera, rotation: Floats, shift_m: Floats, depth_m: Floats) -> Floats:
    rows, columns = np.nonzero(depth_m > 0.0)
    rays = own.resize(*depth_m.shape[::-1]).rays(np.column_stack([columns, rows]).astype(np.float64))
    points = (rays * depth_m[rows, columns, None]) @ rotation.T + shift_m
    pixels = np.rint(wanted.project(points))
    inside = wanted.contains(pixels)
    column, row = pixels[inside].astype(np.int64).T
    nearest_m = np.full((wanted.height, wanted.width), np.nan)
    np.fmin.at(nearest_m, (row, column), points[inside, 2])
    return nearest_m


def decode_depths(message: Any) -> Floats:
    """(height, width) m; 0 where unknown. Source: REP 118."""
    data = message_bytes(message.data)
    if not hasattr(message, "encoding"):
        return _decompress_depths(bytes(data), str(message.format).lower())
    is_float = message.encoding.lower() == "32fc1"
    kind = (">" if getattr(message, "is_bigendian", 0) else "<") + ("f4" if is_float else "u2")
    values = np.frombuffer(data, kind).reshape(message.height, -1)[:, : message.width].astype(np.float64)
    return np.nan_to_num(values, posinf=0.0, neginf=0.0) / (1.0 if is_float else MM_PER_M)


def _decompress_depths(data: bytes, form: str) -> Floats:
    """Source: image_transport_plugins, compressed_publisher.cpp and codec.cpp."""
    has_header = "compresseddepth" in form
    values = decode_stored_values(data[_DEPTH_HEADER.size :] if has_header else data, cv2.IMREAD_UNCHANGED)
    if not form.startswith("32fc1"):
        return values / MM_PER_M
    if not has_header:
        return np.asarray(values, np.float64)
    _, factor, offset = _DEPTH_HEADER.unpack_from(data)
    return np.divide(factor, values - offset, out=np.zeros(values.shape), where=values > max(offset, 0.0))
