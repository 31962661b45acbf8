"""The indoor example: a rig with camera and LiDAR in a room with motion capture, as a ROS 2 bag, and its truth."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Literal

import cv2
import numpy as np
from rosbags.interfaces import Qos, QosDurability, QosHistory, QosLiveliness, QosReliability, QosTime
from rosbags.rosbag2 import Writer
from rosbags.typesys import Stores, get_typestore
from scipy.interpolate import CubicSpline

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import quaternion_from_rotation, rotation_from_vector
from epitransfer.pipeline.example.example import new_folder, save_depth
from epitransfer.pipeline.example.photos import QUALITY
from epitransfer.pipeline.example.renderer import Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import ORIGIN, Site, Terrain
from epitransfer.pipeline.example.solids import Building, Pole, Room, Solid
from epitransfer.pipeline.example.surfaces import Cells, Material, Panels, octaves
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S

WIDTH_M, DEPTH_M, HEIGHT_M = 12.0, 9.0, 4.0
# East, north and radius of pillars from floor to ceiling.
_PILLARS = ((-2.1, 1.4, 0.22), (2.4, 2.5, 0.25), (4.9, -0.6, 0.22))
# East, north, half sizes along and across, heading (deg), lower and upper face.
_CRATES = (
    (-4.2, 3.3, 0.5, 0.7, 8.0, 0.0, 1.2),
    (-0.4, 2.9, 0.45, 0.8, -12.0, 0.0, 0.8),
    (-0.3, 2.9, 0.35, 0.4, 25.0, 0.8, 1.5),
    (0.9, 1.2, 0.35, 0.3, 40.0, 0.0, 0.95),
    (4.3, 3.5, 0.45, 0.9, 0.0, 0.0, 2.1),
    (-5.3, 0.4, 0.6, 0.4, 0.0, 0.0, 1.8),
    (3.6, 1.2, 0.4, 0.5, -30.0, 0.0, 0.7),
    (-2.8, 2.9, 0.3, 0.3, 15.0, 0.0, 0.6),
)
_FOOTING_M = 0.02
_FINE_M = octaves(0.01, 7)
_POSTERS = Panels(
    size_m=(0.85, 0.85), smallest_m=(0.2, 0.2), largest_m=(0.4, 0.4), share=0.55, check_m=0.08, spread=0.6,
    colours=((135.0, 125.0, 130.0), (215.0, 215.0, 215.0)),
)  # fmt: skip
_WALL = Material((166.0, 163.0, 150.0), noise=((_FINE_M, 0.05),), panels=_POSTERS)
_TILES = Cells((0.6, 0.6), joint_m=0.008, joint=-0.45, spread=0.1)
_FLOOR = Material((128.0, 122.0, 116.0), noise=((_FINE_M, 0.055),), cells=_TILES)
_CEILING = replace(_FLOOR, colour=(196.0, 196.0, 192.0))
_PILLAR = Material((150.0, 148.0, 144.0), noise=((_FINE_M, 0.07),), cells=Cells((0.0, 0.8), joint_m=0.1, joint=-0.3))
_CARTON = Material((0.0, 0.0, 0.0), noise=((_FINE_M, 0.07),), cells=Cells((0.5, 0.0), joint_m=0.03, joint=0.35))
_CARTONS = (
    *((168.0, 128.0, 86.0), (108.0, 126.0, 140.0), (150.0, 96.0, 80.0)),
    *((128.0, 138.0, 104.0), (182.0, 166.0, 120.0)),
)
# The lamps are beside the middle of the room, so walls of the same material differ by direction.
_TO_LAMP: Floats = np.array([0.35, -0.5, 0.79])


def room_site(seed: int) -> Site:
    """The room, with the origin in the middle of the floor; the seed only changes the texture."""
    shell = Room(0.0, 0.0, 0.5 * DEPTH_M, 0.5 * WIDTH_M, 0.0, -_FOOTING_M, HEIGHT_M, _WALL, _CEILING)
    solids: list[Solid] = [shell]
    for number, (east, north, along, across, heading, low, high) in enumerate(_CRATES):
        carton = replace(_CARTON, colour=_CARTONS[number % len(_CARTONS)])
        turn = float(np.radians(heading))
        solids.append(Building(east, north, along, across, turn, low - _FOOTING_M, high, carton, carton))
    solids += [Pole(*pillar, -_FOOTING_M, HEIGHT_M + _FOOTING_M, _PILLAR) for pillar in _PILLARS]
    nothing = np.empty((0, 3))
    return Site(ORIGIN, Terrain(()), tuple(solids), _FLOOR, (), nothing, seed, to_light=_TO_LAMP, ambient=0.6)


DURATION_S = 12.0
CAMERA = Camera("brown", 640, 480, 431.3, 430.6, 322.4, 237.8, (-0.04, 0.015, 0.0004, -0.0003, 0.0))
# A rotation of +90 deg about x.
WORLD_FROM_MOCAP: Floats = np.array([[1.0, 0.0, 0.0], [0.0, 0.0, -1.0], [0.0, 1.0, 0.0]])
# Errors of motion capture: white noise, equal on all axes. Its times are exact.
MOCAP_HZ, MOCAP_SIGMA_M, MOCAP_SIGMA_DEG = 100.0, 0.001, 0.05
MOCAP_MARGIN_S = 0.25

_FLU_FROM_RDF: Floats = np.array([[0.0, 0.0, 1.0], [-1.0, 0.0, 0.0], [0.0, -1.0, 0.0]])
# Knots of the path: east, north, up (m), yaw (counterclockwise from east), nose down, roll (deg). The rig first moves
# sideways along the south wall, looking north, and then forward and to the left.
_KNOTS = np.array(
    [
        (-3.6, -2.6, 1.40, 82.0, 6.0, 1.0),
        (-1.3, -2.9, 1.60, 93.0, 9.0, -2.0),
        (1.1, -2.6, 1.35, 96.0, 5.0, 2.0),
        (3.2, -2.7, 1.55, 104.0, 8.0, -1.0),
        (2.8, -1.3, 1.45, 116.0, 7.0, 1.5),
        (2.0, -0.1, 1.60, 124.0, 9.0, -1.0),
    ]
)
# A VLP-16: 16 rings, 2 deg apart, 10 turns per second. Only every second firing is used, to keep the bag small.
RINGS, SWEEP_S, RANGE_SIGMA_M = 16, 0.1, 0.02
_COLUMNS, _LASER_S = 900, 2.304e-6
_SWEEPS_FROM_S, _SWEEPS_TO_S = 0.2, DURATION_S - 0.3


@dataclass(frozen=True, slots=True)
class RigidTransform:
    """A rigid transform a_from_b."""

    rotation: Floats  # (3, 3) or (n, 3, 3)
    translation_m: Floats  # (3,) or (n, 3) origin of b in a

    def compose(self, other: RigidTransform) -> RigidTransform:
        """a_from_c, of this a_from_b and another b_from_c."""
        return RigidTransform(
            self.rotation @ other.rotation,
            np.einsum("...ij,...j->...i", self.rotation, other.translation_m) + self.translation_m,
        )


def _axis_rotation(axis: int, angle_deg: Floats | float) -> Floats:
    vector = np.zeros((*np.shape(angle_deg), 3))
    vector[..., axis] = np.radians(angle_deg)
    return rotation_from_vector(vector)


BODY_FROM_CAMERA = RigidTransform(
    _axis_rotation(2, 1.5) @ _axis_rotation(1, 3.0) @ _FLU_FROM_RDF, np.array([0.11, 0.02, -0.04])
)
BODY_FROM_LIDAR = RigidTransform(_axis_rotation(2, 35.0) @ _axis_rotation(1, -2.0), np.array([-0.05, 0.01, 0.13]))


def world_from_body(time_s: Floats) -> RigidTransform:
    """The true poses of the rig at (n,) times."""
    knots_s = np.linspace(0.0, DURATION_S, len(_KNOTS))
    path = CubicSpline(knots_s, _KNOTS, bc_type="natural")(time_s)
    return RigidTransform(
        _axis_rotation(2, path[:, 3]) @ _axis_rotation(1, path[:, 4]) @ _axis_rotation(0, path[:, 5]), path[:, :3]
    )


def mocap_from_body(time_s: Floats, rng: np.random.Generator) -> RigidTransform:
    """Poses of the rigid body with the errors of motion capture, in its y-up frame."""
    true = world_from_body(time_s)
    turned = rotation_from_vector(np.radians(MOCAP_SIGMA_DEG) * rng.standard_normal((len(time_s), 3)))
    moved = MOCAP_SIGMA_M * rng.standard_normal((len(time_s), 3))
    return RigidTransform(WORLD_FROM_MOCAP.T @ true.rotation @ turned, (true.translation_m + moved) @ WORLD_FROM_MOCAP)


# A return in the sensor's frame at its own time, which is the delay after the stamp (s); ring 0 is the lowest.
_POINT = np.dtype(
    {
        "names": ["x", "y", "z", "intensity", "ring", "time"],
        "formats": ["<f4", "<f4", "<f4", "<f4", "<u2", "<f4"],
        "offsets": [0, 4, 8, 12, 16, 18],
        "itemsize": 22,
    }
)


def scan_times_s() -> Floats:
    """(n,) stamps of the LiDAR's turns."""
    return np.arange(_SWEEPS_FROM_S, _SWEEPS_TO_S, SWEEP_S)


