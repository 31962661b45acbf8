"""Heights, gimbals, camera events and vehicle types as the firmware writes them, in each log format."""

import struct
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount, select_streams
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from tests.support.files import dataflash_files as bin_logs
from tests.support.files import ulog_files as ulogs
from tests.support.files.tlog_files import BOOT_US, Link, flown
from tests.support.scenes import logged_strip

S, NAN = 1_000_000, float("nan")


def read_bin(folder: Path, messages: dict[str, Any], firmware: str = "", **parameters: float) -> FlightLog:
    head = {
        "MSG": (("QZ", "TimeUS,Message"), [(1, b"Camera V1.2"), (1, firmware.encode())]),
        "PARM": (bin_logs.PARM, [(1, name.encode(), value) for name, value in parameters.items()]),
        "POS": (bin_logs.POS, [(t * S, 480000000, 110000000, 520.0, 10.0, 10.0) for t in range(10, 31)]),
    }
    return bin_logs.read_bytes(folder, bin_logs.log_of(head | messages))


def read_ulog(folder: Path, topics: dict[str, Any], **parameters: int) -> FlightLog:
    keys = {f"int32_t {name}".encode(): struct.pack("<i", value) for name, value in parameters.items()}
    head = b"".join(ulogs.message("P", bytes([len(key)]) + key + value) for key, value in keys.items())
    positions = ulogs.GLOBAL, "QddfBB", [(t * S, 47.0, 8.0, 400.0, 0, 0) for t in range(10, 31)]
    return ulogs.read_bytes(folder, ulogs.log_of({"vehicle_global_position": positions} | topics, head))


def link_of(autopilot: int = 3, kind: int = 2, **parameters: int) -> Link:
    link = Link()
    link.heartbeat(10.0, autopilot=autopilot, kind=kind)
    for second in range(10, 31):
        link.position(second, alt=520_000)
    for name, value in parameters.items():
        sent = struct.unpack("<f", struct.pack("<i", value))[0] if autopilot == 12 else value
        link.send(
            "param_value", 10.0, param_id=name.encode(), param_value=sent, param_type=6, param_count=9, param_index=0
        )
    return link


@pytest.mark.parametrize("form", ["Und", "AEl", "tlog"])
@pytest.mark.parametrize(
    ("version", "parameters", "undulation_m", "amsl_m", "ellipsoidal_m", "warned"),
    [
        ("4.5.7", {"GPS_TYPE": 1}, -46, 520, 566, False),
        ("4.5.7", {"GPS_TYPE": 9}, 0, 520, NAN, False),
        ("4.5.7", {"GPS_TYPE": 9, "GPS_DRV_OPTIONS": 16}, 0, 520, NAN, False),
        ("4.5.7", {"GPS_TYPE": 9, "GPS_DRV_OPTIONS": 17}, -46, 474, 520, False),
        ("4.5.7", {"GPS_TYPE": 9, "GPS_DRV_OPTIONS": 15}, -46, 520, 566, False),
        ("4.4.1", {"GPS_TYPE": 9, "GPS_DRV_OPTIONS": 16}, -46, 520, 566, False),
        ("4.4.1", {"GPS_TYPE": 2, "GPS_DRV_OPTIONS": 16}, -46, 474, 520, False),
        ("4.3.5", {"GPS_TYPE": 10}, 46, 520, 566, True),
        ("4.4.0", {"GPS_TYPE": 10}, 46, 520, NAN, True),
        ("4.5.7", {"GPS_TYPE": 10, "GPS_TYPE2": 15}, -46, 520, 566, False),
        ("4.5.7", {"GPS_TYPE": 15}, 46, 520, 566, True),
        ("4.6.0-beta2", {"GPS1_TYPE": 15}, 46, 520, NAN, True),
        ("4.6.0", {"GPS1_TYPE": 15}, -46, 520, 566, False),
    ],
)
def test_heights_of_ardupilot(
    tmp_path: Path, form: str, version: str, parameters: dict[str, int], undulation_m: int, amsl_m: float,
    ellipsoidal_m: float, warned: bool,
) -> None:  # fmt: skip
    """The logged altitude is 520 m, where the geoid is 46 m above the ellipsoid."""
    firmware = f"ArduCopter V{version} (0123abcd)"
    if form == "tlog":
        link = link_of(**parameters)
        link.send("statustext", 10.0, severity=6, text=firmware.encode())
        link.gps(11.0, alt=520_000, alt_ellipsoid=1000 * (520 - undulation_m))
        log = link.read(tmp_path)
    else:
        letter, value = ("f", undulation_m) if form == "Und" else ("e", 100 * (520 - undulation_m))
        accuracy = (f"QB{letter}", f"TimeUS,I,{form}"), [(11 * S, 0, value)]
        log = read_bin(
            tmp_path, {"GPS": (bin_logs.GPS, [bin_logs.gps_row(11 * S)]), "GPA": accuracy}, firmware, **parameters
        )
    np.testing.assert_allclose(
        [(p.amsl_m[0], p.ellipsoidal_m[0]) for p in log.positions], [(amsl_m, ellipsoidal_m)] * 2
    )
    assert ["wrong sign" in loss for loss in log.losses] == [True] * warned


