"""Photos with positions only get their attitudes from the photos themselves."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.flight import measured_poses_from_table
from epitransfer.pipeline.core.geometry.rotations import gimbal_error_axes, vector_from_rotation
from epitransfer.pipeline.example.flight import Trajectory, frame_id
from epitransfer.pipeline.example.site import ORIGIN
from tests.support.files.photo_files import exif_block, write_photo
from tests.support.flights import epitransfer
from tests.support.ingesting import ingest
from tests.support.real_data import optional
from tests.support.scenes.survey_photos import FRAMES

SITE = {"latitude": ORIGIN.latitude_deg, "longitude": ORIGIN.longitude_deg}


def without_attitude(photo: bytes) -> bytes:
    """A photo whose XMP and MakerNotes do not name an attitude any more."""
    photo = re.sub(rb"(Gimb|Flig)(al|ht)(?=(Yaw|Pitch|Roll)Degree)", rb"\1xx", photo)
    # The tag MakerNote becomes an unknown one, in both byte orders.
    return photo.replace(b"\x7c\x92\x07\x00", b"\x7d\x92\x07\x00").replace(b"\x92\x7c\x00\x07", b"\x92\x7d\x00\x07")


def all_zero(photo: bytes) -> bytes:
    """A photo of a gimbal that writes zeros."""
    return re.sub(rb'(?<=Degree=")[^"]*', lambda found: re.sub(rb"\d", b"0", found[0]), photo)


def check_attitudes(frames: pa.Table, true_poses: Trajectory) -> None:
    poses = measured_poses_from_table(frames)
    assert len(poses) == FRAMES
    for k, truth in enumerate(true_poses.rotation_enu_from_cam):
        pose = poses[frame_id(k)]
        errors = np.abs(gimbal_error_axes(truth).T @ vector_from_rotation(pose.rotation @ truth.T))
        assert np.max(errors) < np.radians(1.0)
        assert np.max(errors / np.hypot(pose.own.gimbal_rad, pose.common.gimbal_rad)) < 2.5
    assert all("matches between photos" in source for source in frames.column("pose_source").to_pylist())


def changed(folder: Path, change: Callable[[bytes], bytes], to: Path) -> Path:
    to.mkdir()
    for photo in sorted(folder.glob("*.JPG")):
        (to / photo.name).write_bytes(change(photo.read_bytes()))
    return to


@pytest.fixture(scope="module")
def untagged(survey: tuple[Path, Trajectory], tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, pa.Table]:
    """The survey's photos with positions only, and their frames."""
    photos = changed(survey[0], without_attitude, tmp_path_factory.mktemp("untagged") / "photos")
    return photos, ingest(photos).tables["frames"]


@pytest.mark.slow
def test_the_photos_show_their_attitudes(survey: tuple[Path, Trajectory], untagged: tuple[Path, pa.Table]) -> None:
    check_attitudes(untagged[1], survey[1])


@pytest.mark.slow
def test_any_number_of_processes_finds_the_same_attitudes(untagged: tuple[Path, pa.Table], tmp_path: Path) -> None:
    photos, frames = untagged
    done = epitransfer("run", "--photos", photos, "--out", tmp_path / "run", "--to", "ingest", "--jobs", 2)
    assert done.returncode == 0, done.stderr
    assert pq.read_table(tmp_path / "run" / "frames.parquet").equals(frames)


@pytest.mark.slow
def test_the_photos_replace_attitudes_that_are_all_zero(survey: tuple[Path, Trajectory], tmp_path: Path) -> None:
    folder, true_poses = survey
    check_attitudes(ingest(changed(folder, all_zero, tmp_path / "photos")).tables["frames"], true_poses)


@pytest.mark.slow
def test_a_photo_of_another_place_gets_a_reason(survey: tuple[Path, Trajectory], tmp_path: Path) -> None:
    folder, _ = survey
    photos = changed(folder, without_attitude, tmp_path / "photos")
    write_photo(
        photos / "DJI_0009.JPG", xmp={"RelativeAltitude": "80"}, exif=exif_block(place={**SITE, "altitude": 150.0})
    )
    rows = ingest(photos).rows("frames")
    assert [row["usable"] for row in rows] == [True] * FRAMES + [False]
    assert "too few matches with other photos" in rows[-1]["problem"]


@pytest.mark.real
def test_matches_correct_the_clock_of_photos_timed_by_their_names(shared: Path, tmp_path: Path) -> None:
    flight = shared / "data/flights/cuav_fixedwing_tlog"
    for photo in sorted(flight.glob("*.jpg"))[:9]:
        shutil.copy(photo, tmp_path)
    found = ingest(
        tmp_path,
        logs=str(flight / "flight.tlog"),
        camera=str(optional(flight / "camera.yaml")),
        mount={"pitch_deg": -90.0},
    )
    clock = next(row for row in found.rows("clocks") if row["source"] == "photos")
    assert "motion of 9 photos" in clock["method"]
    assert clock["sigma_s"] < 0.2
    # An independent solution of this flight found -0.2 s.
    assert abs(clock["offset_s"] + 0.2) < 2.0 * clock["sigma_s"]
