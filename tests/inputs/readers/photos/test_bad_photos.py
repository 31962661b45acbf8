"""Photos that are none: a row with its reason, or the contract's error that names the file and the remedy."""

import json
import os
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from epitransfer.pipeline.core.errors import InputError, ResourceError
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files.bad_photos import BAD
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo
from tests.support.ingesting import flight, ingest


@pytest.mark.slow
@pytest.mark.parametrize("name", BAD)
def test_a_bad_photo_is_a_row_with_its_reason(tmp_path: Path, name: str) -> None:
    write, reason = BAD[name]
    write(flight(tmp_path) / "BAD_0001.JPG")
    found = ingest(tmp_path)
    row = next(row for row in found.rows("frames") if row["frame_id"] == "BAD_0001")
    assert not row["usable"]
    assert reason in row["problem"]
    assert ":" in row["problem"], "a reason has a remedy"
    assert found.items == (4, 1)
    assert "BAD_0001.JPG" in found.warnings[0]


def test_only_bad_photos_still_give_tables(tmp_path: Path) -> None:
    for name, (write, _) in BAD.items():
        write(tmp_path / f"{name}.JPG")
    found = ingest(tmp_path)
    assert found.items == (len(BAD), len(BAD))
    # The photos that only lack their attitude have a place.
    assert found.known["origin"]["latitude_deg"] == 37.5
    assert found.tables["frames"].num_rows == len(BAD)


@pytest.mark.parametrize("make", [lambda _: None, lambda path: path.mkdir(), lambda path: path.touch()])
def test_no_photos_at_all(tmp_path: Path, make: object) -> None:
    folder = tmp_path / "flight"
    make(folder)  # type: ignore[operator]
    with pytest.raises(InputError, match="flight") as caught:
        ingest(folder) if not folder.is_file() else ingest(tmp_path / "flight" / "photos")
    assert caught.value.exit_code == 3
    assert caught.value.hint
    if not folder.is_file():
        with pytest.raises(InputError):
            IngestConfig(photos=str(folder)).source_files()


def test_a_file_name_that_is_no_utf8(tmp_path: Path) -> None:
    flight(tmp_path)
    (tmp_path / "DJI_0002.JPG").rename(tmp_path / os.fsdecode(b"Fl\xfcgel_0002.JPG"))
    found = ingest(tmp_path)
    assert found.items == (3, 1)
    (row,) = (row for row in found.rows("frames") if not row["usable"])
    assert (row["frame_id"], row["image"]) == ("Fl\\xfcgel_0002", "Fl\\xfcgel_0002.JPG")
    assert "rename" in row["problem"]
    json.dumps(found.known, ensure_ascii=False).encode()


def test_a_folder_whose_name_is_no_utf8_is_a_configuration_error(tmp_path: Path) -> None:
    with pytest.raises(ValidationError, match="rename the file or folder"):
        IngestConfig(photos=str(tmp_path / os.fsdecode(b"Fl\xfcge")))


@pytest.mark.parametrize("year", ["0001", "9999"])
def test_a_date_that_no_clock_shows(tmp_path: Path, year: str) -> None:
    """With a zone the year 1 lies before the first date there is."""
    flight(tmp_path)
    block = exif_block(taken=f"{year}:01:01 00:00:00", x9011="+05:00", x9010="+05:00")
    write_photo(tmp_path / "DJI_0004.JPG", xmp={**GIMBAL, "RelativeAltitude": "+44"}, exif=block)
    row = ingest(tmp_path).rows("frames")[3]
    assert row["usable"]
    assert row["time"] is None
    assert f"{year}:01:01" in row["problem"]


def test_a_path_longer_than_the_system_takes(tmp_path: Path) -> None:
    for name in ("x" * 300 + ".JPG", "x" * 300 + "/*.JPG"):
        with pytest.raises(InputError, match=r"too long|no such file") as caught:
            ingest(tmp_path / name)
        assert caught.value.exit_code == 3


@pytest.mark.parametrize("kind", ["file", "folder"])
def test_no_permission(tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = flight(tmp_path / "photos")
    blocked = folder if kind == "folder" else folder / "DJI_0002.JPG"
    if os.geteuid() == 0:
        # The superuser may read everything; the refusal is simulated where it would come from.
        def refuse(self: Path, *_: object, **__: object) -> object:
            if self == blocked:
                raise PermissionError(13, "Permission denied", str(self))
            return original(self, *_, **__)

        name = "iterdir" if kind == "folder" else "open"
        original = getattr(Path, name)
        monkeypatch.setattr(Path, name, refuse)
    else:
        blocked.chmod(0)
    with pytest.raises(ResourceError, match=blocked.name) as caught:
        ingest(folder)
    blocked.chmod(0o700)
    assert caught.value.exit_code == 6


def test_one_photo_alone(tmp_path: Path) -> None:
    found = ingest(flight(tmp_path, count=1) / "DJI_0001.JPG")
    assert found.items == (1, 0)
    assert found.rows("frames")[0]["image"] == "DJI_0001.JPG"


def test_all_photos_from_one_spot(tmp_path: Path) -> None:
    for n in range(3):
        write_photo(tmp_path / f"DJI_000{n}.JPG", colour=(n, 90, 60))
    rows = ingest(tmp_path).rows("frames")
    assert len({(row["east_m"], row["north_m"], row["up_m"]) for row in rows}) == 1


@pytest.mark.slow
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.data())
def test_damaged_bytes_never_raise(tmp_path: Path, data: st.DataObject) -> None:
    """A photo with any of its bytes changed is read or judged."""
    path = tmp_path / "DJI_0001.JPG"
    block = exif_block(maker={"CameraYaw": 1.0, "CameraPitch": -2.0, "CameraRoll": 0.0})
    content = bytearray(write_photo(path, exif=block).read_bytes())
    for _ in range(data.draw(st.integers(1, 12))):
        content[data.draw(st.integers(0, len(content) - 1))] = data.draw(st.integers(0, 255))
    path.write_bytes(content)
    record = read_photo(str(path))
    assert record.frame_id == "DJI_0001"
    assert record.problem or record.camera is not None
