"""Bags as the drivers of a lab write them. A message is a dict, whose missing fields are zero; poses are 4 x 4."""

import sqlite3
from contextlib import closing
from functools import cache

import numpy as np
from mcap.writer import Writer as McapWriter
from rosbags.interfaces import Nodetype
from rosbags.rosbag1 import Writer
from rosbags.typesys import Stores, get_types_from_msg, get_typestore
from scipy.spatial.transform import Rotation

START_NS = 1_750_000_000 * 10**9
_PX4 = "uint64 timestamp, uint64 timestamp_sample, "
_TYPES = {
    "tf2_msgs/msg/TFMessage": "geometry_msgs/TransformStamped[] transforms",
    "px4_msgs/msg/VehicleAttitude": _PX4 + "float32[4] q, float32[4] delta_q_reset, uint8 quat_reset_counter",
    "px4_msgs/msg/VehicleGlobalPosition": _PX4
    + "float64 lat, float64 lon, float32 alt, float32 alt_ellipsoid, float32 delta_alt, uint8 lat_lon_reset_counter, "
    "uint8 alt_reset_counter, float32 eph, float32 epv, float32 terrain_alt, bool[2] flags",
    "px4_msgs/msg/GimbalDeviceAttitudeStatus": "uint64 timestamp, uint8 target_system, uint8 target_component, "
    "uint16 device_flags, float32[4] q, float32[3] angular_velocity, uint32 failure_flags, bool received_from_mavlink",
    "mocap4r2_msgs/msg/Marker": "int8 id_type, int32 marker_index, string marker_name, geometry_msgs/Point translation",
    "mocap4r2_msgs/msg/RigidBody": "string rigid_body_name, Marker[] markers, geometry_msgs/Pose pose",
    "mocap4r2_msgs/msg/RigidBodies": "std_msgs/Header header, uint32 frame_number, RigidBody[] rigidbodies",
    "livox_ros_driver2/msg/CustomPoint": "uint32 offset_time, float32 x, float32 y, float32 z, uint8[3] flags",
    "livox_ros_driver2/msg/CustomMsg": "std_msgs/Header header, uint64 timebase, uint32 point_num, uint8[4] device, "
    "CustomPoint[] points",
    "ublox_msgs/msg/NavPVT": "int32 lon, int32 lat",
}


def rigid(place=(0.0, 0.0, 0.0), yaw_deg=0.0, down_deg=0.0, roll_deg=0.0):
    matrix = np.eye(4)
    matrix[:3, :3] = Rotation.from_euler("ZYX", [yaw_deg, down_deg, roll_deg], degrees=True).as_matrix()
    matrix[:3, 3] = place
    return matrix


LINK_FROM_OPTICAL = rigid(yaw_deg=-90.0, roll_deg=-90.0)


def pose(matrix, names=("position", "orientation")):
    parts = matrix[:3, 3], Rotation.from_matrix(matrix[:3, :3]).as_quat()
    return {name: dict(zip("xyzw", values, strict=False)) for name, values in zip(names, parts, strict=True)}


def transform(child, matrix):
    return {"child_frame_id": child, "transform": pose(matrix, ("translation", "rotation"))}


