"""Positions, times and sigmas of an autopilot, against the true path: in every format, and in the firmware's logs."""

import csv
from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.example import dataflash_log
from epitransfer.pipeline.example.autopilot import SimulatedAutopilot, SimulatedReceiver
from epitransfer.pipeline.example.site import ORIGIN
from epitransfer.pipeline.ingest.georeferencing.bag_topics import select_topics
from epitransfer.pipeline.ingest.georeferencing.camera_pose import camera_poses
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import LogStamp, georeference
from epitransfer.pipeline.inputs.readers.flight_log import HeightSource, boot_time_base
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.logs.autopilots import Autopilot
from epitransfer.pipeline.inputs.readers.logs.receivers import describe_receiver
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from tests.support.files import bag_files
from tests.support.files.simulated_tlog import encode_tlog
from tests.support.files.simulated_ulog import encode_ulog
from tests.support.real_data import optional
from tests.support.scenes.autopilot_flights import FORMATS, CopterFlight

ENCODERS = {"BIN": dataflash_log.encode_dataflash, "tlog": encode_tlog, "ulg": encode_ulog}
RTK = SimulatedReceiver((0.02, 0.03), True, antenna_m=(-0.2, 0.1, -0.3))
PLAIN = SimulatedReceiver((1.2, 1.8), error_m=np.array([0.9, -0.7, 1.1]))
BAROMETER_M = 1.5


@pytest.fixture(scope="module")
def flight():
    return CopterFlight.fly("grid", 0)


@pytest.fixture(scope="module")
def recording(flight):
    return flight.record(np.random.default_rng(0), np.zeros(3))


def equip(*receivers, **settings):
    return SimulatedAutopilot(receivers, **{"height_error_m": BAROMETER_M} | settings)


def write_and_read(folder, recording, autopilot, kind="BIN"):
    (path := folder / f"flight.{kind}").write_bytes(ENCODERS[kind](recording, autopilot))
    return read_log(str(path))


def measure(flight, streams, boot_ns=0):
    """Errors (k, 3) at the exposures, and the horizontal and vertical sigmas (k,)."""
    found = camera_poses(streams, boot_ns + np.rint(flight.exposure_s * 1e9).astype(np.int64)).positions
    centre_m = ORIGIN.enu_from_geodetic(found.latitude_deg, found.longitude_deg, found.ellipsoidal_m)
    return centre_m - flight.poses[1], found.sigma_horizontal_m, found.sigma_vertical_m


@pytest.mark.costly
@pytest.mark.parametrize("kind", FORMATS)
@pytest.mark.parametrize(("receivers", "in_use"), [((RTK,), 0), ((PLAIN, RTK), 1), ((RTK, PLAIN), 0)])
def test_rtk_fixes_place_the_photos(flight, recording, tmp_path, kind, receivers, in_use):
    streams = select_streams(write_and_read(tmp_path, recording, equip(*receivers, in_use=in_use), kind))
    off_m, level_m, up_m = measure(flight, streams)
    assert np.abs(off_m).max() < 0.03
    assert (level_m, up_m) == (pytest.approx(0.02), pytest.approx(0.03))
    assert "55 ms old" in streams.chosen.description


@pytest.mark.parametrize("kind", ["BIN", "tlog"])
def test_rtk_fixes_count_also_if_the_filter_follows_another_receiver(flight, recording, tmp_path, kind):
    log = write_and_read(tmp_path, recording, equip(PLAIN, RTK), kind)
    assert np.abs(measure(flight, select_streams(log))[0]).max() < 0.03
    off_m, level_m, up_m = measure(flight, select_streams(log, position_source="filter"))
    assert off_m.mean(axis=0) == pytest.approx([0.9, -0.7, BAROMETER_M], abs=0.05)
    assert (level_m, up_m) == (pytest.approx(1.2), pytest.approx(1.8))


