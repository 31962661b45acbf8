"""PX4 ULog: counts against the library's own full read, every column against the recording, damage of every kind."""

import struct
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyulog import ULog
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.rotations import ned_from_frd, rotation_from_quaternion
from epitransfer.pipeline.example.flight import (
    EXTRA_TRIGGERS_S,
    SimulatedLog,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.inputs.readers.flight_log import AttitudeStream, PositionStream
from epitransfer.pipeline.inputs.readers.logs import ulog
from epitransfer.pipeline.inputs.readers.logs.ulog import is_format, read
from tests.support.files.recordings import record_flight
from tests.support.files.simulated_ulog import encode_ulog
from tests.support.files.ulog_files import (
    ATTITUDE,
    CAPTURE,
    GIMBAL,
    GLOBAL,
    GPS_OLD,
    MAGIC,
    TRIGGER,
    S,
    gps_row,
    log_of,
    message,
    read_bytes,
)
from tests.support.fuzzing import check, mutations_wanted, survives
from tests.support.scenes import logged_strip

REAL = ("foxglove/test_ulog.ulg", "pyulog/sample_log_small.ulg")


def compact(data: bytes) -> bytes:
    """A log without the parameters and texts that nobody reads here, so that damage hits the rest."""
    out, at = [data[:16]], 16
    while at < len(data):
        after = at + 3 + int.from_bytes(data[at : at + 2], "little")
        out += [data[at:after]] if data[at + 2] not in b"PMQL" else []
        at = after
    return b"".join(out)


@pytest.fixture(scope="module")
def recording() -> SimulatedLog:
    return record_flight(12)


@pytest.fixture(scope="module")
def written(recording: SimulatedLog, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("ulog") / "flight.ulg"
    path.write_bytes(encode_ulog(recording))
    return path


@pytest.mark.real
@pytest.mark.parametrize("name", REAL)
def test_counts_are_those_of_the_library(shared: Path, name: str) -> None:
    path = shared / "data/logs/px4_ulg" / name
    whole = ULog(str(path))
    expected = {
        f"{data.name}[{data.multi_id}]" if data.multi_id else data.name: len(data.data["timestamp"])
        for data in whole.data_list
    }
    log = read(str(path))
    check(log)
    assert dict(log.counts) == expected
    assert log.metadata["dropouts"] == len(whole.dropouts)
    for stream in (*log.positions, *log.attitudes):
        # Every record of the real files is good: none is lost on the way.
        assert len(stream.time_ns) == expected[stream.stream]
        data = next(d for d in whole.data_list if d.name == stream.stream and d.multi_id == 0).data
        sampled = data.get("timestamp_sample", np.zeros(1, np.uint64))
        stamps = sampled if sampled.any() else data["timestamp"]
        assert np.array_equal(stream.time_ns, stamps.astype(np.int64) * 1000)
    (attitude,) = log.attitudes
    data = whole.get_dataset("vehicle_attitude").data
    assert np.allclose(attitude.q_wxyz, np.stack([data[f"q[{i}]"] for i in range(4)], -1), atol=1e-6)


@pytest.mark.real
def test_a_real_flight_in_old_names(shared: Path) -> None:
    log = read(str(shared / "data/logs/px4_ulg" / REAL[0]))
    assert [(p.stream, len(p.time_ns), p.fused) for p in log.positions] == [
        ("vehicle_global_position", 34, True),
        ("sensor_gps", 6, False),
        ("vehicle_gps_position", 13, False),
    ]
    fused, _, gps = log.positions
    assert gps.latitude_deg[0] == pytest.approx(36.3691378, abs=1e-12)
    assert gps.ellipsoidal_m[0] - gps.amsl_m[0] == pytest.approx(19.992, abs=1e-9)
    # The filter's own ellipsoidal height lags behind by a decimetre, and is in the receiver's datum.
    assert 0.0 < np.abs(fused.ellipsoidal_m - fused.amsl_m - 19.992).max() < 0.25
    # Home moved once, in mid-flight (50.84 to 51.33 m).
    assert fused.above_home_m[:2] == pytest.approx(fused.amsl_m[:2] - 50.842648, abs=1e-5)
    assert fused.above_home_m[-1] == pytest.approx(fused.amsl_m[-1] - 51.328587, abs=1e-5)
    assert np.isfinite(fused.barometric_m[:-1]).all()
    base = log.time_base
    assert (base.epoch, base.late, base.source) == ("boot", True, "vehicle_gps_position.time_utc_usec")
    # 2025-12-10 by the receiver; arrivals scatter by 30 ms, though timestamp_time_relative is logged (as 0).
    offset_ns = base.anchor_utc_ns - base.anchor_log_ns
    assert 0.01e9 < np.ptp(offset_ns) < 0.05e9
    assert log.metadata["firmware"] == "v1.14.3"
    assert log.metadata["hardware"] == "PX4_FMU_V6C"
    assert log.losses == ()


@pytest.mark.real
def test_the_loggers_own_gaps_are_told(shared: Path) -> None:
    path = str(shared / "data/logs/px4_ulg" / REAL[1])
    assert [gap.duration for gap in ULog(path).dropouts] == [30]
    assert read(path).losses == ("the logger lost data 1 times, 0.030 s in total",)


def test_the_library_reads_what_is_written(recording: SimulatedLog, written: Path) -> None:
    whole = ULog(str(written), disable_str_exceptions=False)
    assert not whole.file_corruption
    assert {data.name: len(data.data["timestamp"]) for data in whole.data_list} == dict(read(str(written)).counts)
    captures = whole.get_dataset("camera_capture").data
    assert len(captures["timestamp"]) == 12 + len(EXTRA_TRIGGERS_S)
    assert whole.get_version_info_str() == "v1.15.0"
    stamps = whole.get_dataset("vehicle_global_position").data
    # The message's own position is that of the latest fix: up to 0.2 s old, never the exposure's.
    late_s = [t - stamps["timestamp_sample"][stamps["timestamp_sample"] <= t].max() for t in captures["timestamp"]]
    assert 0 <= min(late_s) <= max(late_s) <= 200_000
    assert encode_ulog(recording) == written.read_bytes()


def test_the_recording_comes_back(recording: SimulatedLog, written: Path) -> None:
    log = read(str(written))
    check(log)
    assert log.losses == ()
    fused, gps, _ = log.positions
    assert (fused.stream, fused.fused, gps.stream, gps.fused) == ("vehicle_global_position", True, "sensor_gps", False)
    for stream, rows in ((fused, slice(None, None, 2)), (gps, slice(None, None, 10))):
        assert np.abs(stream.time_ns / 1e9 - recording.position_s[rows]).max() < 0.6e-6
        assert np.array_equal(stream.latitude_deg, recording.latitude_deg[rows])
        assert np.array_equal(stream.longitude_deg, recording.longitude_deg[rows])
        assert np.abs(stream.ellipsoidal_m - recording.ellipsoidal_m[rows]).max() < 1e-5
        assert np.abs(stream.amsl_m - recording.amsl_m[rows]).max() < 1e-5
        assert stream.sigma_horizontal_m == pytest.approx(0.39 if stream.fused else 0.7)
        assert not np.any(stream.segment)
    above = recording.above_home_m + (recording.amsl_m - recording.above_home_m - recording.amsl_m[0])
    assert np.abs(fused.above_home_m - above[::2] - recording.above_home_m[0]).max() < 2e-5
    vehicle, gimbal = log.attitudes
    assert (gimbal.stream, gimbal.subject, gimbal.frame) == ("camera_capture", "gimbal", "ned")
    assert np.abs(vehicle.time_ns[::2] / 1e9 - recording.attitude_s[::5]).max() < 0.6e-6
    latest = np.searchsorted(recording.attitude_s, recording.trigger_s) - 1
    for q, angles in ((vehicle.q_wxyz[::2], recording.vehicle_rad[::5]), (gimbal.q_wxyz, recording.gimbal_rad[latest])):
        assert 1e-9 < np.abs(rotation_from_quaternion(q) - ned_from_frd(*angles.T)).max() < 3e-7
    events, _ = log.exposures
    assert (events.stream, events.feedback, events.sigma_s) == ("camera_capture", False, 0.05)
    assert np.abs(events.time_ns / 1e9 - recording.trigger_s).max() < 0.6e-6
    assert np.array_equal(events.sequence_number, np.arange(len(recording.trigger_s)))
    base = log.time_base
    assert np.array_equal(
        base.anchor_utc_ns - base.anchor_log_ns, np.full(len(recording.gnss_rows), recording.boot_utc_ns)
    )
    assert log.metadata == {"autopilot": "PX4", "hardware": "PX4_FMU_V6C", "firmware": "v1.15.0", "dropouts": 0}


@pytest.mark.parametrize("share", [0.02, 0.1, 0.3, 0.5, 0.77, 0.999])
def test_a_cut_log_gives_what_came_before_the_cut(written: Path, tmp_path: Path, share: float) -> None:
    data = written.read_bytes()
    cut = read_bytes(tmp_path, data[: int(len(data) * share)])
    whole = read(str(written))
    kept = sum(cut.counts.values()) / sum(whole.counts.values())
    assert kept == pytest.approx(share, abs=0.02)
    for a, b in zip(cut.attitudes[:1], whole.attitudes[:1], strict=True):
        assert np.array_equal(a.q_wxyz, b.q_wxyz[: len(a.q_wxyz)])


@pytest.mark.parametrize("length", range(16))
def test_no_header_no_log(tmp_path: Path, length: int) -> None:
    with pytest.raises(InputError, match=r"E-ULOG-01(.|\n)*flight\.ulg"):
        read_bytes(tmp_path, MAGIC[:length])


def test_a_cut_in_the_definitions_leaves_nothing(written: Path, tmp_path: Path) -> None:
    with pytest.raises(InputError, match="no records; the file ends in the middle of a record"):
        read_bytes(tmp_path, written.read_bytes()[:500])


def test_a_hole_costs_only_what_was_in_it(written: Path, tmp_path: Path) -> None:
    """The library alone loses all behind a hole that took no sync mark with it, or says nothing."""
    data = bytearray(written.read_bytes())
    # From the end of a record, so that none is read with zeros in place of its values.
    at = data.index(struct.pack("<HBH", 51, ord("D"), 4), 40_000)
    data[at : at + 1000] = bytes(1000)
    log = read_bytes(tmp_path, bytes(data))
    lost = sum(read(str(written)).counts.values()) - sum(log.counts.values())
    assert 12 <= lost <= 22
    (loss,) = log.losses
    assert "in 1 damaged places were skipped" in loss
    # The hole ends inside a record, and these have under 100 bytes.
    assert 900 <= int(loss.split()[0]) <= 1100


def test_a_lying_length_does_not_swallow_what_follows(written: Path, tmp_path: Path) -> None:
    data = bytearray(written.read_bytes())
    at = data.index(struct.pack("<HBH", 51, ord("D"), 4), 60_000)
    data[at : at + 2] = struct.pack("<H", 60_000)
    log = read_bytes(tmp_path, bytes(data))
    assert sum(read(str(written)).counts.values()) - sum(log.counts.values()) == 1
    assert log.losses == ("54 bytes in 1 damaged places were skipped",)


def test_a_damaged_definition_costs_its_topic(written: Path, tmp_path: Path) -> None:
    log = read_bytes(tmp_path, written.read_bytes().replace(b"vehicle_attitude:uint64_t", b"vehicle_attitude:uint99_t"))
    assert [stream.stream for stream in log.attitudes] == ["camera_capture"]
    assert len(log.positions) == 3
    assert any("all vehicle_attitude records are lost" in loss for loss in log.losses)
    renamed = read_bytes(
        tmp_path,
        written.read_bytes().replace(
            b"double lat;double lon;float alt;float alt_e", b"double xat;double lon;float alt;float alt_e"
        ),
    )
    assert [p.stream for p in renamed.positions] == ["sensor_gps", "vehicle_gps_position"]
    n = renamed.counts["vehicle_global_position"]
    assert f"vehicle_global_position has no latitude or longitude: its {n} records were left out" in renamed.losses


@pytest.mark.slow
def test_a_definition_without_end_is_refused(tmp_path: Path) -> None:
    bomb = b"".join(
        message("F", f"bomb{n}:{'uint8_t' if n == 0 else f'bomb{n - 1}'}[9999] x;".encode()) for n in range(6)
    ) + message("F", b"loop:loop x;")
    add = message("A", struct.pack("<BH", 0, 7) + b"bomb5") + message("A", struct.pack("<BH", 0, 8) + b"loop")
    data = log_of({"vehicle_attitude": (ATTITUDE, "Q4fB", [(S, 1, 0, 0, 0, 0)])}, bomb)
    at = data.index(message("D", b"")[2:3] + b"\0\0") - 2
    log = read_bytes(tmp_path, data[:at] + add + data[at:])
    assert len(log.attitudes[0].time_ns) == 1
    assert len(log.losses) == 2


def test_too_many_fields_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ulog, "ULOG_FIELDS", replace(ulog.ULOG_FIELDS, most=10_000))
    topics = {"vehicle_attitude": (ATTITUDE, "Q4fB", [(S, 1, 0, 0, 0, 0)]), "wide": ("double[9000] x;", "", [])}
    assert read_bytes(tmp_path, log_of(topics)).losses == (
        "all wide records are lost: the definition of wide is damaged",
    )
    with pytest.raises(InputError, match="E-LIMIT-01"):
        read_bytes(tmp_path, log_of(topics | {f"wide#{n}": topics["wide"] for n in range(1, 200)}))


def test_later_flags_are_refused(tmp_path: Path) -> None:
    flags = message("B", bytes(8) + b"\x02" + bytes(31))
    with pytest.raises(InputError, match="incompatible flags 02"):
        read_bytes(tmp_path, log_of({"vehicle_attitude": (ATTITUDE, "Q4fB", [(S, 1, 0, 0, 0, 0)])}, flags))


def test_positions_break_where_the_estimator_was_reset(tmp_path: Path) -> None:
    resets = [(0, 0), (0, 0), (1, 0), (1, 0), (1, 1), (1, 1), (2, 1)]
    rows = [(n * S, 47.0, 8.0, 400.0, *reset) for n, reset in enumerate(resets, 1)]
    (stream,) = read_bytes(tmp_path, log_of({"vehicle_global_position": (GLOBAL, "QddfBB", rows)})).positions
    assert stream.segment.tolist() == [0, 0, 1, 1, 2, 2, 3]
    assert np.isnan(stream.ellipsoidal_m).all()
    turns = [(n * S, 1.0, 0.0, 0.0, 0.0, reset) for n, reset in enumerate((255, 255, 0, 0), 1)]
    (attitude,) = read_bytes(tmp_path, log_of({"vehicle_attitude": (ATTITUDE, "Q4fB", turns)})).attitudes
    assert attitude.segment.tolist() == [0, 0, 1, 1]


def test_the_receivers_geoid_stands_in_for_a_missing_ellipsoidal_height(tmp_path: Path) -> None:
    log = read_bytes(
        tmp_path,
        log_of(
            {
                "vehicle_global_position": (GLOBAL, "QddfBB", [(n * S, 47.3, 8.5, 401.5, 0, 0) for n in range(1, 5)]),
                "vehicle_gps_position": (GPS_OLD, "QQiiiiffiB3s", [gps_row(n) for n in (1.0, 2.0, 3.0)]),
            }
        ),
    )
    fused, gps = log.positions
    assert fused.ellipsoidal_m == pytest.approx(449.0)
    assert (gps.latitude_deg[0], gps.amsl_m[0], gps.ellipsoidal_m[0]) == pytest.approx((47.3, 400.0, 447.5))
    assert fused.sigma_horizontal_m == pytest.approx(0.8)


def test_a_lost_fix_breaks_the_receivers_positions_and_is_no_damage(tmp_path: Path) -> None:
    rows = [
        gps_row(1.0),
        gps_row(2.0),
        gps_row(3.0, fix=2, lat=0, lon=0),
        gps_row(4.0),
        gps_row(5.0, lat=2_000_000_000),
    ]
    log = read_bytes(
        tmp_path,
        log_of({"sensor_gps": (GPS_OLD, "QQiiiiffiB3s", rows), "sensor_gps#1": (GPS_OLD, "QQiiiiffiB3s", rows[:1])}),
    )
    first, second = log.positions
    assert (first.stream, second.stream) == ("sensor_gps", "sensor_gps[1]")
    assert (first.time_ns // 10**9).tolist() == [1, 2, 4]
    assert first.segment.tolist() == [0, 0, 1]
    assert log.losses == ("1 of 5 sensor_gps messages have an impossible position and were left out",)
    assert dict(log.counts) == {"sensor_gps": 5, "sensor_gps[1]": 1}


def test_utc_comes_with_the_time_the_message_names(tmp_path: Path) -> None:
    rows = [gps_row(1.0, utc=0), gps_row(2.0, relative=-50_000), gps_row(3.0)]
    base = read_bytes(tmp_path, log_of({"sensor_gps": (GPS_OLD, "QQiiiiffiB3s", rows)})).time_base
    assert base.anchor_log_ns.tolist() == [1_950_000_000, 3_000_000_000]
    assert base.anchor_utc_ns.tolist() == [1_700_000_001_880_000_000, 1_700_000_002_880_000_000]
    assert base.problem == ""
    jumps = [gps_row(1.0), gps_row(2.0, utc=1_700_000_010 * S)]
    base = read_bytes(tmp_path, log_of({"sensor_gps": (GPS_OLD, "QQiiiiffiB3s", jumps)})).time_base
    assert base.anchor_log_ns.tolist() == [1_000_000_000]
    assert base.problem == "1 of 2 sensor_gps.time_utc_usec messages hold a wrong UTC and were left out"
    nothing = read_bytes(tmp_path, log_of({"sensor_gps": (GPS_OLD, "QQiiiiffiB3s", rows[:1])})).time_base
    assert not len(nothing.anchor_log_ns)
    assert "no receiver logged UTC" in nothing.problem


@pytest.mark.parametrize(
    ("flags", "frame"),
    [
        (64, "ned"),
        (32, "heading"),
        (16, "ned"),
        (0, "heading"),
        (16 | 32, "heading"),
        (12 | 64, "ned"),
        (12, "heading"),
    ],
)
def test_the_gimbals_frame_is_told_by_its_flags(tmp_path: Path, flags: int, frame: str) -> None:
    half = np.sqrt(0.5)
    rows = [(n * S, flags, half, 0.0, -half, 0.0) for n in (1, 2)]
    (stream,) = read_bytes(tmp_path, log_of({"gimbal_device_attitude_status": (GIMBAL, "QH4f", rows)})).attitudes
    assert (stream.subject, stream.frame) == ("gimbal", frame)
    # Straight down: x, the optical axis, along +z of NED.
    assert rotation_from_quaternion(stream.q_wxyz[0]) @ (1.0, 0.0, 0.0) == pytest.approx((0.0, 0.0, 1.0), abs=1e-6)


def test_a_gimbal_that_changes_its_frame_is_two_streams(tmp_path: Path) -> None:
    rows = [(n * S, flags, 1.0, 0.0, 0.0, 0.0) for n, flags in enumerate((64, 64, 32, 32, 64), 1)]
    log = read_bytes(tmp_path, log_of({"gimbal_device_attitude_status": (GIMBAL, "QH4f", rows)}))
    assert [(a.frame, a.segment.tolist()) for a in log.attitudes] == [("ned", [0, 0, 1]), ("heading", [0, 0])]


def test_captures_and_triggers(tmp_path: Path) -> None:
    topics = {
        "camera_capture": (CAPTURE, "QIb", [(1 * S, 0, 1), (3 * S, 1, 0), (5 * S, 2, 1)]),
        "camera_trigger": (TRIGGER, "QI?", [(1 * S, 0, False), (1 * S + 30, 0, True), (5 * S, 2, False)]),
    }
    log = read_bytes(tmp_path, log_of(topics))
    told = [(e.stream, e.feedback, e.sigma_s, e.sequence_number.tolist(), e.time_ns.tolist()) for e in log.exposures]
    assert told == [
        ("camera_capture", False, 0.05, [0, 2], [10**9, 5 * 10**9]),
        ("camera_trigger (feedback)", True, 0.001, [0], [10**9 + 30_000]),
        ("camera_trigger", False, 0.05, [0, 2], [10**9, 5 * 10**9]),
    ]
    assert log.losses == ("1 of 3 camera_capture messages report a failed capture and were left out",)
    # With the feedback switched off a capture is published for every trigger, whatever the camera did.
    off = message("P", bytes([21]) + b"int32_t CAM_CAP_FBACK" + bytes(4))
    echo = read_bytes(tmp_path, log_of({"camera_capture": topics["camera_capture"]}, off)).exposures[0]
    assert (echo.feedback, echo.sigma_s) == (False, 0.05)


def test_one_flipped_time_costs_one_record(tmp_path: Path) -> None:
    times = [1, 2, 3, 2**40, 5, 6]
    rows = [(t * S, 1, 0, 0, 0, 0) for t in times]
    log = read_bytes(tmp_path, log_of({"vehicle_attitude": (ATTITUDE, "Q4fB", rows)}))
    assert (log.attitudes[0].time_ns // 10**9).tolist() == [1, 2, 3, 5, 6]
    assert log.losses == ("1 of 6 vehicle_attitude messages have an impossible time and were left out",)


def test_the_format_is_told_by_its_magic(written: Path) -> None:
    assert is_format(written.read_bytes()[:4096], "renamed.dat")
    assert not is_format(b"", "flight.ulg")
    assert not is_format(b"\xa3\x95\x80", "flight.ulg")


@pytest.mark.slow
@given(st.binary(max_size=200), st.integers(0, 400))
def test_any_bytes_in_a_log(written: Path, tmp_path_factory: pytest.TempPathFactory, junk: bytes, at: int) -> None:
    data = written.read_bytes()[:12_000]
    place = 2000 + at * 20
    log = read_bytes(tmp_path_factory.getbasetemp(), data[:place] + junk + data[place:])
    assert sum(log.counts.values()) >= sum(read_bytes(tmp_path_factory.getbasetemp(), data).counts.values()) - 2


@pytest.mark.fuzz
@pytest.mark.real
@pytest.mark.parametrize("name", REAL)
def test_fuzz_a_real_log(shared: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str) -> None:
    data = (shared / "data/logs/px4_ulg" / name).read_bytes()
    crop = compact(data)[:60_000]
    outcomes = survives(read, crop, tmp_path / "flight.ulg", mutations_wanted())
    whole = survives(read, data, tmp_path / "flight.ulg", 10, seed=1)
    assert outcomes["partial"] > outcomes["refused"]
    assert whole["partial"] + whole["whole"] >= 8
    # The library prints what it does not know. Only the two lines of `survives` may be here.
    assert capsys.readouterr().out.count("\n") == 2


@pytest.mark.costly
@pytest.mark.fuzz
def test_fuzz_a_written_log(written: Path, tmp_path: Path) -> None:
    outcomes = survives(read, written.read_bytes()[:20_000], tmp_path / "flight.ulg", mutations_wanted())
    assert outcomes["partial"] > outcomes["refused"]


def test_streams_are_of_the_promised_types(written: Path) -> None:
    log = read(str(written))
    for stream in (*log.positions, *log.attitudes):
        assert isinstance(stream, PositionStream | AttitudeStream)
        for name in stream.__slots__:
            value = getattr(stream, name)
            if isinstance(value, np.ndarray):
                assert value.dtype == (np.int64 if name in {"time_ns", "segment"} else np.float64), name


@pytest.mark.parametrize("topic", ["sensor_gnss", "vehicle_gnss"])
def test_the_receiver_topics_after_release_1_18(tmp_path: Path, topic: str) -> None:
    fields = (
        "uint64_t timestamp;uint64_t time_utc_usec;double latitude;double longitude;double altitude_msl;"
        "double altitude_ellipsoid;float eph;uint8_t fix_type;uint8_t[3] _padding0;"
    )
    rows = [(t * S, (1_700_000_000 + t) * S, 47.3, 8.5, 400.0, 447.5, 0.75, 3, b"") for t in (10, 11, 12)]
    topics = {"sensor_gnss": (fields, "QQ4dfB3s", rows if topic == "sensor_gnss" else [])}
    if topic == "vehicle_gnss":
        nested = "uint64_t timestamp;uint64_t timestamp_sample;sensor_gnss receiver;uint8_t selection_count;"
        topics[topic] = nested, "QQQQ4dfB3sB", [(row[0] + 900, row[0], *row, 0) for row in rows]
    log = read_bytes(tmp_path, log_of(topics))
    (fixes,) = log.positions
    assert (fixes.stream, fixes.time_ns[0]) == (topic, 10 * 10**9)
    found = fixes.latitude_deg, fixes.longitude_deg, fixes.amsl_m, fixes.ellipsoidal_m, fixes.sigma_horizontal_m
    assert [values[0] for values in found] == [47.3, 8.5, 400.0, 447.5, 0.75]
    assert set(log.time_base.anchor_utc_ns - log.time_base.anchor_log_ns) == {1_700_000_000 * 10**9}


@pytest.mark.slow
@pytest.mark.parametrize("has_gimbal", [False, True])
def test_the_log_for_geotagging_has_poses_and_utc_in_its_captures(tmp_path: Path, has_gimbal: bool) -> None:
    fields = (
        "uint64_t timestamp;uint64_t timestamp_utc;double lat;double lon;uint32_t seq;float alt;float[4] q;"
        "int8_t result;"
    )
    q = np.roll(Rotation.from_euler("ZY", (30.0, -90.0 if has_gimbal else -5.0), degrees=True).as_quat(), 1)
    times_s = [10, 13, 17, 20, 29, 33]
    rows = [(t * S, (1_700_000_000 + t) * S, 47.3 + 1e-5 * t, 8.5, n, 400.0, *q, 1) for n, t in enumerate(times_s)]
    log = read_bytes(tmp_path, log_of({"camera_capture": (fields, "QQddIf4fb", rows)}))
    mount = Mount() if has_gimbal else Mount((0.0, np.radians(-85.0), 0.0))
    start_s = 1_700_000_000 - logged_strip.BEGIN.timestamp()
    found = logged_strip.placed(logged_strip.photos(start_s + np.array(times_s), 37.0), log, mount=mount)
    for record, t in zip(found.records, times_s, strict=True):
        assert record.position is not None
        assert record.attitude is not None
        assert record.time is not None
        assert (record.position.latitude_deg, record.absolute_m) == pytest.approx((47.3 + 1e-5 * t, 400.0), abs=1e-8)
        assert record.attitude.pitch_deg == pytest.approx(-90.0, abs=1e-3)
        assert record.time.timestamp() == 1_700_000_000 + t
