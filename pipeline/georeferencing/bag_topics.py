"""Chooses among the topics of a bag: those of its images, positions, attitudes and local poses.

Topics that fail a test which another passes drop out. If the rest would give different maps, the user must choose.

Any topic drops out if it covers less time. So do derived or infrared images, and those without `camera_info`;
positions that stand still or lack heights; attitudes that are raw or never change; setpoints; topics that are far less
accurate; and those without a transform. The rest must agree: cameras and attitudes within 10 deg, positions within 2 m
plus three sigmas, and local paths within 10 %. Of these, the one with the least error between its samples is used.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import SupportsFloat, TypeVar

import numpy as np

from pipeline.engine.errors import InputError, MissingInformationError
from pipeline.geodesy.enu import ecef_from_geodetic
from pipeline.geometry.arrays import Floats
from pipeline.geometry.rotations import vector_from_rotation
from pipeline.georeferencing.camera_pose import interpolation_error, rotation_interpolation_error
from pipeline.georeferencing.log_streams import LogStreams
from pipeline.georeferencing.sensor_frames import EARTH_FRAMES, place_sensor, vehicle_edges
from pipeline.readers.bags._drivers import find_stream_driver
from pipeline.readers.bags.bag_sensor_data import is_supported_encoding
from pipeline.readers.bags.frame_tree import BODY_FRAME, find_chain
from pipeline.readers.bags.mavros import has_converted_heights
from pipeline.readers.flight_log import (
    RTK_SIGMA_M,
    AttitudeStream,
    FlightLog,
    ImageStream,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
)
from pipeline.readers.interpolation import Bracket, find_brackets, interpolate, rotations_at
from pipeline.readers.photos.pose_accuracy import CONSUMER

_Stream = ImageStream | PositionStream | AttitudeStream | LocalPoseStream
_Topic = TypeVar("_Topic", bound=_Stream)

# A topic drops out if it covers less than this share of the time that the best one covers.
_LEAST_COVER = 0.8
# A topic that travels less than this share of the longest way stands still, such as a base station.
_LEAST_TRAVEL = 0.2
# Receivers on one vehicle agree within this distance plus three sigmas.
_SAME_PLACE_M = 2.0
# Two cameras, or two estimates of one attitude, agree within this angle.
_SAME_DIRECTION_RAD = np.radians(10.0)
# Two estimates of one path agree within this share of its size.
_SAME_SHAPE = 0.1
# RTK and motion capture are more than this many times as accurate as their rivals.
_FAR_WORSE, _LESS_ACCURATE = 4.0, "less accurate"
_UNSET_DEG = 45.0
# Instants at which topics are compared.
_SAMPLES = 200
_NO_PHOTO = re.compile(
    r"depth|disparity|confidence|mask|segment|semantic|label|debug|overlay|annotat|detect|thumb|preview"
)
_INFRARED = re.compile(r"infra|thermal|(?:^|[/_])ir(?:[/_\d]|$)")
_NO_MEASUREMENT = re.compile(r"setpoint|goal|target|desired|command|cmd|initialpose")


def select_topics(
    log: FlightLog,
    select: Callable[..., LogStreams],
    pose_topic: str | None,
    image_topic: str | None,
    *,
    has_images: bool,
) -> tuple[LogStreams, ImageStream | None]:
    """The streams of a bag, and its images if they are wanted. The log's warnings name each choice.

    `select` is `select_streams` with the user's settings. `pose_topic` may list several topics, with commas.
    """
    notes: list[str] = []
    images = _choose_images(log, image_topic, notes) if has_images else None
    frames = [images.frame] if images else [*(s.frame for s in log.images), *(camera.frame for camera in log.cameras)]
    frame, named = next(filter(None, frames), ""), split_topics(pose_topic)
    at_ns = _instants([images] if images else [*log.positions, *log.attitudes, *log.poses])
    local = next((poses.stream for poses in log.poses if poses.stream in named), None)
    narrowed = log
    if local is None and log.positions:
        topics = _named(log.positions, named)
        # The filter of an autopilot stands for its receivers too: `position_sources` chooses among them.
        receivers = [one for one in topics if one.receiver and any(other.fused for other in topics)]
        rivals = [one for one in topics if not (receivers and one.receiver)]
        positions = _choose_positions(log, rivals, frame, at_ns, notes)
        positions += tuple(receivers) if positions[0].fused else ()
        attitudes = _choose_attitudes(log, _named(log.attitudes, named), at_ns, notes)
        narrowed = replace(log, positions=positions, attitudes=attitudes)
        # Without an IMU, the attitudes are those of poses that know where north is.
        aimed = [poses for poses in log.poses if poses.parent.lower() in EARTH_FRAMES]
        is_measured = any(not _NO_MEASUREMENT.search(one.stream.lower()) for one in aimed if ">" not in one.stream)
        if is_measured and not attitudes and (topic := _choose_local_poses(log, aimed, frame, at_ns, notes)):
            others = {poses.stream for poses in log.poses if not poses.stream.startswith("/tf ")} - {topic}
            narrowed = replace(narrowed, poses=tuple(poses for poses in log.poses if poses.stream not in others))
    elif local is None:
        local = _choose_local_poses(log, log.poses, frame, at_ns, notes)
    streams = select(narrowed, frame, pose_topic=local)
    notes += _unused_statements(streams, images)
    if streams.positions:
        datum = find_stream_driver(log, streams.positions.stream).height_datum
        log = replace(log, metadata={**log.metadata, "height_datum": datum})
    return replace(streams, log=replace(log, losses=(*log.losses, *notes))), images


def split_topics(setting: str | None) -> list[str]:
    """The topics in ingest.pose_topic."""
    return [] if setting is None else [name.strip() for name in setting.split(",")]


def _named(topics: Sequence[_Topic], names: Collection[str]) -> Sequence[_Topic]:
    return [topic for topic in topics if topic.stream in names] or topics


def _choose(
    log: FlightLog,
    what: str,
    topics: Sequence[_Topic],
    tests: Mapping[str, Callable[[_Topic], SupportsFloat]],
    difference: Callable[[_Topic, _Topic], str],
    notes: list[str],
) -> _Topic:
    """The first of the topics that pass most tests, in their order. Each test has the words for failing it."""
    setting = "ingest.image_topic" if what == "images" else "ingest.pose_topic"
    reasons: dict[str, str] = {}
    left = list(topics)
    for reason, score in tests.items() if len(topics) > 1 else ():
        scores = [float(score(topic)) for topic in left]
        least = max(scores) * (1.0 / _FAR_WORSE if reason == _LESS_ACCURATE else _LEAST_COVER)
        passed = [value >= least for value in scores]
        reasons |= {topic.stream: f" ({reason})" for topic, good in zip(left, passed, strict=True) if not good}
        left = [topic for topic, good in zip(left, passed, strict=True) if good]
    best, *rivals = left
    for rival in rivals:
        if found := difference(best, rival):
            both = "" if what == "images" else "; to choose positions and attitudes, give both topics with a comma"
            raise MissingInformationError(
                "E-BAG-26", f"several topics could hold the {what}", where=log.location,
                found=f"{best.stream} and {rival.stream}: {found}", expected="one topic, or topics that agree",
                hint=f"--set {setting}={best.stream} or --set {setting}={rival.stream}{both}",
            )  # fmt: skip
    if others := [topic.stream + reasons.get(topic.stream, "") for topic in topics if topic is not best]:
        notes.append(f"the {what} are those of {best.stream}, not of {', '.join(others)}; {setting} changes this")
    return best


def _instants(streams: Sequence[_Stream]) -> Nanoseconds:
    """Some of the times of all streams."""
    time_ns = np.sort(np.concatenate([np.empty(0, np.int64), *(stream.time_ns for stream in streams)]))
    return time_ns[:: 1 + len(time_ns) // _SAMPLES]


def _between_samples(stream: PositionStream | AttitudeStream | LocalPoseStream) -> Bracket:
    return find_brackets(stream, stream.time_ns[:-1] + np.diff(stream.time_ns) // 2)


def _rms(errors: Floats) -> float:
    return round(float(np.sqrt(np.sum(errors**2) / max(len(errors), 1))), 6)


def _typical(values: Floats) -> float:
    """The median of the known values; 0 without any."""
    return float(np.median(known)) if len(known := values[np.isfinite(values)]) else 0.0


def _choose_images(log: FlightLog, topic: str | None, notes: list[str]) -> ImageStream:
    if not log.images:
        raise InputError(
            "E-BAG-24", "the bag has no images", where=log.location,
            found=", ".join(sorted(log.counts)[:20]) or "no topics", expected="a topic with images",
            hint="if this bag only has the positions of other photos, give it with --logs (ingest.logs), not --bags",
        )  # fmt: skip
    topics = [stream for stream in log.images if topic in {None, stream.stream}]
    if not topics:
        raise InputError(
            "E-BAG-20", "ingest.image_topic names a topic without images", where=log.location, found=str(topic),
            expected=", ".join(stream.stream for stream in log.images),
            hint="set ingest.image_topic to one of these topics",
        )  # fmt: skip
    edges = vehicle_edges(log)

    def difference(one: ImageStream, other: ImageStream) -> str:
        # `calibrate_images` adds the topic to a frame that several views share.
        frames = {stream.frame.partition("(")[0].strip() for stream in (one, other)}
        if _camera_namespace(one) == _camera_namespace(other) and len(frames) == 1:
            return ""
        chain = find_chain(edges, one.frame, other.frame) if one.frame != other.frame else None
        if chain is None:
            return "different cameras"
        angle_rad = _typical(np.arccos(np.clip(chain.poses_at(_instants([one]))[0][:, 2, 2], -1.0, 1.0)))
        return f"cameras that look {np.degrees(angle_rad):.0f} deg apart" if angle_rad > _SAME_DIRECTION_RAD else ""

    tests: dict[str, Callable[[ImageStream], SupportsFloat]] = {
        "unsupported encoding": lambda s: is_supported_encoding(s.encoding),
        # The first part of the name is the device, which may be a depth camera.
        "no photos": lambda s: not _NO_PHOTO.search(s.stream.lower().strip("/").split("/", 1)[-1]),
        "covers less time": lambda s: np.ptp(s.time_ns) >= 0.5 * max(np.ptp(other.time_ns) for other in topics),
        "no camera_info": lambda s: any(camera.frame == s.frame for camera in log.cameras),
        "no transform to it": lambda s: any(s.frame in {edge.parent, edge.child} for edge in edges),
        "infrared": lambda s: not _INFRARED.search(s.stream.lower()),
    }
    pixels = {camera.frame: camera.camera.width * camera.camera.height for camera in log.cameras}
    most = max(len(stream.time_ns) for stream in topics)
    topics.sort(
        key=lambda s: (
            2 * len(s.time_ns) < most, "mono" in s.encoding, -(s.width * s.height or pixels.get(s.frame, 0)), s.stream
        )
    )  # fmt: skip
    return _choose(log, "images", topics, tests, difference, notes)


def _camera_namespace(stream: ImageStream) -> str:
    """/left of /left/image_raw, /left/image_rect/compressed and /left/rect/image."""
    return re.split(r"/(?:image|rect|compressed|raw)", stream.stream)[0]


def _choose_positions(
    log: FlightLog, topics: Sequence[PositionStream], frame: str, at_ns: Nanoseconds, notes: list[str]
) -> tuple[PositionStream, ...]:
    has_one_datum = all(np.isfinite(one.ellipsoidal_m).any() or np.isnan(one.amsl_m).all() for one in topics)

    def ecef_m(stream: PositionStream) -> Floats:
        height_m = np.nan_to_num(stream.ellipsoidal_m) * has_one_datum
        return ecef_from_geodetic(stream.latitude_deg, stream.longitude_deg, height_m)

    def places_m(stream: PositionStream) -> Floats:
        return interpolate(ecef_m(stream), find_brackets(stream, at_ns))

    def sigma_m(stream: PositionStream) -> float:
        return _typical(stream.sigma_horizontal_m) or CONSUMER.horizontal_m

    def difference(one: PositionStream, other: PositionStream) -> str:
        apart_m = _typical(np.linalg.norm(places_m(one) - places_m(other), axis=1))
        sigmas_m = [np.hypot(sigma_m(s), _typical(s.sigma_vertical_m) or CONSUMER.vertical_m) for s in (one, other)]
        return f"{apart_m:.0f} m apart" if apart_m > _SAME_PLACE_M + 3.0 * np.hypot(*sigmas_m) else ""

    def error_m(stream: PositionStream) -> float:
        return sigma_m(stream) + _rms(interpolation_error(ecef_m(stream), _between_samples(stream)))

    tests: dict[str, Callable[[PositionStream], SupportsFloat]] = {
        "covers less time": lambda s: find_brackets(s, at_ns).known.sum(),
        "no heights": lambda s: np.isfinite(np.fmin(s.ellipsoidal_m, s.amsl_m)).any(),
        "stands still": lambda s: _size_m(places_m(s)) >= _LEAST_TRAVEL * max(_size_m(places_m(t)) for t in topics),
        _LESS_ACCURATE: lambda s: 1.0 / sigma_m(s),
        "no transform to it": lambda s: bool(frame) and find_chain(vehicle_edges(log), s.frame, frame) is not None,
    }
    ordered = sorted(topics, key=lambda s: (error_m(s), s.stream))
    return (_choose(log, "positions", ordered, tests, difference, notes),)


def _size_m(places_m: Floats) -> float:
    """The diagonal of the box around the known places (n, 3)."""
    known = places_m[np.isfinite(places_m).all(axis=1)]
    return float(np.linalg.norm(np.ptp(known, axis=0))) if len(known) else 0.0


def _choose_attitudes(
    log: FlightLog, topics: Sequence[AttitudeStream], at_ns: Nanoseconds, notes: list[str]
) -> tuple[AttitudeStream, ...]:
    def difference(one: AttitudeStream, other: AttitudeStream) -> str:
        turns = vector_from_rotation(np.swapaxes(rotations_at(one, at_ns), -1, -2) @ rotations_at(other, at_ns))
        angle_rad = _typical(np.linalg.norm(turns, axis=1))
        return f"{np.degrees(angle_rad):.0f} deg apart" if angle_rad > _SAME_DIRECTION_RAD else ""

    tests: dict[str, Callable[[AttitudeStream], SupportsFloat]] = {
        "covers less time": lambda s: find_brackets(s, at_ns).known.sum(),
        # Drivers without a filter may leave the orientation at its default.
        "never changes": lambda s: np.ptp(s.q_wxyz, axis=0).any(),
        "raw values": lambda s: not s.stream.endswith("raw"),
        f"not fixed to {BODY_FRAME}": lambda s: s.child == BODY_FRAME,
    }
    ordered = sorted(
        topics, key=lambda s: (_rms(rotation_interpolation_error(s.q_wxyz, _between_samples(s))), s.stream)
    )
    return (_choose(log, "attitudes", ordered, tests, difference, notes),) if topics else ()


def _choose_local_poses(
    log: FlightLog, streams: Sequence[LocalPoseStream], frame: str, at_ns: Nanoseconds, notes: list[str]
) -> str | None:
    """The topic of the poses; None leaves the choice among the transforms to `select_streams`."""
    joints = {(edge.parent, edge.child) for edge in vehicle_edges(log)}
    topics = [s for s in streams if not s.stream.startswith("/tf ") and (s.parent, s.child) not in joints]
    if len({poses.stream for poses in topics}) < max(1, len(topics)):
        return None

    def places_m(stream: LocalPoseStream) -> Floats:
        return interpolate(stream.position_m, find_brackets(stream, at_ns))

    def difference(one: LocalPoseStream, other: LocalPoseStream) -> str:
        # Distances within a path do not depend on its frame.
        own_m, other_m = (np.linalg.norm(p[:, None] - p, axis=-1) for p in map(places_m, (one, other)))
        apart_m = _typical(np.abs(own_m - other_m))
        return f"paths that differ by {apart_m:.2g} m" if apart_m > _SAME_SHAPE * _typical(own_m) else ""

    tests: dict[str, Callable[[LocalPoseStream], SupportsFloat]] = {
        "no measurement": lambda s: not _NO_MEASUREMENT.search(s.stream.lower()),
        "covers less time": lambda s: find_brackets(s, at_ns).known.sum(),
        "stands still": lambda s: _size_m(places_m(s)) >= _LEAST_TRAVEL * max(_size_m(places_m(t)) for t in topics),
        _LESS_ACCURATE: lambda s: 1.0 / find_stream_driver(log, s.stream).typical_error_m,
        "no transform to the camera": lambda s: place_sensor(log, frame, s) is not None,
    }
    topics.sort(key=lambda s: (_rms(interpolation_error(s.position_m, _between_samples(s))), s.stream))
    return _choose(log, "poses", topics, tests, difference, notes).stream


def _unused_statements(streams: LogStreams, images: ImageStream | None) -> list[str]:
    """Warnings about the covariances of the chosen topics, and about a camera that the bag does not place."""
    notes, stated = [], streams.log.metadata.get("stated_sigmas", {})
    # MAVROS states a whole radian until it is configured.
    stated = {topic: sigmas for topic, sigmas in stated.items() if sigmas["attitude_deg"] < _UNSET_DEG}
    if streams.local is not None and (sigmas := stated.get(streams.local.stream)):
        values = {"m": sigmas["position_m"], "deg": sigmas["attitude_deg"]}
        settings = " ".join(f"--set ingest.pose_sigma_{unit}={value:.2g}" for unit, value in values.items() if value)
        notes.append(
            f"the covariances of {streams.local.stream} are not used, because they may include drift. If they are the "
            f"errors of single poses: {settings}"
        )
    elif streams.local is None and streams.vehicle and (sigmas := stated.get(streams.vehicle.stream)):
        notes.append(
            f"the covariances of {streams.vehicle.stream} (sigma {sigmas['attitude_deg']:.2g} deg) are not used: the "
            "attitudes have the sigmas of a typical drone, until the images refine them"
        )
    used = streams.positions
    if used and has_converted_heights(used) and 0.0 < _typical(used.sigma_vertical_m) < RTK_SIGMA_M:
        notes.append(
            f"the heights of {used.stream} may be off by a constant that is in no sigma: MAVROS converts them with "
            "another geoid than the receiver. Record gpsstatus/gps1/raw of MAVROS too, or use a control point"
        )
    elif used and find_stream_driver(streams.log, used.stream).height_datum == "egm96":
        notes.append(
            f"the heights of {used.stream} count as EGM96. The receiver's own geoid may differ from it by metres, "
            "which is in no sigma: check them with a control point"
        )
    is_placed = streams.body_from_camera is not None or streams.gimbal or streams.lever_arm_m.any()
    if images and streams.positions and not is_placed:
        notes.append(
            "no transform leads to the camera, so it is taken to be at the antenna. If the recording was split, add "
            "its first file, which has /tf_static; otherwise set ingest.mount"
        )
    elif images and streams.local and not is_placed:
        notes.append("no transform leads from the poses to the camera, so its mount is estimated; or set ingest.mount")
    return notes