@pytest.mark.parametrize("kind", FORMATS)
def test_a_filter_with_barometric_heights_does_not_get_the_sigma_of_rtk(flight, recording, tmp_path, kind):
    streams = select_streams(write_and_read(tmp_path, recording, equip(RTK), kind), position_source="filter")
    off_m, _, up_m = measure(flight, streams)
    assert (off_m[:, 2], up_m) == (pytest.approx(BAROMETER_M, abs=0.02),) * 2
    # Its parameters state 65 ms too much, which would be 0.3 m.
    assert np.abs(off_m[:, :2]).max() < 0.03
    assert streams.chosen.description.endswith("heights from the barometer")


def test_a_plain_receiver_places_the_photos_only_on_request_or_beside_a_range_finder(flight, recording, tmp_path):
    log = write_and_read(tmp_path, recording, equip(PLAIN))
    ranged = write_and_read(tmp_path, recording, equip(PLAIN, height_source=HeightSource.RANGE_FINDER))
    choices = select_streams(log), select_streams(log, position_source="receiver"), select_streams(ranged)
    assert [measure(flight, one)[0][:, 2].mean() for one in choices] == pytest.approx([BAROMETER_M, 1.1, 1.1], abs=0.02)


def test_the_delay_against_the_filter_counts_and_gives_the_log_its_utc(flight, recording, tmp_path):
    autopilot = equip(replace(RTK, delay_s=0.2), applied_delay_s=0.2)
    streams = select_streams(write_and_read(tmp_path, recording, autopilot))
    assert np.abs(measure(flight, streams)[0]).max() < 0.03
    assert streams.clock.offset_ns == pytest.approx(recording.boot_utc_ns, rel=0, abs=2e6)


def test_without_parameters_the_delay_is_the_one_that_the_filter_applies(flight, recording, tmp_path, monkeypatch):
    monkeypatch.setattr(dataflash_log, "list_parameters", lambda _: {})
    autopilot = equip(replace(RTK, delay_s=0.08, antenna_m=(0.0, 0.0, 0.0)), applied_delay_s=0.08)
    assert np.abs(measure(flight, select_streams(write_and_read(tmp_path, recording, autopilot)))[0]).max() < 0.03


def test_the_filter_bridges_lost_fixes_with_a_larger_sigma(flight, recording, tmp_path):
    lost_s = flight.exposure_s[2]
    rows = tuple(k for k in recording.gnss_rows if abs(recording.position_s[k] - lost_s) > 1.5)
    log = write_and_read(tmp_path, replace(recording, gnss_rows=rows), equip(RTK))
    off_m, level_m, _ = measure(flight, select_streams(log))
    assert np.abs(off_m).max() < 0.03
    assert (level_m[2], level_m[8]) == (0.5, pytest.approx(0.02))


def test_the_rover_of_a_moving_base_has_no_rtk(flight, recording, tmp_path, monkeypatch):
    listed = dataflash_log.list_parameters
    monkeypatch.setattr(dataflash_log, "list_parameters", lambda one: listed(one) | {"GPS1_TYPE": 17, "GPS2_TYPE": 18})
    log = write_and_read(tmp_path, recording, equip(PLAIN, replace(RTK, error_m=PLAIN.error_m)))
    assert measure(flight, select_streams(log))[1] == pytest.approx(1.2)


@pytest.mark.parametrize(
    ("parameters", "delay_s", "forward_m"),
    [
        ({"GPS_TYPE2": 10, "GPS_DELAY_MS2": 0, "GPS_POS2_X": 0.3, "GPS_POS1_X": 0.1}, 0.08, 0.3),
        ({"GPS2_TYPE": 9, "GPS2_DELAY_MS": 0}, np.nan, 0.0),
        ({"EKF2_GPS_DELAY": 110.0, "EKF2_GPS_POS_X": 0.2}, 0.11, 0.2),
        ({"SENS_GPS0_DELAY": 110, "SENS_GPS1_DELAY": 90, "SENS_GPS1_OFFX": -0.1}, 0.09, -0.1),
    ],
)
def test_parameters_of_the_second_receiver_in_other_versions(recording, tmp_path, parameters, delay_s, forward_m):
    fixes = write_and_read(tmp_path, recording, equip(RTK)).positions[1]
    still = np.zeros((len(fixes.time_ns), 2))
    found = describe_receiver(fixes, np.full(len(still), 6), still, 1, Autopilot(parameters)).receiver
    assert (found.delay_s, found.antenna_m[0]) == pytest.approx((delay_s, forward_m), nan_ok=True)


