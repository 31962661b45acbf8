"""Reads images and LiDAR sweeps out of a bag, one at a time."""

from __future__ import annotations

import base64
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Literal

import cv2
import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion
from epitransfer.pipeline.inputs.readers.bags.bag_log import matches_epoch
from epitransfer.pipeline.inputs.readers.bags.decoders import (
    MALFORMED_MESSAGE_ERRORS,
    Decoder,
    UndecodableError,
    make_decoder,
    normalize_type_name,
)
from epitransfer.pipeline.inputs.readers.bags.message_streams import IMAGE_TYPES, SWEEP_TYPES, header_stamp_ns
from epitransfer.pipeline.inputs.readers.bags.video_packets import PacketDecoder, find_codec
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S, Sweep
from epitransfer.pipeline.inputs.readers.photos.image_decoding import encode_png, encode_video_frame, image_format

if TYPE_CHECKING:
    from epitransfer.pipeline.inputs.readers.bags.bag_files import BagTopic

_SUFFIXES = {"JPEG": ".jpg", "PNG": ".png"}
# Bytes per channel, channels, and OpenCV's conversion to BGR. ROS names a Bayer pattern by its first two rows, OpenCV
# by the second and third pixel of the second row.
_RAW_ENCODINGS: dict[str, tuple[int, int, int | None]] = {
    "mono8": (1, 1, None),
    "8uc1": (1, 1, None),
    "mono16": (2, 1, None),
    "bgr8": (1, 3, None),
    "8uc3": (1, 3, None),
    "bgr16": (2, 3, None),
    "rgb8": (1, 3, cv2.COLOR_RGB2BGR),
    "rgb16": (2, 3, cv2.COLOR_RGB2BGR),
    "bgra8": (1, 4, cv2.COLOR_BGRA2BGR),
    "8uc4": (1, 4, cv2.COLOR_BGRA2BGR),
    "rgba8": (1, 4, cv2.COLOR_RGBA2BGR),
    "bayer_rggb8": (1, 1, cv2.COLOR_BayerBG2BGR),
    "bayer_bggr8": (1, 1, cv2.COLOR_BayerRG2BGR),
    "bayer_gbrg8": (1, 1, cv2.COLOR_BayerGR2BGR),
    "bayer_grbg8": (1, 1, cv2.COLOR_BayerGB2BGR),
    "bayer_rggb16": (2, 1, cv2.COLOR_BayerBG2BGR),
    "bayer_bggr16": (2, 1, cv2.COLOR_BayerRG2BGR),
    "bayer_gbrg16": (2, 1, cv2.COLOR_BayerGR2BGR),
    "bayer_grbg16": (2, 1, cv2.COLOR_BayerGB2BGR),
    "yuv422": (1, 2, cv2.COLOR_YUV2BGR_UYVY),
    "uyvy": (1, 2, cv2.COLOR_YUV2BGR_UYVY),
    "yuv422_yuy2": (1, 2, cv2.COLOR_YUV2BGR_YUY2),
    "yuyv": (1, 2, cv2.COLOR_YUV2BGR_YUY2),
    "nv12": (1, 1, cv2.COLOR_YUV2BGR_NV12),
    "nv21": (1, 1, cv2.COLOR_YUV2BGR_NV21),
}


class UnknownEncodingError(ValueError):
    """An image encoding that is not supported."""

    def __init__(self, found: str, expected: str) -> None:
        super().__init__(found)
        self.expected = expected


def is_supported_encoding(encoding: str) -> bool:
    """Whether images with the encoding of an `ImageStream` can be read; depth images cannot."""
    name = encoding.strip().lower()
    return (
        name in _RAW_ENCODINGS
        or bool(find_codec(name))
        or ("depth" not in name and any(kind in name for kind in ("jpg", "jpeg", "png")))
    )


