"""Drawn rigs without pixels: each role is right, or the run names the cause."""

import json
import struct
from dataclasses import replace
from functools import cache
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import IngestFacts, RefineFacts, RunFacts
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_sources import read_sources
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.georeferencing.reference_topics import decode_depths, find_registration
from epitransfer.pipeline.ingest.georeferencing.rig import RigSettings
from epitransfer.pipeline.ingest.orientation.rig_checks import find_up_axis
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import read_sweeps
from epitransfer.pipeline.inputs.readers.photos.calibration_files import parse_kalibr_cameras
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration
from epitransfer.pipeline.quality.findings import FINDINGS, Doubt
from tests.support.files import driver_bags as bags
from tests.support.files.driver_bags import LINK_FROM_OPTICAL, START_NS, pose, rigid, row

SLOW, FAST, EXPOSURES = np.linspace(0.0, 2.0, 5), np.linspace(0.0, 2.0, 9), (0.4, 1.0, 1.6)
LENS = Camera("pinhole", 8, 6, 10.0, 10.0, 3.5, 2.5)
LINK = rigid((0.12, 0.03, -0.08), 5.0, 25.0)
OUSTER = rigid((-0.1, 0.0, 0.2))
PIXELS, RETURNS = np.zeros((6, 8), np.uint8), np.array([[1.0, 2.0, 3.0, 0.0], [4.0, 5.0, 6.0, 0.05]])


def body(t):
    return rigid((0.0, 3.0 * t, 1.5), 40.0 + 20.0 * t, 3.0, -2.0)


def place(t, names=("latitude", "longitude", "altitude")):
    return dict(zip(names, (45.0 + 3.0 * t / 111_132.0, 7.0, 1.5), strict=True))


def fixes(topic, frame, times=SLOW, sigma_m=0.0):
    stated = {"position_covariance": np.eye(3).ravel() * sigma_m**2, "position_covariance_type": 2 * (sigma_m > 0.0)}
    return [row(t, topic, "sensor_msgs/NavSatFix", frame, **place(t), **stated) for t in times]


def poses(topic, frame, times=SLOW):
    return [row(t, topic, "geometry_msgs/PoseStamped", frame, pose=pose(body(t))) for t in times]


def odometry(topic, child, times=SLOW, speed=1.0):
    return [
        row(t, topic, "nav_msgs/Odometry", "odom", child_frame_id=child, pose={"pose": pose(body(speed * t))})
        for t in times
    ]


def dji(prefix, status):
    turns = [
        row(
            t,
            f"{prefix}/attitude",
            "geometry_msgs/QuaternionStamped",
            "base_link",
            quaternion=pose(body(t))["orientation"],
        )
        for t in SLOW
    ]
    states = [row(t, f"{prefix}/{status}", "std_msgs/UInt8", data=50) for t in SLOW]
    return fixes(f"{prefix}/rtk_position", "") + fixes(f"{prefix}/gps_position", "gps", FAST) + turns + states


def px4():
    rows = []
    for t in SLOW:
        q_wxyz = np.roll(Rotation.from_euler("ZYX", [50.0 - 20.0 * t, -3.0, -2.0], degrees=True).as_quat(), 1)
        where = place(t, ("lat", "lon", "alt_ellipsoid"))
        rows.append(row(t, "/fmu/out/vehicle_global_position", "px4_msgs/VehicleGlobalPosition", eph=0.3, **where))
        rows.append(row(t, "/fmu/out/vehicle_attitude", "px4_msgs/VehicleAttitude", q=q_wxyz))
    return rows


def px4_gimbal(link):
    """It is locked to the horizon and to north, and turns as the camera on this link does."""
    ned_from_enu, flu_from_frd = np.array([[0, 1, 0], [1, 0, 0], [0, 0, -1]]), np.diag([1, -1, -1])
    turns = (Rotation.from_matrix(ned_from_enu @ (body(t) @ link)[:3, :3] @ flu_from_frd) for t in FAST)
    topic, kind = "/fmu/out/gimbal_device_attitude_status", "px4_msgs/GimbalDeviceAttitudeStatus"
    return [
        row(t, topic, kind, device_flags=28, q=turn.as_quat(scalar_first=True))
        for t, turn in zip(FAST, turns, strict=True)
    ]


def second_receiver(first_topic):
    """Faster, but 2 m off. ArduPilot sends it on the topic of the first."""
    rows = fixes(first_topic if first_topic == "/ap/navsat" else "/ublox/fix", "1", FAST + 0.01, sigma_m=2.5)
    return [(*head, fields | {"longitude": 7.00003}) for *head, fields in rows]


