"""DJI's flight records, against what was written into them and against another reader."""

import os
from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.inputs.readers.files import find_logs
from epitransfer.pipeline.inputs.readers.flight_log import AttitudeStream, FlightLog
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.logs import dji_record
from tests.support.files.dji_records import (
    CAMERA,
    NEXT_KEYS,
    START_MS,
    THUMBNAIL,
    Message,
    app,
    camera,
    flight,
    gimbal,
    osd,
    record,
)
from tests.support.files.photo_files import exif_block, write_photo
from tests.support.flights import epitransfer
from tests.support.fuzzing import check, mutations_wanted, survives
from tests.support.ingesting import ingest
from tests.support.servers.dji_server import DEVELOPER_KEY, KeyServer, key_server

NAME = "DJIFlightRecord_2024-06-01_[10-12-03].txt"
REAL = "data/logs/dji_records"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[KeyServer]:
    with key_server(tmp_path / "keys") as served:
        yield served


def write(folder: Path, messages: Iterable[Message], version: int = 11) -> str:
    (folder / NAME).write_bytes(record(messages, version))
    return str(folder / NAME)


def angles_deg(stream: AttitudeStream, row: int) -> np.ndarray:
    return Rotation.from_quat(np.roll(stream.q_wxyz[row], -1)).as_euler("ZYX", degrees=True)


