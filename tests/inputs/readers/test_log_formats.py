"""Which file is a log, what a folder of them gives, and what is said of the others."""

from __future__ import annotations

from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.inputs.readers.files import find_logs, find_videos
from epitransfer.pipeline.inputs.readers.log_formats import is_known_format, read_log
from tests.support.ingesting import ingest


@pytest.mark.parametrize(
    ("name", "data", "code", "told"),
    [
        ("a.BIN", b"", "E-LOG-04", "copy it again"),
        ("a.BIN", b"this is a text", "E-LOG-01", "begins with"),
        ("a.json", b'[{"image": "a.jpg", "latitude": 47.1, "longitude": 8.2}]', "E-LOG-01", "is JSON"),
        ("a.txt", b'{\n  "type": "FeatureCollection"\n}', "E-LOG-01", "is JSON"),
        ("a.MRK", b"1 2", "E-LOG-01", "folder of their photos"),
        ("metadata.yaml", b"a: 1", "E-LOG-01", "give the folder of the bag"),
        ("a.jpg", b"\xff\xd8\xff", "E-LOG-01", "--photos"),
    ],
)
def test_what_is_no_log(tmp_path: Path, name: str, data: bytes, code: str, told: str) -> None:
    (tmp_path / name).write_bytes(data)
    with pytest.raises(InputError) as error:
        read_log(str(tmp_path / name))
    assert error.value.code == code
    assert told in str(error.value)


def test_what_is_found(tmp_path: Path) -> None:
    for name in ("a.BIN", "b.tlog", "c.jpg", "d.mcap", "bag/metadata.yaml", "bag/x.db3"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(b"x")
    found = find_logs([str(tmp_path), str(tmp_path / "bag")])
    assert [Path(name).name for name in found] == ["a.BIN", "b.tlog", "bag", "x.db3", "d.mcap"]
    (tmp_path / "empty").mkdir()
    with pytest.raises(InputError, match="E-LOG-02"):
        find_logs(str(tmp_path / "empty"))
    with pytest.raises(InputError, match="E-VIDEO-12"):
        find_videos([str(tmp_path)])


@pytest.mark.costly
def test_a_folder_with_a_broken_log_gives_the_others(small_flight: Path, tmp_path: Path) -> None:
    (tmp_path / "flight.BIN").write_bytes((small_flight / "logs" / "flight.BIN").read_bytes())
    (tmp_path / "broken.tlog").write_bytes(b"")
    camera = str(small_flight / "camera.yaml")
    found = ingest(small_flight / "bare", logs=str(tmp_path), camera=camera)
    assert any("broken.tlog is skipped" in text for text in found.warnings)
    assert {row["time_source"] for row in found.rows("frames")} == {"log event"}
    with pytest.raises(InputError, match="broken"):
        ingest(small_flight / "bare", logs=str(tmp_path / "broken.tlog"), camera=camera)


@pytest.mark.costly
def test_a_list_without_heights_is_refused_for_them(small_flight, tmp_path):
    photos = sorted((small_flight / "bare").iterdir())
    rows = [f"{photo.name},{37.0 + 1e-4 * number},-80.0" for number, photo in enumerate(photos)]
    (tmp_path / "list.csv").write_text("\n".join(["image,latitude,longitude", *rows]))
    with pytest.raises(MissingInformationError, match="the positions have no heights"):
        ingest(small_flight / "bare", logs=str(tmp_path / "list.csv"))


@pytest.mark.real
def test_a_log_that_places_nothing_is_told(small_flight: Path, shared: Path) -> None:
    other = shared / "data" / "logs" / "px4_ulg" / "foxglove" / "test_ulog.ulg"
    logs = (str(small_flight / "logs" / "flight.BIN"), str(other))
    found = ingest(small_flight / "bare", logs=logs, camera=str(small_flight / "camera.yaml"))
    assert any("test_ulog.ulg is not used: no photo got a pose from it" in text for text in found.warnings)


@pytest.mark.real
def test_every_real_log_is_known(shared: Path) -> None:
    files = [
        file
        for folder in ("logs", "bags")
        for file in (shared / "data" / folder).rglob("*")
        if file.is_file() and file.name != "SOURCE.md" and "rtk_mrk" not in file.parts and file.stat().st_size > 2
    ]
    assert len(files) > 18
    assert [file.name for file in files if not is_known_format(str(file))] == []