def test_mavros_copies_the_sigma_of_rtk_to_the_barometer(flight, recording, tmp_path):
    autopilot = equip(replace(RTK, antenna_m=(0.0, 0.0, 0.0)))
    sources = {"global": autopilot.filtered(recording), "raw/fix": autopilot.fixes(recording, 0)}
    rows = []
    for k in recording.gnss_rows:
        time_ns = int(recording.utc_ns(recording.position_s[k]))
        for name, source in sources.items():
            message = bag_files.fix(time_ns, source.latitude_deg[k])
            message.longitude, message.altitude = source.longitude_deg[k], source.ellipsoidal_m[k]
            message.position_covariance = np.diag([0.02, 0.02, 0.03]).ravel() ** 2
            rows.append((f"/mavros/global_position/{name}", time_ns, message))
    log = read_log(str(bag_files.write_mcap(tmp_path / "bag.mcap", rows)))
    streams, _ = select_topics(log, select_streams, None, None, has_images=False)
    assert np.abs(measure(flight, streams, recording.boot_utc_ns)[0]).max() < 0.04
    assert any("another geoid" in text for text in streams.log.losses)


@pytest.mark.parametrize("is_old", [False, True])
def test_the_second_receiver_of_mavros_places_the_photos(flight, recording, tmp_path, is_old):
    autopilot = equip(PLAIN, replace(RTK, antenna_m=(0.0, 0.0, 0.0)), in_use=1)
    fused, rows = autopilot.filtered(recording), []
    receivers = [(autopilot.fixes(recording, 0), 3, 1200, 1800), (autopilot.fixes(recording, 1), 6, 20, 30)]
    for k in recording.gnss_rows:
        time_ns = int(recording.utc_ns(recording.position_s[k]))
        message = bag_files.fix(time_ns, fused.latitude_deg[k])
        message.longitude, message.altitude = fused.longitude_deg[k], fused.ellipsoidal_m[k]
        rows.append(("/mavros/global_position/global", time_ns, message))
        for port, (fixes, fix_type, level_mm, up_mm) in enumerate(receivers, 1):
            message = bag_files.ros(
                "mavros_msgs/GPSRAW", header=bag_files.header(time_ns), fix_type=fix_type, h_acc=level_mm, v_acc=up_mm,
                lat=round(1e7 * fixes.latitude_deg[k]), lon=round(1e7 * fixes.longitude_deg[k]),
                alt=round(1e3 * fixes.amsl_m[k]), alt_ellipsoid=round(1e3 * fixes.ellipsoidal_m[k]),
            )  # fmt: skip
            if is_old and port == 2:
                message.alt_ellipsoid, message.h_acc, message.v_acc = 2**31 - 1, 2**32 - 1, 2**32 - 1
            rows.append((f"/mavros/gpsstatus/gps{port}/raw", time_ns, message))
    log = read_log(str(bag_files.write_mcap(tmp_path / "bag.mcap", rows)))
    streams, _ = select_topics(log, select_streams, None, None, has_images=False)
    off_m, level_m, up_m = measure(flight, streams, recording.boot_utc_ns)
    assert np.abs(off_m).max() < 0.04
    assert (level_m, up_m) == (pytest.approx(0.02), pytest.approx(0.5 if is_old else 0.03, abs=0.001))
    assert "gps2/raw" in streams.chosen.description
    assert streams.log.losses == ()


@pytest.mark.parametrize("kind", FORMATS)
def test_a_cut_last_record_is_no_loss(recording, tmp_path, kind):
    (path := tmp_path / f"cut.{kind}").write_bytes(ENCODERS[kind](recording, equip(RTK))[:-7])
    log = read_log(str(path))
    assert (log.losses, log.is_cut) == ((), True)


