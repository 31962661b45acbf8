"""The tracker on two photos of a plane, whose pixels' places are known, and its part of the stage."""

from __future__ import annotations

import pickle
from dataclasses import replace
from functools import cache
from pathlib import Path

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.match.patch_kernels import measure_strength, strongest_corners
from epitransfer.pipeline.match.tracker import Tracker
from epitransfer.stages.commands.app import run as command_line
from tests.support.flights import copied
from tests.support.scenes.plane_photos import PLANE_CAMERA, PlanePhotos, plane_photos

# Photos of a plane 30 m below, at height 0.
TRACKER = Tracker(
    max_image_px=800, spacing_px=14.0, full_size=True, band_sigmas=4.0, scene_m=30.0, ground_m=0.0
)  # fmt: skip
LARGER = Camera("pinhole", 1000, 760, 900.0, 902.0, 498.0, 381.0)


@cache
def photos(*, unequal: bool = False) -> PlanePhotos:
    return plane_photos(np.random.default_rng(20), (PLANE_CAMERA, LARGER if unequal else PLANE_CAMERA))


def matched(
    of: PlanePhotos,
    tracker: Tracker = TRACKER,
    *,
    images: tuple[Bytes, Bytes] | None = None,
    poses: tuple[MeasuredPose, MeasuredPose] | None = None,
) -> Matches:
    ref, src = map(tracker.prepare, images or of.images, of.cameras, poses or of.poses)
    return tracker.match(ref, src)


def errors(of: PlanePhotos, found: Matches) -> Floats:
    """(n,) px of the inliers."""
    return np.linalg.norm(of.errors(found.ref_px, found.src_px), axis=1)[found.inlier]


def turned(pose: MeasuredPose, degrees: float) -> MeasuredPose:
    """A pose whose log is wrong about the vertical."""
    return replace(pose, rotation=rotation_from_vector(np.array([0.0, 0.0, np.radians(degrees)])) @ pose.rotation)


@pytest.mark.slow
@pytest.mark.parametrize("unequal", [False, True])
def test_matches_are_many_and_exact(*, unequal: bool) -> None:
    of = photos(unequal=unequal)
    error = errors(of, matched(of))
    assert len(error) > 900
    assert np.median(error) < 0.05
    assert np.mean(error > 0.3) < 0.002


@pytest.mark.slow
def test_half_the_spacing_gives_four_times_the_matches() -> None:
    of = photos()
    wide, narrow = (int(matched(of, replace(TRACKER, spacing_px=px)).inlier.sum()) for px in (28.0, 14.0))
    assert 3.0 < narrow / wide < 5.0


@pytest.mark.costly
def test_the_covariance_is_that_of_the_errors() -> None:
    of = photos()
    found = matched(of)
    found = found.take(found.inlier)
    error, (uu, uv, vv) = of.errors(found.ref_px, found.src_px), found.covariance_px2.T
    squares = (vv * error[:, 0] ** 2 - 2.0 * uv * error[:, 0] * error[:, 1] + uu * error[:, 1] ** 2) / (uu * vv - uv**2)
    # 1.39 for Gaussian errors; on a plane without outlines the covariance is cautious.
    assert 0.15 < np.median(squares) < 2.0


def test_large_photos_are_refined_at_full_size() -> None:
    of = photos()
    coarse, fine = (
        errors(of, matched(of, replace(TRACKER, max_image_px=400, full_size=full))) for full in (False, True)
    )
    assert len(fine) > 400
    assert np.median(fine) < 0.6 * np.median(coarse)
    assert np.median(fine) < 0.05


def test_a_wrong_height_and_a_wrong_heading_do_little_harm() -> None:
    of = photos()
    for factor in (0.6, 2.0):
        assert len(errors(of, matched(of, replace(TRACKER, ground_m=30.0 - factor * 30.0)))) > 900
    # Both photos have the same error, as of a compass, and the log says so.
    sigmas = replace(of.poses[0].common, gimbal_rad=np.radians([8.0, 0.5, 0.5]))
    ref, src = (replace(turned(pose, 8.0), common=sigmas) for pose in of.poses)
    error = errors(of, matched(of, poses=(ref, src)))
    assert len(error) > 900
    assert np.mean(error > 0.3) < 0.002


def test_without_level_ground_the_scene_is_a_wall() -> None:
    of = photos()
    assert len(errors(of, matched(of, replace(TRACKER, ground_m=None)))) > 900


