"""Finds the IMU that Kalibr's mount of a camera starts at. Its file does not name it, and a rig may have several."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation, vector_from_rotation
from epitransfer.pipeline.ingest.georeferencing.sensor_frames import FRD_FROM_FLU, place_sensor, vehicle_edges
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    FixedTransform,
    FlightLog,
    ImageStream,
    LocalPoseStream,
)

_Body = LocalPoseStream | AttitudeStream
_IMU = re.compile(r"(?:^|[/_])imu", re.IGNORECASE)
_OF_LIDAR = re.compile(r"(?:^|/)os\d?_|ouster|livox|lidar|hesai", re.IGNORECASE)
# A transform that was measured with a ruler differs from a calibration by less.
SAME_LEVER_M = 0.05
_SAME_BORESIGHT_RAD = np.radians(5.0)


@dataclass(frozen=True, slots=True)
class KalibrMount:
    """Kalibr's camera on one IMU, and how it differs from the camera of the bag's transforms, if they place it."""

    imu_frame: str
    shift_m: Floats  # (3,) forward, right, down
    turn_rad: float

    @property
    def disagreement(self) -> float:
        """Above 1, the two contradict each other."""
        return max(float(np.linalg.norm(self.shift_m)) / SAME_LEVER_M, self.turn_rad / _SAME_BORESIGHT_RAD)


def find_kalibr_mount(log: FlightLog, body: _Body, camera_frame: str, imu_from_cam: Floats) -> KalibrMount | None:
    """On the IMU that fits the transforms best, or else on the only one. None if nothing says which one is meant."""
    named = {edge.child for edge in vehicle_edges(log) if _IMU.search(edge.child)}
    recorded = {stream.identity.frame or stream.child for stream in log.attitudes if stream.subject == "vehicle"}
    if _IMU.search(body.child) or (body.child and "vins" in body.identity.topic):
        named = recorded = {body.child}
    placed = {frame: pose for frame in sorted(named | recorded) if (pose := _find_fixed_pose(log, body, frame))}
    likely = [frame for frame in placed if frame == body.child or not _OF_LIDAR.search(frame)]
    stated = None if camera_frame == body.child else _find_fixed_pose(log, body, camera_frame)
    if stated is None:
        is_clear = len(likely) == 1 and likely[0] in named and not place_sensor(log, camera_frame, body)
        return KalibrMount(likely[0], np.zeros(3), 0.0) if is_clear else None
    mounts = []
    for frame, (rotation, origin_m) in placed.items():
        turn = vector_from_rotation(stated[0].T @ rotation @ imu_from_cam[:3, :3])
        mount = KalibrMount(frame, origin_m + rotation @ imu_from_cam[:3, 3] - stated[1], float(np.linalg.norm(turn)))
        if frame in likely or mount.disagreement <= 1.0:
            mounts.append(mount)
    return min(mounts, key=lambda mount: mount.disagreement, default=None)


def attach_camera(log: FlightLog, images: ImageStream, imu_frame: str, imu_from_cam: Floats) -> FlightLog:
    """The log with the images in a frame of their own, on the IMU."""
    frame = f"{images.frame} (Kalibr)"
    turn = quaternion_from_rotation(imu_from_cam[:3, :3])
    return replace(
        log,
        transforms=(*log.transforms, FixedTransform(imu_frame, frame, imu_from_cam[:3, 3], turn, "Kalibr")),
        images=tuple(replace(stream, frame=frame) if stream is images else stream for stream in log.images),
    )


def _find_fixed_pose(log: FlightLog, body: _Body, frame: str) -> tuple[Floats, Floats] | None:
    """Rotation and origin of a frame in the body, FRD."""
    if frame == body.child:
        return FRD_FROM_FLU, np.zeros(3)
    placement = place_sensor(log, frame, body)
    if placement is None or placement.moving:
        return None
    rotation, origin_m = placement.poses_at(np.zeros(1, np.int64))
    return rotation[0], origin_m[0]
