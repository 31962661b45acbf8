"""Which source gives a photo its position, and the datum of its height."""

from pathlib import Path
from typing import Any

import pytest

from epitransfer.pipeline.core.errors import InputError
from tests.support.files.photo_files import GIMBAL, exif_block, vendor_packet, write_photo
from tests.support.ingesting import Recorder, ingest

NUMBERS = range(1, 7)
# Each source is this many steps of 1e-6 deg north and east, and of 0.1 m up.
XMP, MARK, EXIF, FILE = 0, 2.3, 11.7, 23.1


def place(n: int, steps: float) -> tuple[float, float, float]:
    return 37.5 + n * 1e-4 + steps * 1e-6, -78.3 + steps * 1e-6, 150.0 + steps / 10


def photo(folder: Path, n: int, *, exif: float = XMP, name: str = "DJI_{:04}", minute: int = 12, **tags: str) -> None:
    flown = dict(zip(("GpsLatitude", "GpsLongitude", "AbsoluteAltitude"), map(str, place(n, XMP)), strict=True))
    where = dict(zip(("latitude", "longitude", "altitude"), place(n, exif), strict=True))
    block = exif_block(place=where, taken=f"2024:06:01 08:{minute}:{3 * n:02}")
    all_tags = GIMBAL | flown | {"RelativeAltitude": "40", "RtkFlag": "16"} | tags
    write_photo(folder / f"{name.format(n)}.JPG", xmp=all_tags, exif=block)


def flight(folder: Path, **keys: Any) -> Path:
    for n in NUMBERS:
        photo(folder, n, **keys)
    return folder


def marks(folder: Path) -> Path:
    """06:12:00 UTC is second 540738 of its GPS week."""
    line = "{}\t{}.300400\t[2316]\t3,N\t0,E\t75,V\t{},Lat\t{},Lon\t{},Ellh\t1.0, 1.0, 2.0\t16,Q\n"
    (folder / "a.MRK").write_text("".join(line.format(n, 540738 + 3 * n, *place(n, MARK)) for n in NUMBERS))
    return folder / "a.MRK"


def listed(folder: Path, header: str = "image,latitude_deg,longitude_deg,ellipsoidal_m", last: int = 6) -> str:
    rows = ["photos\\DJI_{:04}.JPG,{},{},{}\n".format(n, *place(n, FILE)) for n in NUMBERS[:last]]
    (folder / "ppk.csv").write_text(header + "\n" + "".join(rows))
    return str(folder / "ppk.csv")


def assert_at(found: Recorder, steps: float) -> None:
    for n, row in zip(NUMBERS, found.rows("frames"), strict=True):
        assert (row["latitude_deg"], row["longitude_deg"]) == pytest.approx(place(n, steps)[:2], abs=3e-8)
        assert (row["height_m"], row["pitch_deg"]) == pytest.approx((place(n, steps)[2], -90), abs=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize(("best", "name"), [(XMP, "tags"), (MARK, ".MRK"), (EXIF, "EXIF"), (FILE, "ppk.csv")])
def test_order_of_trust(tmp_path: Path, best: float, name: str) -> None:
    flight(tmp_path, exif=EXIF if best >= EXIF else XMP)
    if best >= MARK:
        marks(tmp_path)
    found = ingest(tmp_path, **({"logs": listed(tmp_path)} if best == FILE else {}))
    assert_at(found, best)
    (source,) = found.known["position_sources"]
    assert name in source
    assert (found.rows("frames")[0]["time_source"] == "mrk") == (best >= MARK)
    assert not found.warnings


@pytest.mark.costly
@pytest.mark.parametrize("with_marks", [False, True])
def test_events_at_equal_intervals(tmp_path: Path, with_marks: bool) -> None:
    flight(tmp_path)
    if with_marks:
        marks(tmp_path)
    line = "2024/06/01 06:12:{}.300 {:.9f} {:.9f} {:.4f} 1 17 0.01 0.01 0.02\n"
    (tmp_path / "a_events.pos").write_text(
        "% (lat/lon/height=WGS84/ellipsoidal)\n"
        "%  GPST latitude(deg) longitude(deg) height(m) Q ns sdn(m) sde(m) sdu(m)\n"
        + "".join(line.format(18 + 3 * n, *place(n, FILE)) for n in range(-2, 10))
    )
    found = ingest(tmp_path, logs=str(tmp_path / "a_events.pos"), positions_of="camera")
    assert_at(found, FILE)
    assert found.rows("frames")[0]["sigma_north_m"] < 0.02


def test_mixed_sources_are_named(tmp_path: Path) -> None:
    assert "1 from the tags. DJI_0006" in ingest(flight(tmp_path), logs=listed(tmp_path, last=5)).warnings[0]
    (tmp_path / "ppk.csv").unlink()
    file = marks(tmp_path)
    file.write_text(file.read_text()[:-30])
    assert "5 from the .MRK file, 1 from the tags" in ingest(tmp_path).warnings[0]


def test_swapped_columns_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="E-SITE-02"):
        ingest(flight(tmp_path), logs=listed(tmp_path, "image,longitude_deg,latitude_deg,ellipsoidal_m"))


