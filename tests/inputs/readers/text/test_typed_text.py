"""Files as people type and save them give the result of the clean file, or a message with the cause."""

import re
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.text.control_points import ControlPoint, parse_control_points
from epitransfer.pipeline.inputs.readers.text.typed_text import parse_date_time, parse_degrees, parse_number

POSITIONS = "image,lat,lon,alt\n" + "".join(f"é{k},37.500{k},-78.3125,151.25\n" for k in (1, 2, 3))
AIRDATA = "time(millisecond),datetime(utc),latitude,longitude,altitude_above_seaLevel(m)\n" + "".join(
    f"{k}000,2024-06-01T15:00:0{k},37.500{k},-78.3125,151.25\n" for k in (1, 2, 3)
)
SUBTITLES = "".join(
    f"{k}\n00:00:0{k},000 --> 00:00:0{k},900\n[latitude: 37.500{k}] [longitude: -78.3125] [abs_alt: 151.25]\n\n"
    for k in (1, 2, 3)
)
CONTROL = "x,y,z,column,row,image,name\n" + "".join(f"73866{k}.5,4153830.5,151.25,9.5,7,a.jpg,P{k}\n" for k in (1, 2))
CHANGES: dict[str, Callable[[str], str]] = {
    "decimal commas": lambda text: re.sub(r"\.(?=\d)", ",", text.replace(",", ";")),
    "tabs": lambda text: text.replace(",", "\t"),
    "spaces": lambda text: text.replace(",", "   "),
    "quotes": lambda text: re.sub(r"[^,\n]+", r'"\g<0>"', text),
    "empty rows and cells": lambda text: text.replace("\n", ",\n,,,\n \n"),
    "header as comment": lambda text: "# " + text,
    "reversed": lambda text: "".join(",".join(line.split(",")[::-1]) + "\n" for line in text.splitlines()),
    "minus sign": lambda text: text.replace(",-", ",\u2212"),
    "no line break": str.rstrip,
}


def read(folder: Path, text: str, encoding: str = "utf-8") -> FlightLog:
    (folder / "a.txt").write_bytes(text.encode(encoding))
    return read_log(str(folder / "a.txt"))


def rows(log: FlightLog) -> list[tuple[float, float, float]]:
    (found,) = log.positions
    return list(zip(found.latitude_deg, found.longitude_deg, found.amsl_m, strict=True))


CLEAN = [(latitude, -78.3125, 151.25) for latitude in (37.5001, 37.5002, 37.5003)]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"])
@pytest.mark.parametrize("end", ["\r\n", "\r"])
def test_encodings_and_line_ends(tmp_path: Path, encoding: str, end: str) -> None:
    for text in (AIRDATA, SUBTITLES, POSITIONS):
        log = read(tmp_path, text.replace("\n", end), encoding)
        assert (rows(log), log.losses) == (CLEAN, ())
    assert log.positions[0].image_names[0] == "é1"
    (tmp_path / "cameras.txt").write_bytes(f"# Cameras{end}1 PINHOLE 640 480 500 500 320 240{end}".encode(encoding))
    (tmp_path / "images.txt").write_bytes(f"# Images{end}1 1 0 0 0 1 2 3 1 a\\é.jpg{end}{end}".encode(encoding))
    (tmp_path / "georeference.json").write_bytes(f'{{"axes": "metres"}}{end}'.encode(encoding))
    model = read_log(str(tmp_path))
    assert (model.poses[0].image_names, model.losses) == (("a/é.jpg",), ())


@pytest.mark.parametrize("change", CHANGES)
def test_ways_to_save_a_table(tmp_path: Path, change: str) -> None:
    for text in (POSITIONS, AIRDATA):
        log = read(tmp_path, "Flight 1: image latitude and longitude\n\n" + CHANGES[change](text))
        assert (rows(log), log.losses) == (CLEAN, ())
    found = parse_control_points(f"Survey\nEPSG:32617;;\n{CHANGES[change](CONTROL)}".encode("utf-16"))
    assert found.points[1] == ControlPoint("P2", (738662.5, 4153830.5, 151.25))
    assert (found.crs.to_epsg(), found.image_points[0].u_px, found.losses) == (32617, 9.5, ())


@pytest.mark.parametrize("header", ["Altitude (ft)", "height_feet", "Height (ft MSL)", "alt\n,deg,deg,ft"])
def test_heights_in_feet(tmp_path: Path, header: str) -> None:
    assert rows(read(tmp_path, POSITIONS.replace("alt", header)))[0][2] == 151.25 * 0.3048


