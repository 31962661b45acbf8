"""Flight CSVs of DJI drones: units from the header, UTC, photos, damaged rows; and the encrypted flight record."""

import contextlib
import csv
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.geometry.rotations import ned_from_frd, rotation_from_quaternion
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.logged_videos import find_logged_video
from epitransfer.pipeline.inputs.readers.logs import dji_csv
from epitransfer.pipeline.inputs.readers.logs.dji_csv import AIRDATA, FLIGHT_RECORD, detect_program, parse_header
from epitransfer.pipeline.inputs.readers.video_recording import VideoFile
from tests.support.fuzzing import check, mutations_wanted, survives

REAL = "data/logs/dji_csv/Jan-4th-2024-02-19PM-Flight-Airdata.csv"
FOOT_M = 0.3048
HEADER = (
    "time(millisecond),datetime(utc),latitude,longitude,height_above_takeoff(feet),altitude_above_seaLevel(feet), "
    "compass_heading(degrees), pitch(degrees), roll(degrees),isPhoto,gimbal_heading(degrees),gimbal_pitch(degrees),"
    "gimbal_roll(degrees),message"
)
BEGAN = datetime(2024, 1, 4, 22, 19, 40, tzinfo=UTC)


def row(i: int, photo: int = 0, offset_ms: int = 700, **changed: str) -> str:
    """A row every 100 ms; the second changes 300 ms after the start."""
    second = (i * 100 + offset_ms) // 1000
    cells = {
        "time": f"{i * 100}", "moment": f"2024-01-04 22:19:{40 + second}", "lat": f"{38.7 + i * 1e-6:.7f}",
        "lon": "-121.1679", "home": f"{i}", "sea": f"{400 + i}", "yaw": "90", "pitch": " 2.0", "roll": " -1.0",
        "photo": f"{photo}", "gyaw": "100", "gpitch": "-45", "groll": "0", "message": "",
    } | changed  # fmt: skip
    return ",".join(cells.values())


def rows(n: int = 40) -> list[str]:
    return [row(i, photo=int(i in {5, 6, 22})) for i in range(n)]


def read(tmp_path: Path, *lines: str, end: str = "\n") -> FlightLog:
    path = tmp_path / "flight.csv"
    path.write_text(end.join(lines) + end, newline="")
    log = dji_csv.read(str(path))
    check(log)
    return log