def simulate_lidar_scan(room: Site, begin_s: float, rng: np.random.Generator) -> AnyArray:
    """Simulates one turn of the LiDAR, clockwise from its x axis, while the rig moves."""
    ring = np.tile(np.arange(RINGS), _COLUMNS)
    column = np.repeat(np.arange(_COLUMNS), RINGS)
    delay = column * (SWEEP_S / _COLUMNS) + ring * _LASER_S
    azimuth, elevation = -2.0 * np.pi * delay / SWEEP_S, np.radians(2.0 * ring - 15.0)
    direction = np.stack(
        [np.cos(elevation) * np.cos(azimuth), np.cos(elevation) * np.sin(azimuth), np.sin(elevation)], axis=1
    )
    # The rings of a column fire within 35 us. The rig moves some hundredths of a millimetre in this time.
    sensor = world_from_body(begin_s + delay.reshape(-1, RINGS).mean(axis=1)).compose(BODY_FROM_LIDAR)
    looking = np.einsum("cij,crj->cri", sensor.rotation, direction.reshape(-1, RINGS, 3)).reshape(-1, 3)
    hits = room.cast(np.repeat(sensor.translation_m, RINGS, axis=0), looking)
    distance = hits.distance + RANGE_SIGMA_M * rng.standard_normal(len(ring))
    points = np.zeros(len(ring), _POINT)
    points["x"], points["y"], points["z"] = (distance[:, None] * direction).T
    points["intensity"] = 20.0 + 8.0 * (hits.object_id % 7) + 3.0 * hits.face
    points["ring"], points["time"] = ring, delay
    return points