@pytest.mark.real
@pytest.mark.parametrize("name", ["flight.BIN", "flight.tlog"])
def test_an_orbit_that_the_firmware_logged(shared, name):
    folder = optional(shared / "cases/flights/ardupilot_servo_gimbal")
    log = read_log(str(folder / name))
    streams = select_streams(log)
    # The filter of this flight trails by 70 ms, and nothing in the log shows that.
    assert streams.positions.delay_sigma_s > 0.07 / 2
    found = camera_poses(streams, streams.events[0].time_ns + 70_000_000).positions
    rows = csv.DictReader((folder / "truth.csv").read_text().splitlines())
    truth = np.array([[float(row[k]) for k in ("latitude_deg", "longitude_deg", "height_ellipsoid_m")] for row in rows])
    frame = EnuFrame(*truth[0])
    off_m = frame.enu_from_geodetic(found.latitude_deg, found.longitude_deg, found.ellipsoidal_m)
    assert np.abs(off_m - frame.enu_from_geodetic(*truth.T)).max() < 0.06
    # The telemetry begins before the first fix, and the battery was pulled.
    assert log.losses == ()


@pytest.mark.parametrize("kind", FORMATS)
def test_a_plain_fix_that_states_centimetres_is_no_rtk(flight, recording, tmp_path, kind):
    autopilot = equip(replace(PLAIN, sigma_m=(0.14, 0.23)), height_error_m=20.0)
    streams = select_streams(write_and_read(tmp_path, recording, autopilot, kind))
    off_m, level_m, up_m = measure(flight, streams)
    assert streams.chosen.description.startswith("the filter")
    assert off_m.mean(axis=0) == pytest.approx(PLAIN.error_m, abs=0.03)
    assert (level_m, up_m) == (pytest.approx(0.7), pytest.approx(1.4))


def test_a_glitch_is_named(flight, recording, tmp_path):
    is_off = np.abs(recording.position_s - flight.exposure_s[4]) < 1.0
    log = write_and_read(tmp_path, recording, equip(replace(PLAIN, error_m=np.outer(is_off, [0.0, 0.0, 8.0]))))
    stamps = {"a": LogStamp(0, round(1e9 * flight.exposure_s[4]))}
    (note,) = georeference([PhotoRecord("a", "a")], [select_streams(log)], stamps).notes
    assert "a glitch of the receiver" in note


@pytest.mark.parametrize(("heading", "is_rover"), [(1, True), (2, False)])
def test_px4_names_a_rover_by_its_heading(recording, tmp_path, heading, is_rover):
    fixes = write_and_read(tmp_path, recording, equip(RTK)).positions[1]
    found = describe_receiver(
        fixes,
        np.full(len(fixes.time_ns), 6),
        np.zeros((len(fixes.time_ns), 2)),
        1,
        Autopilot({"SENS_GNSS1_HDG": heading}),
    )
    assert np.isnan(found.sigma_horizontal_m).all() == is_rover


def test_a_clock_that_runs_slow_by_percents(recording, tmp_path):
    log_ns = np.arange(60, 860) * 10**9
    utc_ns = recording.boot_utc_ns + log_ns * 108 // 100
    base = boot_time_base(log_ns, utc_ns, "GPS", late=False)
    streams = select_streams(replace(write_and_read(tmp_path, recording, equip(RTK)), time_base=base))
    assert base.problem == "the autopilot's clock runs 8.0 % slow"
    assert np.abs(streams.utc_from_log(log_ns) - utc_ns).max() < 1000
    assert np.abs(streams.log_from_utc(utc_ns) - log_ns).max() < 1000


@pytest.mark.real
def test_a_blend_and_the_clock_of_px4(shared):
    folder = optional(shared / "cases/flights/px4_rtk_blended_with_plain_gps")
    board, radio = (select_streams(read_log(str(folder / f"flight.{kind}"))) for kind in ("ulg", "tlog"))
    assert (board.positions.stream, board.log.losses) == ("sensor_gps[1]", ())
    # The clock of the ground station is 1.7 s fast.
    assert abs(board.clock.offset_ns - radio.clock.offset_ns) < 0.2e9
