"""Reads ROS and MCAP bags as flight logs."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import numpy as np

from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.inputs.readers.bags.bag_cameras import CameraInfo, calibrate_images
from epitransfer.pipeline.inputs.readers.bags.decoders import (
    DECODERS,
    MALFORMED_MESSAGE_ERRORS,
    Decoder,
    UndecodableError,
    make_decoder,
)
from epitransfer.pipeline.inputs.readers.bags.drivers import find_driver, find_subject
from epitransfer.pipeline.inputs.readers.bags.frame_tree import BODY_FRAME, transform_between
from epitransfer.pipeline.inputs.readers.bags.mavros import describe_mavros
from epitransfer.pipeline.inputs.readers.bags.message_streams import (
    Handler,
    MessageStream,
    MessageStreams,
    StreamKey,
    find_handler,
)
from epitransfer.pipeline.inputs.readers.files import BAG_METADATA, MCAP_MAGIC, ROSBAG1_MAGIC, SQLITE_MAGIC, is_url
from epitransfer.pipeline.inputs.readers.flight_log import (
    DELAY_SIGMA_S,
    EARLIEST_SHARE,
    EARLIEST_UTC_NS,
    FEEDBACK_SIGMA_S,
    FIX_3D,
    NS_PER_S,
    AttitudeStream,
    ExposureStream,
    FixedTransform,
    FlightLog,
    ImageStream,
    LocalPoseStream,
    MessageTable,
    Nanoseconds,
    PositionStream,
    SweepStream,
    TimeBase,
    after_first,
    is_unit_quaternion,
    nearest_index,
    normalize_quaternions,
    segment_numbers,
    time_order,
    warn_left_out,
)
from epitransfer.pipeline.inputs.readers.gnss_fixes import FIX_FIXED, FIX_FLOAT, limit_sigmas
from epitransfer.pipeline.inputs.readers.logs.ulog import read_streamed_topics
from epitransfer.pipeline.inputs.readers.stream_identity import StreamClock, StreamIdentity, StreamSubject

if TYPE_CHECKING:
    from epitransfer.pipeline.inputs.readers.bags.bag_files import Bag, BagTopic


def is_format(head: bytes, name: str) -> bool:
    """Whether this is a ROS bag or an MCAP file, by its first bytes and name."""
    if not head and not is_url(name):
        return (Path(name) / BAG_METADATA).is_file()
    if head.startswith(SQLITE_MAGIC):
        return name.lower().endswith(".db3")
    return head.startswith((MCAP_MAGIC, ROSBAG1_MAGIC))


def read(location: str, more: Sequence[str] = ()) -> FlightLog:
    """Reads a bag and `more` parts of its recording, without images and LiDAR points: `bag_sensor_data` reads those."""
    from epitransfer.pipeline.inputs.readers.bags.bag_files import open_bag, unreadable_bag_error  # noqa: PLC0415 - needs optional packages

    streams: MessageStreams = defaultdict(dict)
    readers: dict[BagTopic, tuple[Decoder, Handler]] = {}
    undecodable: dict[str, str] = {}
    failed: dict[str, tuple[int, str]] = {}

    def wants(topic: BagTopic) -> bool:
        handler = find_handler(topic.name, topic.type)
        if topic.encoding in DECODERS and handler is None:
            return False
        try:
            decoder = make_decoder(topic)
        except UndecodableError as error:
            undecodable[topic.name] = str(error)
            return False
        if handler:
            readers[topic] = decoder, handler
        return topic in readers

    with open_bag(location, more) as bag:
        for topic, log_ns, data in bag.messages(wants):
            try:
                decode, collect = readers[topic]
                collect(streams, topic.name, log_ns, decode(data))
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
_DJI_FIXED, _DJI_FLOAT = 50, (32, 33, 34)
# Rotations by 180 degrees, w first: about east + north, and about forward.
_NED_FROM_ENU = np.array([0.0, np.sqrt(0.5), np.sqrt(0.5), 0.0])
_FLU_FROM_FRD = np.array([0.0, 1.0, 0.0, 0.0])


class _FlightLogBuilder:
    """Builds a flight log from the messages of a bag.

    Source: ROS REP 103 (axes), REP 145 (Imu: orientation is ENU_from_FLU), sensor_msgs; Foxglove schemas.
    """

    def __init__(self, streams: MessageStreams, losses: list[str]) -> None:
        self._streams, self._losses = streams, losses
        timed = (named for kind, named in streams.items() if kind not in {"static", "variance", "px4", "sweep"})
        times = [stream.times_ns for named in timed for stream in named.values()]
        # PX4 and a LiDAR may count from their own start.
        others = [stream.times_ns for kind in ("px4", "sweep") for stream in streams[kind].values()]
        self._epoch = _detect_epoch(times or others)
        self._reference = _find_reference(streams, self._epoch)

    def build(self, location: str, bag: Bag) -> FlightLog:
        """The flight log."""
        problem = "" if self._epoch == "utc" else "time stamps are not UTC: simulated time, or the clock was not set"
        positions = [self._positions(key, stream) for key, stream in self._streams["fix"].items()]
        transforms = self._transforms()
        poses = [self._poses("pose", key, _find_body(key, transforms)) for key in self._streams["pose"]]
        poses += [self._poses("edge", key, key.child) for key in self._streams["edge"]]
        of_px4 = self._read_px4()
        positions, poses = positions + of_px4[0], poses + of_px4[2]
        attitudes = _without_empty([*self._attitudes(transforms), *of_px4[1]])
        keys = (key for kind in ("pose", "edge", "static") for key in self._streams[kind])
        placed = {frame for key in keys for frame in (key.frame, key.child)}
        first_ns, last_ns = bag.span_ns or (0, 0)
        images, cameras, views = calibrate_images(
            _without_empty(self._images(first_ns)), self._calibrations(), placed - {""}, self._losses
        )
        metadata = {"duration_s": (last_ns - first_ns) / NS_PER_S, "topics": dict(sorted(bag.topic_types.items()))}
        facts = {
            "attitude_frames": {stream.stream: stream.child for stream in attitudes},
            "stated_sigmas": {key.topic: _median_sigmas(stream) for key, stream in self._streams["variance"].items()},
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

    def _identify(self, kind: str, key: StreamKey, subject: StreamSubject = StreamSubject.VEHICLE) -> StreamIdentity:
        stream = self._streams[kind][key]
        stamps, _ = stream.times_ns
        is_stamped = (stamps > 0) & matches_epoch(stamps, self._epoch)
        clock = StreamClock.STAMPS if is_stamped.mean() > 0.5 else StreamClock.ARRIVAL
        is_alone = kind != "edge" and sum(other.topic == key.topic for other in self._streams[kind]) == 1
        instance = "" if is_alone else key.instance or key.child or key.frame
        return StreamIdentity(key.topic, key.frame, instance, subject, clock)

    def _order(self, name: str, stream: MessageStream, good: Bools | None = None) -> tuple[Nanoseconds, Ints, str]:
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

    def _compare_clock(self, stream: MessageStream, stamped: Bools) -> tuple[Bools, str]:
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

    def _sort(self, name: str, stream: MessageStream, good: Bools | None = None) -> tuple[Nanoseconds, Ints]:
        """Like `_order`, with the note as a warning."""
        time_ns, index, note = self._order(name, stream, good)
        if note:
            self._losses.append(f"{name}: {note}")
        return time_ns, index

    def _positions(self, key: StreamKey, stream: MessageStream) -> PositionStream:
        identity = self._identify("fix", key)
        fixed = np.isfinite(stream.values[:, 0])
        warn_left_out(self._losses, ~fixed & after_first(fixed), len(fixed), identity.name, "have no fix")
        time_ns, index = self._sort(identity.name, stream, fixed)
        latitude, longitude, altitude, level, up, amsl_m, fix_types = stream.values[index].T.copy()
        driver = find_driver(key.topic)
        if driver.height_datum != ELLIPSOIDAL:
            altitude, amsl_m = amsl_m, altitude
        if status := self._streams["status"].get(StreamKey(f"{key.topic.rpartition('/')[0]}/{driver.status_topic}")):
            codes = status.values[nearest_index(status.times_ns[1], stream.times_ns[1][index]), 0]
            is_float = np.isin(codes, _DJI_FLOAT)
            fix_types = np.select([codes == _DJI_FIXED, is_float], [FIX_FIXED, FIX_FLOAT], FIX_3D)
            level[is_float] = up[is_float] = 0.0
        fixes = PositionStream(
            stream=identity.name,
            identity=identity,
            time_ns=time_ns,
            latitude_deg=latitude,
            longitude_deg=longitude,
            ellipsoidal_m=np.where(np.isfinite(altitude), altitude, np.nan),
            amsl_m=amsl_m,
            sigma_horizontal_m=level,
            sigma_vertical_m=up,
            segment=segment_numbers(np.cumsum(~fixed)[index]),
            frame=key.frame,
            # Most drivers stamp a fix, and an image, when it arrives.
            delay_sigma_s=DELAY_SIGMA_S,
        )
        return limit_sigmas(fixes, fix_types)

    def _read_px4(self) -> tuple[list[PositionStream], list[AttitudeStream], list[LocalPoseStream]]:
        tables, poses = {}, []
        for key, stream in self._streams["px4"].items():
            uorb, first_row = stream.facts
            identity = self._identify("px4", key)
            time_ns, index = self._sort(identity.name, stream)
            by_name = zip(first_row.items(), stream.values[index].T, strict=True)
            columns = {name: values.astype(type(first)) for (name, first), values in by_name}
            table = MessageTable(uorb, time_ns, columns, identity)
            if "pose_frame" in columns:
                poses.append(_convert_odometry(identity.name, table))
            elif len(table):
                tables[identity.name] = table
        positions, attitudes = read_streamed_topics(tables, self._losses)
        return positions, [replace(one, child=BODY_FRAME) for one in attitudes], poses

    def _valid_poses(self, name: str, stream: MessageStream, first: int) -> tuple[Nanoseconds, Floats, Floats]:
        """Times, values and quaternions of the messages with a valid quaternion, which begins in column `first`."""
        good = np.all(np.isfinite(stream.values), axis=1) & is_unit_quaternion(stream.values[:, first:])
        warn_left_out(self._losses, ~good, len(good), name, "have an invalid rotation")
        time_ns, index = self._sort(name, stream, good)
        values = stream.values[index]
        return time_ns, values, normalize_quaternions(values[:, first:])

    def _attitudes(self, transforms: tuple[FixedTransform, ...]) -> list[AttitudeStream]:
        """Attitudes of the body; of the sensor when the bag does not contain its mounting."""
        out = []
        for key, stream in self._streams["attitude"].items():
            # Drivers without a filter leave the orientation unset.
            if not stream.values.any():
                continue
            identity = self._identify("attitude", key)
            time_ns, _, enu_from_sensor = self._valid_poses(identity.name, stream, 0)
            mount = transform_between(transforms, key.frame, BODY_FRAME)
            enu = enu_from_sensor if mount is None else _multiply_quaternions(enu_from_sensor, mount[1])
            ned = _multiply_quaternions(_multiply_quaternions(_NED_FROM_ENU, enu), _FLU_FROM_FRD)
            child = key.frame if mount is None else BODY_FRAME
            out.append(AttitudeStream(identity.name, time_ns, ned, "vehicle", "ned", child=child, identity=identity))
        return out

    def _poses(self, kind: str, key: StreamKey, child: str) -> LocalPoseStream:
        subject = StreamSubject.TRANSFORM if kind == "edge" else find_subject(kind, key.topic)
        identity = self._identify(kind, key, subject)
        time_ns, values, q_wxyz = self._valid_poses(identity.name, self._streams[kind][key], 3)
        position_m = values[:, :3].copy()
        return LocalPoseStream(
            identity.name, time_ns, position_m, q_wxyz, key.frame, child, "body", "flu", identity=identity
        )

    def _transforms(self) -> tuple[FixedTransform, ...]:
        """Static transforms, and others that never change: ROS 1 and Foxglove publish fixed ones repeatedly."""
        static = self._streams["static"]
        still = {key: found for key, found in self._streams["edge"].items() if np.all(found.values == found.values[0])}
        out = []
        # Static transforms first; they also replace others with the same name.
        for (topic, parent, child, _), stream in (static | still | static).items():
            values = stream.values[-1]
            if np.all(np.isfinite(values)) and is_unit_quaternion(values[3:]):
                out.append(FixedTransform(parent, child, values[:3], normalize_quaternions(values[3:]), topic))
            else:
                self._losses.append(f"{topic} {parent}>{child}: skipped, invalid rotation")
        for (topic, parent, child, _), stream in static.items():
            if changes := np.count_nonzero(np.any(np.diff(stream.values, axis=0) != 0.0, axis=1)):
                self._losses.append(f"{topic} {parent}>{child}: changes {changes} times, the last one is used")
        return tuple(out)

    def _images(self, begin_ns: int) -> list[ImageStream]:
        out = []
        for key, stream in self._streams["image"].items():
            frame, encoding, width, height = stream.facts
            identity = replace(self._identify("image", key, find_subject("image", key.topic, encoding)), frame=frame)
            time_ns, index, note = self._order(key.topic, stream)
            log_ns = stream.times_ns[1][index]
            lead_ns = int(log_ns[0]) - begin_ns if len(log_ns) else 0
            out.append(ImageStream(key.topic, time_ns, frame, encoding, width, height, note, log_ns, identity, lead_ns))
        return out

    def _sweeps(self) -> list[SweepStream]:
        out = []
        for key, stream in self._streams["sweep"].items():
            frame, fields = stream.facts
            is_of_camera = {"rgb", "rgba"} & {*fields} or "optical" in frame
            subject = StreamSubject.DEPTH if is_of_camera else find_subject("sweep", key.topic)
            identity = replace(self._identify("sweep", key, subject), frame=frame)
            time_ns, index = self._sort(key.topic, stream)
            log_ns = stream.times_ns[1][index]
            out.append(SweepStream(key.topic, time_ns, frame, fields, int(stream.values.sum()), log_ns, identity))
        return out

    def _calibrations(self) -> list[CameraInfo]:
        for (topic, *_), stream in self._streams["calibration"].items():
            if changes := int(stream.values.sum()):
                self._losses.append(f"{topic}: {changes} messages differ from the first calibration, which is used")
        return [stream.facts for stream in self._streams["calibration"].values()]

    def _exposures(self) -> list[ExposureStream]:
        # A camera whose images are not in the bag still publishes one calibration per exposure. A single message is
        # only a calibration.
        found = [
            (topic, stream, FEEDBACK_SIGMA_S, True)
            for (topic, *_), stream in self._streams["calibration"].items()
            if len(stream.values) > 1 and not self._has_images(topic, stream.facts.frame)
        ]
        found += [(key.topic, stream, _TRIGGER_LINE_SIGMA_S, False) for key, stream in self._streams["trigger"].items()]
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
            for (name, *_), stream in self._streams["image"].items()
        )


def _convert_odometry(topic: str, table: MessageTable) -> LocalPoseStream:
    """PX4's poses on the axes of ROS. Only its first frame knows where north is."""
    north, east, down = (table.column(f"position[{k}]") for k in range(3))
    q_wxyz = np.column_stack([table.column(f"q[{k}]") for k in range(4)])
    good = is_unit_quaternion(q_wxyz) & np.isfinite(north + east + down)
    turned = _multiply_quaternions(
        _multiply_quaternions(_NED_FROM_ENU, normalize_quaternions(q_wxyz[good])), _FLU_FROM_FRD
    )
    parent = "map" if np.all(table.column("pose_frame")[good] == 1) else "odom"
    position_m = np.column_stack([east, north, -down])[good]
    segment = segment_numbers(table.column("reset_counter")[good])
    return LocalPoseStream(
        topic,
        table.time_ns[good],
        position_m,
        turned,
        parent,
        BODY_FRAME,
        "body",
        "flu",
        (),
        segment,
        identity=table.identity,
    )


def _find_body(key: StreamKey, transforms: Sequence[FixedTransform]) -> str:
    """The frame that some poses move. A topic such as /vrpn/drone/pose names it, if a transform starts there."""
    frames = {transform.parent for transform in transforms} - {key.frame}
    return key.child or next((name for name in (*key.topic.split("/"), key.instance) if name in frames), "")


def _median_sigmas(variances: MessageStream) -> dict[str, float]:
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


def _find_reference(streams: MessageStreams, epoch: Literal["utc", "boot"]) -> tuple[str, int, int, int] | None:
    """The sensor whose stamps are nearest to its log times: topic, stamp minus log time, first and last stamp."""
    found = []
    for kind in ("fix", "attitude", "pose", "edge", "image", "sweep"):
        for (topic, *_), stream in streams[kind].items():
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