def _panels(of: PlanePhotos, off_px: float = 17.0, size_px: tuple[float, float] = (34.0, 22.0)) -> tuple[Bytes, Bytes]:
    """Solar panels on the ground: every place looks like the next panel's."""
    rng = np.random.default_rng(5)
    v, u = np.mgrid[:600, :800]
    there = np.stack([u, v, np.ones_like(u)], axis=-1) @ np.linalg.inv(of.src_from_ref).T
    images = []
    # By default, the log is wrong by half a panel.
    for x, y in ((u + off_px, v), (there[..., 0] / there[..., 2], there[..., 1] / there[..., 2])):
        grey = 90.0 + 80.0 * ((x % size_px[0] < 3.0) | (y % size_px[1] < 3.0))
        images.append(np.clip(cv2.GaussianBlur(grey, (0, 0), 0.7) + rng.normal(0.0, 2.0, u.shape), 0, 255).astype("u1"))
    return images[0], images[1]


@pytest.mark.slow
def test_exact_poses_match_a_repeated_pattern() -> None:
    of = photos()
    exact = PoseSigmas(np.full(3, 0.001), np.radians(np.full(3, 0.01)))
    poses = tuple(replace(pose, own=exact, common=exact) for pose in of.poses)
    off_px = errors(of, matched(of, images=_panels(of, off_px=0.0, size_px=(44.0, 40.0)), poses=poses))
    assert len(off_px) > 100
    assert off_px.max() < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("case", ["upside down", "another place", "black", "panels", "yaw 20 deg off"])
def test_what_cannot_be_matched_gives_few_matches_and_is_left_to_another_matcher(case: str) -> None:
    of, other = photos(), plane_photos(np.random.default_rng(21))
    ref, src = of.images
    poses = of.poses
    if case == "upside down":
        src = np.ascontiguousarray(src[::-1, ::-1])
    elif case == "another place":
        src = other.images[1]
    elif case == "black":
        src = np.zeros_like(src)
    elif case == "panels":
        ref, src = _panels(of)
    else:
        poses = (poses[0], turned(poses[1], 20.0))
    photo = [TRACKER.prepare(image, PLANE_CAMERA, pose) for image, pose in zip((ref, src), poses, strict=True)]
    found = TRACKER.match(photo[0], photo[1])
    assert TRACKER.is_lost(photo[0], found)
    assert found.covariance_px2.shape == (len(found), 3)


def test_motion_blur_gives_fewer_matches_but_no_wrong_ones() -> None:
    of = photos()
    fewer = len(errors(of, matched(of)))
    for length in (3, 7):
        blurred = np.asarray(cv2.filter2D(of.images[1], -1, np.full((1, length), 1.0 / length)), np.uint8)
        error = errors(of, matched(of, images=(of.images[0], blurred)))
        assert 20 < len(error) <= fewer
        assert np.mean(error > 1.0) < 0.01
        fewer = len(error)


def test_the_same_twice_and_in_another_process() -> None:
    of = photos()
    first, again = matched(of), matched(of, pickle.loads(pickle.dumps(TRACKER)))  # noqa: S301
    for name in ("ref_px", "src_px", "score", "covariance_px2", "inlier"):
        assert getattr(first, name).tobytes() == getattr(again, name).tobytes()


def test_each_cell_gives_its_strongest_pixel() -> None:
    strength = np.random.default_rng(3).uniform(0.0, 1.0, (50, 61)).astype(np.float32)
    found = strongest_corners(strength, 10.0, 5, 0.2)
    cells = {(column // 10, row // 10): strength[row, column] for column, row in found.tolist()}
    assert len(cells) == len(found) == 30
    for (column, row), value in cells.items():
        cell = strength[max(5, 10 * row) : min(45, 10 * row + 10), max(5, 10 * column) : min(56, 10 * column + 10)]
        assert value == cell.max()


@pytest.mark.slow
def test_the_stage_leaves_pairs_to_sift_and_says_so(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = copied(small_run, tmp_path / "run")
    assert set(read_table(run / "matches", "matches").column("matcher").to_pylist()) == {"track"}
    # So few corners do not determine a pose.
    assert command_line(["match", str(run), "--set", "match.spacing_px=400", "--jobs", "1"]) == 0
    matches = read_table(run / "matches", "matches")
    assert set(matches.column("matcher").to_pylist()) == {"sift"}
    pairs = len(set(matches.column("pair_id").to_pylist()))
    assert f"{pairs} matched by SIFT" in capsys.readouterr().out


@pytest.mark.parametrize("shape", [(61, 83), (5, 5), (2, 40), (1, 1)])
def test_the_strength_of_corners_is_that_of_opencv(shape):
    image = np.random.default_rng(0).integers(0, 256, shape, np.uint8)
    expected = np.zeros(shape)
    expected[2:-2, 2:-2] = cv2.cornerMinEigenVal(image, 3)[2:-2, 2:-2]
    np.testing.assert_allclose(measure_strength(image), expected, atol=1e-7)