_TRANSIENT_LOCAL = Qos(
    QosHistory.KEEP_LAST, 1, QosReliability.RELIABLE, QosDurability.TRANSIENT_LOCAL, QosTime(0, 0), QosTime(0, 0),
    QosLiveliness.AUTOMATIC, QosTime(0, 0), avoid_ros_namespace_conventions=False,
)  # fmt: skip

TimedMessage = tuple[int, str, Any]
"""Time of recording (UTC, ns since 1970), topic and message."""


class RosMessages:
    """Makes messages of ROS 2 Humble."""

    def __init__(self) -> None:
        self.store = get_typestore(Stores.ROS2_HUMBLE)

    def new(self, kind: str, **fields: Any) -> Any:
        """A message of a type such as "std_msgs/msg/Header"."""
        return self.store.types[kind](**fields)

    def header(self, time_ns: int, frame: str) -> Any:
        """A header with time and frame."""
        seconds, nanoseconds = divmod(time_ns, NS_PER_S)
        stamp = self.new("builtin_interfaces/msg/Time", sec=seconds, nanosec=nanoseconds)
        return self.new("std_msgs/msg/Header", stamp=stamp, frame_id=frame)

    def vector(self, xyz: Iterable[float], kind: str = "Vector3") -> Any:
        """A vector, or a point if `kind` is "Point"."""
        return self.new(f"geometry_msgs/msg/{kind}", **dict(zip("xyz", map(float, xyz), strict=True)))

    def quaternion(self, q_wxyz: Iterable[float]) -> Any:
        """A quaternion."""
        return self.new("geometry_msgs/msg/Quaternion", **dict(zip("wxyz", map(float, q_wxyz), strict=True)))

    def transform(self, header: Any, child: str, translation_m: Iterable[float], q_wxyz: Iterable[float]) -> Any:
        """The transform from `child` to the frame of the header."""
        motion = self.new(
            "geometry_msgs/msg/Transform", translation=self.vector(translation_m), rotation=self.quaternion(q_wxyz)
        )
        return self.new("geometry_msgs/msg/TransformStamped", header=header, child_frame_id=child, transform=motion)

    def camera_info(self, header: Any, camera: Camera, model: str = "plumb_bob") -> Any:
        """The calibration of a camera."""
        whole = self.new(
            "sensor_msgs/msg/RegionOfInterest", x_offset=0, y_offset=0, height=0, width=0, do_rectify=False
        )
        k = camera.calibration_matrix
        return self.new(
            "sensor_msgs/msg/CameraInfo", header=header, height=camera.height, width=camera.width,
            distortion_model=model, d=np.array(camera.distortion or (0.0,) * 5), k=k.ravel(), r=np.eye(3).ravel(),
            p=np.column_stack([k, np.zeros(3)]).ravel(), binning_x=0, binning_y=0, roi=whole,
        )  # fmt: skip