@pytest.mark.costly
@pytest.mark.parametrize("name", ["DJI_20240601081203_{:04}_MS_G", "DJI_{:03}0", "DJI_20240601081203_{:04}_V_point7"])
def test_marks_by_the_names_of_several_drones(tmp_path: Path, name: str) -> None:
    marks(flight(tmp_path, name=name))
    assert_at(ingest(tmp_path), MARK)


def test_marks_with_gps_time_in_the_tags_and_a_wrong_clock(tmp_path: Path) -> None:
    for n in NUMBERS:
        photo(tmp_path, n, minute=17, UTCAtExposure=f"2024-06-01T06:12:{18 + 3 * n}.3004")
    marks(tmp_path)
    assert_at(ingest(tmp_path), MARK)


def test_the_geoid_is_not_added_to_rtk_heights(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path), height_datum="egm96", geoid=48.0)
    assert_at(found, XMP)
    assert "6 photos are ellipsoidal" in found.warnings[0]


def test_a_correction_as_large_as_a_geoid_has_no_known_datum(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path, AbsoluteAltitude="117"))
    assert (found.known["height_datum"], found.rows("frames")[0]["height_m"]) == ("unknown", 150)
    stated = ingest(tmp_path, height_datum="egm96", geoid=-33.0)
    assert (stated.rows("frames")[0]["height_m"], stated.warnings) == (117, [])


@pytest.mark.parametrize(("vertical", "height_m"), [("ellipsoidal", 150), ("EPSG:5703", 117)])
def test_accuracy_and_datums_in_camera_tags(tmp_path: Path, vertical: str, height_m: float) -> None:
    tags = {"Yaw": "0", "Pitch": "0", "Roll": "0", "GPSXYAccuracy": "2/100", "GPSZAccuracy": "0.04"}
    tags |= {"IMUYawAccuracy": "10", "IMUPitchAccuracy": "2", "IMURollAccuracy": "2"}
    tags |= {"HorizCS": "EPSG:6318", "VertCS": vertical}
    write_photo(tmp_path / "a.JPG", xmp=vendor_packet({f"c:{name}": text for name, text in tags.items()}))
    found = ingest(tmp_path, geoid=-33.0)
    (row,) = found.rows("frames")
    assert (row["height_m"], row["height_datum"]) == (height_m, "ellipsoidal")
    assert [row[f"sigma_{name}"] for name in ("east_m", "up_m", "yaw_deg", "pitch_deg")] == [0.02, 0.04, 10, 2]
    assert found.known["origin"]["datum"] == "EPSG:6318"