def utc_ms(log: FlightLog) -> np.ndarray:
    base = log.time_base
    return np.interp(log.positions[0].time_ns, base.anchor_log_ns, base.anchor_utc_ns // 1_000_000)


def check_flight(log: FlightLog) -> None:
    check(log)
    (track,), (vehicle, gimbal), k = log.positions, log.attitudes, np.arange(60)
    assert (log.losses, log.counts) == ((), {"frames": 60, "photo flags": 3, "photos": 2})
    assert utc_ms(log) - START_MS == pytest.approx(100 * k, abs=1)
    assert track.latitude_deg == pytest.approx(47 + k * 1e-5, abs=1e-10)
    assert track.longitude_deg == pytest.approx(-8.5, abs=1e-10)
    assert track.above_home_m == pytest.approx(30 + k / 10)
    assert angles_deg(vehicle, 7) == pytest.approx([30, -4, 2])
    assert angles_deg(gimbal, 7) == pytest.approx([-111.6, -79.3, 1])
    assert log.exposures[0].time_ns / 1e9 == pytest.approx([1.5, 3.5])
    assert log.exposures[0].sigma_s == pytest.approx(12**-0.5)


@pytest.mark.parametrize("version", [4, 6, 7, 11, 12])
def test_versions_without_keys(tmp_path: Path, version: int) -> None:
    check_flight(read_log(write(tmp_path, flight(), version)))


@pytest.mark.real
@pytest.mark.parametrize(
    ("name", "frames", "flags", "photos", "time", "height_m", "pitch", "yaw"),
    [
        ("mavic2_1.txt", 1091, 0, 0, "2018-01-12T20:58:07.430Z", 3.5, -14.7, -111.6),
        ("mavic2_6.txt", 2332, 0, 0, "2019-02-28T22:36:17.657Z", -1.3, 0.0, -65.1 - 21.2),  # off its compass
        ("phantom4_0.txt", 1349, 4, 3, "2019-01-29T18:55:48.702Z", 1.0, -35.5, 144.9),
    ],
)
def test_real_records_as_dji_log_parser_reads_them(
    shared: Path, name: str, frames: int, flags: int, photos: int, time: str, height_m: float, pitch: float, yaw: float
) -> None:
    """The number of photos is that of the record's own summary."""
    if not (shared / REAL / name).exists():
        pytest.skip("needs DJI's flight records")
    log, middle = read_log(str(shared / REAL / name)), frames // 2
    assert log.counts == {"frames": frames, "photo flags": flags, "photos": photos}
    assert utc_ms(log)[middle] == pytest.approx(1e3 * datetime.fromisoformat(time).timestamp(), abs=100)
    assert log.positions[0].above_home_m[middle] == pytest.approx(height_m)
    assert angles_deg(log.attitudes[1], middle - frames)[:2] == pytest.approx([yaw, pitch], abs=1e-6)
    assert all("GNSS" in loss for loss in log.losses)


@pytest.mark.parametrize("timer", [lambda k: (65_500 + k) % 65_536, lambda k: k % 100, lambda k: max(k - 60, 0)])
def test_a_timer_that_overflows_starts_again_or_stands(tmp_path: Path, timer) -> None:
    messages = [each for k in range(201) for each in (osd(47, 8, 30, timer(k)), app(START_MS + 100 * k))]
    assert utc_ms(read_log(write(tmp_path, messages))) - START_MS == pytest.approx(100 * np.arange(200), abs=500)


def test_the_shutter_button_counts_if_the_camera_says_nothing(tmp_path: Path) -> None:
    messages = [each for each in flight() if each[0] != CAMERA]
    messages[3 * 33 + 2] = app(START_MS + 3300, shutter=True)
    assert read_log(write(tmp_path, messages)).exposures[0].time_ns.tolist() == [3_300_000_000]


@pytest.mark.slow
def test_the_shutter_knows_the_photos_that_the_flag_of_the_camera_misses(tmp_path: Path) -> None:
    frames, messages = [10, 30, 60, 80, 120, 150], []
    for k in range(171):
        messages += osd(47.0 + k * 1e-5, 8.0, 30.0, k), gimbal(0, -90, 0), app(START_MS + 100 * k, shutter=k in frames)
        messages += [camera(takes_photo=k in {20, 40, 50, 90, 130})] * (k % 10 == 0)
    for k in frames:
        taken = f"2024:06:01 09:00:{k // 10:02d}"
        write_photo(tmp_path / f"{k:03d}.jpg", exif=exif_block(place=None, taken=taken), colour=(k,) * 3)
    rows = ingest(tmp_path, logs=write(tmp_path, messages)).rows("frames")
    assert [row["latitude_deg"] for row in rows] == pytest.approx(47.0 + 1e-5 * np.array(frames), abs=1e-6)


def test_damage_costs_only_its_frames(tmp_path: Path) -> None:
    data = record(flight(), 11)
    (tmp_path / NAME).write_bytes(data[:2000] + bytes(150) + data[2150:-1500])
    log = read_log(str(tmp_path / NAME))
    assert ["cut off" in log.losses[0], "damaged" in log.losses[1]] == [True, True]
    track = log.positions[0]
    assert len(track.time_ns) > 45
    assert track.latitude_deg == pytest.approx(47 + track.time_ns / 1e13, abs=1e-9)


def test_a_record_that_the_app_did_not_close(tmp_path: Path) -> None:
    (tmp_path / NAME).write_bytes(bytes(8) + record(flight(), 11)[8:-400])
    check_flight(read_log(str(tmp_path / NAME)))


def test_frames_without_gnss_or_far_away_are_reported(tmp_path: Path) -> None:
    messages = list(flight())
    messages[0], messages[4] = osd(47, -8.5, 30, 500, gnss=False), osd(1e-9, -8.5, 30, 501)
    first, second = read_log(write(tmp_path, messages)).losses
    assert "did not use GNSS in 1 of 60" in first
    assert second.startswith("1 of 60 OSD messages have no valid position")


@pytest.mark.parametrize(
    ("name", "data", "code"),
    [
        ("a.DAT", bytes(16) + b"BUILD", "E-DJI-05"),
        ("a.dat", b"LOGH" + bytes(9), "E-DJI-05"),
        ("FLY012.DAT", b"x", "E-DJI-05"),
        ("a.txt", bytes(10) + b"\x0f" + bytes(99), "E-DJI-06"),
        ("a.txt", record([], 11), "E-DJI-07"),
        ("a.txt", record([], 14), "E-DJI-11"),
    ],
    ids=range(6),
)
def test_what_cannot_be_read(tmp_path: Path, name: str, data: bytes, code: str) -> None:
    (tmp_path / name).write_bytes(data)
    with pytest.raises(InputError, match=code):
        read_log(str(tmp_path / name))


@pytest.mark.parametrize(
    ("head", "name"),
    [
        (b"1403636579.763555 4.688319 -1.786938 0.783338 0.534108 -0.153029 -0.827383 -0.082152\n", "groundtruth.txt"),
        (b"# Image list with two lines of data per image:\n", "sparse/0/images.txt"),
        ("# 高度データ".encode() * 200, "spur.txt"),
        (b"\xff\xfe#\x00 \x00T\x00U\x00M\x00", "windows.txt"),
        (b"1.0 2.0 3.0 0 0 0 1\n" * 20 + bytes(30) + b"1.0 2.0 3.0 0 0 0 1\n" * 20, "damaged.txt"),
        (b"", NAME),
        (bytes(200), "flight.bin"),
    ],
    ids=range(7),
)
def test_texts_are_no_records(head: bytes, name: str) -> None:
    assert not dji_record.is_format(head, name)


@pytest.mark.parametrize("name", ["DJI_BYTES", "DJI_MESSAGES"])
def test_limits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(dji_record, name, replace(getattr(limits, name), most=100))
    with pytest.raises(InputError, match="E-LIMIT-01"):
        read_log(write(tmp_path, flight()))


@pytest.mark.costly
def test_photos_get_their_poses_from_a_folder_of_records(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("windy")
    assert [write(tmp_path, flight())] == find_logs(str(tmp_path / "*.txt"))
    for second in (4, 6):
        write_photo(
            tmp_path / f"{second}.jpg",
            exif=exif_block(place=None, taken=f"2024:06:01 08:12:0{second}"),
            colour=(second,) * 3,
            xmp=b"",
        )
    rows = ingest(tmp_path, logs=str(tmp_path), clock_offset_s=0.0).rows("frames")
    # A time in whole seconds stands for the whole second.
    assert [row["latitude_deg"] for row in rows] == pytest.approx([47.000125, 47.000325], abs=3e-5)
    assert [row["pitch_deg"] for row in rows] == pytest.approx([-78.75, -76.75], abs=0.3)


def test_tests_have_no_developer_key() -> None:
    assert "DJI_API_KEY" not in os.environ


@pytest.mark.parametrize("version", [13, 14])
def test_keys_are_fetched_only_when_asked_and_then_kept(
    tmp_path: Path, server: KeyServer, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    messages = list(flight())
    messages.insert(90, (NEXT_KEYS, bytes(4)))
    location = write(tmp_path, messages, version)
    with pytest.raises(MissingInformationError, match=r"(?s)E-DJI-04.*activate.*epitransfer dji-keys"):
        read_log(location)
    assert not server.asked
    done = epitransfer("dji-keys", location)
    assert done.returncode == 0, done.stderr
    (kept,) = (tmp_path / "keys").rglob("*.*")
    assert DEVELOPER_KEY not in done.stdout + done.stderr + kept.read_text()
    monkeypatch.delenv("DJI_API_KEY")
    renamed = str(Path(location).rename(tmp_path / "other.txt"))
    check_flight(read_log(renamed))
    assert epitransfer("dji-keys", renamed).returncode == 0
    assert len(server.asked) == 1


@pytest.mark.costly
@pytest.mark.parametrize(
    ("key", "answer", "code", "questions"),
    [
        ("", None, 4, 0),
        ("two\nlines", None, 4, 0),
        ("wrong-key", None, 4, 1),
        (DEVELOPER_KEY, (500, f"no luck with {DEVELOPER_KEY}".encode()), 6, 1),
        (DEVELOPER_KEY, (200, b"<html>Log in to this network</html>"), 6, 1),
        (DEVELOPER_KEY, (200, b'{"result": {"code": 1, "msg": "invalid"}}'), 6, 1),
        (DEVELOPER_KEY, (200, b'{"data": [[]]}'), 6, 1),
    ],
)
def test_a_failure_keeps_nothing_and_hides_the_key(
    tmp_path: Path, server: KeyServer, monkeypatch: pytest.MonkeyPatch, key: str, answer, code: int, questions: int
) -> None:
    monkeypatch.setenv("DJI_API_KEY", key)
    server.answer = answer
    done = epitransfer("dji-keys", write(tmp_path, flight(), 14))
    assert (done.returncode, len(server.asked)) == (code, questions), done.stderr
    assert (key or DEVELOPER_KEY) not in done.stdout + done.stderr
    assert not (tmp_path / "keys").exists()


@pytest.mark.parametrize("between", [THUMBNAIL, b"\x01\x05\0damage\xff"])
def test_keys_are_found_behind_damage_and_thumbnails(tmp_path: Path, server: KeyServer, between: bytes) -> None:
    messages = list(flight())
    messages.insert(30, (NEXT_KEYS, bytes(4)))
    data, at = record(messages, 14), len(record(messages[:10], 14))
    (tmp_path / NAME).write_bytes(data[:at] + between + data[at:])
    dji_record.fetch_keys(str(tmp_path / NAME))
    log = read_log(str(tmp_path / NAME))
    assert log.positions[0].latitude_deg == pytest.approx(47 + np.arange(60) * 1e-5, abs=1e-10)
    assert (len(server.asked), len(log.losses)) == (1, between != THUMBNAIL)


def test_wrong_keys_are_refused_and_the_hint_works(tmp_path: Path, server: KeyServer) -> None:
    location, server.wrong_keys = write(tmp_path, flight(), 14), True
    epitransfer("dji-keys", location)
    with pytest.raises(InputError, match="E-DJI-10") as caught:
        read_log(location)
    Path(caught.value.hint.removeprefix("delete ").partition(", then")[0]).unlink()
    server.wrong_keys = False
    epitransfer("dji-keys", location)
    check_flight(read_log(location))


@pytest.mark.slow
@pytest.mark.fuzz
@pytest.mark.parametrize("version", [6, 11, 12, pytest.param(14, marks=pytest.mark.slow)])
def test_fuzz_dji_records(tmp_path: Path, server: KeyServer, version: int) -> None:
    location = write(tmp_path, flight(25), version)
    dji_record.fetch_keys(location)
    outcomes = survives(dji_record.read, Path(location).read_bytes(), Path(location), mutations_wanted())
    assert outcomes["partial"] > outcomes["refused"]


@pytest.mark.parametrize("version", [12, 13])
def test_a_record_that_is_encrypted_or_of_another_day_does_not_stop_tagged_photos(tmp_path, version):
    location = write(tmp_path, flight(), version)
    for second in (4, 6):
        exif = exif_block(taken=f"2023:01:01 08:12:0{second}")
        write_photo(tmp_path / f"{second}.jpg", exif=exif, colour=(second,) * 3)
    done = ingest(tmp_path, logs=location)
    assert [row["usable"] for row in done.rows("frames")] == [True, True]
    assert any(location in text for text in done.warnings)
