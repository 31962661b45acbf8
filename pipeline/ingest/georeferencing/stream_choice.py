"""Chooses the stream for each role, in a log and in a bag alike.

A role has a list of tests. A stream drops out if it fails one that another stream passes. Of the rest, that with the
most information is used.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import ecef_from_geodetic
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import ancestors, place_sensor, vehicle_edges
from epitransfer.pipeline.inputs.readers.bags.drivers import find_stream_driver
from epitransfer.pipeline.inputs.readers.bags.frame_tree import BODY_FRAME, find_chain
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    FlightLog,
    ImageStream,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
    SweepStream,
)
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets, interpolate
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import CONSUMER
from epitransfer.pipeline.inputs.readers.stream_identity import StreamClock, StreamSubject

PoseStream = PositionStream | AttitudeStream | LocalPoseStream
_Stream_co = TypeVar("_Stream_co", bound=PoseStream | ImageStream | SweepStream, covariant=True)
_Pose = TypeVar("_Pose", bound=PoseStream)

# As shares of the best stream: the time that one must cover, the way that it must travel, and its accuracy.
_LEAST_COVER = 0.8
_LEAST_TRAVEL = 0.2
_LEAST_ACCURACY = 0.5
# Positions count as changed beyond 0.1 mm, which is less than the last digit of any log.
_LEAST_STEP_DEG = 1e-9
# Instants at which streams are compared.
_SAMPLES = 200
_GIMBAL_FRAMES = ("ned", "heading", "body")


@dataclass(frozen=True, slots=True)
class StreamTest(Generic[_Stream_co]):
    """A stream passes if its score reaches a share of the best one."""

    failure: str  # as the user reads it; empty if such a stream is not worth naming
    score: Callable[[_Stream_co], float | np.generic]
    least_share: float = 1.0


@dataclass(frozen=True, slots=True)
class StreamChoice(Generic[_Stream_co]):
    """The stream for one role."""

    role: str
    best: _Stream_co
    rivals: Sequence[_Stream_co]  # they pass all tests too
    failures: Mapping[str, str]  # by the name of each other stream


def choose_stream(
    role: str, ranked: Sequence[_Stream_co], tests: Sequence[StreamTest[_Stream_co]]
) -> StreamChoice[_Stream_co] | None:
    """The first of the streams that the tests leave, in their order; None without any."""
    left = list(ranked)
    failures: dict[str, str] = {}
    for test in tests:
        if len(left) > 1:
            scores = np.array([test.score(stream) for stream in left], np.float64)
            passes = scores >= test.least_share * scores.max()
            failures |= {left[k].stream: test.failure for k in np.flatnonzero(~passes)}
            left = [left[k] for k in np.flatnonzero(passes)]
    return StreamChoice(role, left[0], left[1:], failures) if left else None


@dataclass(frozen=True, slots=True)
class PoseRoles:
    """Chooses the streams that place one camera."""

    log: FlightLog
    camera_frame: str
    named: Collection[str]  # by the user; they come first

    def is_named(self, stream: PoseStream) -> bool:
        """Whether the user names this stream, or its topic."""
        return stream.stream in self.named or stream.identity.topic in self.named

    def select_named(self, streams: Sequence[_Pose]) -> list[_Pose]:
        """The named ones, or else all that are not empty."""
        usable = [stream for stream in streams if len(stream.time_ns)]
        return [*filter(self.is_named, usable)] or usable

    def list_candidates(self, streams: Sequence[_Pose]) -> list[_Pose]:
        """The same, the longest first."""
        return sorted(self.select_named(streams), key=lambda stream: (-len(stream.time_ns), stream.stream))

    def choose_positions(self) -> StreamChoice[PositionStream] | None:
        """The filter of an autopilot stands for its receivers too: `position_sources` chooses among them."""
        streams = self.list_candidates(self.log.positions)
        if any(stream.fused for stream in streams):
            streams = [stream for stream in streams if not stream.receiver]
        tests: list[StreamTest[PositionStream]] = [
            self._test_cover(),
            StreamTest("no heights", _has_heights),
            StreamTest("stands still", self._measure_travel_m, _LEAST_TRAVEL),
            StreamTest("less accurate", lambda stream: 1.0 / measure_sigma_m(stream), _LEAST_ACCURACY),
            StreamTest("no transform to it", self._leads_to_camera),
            _ON_TIME,
        ]
        return choose_stream("positions", _rank_by_activity(streams), tests)

    def choose_vehicle(self, of_poses: AttitudeStream | None = None) -> StreamChoice[AttitudeStream] | None:
        """The attitudes of the body. Those `of_poses` give way to an IMU that is as good."""
        offered = [*self.log.attitudes, of_poses]
        streams = self.list_candidates([stream for stream in offered if stream and stream.subject == "vehicle"])
        tests: list[StreamTest[AttitudeStream]] = [
            self._test_cover(),
            # Drivers without a filter may leave the orientation at its default.
            StreamTest("never changes", lambda stream: np.ptp(stream.q_wxyz, axis=0).any()),
            StreamTest("raw values", lambda stream: not stream.identity.topic.endswith("raw")),
            # The IMU of a camera or a LiDAR does not know where north is.
            StreamTest("not the autopilot's", lambda stream: find_stream_driver(self.log, stream).is_autopilot),
            StreamTest("", lambda stream: stream is not of_poses),
            StreamTest(f"not fixed to {BODY_FRAME}", lambda stream: stream.child == BODY_FRAME),
            _ON_TIME,
        ]
        return choose_stream("attitudes", streams, tests)

    def choose_gimbal(self) -> StreamChoice[AttitudeStream] | None:
        """Streams in NED come before those that need the vehicle's attitude."""
        streams = self.list_candidates([stream for stream in self.log.attitudes if stream.subject == "gimbal"])
        streams.sort(key=lambda stream: _GIMBAL_FRAMES.index(stream.frame))
        return choose_stream("gimbal", streams, [StreamTest("fewer samples", lambda stream: len(stream.time_ns), 0.5)])

    def choose_local_poses(self, offered: Sequence[LocalPoseStream]) -> StreamChoice[LocalPoseStream] | None:
        """A topic of measured poses comes before the transforms that carry the camera, and these before others."""
        edges = vehicle_edges(self.log)
        joints = {(edge.parent, edge.child) for edge in edges}
        carriers = set(ancestors(edges, self.camera_frame))
        every = self.list_candidates(offered)
        streams = [stream for stream in every if self.is_named(stream) or (stream.parent, stream.child) not in joints]
        # A vehicle that hardly travels looks like a joint.
        streams = streams or [stream for stream in every if stream.parent != BODY_FRAME]
        tests: list[StreamTest[LocalPoseStream]] = [
            StreamTest("no measurement", lambda stream: stream.identity.subject is not StreamSubject.SETPOINT),
            StreamTest("", lambda stream: not stream.identity.is_transform),
            StreamTest("", lambda stream: stream.identity.is_transform and stream.child in carriers),
            self._test_cover(),
            StreamTest("stands still", self._measure_travel_m, _LEAST_TRAVEL),
            StreamTest("less accurate", lambda stream: find_stream_driver(self.log, stream).is_motion_capture),
            StreamTest("no transform to the camera", self._carries_camera),
            _ON_TIME,
        ]
        return choose_stream("poses", streams, tests)

    @property
    def instants_ns(self) -> Nanoseconds:
        """Some times of the camera's images, or else of all poses."""
        images = [stream.time_ns for stream in self.log.images if stream.frame == self.camera_frame]
        poses: list[PoseStream] = [*self.log.positions, *self.log.attitudes, *self.log.poses]
        time_ns = np.sort(np.concatenate(images or [stream.time_ns for stream in poses]))
        return time_ns[:: 1 + len(time_ns) // _SAMPLES]

    def locate(self, stream: PositionStream | LocalPoseStream) -> Floats:
        """(k, 3) m at these instants; NaN where unknown. Positions on earth lie on the ellipsoid."""
        if isinstance(stream, LocalPoseStream):
            places_m = stream.position_m
        else:
            places_m = ecef_from_geodetic(stream.latitude_deg, stream.longitude_deg, np.zeros(len(stream.time_ns)))
        return interpolate(places_m, find_brackets(stream, self.instants_ns))

    def _test_cover(self) -> StreamTest[_Pose]:
        def count_covered(stream: PoseStream) -> int:
            return int(find_brackets(stream, self.instants_ns).known.sum())

        return StreamTest("covers less time", count_covered, _LEAST_COVER)

    def _measure_travel_m(self, stream: PositionStream | LocalPoseStream) -> float:
        """The diagonal of the box around its places."""
        places_m = self.locate(stream)
        known = places_m[np.isfinite(places_m).all(axis=1)]
        return float(np.linalg.norm(np.ptp(known, axis=0))) if len(known) else 0.0

    def _leads_to_camera(self, stream: PositionStream) -> bool:
        return bool(self.camera_frame and find_chain(vehicle_edges(self.log), stream.frame, self.camera_frame))

    def _carries_camera(self, stream: LocalPoseStream) -> bool:
        return place_sensor(self.log, self.camera_frame, stream) is not None


_ON_TIME: StreamTest[Any] = StreamTest("on its own clock", lambda stream: stream.identity.clock is StreamClock.STAMPS)


def median_of_known(values: Floats) -> float:
    """0 without any."""
    known = values[np.isfinite(values)]
    return float(np.median(known)) if len(known) else 0.0


def measure_sigma_m(stream: PositionStream) -> float:
    """The median horizontal sigma; that of a consumer drone if none is stated."""
    return median_of_known(stream.sigma_horizontal_m) or CONSUMER.horizontal_m


def _has_heights(stream: PositionStream) -> bool:
    return bool(np.isfinite([stream.ellipsoidal_m, stream.amsl_m, stream.above_home_m]).any())


def _rank_by_activity(streams: Sequence[PositionStream]) -> list[PositionStream]:
    """Filters first, then those whose position changes about most often.

    Of these, the one with the fewest repeated positions wins: a stream that repeats the fixes of a slower one has no
    more information.
    """
    steps_deg = (np.abs(np.diff((stream.latitude_deg, stream.longitude_deg))).max(axis=0) for stream in streams)
    moves = [np.count_nonzero(step_deg > _LEAST_STEP_DEG) for step_deg in steps_deg]

    def rank(k: int) -> tuple[bool, bool, float]:
        return not streams[k].fused, bool(moves[k] < _LEAST_COVER * max(moves)), -moves[k] / len(streams[k].time_ns)

    return [streams[k] for k in sorted(range(len(streams)), key=rank)]
