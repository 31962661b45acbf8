"""Sensors of a bag: chains of fixed and moving transforms, the antenna, rectified images."""

from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses, sensor_poses
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount, select_streams
from epitransfer.pipeline.ingest.georeferencing.stream_extraction import find_calibration
from epitransfer.pipeline.inputs.readers.bags.bag_log import read
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog, SweepStream
from tests.support.files.bag_files import (
    BEGAN_NS,
    NS,
    Row,
    camera_info,
    edge,
    fix,
    header,
    image,
    imu,
    pose,
    tree,
    write_mcap,
)

# Between the samples of all streams.
AT_S = 0.93
AT_NS = np.array([BEGAN_NS + round(AT_S * NS)])


def motion(move: Any = (0, 0, 0), yaw: float = 0, pitch: float = 0, roll: float = 0) -> np.ndarray:
    out = np.eye(4)
    out[:3, :3], out[:3, 3] = Rotation.from_euler("ZYX", (yaw, pitch, roll), degrees=True).as_matrix(), move
    return out


def wxyz(matrix: np.ndarray) -> np.ndarray:
    return np.roll(Rotation.from_matrix(matrix[:3, :3]).as_quat(), 1)


def tf(parent: str, child: str, matrix: np.ndarray, at_s: float | None = None) -> Row:
    time_ns = BEGAN_NS + round((at_s or 0.0) * NS)
    return (
        "/tf_static" if at_s is None else "/tf",
        time_ns,
        tree(edge(time_ns, parent, child, matrix[:3, 3], wxyz(matrix))),
    )


BODY, OPTICAL = motion(yaw=30, pitch=5, roll=-8), motion((0.15, 0, 0), yaw=-90, roll=-90)
ANTENNA, MOUNT, IMU = motion((-0.1, 0, 0.4)), motion((0.2, 0, -0.1), yaw=10), motion((0, 0.05, 0), roll=180)


def flight(source: str, base: str = "base_link", antenna: str = "gps") -> list[Row]:
    """A vehicle that hovers on earth, or flies along x of a local frame."""
    rows = [tf(base, "gps", ANTENNA), tf(base, "imu", IMU)]
    for second in range(3):
        time_ns = BEGAN_NS + second * NS
        if source == "fix":
            message = fix(time_ns)
            message.header = header(time_ns, antenna)
            rows += [("/fix", time_ns, message), ("/imu", time_ns, imu(time_ns, wxyz(BODY @ IMU), frame="imu"))]
        elif source == "pose":
            rows.append(("/pose", time_ns, pose(time_ns, second, wxyz(BODY))))
        rows.append(tf("map", base, motion((second, 2, 3)) @ BODY, second))
    return rows


def read_rows(folder: Path, rows: list[Row]) -> FlightLog:
    return read(str(write_mcap(folder / "flight.mcap", rows)))


@pytest.mark.parametrize("base", ["base_link", "drone"])
@pytest.mark.parametrize("source", ["fix", "pose", "tf"])
def test_a_sensor_behind_two_joints(tmp_path: Path, source: str, base: str) -> None:
    rows = [*flight(source, base), tf(base, "mount", MOUNT), tf("tilt", "camera", OPTICAL)]
    rows += [tf("mount", "pan", motion(yaw=20 * t), t) for t in np.arange(0.0, 2.0, 0.1)]
    rows += [tf("pan", "tilt", motion((0, 0, -0.1), pitch=50 + 10 * t), t) for t in np.arange(0.05, 2.0, 0.25)]
    streams = select_streams(read_rows(tmp_path, rows), "camera")
    body = BODY @ np.linalg.inv(ANTENNA) if source == "fix" else motion((AT_S, 2, 3)) @ BODY
    expected = body @ MOUNT @ motion(yaw=20 * AT_S) @ motion((0, 0, -0.1), pitch=50 + 10 * AT_S) @ OPTICAL
    poses = camera_poses(streams, AT_NS)
    assert poses.reason == ("",)
    found = [(poses.rotation, poses.centre_m)]
    if source != "fix":
        found.append(sensor_poses(streams, SweepStream("/points", AT_NS, "camera", (), 1), None, None)(AT_NS))
    for rotation, centre_m in found:
        np.testing.assert_allclose(rotation[0], expected[:3, :3], atol=1e-4)
        np.testing.assert_allclose(centre_m[0], expected[:3, 3], atol=1e-6)