def write_bag(
    folder: Path,
    ros: RosMessages,
    types: Mapping[str, str],
    messages: Iterable[TimedMessage],
    *,
    version: Literal[8, 9],
    latched: Sequence[str] = (),
) -> None:
    """Writes a bag with its messages in order of time; late subscribers receive `latched` topics too."""
    with Writer(folder, version=version) as writer:
        connections = {
            topic: writer.add_connection(
                topic, kind, typestore=ros.store, offered_qos_profiles=[_TRANSIENT_LOCAL] if topic in latched else ()
            )
            for topic, kind in types.items()
        }
        for time_ns, topic, message in sorted(messages, key=lambda item: item[:2]):
            writer.write(connections[topic], time_ns, ros.store.serialize_cdr(message, types[topic]))


POSE_TOPIC = "/vrpn_client_node/rig/pose"
IMAGE_TOPIC, INFO_TOPIC = "/camera/image_raw/compressed", "/camera/camera_info"
SWEEP_TOPIC, STATIC_TOPIC = "/velodyne_points", "/tf_static"
# The message type of each topic, in the order of their first messages.
_TYPES = {
    STATIC_TOPIC: "tf2_msgs/msg/TFMessage",
    POSE_TOPIC: "geometry_msgs/msg/PoseStamped",
    SWEEP_TOPIC: "sensor_msgs/msg/PointCloud2",
    INFO_TOPIC: "sensor_msgs/msg/CameraInfo",
    IMAGE_TOPIC: "sensor_msgs/msg/CompressedImage",
}
MOCAP_FRAME, BODY_FRAME, CAMERA_FRAME, LIDAR_FRAME = "mocap", "rig", "camera_optical", "velodyne"
# 2024-06-03T09:00:00Z.
START_NS = 1_717_405_200_000_000_000
# Delay from the stamp of a message to its recording.
_POSE_LATE_S, _IMAGE_LATE_S, _SWEEP_LATE_S = 0.004, 0.038, 0.104
# sensor_msgs/PointField: UINT16 and FLOAT32.
_POINT_TYPES = {"u": 4, "f": 7}


