"""The released steps of `ingest` still take tables and rows, and change these rows in place."""

from dataclasses import asdict, replace

import numpy as np
import pytest
from PIL import Image

from pipeline._released import ingest_rows as rows
from pipeline._released.moved_tables import load_model, move_tables
from pipeline.engine.work import Work
from pipeline.flight import numpy_columns
from pipeline.geometry.poses import CameraPose
from pipeline.georeferencing.ingest_tables import build_tables
from pipeline.images.image_files import image_files
from pipeline.orientation.log_checks import judge_log
from pipeline.orientation.placement import Similarity
from pipeline.readers.files import find_masks
from pipeline.readers.photos.photo_records import read_photo
from tests.support.flights import SMALL
from tests.support.scenes.survey_orientation import (
    LENS,
    LENS_SIGMAS,
    attitude,
    orientation_of,
    true_poses,
    with_turned_pixels,
)
from tests.support.scenes.survey_photos import write_survey

TRUTH = true_poses()
POSITION = ("east_m", "north_m", "up_m")


def tagged(lens):
    sigmas = {f"sigma_{name}": value for name, value in asdict(LENS_SIGMAS).items()}
    frames = [{"frame_id": name, "camera_id": "cam", "usable": True} for name in TRUTH]
    return frames, {"cam": {"camera_id": "cam", **asdict(lens), "source": "EXIF", **sigmas}}


def test_a_wrong_focal_length_is_replaced_in_its_row():
    frames, cameras = tagged(replace(LENS, fx=1000.0, fy=1000.0))
    row = cameras["cam"]
    (phrase,) = rows.revise_lenses(frames, cameras, orientation_of(TRUTH))
    assert phrase == "the focal length of cam (about 1400 px from matches between photos)"
    assert (row["fx"], row["sigma_focal"]) == pytest.approx((1400.0, 0.1))
    assert frames == tagged(LENS)[0]


def test_a_turned_photo_gets_a_row_of_cameras():
    frames, cameras = tagged(LENS)
    verdicts = judge_log(orientation_of(TRUTH | {"f07": with_turned_pixels(TRUTH["f07"], 2)}, TRUTH))
    assert rows.separate_turned_photos(frames, cameras, verdicts)
    assert frames[7]["camera_id"] == cameras["cam-turned180"]["camera_id"] == "cam-turned180"


def test_a_wrong_pose_is_replaced_in_its_row():
    found = orientation_of(TRUTH, {"f07": CameraPose(attitude(10.0, -20.0), np.array([90.0, 0.0, 50.0]))})
    row = {"frame_id": "f07", "pose_source": "tags", "problem": ""}
    rows.correct_frame(row, judge_log(found)["f07"], found, None)
    assert [row[name] for name in POSITION] == TRUTH["f07"].centre.tolist()
    assert row["pitch_deg"] == pytest.approx(-60.0, abs=3.0)


@pytest.mark.slow
def test_tables_are_masked_oriented_and_moved(tmp_path):
    photos, path = write_survey(tmp_path / "photos", SMALL)
    files = sorted(map(str, photos.glob("*.[jJ][pP][gG]")))
    logged = build_tables([*map(read_photo, files)], [], root=str(photos), height_datum="auto", geoid=None)
    work, folder = Work(), tmp_path / "images"
    folder.mkdir()
    mask = np.full((SMALL.height, SMALL.width), 255, np.uint8)
    mask[:20] = 0
    Image.fromarray(mask).save(tmp_path / "mask.png")

    def list_images(frames):
        return image_files(frames, str(photos), folder, work.cache)

    frames = rows.admit_without_position(logged.frames, logged.records, has_log=False)
    assert frames.equals(logged.frames)
    frames, _ = rows.find_fixed_content(work, frames, list_images(frames), folder)
    masks = find_masks(files, str(tmp_path / "mask.png"), [str(photos)])
    frames, _ = rows.apply_masks(work, frames, logged.cameras, list_images(frames), masks, str(photos), folder)
    assert all(frames["fixed_pattern"].to_pylist())

    options = replace(rows.ALL_RULES, confirming_miss_deg=0.0)
    problems = [""] * len(files)
    tables = rows.orient_tables(
        work, frames, logged.cameras, list_images(frames), logged.origin, problems, options
    ).tables
    before_m = numpy_columns(tables["first_poses"], POSITION)
    assert np.abs(np.diff(before_m - path.centre_in_enu_m, axis=0)).max() < 1.0
    doubled = move_tables(
        tables, load_model(tables), Similarity(2.0, np.eye(3), np.zeros(3)), None, "local", np.zeros(3)
    )
    assert numpy_columns(doubled["frames"], POSITION) == pytest.approx(2.0 * before_m)
