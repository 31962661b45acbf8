"""Control points in a scored flight: the shift of the reference, mistakes in their list, errors as checkpoints."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import laspy
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scipy.optimize import least_squares

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.poses import PoseSigmas
from epitransfer.pipeline.inputs.control_points import GroundControlPoint, _places_in_enu
from epitransfer.pipeline.inputs.readers.text.control_points import parse_control_points
from epitransfer.pipeline.refine.control.checkpoints import (
    ASPRS_MIN_CHECKPOINTS,
    checkpoint_metrics,
    independent_points,
)
from epitransfer.pipeline.refine.control.gcp_solver import GcpError, gcp_statistics
from epitransfer.pipeline.score.reference import FrameView
from epitransfer.pipeline.score.scoring import on_control_points
from tests.support.scenes.control_scenes import CLICK_PX, FRAMES, SURVEY_M, Scene, scene
from tests.support.scenes.refinement_scenes import CAMERA, COMMON, DEG, NONE, OWN, nees
from tests.support.truth.planted_bias import shifted_survey

BIAS = (22.0, -17.5, 12.0)


def moved(now: Scene, number: int, by_m: tuple[float, float, float]) -> Scene:
    """A mistyped coordinate."""
    point = now.marks[number]
    return now.changed(number, surveyed_m=point.surveyed_m + np.array(by_m))


def swapped(now: Scene, one: int, other: int) -> Scene:
    """The pixels of two points under each other's name."""
    first, second = now.marks[one], now.marks[other]
    now = now.changed(one, frames=second.frames, pixels=second.pixels)
    return now.changed(other, frames=first.frames, pixels=first.pixels)


# --- the shift ---


def test_the_bias_of_the_paper_is_found_from_four_points() -> None:
    found = scene(0, 4, BIAS).solved()
    metrics = gcp_statistics(found.residuals)
    assert 430.0 < metrics["rms_before_px"] < 500.0
    assert 0.5 * CLICK_PX < metrics["rms_after_px"] < 3.0
    assert (metrics["points"], metrics["observations"], metrics["observations_out_of_sight"]) == (4, 4 * FRAMES, 0)
    sigma = np.sqrt(np.diag(found.covariance))
    assert np.all(np.abs(found.translation_m - BIAS) < 3.0 * sigma)
    assert 0.01 < sigma.min() < sigma.max() < 0.3
    assert 400.0 < metrics["by_point"]["gcp0"]["rms_before_px"] < 600.0
    assert all("CRS and height datum" in said for said in found.warnings)
    json.dumps(metrics, allow_nan=False)


def test_it_is_the_likeliest_shift() -> None:
    """Against a least squares solver that also estimates every pose error and survey error."""
    now = scene(1, 3, BIAS, PoseSigmas(OWN.position_m, np.zeros(3)))
    poses = now.flight.refined_poses
    sigma_m = float(OWN.position_m[0])

    def residuals(unknown: Floats) -> Floats:
        shift, survey, shake = unknown[:3], unknown[3:12].reshape(3, 3), unknown[12:].reshape(-1, 3)
        off = [
            CAMERA.project(
                (mark.surveyed_m + shift + survey[i] - poses[frame].centre - shake[list(poses).index(frame)])
                @ poses[frame].rotation
            )
            - pixel
            for i, mark in enumerate(now.marks)
            for frame, pixel in zip(mark.frames, mark.pixels, strict=True)
        ]
        return np.concatenate([*off, survey.ravel() / SURVEY_M, shake.ravel() / sigma_m])

    expected = least_squares(residuals, np.append(BIAS, np.zeros(9 + 3 * FRAMES)), xtol=1e-12, ftol=1e-12)
    found = now.solved()
    np.testing.assert_allclose(found.translation_m, expected.x[:3], atol=5e-3)
    sigma = np.sqrt(np.diag(np.linalg.inv(expected.jac.T @ expected.jac))[:3])
    np.testing.assert_allclose(np.sqrt(np.diag(found.covariance)), sigma, rtol=0.02)


@pytest.mark.slow
@settings(max_examples=10)
@given(st.tuples(*[st.floats(-3000.0, 3000.0)] * 3))
def test_no_bias_is_too_large(bias: tuple[float, float, float]) -> None:
    found = scene(2, 4, bias, survey_m=0.0).solved()
    np.testing.assert_allclose(found.translation_m, bias, atol=0.15)
    assert 0.2 < gcp_statistics(found.residuals)["rms_after_px"] < 1.2


