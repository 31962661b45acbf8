"""Photos that somebody turned in an editor: their gimbal's attitude is still that of the camera."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import measured_poses_from_table
from epitransfer.pipeline.inputs.readers.photos import dji_tags
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo
from tests.support.flights import SMALL, epitransfer
from tests.support.ingesting import ingest
from tests.support.truth.careless_cases import depth_errors
from tests.support.truth.flight_truth import FlightTruth

_TURNS = {1: Image.Transpose.ROTATE_270, 2: Image.Transpose.ROTATE_180, 3: Image.Transpose.ROTATE_90}


def turned(flight: Path, folder: Path, quarters: Mapping[str, int], *, rewritten: bool) -> Path:
    """The flight's photos, some turned clockwise; an editor may have written the new size into the tags."""
    folder.mkdir()
    for photo in sorted((flight / "photos").glob("*.JPG")):
        if photo.stem not in quarters:
            shutil.copy(photo, folder)
            continue
        with Image.open(photo) as image:
            exif, packet = image.getexif(), image.info["xmp"]
            picture = image.transpose(_TURNS[quarters[photo.stem]])
        if rewritten:
            sub = exif.get_ifd(0x8769)
            sub[0xA002], sub[0xA003] = picture.size
        picture.save(folder / photo.name, quality=95, exif=exif, xmp=packet)
    return folder


def names(flight: Path) -> list[str]:
    return sorted(photo.stem for photo in (flight / "photos").glob("*.JPG"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("which", "quarters", "rewritten"),
    [
        (slice(None), 1, False),
        (slice(None), 2, True),
        (slice(2, 3), 3, True),
        (slice(3, None), 1, True),
        (slice(0, 1), 2, False),
        (slice(0, 1), 3, False),
    ],
)
def test_turned_photos_are_named_and_get_their_own_attitude(
    small_flight: Path, tmp_path: Path, *, which: slice, quarters: int, rewritten: bool
) -> None:
    some = dict.fromkeys(names(small_flight)[which], quarters)
    found = ingest(turned(small_flight, tmp_path / "photos", some, rewritten=rewritten), height_datum="takeoff")
    rows = {row["frame_id"]: row for row in found.rows("frames")}
    assert {name for name, row in rows.items() if "matches between photos" in row["pose_source"]} == set(some)
    logged, now = (measured_poses_from_table(one.tables["frames"]) for one in (ingest(small_flight / "photos"), found))
    for name in some:
        assert f"rotated by {90 * quarters} deg" in rows[name]["problem"]
        expected = logged[name].rotation @ Rotation.from_euler("z", -90 * quarters, degrees=True).as_matrix()
        assert Rotation.from_matrix(expected.T @ now[name].rotation).magnitude() < np.radians(3.0)
    assert found.items == (len(rows), 0)


@pytest.mark.slow
def test_a_flight_of_turned_photos_gives_the_right_depths(small_flight: Path, tmp_path: Path) -> None:
    photos = turned(small_flight, tmp_path / "photos", dict.fromkeys(names(small_flight), 1), rewritten=True)
    done = epitransfer("run", "--photos", photos, "--out", tmp_path / "run", "--jobs", 1, "--to", "fuse")
    assert done.returncode == 0, done.stderr
    assert "contradict the logged attitude of 6 photos" in done.stdout
    truth = {"": FlightTruth.of(small_flight)}
    result = depth_errors(tmp_path / "run", truth, lambda px: np.column_stack([px[:, 1], SMALL.height - 1 - px[:, 0]]))
    assert result.verdict == "right", result


def test_photos_of_a_camera_that_was_held_upright_are_used(tmp_path: Path) -> None:
    """Nothing contradicts them: the tags have the shape of the file."""
    for n in range(3):
        block = exif_block(xA002=60, xA003=80, orientation=1)
        write_photo(
            tmp_path / f"DJI_000{n}.JPG",
            xmp={**GIMBAL, "RelativeAltitude": "40"},
            exif=block,
            size=(60, 80),
            colour=(50 * n, 9, 9),
        )
    assert ingest(tmp_path).items == (3, 0)


@pytest.mark.real
def test_real_photos_tell_it_without_the_editor_s_name(shared: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dji_tags, "_ROTATING_VIEWERS", ())
    rows = {row["frame_id"]: row for row in ingest(shared / "data/photos/brighton_beach").rows("frames")}
    assert {name for name, row in rows.items() if "rotated by 180 deg" in row["problem"]} == {"DJI_0026", "DJI_0027"}
    assert sum(row["usable"] for row in rows.values()) == 4


@pytest.mark.real
@pytest.mark.parametrize("name", ["photos/sheffield_cross", "flights/mirafiori_rtk_strips"])
def test_real_photos_as_taken_are_all_used(shared: Path, name: str) -> None:
    found = ingest(shared / "data" / name)
    assert found.items[1] == 0
