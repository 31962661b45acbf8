"""Collects the numbers of decoded messages, by their type."""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.bags.bag_cameras import parse_camera_info
from epitransfer.pipeline.inputs.readers.bags.decoders import normalize_type_name
from epitransfer.pipeline.inputs.readers.bags.drivers import STATUS_TOPICS, find_driver
from epitransfer.pipeline.inputs.readers.bags.frame_tree import BODY_FRAME
from epitransfer.pipeline.inputs.readers.bags.known_types import LIVOX_TYPES
from epitransfer.pipeline.inputs.readers.flight_log import (
    E7_PER_DEG,
    FIX_3D,
    MM_PER_M,
    NS_PER_S,
    NS_PER_US,
    Nanoseconds,
)
from epitransfer.pipeline.inputs.readers.gnss_fixes import infer_fix_type


def _first_field(message: Any, *names: str) -> Any:
    for name in names:
        if hasattr(message, name):
            return getattr(message, name)
    raise AttributeError(f"no field {' or '.join(names)}")


def header_stamp_ns(message: Any) -> int:
    """The header stamp of a message, or the timestamp of Foxglove or PX4; 0 when it has none."""
    header = getattr(message, "header", None)
    stamp = getattr(message, "timestamp", None) if header is None else header.stamp
    if stamp is None:
        return 0
    if isinstance(stamp, int):
        # PX4 counts microseconds.
        return (getattr(message, "timestamp_sample", 0) or stamp) * NS_PER_US
    seconds = _first_field(stamp, "sec", "seconds", "secs")
    return int(seconds) * NS_PER_S + int(_first_field(stamp, "nanosec", "nsec", "nanos", "nsecs"))


def _frame_id(message: Any) -> str:
    """The coordinate frame of a message; empty when it has none."""
    return _without_slash(getattr(getattr(message, "header", message), "frame_id", ""))


def _name_frame(topic: str, message: Any) -> str:
    """The frame that the header stands for."""
    return find_driver(topic).frame.format(_frame_id(message))


def _without_slash(frame: Any) -> str:
    # In ROS 1, "/map" and "map" are the same frame.
    return str(frame).removeprefix("/")


def _pose_values(position: Any, rotation: Any) -> tuple[float, ...]:
    return position.x, position.y, position.z, rotation.w, rotation.x, rotation.y, rotation.z