def test_the_version_of_a_telemetry_log_without_a_banner(tmp_path: Path) -> None:
    link = link_of(GPS_TYPE=15)
    numbers = (
        "capabilities",
        "middleware_sw_version",
        "os_sw_version",
        "board_version",
        "vendor_id",
        "product_id",
        "uid",
    )
    hashes = {f"{part}_custom_version": [0] * 8 for part in ("flight", "middleware", "os")}
    link.send("autopilot_version", 10.0, flight_sw_version=0x040507FF, **dict.fromkeys(numbers, 0), **hashes)
    link.gps(11.0, alt=520_000, alt_ellipsoid=474_000)
    assert link.read(tmp_path).positions[0].ellipsoidal_m == pytest.approx(566.0)


@pytest.mark.parametrize(("logged_m", "expected_m"), [(447, 447.0), (400, NAN), (0, NAN)])
def test_the_px4_filter_knows_no_more_than_its_receiver(tmp_path: Path, logged_m: int, expected_m: float) -> None:
    fused = ulogs.GLOBAL + "float alt_ellipsoid;", "QddfBBf", [(S, 47.3, 8.5, 401.5, 0, 0, logged_m + 0.25)]
    receiver = ulogs.GPS_OLD, "QQiiiiffiB3s", [ulogs.gps_row(1.0, ellipsoid=1000 * logged_m)]
    log = read_ulog(tmp_path, {"vehicle_global_position": fused, "sensor_gps": receiver})
    np.testing.assert_allclose([p.ellipsoidal_m[0] for p in log.positions], [expected_m + 0.25, expected_m])


def test_an_undulation_that_comes_late(tmp_path: Path) -> None:
    accuracy = ("QBf", "TimeUS,I,Und"), [(11 * S, 0, 0.0), (12 * S, 0, -46.0)]
    log = read_bin(tmp_path, {"GPS": (bin_logs.GPS, [bin_logs.gps_row(t * S) for t in (11, 12)]), "GPA": accuracy})
    assert np.concatenate([p.ellipsoidal_m for p in log.positions]) == pytest.approx(566.0)


