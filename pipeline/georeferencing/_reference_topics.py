"""Chooses what a bag offers for a score: the sweeps of a LiDAR, or else the images of a depth camera."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import cv2
import numpy as np

from pipeline.engine.errors import InputError
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.rotations import rotation_from_quaternion
from pipeline.georeferencing.sensor_frames import vehicle_edges
from pipeline.readers.bags._drivers import find_stream_driver
from pipeline.readers.bags.bag_sensor_data import message_bytes
from pipeline.readers.bags.frame_tree import transform_between
from pipeline.readers.flight_log import MM_PER_M, FlightLog, ImageStream, SweepStream
from pipeline.readers.photos.image_decoding import decode_stored_values

_Stream = TypeVar("_Stream", ImageStream, SweepStream)
_DERIVED = re.compile(r"map|registered|filter|voxel|surround|feature|downsampl|obstacle")
# image_transport puts its settings before the PNG.
_COMPRESSED_HEADER_BYTES = 12


def choose_references(
    log: FlightLog, images: ImageStream, lidar_topic: str | None, depth_topic: str | None, notes: list[str]
) -> tuple[SweepStream | None, ImageStream | None]:
    """At most one of both. A LiDAR is the more accurate one."""
    depths = [one for one in log.images if _is_depth(one) and find_registration(log, one, images)]
    lidar = _find_named(log, log.sweeps, "lidar_topic", lidar_topic, "point clouds")
    depth = _find_named(log, depths, "depth_topic", depth_topic, "depth images that can be aligned with the photos")
    if lidar and depth:
        notes.append("ingest.depth_topic is not used, since ingest.lidar_topic names the reference")
    if lidar or depth:
        return lidar, None if lidar else depth
    placed = {frame for edge in vehicle_edges(log) for frame in (edge.parent, edge.child)}

    def rank(one: SweepStream) -> tuple[bool, bool, bool, bool, str]:
        is_unknown = not find_stream_driver(log, one.stream).name
        return _is_of_camera(one), bool(_DERIVED.search(one.stream)), one.frame not in placed, is_unknown, one.stream

    lidar = min(log.sweeps, key=rank, default=None)
    if depths and (lidar is None or _is_of_camera(lidar) or _DERIVED.search(lidar.stream)):
        return None, min(depths, key=lambda one: ("aligned" not in one.stream, one.stream))
    if lidar and _is_of_camera(lidar):
        notes.append(f"a score uses {lidar.stream}, the cloud of a depth camera, whose errors may exceed the map's")
    return lidar, None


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


def _is_of_camera(cloud: SweepStream) -> bool:
    return bool({"rgb", "rgba"} & {*cloud.fields}) or "optical" in cloud.frame or "depth" in cloud.stream


def _is_depth(stream: ImageStream) -> bool:
    encoding = stream.encoding.lower()
    is_read = encoding in {"32fc1", "mono16"} or (encoding.startswith("16uc1") and "rvl" not in encoding)
    return is_read and "depth" in stream.stream.lower()


def find_registration(log: FlightLog, depth: ImageStream, images: ImageStream) -> Callable[[Floats], Floats] | None:
    """What turns a depth image into that of the photo; None if the bag does not say."""
    lenses = {one.frame: one.camera for one in log.cameras}
    own, wanted = lenses.get(depth.frame), lenses.get(images.frame)
    # `calibrate_images` adds the topic to a frame that several views share.
    is_same_frame = depth.frame.partition("(")[0].strip() == images.frame.partition("(")[0].strip()
    if is_same_frame and ("aligned" in depth.stream or own in (None, wanted)):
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
        return decode_stored_values(bytes(data[_COMPRESSED_HEADER_BYTES:]), cv2.IMREAD_UNCHANGED) / MM_PER_M
    is_float = message.encoding.lower() == "32fc1"
    kind = (">" if getattr(message, "is_bigendian", 0) else "<") + ("f4" if is_float else "u2")
    values = np.frombuffer(data, kind).reshape(message.height, -1)[:, : message.width].astype(np.float64)
    return np.nan_to_num(values, posinf=0.0, neginf=0.0) / (1.0 if is_float else MM_PER_M)
