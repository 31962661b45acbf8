"""Depths from two arrays, against the distance of a level ground."""

import json
import pickle
from dataclasses import asdict, replace

import cv2
import numpy as np
import pytest

from epitransfer.pipeline.core.errors import EmptyResultError, UsageError
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.depth.pair_depth import depth_from_pair
from tests.support.scenes.plane_photos import PLANE_CAMERA, plane_photos

CAMERA = PLANE_CAMERA.resize(480, 360)


@pytest.fixture(scope="module")
def given() -> dict:
    photos = plane_photos(np.random.default_rng(3), (CAMERA, CAMERA))
    ref, src = (CameraPose(pose.rotation, pose.centre) for pose in photos.poses)
    ref_image, src_image = photos.images
    return {"ref_image": ref_image, "src_image": src_image, "camera": CAMERA, "ref_pose": ref, "src_pose": src}


def true_depths(pose: CameraPose, pixels: np.ndarray) -> np.ndarray:
    rays = np.column_stack([pixels, np.ones(len(pixels))]) @ np.linalg.inv(CAMERA.calibration_matrix).T
    return -pose.centre[2] / (rays @ pose.rotation[2])


@pytest.mark.parametrize("scale", [0.01, 1.0, 100.0])
def test_exact_poses_as_matrices_at_any_scale(given: dict, scale: float) -> None:
    poses = [np.column_stack([given[name].rotation, scale * given[name].centre]) for name in ("ref_pose", "src_pose")]
    images = np.dstack([given["ref_image"]] * 3) / 255.0, given["src_image"].astype(np.uint16) * 40
    pixels, depth_m, _ = depth_from_pair(*images, CAMERA.calibration_matrix, *poses, sigma_m=0.0, sigma_deg=0.0)
    assert len(pixels) > 500
    assert np.quantile(abs(depth_m / true_depths(given["ref_pose"], pixels) / scale - 1.0), 0.95) < 0.005


@pytest.mark.slow
def test_sigmas_fit_the_errors_of_wrong_poses(given: dict) -> None:
    rng, errors = np.random.default_rng(0), []
    for _ in range(10):
        wrong = {
            name: given[name].perturb(rng.normal(0.0, np.repeat([np.radians(1.0), 0.05], 3)))
            for name in ("ref_pose", "src_pose")
        }
        found = depth_from_pair(**given | wrong)
        assert np.median(found.sigma_m / found.depth_m) < 0.025
        errors.append((found.depth_m - true_depths(given["ref_pose"], found.pixels)) / found.sigma_m)
    # The 99 % range of ten draws of the baseline's length.
    assert 0.46 < np.sqrt(np.mean(np.concatenate(errors) ** 2)) < 1.59


@pytest.mark.slow
def test_pairs_without_depth_are_errors(given: dict) -> None:
    for change in (
        {"src_pose": given["ref_pose"]},
        {"src_pose": given["ref_pose"], "ref_pose": given["src_pose"]},
        {name: replace(given[name], rotation=given[name].rotation * (1, -1, -1)) for name in ("ref_pose", "src_pose")},
        {"src_image": given["src_image"][::-1]},
        {"ref_image": np.zeros((360, 480))},
    ):
        with pytest.raises(EmptyResultError):
            depth_from_pair(**given | change)


@pytest.mark.parametrize(
    ("name", "value", "named"),
    [
        ("ref_image", None, "ref_image"),
        ("src_image", np.zeros((3, 360, 480)), "src_image"),
        ("camera", PLANE_CAMERA, "image size"),
        ("camera", CAMERA.calibration_matrix.T, "camera"),
        ("ref_pose", np.diag([1.0, 1.0, -1.0, 1.0]), "ref_pose"),
        ("src_pose", np.full((4, 4), np.nan), "src_pose"),
        ("sigma_m", -1.0, "sigma"),
    ],
)
def test_an_invalid_argument_is_named(given: dict, name: str, value: object, named: str) -> None:
    with pytest.raises(UsageError, match=f"invalid {named}"):
        depth_from_pair(**given | {name: value})


def true_matches(given: dict) -> np.ndarray:
    ref, src = given["ref_pose"], given["src_pose"]
    ref_px = np.random.default_rng(0).uniform(0.0, (479.0, 359.0), (500, 2))
    points = ref.centre + true_depths(ref, ref_px)[:, None] * CAMERA.rays(ref_px) @ ref.rotation.T
    src_px = CAMERA.project((points - src.centre) @ src.rotation)
    return np.array([ref_px, src_px])[:, CAMERA.contains(src_px)]


@pytest.mark.parametrize("choice", [{}, {"method": "dlt"}, {"virtual_view": "lateral"}, {"virtual_view": "vertical"}])
def test_own_matches_with_some_wrong_ones(given: dict, choice: dict) -> None:
    ref_px, src_px = true_matches(given)
    src_px[:20] = src_px[20:40]
    found = depth_from_pair(**given, matches=(ref_px, src_px), sigma_px=0.1, sigma_m=0.001, sigma_deg=0.1, **choice)
    assert {*map(tuple, found.pixels)} <= {*map(tuple, ref_px[20:])}
    assert len(found.pixels) > 0.7 * len(ref_px)
    assert found.depth_m == pytest.approx(true_depths(given["ref_pose"], found.pixels), rel=0.002)