def encode_image_message(message: Any) -> tuple[bytes, str]:
    """Converts an image message of ROS or Foxglove to the content and suffix of an image file.

    Source: sensor_msgs/image_encodings; Foxglove schemas RawImage, CompressedImage; REP 118 for depth formats.
    """
    if isinstance(message, _VideoFrame):
        return encode_video_frame(decode_pixels(message))
    if hasattr(message, "encoding"):
        return encode_png(decode_pixels(message)), ".png"
    data = message_bytes(message.data)
    suffix = _SUFFIXES.get(image_format(bytes(data[:8])))
    if suffix is not None:
        return bytes(data), suffix
    form = str(message.format)
    if not is_supported_encoding(form):
        raise UnknownEncodingError(form, "jpeg, png, h264 or h265")
    raise ValueError(f"{form} data that begin with {bytes(data[:8])!r}")


def decode_pixels(message: Any) -> AnyArray:
    """The pixels of a raw image message, (height, width) or (height, width, 3) BGR, 8 or 16 bits."""
    encoding = str(message.encoding).strip().lower()
    if encoding not in _RAW_ENCODINGS:
        raise UnknownEncodingError(str(message.encoding), ", ".join(_RAW_ENCODINGS))
    size, channels, conversion = _RAW_ENCODINGS[encoding]
    width, height = int(message.width), int(message.height)
    row = width * channels * size
    step = int(message.step) or row
    if encoding.startswith("nv"):
        # The colours follow as half as many rows. Drivers disagree on whether the step includes them.
        height = height * 3 // 2
        step = min(step, len(message_bytes(message.data)) // max(height, 1))
    data = np.frombuffer(message_bytes(message.data), np.uint8)
    if min(width, height) < 1 or step < row or len(data) < step * (height - 1) + row:
        raise ValueError(f"{len(data)} bytes for {height} rows of {step}")
    rows = np.lib.stride_tricks.as_strided(data, (height, row), (step, 1), writeable=False)
    order = ">" if size == 2 and int(getattr(message, "is_bigendian", 0)) else "<"
    image = np.ascontiguousarray(rows).view(f"{order}u{size}").astype(f"u{size}", copy=False)
    image = image.reshape((height, width) if channels == 1 else (height, width, channels))
    try:
        return image if conversion is None else cv2.cvtColor(image, conversion)
    except cv2.error as error:
        raise ValueError(f"{encoding}: {error}") from error


def message_bytes(data: Any) -> memoryview:
    """The bytes of a data field, which JSON stores as base64."""
    return memoryview(base64.b64decode(data, validate=True) if isinstance(data, str) else data).cast("B")


# sensor_msgs/PointField and foxglove.PackedElementField number the types differently.
_ROS = {1: "i1", 2: "u1", 3: "i2", 4: "u2", 5: "i4", 6: "u4", 7: "f4", 8: "f8"}
_FOXGLOVE = {1: "u1", 2: "i1", 3: "u2", 4: "i2", 5: "u4", 6: "i4", 7: "f4", 8: "f8"}
_AXES = ("x", "y", "z")
_TIMES = ("t", "time", "timestamp", "time_offset", "offset_time")
# Unix times in ns (Livox) are above the first limit, those in s (Hesai, RoboSense) above the second.
_NANOSECONDS_FROM = 1e15
_SECONDS_FROM = 1e6
# No sweep lasts longer. Larger delays mean that points and header use different clocks.
_LONGEST_S = 10.0


def decode_points(message: Any, stamp_ns: int) -> tuple[Floats, Floats]:
    """Decodes a LiDAR sweep: (n, 3) finite points without the origin, m, and their delay (n,) after the stamp, s.

    Source: sensor_msgs/PointCloud2, sensor_msgs/PointField; Foxglove schemas PointCloud, PackedElementField.
    """
    table = _point_records(message)
    points = np.stack([table[name].astype(np.float64) for name in _AXES], axis=-1)
    good = np.all(np.isfinite(points), axis=1) & np.any(points != 0.0, axis=1)
    points, delay_s = points[good], _return_delays_s(table[good], stamp_ns)
    pose = getattr(message, "pose", None)
    return (points if pose is None else _apply_pose(points, pose)), delay_s


def _point_records(message: Any) -> AnyArray:
    """The points as a structured array, without padding."""
    ros = hasattr(message, "point_step")
    stride = int(message.point_step if ros else message.point_stride)
    kinds, order = (_ROS, ">" if message.is_bigendian else "<") if ros else (_FOXGLOVE, "<")
    names, formats, offsets = [], [], []
    for field in message.fields:
        kind = kinds.get(int(field.datatype if ros else field.type))
        if kind is not None and field.name in (*_AXES, *_TIMES) and field.name not in names:
            names.append(str(field.name))
            formats.append(order + kind)
            offsets.append(int(field.offset))
    if stride < 1:
        raise ValueError(f"{stride} bytes per point")
    dtype = np.dtype({"names": names, "formats": formats, "offsets": offsets, "itemsize": stride})
    data = np.frombuffer(message_bytes(message.data), np.uint8)
    if not ros:
        return data[: len(data) // stride * stride].view(dtype)
    width, height, step = int(message.width), int(message.height), int(message.row_step)
    row = width * stride
    step = step if height > 1 and step else row
    if step < row or len(data) < step * max(height - 1, 0) + (row if height else 0):
        raise ValueError(f"{len(data)} bytes for {height} rows of {step}")
    if step == row:
        return data[: height * row].view(dtype)
    return np.concatenate([data[at : at + row] for at in range(0, height * step, step)]).view(dtype)


def _return_delays_s(table: AnyArray, stamp_ns: int) -> Floats:
    """Delay of each point after the stamp. Integers are ns, floats are s; large floats are Unix times."""
    name = next((name for name in _TIMES if table.dtype.names and name in table.dtype.names), None)
    if name is None or not len(table):
        return np.zeros(len(table))
    delay_s = table[name].astype(np.float64)
    typical = float(np.median(np.abs(delay_s)))
    if table.dtype[name].kind in "iu":
        delay_s = delay_s / NS_PER_S
    elif typical > _NANOSECONDS_FROM:
        delay_s = (delay_s - stamp_ns) / NS_PER_S
    elif typical > _SECONDS_FROM:
        delay_s = delay_s - stamp_ns / NS_PER_S
    return delay_s if float(np.max(np.abs(delay_s))) < _LONGEST_S else np.zeros(len(table))


def _apply_pose(points: Floats, pose: Any) -> Floats:
    """Transforms points by a pose; a quaternion of zeros means no rotation."""
    q = np.array([pose.orientation.w, pose.orientation.x, pose.orientation.y, pose.orientation.z], np.float64)
    move = np.array([pose.position.x, pose.position.y, pose.position.z], np.float64)
    if not np.all(np.isfinite([*q, *move])):
        raise ValueError("an invalid pose")
    rotation = rotation_from_quaternion(q) if float(np.linalg.norm(q)) > 0.5 else np.eye(3)
    return points @ rotation.T + move


@contextmanager
def skip_damaged_image(where: str) -> Iterator[None]:
    """Leaves the block at a malformed message. An unknown encoding is an error."""
    try:
        yield
    except UnknownEncodingError as error:
        raise unsupported_images_error(where, str(error), error.expected) from error
    except MALFORMED_MESSAGE_ERRORS:
        return


def unsupported_images_error(
    where: str, found: str, expected: str = "raw pixels, jpeg, png, h264 or h265"
) -> InputError:
    """The error for a topic whose encoding cannot be read."""
    return InputError(
        "E-BAG-02", "unsupported image format in the bag", where=where, found=found, expected=expected,
        hint="set ingest.image_topic to another topic, or extract the images with a ROS tool and use "
        "--photos FOLDER --logs BAG",
    )  # fmt: skip


def read_image_messages(
    location: str,
    times_ns: Mapping[str, Collection[int]],
    more: Sequence[str] = (),
    only_ns: Collection[int] | None = None,
) -> Iterator[tuple[str, int, Any]]:
    """Topic, time and message of the wanted images of some topics, in one pass. A frame of a video is a raw image.

    With their log times in `only_ns`, the rest of the bag is not read. A video needs all its messages.
    """
    wanted = {topic: set(map(int, times)) for topic, times in times_ns.items() if len(times)}
    videos: dict[str, PacketDecoder] = {}

    def decode(topic: str, data: bytes | None, time_ns: int) -> list[tuple[str, int, Any]]:
        return [(topic, at_ns, _as_raw(bgr)) for at_ns, bgr in videos[topic].decode(data, time_ns, wanted[topic])]

    for topic, log_ns, message in _decoded_messages(location, more, wanted, IMAGE_TYPES, only_ns) if wanted else ():
        found = []
        with suppress(*MALFORMED_MESSAGE_ERRORS):
            time_ns = next((one for one in (header_stamp_ns(message), log_ns) if one in wanted[topic]), -1)
            if codec := find_codec(str(getattr(message, "format", None) or getattr(message, "encoding", ""))):
                videos[topic] = videos.get(topic) or PacketDecoder(codec)
                found = decode(topic, bytes(message_bytes(message.data)), time_ns) if len(message.data) else []
            elif time_ns >= 0:
                found = [(topic, time_ns, message)]
        yield from found
        wanted[topic] -= {at_ns for _, at_ns, _ in found}
        if not any(wanted.values()):
            return
    for topic in videos:
        yield from decode(topic, None, 0)


class _VideoFrame(SimpleNamespace):
    """A raw image whose pixels come from a lossy video."""


def _as_raw(bgr: AnyArray) -> _VideoFrame:
    return _VideoFrame(encoding="bgr8", height=bgr.shape[0], width=bgr.shape[1], step=0, data=bgr.tobytes())


def read_sweeps(
    location: str,
    stream: str,
    epoch: Literal["utc", "boot"] | None = None,
    more: Sequence[str] = (),
    only_ns: Collection[int] | None = None,
) -> Iterator[Sweep]:
    """Reads the LiDAR sweeps of a topic, in the order of the bag. Damaged sweeps are skipped.

    `epoch` is that of the bag's `TimeBase`: log times replace stamps from a different clock, as in `SweepStream`.
    `only_ns` are the log times of the wanted ones.
    """
    for _, log_ns, message in _decoded_messages(location, more, [stream], SWEEP_TYPES, only_ns):
        try:
            names = [str(field.name) for field in message.fields]
            if not {"x", "y", "z"} <= set(names):
                raise InputError(
                    "E-BAG-04", "LiDAR points without coordinates", where=f"{location} {stream}",
                    found=", ".join(names) or "no fields", expected="fields x, y, z",
                    hint="copy the bag without this topic, for example with rosbag filter or mcap filter",
                )  # fmt: skip
            stamp = header_stamp_ns(message)
            stamped = stamp > 0 and (epoch is None or bool(matches_epoch(stamp, epoch)))
            points, delay_s = decode_points(message, stamp)
        except MALFORMED_MESSAGE_ERRORS:
            continue
        # A sweep is recorded after its last return.
        yield Sweep(stamp if stamped else log_ns - round(NS_PER_S * delay_s.max(initial=0.0)), points, delay_s)


def _decoded_messages(
    location: str,
    more: Sequence[str],
    streams: Collection[str],
    kinds: Collection[str],
    only_ns: Collection[int] | None,
) -> Iterator[tuple[str, int, Any]]:
    """Decodes the messages of some topics, all or those with these log times, and skips damaged ones."""
    from epitransfer.pipeline.inputs.readers.bags.bag_files import open_bag  # noqa: PLC0415 - needs optional packages

    with open_bag(location, more) as bag:
        decoders: dict[BagTopic, Decoder] = {}

        def wanted(topic: BagTopic) -> bool:
            if topic.name not in streams or normalize_type_name(topic.type) not in kinds:
                return False
            with suppress(UndecodableError):
                decoders[topic] = make_decoder(topic)
            return topic in decoders

        bag.only_ns = None if only_ns is None else sorted(only_ns)
        times_ns = set(bag.only_ns or ())
        for topic, log_ns, data in bag.messages(wanted):
            if only_ns is not None and log_ns not in times_ns:
                continue
            with suppress(UndecodableError):
                if (message := decoders[topic](data)) is not None:
                    yield topic.name, log_ns, message
        if not decoders:
            topics = sorted(name for name, kind in bag.topic_types.items() if normalize_type_name(kind) in kinds)
            raise InputError(
                "E-BAG-03", "topic not found in the bag", where=location,
                found=f"no readable topic {', '.join(streams)}",
                expected=", ".join(topics) or "a topic of one of the types " + ", ".join(kinds),
                hint="`epitransfer inspect` lists the topics of a bag",
            )  # fmt: skip