def test_what_is_out_of_sight_before_has_no_pixels_and_is_counted() -> None:
    metrics = gcp_statistics(scene(2, 4, (0.0, 0.0, -400.0)).solved().residuals)
    assert metrics["rms_before_px"] is None
    assert metrics["observations_out_of_sight"] == metrics["observations"] == 4 * FRAMES
    assert metrics["by_point"]["gcp1"]["rms_before_px"] is None


def test_points_on_a_line_and_points_of_one_photo_do() -> None:
    along = np.array([0.3, 0.95, 0.0])
    line = scene(4, bias_m=BIAS, places=np.array([24.0, 60.0, 0.5]) + np.linspace(0.0, 25.0, 3)[:, None] * along)
    for now in (line, line.seen_by(1)):
        found = now.solved()
        assert np.all(np.abs(found.translation_m - BIAS) < 4.0 * np.sqrt(np.diag(found.covariance)) + 0.05)


def test_a_translation_that_few_near_points_leave_open_is_told() -> None:
    near = scene(4, places=np.array([[24.0, 60.0, 0.5], [26.0, 60.0, 0.5], [25.0, 62.0, 0.7]]))
    found = near.seen_by(1).solved()
    (said,) = found.warnings
    assert "in one direction" in said
    assert np.all(np.abs(found.translation_m) < 4.0 * np.sqrt(np.diag(found.covariance)))


@pytest.mark.slow
@pytest.mark.parametrize(("points", "own"), [(4, NONE), (10, OWN)])
def test_sigmas_of_the_shift_are_honest_over_redraws(points: int, own: PoseSigmas) -> None:
    found = [scene(seed, points, BIAS, own, click_px=1.0).solved() for seed in range(30)]
    assert 2.0 < np.mean([nees(one.translation_m - BIAS, one.covariance) for one in found]) < 4.2
    off = np.sqrt(np.mean([np.sum((one.translation_m - BIAS) ** 2) for one in found]))
    said = np.sqrt(np.mean([np.trace(one.covariance) for one in found]))
    assert 0.75 < off / said < 1.15
    assert not any(fit.wrong.any() for one in found for fit in one.residuals)


# --- mistakes in the list ---


@pytest.mark.parametrize(("seed", "own"), [(0, NONE), (1, OWN), (2, OWN)])
def test_pixels_of_a_wrong_photo_are_left_out(seed: int, own: PoseSigmas) -> None:
    now = scene(seed, 4, BIAS, own)
    pixels = now.marks[2].pixels.copy()
    pixels[[1, 6]] = pixels[[6, 1]]
    found = now.changed(2, pixels=pixels).solved()
    assert [one.wrong.nonzero()[0].tolist() for one in found.residuals] == [[], [], [1, 6], []]
    sigma = np.sqrt(np.diag(found.covariance))
    assert np.all(np.abs(found.translation_m - now.solved().translation_m) < 0.7 * sigma)
    assert gcp_statistics(found.residuals)["observations"] == 4 * FRAMES - 2
    said = found.warnings[0]
    assert "2 rows of the control points not used" in said
    assert "gcp2 (" in said


@pytest.mark.parametrize("seed", range(2))
def test_a_mistyped_coordinate_is_found(seed: int) -> None:
    now = scene(seed, 5, BIAS, OWN)
    found = moved(now, 0, (0.0, 10.0, 0.0)).solved()
    assert [one.name for one in found.residuals if one.wrong.all()] == ["gcp0"]
    assert [one.name for one in found.errors] == ["gcp1", "gcp2", "gcp3", "gcp4"]
    np.testing.assert_allclose(found.translation_m, now.without(0).solved().translation_m, atol=1e-3)


def test_exchanged_names_are_both_found_among_six_and_refused_among_five() -> None:
    found = swapped(scene(0, 6, BIAS), 1, 4).solved()
    assert [one.name for one in found.residuals if one.wrong.all()] == ["gcp1", "gcp4"]
    assert np.all(np.abs(found.translation_m - BIAS) < 0.4)
    with pytest.raises(InputError, match="E-CONTROL-14") as told:
        swapped(scene(0, 5, BIAS), 1, 4).solved()
    assert "its pixels fit gcp1" in told.value.found
    assert "its pixels fit gcp4" in told.value.found