class MessageStream:
    """The messages of one stream: header stamp, log time and numbers of each, and facts from the first one."""

    def __init__(self, facts: Any) -> None:
        self.facts = facts
        self.times, self.numbers = array("q"), array("d")

    @property
    def times_ns(self) -> Nanoseconds:
        """(2, n) header stamps and log times."""
        return np.frombuffer(self.times, np.int64).reshape(-1, 2).T

    @property
    def values(self) -> Floats:
        """(n, width)."""
        return np.frombuffer(self.numbers, np.float64).reshape(len(self.times) // 2, -1)


class StreamKey(NamedTuple):
    """What sets the messages of a stream apart from the others of their kind."""

    topic: str
    frame: str = ""
    child: str = ""  # the frame whose poses they are
    instance: str = ""  # the body or the device


# By kind: "fix", "attitude", "pose", "edge" and "static" (the transforms of a tree), "image", "sweep", "calibration",
# "trigger", "variance", "status", "px4".
MessageStreams = dict[str, dict[StreamKey, MessageStream]]
# A driver that sets no status leaves it at -2 since ROS 2 Jazzy.
_STATUS_NO_FIX = -1
_STATUS_GBAS_FIX = 2
_INT32_MAX = np.iinfo(np.int32).max


def _store(
    to: MessageStreams,
    kind: str,
    key: StreamKey,
    log_ns: int,
    message: Any,
    values: Iterable[float] = (),
    facts: Any = None,
) -> None:
    """Appends the numbers of a message to its stream, or nothing when one of them is invalid."""
    times, numbers = array("q", (header_stamp_ns(message), log_ns)), array("d", values)
    stream = to[kind].get(key) or to[kind].setdefault(key, MessageStream(facts))
    stream.times += times
    stream.numbers += numbers


def _add_fix(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    """Latitude, longitude, altitude, horizontal and vertical sigma, height above sea level, type; NaN without a fix."""
    status = getattr(message, "status", None)
    place = float(message.latitude), float(message.longitude)
    is_possible = abs(place[0]) <= 90.0 and abs(place[1]) <= 180.0 and any(place)
    if not is_possible or (status is not None and int(status.status) == _STATUS_NO_FIX):
        place = math.nan, math.nan
    known, covariance = int(message.position_covariance_type) != 0, message.position_covariance
    east, north, up = (float(covariance[i]) for i in (0, 4, 8)) if known and len(covariance) == 9 else (0.0, 0.0, 0.0)
    sigmas = [math.sqrt(value) if value > 0.0 else math.nan for value in ((east + north) / 2.0, up)]
    fix_type = infer_fix_type(sigmas[0], has_base=status is not None and int(status.status) == _STATUS_GBAS_FIX)
    values = *place, float(message.altitude), *sigmas, math.nan, fix_type
    # ArduPilot sends all its receivers on one topic.
    _store(to, "fix", StreamKey(topic, _name_frame(topic, message)), log_ns, message, values)


def _add_raw_fix(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    """As `_add_fix`, from MAVLink's integers, in which 0 and the largest value mean unknown."""
    place = int(message.lat) / E7_PER_DEG, int(message.lon) / E7_PER_DEG
    if not (abs(place[0]) <= 90.0 and abs(place[1]) <= 180.0 and int(message.fix_type) >= FIX_3D):
        place = math.nan, math.nan
    # Drivers that do not know the geoid send both heights equal.
    height_mm = 0 if message.alt_ellipsoid == message.alt else message.alt_ellipsoid
    lengths_mm = map(int, (height_mm, message.h_acc, message.v_acc, message.alt))
    lengths_m = (value / MM_PER_M if 0 < abs(value) < _INT32_MAX else math.nan for value in lengths_mm)
    _store(to, "fix", StreamKey(topic), log_ns, message, (*place, *lengths_m, int(message.fix_type)))


def _add_imu(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    # A covariance of -1 means that the sensor has no orientation (sensor_msgs/Imu).
    if float(message.orientation_covariance[0]) != -1.0:
        q = message.orientation
        _store(to, "attitude", StreamKey(topic, _name_frame(topic, message)), log_ns, message, (q.w, q.x, q.y, q.z))
        _add_variances(to, topic, log_ns, message, (0.0, 0.0, 0.0, *message.orientation_covariance[::4]))


def _add_pose(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    pose = getattr(message.pose, "pose", message.pose)
    key = StreamKey(
        topic,
        _name_frame(topic, message),
        _without_slash(getattr(message, "child_frame_id", find_driver(topic).child)),
    )
    _store(to, "pose", key, log_ns, message, _pose_values(pose.position, pose.orientation))
    _add_variances(to, topic, log_ns, message, getattr(message.pose, "covariance", ())[::7])


def _add_variances(to: MessageStreams, topic: str, log_ns: int, message: Any, variances: Sequence[float]) -> None:
    """The largest of three variances of the position, and of three of the attitude; zeros mean unknown."""
    if len(variances) == 6 and all(map(math.isfinite, variances)) and max(variances) > 0.0:
        _store(to, "variance", StreamKey(topic), log_ns, message, (max(0.0, *variances[:3]), max(0.0, *variances[3:])))


def _add_transform(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    """A single transform, as published by motion capture systems."""
    key = StreamKey(topic, _frame_id(message), _without_slash(message.child_frame_id))
    motion = message.transform
    _store(to, "pose", key, log_ns, message, _pose_values(motion.translation, motion.rotation))


def _add_tree(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    for edge in message.transforms:
        _add_edge(to, topic, log_ns, edge)


def _add_edge(to: MessageStreams, topic: str, log_ns: int, edge: Any) -> None:
    """One transform of a tree. ROS nests it in the field `transform`, Foxglove does not."""
    parent = _without_slash(edge.parent_frame_id) if hasattr(edge, "parent_frame_id") else _frame_id(edge)
    motion = getattr(edge, "transform", edge)
    kind = "static" if topic.endswith("tf_static") else "edge"
    key = StreamKey(topic, parent, _without_slash(edge.child_frame_id))
    _store(to, kind, key, log_ns, edge, _pose_values(motion.translation, motion.rotation))


def _add_image(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    size = int(getattr(message, "width", 0)), int(getattr(message, "height", 0))
    facts = _frame_id(message), str(_first_field(message, "encoding", "format")), *size
    _store(to, "image", StreamKey(topic), log_ns, message, facts=facts)


def _add_sweep(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    if hasattr(message, "point_step"):
        points = int(message.width) * int(message.height)
    else:
        # JSON stores bytes as base64: four characters for three bytes.
        size = len(message.data) * 3 // 4 if isinstance(message.data, str) else len(message.data)
        points = size // max(int(message.point_stride), 1)
    facts = _frame_id(message), tuple(str(item.name) for item in message.fields)
    _store(to, "sweep", StreamKey(topic), log_ns, message, (points,), facts)


def _add_calibration(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    found = parse_camera_info(topic, _frame_id(message), message)
    key = StreamKey(topic)
    known = to["calibration"].get(key)
    changed = known is not None and found != known.facts
    _store(to, "calibration", key, log_ns, message, (float(changed),), found)


def _add_trigger(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    """Time references of a camera trigger; others only synchronise clocks."""
    names = f"{topic} {message.source}".lower()
    if "trigger" in names or "camera" in names:
        _store(to, "trigger", StreamKey(topic), log_ns, message)


def _add_quaternion(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    q = message.quaternion
    _store(to, "attitude", StreamKey(topic, _name_frame(topic, message)), log_ns, message, (q.w, q.x, q.y, q.z))


def _add_status(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    _store(to, "status", StreamKey(topic), log_ns, message, (message.data,))


def _add_geopose(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    at, q = message.pose.position, message.pose.orientation
    place = (at.latitude, at.longitude) if 0.0 < abs(at.latitude) <= 90.0 else (math.nan, math.nan)
    _store(to, "fix", StreamKey(topic, BODY_FRAME), log_ns, message, (*place, at.altitude, *[math.nan] * 3, FIX_3D))
    _store(to, "attitude", StreamKey(topic, BODY_FRAME), log_ns, message, (q.w, q.x, q.y, q.z))


def _add_bodies(to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    for body in message.rigidbodies:
        key = StreamKey(topic, _frame_id(message), instance=body.rigid_body_name)
        _store(to, "pose", key, log_ns, message, _pose_values(body.pose.position, body.pose.orientation))


def _add_px4(uorb: str, to: MessageStreams, topic: str, log_ns: int, message: Any) -> None:
    """The columns that a ULog has for the topic `uorb`."""
    row = {name: value for name, value in vars(message).items() if isinstance(value, int | float) and name.islower()}
    for name in ("q", "position"):
        row |= {f"{name}[{k}]": float(value) for k, value in enumerate(getattr(message, name, ()))}
    # The selected receiver may change, and still is one stream.
    device = row.get("device_id" if "sensor_gps" in topic else "gimbal_device_id", "")
    _store(to, "px4", StreamKey(topic, instance=str(device)), log_ns, message, row.values(), (uorb, row))


IMAGE_TYPES = (
    "sensor_msgs/Image", "sensor_msgs/CompressedImage", "foxglove/RawImage", "foxglove/CompressedImage",
    "foxglove/CompressedVideo", "ffmpeg_image_transport_msgs/FFMPEGPacket",
)  # fmt: skip
SWEEP_TYPES = ("sensor_msgs/PointCloud2", "foxglove/PointCloud", *LIVOX_TYPES)
Handler = Callable[[MessageStreams, str, int, Any], None]
_HANDLERS: dict[str, Handler] = {
    "sensor_msgs/NavSatFix": _add_fix,
    "foxglove/LocationFix": _add_fix,
    "mavros_msgs/GPSRAW": _add_raw_fix,
    "sensor_msgs/Imu": _add_imu,
    "geometry_msgs/PoseStamped": _add_pose,
    "geometry_msgs/PoseWithCovarianceStamped": _add_pose,
    "nav_msgs/Odometry": _add_pose,
    "foxglove/PoseInFrame": _add_pose,
    "geometry_msgs/TransformStamped": _add_transform,
    "tf2_msgs/TFMessage": _add_tree,
    "tf/tfMessage": _add_tree,
    "foxglove/FrameTransforms": _add_tree,
    "foxglove/FrameTransform": _add_edge,
    **dict.fromkeys(IMAGE_TYPES, _add_image),
    **dict.fromkeys(SWEEP_TYPES, _add_sweep),
    "sensor_msgs/CameraInfo": _add_calibration,
    "foxglove/CameraCalibration": _add_calibration,
    "sensor_msgs/TimeReference": _add_trigger,
    "geographic_msgs/GeoPoseStamped": _add_geopose,
    "mocap4r2_msgs/RigidBodies": _add_bodies,
    "mocap_msgs/RigidBodies": _add_bodies,
    "px4_msgs/VehicleGlobalPosition": partial(_add_px4, "vehicle_global_position"),
    "px4_msgs/SensorGps": partial(_add_px4, "vehicle_gps_position"),
    "px4_msgs/VehicleGpsPosition": partial(_add_px4, "vehicle_gps_position"),
    "px4_msgs/VehicleAttitude": partial(_add_px4, "vehicle_attitude"),
    "px4_msgs/GimbalDeviceAttitudeStatus": partial(_add_px4, "gimbal_device_attitude_status"),
    "px4_msgs/VehicleOdometry": partial(_add_px4, "vehicle_odometry"),
}


def find_handler(topic: str, type_name: str) -> Handler | None:
    """What collects the messages of a topic; None if it is not read."""
    kind, driver = normalize_type_name(type_name), find_driver(topic, type_name)
    if driver.unused:
        return None
    if kind == "geometry_msgs/QuaternionStamped" and driver.has_attitudes:
        return _add_quaternion
    return _add_status if topic.endswith(STATUS_TOPICS) else _HANDLERS.get(kind)