class _RigMessages(RosMessages):
    """Makes the messages of the rig; times are seconds since the start of the recording."""

    def static_transforms(self, at_s: float, children: dict[str, RigidTransform]) -> TimedMessage:
        at_ns = utc_ns_from_recording(at_s)
        header = self.header(at_ns, BODY_FRAME)
        edges = [
            self.transform(header, child, pose.translation_m, quaternion_from_rotation(pose.rotation))
            for child, pose in children.items()
        ]
        return at_ns, STATIC_TOPIC, self.new(_TYPES[STATIC_TOPIC], transforms=edges)

    def pose(self, at_s: float, rotation: Floats, translation_m: Floats) -> TimedMessage:
        pose = self.new(
            "geometry_msgs/msg/Pose",
            position=self.vector(translation_m, "Point"),
            orientation=self.quaternion(quaternion_from_rotation(rotation)),
        )
        message = self.new(_TYPES[POSE_TOPIC], header=self.header(utc_ns_from_recording(at_s), MOCAP_FRAME), pose=pose)
        return utc_ns_from_recording(at_s + _POSE_LATE_S), POSE_TOPIC, message

    def image(self, at_s: float, picture: Bytes, camera: Camera) -> Iterator[TimedMessage]:
        """An RGB image as JPEG, and its calibration."""
        jpeg = cv2.imencode(".jpg", picture[..., ::-1], (cv2.IMWRITE_JPEG_QUALITY, QUALITY))[1]
        header = self.header(utc_ns_from_recording(at_s), CAMERA_FRAME)
        heard_ns = utc_ns_from_recording(at_s + _IMAGE_LATE_S)
        yield heard_ns, IMAGE_TOPIC, self.new(_TYPES[IMAGE_TOPIC], header=header, format="jpeg", data=jpeg.reshape(-1))
        yield heard_ns, INFO_TOPIC, self.camera_info(header, camera)

    def point_cloud(self, begin_s: float, points: AnyArray) -> TimedMessage:
        columns = [
            self.new("sensor_msgs/msg/PointField", name=name, offset=offset, datatype=_POINT_TYPES[kind.kind], count=1)
            for name, (kind, offset, *_) in (_POINT.fields or {}).items()
        ]
        cloud = self.new(
            _TYPES[SWEEP_TOPIC], header=self.header(utc_ns_from_recording(begin_s), LIDAR_FRAME), height=1,
            width=len(points), fields=columns, is_bigendian=False, point_step=_POINT.itemsize, row_step=points.nbytes,
            data=points.view(np.uint8).reshape(-1), is_dense=True,
        )  # fmt: skip
        return utc_ns_from_recording(begin_s + _SWEEP_LATE_S), SWEEP_TOPIC, cloud


def utc_ns_from_recording(at_s: float) -> int:
    """Converts a time of the recording to UTC, ns since 1970, in whole microseconds."""
    return START_NS + round(at_s * 1e6) * 1000


FEWEST_FRAMES, MOST_FRAMES = 2, 200
POSE_COLUMNS = ("frame", "time_ns", "x_m", "y_m", "z_m", "qw", "qx", "qy", "qz")

_WORKFLOW = f"""\
# The synthetic room of this folder, from a bag to scored points:
#     epitransfer run workflow.toml --out run
# Motion capture's frame has y up; the points come in metres of that frame turned to z up.

[ingest]
bags = "bag"
pose_topic = "{POSE_TOPIC}"
image_topic = "{IMAGE_TOPIC}"
up_axis = "y"
frame_spacing_m = 0.2
pose_sigma_m = 0.001
pose_sigma_deg = 0.05

[pair]
baseline_m = [0.3, 1.2]
roi = "image"
above_ground_m = 1.5
max_range_m = 12.0

[match]
nearest_m = 1.0

[refine]
mode = "flight"
trajectory_scale_sigma = 0.001

[depth]
methods = ["epitransfer", "dlt"]
max_range_m = 15.0

[fuse]
voxel_m = 0.02
tile_m = 20

[score]
max_range_m = 15.0

[report]
"""


@dataclass(frozen=True, slots=True)
class IndoorSummary:
    """The number of images, body poses, LiDAR turns and returns in the example."""

    directory: Path
    frames: int
    poses: int
    sweeps: int
    returns: int


def write_indoor(folder: Path, seed: int = 7, frames: int = 24) -> IndoorSummary:
    """Writes the indoor example; the folder appears complete or not at all, with the same bytes every time.

    Poses and LiDAR ranges have white noise of `MOCAP_SIGMA_M`, `MOCAP_SIGMA_DEG` and `RANGE_SIGMA_M`. Times, mounts and
    calibration are exact. The seed changes textures and noise only.
    """
    if not FEWEST_FRAMES <= frames <= MOST_FRAMES:
        raise UsageError(
            "E-EXAMPLE-01", "the number of frames is out of range", found=str(frames),
            expected=f"{FEWEST_FRAMES} to {MOST_FRAMES}", hint="choose another --frames",
        )  # fmt: skip
    with new_folder(folder) as beside:
        return _write(beside, folder.resolve(), seed, frames)