def row(time_s, topic, kind, frame="", **fields):
    """Time, topic, type and content of a message."""
    time_ns = START_NS + round(1e9 * time_s)
    header = {"stamp": {"sec": time_ns // 10**9, "nanosec": time_ns % 10**9}, "frame_id": frame}
    return time_ns, topic, kind.replace("/", "/msg/"), {"header": header, "timestamp": time_ns // 1000, **fields}


def tree(time_s, topic, *edges):
    """Each edge has parent, child and pose."""
    transforms = [row(time_s, "", "", parent, **transform(child, matrix))[3] for parent, child, matrix in edges]
    return row(time_s, topic, "tf2_msgs/TFMessage", transforms=transforms)


def image(time_s, topic, frame, pixels, encoding="mono8"):
    size = {"height": pixels.shape[0], "width": pixels.shape[1], "step": pixels.strides[0]}
    return row(time_s, topic, "sensor_msgs/Image", frame, encoding=encoding, data=pixels.ravel().view("u1"), **size)


def camera_info(topic, frame, lens, **changes):
    matrix = np.array([[lens.fx, 0.0, lens.cx, 0.0], [0.0, lens.fy, lens.cy, 0.0], [0.0, 0.0, 1.0, 0.0]])
    fields = {"k": matrix[:, :3].ravel(), "p": matrix.ravel(), "d": np.zeros(5), "distortion_model": "plumb_bob"}
    return row(0.0, topic, "sensor_msgs/CameraInfo", frame, width=lens.width, height=lens.height, **fields | changes)


def cloud(time_s, topic, frame, values, last="time"):
    """`values` (n, 4) are x, y, z and one more field."""
    fields = [{"name": name, "offset": 4 * k, "datatype": 7, "count": 1} for k, name in enumerate([*"xyz", last])]
    layout = {"height": 1, "width": len(values), "point_step": 16, "fields": fields}
    return row(time_s, topic, "sensor_msgs/PointCloud2", frame, data=np.float32(values).ravel().view("u1"), **layout)


@cache
def _store(version):
    store = get_typestore(Stores.ROS1_NOETIC if version == 1 else Stores.ROS2_HUMBLE)
    for kind in _TYPES.keys() - store.fielddefs.keys():
        store.register(get_types_from_msg(_TYPES[kind].replace(", ", "\n"), kind))
    return store


@cache
def _define(kind, version):
    return _store(version).generate_msgdef(kind, ros_version=version)


def _build(store, kind, given):
    fields = {}
    for name, (sort, detail) in store.fielddefs[kind][1]:
        if sort == Nodetype.BASE:
            fields[name] = given.get(name, "" if detail[0] == "string" else 0)
        elif sort == Nodetype.NAME:
            fields[name] = _build(store, detail, given.get(name, {}))
        elif detail[0][0] == Nodetype.NAME:
            fields[name] = [_build(store, detail[0][1], one) for one in given.get(name, ())]
        else:
            fields[name] = np.ascontiguousarray(given.get(name.lower(), np.zeros(detail[1])), detail[0][1][0])
    return store.types[kind](**fields)


def write_bag(path, rows):
    """A .bag, an .mcap, or a .db3 without definitions, with the rows in their order."""
    store = _store(1 if path.suffix == ".bag" else 2)
    encode = store.serialize_ros1 if path.suffix == ".bag" else store.serialize_cdr
    encoded = (
        (at_ns, topic, kind, bytes(encode(_build(store, kind, given), kind))) for at_ns, topic, kind, given in rows
    )
    path.unlink(missing_ok=True)
    {".bag": _write_ros1, ".mcap": _write_mcap, ".db3": _write_sqlite}[path.suffix](path, encoded)
    return path


def _write_ros1(path, rows):
    with Writer(path) as writer:
        connect = cache(writer.add_connection)
        for time_ns, topic, kind, data in rows:
            text, digest = _define(kind, 1)
            writer.write(connect(topic, kind, msgdef=text, md5sum=digest), time_ns, data)


def _write_mcap(path, rows):
    with path.open("wb") as file:
        writer = McapWriter(file)
        writer.start("ros2")
        schema, channel = cache(writer.register_schema), cache(writer.register_channel)
        for time_ns, topic, kind, data in rows:
            number = channel(topic, "cdr", schema(kind, "ros2msg", _define(kind, 2)[0].encode()))
            writer.add_message(number, time_ns, data, time_ns)
        writer.finish()


def _write_sqlite(path, rows):
    topics = {}
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("PRAGMA synchronous=OFF")
        database.execute("CREATE TABLE topics (name, type, id, serialization_format)")
        database.execute("CREATE TABLE messages (topic_id, timestamp, data)")
        numbered = ((topics.setdefault((topic, kind), len(topics)), at_ns, data) for at_ns, topic, kind, data in rows)
        database.executemany("INSERT INTO messages VALUES (?, ?, ?)", numbered)
        database.executemany("INSERT INTO topics VALUES (?, ?, ?, 'cdr')", [(*key, k) for key, k in topics.items()])
