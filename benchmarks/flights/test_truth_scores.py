"""The truth of `euroc` and `aos`, and the flights without positions, on generated inputs."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from PIL.ExifTags import GPS, IFD, Base
from scipy.spatial.transform import Rotation

from benchmarks.flights.euroc_scan import render_depths, true_poses
from benchmarks.flights.flight_data import convert_aos
from benchmarks.flights.one_strip import height_errors
from benchmarks.flights.without_positions import fit_similarity, write_bare_copy
from epitransfer.pipeline.inputs.readers.logs import trajectory


def test_thin_gaussians_give_depths_unless_something_may_hide_them() -> None:
    x = np.linspace(-1.0, 1.0, 201)
    rays = np.column_stack([x, np.zeros_like(x), np.ones_like(x)])[None]
    # A wall, a board and a ball in front of it, and a wall behind the camera.
    means = np.array([[0.0, 0.0, 4.0], [-1.0, 0.0, 2.0], [1.0, 0.0, 2.0], [0.0, 0.0, -1.0]])
    sigmas = np.array([[1.8, 1.8, 0.001], [0.1, 0.1, 0.001], [0.05, 0.05, 0.05], [9.0, 9.0, 0.001]])
    depths = render_depths(means, sigmas[:, None] ** 2 * np.eye(3), rays)[0]
    wanted = {0.0: 4.0, 0.85: 4.0, 0.95: 0.0, -0.5: 2.0, -0.42: 2.0, -0.37: 0.0, -0.33: 4.0, 0.5: 0.0}
    assert np.interp(list(wanted), x, depths) == pytest.approx(list(wanted.values()), abs=1e-3)


def test_a_photo_outside_the_trajectory_has_no_true_pose() -> None:
    rows = np.array([[10.0, 1, 2, 3, 0, 0, 0, 1], [10.05, 4, 5, 6, 0, 0, 0, 1]])
    poses = true_poses(rows, ["9000000000", "10050000100"])
    assert {name: centre.tolist() for name, (centre, _) in poses.items()} == {"10050000100": [4, 5, 6]}


def test_only_the_fixes_of_the_aos_log_belong_to_photos(tmp_path: Path) -> None:
    lines = ["48.3 14.3", "1 0 3992 0", "48.1 14.2 29.5 177.0", "48.2 14.2 30.5 177.0", "2 90 4962 0"]
    convert_aos(lambda _: "\n".join(f"2021-03-09 15:03:06,525 DEBUG {line}" for line in lines), tmp_path)
    log = trajectory.read(str(tmp_path / "positions.csv"))
    assert log.positions[0].image_names == ("1.png", "2.png")
    assert not log.attitudes
    assert (tmp_path / "attitudes.csv").read_text().splitlines()[1] == "1.png,48.1,14.2,311.490,354.0,-90,0"


def test_a_roll_is_told_from_the_shape() -> None:
    rng = np.random.default_rng(0)
    plan_m = rng.uniform(-10.0, 10.0, (5000, 2))
    off_m = 7.0 + np.tan(np.radians(10.0)) * plan_m[:, 0] + rng.normal(0.0, 0.1, 5000)
    off_m[:25] += 50.0
    assert height_errors(plan_m, off_m, np.array([0.0, 85.0])) == pytest.approx((1.2, 10.0, 0.0, 0.1), abs=0.04)


def test_a_similarity_leaves_only_the_noise() -> None:
    rng = np.random.default_rng(1)
    ours = rng.normal(0.0, 10.0, (500, 3))
    theirs = 3.0 * Rotation.from_rotvec([1.0, 2.0, 0.5]).apply(ours) + 40.0 + rng.normal(0.0, 0.1, ours.shape)
    named = [{str(k): centre for k, centre in enumerate(centres)} for centres in (ours, theirs[:400])]
    assert fit_similarity(*named) == pytest.approx((3.0, 0.1 * np.sqrt(3.0)), abs=0.01)


def test_a_bare_copy_loses_the_pose_and_keeps_the_rest(tmp_path: Path) -> None:
    photo, tags = tmp_path / "flight" / "photos" / "a.JPG", Image.Exif()
    photo.parent.mkdir(parents=True)
    kept = {Base.DateTimeOriginal: "2024:06:01 08:12:03", Base.FocalLengthIn35mmFilm: 24}
    tags[IFD.Exif], tags[IFD.GPSInfo] = kept | {Base.MakerNote: b"angles"}, {GPS.GPSLatitudeRef: "N"}
    xmp = b'<a d:GimbalYawDegree="1" d:GpsLongtitude="2" d:DewarpData="3"><s:Height>4</s:Height></a>'
    Image.effect_noise((32, 32), 50.0).save(photo, exif=tags, xmp=xmp)
    copy = write_bare_copy(tmp_path / "flight", tmp_path / "bare") / "photos" / photo.name
    with Image.open(copy) as image:
        assert image.getexif().get_ifd(IFD.Exif) == kept
        assert not image.getexif().get_ifd(IFD.GPSInfo)
        assert image.info["xmp"] == b'<a d:DewarpData="3"></a>'
    assert copy.read_bytes().partition(b"\xff\xda")[2] == photo.read_bytes().partition(b"\xff\xda")[2]