def on_own_clock(rows, late_s=0.0):
    """Stamped since the sensor was switched on, and recorded so much later."""
    for at_ns, topic, kind, fields in rows:
        stamp = {"sec": 500 + (at_ns - START_NS) // 10**9, "nanosec": at_ns % 10**9}
        yield at_ns + round(1e9 * late_s), topic, kind, fields | {"header": fields["header"] | {"stamp": stamp}}


def imus(topic, frame):
    """With a north of their own."""
    return [row(t, topic, "sensor_msgs/Imu", frame, **pose(rigid(yaw_deg=70.0) @ body(t))) for t in FAST]


@cache
def trackers():
    """The rows of each driver, of which the first has the right topic; the frame of the body; the height datum."""
    imu = [row(t, "/mavros/imu/data", "sensor_msgs/Imu", "base_link", **pose(body(t))) for t in SLOW]
    scrambled = [row(t, "/ap/imu/experimental/data", "sensor_msgs/Imu", "base_link", **pose(body(-t))) for t in FAST]
    bodies = [
        row(
            t,
            "/rigid_bodies",
            "mocap4r2_msgs/RigidBodies",
            "map",
            rigidbodies=[{"rigid_body_name": "1", "pose": pose(body(t))}],
        )
        for t in SLOW
    ]
    vicon = [
        row(t, "/vicon/uav/uav", "geometry_msgs/TransformStamped", "world", **bags.transform("uav", body(t)))
        for t in SLOW
    ]
    return [
        (poses("/vrpn_client_node/drone/pose", "world"), "drone", None),
        (bodies, "base_link", None),
        (vicon, "uav", None),
        (fixes("/mavros/global_position/global", "base_link", sigma_m=1.0) + imu, "base_link", "ellipsoidal"),
        (px4(), "base_link", "ellipsoidal"),
        (
            fixes("/ap/navsat", "0", sigma_m=0.02) + poses("/ap/pose/filtered", "base_link") + scrambled,
            "base_link",
            "egm96",
        ),
        (dji("/dji_osdk_ros", "rtk_info_position"), "base_link", "as logged"),
        (dji("/psdk_ros2", "rtk_position_info"), "base_link", "as logged"),
    ]


def images(topic, frame="optical", pixels=PIXELS, encoding="mono8"):
    return [bags.image(t, topic, frame, pixels, encoding) for t in EXPOSURES]


def camera():
    tree = bags.tree(0.0, "/tf_static", ("camera_link", "optical", LINK_FROM_OPTICAL))
    return [*images("/camera/color/image_raw"), bags.camera_info("/camera/color/camera_info", "optical", LENS), tree]


@cache
def lidars():
    points = [{"x": x, "y": y, "z": z, "offset_time": round(1e9 * late_s)} for x, y, z, late_s in RETURNS]
    return [
        [],
        [bags.cloud(1.0, "/velodyne_points", "lidar", RETURNS)],
        [bags.cloud(1.0, "/ouster/points", "lidar", RETURNS)],
        [*on_own_clock([bags.cloud(1.0, "/ouster/points", "lidar", RETURNS)], late_s=0.05)],
        [row(1.0, "/livox/lidar", "livox_ros_driver2/CustomMsg", "lidar", points=points)],
    ]


@cache
def further_sensors():
    """None of them is better than what any rig has."""
    return [
        odometry("/odom", "base_link", FAST, speed=0.7),
        poses("/mavros/setpoint_position/local", "odom", FAST),
        [bags.cloud(t, "/camera/depth/color/points", "optical", np.ones((50, 4)), "rgb") for t in SLOW],
        images("/camera/aligned_depth_to_color/image_raw", pixels=np.uint16(PIXELS), encoding="16UC1"),
        images("/camera/infra1/image_rect_raw", "infra"),
        images("/ouster/signal_image", "lidar", np.uint16(PIXELS), "mono16"),
        [row(t, "/livox/imu", "sensor_msgs/Imu", "lidar") for t in FAST],
        imus("/zed/zed_node/imu/data", "camera_link"),
        [*on_own_clock(imus("/ouster/imu", "os_imu"))],
        [row(t, "/ublox/navpvt", "ublox_msgs/NavPVT") for t in SLOW],
    ]


def read(path, rows, settings=None):
    settings = settings or RigSettings()
    bag = str(bags.write_bag(path, sorted(rows, key=lambda one: one[0])))
    return read_sources(
        Work(), [], [bag], [], frozenset([bag]), select_streams, None, settings.image_topic, rig=settings
    )[0]


def check_camera(streams, link=LINK):
    found, true = camera_poses(streams, np.array([START_NS + 10**9])), body(1.0) @ link @ LINK_FROM_OPTICAL
    assert found.rotation[0] == pytest.approx(true[:3, :3], abs=1e-4)
    # On earth, metres count from the middle of the track.
    assert found.centre_m[0] == pytest.approx(true[:3, 3] - (0.0 if streams.local else body(1.0)[:3, 3]), abs=1e-3)


@pytest.mark.costly
@pytest.mark.parametrize("suffix", [".bag", ".db3", ".mcap"])
def test_each_role_of_a_drawn_rig_is_right_whatever_else_the_bag_has(tmp_path, suffix):
    rng = np.random.default_rng(list(suffix.encode()))
    for _ in range(100):
        tracked, frame, datum = trackers()[rng.integers(8)]
        lidar, space, has_mount = lidars()[rng.integers(5)], rng.choice(["", "/uav1"]), rng.random() < 0.6
        further = [some for some in further_sensors() if rng.random() < 0.4]
        link = LINK @ rigid(roll_deg=rng.choice([0.0, 90.0, 180.0, rng.uniform(-180.0, 180.0)]))
        mount = [bags.tree(0.0, "/tf_static", (frame, "camera_link", link))] * has_mount
        gimbal = px4_gimbal(link) if tracked[0][1].startswith("/fmu") and rng.random() < 0.5 else []
        if datum and rng.random() < 0.5:
            further.append(second_receiver(tracked[0][1]))
        rows = [*tracked, *camera(), *lidar, *mount, *gimbal, *(one for some in further for one in some)]
        source = read(tmp_path / f"rig{suffix}", [(at_ns, space + topic, *rest) for at_ns, topic, *rest in rows])
        streams, rig = source.streams, source.rig
        assert source.images.stream == f"{space}/camera/color/image_raw"
        assert rig.values["lens"][0].startswith(f"{space}/camera/color/camera_info")
        assert streams.track.identity.topic == space + tracked[0][1]
        assert rig.values.get("heights", [None])[0] == datum
        if has_mount:
            check_camera(streams, link)
        elif gimbal:
            (rotation,) = camera_poses(streams, np.array([START_NS + 10**9])).rotation
            assert rotation == pytest.approx((body(1.0) @ link @ LINK_FROM_OPTICAL)[:3, :3], abs=1e-4)
        else:
            assert rig.values["lever arm"] == ("-", "unknown")
            assert any("no transform leads" in text for text in streams.log.losses)
        if lidar:
            assert (rig.lidar.stream, rig.depth) == (space + lidar[0][1], None)
            (sweep,) = read_sweeps(streams.log.location, rig.lidar.stream, "utc", only_ns=rig.lidar.log_ns.tolist())
            assert np.column_stack([sweep.p_in_sensor_m, sweep.delay_s]) == pytest.approx(RETURNS)
            assert sweep.time_ns - START_NS == pytest.approx(10**9, abs=10**3)
        table = "\n".join(rig.tabulate("bag"))
        assert all(space + some[0][1] in table for some in further)


@pytest.mark.parametrize("child", ["imu", "marker"])
def test_kalibrs_mount_and_time_shift_hold_only_for_poses_of_the_imu(tmp_path, child):
    shared = {
        "resolution": [8, 6],
        "distortion_coeffs": [0, 0, 0, 0],
        "T_cam_imu": np.linalg.inv(LINK @ LINK_FROM_OPTICAL).tolist(),
    }
    chain = {
        f"cam{k}": {"rostopic": f"/cam{k}/image_raw", "intrinsics": [10 + k, 10, 4, 3], "timeshift_cam_imu": -0.02 * k}
        for k in (0, 1)
    }
    (file := tmp_path / "chain.yaml").write_text(json.dumps({name: one | shared for name, one in chain.items()}))
    rows = odometry("/odom", child) + images("/cam0/image_raw", "cam0") + images("/cam1/image_raw", "cam1")
    streams = read(
        tmp_path / "a.bag", rows, RigSettings("/cam1/image_raw", kalibr=parse_kalibr_cameras(file.read_bytes()))
    ).streams
    assert read_calibration(str(file), "/cam1/image_raw/compressed").camera.fx == 11.0
    if child == "imu":
        check_camera(streams)
        assert (streams.offsets.delay_s, streams.offsets.is_uncertain) == (-0.02, False)
    else:
        assert streams.offsets.lever_sigma_m > 0.1
        assert any("Kalibr's mount and time shift are not used" in text for text in streams.log.losses)


def read_with_kalibr(folder, imu_from_link):
    """MAVROS and an Ouster. The transforms have the true mount."""
    lens = {"resolution": [8, 6], "distortion_coeffs": [0, 0, 0, 0], "intrinsics": [10, 10, 4, 3]}
    lens["T_cam_imu"] = np.linalg.inv(imu_from_link @ LINK_FROM_OPTICAL).tolist()
    tree = bags.tree(0.0, "/tf_static", ("base_link", "camera_link", LINK), ("base_link", "os_imu", OUSTER))
    rows = [*trackers()[3][0], *camera(), *imus("/ouster/imu", "os_imu"), tree]
    return read(folder / "a.bag", rows, RigSettings(kalibr=parse_kalibr_cameras(json.dumps({"cam0": lens}).encode())))


@pytest.mark.parametrize("imu", [np.eye(4), OUSTER])
def test_kalibrs_mount_goes_to_the_imu_on_which_it_fits(tmp_path, imu):
    source = read_with_kalibr(tmp_path, np.linalg.inv(imu) @ LINK)
    check_camera(source.streams)
    assert not source.rig.conflicts


@pytest.mark.parametrize(("sigmas_m", "is_decided"), [(None, False), ([0.01, 0.01, 0.15], False), ([0.01] * 3, True)])
def test_mounts_that_conflict_are_a_doubt_unless_the_photos_decide(tmp_path, sigmas_m, is_decided):
    source = read_with_kalibr(tmp_path, rigid((0.0, 0.0, -0.3)) @ LINK)
    check_camera(source.streams)
    (conflict,) = source.rig.conflicts
    assert conflict.lever_arm_m == pytest.approx([0.0, 0.0, 0.3], abs=1e-6)
    facts = RunFacts(ingest=IngestFacts(rig_conflicts=[conflict]), refine=RefineFacts(lever_sigma_m=sigmas_m))
    assert (FINDINGS[Doubt.RIG_CONFLICT].check(facts) is None) == is_decided


def test_an_upright_vehicle_keeps_z_at_any_roll_of_its_camera():
    rng = np.random.default_rng(3)
    for _ in range(200):
        heading_deg, turn_deg = rng.uniform(-180.0, 180.0), rng.choice([0.0, 10.0, 90.0])
        bodies = [rigid(yaw_deg=heading_deg + turn_deg * t) @ rigid((t, 0, 0), *rng.normal(0, 1, 3)) for t in FAST]
        link = rigid(down_deg=rng.uniform(0.0, 60.0), roll_deg=rng.choice([0.0, 90.0, 180.0, -90.0, 45.0]))
        cameras = np.array(bodies) @ link @ LINK_FROM_OPTICAL
        found = find_up_axis(np.array(bodies)[:, :3, :3], CameraPose(cameras[:, :3, :3], cameras[:, :3, 3]))
        assert found == "z" or (found is None and not turn_deg)


@pytest.mark.parametrize(
    ("form", "header", "stored"),
    [
        ("16UC1; png compressed ", b"", 2500),
        ("16UC1; compressedDepth png", bytes(12), 2500),
        ("32FC1; compressedDepth png", struct.pack("<iff", 0, 10100.0, -1009.0), 3031),
    ],
)
def test_compressed_depths_are_taken_for_depths(tmp_path, form, header, stored):
    data = np.frombuffer(header + cv2.imencode(".png", np.uint16([[0, stored]]))[1].tobytes(), "u1")
    topic = "/camera/aligned_depth_to_color/image_raw/compressed"
    rows = [row(t, topic, "sensor_msgs/CompressedImage", "optical", format=form, data=data) for t in EXPOSURES]
    assert read(tmp_path / "a.bag", rows + camera()).rig.depth.stream == topic
    assert decode_depths(SimpleNamespace(format=form, data=data)).tolist() == [[0.0, 2.5]]


def test_depths_of_another_lens_are_moved_into_the_photo(tmp_path):
    rows = images("/camera/depth/image_raw", "depth", np.uint16(PIXELS), "16UC1")
    rows += [bags.camera_info("/camera/depth/camera_info", "depth", replace(LENS, cy=1.5)), *camera(), *lidars()[1]]
    rows.append(bags.tree(0.0, "/tf_static", ("optical", "depth", rigid((0.4, 0.0, 0.0)))))
    source = read(tmp_path / "a.mcap", rows, RigSettings(depth_topic="/camera/depth/image_raw"))
    depth_m = np.zeros((6, 8))
    depth_m[2, 3] = 2.0
    moved_m = find_registration(source.streams.log, source.rig.depth, source.images)(depth_m)
    assert np.argwhere(moved_m == 2.0).tolist() == [[3, 5]]
    with pytest.raises(InputError, match="lidar_topic"):
        read(tmp_path / "a.mcap", rows, RigSettings(lidar_topic="/points"))
