"""Ingest as a whole: from folders of photos to the four tables."""

import json
import math
from datetime import UTC, datetime
from pathlib import Path
from shutil import copy

import numpy as np
import pytest
from PIL import Image
from PIL.TiffImagePlugin import IFDRational
from pydantic import ValidationError
from typer.testing import CliRunner

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, rotation_from_quaternion
from epitransfer.pipeline.ingest.inspection import advise, describe
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.readers.files import common_root, find_images, relative_to
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PositionAccuracy
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import pose_sigmas
from epitransfer.stages.commands.app import app
from epitransfer.stages.ingest import run
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo
from tests.support.ingesting import Recorder, flight, ingest


@pytest.mark.real
@pytest.mark.parametrize(
    ("folder", "photos", "usable", "datum", "source"),
    [
        ("sheffield_cross", 19, 19, "unknown", "EXIF"),
        ("mirafiori_p4m_rtk", 8, 8, "ellipsoidal", "DewarpData"),
        ("brighton_beach", 4, 4, "takeoff", "EXIF"),
        ("narrabeen_hover_gcp", 4, 1, "takeoff", "EXIF"),
    ],
)
def test_real_sets(shared: Path, *, folder: str, photos: int, usable: int, datum: str, source: str) -> None:
    found = ingest(shared / "data/photos" / folder)
    assert found.items == (photos, photos - usable)
    assert found.known["height_datum"] == datum
    good = [row for row in found.rows("frames") if row["usable"]]
    (camera,) = (row for row in found.rows("cameras") if row["camera_id"] == good[0]["camera_id"])
    assert camera["source"].startswith(source)
    assert {row["height_datum"] for row in good} == {datum}
    for row in good:
        assert math.dist((row["east_m"], row["north_m"], row["up_m"]), (0, 0, 0)) < 150.0
        assert math.hypot(*(row[f"q{part}"] for part in "wxyz")) == pytest.approx(1.0, abs=1e-12)


@pytest.mark.real
def test_real_rtk_sigmas_and_lens(shared: Path) -> None:
    found = ingest(shared / "data/photos/mirafiori_p4m_rtk")
    row = found.rows("frames")[0]
    assert row["sigma_east_m"] == 0.01053
    assert row["own_sigma_east_m"] ** 2 == pytest.approx(0.01053**2 / 2.0)
    assert row["sigma_up_m"] == 0.0205
    assert row["height_m"] == 349.58
    assert found.rows("cameras")[0]["distortion"][0] == -0.42275


def test_pose_of_a_flight_due_north(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path))
    rows = found.rows("frames")
    steps = np.diff([[row["east_m"], row["north_m"], row["up_m"]] for row in rows], axis=0)
    # 4.5e-5 degrees of latitude at 37.5 degrees are 4.995 m.
    assert steps == pytest.approx(np.array([[0.0, 4.9949, 1.0]] * 2), abs=1e-3)
    for row in rows:
        rotation = rotation_from_quaternion(np.array([row[f"q{part}"] for part in "wxyz"]))
        assert rotation == pytest.approx(enu_from_cam(0.0, -np.pi / 2, 0.0), abs=1e-5)
    assert found.known["origin"]["height_m"] == 41.0


def test_attitude_is_turned_from_the_cameras_north_to_the_origins(tmp_path: Path) -> None:
    """At 60 degrees north, 0.1 degrees of longitude apart, the two norths differ by 0.0866 degrees."""
    for n, longitude in enumerate((10.0, 10.1, 10.2)):
        block = exif_block(place={"latitude": 60.0, "longitude": longitude, "altitude": 100.0})
        write_photo(
            tmp_path / f"DJI_000{n}.JPG", xmp={**GIMBAL, "GimbalPitchDegree": "0", "RelativeAltitude": "50"}, exif=block
        )
    rows = ingest(tmp_path).rows("frames")
    axes = [rotation_from_quaternion(np.array([row[f"q{part}"] for part in "wxyz"]))[:, 2] for row in rows]
    headings = [math.degrees(math.atan2(axis[0], axis[1])) for axis in axes]
    assert headings == pytest.approx([0.0866, 0.0, -0.0866], abs=1e-3)
    assert [row["yaw_deg"] for row in rows] == [0.0, 0.0, 0.0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rtk", "relative", "stated", "datum", "first_m"),
    [
        (True, True, "auto", "ellipsoidal", 151.0),
        (False, True, "auto", "takeoff", 41.0),
        (False, False, "auto", "unknown", 151.0),
        (True, True, "takeoff", "takeoff", 41.0),
        (False, True, "ellipsoidal", "ellipsoidal", 151.0),
        (False, True, "egm96", "ellipsoidal", 151.0 - 33.25),
    ],
)
def test_heights(tmp_path: Path, *, rtk: bool, relative: bool, stated: str, datum: str, first_m: float) -> None:
    found = ingest(flight(tmp_path, rtk=rtk, relative=relative), height_datum=stated, geoid=-33.25)
    row = found.rows("frames")[0]
    assert (row["height_datum"], row["height_m"], row["usable"]) == (datum, first_m, True)
    assert found.known["height_datum"] == (stated if stated != "auto" else datum)


