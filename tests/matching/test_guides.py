"""Another datum or CRS matches no photo again."""

import pytest

from pipeline.matching.tracker import Tracker
from stages.commands.app import run as command_line


@pytest.mark.slow
@pytest.mark.parametrize("photos", ["simulated", pytest.param("real", marks=pytest.mark.real)])
def test_another_datum_and_crs_take_over_the_matches_of_a_new_run(photos, request, tmp_path, monkeypatch):
    if photos == "real":
        folder = request.getfixturevalue("shared") / "data" / "photos" / "brighton_beach"
    else:
        folder = request.getfixturevalue("small_flight") / "photos"

    def match(name, *settings):
        words = ["run", "--photos", str(folder), "--out", str(tmp_path / name), "--to", "match", "--jobs", "1"]
        assert command_line([*words, *(f"--set=ingest.{setting}" for setting in settings)]) == 0
        return [file.read_bytes() for file in sorted((tmp_path / name / "matches").iterdir())]

    other = "height_datum=egm96", "crs=EPSG:3857"
    expected = match("new", *other)
    match("changed", "height_datum=ellipsoid")
    monkeypatch.delattr(Tracker, "match")
    assert match("changed", *other) == expected
