"""Writes the simulated flight as a ROS 2 bag and as an MCAP of Foxglove."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
from foxglove_schemas_protobuf.CameraCalibration_pb2 import CameraCalibration
from foxglove_schemas_protobuf.FrameTransform_pb2 import FrameTransform
from foxglove_schemas_protobuf.LocationFix_pb2 import LocationFix
from foxglove_schemas_protobuf.Pose_pb2 import Pose
from foxglove_schemas_protobuf.PoseInFrame_pb2 import PoseInFrame
from foxglove_schemas_protobuf.Quaternion_pb2 import Quaternion
from foxglove_schemas_protobuf.Vector3_pb2 import Vector3
from google.protobuf.timestamp_pb2 import Timestamp
from mcap_protobuf.writer import Writer as McapWriter

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    enu_from_cam,
    ned_from_frd,
    quaternion_from_rotation,
)
from epitransfer.pipeline.example.flight import LEVER_ARM_M, SIGMA_HORIZONTAL_M, SIGMA_VERTICAL_M, SimulatedLog
from epitransfer.pipeline.example.indoor_example import RosMessages, TimedMessage, write_bag

BODY_FRAME, CAMERA_FRAME, WORLD_FRAME = "base_link", "camera_optical_frame", "enu"
ANTENNA_FRAME, GIMBAL_FRAME, STATIC_TOPIC = "gps", "gimbal_link", "/tf_static"
FIX_TOPIC, IMU_TOPIC, TRANSFORM_TOPIC, CAMERA_INFO_TOPIC = "/fix", "/imu", "/tf", "/camera/camera_info"
ATTITUDE_TOPIC, CALIBRATION_TOPIC = "/attitude", "/camera/calibration"
_TYPES = {
    FIX_TOPIC: "sensor_msgs/msg/NavSatFix",
    IMU_TOPIC: "sensor_msgs/msg/Imu",
    TRANSFORM_TOPIC: "tf2_msgs/msg/TFMessage",
    STATIC_TOPIC: "tf2_msgs/msg/TFMessage",
    CAMERA_INFO_TOPIC: "sensor_msgs/msg/CameraInfo",
}
_FLU_FROM_FRD = np.diag([1.0, -1.0, -1.0])
# The covariance of the positions in ENU, row by row.
_POSITION_M2 = np.diag([SIGMA_HORIZONTAL_M**2, SIGMA_HORIZONTAL_M**2, SIGMA_VERTICAL_M**2]).ravel()
_DIAGONAL_KNOWN = 2
_NS_PER_S = 1_000_000_000


def write_ros2(recording: SimulatedLog, camera: Camera, folder: Path) -> None:
    """Writes a ROS 2 bag with positions, attitudes, the gimbal, and one camera_info per exposure.

    Source: sensor_msgs, tf2_msgs of ROS 2 Humble; REP 103, 104, 145.
    """
    ros, model = RosMessages(), _distortion_model(camera, fisheye="equidistant")
    # In sensor_msgs/Imu, -1 marks a missing measurement.
    unknown, missing, zero = np.zeros(9), np.array([-1.0, *np.zeros(8)]), ros.vector(np.zeros(3))
    status = ros.new("sensor_msgs/msg/NavSatStatus", status=0, service=1)

    def messages() -> Iterator[TimedMessage]:
        first_ns = int(recording.utc_ns(recording.attitude_s)[0])
        fixed = [ros.transform(ros.header(first_ns, parent), *rest) for parent, *rest in _FIXED]
        yield first_ns, STATIC_TOPIC, ros.new(_TYPES[STATIC_TOPIC], transforms=fixed)
        for time_ns, latitude, longitude, altitude in _positions(recording):
            yield time_ns, FIX_TOPIC, ros.new(
                _TYPES[FIX_TOPIC], header=ros.header(time_ns, ANTENNA_FRAME), status=status, latitude=latitude,
                longitude=longitude, altitude=altitude, position_covariance=_POSITION_M2,
                position_covariance_type=_DIAGONAL_KNOWN,
            )  # fmt: skip
        for time_ns, body, view in _attitudes(recording):
            header = ros.header(time_ns, BODY_FRAME)
            yield time_ns, IMU_TOPIC, ros.new(
                _TYPES[IMU_TOPIC], header=header, orientation=ros.quaternion(body), orientation_covariance=unknown,
                angular_velocity=zero, angular_velocity_covariance=missing, linear_acceleration=zero,
                linear_acceleration_covariance=missing,
            )  # fmt: skip
            edge = ros.transform(header, GIMBAL_FRAME, _GIMBAL_M, view)
            yield time_ns, TRANSFORM_TOPIC, ros.new(_TYPES[TRANSFORM_TOPIC], transforms=[edge])
        for time_ns in recording.utc_ns(recording.trigger_s).tolist():
            yield time_ns, CAMERA_INFO_TOPIC, ros.camera_info(ros.header(time_ns, CAMERA_FRAME), camera, model)

    write_bag(folder, ros, _TYPES, messages(), version=9, latched=[STATIC_TOPIC])


def write_foxglove(recording: SimulatedLog, camera: Camera, path: Path) -> None:
    """Writes an MCAP file with positions, attitudes, the gimbal, and one calibration per exposure.

    Source: Foxglove schemas LocationFix, PoseInFrame, FrameTransform, CameraCalibration.
    """
    model, k = _distortion_model(camera, fisheye="kannala_brandt"), camera.calibration_matrix
    d = camera.distortion or (0.0,) * 5
    lever = Vector3(**dict(zip("xyz", _GIMBAL_M, strict=True)))

    def messages() -> Iterator[TimedMessage]:
        first_ns = int(recording.utc_ns(recording.attitude_s)[0])
        for parent, child, move_m, q in _FIXED:
            yield first_ns, STATIC_TOPIC, FrameTransform(
                timestamp=_stamp(first_ns), parent_frame_id=parent, child_frame_id=child,
                translation=Vector3(**dict(zip("xyz", move_m, strict=True))),
                rotation=Quaternion(**dict(zip("wxyz", q, strict=True))),
            )  # fmt: skip
        for time_ns, latitude, longitude, altitude in _positions(recording):
            yield time_ns, FIX_TOPIC, LocationFix(
                timestamp=_stamp(time_ns), frame_id=ANTENNA_FRAME, latitude=latitude, longitude=longitude,
                altitude=altitude, position_covariance=_POSITION_M2.tolist(),
                position_covariance_type=LocationFix.PositionCovarianceType.DIAGONAL_KNOWN,
            )  # fmt: skip
        for time_ns, body, view in _attitudes(recording):
            turns = [Quaternion(**dict(zip("wxyz", q, strict=True))) for q in (body, view)]
            pose = Pose(position=Vector3(x=0.0, y=0.0, z=0.0), orientation=turns[0])
            yield time_ns, ATTITUDE_TOPIC, PoseInFrame(timestamp=_stamp(time_ns), frame_id=WORLD_FRAME, pose=pose)
            yield time_ns, TRANSFORM_TOPIC, FrameTransform(
                timestamp=_stamp(time_ns), parent_frame_id=BODY_FRAME, child_frame_id=GIMBAL_FRAME, translation=lever,
                rotation=turns[1],
            )  # fmt: skip
        for time_ns in recording.utc_ns(recording.trigger_s).tolist():
            yield time_ns, CALIBRATION_TOPIC, CameraCalibration(
                timestamp=_stamp(time_ns), frame_id=CAMERA_FRAME, width=camera.width, height=camera.height,
                distortion_model=model, D=d, K=k.ravel(), R=np.eye(3).ravel(),
                P=np.column_stack([k, np.zeros(3)]).ravel(),
            )  # fmt: skip

    with path.open("wb") as stream, McapWriter(stream) as writer:
        for time_ns, topic, message in sorted(messages(), key=lambda item: item[0]):
            writer.write_message(topic, message, log_time=time_ns, publish_time=time_ns)


# On the body, forward, left, up. As on real vehicles, the fix names the antenna, and the optical frame is fixed to the
# moving link of the gimbal.
_ANTENNA_M = [0.0, 0.0, 0.1]
_GIMBAL_M: list[float] = (_ANTENNA_M + _FLU_FROM_FRD @ np.array(LEVER_ARM_M)).tolist()
_FLU_FROM_RDF = _FLU_FROM_FRD @ FRD_FROM_RDF
_FIXED = (
    (BODY_FRAME, ANTENNA_FRAME, _ANTENNA_M, [1.0, 0.0, 0.0, 0.0]),
    (GIMBAL_FRAME, CAMERA_FRAME, [0.0, 0.0, 0.0], quaternion_from_rotation(_FLU_FROM_RDF).tolist()),
)


def _positions(recording: SimulatedLog) -> Iterator[tuple[int, float, float, float]]:
    """Time, latitude, longitude and ellipsoidal height of the antenna."""
    columns = (recording.latitude_deg, recording.longitude_deg, recording.ellipsoidal_m)
    times = recording.utc_ns(recording.position_s).tolist()
    return zip(times, *(column.tolist() for column in columns), strict=True)


def _attitudes(recording: SimulatedLog) -> Iterator[tuple[int, list[float], list[float]]]:
    """Time, enu_from_flu of the body, and the link of the gimbal on the body, as quaternions.

    Source: ROS REP 103 and 145.
    """
    enu_from_flu = ENU_FROM_NED @ ned_from_frd(*recording.vehicle_rad.T) @ _FLU_FROM_FRD.T
    flu_from_cam = np.swapaxes(enu_from_flu, -1, -2) @ enu_from_cam(*recording.gimbal_rad.T)
    turns = (quaternion_from_rotation(rotation).tolist() for rotation in (enu_from_flu, flu_from_cam @ _FLU_FROM_RDF.T))
    return zip(recording.utc_ns(recording.attitude_s).tolist(), *turns, strict=True)


def _distortion_model(camera: Camera, fisheye: str) -> str:
    return (
        "rational_polynomial" if len(camera.distortion) > 5 else fisheye if camera.model == "fisheye" else "plumb_bob"
    )


def _stamp(time_ns: int) -> Timestamp:
    seconds, nanoseconds = divmod(time_ns, _NS_PER_S)
    return Timestamp(seconds=seconds, nanos=nanoseconds)