@pytest.mark.costly
@pytest.mark.parametrize(
    ("kind", "stated", "step_m"),
    [("GpsFusionAlt", "auto", 0), ("GpsFusionAlt", "takeoff", -6), ("", "auto", -6), ("", "unknown", 0)],
)
def test_a_second_takeoff_six_metres_higher(tmp_path: Path, kind: str, stated: str, step_m: float) -> None:
    for n in NUMBERS:
        minute, above = (12, "40") if n < 4 else (30, "34")
        photo(tmp_path, n, minute=minute, RtkFlag="0", AltitudeType=kind, RelativeAltitude=above)
    found = ingest(tmp_path, height_datum=stated)
    assert found.rows("frames")[-1]["height_m"] - found.rows("frames")[0]["height_m"] == step_m
    assert any("DJI_0004 on started 6.0 m higher" in text for text in found.warnings) == (stated != "unknown")


def test_missing_reference_tags(tmp_path: Path) -> None:
    block = exif_block()
    del block.get_ifd(0x8825)[1], block.get_ifd(0x8825)[3]
    write_photo(tmp_path / "a.JPG", exif=block)
    assert "hemisphere is unknown" in ingest(tmp_path).rows("frames")[0]["problem"]
    write_photo(tmp_path / "b.JPG", exif=block, xmp=GIMBAL | {"GpsLatitude": "+37.5", "GpsLongitude": "-78.3"})
    assert [(row["usable"], row["longitude_deg"]) for row in ingest(tmp_path).rows("frames")] == [(True, -78.3)] * 2


@pytest.mark.parametrize(("column", "added_m"), [("ellipsoidal_m", 0.0), ("altitude", 48.0)])
def test_a_stated_datum_is_used_or_contradicted_aloud(tmp_path: Path, column: str, added_m: float) -> None:
    table = listed(tmp_path, f"image,latitude_deg,longitude_deg,{column}")
    found = ingest(flight(tmp_path), logs=table, height_datum="egm96", geoid=48.0)
    assert found.rows("frames")[0]["height_m"] == pytest.approx(place(1, FILE)[2] + added_m)
    assert any("6 photos are ellipsoidal" in text for text in found.warnings) == (not added_m)


@pytest.mark.parametrize(("column", "stated"), [("altitude", "takeoff"), ("ellipsoidal_m", "local")])
def test_a_stated_datum_applies_to_the_only_heights_of_a_table(tmp_path: Path, column: str, stated: str) -> None:
    table = listed(tmp_path, f"image,latitude_deg,longitude_deg,{column}")
    found = ingest(flight(tmp_path), logs=table, height_datum=stated)
    assert_at(found, FILE)
    assert {(row["usable"], row["height_datum"]) for row in found.rows("frames")} == {(True, stated)}


def test_the_datum_of_a_table_wins_over_its_heights_above_takeoff(tmp_path: Path) -> None:
    table = Path(listed(tmp_path, "image,latitude_deg,longitude_deg,altitude"))
    header, *rows = table.read_text().splitlines()
    table.write_text("\n".join([f"{header},above_home_m", *(f"{row},40" for row in rows)]))
    found = ingest(flight(tmp_path), logs=str(table), positions_crs="EPSG:4326+5773", geoid=48.0)
    assert found.rows("frames")[0]["height_m"] == pytest.approx(place(1, FILE)[2] + 48.0)


def test_a_stated_datum_in_a_local_frame_is_reported(tmp_path: Path) -> None:
    rows = [f"DJI_{n:04}.JPG,{10 * n},0,30,1,0,0,0" for n in NUMBERS]
    (tmp_path / "poses.csv").write_text("\n".join(["image,x_m,y_m,z_m,qx,qy,qz,qw", *rows]))
    found = ingest(flight(tmp_path), logs=str(tmp_path / "poses.csv"), height_datum="egm96")
    assert any("egm96, but the poses are in a local frame" in text for text in found.warnings)