def test_an_orthometric_height_without_its_geoid_stays_as_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROJ_NETWORK", "OFF")
    found, logged = (ingest(flight(tmp_path), height_datum=datum) for datum in ("navd88", "local"))
    assert [row["height_m"] for row in found.rows("frames")] == [row["height_m"] for row in logged.rows("frames")]
    assert {row["height_datum"] for row in found.rows("frames")} == {"unknown"}
    assert found.known["height_datum"] == "navd88"


def test_the_minority_of_another_datum_is_left_out(tmp_path: Path) -> None:
    flight(tmp_path / "a", count=4)
    write_photo(tmp_path / "DJI_0009.JPG", xmp=GIMBAL)
    rows = {row["frame_id"]: row for row in ingest(tmp_path).rows("frames")}
    assert "its height is unknown, but the heights of this run are takeoff" in rows["DJI_0009"]["problem"]
    assert sum(row["usable"] for row in rows.values()) == 4


def test_a_stated_datum_that_does_not_exist_is_a_configuration_error() -> None:
    with pytest.raises(ValidationError, match="did you mean egm2008"):
        IngestConfig(photos="x", height_datum="egm2080")


def marks(folder: Path, offset_s: float = 0.0) -> None:
    """Marks of the flight above, in UTC two hours behind the photos' local time."""
    week, second = divmod(
        (datetime(2024, 6, 1, 6, 12, 0, tzinfo=UTC) - datetime(1980, 1, 6, tzinfo=UTC)).total_seconds(), 604800
    )
    lines = [
        f"{n}\t{second + 18 + n + offset_s:.6f}\t[{int(week)}]\t 3,N\t 0,E\t 75,V\t"
        f"{37.5 + n * 4.5e-5:.10f},Lat\t-78.3,Lon\t{117.0 + n:.3f},Ellh\t0.012, 0.011, 0.021\t50,Q"
        for n in (1, 2, 3)
    ]
    (folder / "flight.MRK").write_text("\n".join(lines))


def test_exposure_marks_are_used_where_they_agree(tmp_path: Path) -> None:
    marks(flight(tmp_path))
    found = ingest(tmp_path)
    row = found.rows("frames")[0]
    assert row["height_m"] == 118.0
    assert row["height_datum"] == "ellipsoidal"
    assert row["pose_source"] == "mrk position, xmp gimbal"
    assert row["time"] == datetime(2024, 6, 1, 6, 12, 1, tzinfo=UTC)
    assert (row["sigma_north_m"], row["sigma_east_m"], row["sigma_up_m"]) == (0.012, 0.011, 0.021)
    clocks = {clock["clock_id"]: clock for clock in found.rows("clocks")}
    assert clocks["flight.MRK"]["anchors"] == 3
    assert {track["stream"] for track in found.rows("tracks")} == {"photo", "mrk"}


def test_marks_with_other_times_need_the_same_places_or_the_offset(tmp_path: Path) -> None:
    marks(flight(tmp_path), offset_s=113.0)
    assert ingest(tmp_path).rows("frames")[0]["time_source"] == "mrk"
    (file := tmp_path / "flight.MRK").write_text(file.read_text().replace("-78.3,", "-78.30001,"))
    found = ingest(tmp_path)
    assert found.rows("frames")[0]["height_datum"] == "takeoff"
    assert found.warnings[0].endswith("--set ingest.clock_offset_s=-7087")
    assert "-7087 s apart" in {clock["clock_id"]: clock for clock in found.rows("clocks")}["flight.MRK"]["problem"]
    assert ingest(tmp_path, clock_offset_s=-7087).rows("frames")[0]["time_source"] == "mrk"


def test_a_damaged_mark_file_stops(tmp_path: Path) -> None:
    (flight(tmp_path) / "flight.MRK").write_text("1\tgarbage\n")
    with pytest.raises(InputError, match=r"flight\.MRK:1"):
        ingest(tmp_path)