TIMES_US, SHOTS_US = np.arange(10 * S, 30 * S, S // 10), np.arange(11 * S, 29 * S, 2 * S) + 43_000


def vehicle_deg(time_us: np.ndarray) -> np.ndarray:
    t = time_us / S
    return np.column_stack([100.0 + 4.0 * t, -8.0 + 4.0 * np.sin(t), 6.0 * np.sin(0.7 * t + 1.0)])


def turned(angles_deg: np.ndarray) -> Rotation:
    return Rotation.from_euler("ZYX", angles_deg, degrees=True)


def samples(time_us: np.ndarray, rotation: Rotation) -> list[tuple[int, list[float]]]:
    return list(zip(time_us.tolist(), np.roll(rotation.as_quat(), 1, axis=1).tolist(), strict=True))


def flying_link(autopilot: int = 3, kind: int = 2, **parameters: int) -> Link:
    link = link_of(autopilot, kind, **parameters)
    for time_us, angles in zip(TIMES_US.tolist(), np.radians(vehicle_deg(TIMES_US)), strict=True):
        link.attitude(time_us / S, *angles)
    return link


VEHICLE_TOPIC = {
    "vehicle_attitude": (
        ulogs.ATTITUDE,
        "Q4fB",
        [(t, *q, 0) for t, q in samples(TIMES_US, turned(vehicle_deg(TIMES_US)))],
    )
}
ATT = {"ATT": (("Qfff", "TimeUS,Yaw,Pitch,Roll"), list(zip(TIMES_US, *vehicle_deg(TIMES_US).T, strict=True)))}


def error_deg(log: FlightLog, time_us: np.ndarray, expected: Rotation) -> float:
    found = ENU_FROM_NED.T @ camera_poses(select_streams(log), time_us * 1000).rotation @ FRD_FROM_RDF.T
    assert np.isfinite(found).all()
    return float(np.degrees((Rotation.from_matrix(found).inv() * expected).magnitude().max()))


@pytest.mark.slow
@pytest.mark.parametrize("form", ["bin", "tlog", "ulog"])
@pytest.mark.parametrize("report", ["horizon", "servos", "body"])
@pytest.mark.parametrize("aim_deg", [(0.0, -90.0, 0.0), (90.0, -40.0, 0.0)])
def test_a_steady_camera_however_its_gimbal_reports(tmp_path: Path, form: str, report: str, aim_deg: Any) -> None:
    body = vehicle_deg(TIMES_US)
    # For a camera that looks to the right, the vehicle's roll lowers the view, and its pitch rolls it.
    lean = body[:, [0, 2, 1]] * (0, -1, 1) if aim_deg[0] else body * (0, 1, 1)
    angles = {
        "horizon": np.tile(aim_deg, (len(body), 1)),
        "servos": aim_deg - lean,
        "body": (turned(body * (0, 1, 1)).inv() * turned(aim_deg)).as_euler("ZYX", degrees=True),
    }[report]
    if form == "bin":
        rows = [(t, 0, *a[::-1], a[0] + b[0]) for t, a, b in zip(TIMES_US, angles, body, strict=True)]
        log = read_bin(tmp_path, ATT | {"MNT": (bin_logs.MNT, rows)})
    elif form == "ulog":
        rows = [(t, 12, *q) for t, q in samples(TIMES_US, turned(angles))]
        log = read_ulog(tmp_path, VEHICLE_TOPIC | {"gimbal_device_attitude_status": (ulogs.GIMBAL, "QH4f", rows)})
    else:
        link = flying_link()
        for time_us, q in samples(TIMES_US, turned(angles)):
            link.gimbal(time_us / S, 12, q)
        log = link.read(tmp_path)
    assert error_deg(log, SHOTS_US, turned(vehicle_deg(SHOTS_US) * (1, 0, 0) + aim_deg)) < 0.02


def read_px4(
    folder: Path, form: str, angles_deg: np.ndarray, lag_us: int | None = 0, result: int = 1, **parameters: int
) -> FlightLog:
    """A default log with these attitudes in its captures, which come `lag_us` after their commands."""
    shots = samples(SHOTS_US, turned(angles_deg))
    commands = [] if lag_us is None else [(t - lag_us, n, False) for n, (t, _) in enumerate(shots)]
    if form == "ulog":
        captures = ulogs.CAPTURE + "float[4] q;", "QIb4f", [(t, n, result, *q) for n, (t, q) in enumerate(shots)]
        topics = {"camera_capture": captures, "camera_trigger": (ulogs.TRIGGER, "QI?", commands)}
        return read_ulog(folder, VEHICLE_TOPIC | topics, **parameters)
    link = flying_link(12, parameters.get("MAV_TYPE", 2), **parameters)
    for time_us, number, _ in commands:
        link.send("camera_trigger", time_us / S, time_usec=time_us, seq=number)
    for number, (time_us, q) in enumerate(shots):
        link.send(
            "camera_image_captured", time_us / S, time_boot_ms=time_us // 1000, time_utc=0, camera_id=1, lat=0, lon=0,
            alt=0, relative_alt=0, q=q, image_index=number, capture_result=result, file_url=b"",
        )  # fmt: skip
    return link.read(folder)


@pytest.mark.parametrize("form", ["ulog", "tlog"])
class TestPx4:
    @pytest.mark.parametrize("pitch_deg", [-90.0, -8.0])
    def test_captures_give_the_gimbal(self, tmp_path: Path, form: str, pitch_deg: float) -> None:
        aim = vehicle_deg(SHOTS_US) * (1, 0, 0) + (0.0, pitch_deg, 0.0)
        log = read_px4(tmp_path, form, aim, MNT_MODE_IN=4, MNT_MODE_OUT=2)
        assert not log.losses
        # Photos that are placed by their own clock miss the time of the capture.
        assert max(error_deg(log, SHOTS_US + late_us, turned(aim)) for late_us in (0, -400_000, 400_000)) < 1e-4

    def test_a_fixed_camera_needs_its_mount(self, tmp_path: Path, form: str) -> None:
        log = read_px4(tmp_path, form, vehicle_deg(SHOTS_US + 20_000))
        assert "ingest.mount" in camera_poses(select_streams(log), SHOTS_US * 1000).reason[0]

    @pytest.mark.parametrize("reports", [3, 8])
    def test_a_silent_gimbal_does_not_look_ahead(self, tmp_path: Path, form: str, reports: int) -> None:
        angles = vehicle_deg(SHOTS_US)
        angles[:reports, 1:] = -90.0, 0.0
        log = read_px4(tmp_path, form, angles)
        reasons = camera_poses(select_streams(log), SHOTS_US * 1000).reason
        assert reasons == ("",) * reports + ("taken in a gap of the attitude",) * (9 - reports)
        assert log.losses[0].startswith(f"{9 - reports} of 9")

    def test_servo_outputs_give_a_warning(self, tmp_path: Path, form: str) -> None:
        log = read_px4(tmp_path, form, np.tile((0.0, -90.0, 0.0), (9, 1)), MNT_MODE_IN=4, MNT_MODE_OUT=0)
        assert "yaw may be wrong" in log.losses[0]

    @pytest.mark.parametrize(
        ("changed", "sigma_s"),
        [
            ({}, 0.05),
            ({"result": -1}, 0.05),
            ({"lag_us": None}, 0.05),
            ({"lag_us": None, "CAM_CAP_FBACK": 1}, 0.001),
            ({"lag_us": 80_000}, 0.001),
        ],
    )
    def test_an_echo_is_no_feedback(self, tmp_path: Path, form: str, changed: Any, sigma_s: float) -> None:
        best = select_streams(read_px4(tmp_path, form, vehicle_deg(SHOTS_US), **changed)).events[0]
        assert "capture" in best.stream.lower()
        assert (best.sigma_s, best.time_ns.tolist()) == (sigma_s, (SHOTS_US * 1000).tolist())

    @pytest.mark.parametrize(("kind", "winged"), [(1, True), (2, False), (13, False), (19, True), (22, True)])
    def test_planes_and_vtols(self, tmp_path: Path, form: str, kind: int, winged: bool) -> None:
        assert is_fixed_to_aircraft(read_px4(tmp_path, form, vehicle_deg(SHOTS_US), MAV_TYPE=kind)) == winged


def is_fixed_to_aircraft(log: FlightLog) -> bool:
    return camera_poses(select_streams(log, mount=Mount((0.0, -1.5, 0.0))), SHOTS_US * 1000).fixed_to_aircraft


def test_planes_of_ardupilot(tmp_path: Path) -> None:
    assert is_fixed_to_aircraft(read_bin(tmp_path, ATT, "ArduPlane V4.5.7"))
    assert is_fixed_to_aircraft(read_bin(tmp_path, ATT, "Wing V2.0", TECS_CLMB_MAX=5.0))
    assert not is_fixed_to_aircraft(read_bin(tmp_path, ATT, "ArduCopter V4.5.7"))


@pytest.mark.parametrize("pin", [False, True])
def test_camera_feedback_of_ardupilot_after_71_minutes(tmp_path: Path, pin: bool) -> None:
    link, shots_us = flown(4290.0, 4300.0), [4_292_000_123, 4_294_960_000, 4_298_000_456]
    zeros = dict.fromkeys(
        ("lat", "lng", "alt_msl", "alt_rel", "roll", "pitch", "yaw", "foc_len", "cam_idx", "flags"), 0
    )
    for number, time_us in enumerate(shots_us, 1):
        link.send(
            "camera_feedback", time_us / S + 0.3, time_usec=time_us % 2**32 if pin else BOOT_US + time_us,
            target_system=0, img_idx=number, completed_captures=number * pin, **zeros,
        )  # fmt: skip
    (events,) = link.read(tmp_path).exposures
    assert (events.feedback, (events.time_ns // 1000).tolist()) == (pin, shots_us)


def test_each_camera_has_its_own_pin(tmp_path: Path) -> None:
    shots = {"CAM": (bin_logs.CAM, [(11 * S, 0, 1), (11 * S, 1, 1)])}
    log = read_bin(tmp_path, shots, CAM1_FEEDBAK_PIN=-1, CAM2_FEEDBAK_PIN=54)
    assert [events.feedback for events in log.exposures] == [False, True]


@pytest.mark.slow
def test_a_first_photo_that_is_not_yet_counted_as_completed(tmp_path: Path) -> None:
    link, shots_s = flown(10.0, 40.0), 12.3 + 2.0 * np.arange(12)
    zeros = dict.fromkeys(
        ("lat", "lng", "alt_msl", "alt_rel", "roll", "pitch", "yaw", "foc_len", "cam_idx", "flags"), 0
    )
    for number, at_s in enumerate(shots_s):
        link.send(
            "camera_feedback", at_s, time_usec=round(at_s * S), target_system=0, img_idx=number + 1,
            completed_captures=number, **zeros,
        )  # fmt: skip
    utc_s = BOOT_US / S + shots_s
    records = logged_strip.photos(np.floor(utc_s) - logged_strip.BEGIN.timestamp(), 37.0)
    found = logged_strip.placed(records, link.read(tmp_path)).records
    assert {record.time_source for record in found} == {"log event"}
    assert [record.time and record.time.timestamp() for record in found] == pytest.approx(utc_s, abs=0.01, rel=0.0)
