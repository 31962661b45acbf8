"""Reads ROS and MCAP bags as flight logs."""

from __future__ import annotations

import json
import math
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Literal

import numpy as np

from pipeline.geodesy.vertical_datums import ELLIPSOIDAL
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.readers.bags.bag_cameras import CameraInfo, calibrate_images, parse_camera_info
from pipeline.readers.bags.frame_tree import BODY_FRAME, transform_between
from pipeline.readers.bags.mavros import describe_mavros
from pipeline.readers.files import BAG_METADATA, MCAP_MAGIC, ROSBAG1_MAGIC, SQLITE_MAGIC, is_url
from pipeline.readers.flight_log import (
    DELAY_SIGMA_S,
    E7_PER_DEG,
    EARLIEST_SHARE,
    EARLIEST_UTC_NS,
    FEEDBACK_SIGMA_S,
    FIX_3D,
    MM_PER_M,
    NS_PER_S,
    AttitudeStream,
    ExposureStream,
    FixedTransform,
    FlightLog,
    ImageStream,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
    SweepStream,
    TimeBase,
    after_first,
    is_unit_quaternion,
    normalize_quaternions,
    segment_numbers,
    time_order,
    warn_left_out,
)
from pipeline.readers.gnss_fixes import infer_fix_type, limit_sigmas

if TYPE_CHECKING:
    from pipeline.readers.bags.bag_files import Bag, BagTopic

Decoder = Callable[[bytes], Any]
_IDL_SEPARATOR = "=" * 80 + "\n"


class UndecodableError(ValueError):
    """A message or its definition cannot be decoded."""


# What the fields of malformed messages raise.
MALFORMED_MESSAGE_ERRORS = (AttributeError, TypeError, ValueError, OverflowError, IndexError)


@lru_cache(maxsize=64)
def make_decoder(topic: BagTopic) -> Decoder:
    """The function that decodes the messages of a topic; both raise `UndecodableError`."""
    if topic.encoding not in _DECODERS:
        raise UndecodableError(f"unsupported encoding {topic.encoding!r}")
    decode = _DECODERS[topic.encoding](topic)

    def checked(data: bytes) -> Any:
        try:
            return decode(data)
        except Exception as error:
            # The libraries do not document what they raise for damaged messages.
            raise UndecodableError(_first_line(error)) from error

    return checked


def _json_decoder(_: BagTopic) -> Decoder:
    return lambda data: json.loads(data, object_hook=lambda found: SimpleNamespace(**found))


def _ros_decoder(topic: BagTopic) -> Decoder:
    """Uses the message definition in the bag, or the standard one when it is missing or damaged."""
    from rosbags.typesys import Stores, get_typestore  # noqa: PLC0415 - heavy
    from rosbags.typesys.msg import normalize_msgtype  # noqa: PLC0415 - heavy

    name = normalize_msgtype(topic.type)
    store = get_typestore(Stores.EMPTY)
    try:
        store.register(_parse_definition(topic, name))
        store.get_msgdef(name)
    except Exception as error:
        store = get_typestore(Stores.ROS1_NOETIC if topic.encoding == "ros1" else Stores.LATEST)
        if name not in store.fielddefs:
            raise UndecodableError(f"message type {name!r} without a definition that can be read") from error
    decode = store.deserialize_ros1 if topic.encoding == "ros1" else store.deserialize_cdr
    return lambda data: decode(data, name)


def _parse_definition(topic: BagTopic, name: str) -> Any:
    from rosbags.typesys import get_types_from_idl, get_types_from_msg  # noqa: PLC0415 - heavy

    text = topic.schema.decode()
    if topic.schema_encoding != "ros2idl":
        return get_types_from_msg(text, name) if topic.schema_encoding in {"ros1msg", "ros2msg"} else {}
    parts = text.split(_IDL_SEPARATOR)[1:] if text.startswith(f"{_IDL_SEPARATOR}IDL: ") else [f"\n{text}"]
    return {kind: found for part in parts for kind, found in get_types_from_idl(part.partition("\n")[2]).items()}