def test_an_empty_mark_file_is_said(tmp_path: Path) -> None:
    (flight(tmp_path) / "flight.MRK").touch()
    assert "is empty" in ingest(tmp_path).warnings[0]


def test_clock_offset_moves_frames_and_not_the_log(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path), clock_offset_s=-7200.0)
    assert found.rows("frames")[0]["time"] == datetime(2024, 6, 1, 6, 12, 1, tzinfo=UTC)
    assert found.rows("tracks")[0]["time"] == datetime(2024, 6, 1, 8, 12, 1, tzinfo=UTC)
    assert found.rows("clocks")[0]["offset_s"] == -7200.0


def test_two_cameras_in_one_folder(tmp_path: Path) -> None:
    flight(tmp_path)
    write_photo(
        tmp_path / "OTHER_0001.JPG",
        xmp={**GIMBAL, "RelativeAltitude": "40"},
        exif=exif_block(model="FC220"),
        size=(64, 48),
    )
    found = ingest(tmp_path)
    assert sorted((row["width"], row["height"]) for row in found.rows("cameras")) == [(64, 48), (80, 60)]
    assert {row["camera_id"] for row in found.rows("frames")} == {row["camera_id"] for row in found.rows("cameras")}


@pytest.mark.slow
def test_a_copy_of_a_photo_is_left_out(small_flight: Path, tmp_path: Path) -> None:
    """Also one that another program saved again; but not photos that were taken at one place."""
    photos = sorted((small_flight / "photos").iterdir())[:3]
    for photo in photos:
        copy(photo, tmp_path)
    copy(photos[1], tmp_path / "copy.JPG")
    with Image.open(photos[2]) as image:
        image.save(tmp_path / "saved.JPG", quality=80, exif=image.getexif(), xmp=image.info["xmp"])
    for n in range(2):
        write_photo(tmp_path / f"still{n}.JPG", colour=(n, 90, 60))
    problems = {row["frame_id"]: row["problem"] for row in ingest(tmp_path).rows("frames")}
    assert f"{photos[1].name}, which is used instead" in problems["copy"]
    assert f"{photos[2].name}, which is used instead" in problems["saved"]
    assert sum("a copy of" in problem for problem in problems.values()) == 2


def test_a_calibration_file_wins(tmp_path: Path) -> None:
    calibration = tmp_path / "camera.yaml"
    calibration.write_text(
        "image_width: 80\nimage_height: 60\ncamera_matrix: {rows: 3, cols: 3, data: [70, 0, 40, 0, 71, 30, 0, 0, 1]}\n"
        "distortion_model: plumb_bob\ndistortion_coefficients: {rows: 1, cols: 5, data: [0.1, 0, 0, 0, 0]}\n"
    )
    config = IngestConfig(photos=str(flight(tmp_path / "photos")), camera=str(calibration))
    context = Recorder()
    run(config, context)  # type: ignore[arg-type]
    (camera,) = context.rows("cameras")
    assert (camera["fx"], camera["fy"], camera["distortion"][0]) == (70.0, 71.0, 0.1)
    assert camera["source"] == "calibration file camera.yaml"
    assert calibration in config.source_files()


def test_tables_do_not_depend_on_the_place_of_the_folder(tmp_path: Path) -> None:
    first, second = (ingest(flight(tmp_path / name / "photos")) for name in ("a", "b"))
    assert all(first.tables[name].equals(second.tables[name]) for name in first.tables)


@pytest.mark.parametrize(
    ("model", "fix", "datum", "whole", "own"),
    [
        ("FC6310", PositionAccuracy(), "unknown", (1.5, 1.5, 3.0), (0.053, 0.053, 0.053)),
        ("FC6310", PositionAccuracy(), "takeoff", (1.5, 1.5, 0.5), (0.053, 0.053, 0.053)),
        ("FC6310", PositionAccuracy(sigma_horizontal_m=2.1), "unknown", (2.1, 2.1, 3.0), (0.053, 0.053, 0.053)),
        ("FC6310R", PositionAccuracy(50, 0.01, 0.02, 0.03), "ellipsoidal", (0.01, 0.02, 0.03), (0.007, 0.014, 0.021)),
        ("FC6310R", PositionAccuracy(34, 0.5, 0.6, 0.9), "ellipsoidal", (0.5, 0.6, 0.9), (0.053, 0.053, 0.053)),
        ("FC6310R", PositionAccuracy(0, 0.5, 0.6, 0.9), "takeoff", (1.5, 1.5, 0.5), (0.053, 0.053, 0.053)),
        (
            "any",
            PositionAccuracy(None, None, None, None, 0.39, 0.39),
            "takeoff",
            (0.39, 0.39, 0.39),
            (0.053, 0.053, 0.053),
        ),
    ],
)
def test_sigmas(
    model: str, fix: PositionAccuracy, datum: str, whole: tuple[float, ...], own: tuple[float, ...]
) -> None:
    sigmas = pose_sigmas(model, fix, datum)
    assert sigmas.position_m == whole
    assert sigmas.own_position_m == pytest.approx(own, abs=3e-4)
    assert all(a <= b for a, b in zip(sigmas.own_attitude_deg, sigmas.attitude_deg, strict=True))