@pytest.mark.real
def test_a_real_export(shared: Path) -> None:
    """Against the csv module's own reading of the same file."""
    path = shared / REAL
    with path.open(encoding="utf-8-sig", newline="") as stream:
        reader = csv.DictReader(stream, skipinitialspace=True)
        lines = [{name.strip(): value for name, value in line.items()} for line in reader]
    log = dji_csv.read(str(path))
    check(log)
    assert dict(log.counts) == {"rows": len(lines), "photos": 16}
    assert len(lines) == 5490
    assert log.losses == ()

    def column(name: str) -> np.ndarray:
        return np.array([float(line[name]) for line in lines])

    (track,) = log.positions
    assert np.array_equal(track.time_ns, column("time(millisecond)").astype(np.int64) * 1_000_000)
    assert np.array_equal(track.latitude_deg, column("latitude"))
    assert np.array_equal(track.longitude_deg, column("longitude"))
    assert np.allclose(track.above_home_m, column("height_above_takeoff(feet)") * FOOT_M, atol=1e-9)
    assert np.allclose(track.amsl_m, column("altitude_above_seaLevel(feet)") * FOOT_M, atol=1e-9)
    # Folsom lies some 140 m above the sea, and 364 ft are 110.9 m.
    assert 130.0 < track.amsl_m[0] < 160.0
    assert 110.0 < track.above_home_m.max() < 112.0
    vehicle, gimbal = log.attitudes
    turned = [column(f"gimbal_{axis}(degrees)") for axis in ("heading", "pitch", "roll")]
    turned[0] -= np.median((turned[0] - column("compass_heading(degrees)") + 180.0) % 360.0 - 180.0)
    assert np.allclose(rotation_from_quaternion(gimbal.q_wxyz), ned_from_frd(*np.radians(turned)), atol=1e-9)
    turned = [column(f"{name}(degrees)") for name in ("compass_heading", "pitch", "roll")]
    assert np.allclose(rotation_from_quaternion(vehicle.q_wxyz), ned_from_frd(*np.radians(turned)), atol=1e-9)
    (photos,) = log.exposures
    flagged = [int(line["time(millisecond)"]) for line in lines if line["isPhoto"] == "1"]
    assert (photos.time_ns // 1_000_000).tolist() == flagged
    assert (photos.feedback, photos.sigma_s) == (False, 0.3)


@pytest.mark.real
def test_utc_of_a_real_export(shared: Path) -> None:
    base = dji_csv.read(str(shared / REAL)).time_base
    assert (base.epoch, base.late, base.problem) == ("boot", True, "")
    assert len(base.anchor_log_ns) == 549
    offset_ns = base.anchor_utc_ns - base.anchor_log_ns
    # The rows' grid is 100 ms: every change is seen on the grid's next step.
    assert np.ptp(offset_ns) == 100_000_000
    began = np.datetime64("2024-01-04T22:19:41").astype("datetime64[ns]").astype(np.int64)
    assert offset_ns.max() == began


@pytest.mark.parametrize(("unit", "scale"), [("feet", FOOT_M), ("meters", 1.0), ("m", 1.0), ("ft", FOOT_M)])
def test_units_come_from_the_header(tmp_path: Path, unit: str, scale: float) -> None:
    log = read(tmp_path, HEADER.replace("feet", unit), *rows())
    (track,) = log.positions
    assert np.allclose(track.above_home_m, np.arange(40) * scale)
    assert np.allclose(track.amsl_m, (400 + np.arange(40)) * scale)
    assert "unknown vertical datum" in log.metadata["height_note"]


def test_an_unknown_unit_is_told(tmp_path: Path) -> None:
    log = read(tmp_path, HEADER.replace("takeoff(feet)", "takeoff(cubits)"), *rows())
    assert np.isnan(log.positions[0].above_home_m).all()
    assert np.isfinite(log.positions[0].amsl_m).all()
    assert "height_above_takeoff [cubits]" in log.losses[0]


def test_columns_are_found_by_name(tmp_path: Path) -> None:
    expected = read(tmp_path, HEADER, *rows())
    order = list(np.random.default_rng(3).permutation(14))
    shuffled = [",".join(line.split(",")[i] for i in order) for line in (HEADER, *rows())]
    found = read(tmp_path, *shuffled)
    assert np.array_equal(found.positions[0].latitude_deg, expected.positions[0].latitude_deg)
    assert np.array_equal(found.attitudes[1].q_wxyz, expected.attitudes[1].q_wxyz)
    assert np.array_equal(found.exposures[0].time_ns, expected.exposures[0].time_ns)


def test_a_photo_is_where_the_flag_rises(tmp_path: Path) -> None:
    log = read(tmp_path, HEADER, *rows())
    assert (log.exposures[0].time_ns // 1_000_000).tolist() == [500, 2200]
    assert log.exposures[0].sequence_number.tolist() == [-1, -1]
    assert log.counts["photos"] == 2
    assert read(tmp_path, HEADER, *[row(i) for i in range(9)]).exposures == ()
    slow = [row(i, photo=int(i == 3), time=str(i * 2000)) for i in range(9)]
    assert read(tmp_path, HEADER, *slow).exposures[0].sigma_s == pytest.approx(2 / np.sqrt(12))


def test_utc_where_the_second_changes(tmp_path: Path) -> None:
    base = read(tmp_path, HEADER, *rows()).time_base
    assert (base.anchor_log_ns // 1_000_000).tolist() == [300, 1300, 2300, 3300]
    seconds = base.anchor_utc_ns / 1e9 - BEGAN.timestamp()
    assert seconds.tolist() == [1.0, 2.0, 3.0, 4.0]


def test_a_moment_out_of_line_is_left_out(tmp_path: Path) -> None:
    lines = rows()
    lines[17] = row(17, moment="2024-01-04 22:19:43")
    base = read(tmp_path, HEADER, *lines).time_base
    assert base.problem == "1 UTC times disagree with the others and were left out"
    early_s = (base.anchor_utc_ns - base.anchor_log_ns) / 1e9 - BEGAN.timestamp()
    assert early_s.max() == pytest.approx(0.7)


def test_local_time_is_not_taken_for_utc(tmp_path: Path) -> None:
    assert select_streams(read(tmp_path, HEADER.replace("(utc)", "(local)"), *rows())).utc_datetime(0) is None
    base = read(tmp_path, HEADER.replace("(utc)", ""), *rows()).time_base
    assert base.problem == "local time without zone: 2024-01-04 22:19:40"
    assert not len(base.anchor_log_ns)


def test_no_fix_parts_the_way(tmp_path: Path) -> None:
    lines = rows(10)
    lines[4] = row(4, lat="0", lon="0")
    lines[5] = row(5, lat="", lon="")
    log = read(tmp_path, HEADER, *lines)
    assert log.positions[0].segment.tolist() == [0] * 4 + [1] * 4
    assert len(log.attitudes[0].time_ns) == 10
    assert log.losses == ("2 of 10 AirData messages have no valid position and were left out",)


def test_damaged_rows(tmp_path: Path) -> None:
    lines = rows(10)
    lines[3] = lines[3].replace(",", "", 1)
    lines[6] = row(6, time="x")
    lines[9] = lines[9][:60]
    log = read(tmp_path, HEADER, *lines)
    assert log.losses[0] == (
        "3 of 10 lines are invalid and were left out: 5 (13 columns instead of 14), 8 (time(millisecond): 'x' is not a "
        "number), 11 (9 columns instead of 14)"
    )
    assert len(log.positions[0].time_ns) == 7


def test_quotes_commas_and_line_ends(tmp_path: Path) -> None:
    lines = rows(6)
    lines[2] = row(2, message='"Home Point, updated"')
    lines[3] = row(3, message='"unclosed')
    log = read(tmp_path, "\ufeff" + HEADER, *lines, end="\r\n")
    assert len(log.positions[0].time_ns) == 6
    assert log.losses == ()


def test_an_export_without_gimbal_roll(tmp_path: Path) -> None:
    lines = [",".join(line.split(",")[:12]) for line in (HEADER, *rows(5))]
    log = read(tmp_path, *lines)
    assert [a.subject for a in log.attitudes] == ["vehicle", "gimbal"]
    assert "roll" in log.metadata["gimbal_roll_note"]


@pytest.mark.parametrize(
    ("header", "program"),
    [
        (HEADER, AIRDATA),
        ("CUSTOM.date [local],CUSTOM.updateTime [local],OSD.flyTime,OSD.flyTime [s],OSD.latitude,OSD.longitude",
         FLIGHT_RECORD),
        ("time_ns,latitude_deg,longitude_deg,height_m,yaw_deg,pitch_deg,roll_deg", ""),
        ("timestamp,latitude,longitude,altitude", ""),
        ("time(s),latitude,longitude", ""),
        ("# timestamp tx ty tz qx qy qz qw", ""),
        ("", ""),
    ],
)  # fmt: skip
def test_whose_columns(header: str, program: str) -> None:
    assert detect_program(parse_header(header.split(","))) == program
    assert dji_csv.is_format((header + "\n1,2,3\n").encode(), "flight.csv") is bool(program)


def test_a_flight_record_csv_of_a_converter(tmp_path: Path) -> None:
    header = (
        "CUSTOM.dateTime,OSD.flyTime,OSD.flyTime [s],OSD.latitude,OSD.longitude,OSD.height [ft],OSD.altitude [ft],"
        "OSD.pitch,OSD.roll,OSD.yaw,OSD.yaw [360],GIMBAL.pitch,GIMBAL.roll,GIMBAL.yaw,GIMBAL.yaw [360],CAMERA.isPhoto"
    )
    lines = [
        f"2024-01-04T22:19:40.{i}00Z,0m {i / 10}s,{i / 10},47.{i},8.1,{i * 10},{1000 + i * 10},1,2,-30,330,-45,0,-20,"
        f"340,{i == 4}"
        for i in range(8)
    ]
    log = read(tmp_path, "sep=,", header, *lines)
    assert log.format_name == "DJI flight record CSV"
    (track,) = log.positions
    assert (track.time_ns // 1_000_000).tolist() == [i * 100 for i in range(8)]
    assert np.allclose(track.above_home_m, np.arange(8) * 3.048)
    gimbal = log.attitudes[1]
    assert np.allclose(rotation_from_quaternion(gimbal.q_wxyz[0]), ned_from_frd(*np.radians([-20.0, -45.0, 0.0])))
    assert (log.exposures[0].time_ns // 1_000_000).tolist() == [400]
    base = log.time_base
    assert (base.late, len(base.anchor_log_ns)) == (False, 7)
    assert set(base.anchor_utc_ns - base.anchor_log_ns) == {int(BEGAN.timestamp()) * 10**9}


def test_nothing_left(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="no readable row"):
        read(tmp_path, HEADER)
    with pytest.raises(InputError, match="E-DJI-02"):
        read(tmp_path, "CUSTOM.date [local],OSD.latitude,OSD.longitude", "x,47,8")
    with pytest.raises(InputError, match="E-DJI-01"):
        read(tmp_path, "a,b,c", "1,2,3")


@pytest.mark.slow
@given(st.one_of(st.binary(max_size=300), st.text(max_size=200).map(lambda t: f"{HEADER}\n{row(0)}\n{t}".encode())))
def test_any_bytes(tmp_path_factory: pytest.TempPathFactory, data: bytes) -> None:
    path = tmp_path_factory.getbasetemp() / "any.csv"
    path.write_bytes(data)
    with contextlib.suppress(InputError):
        check(dji_csv.read(str(path)))


@pytest.mark.fuzz
@pytest.mark.real
def test_fuzz(shared: Path, tmp_path: Path) -> None:
    data = (shared / REAL).read_bytes()
    # The header, and rows around the first photos.
    part = data[: data.index(b"\n") + 1] + b"".join(data.splitlines(keepends=True)[3480:3520])
    outcomes = survives(dji_csv.read, part, tmp_path / "flight.csv", mutations_wanted())
    assert outcomes["whole"] > outcomes["refused"]
    assert outcomes["partial"] > 0


@pytest.mark.parametrize(
    ("rises", "photos"),
    [([14, 19, 29, 52, 59, 90, 92, 102], [14, 52, 90]), ([10, 17, 24, 31, 38], None), ([10, 25, 38, 78], None)],
)
def test_echoes_of_a_flag_are_dropped_and_a_fast_timer_is_kept(tmp_path, rises, photos):
    (found,) = read(tmp_path, HEADER, *(row(i, int(i in rises)) for i in range(110))).exposures
    assert (found.time_ns // 10**8).tolist() == (photos or rises)


@pytest.mark.parametrize(("off_deg", "turn_deg"), [(-12, 0), (178, 0), (0, 2)])
def test_only_a_gimbal_that_follows_the_aircraft_is_turned_to_the_compass(tmp_path, off_deg, turn_deg):
    lines = [row(i, yaw=f"{9 * i}", gyaw=f"{((9 + turn_deg) * i + off_deg) % 360}") for i in range(40)]
    found = rotation_from_quaternion(read(tmp_path, HEADER, *lines).attitudes[1].q_wxyz[10])
    assert found == pytest.approx(ned_from_frd(*np.radians([90 + 10 * turn_deg, -45, 0])))


_OSD = "OSD.flyTime [s],OSD.latitude,OSD.longitude,OSD.height [m],GIMBAL.yaw,GIMBAL.pitch"
_LITCHI = "time(millisecond),latitude,longitude,altitude(m),gimbalYawRaw,gimbalPitchRaw"
_DIALECTS = {
    "Litchi": (
        f"datetime(local),datetime(utc),isTakingVideo,{_LITCHI}",
        "2024-01-04 14:19:4{0}.5,2024-01-04 22:19:4{0}.5,1,{0}000,38.7,-121.1,20.5,1000,-450",
    ),
    "TXTlogToCSVtool": (
        f"CUSTOM.updateTime,CUSTOM.isVideo,{_OSD}",
        "2024/01/04 22:19:4{0}.5,Recording,{0},38.7,-121.1,20.5,100,-45",
    ),
    "Flight Reader": (
        f"CUSTOM.date [local],CUSTOM.updateTime [local],CAMERA.isVideo,{_OSD}",
        "1/4/2024,2:19:4{0}.50 PM,True,{0},38.7,-121.1,20.5,100,-45",
    ),
}


@pytest.mark.parametrize("is_saved_anew", [False, True])
@pytest.mark.parametrize("program", _DIALECTS)
def test_each_converter_gives_the_same_flight(tmp_path, program, is_saved_anew):
    header, line = _DIALECTS[program]
    if is_saved_anew:
        header, line = (
            header.replace(",", ";"),
            line.replace(",", ";").replace(".", ",").replace("2024-01-04", "04.01.2024"),
        )
    log = read(tmp_path, header, *map(line.format, range(6)))
    streams = select_streams(log).with_zone(8 * 3600 + 40.0)
    assert streams.utc_datetime(0) == BEGAN.replace(microsecond=500_000)
    assert (streams.positions.above_home_m[0], log.recordings) == (20.5, ((0, 5 * 10**9),))
    assert rotation_from_quaternion(streams.gimbal.q_wxyz[0]) == pytest.approx(ned_from_frd(*np.radians([100, -45, 0])))


def test_a_video_is_found_by_its_length_or_else_by_its_date(tmp_path):
    log = read(
        tmp_path, HEADER, *(row(i, time=f"{i}000", moment=f"2024-01-04 22:2{i // 60}:{i % 60:02}") for i in range(200))
    )
    log = replace(log, recordings=tuple((a * 10**9, b * 10**9) for a, b in ((10, 30), (50, 70), (100, 160))))

    def find_start_s(*lengths_s, created_s=np.nan):
        video = find_logged_video([VideoFile("a.mp4", None, one, created_s) for one in lengths_s], [log])
        fixes = video.subtitles.log.positions[0]
        return np.interp(1e9 * video.lead_s, fixes.time_ns, fixes.above_home_m) / FOOT_M

    assert find_start_s(60.0) == find_start_s(45.0, 15.0) == pytest.approx(100.0)
    assert find_start_s(20.0, created_s=BEGAN.timestamp() + 70.0 - 8 * 3600) == pytest.approx(50.0)
    with pytest.raises(MissingInformationError, match=r"DJI_20240104222010_.*DJI_20240104222050_"):
        find_start_s(20.0)