def test_one_wrong_point_of_three_is_refused() -> None:
    with pytest.raises(InputError, match="E-CONTROL-14") as told:
        moved(scene(0, 3, BIAS), 0, (1.5, 0.0, 0.0)).solved()
    assert told.value.exit_code == 3
    assert "gcp" in told.value.found


@pytest.mark.parametrize(
    ("how", "said"), [("exchanged", "column and row are swapped"), ("from the bottom", "counts rows from the bottom")]
)
@pytest.mark.parametrize("own", [NONE, OWN])
def test_pixels_of_another_convention_are_refused_with_its_name(how: str, said: str, own: PoseSigmas) -> None:
    now = scene(0, 5, BIAS, own)
    for i, mark in enumerate(now.marks):
        u, v = mark.pixels.T
        now = now.changed(i, pixels=np.column_stack([v, u] if how == "exchanged" else [u, CAMERA.height - 1.0 - v]))
    with pytest.raises(InputError, match="E-CONTROL-14") as told:
        now.solved()
    assert told.value.where == "gcp_list.txt"
    assert said in told.value.hint
    assert "gcp" in told.value.found
    assert "f0" in told.value.found


def test_a_wrong_list_is_refused_where_other_pixels_have_no_ray() -> None:
    lens, edge = replace(CAMERA, distortion=(-0.2, 0.0, 0.0, 0.0, 0.0)), np.array([1590.0, 1100.0])
    assert np.isfinite(lens.rays(edge)).all()
    assert not np.isfinite(lens.rays(edge[::-1])).all()
    now = scene(0, 3, BIAS)
    now = replace(now, flight=replace(now.flight, cameras=dict.fromkeys(now.flight.cameras, lens)))
    with pytest.raises(InputError, match="E-CONTROL-14"):
        now.changed(0, pixels=np.tile(edge, (FRAMES, 1))).solved()


@pytest.mark.parametrize("how", ["permuted", "east and north exchanged"])
def test_coordinates_of_other_points_or_axes_are_refused(how: str) -> None:
    now = scene(0, 5, BIAS, OWN)
    surveyed = [mark.surveyed_m for mark in now.marks]
    for i, place in enumerate([*surveyed[1:], surveyed[0]] if how == "permuted" else [p[[1, 0, 2]] for p in surveyed]):
        now = now.changed(i, surveyed_m=place)
    with pytest.raises(InputError, match="E-CONTROL-14") as told:
        now.solved()
    assert "check " in told.value.hint


@pytest.mark.parametrize(
    ("head", "x", "y"),
    [("EPSG:32617", 4153830.7, 738668.4), ("EPSG:4326", 37.5, -78.3), ("EPSG:32618", 738668.4, 4153830.7)],
)
def test_exchanged_axes_and_another_zone_are_refused_before(head: str, x: float, y: float) -> None:
    listed = parse_control_points(f"{head}\n{x} {y} 120 10 20 a.jpg\n".encode(), "gcp_list.txt")
    with pytest.raises(InputError, match="E-CONTROL-11") as told:
        _places_in_enu(
            listed, EnuFrame(37.5, -78.3, 120.0), ELLIPSOIDAL, None, ELLIPSOIDAL, "score.control_height_datum"
        )
    assert ("its zone" if head == "EPSG:32618" else "x and y are swapped") in told.value.hint


def test_too_few_points_are_refused() -> None:
    with pytest.raises(MissingInformationError, match="E-CONTROL-15") as told:
        scene(0, 2).solved()
    assert told.value.exit_code == 4
    assert told.value.found == "2 visible in photos of the flight: gcp0, gcp1"
    assert "at least 1 more" in told.value.hint


def test_a_shift_that_the_poses_do_not_allow_is_told_with_both_figures() -> None:
    assert scene(6, 5, own=OWN, common=COMMON).solved().warnings == ()
    (said,) = scene(6, 5, (0.0, 0.0, 33.0), OWN, COMMON).solved().warnings
    assert "m up" in said
    assert "CRS and height datum" in said


# --- checkpoints ---