@pytest.mark.parametrize(("frame", "down_m"), [("gps", 0.5), ("base_link", 0.1), ("", 0.1), ("map", 0.1)])
def test_the_lever_arm_starts_at_the_frame_of_the_fix(tmp_path: Path, frame: str, down_m: float) -> None:
    log = read_rows(tmp_path, [*flight("fix", antenna=frame), tf("base_link", "camera", MOUNT @ OPTICAL)])
    assert select_streams(log, "camera").lever_arm_m[2] == pytest.approx(down_m)
    assert select_streams(log, "camera", mount=Mount(None, (0.0, 0.0, 0.3))).lever_arm_m[2] == 0.3


def test_too_many_joints_are_refused(tmp_path: Path) -> None:
    rows = [tf(f"link{n}", f"link{n + 1}", motion(yaw=t), t) for n in range(33) for t in (0, 1)]
    with pytest.raises(InputError, match="E-LIMIT-01"):
        select_streams(read_rows(tmp_path, flight("fix", "link0") + rows), "link33")


K, D = np.array([[500.0, 0, 410], [0, 500, 290], [0, 0, 1]]), np.array([-0.3, 0.1, 0.0, 0.0, 0.0])


@pytest.mark.parametrize("right_frame", ["left", "right"])
def test_raw_and_rectified_images_of_a_stereo_pair_see_the_same_point(tmp_path: Path, right_frame: str) -> None:
    left_from = {"left": np.eye(4), "right": motion((0.2, 0.01, 0.02), 2, -3, 1)}
    relative = np.linalg.inv(left_from["right"])
    r1, r2, p1, p2, *_ = cv2.stereoRectify(K, D, K, D, (800, 600), relative[:3, :3], relative[:3, 3:])
    rows = [*flight("tf"), tf("base_link", "left", OPTICAL), tf("left", "right", left_from["right"])]
    point, pixels = np.array([1.0, -0.7, 4.0, 1.0]), {}
    for side, frame, r, p in (("left", "left", r1, p1), ("right", right_frame, r2, p2)):
        info = camera_info(BEGAN_NS, frame=frame, k=K.ravel(), d=D, r=r.ravel(), p=p.ravel())
        rows.append((f"/{side}/camera_info", BEGAN_NS, info))
        raw = cv2.projectPoints(np.linalg.solve(left_from[side], point)[None, :3], np.zeros(3), np.zeros(3), K, D)[0]
        for name, pixel in (("image_rect_color", cv2.undistortPoints(raw, K, D, R=r, P=p)), ("image_raw", raw)):
            rows.append((f"/{side}/{name}", BEGAN_NS, image(BEGAN_NS, frame=frame)))
            pixels[f"/{side}/{name}"] = pixel[0]
    log = read_rows(tmp_path, rows)
    in_map = (motion((AT_S, 2, 3)) @ BODY @ OPTICAL @ point)[:3]
    assert (len(log.images), log.losses) == (4, ())
    for stream in log.images:
        poses = camera_poses(select_streams(log, stream.frame), AT_NS)
        seen = poses.rotation[0].T @ (in_map - poses.centre_m[0])
        ray = find_calibration(log, stream.frame).camera.rays(pixels[stream.stream])[0]
        np.testing.assert_allclose(ray, seen / seen[2], atol=1e-5, err_msg=stream.stream)


@pytest.mark.parametrize(
    ("topic", "focal_px"), [("/cam/image_rect/compressed", 430), ("/cam/rect/image", 430), ("/direct/image", 500)]
)
def test_the_topic_says_whether_images_are_rectified(tmp_path: Path, topic: str, focal_px: int) -> None:
    info = camera_info(BEGAN_NS, focal=500.0, p=np.array([430.0, 0, 400, 0, 0, 430, 300, 0, 0, 0, 1, 0]))
    log = read_rows(tmp_path, [("/cam/camera_info", BEGAN_NS, info), (topic, BEGAN_NS, image(BEGAN_NS))])
    camera = find_calibration(log, "camera").camera
    assert (camera.fx, any(camera.distortion), log.transforms) == (focal_px, focal_px == 500, ())
