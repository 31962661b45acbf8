"""Attitudes, velocities and times of photos that are not DJI's usual ones, and attitudes that are no measurement."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.inputs.readers.files import time_in_name
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord, read_photo
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo
from tests.support.ingesting import ingest
from tests.support.real_data import optional

PIX4D, SENSEFLY = "http://pix4d.com/camera/1.0/", "http://ns.sensefly.com/sensefly/1.0/"


def packet(namespace: str, **tags: str) -> bytes:
    inner = "".join(f"<v:{name}>{value}</v:{name}>" for name, value in tags.items())
    return (
        '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
        f'<rdf:Description xmlns:v="{namespace}">{inner}</rdf:Description></rdf:RDF></x:xmpmeta>'
    ).encode()


def read(folder: Path, xmp: bytes | dict[str, str] | None, name: str = "IMG_0001.JPG", **exif: object) -> PhotoRecord:
    block = exif_block(**exif)  # type: ignore[arg-type]
    return read_photo(str(write_photo(folder / name, xmp=xmp, exif=block)))


def axes(record: PhotoRecord) -> tuple[np.ndarray, np.ndarray]:
    """Where the camera looks, and where the top of the image is: east, north, up."""
    assert record.attitude is not None
    angles = np.radians((record.attitude.yaw_deg, record.attitude.pitch_deg, record.attitude.roll_deg))
    rotation = enu_from_cam(*angles)
    return rotation[:, 2], -rotation[:, 1]


@pytest.mark.parametrize(
    ("namespace", "names"),
    [(PIX4D, ("Yaw", "Pitch", "Roll")), (SENSEFLY, ("Heading", "PitchAngle", "RollAngle"))],
)
def test_a_camera_that_looks_down_the_body(tmp_path: Path, namespace: str, names: tuple[str, str, str]) -> None:
    def axes_at(yaw: float, pitch: float, roll: float) -> tuple[np.ndarray, np.ndarray]:
        tags = dict(zip(names, map(str, (yaw, pitch, roll)), strict=True))
        return axes(read(tmp_path, packet(namespace, **tags)))

    looks, top = axes_at(0.0, 0.0, 0.0)
    assert looks == pytest.approx([0.0, 0.0, -1.0], abs=1e-9)
    assert top == pytest.approx([0.0, 1.0, 0.0], abs=1e-9)
    assert axes_at(90.0, 0.0, 0.0)[1] == pytest.approx([1.0, 0.0, 0.0], abs=1e-9)
    # Nose up: the camera looks ahead. Right wing down: it looks to the left.
    sine, cosine = np.sin(np.radians(10.0)), np.cos(np.radians(10.0))
    assert axes_at(0.0, 10.0, 0.0)[0] == pytest.approx([0.0, sine, -cosine], abs=1e-9)
    assert axes_at(0.0, 0.0, 10.0)[0] == pytest.approx([-sine, 0.0, -cosine], abs=1e-9)


def test_attitudes_of_a_fixed_wing_have_honest_sigmas(tmp_path: Path) -> None:
    tags = packet(SENSEFLY, Heading="54.9", PitchAngle="10.9", RollAngle="-2.0", Height="72.6")
    for n in range(3):
        write_photo(tmp_path / f"IMG_{n}.JPG", xmp=tags, exif=exif_block(model="ELPH"), colour=(n, 90, 60))
    row = ingest(tmp_path).rows("frames")[0]
    assert row["above_takeoff_m"] == 72.6
    assert 3.0 <= row["own_sigma_roll_deg"] <= row["sigma_yaw_deg"] <= 6.0
    assert row["own_sigma_east_m"] == row["own_sigma_up_m"] == 1.2


def test_velocity_is_east_north_up(tmp_path: Path) -> None:
    speeds = {"FlightXSpeed": "+3.0", "FlightYSpeed": "-1.5", "FlightZSpeed": "+0.2"}
    write_photo(tmp_path / "DJI_0001.JPG", xmp=GIMBAL | speeds)
    row = ingest(tmp_path).rows("frames")[0]
    assert [row[f"velocity_{axis}_m_s"] for axis in ("east", "north", "up")] == [-1.5, 3.0, -0.2]


@pytest.mark.parametrize("behind", [b"xml:XMP=", b""])
def test_packets_in_unusual_places(tmp_path: Path, behind: bytes) -> None:
    tags = packet(PIX4D, Yaw="90", Pitch="0", Roll="0")
    if behind:
        record = read(tmp_path, behind + tags)
    else:
        # In a comment segment, not in the usual one.
        path = write_photo(tmp_path / "IMG_0001.JPG", xmp=None)
        data = path.read_bytes()
        path.write_bytes(data[:2] + b"\xff\xfe" + (len(tags) + 2).to_bytes(2, "big") + tags + data[2:])
        record = read_photo(str(path))
    assert not record.problem
    assert axes(record)[1] == pytest.approx([1.0, 0.0, 0.0], abs=1e-9)


def test_the_focal_plane_gives_the_focal_length(tmp_path: Path) -> None:
    """A compact camera without a 35 mm equivalent; the photo was reduced from 4000 px."""
    lens = {"x920A": 4.3, "xA405": None, "xA20E": 1_000_000 / 61, "xA210": 2, "xA002": 4000, "xA003": 3000}
    record = read(tmp_path, GIMBAL, model="PowerShot", **lens)
    assert record.camera is not None
    assert record.camera.camera.fx == pytest.approx(4.3 / 6.198 * 80.0, rel=1e-3)


@pytest.mark.parametrize(
    ("name", "second", "source"),
    [
        ("2018080501004480Z", 44.80, "file name"),
        ("IMG_20180805_010044", 44.0, "file name (zone unknown)"),
        ("PXL_20180805_010044123", 44.123, "file name (zone unknown)"),
        ("2018-08-05T01-00-44.5Z", 44.5, "file name"),
        ("DJI_20180805010044_0001_V", 44.0, "file name (zone unknown)"),
    ],
)
def test_times_in_file_names(name: str, second: float, source: str) -> None:
    found, stated = time_in_name(name)
    assert stated == source
    assert found is not None
    assert (found - datetime(2018, 8, 5, 1, 0, tzinfo=UTC)).total_seconds() == pytest.approx(second)


@pytest.mark.parametrize("name", ["DJI_0001", "IMG_20181305_010044", "20180805", "120180805010044", "IMG_2018_0805"])
def test_names_without_a_time(name: str) -> None:
    assert time_in_name(name) == (None, "")


def test_the_time_of_the_exposure_wins_over_the_name(tmp_path: Path) -> None:
    assert read(tmp_path, GIMBAL, "20180805_010044.JPG").time_source.startswith("exif")


# --- attitudes that are no measurement ---

ZERO = {"GimbalYawDegree": "0.00", "GimbalPitchDegree": "0.00", "GimbalRollDegree": "0.00"}


def turning_flight(folder: Path, gimbal: dict[str, str], headings: list[float], *, tagged: bool = True) -> Path:
    """Photos 10 m apart along a path with these headings."""
    folder.mkdir()
    place = np.array([37.5, -78.3])
    for n, heading in enumerate(headings):
        tags = gimbal | ({"FlightYawDegree": f"{heading:.1f}"} if tagged else {}) | {"RelativeAltitude": "40"}
        where = {"latitude": place[0], "longitude": place[1], "altitude": 150.0}
        exif = exif_block(place=where, taken=f"2024:06:01 08:12:{n:02d}")
        write_photo(folder / f"DJI_{n:04d}.JPG", xmp=tags, exif=exif, colour=(n, 90, 60))
        place += 9e-5 * np.array([np.cos(np.radians(heading)), np.sin(np.radians(heading)) / np.cos(np.radians(37.5))])
    return folder


@pytest.mark.costly
@pytest.mark.parametrize("gimbal", [ZERO, GIMBAL], ids=["all zero", "constant"])
@pytest.mark.parametrize("tagged", [True, False], ids=["heading in the tags", "heading from the positions"])
def test_a_constant_attitude_of_a_turning_drone_is_refused(
    tmp_path: Path, gimbal: dict[str, str], *, tagged: bool
) -> None:
    photos = turning_flight(
        tmp_path / "photos", gimbal, [0.0, 0.0, 0.0, 45.0, 90.0, 180.0, 180.0, 180.0], tagged=tagged
    )
    with pytest.raises(MissingInformationError) as caught:
        ingest(photos)
    assert "the same in all photos" in caught.value.found
    assert "the drone's direction differs" in caught.value.found
    assert "--set ingest.logs=FILE" in caught.value.hint


def test_a_constant_attitude_in_straight_flight_is_used(tmp_path: Path) -> None:
    assert ingest(turning_flight(tmp_path / "photos", GIMBAL, [10.0, 12.0, 9.0, 11.0])).items == (4, 0)


def test_a_log_replaces_an_attitude_that_was_not_measured(tmp_path: Path) -> None:
    photos = turning_flight(tmp_path / "photos", ZERO, [0.0, 90.0, 180.0])
    lines = ["image,latitude_deg,longitude_deg,ellipsoidal_m,yaw_deg,pitch_deg,roll_deg"]
    lines += [f"DJI_{n:04d}.JPG,{37.5 + 1e-4 * n},-78.3,150,{90 * n},-90,0" for n in range(3)]
    (tmp_path / "poses.csv").write_text("\n".join(lines) + "\n")
    assert ingest(photos, logs=str(tmp_path / "poses.csv")).items == (3, 0)


# --- messages that name the cause ---


def test_a_list_of_positions_without_attitudes_says_so(tmp_path: Path) -> None:
    for n in range(3):
        write_photo(tmp_path / f"IMG_{n:04d}.JPG", xmp=None, colour=(n, 90, 60))
    lines = ["image,latitude_deg,longitude_deg,ellipsoidal_m"]
    lines += [f"IMG_{n:04d}.JPG,{37.5 + 1e-4 * n},-78.3,150" for n in range(3)]
    (tmp_path / "poses.csv").write_text("\n".join(lines) + "\n")
    problem = ingest(tmp_path, logs=str(tmp_path / "poses.csv")).rows("frames")[0]["problem"]
    assert "has no entry for this photo" not in problem
    assert "add the columns yaw_deg, pitch_deg, roll_deg" in problem


@pytest.mark.real
def test_photos_without_a_time_are_not_told_to_bring_a_log(shared: Path, tmp_path: Path) -> None:
    flight = shared / "data/flights/cuav_fixedwing_tlog"
    keys = {
        "logs": str(flight / "flight.tlog"),
        "camera": str(optional(flight / "camera.yaml")),
        "mount": {"pitch_deg": -90.0},
    }
    source = next(flight.glob("*.jpg"))
    (tmp_path / "photo.jpg").write_bytes(source.read_bytes())
    problem = ingest(tmp_path / "photo.jpg", **keys).rows("frames")[0]["problem"]
    assert "add a flight log" not in problem
    assert "the photo has no time" in problem
    # The advice works.
    (tmp_path / "20180805_010048Z.jpg").write_bytes(source.read_bytes())
    assert ingest(tmp_path / "20180805_010048Z.jpg", **keys).items == (1, 0)


@pytest.mark.real
def test_a_real_fixed_wing_needs_no_setting(shared: Path) -> None:
    found = ingest(shared / "data/flights/seneca_fixedwing")
    assert found.items == (14, 0)
    assert found.rows("cameras")[0]["fx"] == pytest.approx(2500.0, rel=0.01)