def _protobuf_decoder(topic: BagTopic) -> Decoder:
    from mcap.records import Schema  # noqa: PLC0415 - heavy
    from mcap_protobuf.decoder import DecoderFactory  # noqa: PLC0415 - heavy

    schema = Schema(1, topic.schema, topic.schema_encoding, topic.type)
    try:
        found: Decoder | None = DecoderFactory().decoder_for("protobuf", schema)
    except Exception as error:
        raise UndecodableError(
            f"damaged definition of the message type {topic.type!r}: {_first_line(error)}"
        ) from error
    if found is None:
        raise UndecodableError(f"the message type is defined in the unsupported format {topic.schema_encoding!r}")
    return found


_DECODERS = {"ros1": _ros_decoder, "cdr": _ros_decoder, "protobuf": _protobuf_decoder, "json": _json_decoder}


def _first_line(error: Exception) -> str:
    return (str(error).splitlines() or [type(error).__name__])[0][:200]


def normalize_type_name(type_name: str) -> str:
    """One notation for ROS 1, ROS 2 and Foxglove types: "sensor_msgs/Imu", "foxglove/LocationFix"."""
    name = type_name.replace("/msg/", "/").replace("foxglove_msgs/", "foxglove/")
    return f"foxglove/{name[9:]}" if name.startswith("foxglove.") else name


def _first_field(message: Any, *names: str) -> Any:
    for name in names:
        if hasattr(message, name):
            return getattr(message, name)
    raise AttributeError(f"no field {' or '.join(names)}")


def header_stamp_ns(message: Any) -> int:
    """The header stamp of a message, or Foxglove's timestamp; 0 when it has none."""
    header = getattr(message, "header", None)
    stamp = getattr(message, "timestamp", None) if header is None else header.stamp
    if stamp is None:
        return 0
    seconds = _first_field(stamp, "sec", "seconds", "secs")
    return int(seconds) * NS_PER_S + int(_first_field(stamp, "nanosec", "nsec", "nanos", "nsecs"))


def _frame_id(message: Any) -> str:
    """The coordinate frame of a message; empty when it has none."""
    return _without_slash(getattr(getattr(message, "header", message), "frame_id", ""))


def _without_slash(frame: Any) -> str:
    # In ROS 1, "/map" and "map" are the same frame.
    return str(frame).removeprefix("/")


def _pose_values(position: Any, rotation: Any) -> tuple[float, ...]:
    return position.x, position.y, position.z, rotation.w, rotation.x, rotation.y, rotation.z


class _Stream:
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


# Topic, and coordinate frames where a topic has several.
_Key = tuple[str, str, str]
# By kind: "fix", "attitude", "pose", "edge" and "static" (the transforms of a tree), "image", "sweep", "calibration",
# "trigger", "variance".
_Streams = dict[str, dict[_Key, _Stream]]
_STATUS_GBAS_FIX = 2
_INT32_MAX = np.iinfo(np.int32).max


def _store(
    to: _Streams, kind: str, key: _Key, log_ns: int, message: Any, values: Iterable[float] = (), facts: Any = None
) -> None:
    """Appends the numbers of a message to its stream, or nothing when one of them is invalid."""
    times, numbers = array("q", (header_stamp_ns(message), log_ns)), array("d", values)
    stream = to[kind].setdefault(key, _Stream(facts))
    stream.times += times
    stream.numbers += numbers