def test_the_photos_own_error_estimate_is_read(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path, gps={31: IFDRational(7, 2)}))
    assert found.rows("frames")[0]["sigma_east_m"] == 3.5


def test_globs_lists_and_hidden_files(tmp_path: Path) -> None:
    flight(tmp_path / "100MEDIA")
    (tmp_path / "100MEDIA" / "._DJI_0001.JPG").write_bytes(b"not a photo")
    (tmp_path / "100MEDIA" / "notes.txt").write_text("x")
    assert len(find_images(str(tmp_path))) == 3
    assert len(find_images([str(tmp_path / "*" / "DJI_000[12].JPG"), str(tmp_path / "100MEDIA" / "DJI_0001.JPG")])) == 2
    root = common_root(find_images(str(tmp_path)))
    assert root == str(tmp_path / "100MEDIA")
    assert relative_to(str(tmp_path / "100MEDIA" / "DJI_0001.JPG"), root) == "DJI_0001.JPG"


def test_photos_behind_a_url(tmp_path: Path) -> None:
    local = ingest(flight(tmp_path))
    photos = {photo: photo.stat().st_mtime_ns for photo in tmp_path.iterdir()}
    remote = ingest(f"file://{tmp_path}")
    assert remote.tables["frames"].equals(local.tables["frames"])
    # The others do not belong to this run.
    ingest(f"file://{tmp_path}/DJI_000[12].JPG")
    assert {photo: photo.stat().st_mtime_ns for photo in tmp_path.iterdir()} == photos


@pytest.mark.costly
def test_inspect(tmp_path: Path) -> None:
    marks(flight(tmp_path))
    (tmp_path / "DJI_0004.JPG").touch()
    result = CliRunner().invoke(app, ["inspect", "--json", str(tmp_path)])
    assert result.exit_code == 0, result.output
    photos, exposures = json.loads(result.output)["sources"]
    assert (photos["photos"], photos["usable"], photos["height_datum"]) == (4, 3, "takeoff")
    assert photos["problems"][0]["example"].endswith("DJI_0004.JPG")
    assert exposures["exposures"] == 3
    text = CliRunner().invoke(app, ["inspect", str(tmp_path)]).output
    assert "gimbal_pitch_deg    -90 .. -90" in text


@pytest.mark.slow
def test_inspect_ends_with_the_next_command(small_flight: Path) -> None:
    bare, log = str(small_flight / "bare"), str(small_flight / "logs" / "flight.BIN")
    photos = str(small_flight / "photos")
    said = {
        (photos,): f"ready: epitransfer run --photos {photos} --out RUN",
        (bare, log): f"ready: epitransfer run --photos {bare} --logs {log} --out RUN",
        (bare,): f"ready: epitransfer run --photos {bare} --out RUN",
        (log,): f"missing: photos. Add their folder: epitransfer run --photos FOLDER --logs {log} --out RUN",
        (f"{photos}/DJI_0001.JPG",): "missing: at least 2 usable photos",
    }
    for sources, expected in said.items():
        assert advise([item for source in sources for item in describe(source)])[-1] == expected


@pytest.mark.real
def test_inspect_tiles(shared: Path) -> None:
    result = CliRunner().invoke(app, ["inspect", "--json", str(shared / "data/photos/brighton_beach/model.laz")])
    (tile,) = json.loads(result.output)["sources"]
    assert tile["points"] == 940393
    assert "unknown vertical datum" in tile["problem"]


def test_origin_does_not_depend_on_order(tmp_path: Path) -> None:
    origin = ingest(flight(tmp_path)).known["origin"]
    assert EnuFrame(**origin) == EnuFrame(37.50009, -78.3, 41.0)