def test_the_error_is_where_the_rays_meet_less_the_survey() -> None:
    now = scene(0, 3, (0.4, -0.3, 0.6), click_px=1.0)
    for mark, found in zip(now.marks, now.solved().errors_without, strict=True):

        def residuals(place: Floats, mark: GroundControlPoint = mark) -> Floats:
            at = [now.flight.refined_poses[frame] for frame in mark.frames]
            return np.concatenate(
                [CAMERA.project((place - p.centre) @ p.rotation) - px for p, px in zip(at, mark.pixels, strict=True)]
            )

        meet = least_squares(residuals, mark.surveyed_m, xtol=1e-14, ftol=1e-14, gtol=1e-14).x
        np.testing.assert_allclose(found.error_m, meet - mark.surveyed_m, atol=1e-3)
        assert (found.name, found.rays) == (mark.name, len(mark.frames))


def test_a_point_whose_rays_do_not_meet_is_passed_over() -> None:
    now = scene(0, 4, (0.4, -0.3, 0.6))
    point = now.marks[0]
    single = now.changed(0, frames=point.frames[:1], pixels=point.pixels[:1])
    assert [found.name for found in single.solved().errors_without] == ["gcp1", "gcp2", "gcp3"]
    assert [found.name for found in single.solved().errors] == ["gcp1", "gcp2", "gcp3"]


@pytest.mark.slow
@pytest.mark.parametrize(("own", "common"), [(NONE, NONE), (OWN, COMMON)])
@pytest.mark.parametrize("shifted", [False, True])
def test_sigmas_of_checkpoints_are_honest(own: PoseSigmas, common: PoseSigmas, shifted: bool) -> None:
    """Their own errors, and those that are left after the shift that the others give."""
    bias = np.array([0.4, -0.3, 0.6])
    fits = [scene(seed, 5, tuple(bias), own, common, click_px=1.0).solved() for seed in range(30)]
    found = [one for fit in fits for one in (fit.errors if shifted else fit.errors_without)]
    errors, sigmas = np.array([one.error_m for one in found]), np.array([one.sigma_m for one in found])
    ratio = np.mean(((errors - (0.0 if shifted else bias)) / sigmas) ** 2, axis=0)
    assert np.all(ratio > 0.65)
    assert np.all(ratio < 1.35)


def test_a_point_does_not_judge_itself() -> None:
    now = scene(1, 4, (0.4, -0.3, 0.6), click_px=1.0)
    before, after = (one.solved().errors[0] for one in (now, moved(now, 0, (0.0, 0.0, -0.1))))
    np.testing.assert_allclose(after.error_m - before.error_m, [0.0, 0.0, 0.1], atol=2e-3)


