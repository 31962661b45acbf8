"""`inspect` says "ready" only if nothing in the files stops the run."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from epitransfer.pipeline.ingest.inspection import advise, describe
from epitransfer.stages.commands.inspect import USUAL_STAGES
from epitransfer.stages.engine.registry import OPTIONAL_STAGES, STAGES
from tests.support.files.photo_files import GIMBAL, PLACE, exif_block, write_photo

# A known model would have its own lens.
NO_FOCAL = {"x920A": None, "xA405": None, "model": "FC0"}


def write_photos(folder: Path, north_m: Sequence[float | None], xmp: Any = GIMBAL, **tags: Any) -> Path:
    for n, north in enumerate(north_m):
        place = None if north is None else {**PLACE, "latitude": 37.5 + north / 111_000}
        exif = exif_block(place=place, taken=f"2019:06:01 08:12:{n:02d}", **tags)
        write_photo(folder / f"IMG_{n}.JPG", xmp=xmp, exif=exif)
    return folder


def advice(*sources: Path) -> list[str]:
    return advise([item for source in sources for item in describe(str(source))])


@pytest.mark.parametrize(
    ("north_m", "tags", "start"),
    [
        ([0, 10], {}, "ready:"),
        ([0, 10, 20], {"xmp": None}, "ready:"),
        ([0, 10, 20, 900_000], {}, "ready:"),
        ([0, 10], {"xmp": None}, "missing: attitudes"),
        ([0, 10], NO_FOCAL, "missing: the focal length"),
        ([0], {}, "missing: at least 2"),
        ([0, 0.3, 0.1], {}, "missing: photos from different places"),
        ([0, 2, 1], {"xmp": {**GIMBAL, "RelativeAltitude": "100"}}, "missing: photos from different places"),
        ([0, 10, None, None, None], {}, "ready:"),
        ([None, None, None], {"xmp": None}, "ready:"),
        ([None, None], {}, "missing: positions"),
        ([0, 10, 900_000, 900_010], {}, "not ready: the photos come from places"),
    ],
)
def test_photos(tmp_path: Path, north_m: list[float | None], tags: dict[str, Any], start: str) -> None:
    assert advice(write_photos(tmp_path, north_m, **tags))[-1].startswith(start)


def test_what_only_the_pixels_can_tell(tmp_path: Path) -> None:
    open_questions, _ = advice(write_photos(tmp_path, [0, 10, 20], None, **NO_FOCAL))
    assert all(word in open_questions for word in ("overlap", "attitudes", "focal length"))
    assert [note["photos"] for note in describe(str(tmp_path))[0]["notes"]] == [3]


@pytest.mark.parametrize(("prefix", "start"), [("IMG", "ready:"), ("OTHER", "not ready: 3 of 3")])
def test_a_list_of_positions(tmp_path: Path, prefix: str, start: str) -> None:
    (tmp_path / "photos").mkdir()
    (tmp_path / "a.csv").write_text("name,lat,lon,alt\n" + "".join(f"{prefix}_{n},54.000{n},2,300\n" for n in range(3)))
    assert advice(write_photos(tmp_path / "photos", [None] * 3, None), tmp_path / "a.csv")[-1].startswith(start)


@pytest.mark.costly
def test_the_log_of_another_flight(small_flight: Path, tmp_path: Path) -> None:
    (line,) = advice(write_photos(tmp_path, [None] * 3, None), small_flight / "logs" / "flight.BIN")
    assert line.startswith("not ready:")


def test_the_estimate_counts_the_stages_of_a_run_without_a_workflow() -> None:
    assert tuple(name for name in STAGES if name not in OPTIONAL_STAGES) == USUAL_STAGES