def test_matches_that_are_wrong_along_their_lines_are_not_confirmed(given: dict) -> None:
    rng = np.random.default_rng(0)
    ref, src = given["ref_pose"], given["src_pose"]
    ref_px = rng.uniform((0.0, 0.0), (479.0, 359.0), (900, 2))
    factor = np.where(np.arange(900) % 20, 1.0, rng.choice((0.8, 1.2), 900))
    in_ref = CAMERA.rays(ref_px) / CAMERA.rays(ref_px)[:, 2:] * (factor * true_depths(ref, ref_px))[:, None]
    src_px = CAMERA.project((in_ref @ ref.rotation.T + ref.centre - src.centre) @ src.rotation)
    inside = CAMERA.contains(src_px)
    found = depth_from_pair(**given, matches=(ref_px[inside], src_px[inside]))
    pixels, depth_m, _ = found
    is_wrong = np.abs(depth_m / true_depths(ref, pixels) - 1.0) > 0.1
    assert is_wrong.sum() > 15
    assert found.is_confirmed[is_wrong].mean() < 0.1
    assert found.is_confirmed[~is_wrong].mean() > 0.99


def test_a_wrong_focal_length_is_in_the_sigmas_if_its_accuracy_is_given(given: dict) -> None:
    wrong = {"camera": replace(CAMERA, fx=1.03 * CAMERA.fx, fy=1.03 * CAMERA.fy), "matches": true_matches(given)}

    def error_in_sigmas(**lens: float) -> float:
        found = depth_from_pair(**given | wrong, sigma_m=0.005, sigma_px=0.1, **lens)
        return np.median(abs(found.depth_m - true_depths(given["ref_pose"], found.pixels)) / found.sigma_m)

    assert error_in_sigmas() > 3.0
    assert 0.7 < error_in_sigmas(sigma_focal=0.03) < 1.3


@pytest.mark.parametrize(
    ("choice", "named"),
    [
        ({"method": "midpoint"}, "method"),
        ({"virtual_view": "left"}, "virtual_view"),
        ({"virtual_baseline_m": 0.0}, "virtual_baseline_m"),
        ({"virtual_baseline_m": "far"}, "virtual_baseline_m"),
        ({"matches": "ab"}, "matches"),
        ({"matches": ([], [])}, "matches"),
        ({"sigma_focal": np.nan}, "lens"),
        ({"matches": (np.ones((30, 2)), np.ones((31, 2)))}, "matches"),
        ({"matches": np.full((2, 30, 2), 900.0)}, "matches"),
        ({"matches": np.ones((2, 30, 2)), "sigma_px": 0.0}, "sigma_px"),
    ],
)
def test_invalid_choices_are_named(given: dict, choice: dict, named: str) -> None:
    with pytest.raises(UsageError, match=named):
        depth_from_pair(**given | choice)


@pytest.mark.parametrize(
    ("convert", "words"),
    [(np.linalg.inv, "cam_from_world"), (lambda matrix: matrix * (1, -1, -1, 1), "OpenGL")],
)
def test_poses_in_another_convention_are_named(given: dict, convert, words: str) -> None:
    poses = {
        name: convert(np.vstack([np.column_stack([given[name].rotation, given[name].centre]), (0, 0, 0, 1)]))
        for name in ("ref_pose", "src_pose")
    }
    with pytest.raises(EmptyResultError) as raised:
        depth_from_pair(**given | poses)
    assert words in raised.value.found


LENS = {"model": "brown", "width": 640, "height": 480, "fx": 600.0, "fy": 610.0, "cx": 322.0, "cy": 236.0}
MATRIX = np.array([[600.0, 0.0, 322.0], [0.0, 610.0, 236.0], [0.0, 0.0, 1.0]])
DISTORTION = np.array([[-0.2, 0.05, 0.001, -0.002, 0.0]])
EXACT = {"sigma_m": 0.0, "sigma_deg": 0.0, "sigma_px": 0.05}


def project_by_opencv(count=200, distortion=DISTORTION, centre=(1.0, 0.3, 0.2)):
    """Depths in a camera at the origin, their matches, and the two poses."""
    rng = np.random.default_rng(1)
    points = np.column_stack([rng.uniform(-6, 6, count), rng.uniform(-4, 4, count), rng.uniform(19, 24, count)])
    moved = np.eye(4)
    moved[:3, 3] = centre
    matches = [
        cv2.projectPoints(points, np.zeros(3), -np.array(at), MATRIX, distortion)[0] for at in ([0.0] * 3, centre)
    ]
    return points[:, 2], matches, (np.eye(4), moved)