def _write(beside: Path, folder: Path, seed: int, frames: int) -> IndoorSummary:
    (beside / "truth" / "depth").mkdir(parents=True)
    room, times = room_site(seed), np.linspace(0.5, DURATION_S - 0.5, frames)
    cameras = world_from_body(times).compose(BODY_FROM_CAMERA)
    # Motion capture begins before the recording and ends after it.
    mocap_s = np.arange(-MOCAP_MARGIN_S, DURATION_S + MOCAP_MARGIN_S, 1.0 / MOCAP_HZ)
    messages, returns = _RigMessages(), []

    def recorded() -> Iterator[TimedMessage]:
        yield messages.static_transforms(
            -MOCAP_MARGIN_S, {CAMERA_FRAME: BODY_FROM_CAMERA, LIDAR_FRAME: BODY_FROM_LIDAR}
        )
        seen = mocap_from_body(mocap_s, np.random.default_rng([seed, 10]))
        for at_s, rotation, translation in zip(mocap_s, seen.rotation, seen.translation_m, strict=True):
            yield messages.pose(at_s, rotation, translation)
        for index, turn_s in enumerate(scan_times_s()):
            points = simulate_lidar_scan(room, turn_s, np.random.default_rng([seed, 11, index]))
            returns.append(len(points))
            yield messages.point_cloud(turn_s, points)
        renderer = Renderer(CAMERA, camera_rays(CAMERA), Shader.from_site(room))
        for index, at_s in enumerate(times):
            picture, depth = renderer.render(cameras.rotation[index], cameras.translation_m[index])
            save_depth(beside / "truth" / "depth" / f"{index:04d}.npz", depth)
            yield from messages.image(at_s, add_sensor_noise(picture, np.random.default_rng([seed, 12, index])), CAMERA)

    write_bag(beside / "bag", messages, _TYPES, recorded(), version=8, latched=[STATIC_TOPIC])
    (beside / "truth" / "poses.csv").write_text(poses_csv(times, cameras), encoding="utf-8")
    (beside / "truth" / "scene.json").write_text(_scene_json(seed, frames), encoding="utf-8")
    (beside / "workflow.toml").write_text(_WORKFLOW, encoding="utf-8")
    return IndoorSummary(folder, frames, len(mocap_s), len(returns), sum(returns))


def poses_csv(times_s: Floats, world_from_camera: RigidTransform) -> str:
    """The true camera poses, world_from_camera (RDF), in the room's frame with z up."""
    quaternions = quaternion_from_rotation(world_from_camera.rotation)
    rows: list[tuple[str, ...]] = [POSE_COLUMNS]
    for index, at_s in enumerate(times_s):
        numbers = (*world_from_camera.translation_m[index], *quaternions[index])
        time_ns = utc_ns_from_recording(float(at_s))
        rows.append((f"{index:04d}", str(time_ns), *(f"{value:.12g}" for value in numbers)))
    return "".join(",".join(row) + "\n" for row in rows)


def _scene_json(seed: int, frames: int) -> str:
    facts = {
        "seed": seed,
        "frames": frames,
        "duration_s": DURATION_S,
        "world": "metres, z up; the origin is the middle of the floor",
        "room_m": [WIDTH_M, DEPTH_M, HEIGHT_M],
        "world_from_mocap": WORLD_FROM_MOCAP,
        "body_axes": "forward-left-up",
        "body_from_camera": asdict(BODY_FROM_CAMERA),
        "body_from_lidar": asdict(BODY_FROM_LIDAR),
        "camera": asdict(CAMERA),
        "pixel_convention": "pixel (0, 0) is the centre of the top-left pixel",
        "depth": "z in the camera frame (right-down-forward), m, at the pixels' centres",
        "pose_noise": {
            "kind": "white, independent from sample to sample",
            "rate_hz": MOCAP_HZ,
            "sigma_m": MOCAP_SIGMA_M,
            "sigma_deg": MOCAP_SIGMA_DEG,
        },
        "range_sigma_m": RANGE_SIGMA_M,
    }
    return json.dumps(facts, indent=1, default=np.ndarray.tolist) + "\n"