def test_the_figures_are_those_of_the_standard() -> None:
    points = [
        GcpError(name, np.array(error), np.full(3, 0.1), 3)
        for name, error in (("a", (3.0, 0.0, -1.0)), ("b", (0.0, 4.0, 3.0)))
    ]
    found = checkpoint_metrics(points, 0.5)
    assert found is not None
    # Mean squares: 4.5 east, 8 north, 5 up; the survey adds 0.25 along each axis.
    assert found["rmse_h_m"] == pytest.approx(np.sqrt(4.5 + 8.0 + 0.5))
    assert found["rmse_v_m"] == pytest.approx(np.sqrt(5.0 + 0.25))
    assert found["rmse_3d_m"] == pytest.approx(np.sqrt(17.5 + 0.75))
    assert found["mean_m"] == [1.5, 2.0, 1.0]
    sigmas = {"sigma_m": [0.1, 0.1, 0.1], "survey_sigma_m": [0.5, 0.5, 0.5]}
    assert found["points"][1] == {"name": "b", "error_m": [0.0, 4.0, 3.0], "rays": 3, "listed": None, **sigmas}
    assert "28 are missing, so this is no statement of compliance" in found["statement"]
    enough = checkpoint_metrics(points * (ASPRS_MIN_CHECKPOINTS // 2), 0.5)
    assert enough is not None
    assert "are missing" not in enough["statement"]
    assert "computed as in the ASPRS" in enough["statement"]
    assert "no statement of compliance" in enough["statement"]
    dependent = checkpoint_metrics(points * (ASPRS_MIN_CHECKPOINTS // 2), 0.5, independent=False)
    assert dependent is not None
    assert "not independent" in dependent["statement"]
    assert checkpoint_metrics([], 0.05) is None


def test_points_that_refine_used_are_known_by_their_position() -> None:
    marks = scene(0, 3).marks
    lists = [replace(mark, name=name) for mark, name in zip(marks, ("point 1", "point 2", "gcp3"), strict=True)]
    # Another list, in which these names belong to other points and the coordinates have other decimals.
    used = np.array([lists[2].surveyed_m + 0.01])
    assert [mark.name for mark in independent_points(lists, used)] == ["point 1", "point 2"]
    assert independent_points(lists, np.zeros((0, 3))) == lists


# --- what is not scored ---


def test_pixels_on_control_points_are_excluded() -> None:
    now = scene(0, 4, BIAS)
    pose = now.flight.refined_poses["f03"]
    view = FrameView("f03", CAMERA, pose, np.zeros((6, 6)))
    seen = np.array([CAMERA.project((place - pose.centre) @ pose.rotation) for place in now.places])
    radius = CAMERA.focal_px / float(((now.places[1] - pose.centre) @ pose.rotation)[2])
    assert radius > 12.0
    turned = np.array([[np.cos(a), np.sin(a)] for a in np.arange(0.0, 360.0, 30.0) * DEG])
    assert np.all(on_control_points(seen[1] + 0.8 * radius * turned, view, now.places))
    rim = seen[1] + 1.3 * radius * turned
    clear = np.all(np.linalg.norm(rim[:, None] - np.delete(seen, 1, axis=0), axis=2) > 2.5 * radius, axis=1)
    assert clear.any()
    assert not np.any(on_control_points(rim[clear], view, now.places))
    # Behind the camera, and in it.
    beside = pose.centre + np.array([[-5.0], [0.0]]) * pose.rotation[:, 2]
    assert not on_control_points(seen, view, beside).any()


# --- the benchmark ---


def test_the_planted_survey_is_the_example_elsewhere(tmp_path: Path) -> None:
    example, shift = tmp_path / "example", np.array([18.0, -14.0, 10.0])
    (example / "lidar").mkdir(parents=True)
    header = laspy.LasHeader(point_format=6, version="1.4")
    header.offsets, header.scales = np.array([738000.0, 4153000.0, 0.0]), np.full(3, 0.001)
    tile = laspy.LasData(header)
    tile.xyz = np.random.default_rng(0).uniform(0.0, 100.0, (50, 3)) + header.offsets
    tile.write(example / "lidar" / "tile.laz")
    rows = "738668.4448\t4153830.7326\t154.9032\t91.357\t793.910\tDJI_0001.JPG\tgcp01"
    (example / "gcp_list.txt").write_text(f"EPSG:32617\n{rows}\n")
    folder = shifted_survey(example, tmp_path, shift)
    moved, before = (laspy.read(path / "lidar" / "tile.laz") for path in (folder, example))
    np.testing.assert_array_equal(moved.X, before.X)
    np.testing.assert_allclose(np.asarray(moved.xyz) - np.asarray(before.xyz), np.tile(shift, (50, 1)), atol=1e-6)
    np.testing.assert_allclose(moved.header.mins, before.header.mins + shift, atol=1e-6)
    points = [parse_control_points((path / "gcp_list.txt").read_bytes()) for path in (folder, example)]
    np.testing.assert_allclose(np.subtract(*(one.points[0].xyz for one in points)), shift, atol=1e-6)
    assert points[0].image_points == points[1].image_points


@pytest.mark.real
def test_a_real_list_that_is_read_in_wrong_places_is_refused(shared: Path) -> None:
    text = (shared / "data/photos/sheffield_cross/gcp_file.txt").read_text()
    head, *rows = text.strip().splitlines()
    exchanged = [" ".join([f[1], f[0], *f[2:]]) for f in (row.split() for row in rows)]
    listed = parse_control_points("\n".join([head, *exchanged]).encode(), "gcp_file.txt")
    with pytest.raises(InputError, match="E-CONTROL-11"):
        _places_in_enu(
            listed, EnuFrame(28.04, -82.70, 3.0), ELLIPSOIDAL, None, ELLIPSOIDAL, "score.control_height_datum"
        )
