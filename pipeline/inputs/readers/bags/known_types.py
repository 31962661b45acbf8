"""Messages of drivers that a bag may not define: a .db3 file of ROS 2 Humble has no definitions.

Source: the fields of px4_msgs 1.14 to 1.18, geographic_msgs, mocap4r2_msgs, foxglove_msgs and livox_ros_driver2.
"""

from __future__ import annotations

import struct
from types import SimpleNamespace

_TIMES = "uint64 timestamp;uint64 timestamp_sample;"
_PLACE = _TIMES + "float64 lat;float64 lon;float32 alt;float32 alt_ellipsoid;"
_RESETS = "uint8 lat_lon_reset_counter;uint8 alt_reset_counter;"
_ACCURACY = "float32 eph;float32 epv;float32 terrain_alt;bool terrain_alt_valid;bool dead_reckoning"
_FIX = (
    "float32[2] variances;uint8 fix_type;float32 eph;float32 epv;float32[2] dop;int32 noise;uint16 gain;uint8 jamming;"
    "int32 indicator;uint8 spoofing;float32[5] velocity;bool has_velocity;int32 relative;uint64 time_utc_usec;"
    "uint8 satellites;"
)
_HEADING = "float32[4] heading_and_rate;uint8 instance"
# Since 1.17. Its new state of authentication lies in what was padding.
_ERRORS = f"uint32 system_error;{_HEADING};uint8[2] corrections"
_GIMBAL = "uint64 timestamp;uint8[2] target;uint16 device_flags;float32[4] q;float32[3] rates;uint32 failure_flags;"
_DEGREES = "float64 latitude_deg;float64 longitude_deg;float64 altitude_msl_m;float64 altitude_ellipsoid_m;"
_HEADER = "std_msgs/Header header;"
# The versions of a type differ in their length, so only one decodes a message.
VERSIONS = {
    "px4_msgs/msg/VehicleAttitude": [_TIMES + "float32[4] q;float32[4] delta_q_reset;uint8 quat_reset_counter"],
    "px4_msgs/msg/VehicleOdometry": [
        _TIMES + "uint8 pose_frame;float32[3] position;float32[4] q;uint8 velocity_frame;float32[15] rates;"
        "uint8 reset_counter;int8 quality"
    ],
    "px4_msgs/msg/VehicleGlobalPosition": [
        f"{_PLACE}bool lat_lon_valid;bool alt_valid;float32[2] deltas;{_RESETS}uint8 terrain_resets;{_ACCURACY}",
        f"{_PLACE}float32 delta_alt;{_RESETS}{_ACCURACY}",
    ],
    "px4_msgs/msg/SensorGps": [
        f"{_TIMES}uint32 device_id;{_DEGREES}{_FIX}{_ERRORS};float32[3] antenna",
        f"{_TIMES}uint32 device_id;{_DEGREES}{_FIX}{_ERRORS}",
        f"{_TIMES}uint32 device_id;{_DEGREES}{_FIX}{_HEADING}",
        f"{_TIMES}uint32 device_id;int32 lat;int32 lon;int32 alt;int32 alt_ellipsoid;{_FIX}{_HEADING}",
    ],
    "px4_msgs/msg/GimbalDeviceAttitudeStatus": [
        f"{_GIMBAL}float32[2] delta_yaw;uint8 gimbal_device_id;bool is_received",
        f"{_GIMBAL}bool is_received",
    ],
    "geographic_msgs/msg/GeoPoseStamped": [_HEADER + "GeoPose pose"],
    "mocap4r2_msgs/msg/RigidBodies": [_HEADER + "uint32 frame_number;RigidBody[] rigidbodies"],
    "foxglove_msgs/msg/CompressedVideo": [
        "builtin_interfaces/Time timestamp;string frame_id;uint8[] data;string format"
    ],
}
PARTS = {
    "geographic_msgs/msg/GeoPoint": "float64 latitude;float64 longitude;float64 altitude",
    "geographic_msgs/msg/GeoPose": "GeoPoint position;geometry_msgs/Quaternion orientation",
    "mocap4r2_msgs/msg/Marker": "int8 id_type;int32 marker_index;string marker_name;geometry_msgs/Point translation",
    "mocap4r2_msgs/msg/RigidBody": "string rigid_body_name;Marker[] markers;geometry_msgs/Pose pose",
}

LIVOX_TYPES = ("livox_ros_driver/CustomMsg", "livox_ros_driver2/CustomMsg", "livox_interfaces/CustomMsg")
_LIVOX_FIELDS = [
    SimpleNamespace(name=name, offset=4 * k, datatype=7 if k else 6) for k, name in enumerate(("offset_time", *"xyz"))
]


def decode_livox(data: bytes, *, is_cdr: bool) -> SimpleNamespace:
    """Livox's sweep as a PointCloud2. A general decoder would make an object of every return."""
    # After the sequence number of ROS 1, or the header of CDR.
    seconds, nanoseconds, length = struct.unpack_from("<3I", data, 4)
    at = 16 + length
    frame = bytes(data[16:at]).rstrip(b"\0").decode()
    # CDR aligns each number, counted from the end of its header.
    at += (4 - at) % 8 * is_cdr
    (count,) = struct.unpack_from("<I", data, at + 16)
    return SimpleNamespace(
        header=SimpleNamespace(stamp=SimpleNamespace(sec=seconds, nanosec=nanoseconds), frame_id=frame),
        fields=_LIVOX_FIELDS,
        width=count,
        height=1,
        point_step=19 + is_cdr,
        row_step=0,
        is_bigendian=False,
        data=bytes(data[at + 20 :]) + b"\0",
    )
