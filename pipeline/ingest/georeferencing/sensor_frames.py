"""Where a sensor is on the vehicle, by the transforms of a bag."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.limits import NESTING, check_limit
from epitransfer.pipeline.inputs.readers.bags.frame_tree import BODY_FRAME, Edge, FrameChain, find_chain
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    FlightLog,
    LocalPoseStream,
    Nanoseconds,
    PositionStream,
)

# From forward-left-up (ROS, REP 103) to forward-right-down: half a turn about the forward axis.
FRD_FROM_FLU: Floats = np.diag([1.0, -1.0, -1.0])
# Frames with east-north-up axes by convention (REP 105 for "map").
EARTH_FRAMES = frozenset({"enu", "map", "earth", "world_enu"})
_WORLD_FRAMES = EARTH_FRAMES | {"odom", "world", "utm"}
_SENSOR_FRAME = re.compile(r"cam|optical|zed|oak|[dt][24]\d\d|velo|lidar|laser|livox|ouster|^os\d?_")
# A frame that travels further in its parent is a vehicle, not a part of one.
_JOINT_TRAVEL_M = 1.0


@dataclass(frozen=True, slots=True)
class SensorPlacement:
    """The chains from the frame whose attitude is logged to a sensor, and to the point whose position is logged."""

    to_sensor: FrameChain
    to_antenna: FrameChain

    @property
    def moving(self) -> list[LocalPoseStream]:
        """The transforms that change."""
        return [*self.to_sensor.moving, *self.to_antenna.moving]

    def poses_at(self, at_ns: Nanoseconds) -> tuple[Floats, Floats]:
        """body_from_sensor (k, 3, 3) and lever arms (k, 3) m, with the body in FRD; NaN where unknown."""
        rotation, sensor_m = self.to_sensor.poses_at(at_ns)
        return FRD_FROM_FLU @ rotation, (sensor_m - self.to_antenna.poses_at(at_ns)[1]) @ FRD_FROM_FLU.T


def _name(frame: str) -> str:
    """A frame without the namespace of its vehicle."""
    return frame.rpartition("/")[2].lower()


def vehicle_edges(log: FlightLog) -> list[Edge]:
    """The transforms between parts of a vehicle: its joints, such as those of a gimbal, then the fixed ones."""
    worlds = (_WORLD_FRAMES | {_name(poses.parent) for poses in log.poses if not poses.child}) - {BODY_FRAME}
    joints = [
        poses
        for poses in log.poses
        if poses.parent and poses.child and _name(poses.child) != BODY_FRAME and len(poses.time_ns)
        if _name(poses.parent) == BODY_FRAME or np.ptp(poses.position_m, axis=0).max() < _JOINT_TRAVEL_M
    ]
    edges: list[Edge] = [*joints, *log.transforms]
    return [edge for edge in edges if _name(edge.parent) not in worlds]


def ancestors(edges: Iterable[Edge], frame: str) -> list[str]:
    """A frame, its parent, and so on up to the root."""
    parents, out = {edge.child: edge.parent for edge in edges}, [frame]
    while out[-1] in parents:
        out.append(parents.pop(out[-1]))
    return out


def _may_be_body(log: FlightLog, root: str) -> bool:
    """Whether poses that name no frame may be those of the root of a tree. A driver's own tree ends at its sensor."""
    others = {one.child for one in log.poses if not one.identity.is_transform} | {one.frame for one in log.sweeps}
    return _name(root) == BODY_FRAME or not (root in others or _SENSOR_FRAME.search(_name(root)))


def place_sensor(
    log: FlightLog, frame: str, body: LocalPoseStream | AttitudeStream | None, positions: PositionStream | None = None
) -> SensorPlacement | None:
    """Places a sensor relative to the logged attitudes (`body`) and positions; None if the log does not say."""
    edges = [edge for edge in vehicle_edges(log) if edge is not body]
    frames = {name for edge in edges for name in (edge.parent, edge.child)}
    origin = body.child if body else ""
    if isinstance(body, LocalPoseStream) and origin:
        # Drivers without a frame of their own name the body in their images. That says nothing about the mount.
        if frame == origin and frame not in frames and "optical" not in frame:
            return None
        every: list[Edge] = [*(poses for poses in log.poses if poses.parent and poses.child), *log.transforms]
        to_sensor = find_chain(edges, origin, frame) or find_chain(every, origin, frame)
    elif frame not in frames:
        return None
    elif (to_sensor := find_chain(edges, origin, frame)) is None:
        above = ancestors(edges, frame)
        origin = next((name for name in above if _name(name) == BODY_FRAME), above[-1])
        if not _may_be_body(log, origin):
            return None
        to_sensor = find_chain(edges, origin, frame)
    if to_sensor is None:
        return None
    to_antenna = None
    if positions is not None:
        to_antenna = find_chain(edges, origin, positions.frame) or find_chain(edges, origin, BODY_FRAME)
    placement = SensorPlacement(to_sensor, to_antenna or FrameChain())
    check_limit(NESTING, len(placement.moving), f"{log.location}, moving transforms to {frame}")
    return placement
