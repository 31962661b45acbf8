"""The photos settle what the tags get wrong; what they cannot settle ends in an error that names the cause."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.coarse_depth import interpolate_inverse_depths
from epitransfer.pipeline.example.flight import Trajectory
from epitransfer.stages.commands.app import run as command_line
from tests.support.files.tag_damages import DAMAGES, EditedPhoto, write_damaged
from tests.support.flights import SMALL, epitransfer, outputs
from tests.support.real_data import optional
from tests.support.scenes.survey_photos import FRAMES, write_survey
from tests.support.truth.map_difference import compare_maps

Survey = tuple[Path, Trajectory]


def run(photos: Path, out: Path, *more: object, last: str = "fuse") -> int:
    return command_line([*map(str, ("run", "--photos", photos, "--out", out, "--jobs", 1, "--to", last, *more))])


def facts(out: Path, stage: str) -> dict[str, Any]:
    return json.loads((out / "manifest.json").read_text())["stages"][stage]["facts"]


def median_height(out: Path) -> float:
    return float(np.median(pq.read_table(out / "points", columns=["z"]).column("z")))


def with_pictures(photos: Path, pictures: list[Image.Image], out: Path) -> Path:
    """Other pictures with the tags of the photos."""
    out.mkdir()
    for photo, picture in zip(sorted(photos.iterdir()), pictures, strict=True):
        with Image.open(photo) as tagged:
            picture.save(out / photo.name, quality=95, exif=tagged.getexif(), xmp=tagged.info["xmp"])
    return out


@pytest.fixture(scope="module")
def clean(survey: Survey, tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("clean") / "run"
    assert run(survey[0], out) == 0
    return out


@pytest.mark.slow
def test_a_right_log_is_confirmed_by_a_few_overlaps(clean: Path) -> None:
    found = facts(clean, "ingest")
    assert found["orientation"]["log_confirmed"]
    assert found["orientation"]["overlaps"] < 1.5 * FRAMES
    assert found["overruled"] == []
    assert facts(clean, "depth")["parts"] == [FRAMES]


OVERRULED = {
    "yaw": "the logged attitude of 8 photos (off by about 53 deg)",
    "strip_yaw": "(off by about 20 deg)",
    "zero_altitude": "the logged position of DJI_",
    "no_focal_length": "the unknown focal length",
}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_damaged_tags_give_the_clean_map(survey: Survey, clean: Path, tmp_path: Path, damage: str) -> None:
    out = tmp_path / "run"
    assert run(write_damaged(survey[0], tmp_path / "photos", damage), out) == 0
    assert facts(out, "depth")["parts"] == [FRAMES]
    assert facts(out, "refine")["settled"]
    said = facts(out, "ingest")["overruled"]
    assert [OVERRULED[damage] in text for text in said] == [True] if damage in OVERRULED else said == []
    difference = compare_maps(clean, out)
    assert difference is not None
    assert difference.points > 100
    assert max(difference.distance_sigmas, difference.height_sigmas) < 1.0, difference


@pytest.mark.slow
def test_attitudes_that_were_not_measured_count_as_overruled(survey: Survey, tmp_path: Path) -> None:
    (tmp_path / "photos").mkdir()
    for photo in map(EditedPhoto, sorted(survey[0].iterdir())):
        photo.change_xmp(r"Gimbal\w+Degree", lambda _: 0.0)
        photo.save(tmp_path / "photos")
    assert run(tmp_path / "photos", tmp_path / "run", last="ingest") == 0
    assert facts(tmp_path / "run", "ingest")["overruled"] == [f"the logged attitude of {FRAMES} photos"]


@pytest.mark.slow
def test_a_wrong_compass_does_not_make_the_camera_unsteady(survey: Survey, clean: Path, tmp_path: Path) -> None:
    assert run(write_damaged(survey[0], tmp_path / "photos", "yaw"), tmp_path / "run", last="ingest") == 0
    columns = [f"own_sigma_{angle}_deg" for angle in ("yaw", "pitch", "roll")]
    before, after = (pq.read_table(out / "frames.parquet", columns=columns) for out in (clean, tmp_path / "run"))
    assert after.equals(before)


@pytest.mark.slow
def test_two_processes_orient_to_the_same_bytes(survey: Survey, tmp_path: Path) -> None:
    photos = write_damaged(survey[0], tmp_path / "photos", "half_attitudes")
    assert run(photos, tmp_path / "one", last="refine") == 0
    done = epitransfer("run", "--photos", photos, "--out", tmp_path / "two", "--jobs", 2, "--to", "refine")
    assert done.returncode == 0, done.stderr
    assert pq.read_table(tmp_path / "one/first_poses.parquet").num_rows == FRAMES
    assert outputs(tmp_path / "one") == outputs(tmp_path / "two")


@pytest.mark.slow
def test_without_refinement_the_poses_are_the_logged_ones(survey: Survey, clean: Path, tmp_path: Path) -> None:
    photos, out = write_damaged(survey[0], tmp_path / "photos", "half_attitudes"), tmp_path / "run"
    assert run(photos, out, "--set", "refine.mode=none", last="refine") == 0
    columns = ["east_m", "north_m", "up_m", "qw", "qx", "qy", "qz"]
    poses, logged = (
        np.array(pq.read_table(file, columns=columns)) for file in (out / "poses.parquet", clean / "frames.parquet")
    )
    same = np.abs(poses - logged) < 1e-9
    assert same[:, :3].all()
    assert same.all(axis=1).sum() == FRAMES // 2


@pytest.mark.slow
def test_two_photos_with_a_wrong_yaw_are_enough(survey: Survey, clean: Path, tmp_path: Path) -> None:
    photos = write_damaged(survey[0], tmp_path / "photos", "yaw")
    for photo in sorted(photos.iterdir())[2:]:
        photo.unlink()
    assert run(photos, tmp_path / "run") == 0
    difference = compare_maps(clean, tmp_path / "run")
    assert difference is not None
    assert difference.distance_sigmas < 1.0


@pytest.mark.slow
def test_a_fisheye_that_no_tag_names_is_found(clean: Path, tmp_path: Path) -> None:
    lens = Camera("fisheye", SMALL.width, SMALL.height, 280.0, 280.0, 239.5, 179.5, (0.0,) * 4)
    (tmp_path / "rendered").mkdir()
    photos = write_damaged(write_survey(tmp_path / "rendered", lens)[0], tmp_path / "photos", "no_focal_length")
    assert run(photos, tmp_path / "run") == 0
    (found,) = pq.read_table(tmp_path / "run/refined_cameras.parquet").to_pylist()
    assert found["model"] == "fisheye"
    assert found["fx"] == pytest.approx(lens.fx, rel=0.03)
    assert median_height(tmp_path / "run") == pytest.approx(median_height(clean), abs=2.5)


@pytest.mark.slow
def test_unrelated_photos_are_refused(survey: Survey, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    noise = np.random.default_rng(0).integers(0, 256, (FRAMES, 90, 120), np.uint8)
    pictures = [Image.fromarray(cv2.resize(one, (SMALL.width, SMALL.height))) for one in noise]
    assert run(with_pictures(survey[0], pictures, tmp_path / "photos"), tmp_path / "run") == 5
    assert "the photos do not show the same ground" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("damage", [None, "yaw"])
def test_a_hover_is_refused(build_once, tmp_path: Path, capsys: pytest.CaptureFixture[str], damage: str | None) -> None:
    photos = build_once("hover", lambda folder: write_survey(folder, size=0.002))
    assert run(write_damaged(photos, tmp_path / "photos", damage) if damage else photos, tmp_path / "run") == 5
    assert "the camera must move between photos" in capsys.readouterr().err


@pytest.mark.real
def test_one_altitude_of_zero_among_five_photos(shared: Path, tmp_path: Path) -> None:
    photos = optional(shared / "cases/flights/one_altitude_zero_crash/photos")
    assert run(photos, tmp_path / "run", "--set", "ingest.height_datum=ellipsoidal") == 0
    assert "P_0019" in facts(tmp_path / "run", "ingest")["overruled"][0]
    assert median_height(tmp_path / "run") == pytest.approx(154.5, abs=3.0)


def test_coarse_depths_follow_a_slope_and_ignore_a_wrong_point() -> None:
    rng = np.random.default_rng(0)
    pixels = rng.uniform(0.0, (SMALL.width, SMALL.height), (120, 2))
    inverse = 0.01 + pixels @ (1e-5, 4e-5)
    points = np.column_stack([pixels, 1.0 / inverse])[:80]
    points[0, 2] = 2.0
    assert interpolate_inverse_depths(points, SMALL, pixels[80:]) == pytest.approx(inverse[80:], rel=0.01)


@pytest.mark.slow
def test_a_nadir_flight_without_focal_length_and_height_is_mapped_and_takes_a_camera_file(survey, clean, tmp_path):
    photos = write_damaged(survey[0], tmp_path / "photos", "no_focal_length")
    for photo in photos.iterdir():
        photo.write_bytes(photo.read_bytes().replace(b"RelativeAltitude", b"SomethingUnknown"))
    assert run(photos, tmp_path / "run") == 0
    lens = {name: getattr(SMALL, name) for name in ("width", "height", "fx", "fy", "cx", "cy")}
    (tmp_path / "camera.json").write_text(json.dumps(lens | {"dist_coeffs": SMALL.distortion}))
    assert run(photos, tmp_path / "run", "--set", f"ingest.camera={tmp_path / 'camera.json'}") == 0
    found, true = (np.median(pq.read_table(out / "points")["depth_m"]) for out in (tmp_path / "run", clean))
    assert found == pytest.approx(true, rel=0.01)
