"""`make data`: small repositories stand in for the public ones."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from scipy.spatial.transform import Rotation

from benchmarks.flights.flight_data import (
    FLIGHTS,
    PROJECT,
    SIZE_LIMIT_BYTES,
    FlightDataError,
    PublicFlight,
    convert_kitti,
    convert_swindale,
    lay_out,
)
from epitransfer.pipeline.core.geometry.rotations import rotation_from_quaternion
from epitransfer.pipeline.inputs.readers.logs import trajectory
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points


@pytest.fixture
def public(tmp_path: Path) -> PublicFlight:
    """A repository in `tmp_path` that has changed since the pinned commit."""
    images = tmp_path / "owner" / "name" / "images"
    images.mkdir(parents=True)

    def git(*arguments: str) -> str:
        author = ("-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
        return subprocess.check_output(["git", *author, *arguments], cwd=images.parent, text=True).strip()

    git("init")
    git("config", "uploadpack.allowFilter", "true")
    for name, size in {
        "a b.JPG": 3,
        "below.jpg": SIZE_LIMIT_BYTES - 1,
        "large.jpg": SIZE_LIMIT_BYTES,
        "a.md": 1,
    }.items():
        (images / name).write_bytes(bytes(size))
    git("add", ".")
    git("commit", "-m", "pinned")
    (images / "a b.JPG").write_bytes(b"changed")
    git("commit", "-am", "later")
    return PublicFlight("owner/name", git("rev-parse", "HEAD~"), "images", 2)


@pytest.mark.slow
@pytest.mark.parametrize("download", [True, False])
def test_small_photos_of_the_pinned_commit_are_taken_once(public: PublicFlight, tmp_path: Path, download: bool) -> None:
    out = tmp_path / "cache" / "flight"
    source = (None if download else tmp_path, tmp_path.as_uri())
    assert lay_out(public, out, *source)
    assert {path.name: path.stat().st_size for path in out.glob("photos/*")} == {
        "a b.JPG": 3,
        "below.jpg": SIZE_LIMIT_BYTES - 1,
    }
    assert not lay_out(public, out, *source)
    (out / "photos" / "below.jpg").unlink()
    with pytest.raises(FlightDataError, match="incomplete"):
        lay_out(public, out, *source)


@pytest.mark.slow
@pytest.mark.parametrize("download", [True, False])
def test_other_files_may_come_from_another_source(public: PublicFlight, tmp_path: Path, download: bool) -> None:
    later = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=tmp_path / public.repository, text=True).strip()
    seen: list[str] = []
    flight = replace(
        public,
        convert=lambda read, _: seen.append(read("images/a b.JPG")),
        name_suffix=" b",
        other_files=(public.repository, later),
    )
    assert lay_out(flight, tmp_path / "out", None if download else tmp_path, tmp_path.as_uri())
    assert seen == ["changed"]
    assert (tmp_path / "out" / "photos" / "a.JPG").read_bytes() == bytes(3)


def test_a_failure_leaves_nothing(public: PublicFlight, tmp_path: Path) -> None:
    for message, flight in {
        "expected 3": replace(public, photos=3),
        "failed": replace(public, commit="1" * 40),
        "no clone": replace(public, repository="owner/other"),
    }.items():
        with pytest.raises(FlightDataError, match=message):
            lay_out(flight, tmp_path / "cache" / "flight", tmp_path)
        assert not any((tmp_path / "cache").iterdir())


def test_every_second_target_with_three_photos_is_a_checkpoint(tmp_path: Path) -> None:
    (tmp_path / "photos").mkdir()
    for name in "abc":
        (tmp_path / "photos" / f"{name}.JPG").touch()
    marks = {"T5": "abc", "T4": "abx", "T3": "abc", "T2": "abc", "T1": "abc"}
    files = {
        "ImageGeolocation": ["image_name,lat,lon,gps_height", *(f"{name},54.5,-2.7,344" for name in "abcx")],
        "TargetCoordinates_wAccuracy": [
            "Label,Easting,Northing,Height,Accuracy_Horizontal,Accuracy_Vertical",
            *(f"T{n},{n},20,30,0.004,0.009" for n in range(6)),
        ],
        "ImageTargets": ["img_name,target_name,image_x,image_y", *(f"{p},{t},7,8" for t in marks for p in marks[t])],
    }
    convert_swindale(lambda path: "\n".join(files[Path(path).stem]), tmp_path)
    points = load_control_points(str(tmp_path / "gcp_list.txt")).points
    assert [point.name for point in points] == ["T5", "T4", "CHK-T3", "T2", "CHK-T1"]
    assert points[0].xyz == (5, 20, 30)
    assert (points[0].sigma_horizontal_m, points[0].sigma_vertical_m) == (0.004, 0.009)
    assert trajectory.read(str(tmp_path / "ImageGeolocation.csv")).positions[0].image_names == tuple("abcx")


def test_kitti_camera_and_poses_project_as_p2_does(tmp_path: Path) -> None:
    (tmp_path / "photos").mkdir()
    Image.new("L", (1226, 370)).save(tmp_path / "photos" / "000000.png")
    p2 = np.array([[700, 0, 600, 47], [0, 700, 180, 0.1], [0, 0, 1, 0.006]])
    start_from_cam0 = np.column_stack([Rotation.from_rotvec([0.1, 0.3, -0.2]).as_matrix(), [1, 2, 3]])
    files = {"calib": "P2: " + " ".join(map(str, p2.flat)), "04": " ".join(map(str, start_from_cam0.flat))}
    convert_kitti(lambda path: files[Path(path).stem], tmp_path)
    camera = read_calibration(str(tmp_path / "camera.yaml")).camera
    (poses,) = trajectory.read(str(tmp_path / "poses.csv")).poses
    point = np.array([2.0, 1.0, 9.0, 1.0])
    right, down, forward = start_from_cam0 @ point
    x, y, z = ((right, forward, -down) - poses.position_m[0]) @ rotation_from_quaternion(poses.q_wxyz[0])
    assert (camera.fx * x + camera.cx * z, camera.fy * y + camera.cy * z, z) == pytest.approx(p2 @ point)


@pytest.mark.parametrize("name", FLIGHTS)
def test_workflows_name_input_files_only(name: str) -> None:
    sections = tomllib.loads((PROJECT / "workflows" / "public" / f"{name}.toml").read_text())
    assert sections["ingest"].keys() & {"photos", "videos"}
    assert all(value.startswith(f"../../flights/{name}/") for keys in sections.values() for value in keys.values())


@pytest.mark.slow
def test_the_download_needs_no_optional_package():
    """`make data` installs only the core."""
    hide = "import sys; sys.modules.update(dict.fromkeys(['pandas', 'pycolmap', 'pytest', 'torch']))"
    code = f"{hide}; import benchmarks.flights.flight_data"
    done = subprocess.run([sys.executable, "-c", code], cwd=PROJECT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
