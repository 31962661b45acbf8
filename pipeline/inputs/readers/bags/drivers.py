"""What the topics of known drivers mean, where their messages do not say it or break the conventions of ROS.

Source: MAVROS; PX4's dds_topics.yaml; ArduPilot's AP_DDS; DJI's Onboard-SDK-ROS and psdk_ros2; vrpn_client_ros;
mocap4r2; realsense-ros; the ROS drivers of Velodyne, Ouster and Livox.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache

from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.inputs.readers.bags.frame_tree import BODY_FRAME
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    FlightLog,
    ImageStream,
    LocalPoseStream,
    PositionStream,
    SweepStream,
)
from epitransfer.pipeline.inputs.readers.stream_identity import StreamSubject


@dataclass(frozen=True, slots=True)
class Driver:
    """Some topics of a driver. The defaults are the conventions of ROS."""

    name: str = ""
    pattern: str = ""  # is searched in "TOPIC TYPE"
    unused: str = ""  # why they are not read
    height_datum: str = ELLIPSOIDAL  # empty if it is not known
    frame: str = "{}"  # what the frame of their headers stands for
    child: str = ""  # whose poses they are, if they do not say
    is_z_up: bool = False  # whether that is certain
    is_motion_capture: bool = False
    has_attitudes: bool = False  # whether a bare quaternion is the vehicle's attitude
    status_topic: str = ""  # beside a receiver's topic: DJI's type of each fix

    @property
    def is_autopilot(self) -> bool:
        """Whether its attitudes come from the filter that flies the vehicle."""
        return self.name in ("PX4", "MAVROS", "ArduPilot", "DJI OSDK", "DJI PSDK")


_DJI, _DDS = r"dji_(?:osdk_ros|sdk)/", r"(?:^|/)ap/(?:v\d+/)?"
# The first row that fits counts.
_DRIVERS = (
    Driver("PX4", r"fmu/in/", unused="an input of the autopilot"),
    Driver("PX4", r" px4_msgs/", is_z_up=True),
    Driver("MAVROS", r"mavros/", is_z_up=True),
    Driver("ArduPilot", _DDS + "imu/", unused="the order of its quaternion differs between versions"),
    Driver("ArduPilot", _DDS + "navsat", height_datum="egm96", frame="GPS_{}"),
    Driver("ArduPilot", _DDS + "geopose/", height_datum="egm96"),
    Driver("ArduPilot", _DDS + "pose/", frame="map", child=BODY_FRAME, is_z_up=True),
    Driver("DJI OSDK", _DJI + "rtk_position ", height_datum="", status_topic="rtk_info_position"),
    Driver("DJI OSDK", _DJI + "(?:attitude|imu) ", frame=BODY_FRAME, has_attitudes=True),
    Driver("DJI OSDK", _DJI, height_datum=""),
    Driver("DJI PSDK", r"psdk_ros2/rtk_position ", height_datum="", status_topic="rtk_position_info"),
    Driver("DJI PSDK", r"psdk_ros2/attitude ", has_attitudes=True),
    Driver("DJI PSDK", r"psdk_ros2/", height_datum=""),
    Driver("VRPN", r"vrpn", is_motion_capture=True),
    Driver("mocap4r2", r" mocap(?:4r2)?_msgs/", is_motion_capture=True),
    Driver("motion capture", r"vicon|optitrack|natnet|qualisys|mocap", is_motion_capture=True),
    Driver("RealSense", r"/device_\d+/sensor_\d|/(?:color|depth|infra\d|aligned_depth_to_\w+)/"),
    Driver("Velodyne", r" velodyne_msgs/", unused="packets; record velodyne_points"),
    Driver("Velodyne", r"velodyne"),
    Driver("Ouster", r"/(?:range|signal|reflec|nearir)_image", unused="a panorama of the LiDAR"),
    Driver("Ouster", r"/lidar_packets ", unused="packets; record points"),
    Driver("Ouster", r"ouster|/os\d?_cloud_node/"),
    Driver("Livox", r"livox/imu", unused="it has no orientation"),
    Driver("Livox", r"livox"),
    Driver(),
)
STATUS_TOPICS = tuple(f"/{driver.status_topic}" for driver in _DRIVERS if driver.status_topic)
# Only the name of a topic says what its poses, pictures or points are. The first row that fits counts.
_SUBJECTS = {
    "pose": ((r"setpoint|goal|target|desired|command|cmd|initialpose", StreamSubject.SETPOINT),),
    "image": (
        (r"disparity|confidence|mask|segment|semantic|label|debug|overlay|annotat|detect", StreamSubject.DERIVED),
        (r"depth", StreamSubject.DEPTH),
        (r"thumb|preview", StreamSubject.DERIVED),
        (r"infra|thermal|(?:^|[/_])ir(?:[/_\d]|$)", StreamSubject.INFRARED),
        (r"", StreamSubject.SCENE),
    ),
    "sweep": (
        (r"depth", StreamSubject.DEPTH),
        (r"map|registered|filter|voxel|surround|feature|downsampl|obstacle", StreamSubject.DERIVED),
        (r"", StreamSubject.SCENE),
    ),
}
# A device with such a name has colour images too.
_DEPTH_CAMERA = re.compile(r"^/?(?:\w+depth\w*|depth\w+)/")


@lru_cache(maxsize=1024)
def find_driver(topic: str, type_name: str = "") -> Driver:
    """The row of a topic; one without a name if its driver is not known."""
    return next(driver for driver in _DRIVERS if re.search(driver.pattern, f"{topic} {type_name}", re.IGNORECASE))


def find_stream_driver(
    log: FlightLog, stream: PositionStream | AttitudeStream | LocalPoseStream | ImageStream | SweepStream
) -> Driver:
    """The row of a stream of a bag."""
    topic = stream.identity.topic
    return find_driver(topic, log.metadata.get("topics", {}).get(topic, ""))


def find_subject(kind: str, topic: str, encoding: str = "") -> StreamSubject:
    """What a topic with a "pose", an "image" or a "sweep" describes."""
    name = topic.lower()
    if kind == "image" and not encoding.lower().startswith(("16uc1", "32fc1", "mono16")):
        name = _DEPTH_CAMERA.sub("", name)
    return next((subject for pattern, subject in _SUBJECTS[kind] if re.search(pattern, name)), StreamSubject.VEHICLE)
