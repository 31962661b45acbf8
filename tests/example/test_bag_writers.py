"""The simulated flight as a ROS 2 bag and in Foxglove's schemas: read back whole, here and by the libraries."""

import hashlib
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from mcap.reader import make_reader
from mcap_protobuf.decoder import DecoderFactory
from rosbags.highlevel import AnyReader

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import ned_from_frd, rotation_from_quaternion
from epitransfer.pipeline.example.flight import (
    LEVER_ARM_M,
    SimulatedLog,
)
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.gnss_fixes import PLAIN_SIGMAS_M
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from tests.support.files.recordings import record_flight
from tests.support.files.simulated_bags import write_foxglove, write_ros2
from tests.support.fuzzing import check

ENU_FROM_NED = np.array([[0, 1, 0], [1, 0, 0], [0, 0, -1.0]])
FLU_FROM_FRD = np.diag([1.0, -1.0, -1.0])


@pytest.fixture(scope="module")
def recording() -> SimulatedLog:
    return record_flight(3)


@pytest.fixture(scope="module")
def bag(recording: SimulatedLog, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("ros2") / "flight"
    write_ros2(recording, CAMERA, folder)
    return folder


@pytest.fixture(scope="module")
def mcap(recording: SimulatedLog, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("foxglove") / "flight.mcap"
    write_foxglove(recording, CAMERA, path)
    return path


def check_flight(log: FlightLog, recording: SimulatedLog, body_from_flu: np.ndarray, camera_info: str) -> None:
    """Everything but the body's attitude, whose rotations ENU_from_FLU are given."""
    check(log)
    assert log.losses == ()
    (positions,), (logged,), (events,) = log.positions, log.cameras, log.exposures
    np.testing.assert_array_equal(positions.time_ns, recording.utc_ns(recording.position_s))
    for name in ("latitude_deg", "longitude_deg", "ellipsoidal_m"):
        np.testing.assert_array_equal(getattr(positions, name), getattr(recording, name))
    np.testing.assert_allclose(positions.sigma_horizontal_m, PLAIN_SIGMAS_M[0], rtol=1e-15)
    np.testing.assert_allclose(positions.sigma_vertical_m, PLAIN_SIGMAS_M[1], rtol=1e-15)
    assert (logged.camera, logged.stream, logged.frame) == (CAMERA, camera_info, "camera_optical_frame")
    np.testing.assert_array_equal(events.time_ns, recording.utc_ns(recording.trigger_s))
    assert (events.stream, events.feedback) == (camera_info, True)
    assert (positions.frame, [fixed.child for fixed in log.transforms]) == ("gps", ["gps", logged.frame])
    streams = select_streams(log)
    assert streams.gimbal.stream == "/tf base_link>gimbal_link"
    np.testing.assert_array_equal(streams.gimbal.time_ns, recording.utc_ns(recording.attitude_s))
    seen = body_from_flu @ FLU_FROM_FRD @ rotation_from_quaternion(streams.gimbal.q_wxyz)
    np.testing.assert_allclose(seen, ENU_FROM_NED @ ned_from_frd(*recording.gimbal_rad.T), atol=1e-14)
    np.testing.assert_allclose(streams.lever_arm_m, LEVER_ARM_M, atol=1e-15)


@pytest.mark.slow
def test_the_flight_as_a_ros2_bag(recording: SimulatedLog, bag: Path) -> None:
    log = read_log(str(bag))
    (attitudes,) = log.attitudes
    ned = rotation_from_quaternion(attitudes.q_wxyz)
    np.testing.assert_allclose(ned, ned_from_frd(*recording.vehicle_rad.T), atol=1e-14)
    np.testing.assert_array_equal(attitudes.time_ns, recording.utc_ns(recording.attitude_s))
    check_flight(log, recording, ENU_FROM_NED @ ned @ FLU_FROM_FRD, "/camera/camera_info")
    assert log.format_name == "ROS 2 bag"


@pytest.mark.slow
def test_the_flight_in_foxglove_schemas(recording: SimulatedLog, mcap: Path) -> None:
    log = read_log(str(mcap))
    (pose_,) = (stream for stream in log.poses if stream.stream == "/attitude")
    enu = rotation_from_quaternion(pose_.q_wxyz)
    expected = ENU_FROM_NED @ ned_from_frd(*recording.vehicle_rad.T) @ FLU_FROM_FRD
    np.testing.assert_allclose(enu, expected, atol=1e-14)
    assert (pose_.parent, log.attitudes, log.format_name) == ("enu", (), "MCAP")
    check_flight(log, recording, enu, "/camera/calibration")


def test_libraries_read_the_written_flight(recording: SimulatedLog, bag: Path, mcap: Path) -> None:
    n, m, k = len(recording.position_s), len(recording.attitude_s), len(recording.trigger_s)
    with AnyReader([bag]) as reader:
        counts = {topic: info.msgcount for topic, info in reader.topics.items()}
        infos = [connection for connection in reader.connections if connection.topic == "/camera/camera_info"]
        _, _, raw = next(reader.messages(infos))
        info: Any = reader.deserialize(raw, infos[0].msgtype)
    assert counts == {"/fix": n, "/imu": m, "/tf": m, "/tf_static": 1, "/camera/camera_info": k}
    assert (info.width, info.k[0], info.d.tolist()) == (CAMERA.width, CAMERA.fx, list(CAMERA.distortion))
    with mcap.open("rb") as stream:
        messages = list(make_reader(stream, decoder_factories=[DecoderFactory()]).iter_decoded_messages(["/fix"]))
    assert [found.decoded_message.latitude for found in messages] == recording.latitude_deg.tolist()
    assert messages[0].message.log_time == recording.utc_ns(recording.position_s)[0]


@pytest.mark.costly
def test_written_flights_are_the_same_bytes(recording: SimulatedLog, bag: Path, mcap: Path, tmp_path: Path) -> None:
    write_foxglove(recording, CAMERA, tmp_path / "again.mcap")
    write_ros2(recording, CAMERA, tmp_path / "flight")
    pairs = [(mcap, tmp_path / "again.mcap"), *((bag / name, tmp_path / "flight" / name) for name in
             ("metadata.yaml", "flight.db3"))]  # fmt: skip
    for one, other in pairs:
        assert hashlib.sha256(one.read_bytes()).digest() == hashlib.sha256(other.read_bytes()).digest(), one.name


@pytest.mark.slow
@pytest.mark.parametrize("camera", [
    Camera("pinhole", 640, 480, 500.0, 501.0, 320.0, 240.0),
    Camera("fisheye", 640, 480, 500.0, 501.0, 320.0, 240.0, (0.01, -0.02, 0.003, 0.0)),
    Camera("brown", 640, 480, 500.0, 501.0, 320.0, 240.0, (0.1, 0.02, 0.001, 0.002, 0.03, 0.01, 0.02, 0.03)),
])  # fmt: skip
def test_every_lens_goes_through(recording: SimulatedLog, camera: Camera, tmp_path: Path) -> None:
    write_foxglove(recording, camera, tmp_path / "flight.mcap")
    write_ros2(recording, camera, tmp_path / "flight")
    for path in (tmp_path / "flight.mcap", tmp_path / "flight"):
        assert [logged.camera for logged in read_log(str(path)).cameras] == [camera]