def test_each_match_has_its_depth_or_its_reason_without_images():
    depth_m, (ref_px, src_px), poses = project_by_opencv()
    ref_px = np.ma.masked_array(ref_px)
    ref_px[3] = np.ma.masked
    src_px[5] = np.nan
    src_px[7] = 700.0
    src_px[11, 0, 1] += 9.0
    src_px[13] = 2 * ref_px[13] - src_px[13]
    found = depth_from_pair(
        None, None, Camera(**LENS, distortion=DISTORTION), *poses, matches=(ref_px, src_px), **EXACT
    )
    assert np.flatnonzero(found.reasons != "").tolist() == [3, 5, 7, 11, 13]
    assert found.index.tolist() == [row for row in range(200) if not found.reasons[row]]
    assert "NaN or masked, outside" in found.reasons[3] == found.reasons[5] == found.reasons[7]
    assert found.reasons[11] == "the rays miss each other by more than 4 sigmas"
    assert "in front of the cameras" in found.reasons[13]
    assert found.depth_m == pytest.approx(depth_m[found.index], rel=1e-4)
    assert (found.pixels == ref_px[found.index, 0]).all()
    assert (pickle.loads(pickle.dumps(found))[1] == found.depth_m).all()  # noqa: S301


@pytest.mark.parametrize("count", [1, 3, 200])
def test_a_matrix_and_a_few_matches_are_enough(count):
    depth_m, matches, poses = project_by_opencv(count, None)
    found = depth_from_pair(None, None, MATRIX.tolist(), *poses, matches=matches, **EXACT)
    assert found.depth_m == pytest.approx(depth_m, rel=1e-4)


def test_a_near_virtual_view_magnifies_the_noise_of_the_matches():
    depth_m, (ref_px, src_px), poses = project_by_opencv(distortion=None, centre=(0.0, 1.0, 3.0))
    matches = ref_px, src_px + np.random.default_rng(0).normal(0.0, 0.05, src_px.shape)
    errors = []
    for length_m in (0.3, 30.0):
        view = {"virtual_view": "lateral", "virtual_baseline_m": length_m}
        found = depth_from_pair(None, None, MATRIX, *poses, matches=matches, **EXACT, **view)
        errors.append(np.median(abs(found.depth_m - depth_m[found.index])))
    assert errors[0] > 1.5 * errors[1]


def test_cameras_and_poses_as_people_have_them():
    depth_m, matches, poses = project_by_opencv()
    stored = Camera(**LENS, distortion=tuple(DISTORTION[0]), residual_distortion=(0.0,) * 16)
    frames = json.loads(json.dumps([{"camera": asdict(stored), "model_from_cam": pose.tolist()} for pose in poses]))
    forms = [
        (Camera(**LENS, distortion=DISTORTION[0].tolist()), *frames),
        (Camera(**LENS, distortion=np.pad(DISTORTION, ((0, 0), (0, 9))).T), *map(CameraPose, frames)),
        (Camera(**frames[0]["camera"]), *(CameraPose(frame["model_from_cam"]) for frame in frames)),
        (frames[0]["camera"], *(CameraPose(pose[:3, :3].tolist(), pose[:3, 3].tolist()) for pose in poses)),
        (frames[0], *(CameraPose(pose[:3, :3], pose[:3, 3:]) for pose in poses)),
    ]
    for form in forms:
        assert depth_from_pair(None, None, *form, matches=matches, **EXACT).depth_m == pytest.approx(depth_m, rel=1e-4)


@pytest.mark.parametrize(
    "change",
    [
        {"distortion": "strong"},
        {"distortion": [[0.1], [0.2, 0.3]]},
        {"distortion": [np.nan] * 5},
        {"distortion": [0.1] * 14},
        {"model": "pinhole", "distortion": [0.1]},
        {"model": "fisheye", "distortion": [0.1] * 5},
        {"model": ["brown"]},
        {"width": 640.5},
        {"fx": None},
        {"cx": "middle"},
        {"turn_rad": [0.0]},
        {"readout_s": None},
        {"residual_distortion": [0.0] * 3},
        {"k1": 0.1},
    ],
)
def test_any_other_camera_is_refused(change):
    _, matches, poses = project_by_opencv()
    with pytest.raises(UsageError, match=r"invalid (camera|distortion)"):
        depth_from_pair(None, None, LENS | change, *poses, matches=matches)


@pytest.mark.parametrize(
    "arguments", [("level", [0, 0, 0]), (np.eye(3), [0, None, 0]), (np.eye(3),), ({"image": "a"},)]
)
def test_any_other_pose_is_refused(arguments):
    with pytest.raises(UsageError, match="invalid"):
        CameraPose(*arguments)


def test_matches_on_a_wall_name_the_sigmas_of_the_poses_as_the_cause():
    """A small turn moves them as a change of the wall's distance does."""
    camera = Camera("pinhole", width=640, height=480, fx=600, fy=600, cx=319.5, cy=239.5)
    poses = [CameraPose(rotation=np.eye(3), centre=[east_m, 0, 0]) for east_m in (0, 1)]
    pixels = np.random.default_rng(0).uniform((40, 10), (630, 470), (300, 2))
    matches = pixels, pixels - [30, 0]
    with pytest.raises(EmptyResultError, match="too uncertain"):
        depth_from_pair(None, None, camera, *poses, matches=matches)
    found = depth_from_pair(None, None, camera, *poses, sigma_deg=0.1, matches=matches)
    assert found.depth_m == pytest.approx(20.0, rel=1e-3)