@pytest.mark.parametrize("text", [POSITIONS, AIRDATA, SUBTITLES], ids=["positions", "airdata", "subtitles"])
def test_a_cut_never_gives_a_wrong_number(tmp_path: Path, text: str) -> None:
    for end in range(text.rindex("37.5"), text.rindex("151.25") + 6):
        log = read(tmp_path, text[:end])
        assert rows(log) == CLEAN[:2], text[:end]
        assert log.losses


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("151.25", "151,25", "5 columns instead of 4"),
        ("151.25", "-9999", "impossible height"),
        ("151.25", "151 kg", "'151 kg' is not a number"),
        ("151.25", '"1,512"', "thousands separator"),
        ("37.5001", "375001", "no latitude"),
        ("alt", "alt (chains)", "chains in column 4"),
        ("alt", "Hoehe", "not used: Hoehe"),
        ("alt", "lat", "same name"),
    ],
)
def test_nothing_is_dropped_silently(tmp_path: Path, old: str, new: str, message: str) -> None:
    try:
        said = " ".join(read(tmp_path, POSITIONS.replace(old, new, 1)).losses)
    except InputError as error:
        said = str(error)
    assert message in said


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("time,GPSLatitude,GPSLatitudeRef,GPSLongitude,GPSLongitudeRef,alt", "47,North,8,West,400"),
        ("time,latitude,longitude,latitude_deg,longitude_deg,amsl_m,name", "1,2,47,-8,400,drone"),
        ("time,lat,lon,height,altitude", "47,-8,50,400"),
    ],
)
def test_columns_beside_those_of_the_position(tmp_path: Path, header: str, row: str) -> None:
    assert rows(read(tmp_path, f"{header}\n1,{row}\n2,{row}\n")) == [(47, -8, 400)] * 2


def test_angles_of_an_unknown_convention_and_windows_paths(tmp_path: Path) -> None:
    log = read(tmp_path, "image,lat,lon,alt,Yaw,Pitch,Roll\nC:\\a b\\c.jpg,47,8,400,30,-19,0\n")
    assert (log.attitudes, log.positions[0].image_names) == ((), ("C:/a b/c.jpg",))
    assert "yaw_deg" in log.losses[0]


@pytest.mark.parametrize(
    ("name", "cell"), [("time_utc", "2024-06-01 15:00:00"), ("time_ms", "1717254000000"), ("time_ns", "1717254e12")]
)
def test_units_of_time(tmp_path: Path, name: str, cell: str) -> None:
    assert read(tmp_path, f"{name},lat,lon,alt\n{cell},47,8,4\n").positions[0].time_ns[0] == 1717254000 * 10**9


@pytest.mark.parametrize(("old", "new", "cause"), [(r":0\d,", ",", "no seconds"), ("2024-06-01T", "6/1/2024 ", "YYYY")])
def test_dates_that_a_spreadsheet_spoiled(tmp_path: Path, old: str, new: str, cause: str) -> None:
    clock = read(tmp_path, re.sub(old, new, AIRDATA)).time_base
    assert cause in clock.problem
    assert not len(clock.anchor_utc_ns)


def test_numbers_angles_and_dates() -> None:
    assert {parse_number(text) for text in ("1,234.5", "1.234,5", "1\u00a0234,5", "1'234.5", "1.2345E+03")} == {1234.5}
    assert {parse_degrees(text, "ew") for text in ("78°22'30\"W", "W 78 22.5", "-78:22:30", "78,375° W")} == {-78.375}
    dates = ("13.6.2024 15:00:20", "6/13/2024 3:00:20 PM", "13/06/2024 15:00:20", "2024:06:13 15:00:20")
    assert set(map(parse_date_time, dates)) == {datetime.fromisoformat("2024-06-13 15:00:20")}
    with pytest.raises(ValueError, match="not a number"):
        parse_number("37.500.099")


@pytest.mark.parametrize(
    ("row", "image", "name"),
    [
        ("{k}\t2\t3\t4\t5\ta.jpg\t\tCHK-{k}", "a.jpg", "CHK-1"),
        ("{k}\t2\t3\t4\t5\ta.jpg CHK-{k}", "a.jpg", "CHK-1"),
        ("{k}\t2\t3\t4\t5\tDay 1/a.jpg", "Day 1/a.jpg", "point 1"),
        ("{k} 2 3 4 5 Flight 2 day 1/a.jpg GCP {k}", "Flight 2 day 1/a.jpg", "GCP 1"),
    ],
)
def test_spaces_and_tabs_in_control_points(row: str, image: str, name: str) -> None:
    found = parse_control_points(f"EPSG:32617\n{row.format(k=1)}\n{row.format(k=2)}\n".encode())
    assert (found.image_points[0].image, found.points[0].name, found.losses) == (image, name, ())


def test_a_control_point_without_height_is_left_out_by_name() -> None:
    found = parse_control_points(b"EPSG:32617\n1 2 NaN 4 5 a.jpg A\n2 2 3 4 5 a.jpg B\n2 2 3 4")
    assert (found.points, found.image_points[0].point_index) == ((ControlPoint("B", (2, 2, 3)),), 0)
    assert found.losses == ("line 4 is cut off and was left out", "control points without a height were left out: A")


def test_accuracies_of_control_points() -> None:
    header = "EPSG:32617\nx y z column row image name sigma_horizontal_m sigma_vertical_cm\n"
    found = parse_control_points(f"{header}1 2 3 4 5 a.jpg A 1 0.01 2\n2 2 3 4 5 a.jpg B\n".encode())
    assert found.points == (ControlPoint("A 1", (1, 2, 3), 0.01, 0.02), ControlPoint("B", (2, 2, 3)))
    assert "need a header" in parse_control_points(b"EPSG:32617\n1 2 3 4 5 a.jpg A 0.01 0.02\n").losses[0]