def _add_fix(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    """Latitude, longitude, altitude, horizontal and vertical sigma, height above sea level, type; NaN without a fix."""
    status = getattr(message, "status", None)
    place = float(message.latitude), float(message.longitude)
    if not (abs(place[0]) <= 90.0 and abs(place[1]) <= 180.0) or (status is not None and int(status.status) < 0):
        place = math.nan, math.nan
    known, covariance = int(message.position_covariance_type) != 0, message.position_covariance
    east, north, up = (float(covariance[i]) for i in (0, 4, 8)) if known and len(covariance) == 9 else (0.0, 0.0, 0.0)
    sigmas = [math.sqrt(value) if value > 0.0 else math.nan for value in ((east + north) / 2.0, up)]
    fix_type = infer_fix_type(sigmas[0], has_base=status is not None and int(status.status) == _STATUS_GBAS_FIX)
    values = *place, float(message.altitude), *sigmas, math.nan, fix_type
    _store(to, "fix", (topic, "", ""), log_ns, message, values, _frame_id(message))


def _add_raw_fix(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    """As `_add_fix`, from MAVLink's integers, in which 0 and the largest value mean unknown."""
    place = int(message.lat) / E7_PER_DEG, int(message.lon) / E7_PER_DEG
    if not (abs(place[0]) <= 90.0 and abs(place[1]) <= 180.0 and int(message.fix_type) >= FIX_3D):
        place = math.nan, math.nan
    # Drivers that do not know the geoid send both heights equal.
    height_mm = 0 if message.alt_ellipsoid == message.alt else message.alt_ellipsoid
    lengths_mm = map(int, (height_mm, message.h_acc, message.v_acc, message.alt))
    lengths_m = (value / MM_PER_M if 0 < abs(value) < _INT32_MAX else math.nan for value in lengths_mm)
    _store(to, "fix", (topic, "", ""), log_ns, message, (*place, *lengths_m, int(message.fix_type)), "")


def _add_imu(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    # A covariance of -1 means that the sensor has no orientation (sensor_msgs/Imu).
    if float(message.orientation_covariance[0]) != -1.0:
        q = message.orientation
        _store(to, "attitude", (topic, _frame_id(message), ""), log_ns, message, (q.w, q.x, q.y, q.z))
        _add_variances(to, topic, log_ns, message, (0.0, 0.0, 0.0, *message.orientation_covariance[::4]))


def _add_pose(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    pose = getattr(message.pose, "pose", message.pose)
    key = topic, _frame_id(message), _without_slash(getattr(message, "child_frame_id", ""))
    _store(to, "pose", key, log_ns, message, _pose_values(pose.position, pose.orientation))
    _add_variances(to, topic, log_ns, message, getattr(message.pose, "covariance", ())[::7])


def _add_variances(to: _Streams, topic: str, log_ns: int, message: Any, variances: Sequence[float]) -> None:
    """The largest of three variances of the position, and of three of the attitude; zeros mean unknown."""
    if len(variances) == 6 and all(map(math.isfinite, variances)) and max(variances) > 0.0:
        _store(to, "variance", (topic, "", ""), log_ns, message, (max(0.0, *variances[:3]), max(0.0, *variances[3:])))


def _add_transform(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    """A single transform, as published by motion capture systems."""
    key, motion = (topic, _frame_id(message), _without_slash(message.child_frame_id)), message.transform
    _store(to, "pose", key, log_ns, message, _pose_values(motion.translation, motion.rotation))


def _add_tree(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    for edge in message.transforms:
        _add_edge(to, topic, log_ns, edge)


def _add_edge(to: _Streams, topic: str, log_ns: int, edge: Any) -> None:
    """One transform of a tree. ROS nests it in the field `transform`, Foxglove does not."""
    parent = _without_slash(edge.parent_frame_id) if hasattr(edge, "parent_frame_id") else _frame_id(edge)
    motion = getattr(edge, "transform", edge)
    kind = "static" if topic.endswith("tf_static") else "edge"
    key = topic, parent, _without_slash(edge.child_frame_id)
    _store(to, kind, key, log_ns, edge, _pose_values(motion.translation, motion.rotation))


def _add_image(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    size = int(getattr(message, "width", 0)), int(getattr(message, "height", 0))
    facts = _frame_id(message), str(_first_field(message, "encoding", "format")), *size
    _store(to, "image", (topic, "", ""), log_ns, message, facts=facts)


def _add_sweep(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    if hasattr(message, "point_step"):
        points = int(message.width) * int(message.height)
    else:
        # JSON stores bytes as base64: four characters for three bytes.
        size = len(message.data) * 3 // 4 if isinstance(message.data, str) else len(message.data)
        points = size // max(int(message.point_stride), 1)
    facts = _frame_id(message), tuple(str(item.name) for item in message.fields)
    _store(to, "sweep", (topic, "", ""), log_ns, message, (points,), facts)


def _add_calibration(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    found = parse_camera_info(topic, _frame_id(message), message)
    key = topic, "", ""
    known = to["calibration"].get(key)
    changed = known is not None and found != known.facts
    _store(to, "calibration", key, log_ns, message, (float(changed),), found)


def _add_trigger(to: _Streams, topic: str, log_ns: int, message: Any) -> None:
    """Time references of a camera trigger; others only synchronise clocks."""
    names = f"{topic} {message.source}".lower()
    if "trigger" in names or "camera" in names:
        _store(to, "trigger", (topic, "", ""), log_ns, message)


IMAGE_TYPES = (
    "sensor_msgs/Image", "sensor_msgs/CompressedImage", "foxglove/RawImage", "foxglove/CompressedImage",
    "foxglove/CompressedVideo",
)  # fmt: skip
SWEEP_TYPES = ("sensor_msgs/PointCloud2", "foxglove/PointCloud")
_HANDLERS: dict[str, Callable[[_Streams, str, int, Any], None]] = {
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
}


def is_format(head: bytes, name: str) -> bool:
    """Whether this is a ROS bag or an MCAP file, by its first bytes and name."""
    if not head and not is_url(name):
        return (Path(name) / BAG_METADATA).is_file()
    if head.startswith(SQLITE_MAGIC):
        return name.lower().endswith(".db3")
    return head.startswith((MCAP_MAGIC, ROSBAG1_MAGIC))


def read(location: str, more: Sequence[str] = ()) -> FlightLog:
    """Reads a bag and `more` parts of its recording, without images and LiDAR points: `bag_sensor_data` reads those."""
    from pipeline.readers.bags.bag_files import open_bag, unreadable_bag_error  # noqa: PLC0415 - needs optional packages

    streams: _Streams = defaultdict(dict)
    decoders: dict[BagTopic, Decoder] = {}
    undecodable: dict[str, str] = {}
    failed: dict[str, tuple[int, str]] = {}

    def wants(topic: BagTopic) -> bool:
        if topic.encoding in _DECODERS and normalize_type_name(topic.type) not in _HANDLERS:
            return False
        try:
            decoders[topic] = make_decoder(topic)
        except UndecodableError as error:
            undecodable[topic.name] = str(error)
            return False
        return True

    with open_bag(location, more) as bag:
        for topic, log_ns, data in bag.messages(wants):
            try:
                message = decoders[topic](data)
                _HANDLERS[normalize_type_name(topic.type)](streams, topic.name, log_ns, message)
            except MALFORMED_MESSAGE_ERRORS as error:
                count, first = failed.get(topic.name, (0, str(error)))
                failed[topic.name] = count + 1, first
    if not bag.message_counts.total():
        raise unreadable_bag_error(location, "; ".join(bag.losses) or "no messages", "a bag with messages")
    losses = [
        f"{name} ({bag.topic_types[name] or 'no type'}): all {bag.message_counts[name]} messages left out: {why}"
        for name, why in undecodable.items()
    ]
    losses += [
        f"{name}: {count} of {bag.message_counts[name]} messages could not be decoded: {why[:200]}"
        for name, (count, why) in failed.items()
    ]
    return _FlightLogBuilder(streams, [*bag.losses, *losses]).build(location, bag)


# Time references of a trigger line are more precise than trigger commands sent through an autopilot.
_TRIGGER_LINE_SIGMA_S = 0.01
# The quickest messages of a sensor are recorded within a second of their stamps, and nearly all within five.
_USUAL_DELAY_NS, _LONGEST_DELAY_NS = NS_PER_S, 5 * NS_PER_S
# Fewer stamps that disagree are damaged, or belong to latched messages.
_FEWEST_ODD = 3
# Rotations by 180 degrees, w first: about east + north, and about forward.
_NED_FROM_ENU = np.array([0.0, np.sqrt(0.5), np.sqrt(0.5), 0.0])
_FLU_FROM_FRD = np.array([0.0, 1.0, 0.0, 0.0])


class _FlightLogBuilder:
    """Builds a flight log from the messages of a bag.

    Source: ROS REP 103 (axes), REP 145 (Imu: orientation is ENU_from_FLU), sensor_msgs; Foxglove schemas.
    """

    def __init__(self, streams: _Streams, losses: list[str]) -> None:
        self._streams, self._losses = streams, losses
        timed = (named for kind, named in streams.items() if kind not in {"static", "variance"})
        self._epoch = _detect_epoch([stream.times_ns for named in timed for stream in named.values()])
        self._reference = _find_reference(streams, self._epoch)

    def build(self, location: str, bag: Bag) -> FlightLog:
        """The flight log."""
        problem = "" if self._epoch == "utc" else "time stamps are not UTC: simulated time, or the clock was not set"
        positions = [self._positions(topic, stream) for (topic, _, _), stream in self._streams["fix"].items()]
        poses = [self._poses(key, stream, key[0]) for key, stream in self._streams["pose"].items()]
        poses += [self._poses(key, found, "{} {}>{}".format(*key)) for key, found in self._streams["edge"].items()]
        transforms = self._transforms()
        attitudes = _without_empty(self._attitudes(transforms))
        placed = {frame for kind in ("pose", "edge", "static") for key in self._streams[kind] for frame in key[1:]}
        images, cameras, views = calibrate_images(
            _without_empty(self._images()), self._calibrations(), placed - {""}, self._losses
        )
        first_ns, last_ns = bag.span_ns or (0, 0)
        metadata = {"duration_s": (last_ns - first_ns) / NS_PER_S, "topics": dict(sorted(bag.topic_types.items()))}
        facts = {
            "attitude_frames": {stream.stream: stream.child for stream in attitudes},
            "stated_sigmas": {key[0]: _median_sigmas(stream) for key, stream in self._streams["variance"].items()},
            # By the definition of the message. Some drivers write heights above sea level, so the user may overrule it.
            "height_datum": ELLIPSOIDAL if positions else "",
        }
        metadata |= {name: value for name, value in facts.items() if value}
        return FlightLog(
            location=location,
            format_name=bag.kind,
            counts=dict(sorted(bag.message_counts.items())),
            time_base=TimeBase(self._epoch, source="header stamps (clock of the recording computer)", problem=problem),
            positions=describe_mavros(_without_empty(positions)),
            attitudes=attitudes,
            exposures=_without_empty(self._exposures()),
            poses=_without_empty(poses),
            transforms=(*transforms, *views),
            images=images,
            cameras=cameras,
            sweeps=_without_empty(self._sweeps()),
            losses=tuple(self._losses),
            metadata=metadata,
        )

    def _order(self, name: str, stream: _Stream, good: Bools | None = None) -> tuple[Nanoseconds, Ints, str]:
        """Sorts the good messages by header stamp, or by log time where the stamp is missing or from another clock.

        Returns (m,) times, (m,) indices, and a note about the header stamps, or "".
        """
        stamps, log = stream.times_ns
        stamped = (stamps > 0) & matches_epoch(stamps, self._epoch)
        other_clock, disagreement = self._compare_clock(stream, stamped)
        # LiDAR points are read later, by their stamps.
        is_replaced = other_clock.any() and stream not in self._streams["sweep"].values()
        stamped &= ~(other_clock & is_replaced)
        time_ns = np.where(stamped, stamps, log)
        good = np.ones(len(log), np.bool_) if good is None else good
        index = np.flatnonzero(good & (stamped | matches_epoch(log, self._epoch)))
        index = index[time_order(time_ns[index])]
        warn_left_out(self._losses, int(good.sum()) - len(index), len(good), name, "have an impossible time")
        missing, note = ~stamped[index], ""
        if disagreement:
            note = f"{disagreement}; {'log time is used for them' if is_replaced else 'they are used as they are'}"
        elif missing.all() and len(index):
            reason = "from a different clock" if np.any(stamps[index] > 0) else "missing"
            note = f"log time is used: header stamps are {reason}"
        elif missing.any():
            used = f"log time is used for {missing.sum()} of {len(index)} messages"
            note = f"{used}: header stamps are missing or from another clock"
        return time_ns[index], index, note

    def _compare_clock(self, stream: _Stream, stamped: Bools) -> tuple[Bools, str]:
        """Which stamps are wrong by the log times, (n,), and how they disagree with those of the other topics, or "".

        Poses that were added to a bag later have wrong log times instead. So the times count that fit the others' span.
        """
        (stamps, log), none = stream.times_ns, np.zeros(len(stamped), np.bool_)
        if self._reference is None or not stamped.any():
            return none, ""
        topic, usual_ns, first_ns, last_ns = self._reference
        ahead_ns = stamps - log - usual_ns
        odd = stamped & (np.abs(ahead_ns) > _LONGEST_DELAY_NS)
        if odd.sum() < _FEWEST_ODD:
            # A slow link or queue delays some messages; another clock shifts all.
            odd = stamped & (abs(np.quantile(ahead_ns[stamped], EARLIEST_SHARE, method="lower")) > _USUAL_DELAY_NS)
        if odd.sum() < _FEWEST_ODD:
            return none, ""
        outside_ns = [np.maximum(first_ns - time_ns[odd], time_ns[odd] - last_ns).max() for time_ns in (stamps, log)]
        is_wrong = abs(usual_ns) <= _LONGEST_DELAY_NS < outside_ns[0] - max(outside_ns[1], 0)
        apart_s = float(np.median(ahead_ns[odd])) / NS_PER_S
        text = f"{abs(apart_s):.1f} s {'ahead of' if apart_s > 0.0 else 'behind'} those of {topic}"
        return odd & is_wrong, f"by the log times, {odd.sum()} of {len(odd)} header stamps are {text}"

    def _sort(self, name: str, stream: _Stream, good: Bools | None = None) -> tuple[Nanoseconds, Ints]:
        """Like `_order`, with the note as a warning."""
        time_ns, index, note = self._order(name, stream, good)
        if note:
            self._losses.append(f"{name}: {note}")
        return time_ns, index

    def _positions(self, topic: str, stream: _Stream) -> PositionStream:
        fixed = np.isfinite(stream.values[:, 0])
        warn_left_out(self._losses, ~fixed & after_first(fixed), len(fixed), topic, "have no fix")
        time_ns, index = self._sort(topic, stream, fixed)
        latitude, longitude, altitude, level, up, amsl_m, fix_types = stream.values[index].T.copy()
        fixes = PositionStream(
            stream=topic,
            time_ns=time_ns,
            latitude_deg=latitude,
            longitude_deg=longitude,
            ellipsoidal_m=np.where(np.isfinite(altitude), altitude, np.nan),
            amsl_m=amsl_m,
            sigma_horizontal_m=level,
            sigma_vertical_m=up,
            segment=segment_numbers(np.cumsum(~fixed)[index]),
            frame=stream.facts,
            # Most drivers stamp a fix, and an image, when it arrives.
            delay_sigma_s=DELAY_SIGMA_S,
        )
        return limit_sigmas(fixes, fix_types)

    def _valid_poses(self, name: str, stream: _Stream, first: int) -> tuple[Nanoseconds, Floats, Floats]:
        """Times, values and quaternions of the messages with a valid quaternion, which begins in column `first`."""
        good = np.all(np.isfinite(stream.values), axis=1) & is_unit_quaternion(stream.values[:, first:])
        warn_left_out(self._losses, ~good, len(good), name, "have an invalid rotation")
        time_ns, index = self._sort(name, stream, good)
        values = stream.values[index]
        return time_ns, values, normalize_quaternions(values[:, first:])

    def _attitudes(self, transforms: tuple[FixedTransform, ...]) -> list[AttitudeStream]:
        """Attitudes of the body; of the sensor when the bag does not contain its mounting."""
        out = []
        for (topic, frame, _), stream in self._streams["attitude"].items():
            time_ns, _, enu_from_sensor = self._valid_poses(topic, stream, 0)
            mount = transform_between(transforms, frame, BODY_FRAME)
            enu = enu_from_sensor if mount is None else _multiply_quaternions(enu_from_sensor, mount[1])
            ned = _multiply_quaternions(_multiply_quaternions(_NED_FROM_ENU, enu), _FLU_FROM_FRD)
            child = frame if mount is None else BODY_FRAME
            out.append(AttitudeStream(topic, time_ns, ned, "vehicle", "ned", child=child))
        return out

    def _poses(self, key: _Key, stream: _Stream, name: str) -> LocalPoseStream:
        time_ns, values, q_wxyz = self._valid_poses(name, stream, 3)
        return LocalPoseStream(name, time_ns, values[:, :3].copy(), q_wxyz, key[1], key[2], "body", "flu")

    def _transforms(self) -> tuple[FixedTransform, ...]:
        """Static transforms, and others that never change: ROS 1 and Foxglove publish fixed ones repeatedly."""
        static = self._streams["static"]
        still = {key: found for key, found in self._streams["edge"].items() if np.all(found.values == found.values[0])}
        out = []
        # Static transforms first; they also replace others with the same name.
        for (topic, parent, child), stream in (static | still | static).items():
            values = stream.values[-1]
            if np.all(np.isfinite(values)) and is_unit_quaternion(values[3:]):
                out.append(FixedTransform(parent, child, values[:3], normalize_quaternions(values[3:]), topic))
            else:
                self._losses.append(f"{topic} {parent}>{child}: skipped, invalid rotation")
        for (topic, parent, child), stream in static.items():
            if changes := np.count_nonzero(np.any(np.diff(stream.values, axis=0) != 0.0, axis=1)):
                self._losses.append(f"{topic} {parent}>{child}: changes {changes} times, the last one is used")
        return tuple(out)

    def _images(self) -> list[ImageStream]:
        out = []
        for (topic, _, _), stream in self._streams["image"].items():
            time_ns, _, note = self._order(topic, stream)
            frame, encoding, width, height = stream.facts
            out.append(ImageStream(topic, time_ns, frame, encoding, width, height, note))
        return out

    def _sweeps(self) -> list[SweepStream]:
        out = []
        for (topic, _, _), stream in self._streams["sweep"].items():
            frame, fields = stream.facts
            out.append(SweepStream(topic, self._sort(topic, stream)[0], frame, fields, int(stream.values.sum())))
        return out

    def _calibrations(self) -> list[CameraInfo]:
        for (topic, _, _), stream in self._streams["calibration"].items():
            if changes := int(stream.values.sum()):
                self._losses.append(f"{topic}: {changes} messages differ from the first calibration, which is used")
        return [stream.facts for stream in self._streams["calibration"].values()]

    def _exposures(self) -> list[ExposureStream]:
        # A camera whose images are not in the bag still publishes one calibration per exposure. A single message is
        # only a calibration.
        found = [
            (topic, stream, FEEDBACK_SIGMA_S, True)
            for (topic, _, _), stream in self._streams["calibration"].items()
            if len(stream.values) > 1 and not self._has_images(topic, stream.facts.frame)
        ]
        found += [(key[0], stream, _TRIGGER_LINE_SIGMA_S, False) for key, stream in self._streams["trigger"].items()]
        out = []
        for topic, stream, sigma_s, feedback in found:
            time_ns, _ = self._sort(topic, stream)
            out.append(ExposureStream(topic, time_ns, np.full(len(time_ns), -1, np.int64), feedback, sigma_s))
        return out

    def _has_images(self, topic: str, frame: str) -> bool:
        """Whether the camera's images are in the bag: same frame, or same namespace when a frame is not named."""
        namespace = topic.rpartition("/")[0]
        return any(
            stream.facts[0] == frame if stream.facts[0] and frame else name.startswith(f"{namespace}/")
            for (name, _, _), stream in self._streams["image"].items()
        )


def _median_sigmas(variances: _Stream) -> dict[str, float]:
    position_m, attitude_rad = np.sqrt(np.median(variances.values, axis=0)).tolist()
    return {"position_m": position_m, "attitude_deg": math.degrees(attitude_rad)}


def _without_empty(streams: Iterable[Any]) -> tuple[Any, ...]:
    return tuple(stream for stream in streams if len(stream.time_ns))


def _detect_epoch(streams: Sequence[Nanoseconds]) -> Literal["utc", "boot"]:
    """Whether the times of a bag are UTC, by the header stamps of most streams, or by log times without any stamps."""
    dated = [int(np.median(stamps[stamps > 0])) >= EARLIEST_UTC_NS for stamps, _ in streams if np.any(stamps > 0)]
    if dated:
        return "utc" if 2 * sum(dated) >= len(dated) else "boot"
    return "utc" if any(int(np.median(log)) >= EARLIEST_UTC_NS for _, log in streams) else "boot"


def _find_reference(streams: _Streams, epoch: Literal["utc", "boot"]) -> tuple[str, int, int, int] | None:
    """The sensor whose stamps are nearest to its log times: topic, stamp minus log time, first and last stamp."""
    found = []
    for kind in ("fix", "attitude", "pose", "edge", "image", "sweep"):
        for (topic, _, _), stream in streams[kind].items():
            stamps, log = stream.times_ns
            if (stamped := (stamps > 0) & matches_epoch(stamps, epoch)).sum() >= _FEWEST_ODD:
                ahead_ns = (stamps - log)[stamped]
                usual_ns = int(np.sort(ahead_ns)[len(ahead_ns) // 2])
                usual = stamps[stamped][np.abs(ahead_ns - usual_ns) <= _LONGEST_DELAY_NS]
                found.append((topic, usual_ns, int(usual.min()), int(usual.max())))
    if not found:
        return None
    topic, usual_ns, _, _ = min(found, key=lambda one: abs(one[1]))
    spans = np.array([one[2:] for one in found if abs(one[1] - usual_ns) <= _USUAL_DELAY_NS])
    return topic, usual_ns, int(spans.min()), int(spans.max())


def matches_epoch(time_ns: Nanoseconds | int, epoch: Literal["utc", "boot"]) -> Bools:
    """Whether times are possible for this type of clock."""
    return np.asarray((np.asarray(time_ns) >= EARLIEST_UTC_NS) == (epoch == "utc"))


def _multiply_quaternions(a: Floats, b: Floats) -> Floats:
    """Hamilton product of quaternions, w first."""
    aw, ax, ay, az = np.moveaxis(a, -1, 0)
    bw, bx, by, bz = np.moveaxis(b, -1, 0)
    return np.stack(
        [
            aw * bw - ax * bx - ay * by - az * bz,
            aw * bx + ax * bw + ay * bz - az * by,
            aw * by - ax * bz + ay * bw + az * bx,
            aw * bz + ax * by - ay * bx + az * bw,
        ],
        axis=-1,
    )
