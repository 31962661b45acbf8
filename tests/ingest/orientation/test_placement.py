"""Generated models in a frame of their own, placed again; the truth is the frame that they came from."""

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import PhotoTags
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest.orientation.links import Link
from epitransfer.pipeline.ingest.orientation.placement import place_poses
from epitransfer.pipeline.ingest.orientation.vanishing_point import VanishingPoint
from epitransfer.pipeline.ingest.orientation.vertical import NOTHING_STATED, Statements
from tests.support.scenes.survey_orientation import attitude, true_poses

UP, SCALE = np.array([0.0, 0.0, 1.0]), 37.0
HIDDEN = Rotation.from_rotvec([0.9, -1.7, 0.6]).as_matrix()


def poses_at(angles_deg, centres):
    return CameraPose(np.array([attitude(*angles) for angles in angles_deg]), np.array(centres, float))


def block(pitch_deg=-90.0):
    poses = true_poses(pitch_deg).values()
    return CameraPose(np.array([pose.rotation for pose in poses]), np.array([pose.centre for pose in poses]))


def strip(yaw_deg, pitch_deg=-90.0):
    return poses_at([(yaw_deg, pitch_deg)] * 12, [(0.0, 10.0 * k, 60.0) for k in range(12)])


def walk_around(arc_deg, pitch_deg, roll_deg=0.0):
    """A camera in the hand, 5 m from what it looks at."""
    rng, yaw = np.random.default_rng(2), np.linspace(0.0, arc_deg, 20)
    centres = np.column_stack([-5.0 * np.sin(np.radians(yaw)), -5.0 * np.cos(np.radians(yaw)), np.full(20, 1.6)])
    return poses_at([rng.normal((one, pitch_deg, roll_deg), 2.0) for one in yaw], rng.normal(centres, 0.05))


def place(truth, positions=None, normal=UP, sigma_m=0.3, logged=None, stated=NOTHING_STATED, spread=0.2):
    """The fit of the truth in another frame and unit, and the error of its rotation in degrees."""
    model, none = CameraPose(HIDDEN @ truth.rotation, truth.centre @ HIDDEN.T / SCALE + 4.0), np.empty((0, 2))
    links = [
        Link(k, k - 1, none, none, 100, np.eye(3), UP, spread, normal=np.asarray(normal) @ truth.rotation[k], middle=UP)
        for k in range(1, len(truth.centre))
    ]
    log = CameraPose(
        np.nan * truth.rotation if logged is None else logged, np.nan * truth.centre if positions is None else positions
    )
    fit = place_poses(model, log, links, sigma_m, stated)
    return fit, fit.enu_from_model.rotation @ HIDDEN


def tilt_deg(error):
    return np.degrees(np.arccos(min(error[2, 2], 1.0)))


@pytest.mark.parametrize(
    ("truth", "normal"),
    [
        pytest.param(block(), UP, id="nadir block"),
        pytest.param(block(-45.0), UP, id="oblique block"),
        pytest.param(block(), [np.sin(0.4), 0.0, np.cos(0.4)], id="block above a slope"),
        pytest.param(strip(0.0), UP, id="strip"),
        pytest.param(strip(90.0), UP, id="strip flown sideways"),
        pytest.param(strip(0.0, 0.0), np.zeros(3), id="car"),
        pytest.param(walk_around(360.0, -30.0), UP, id="around a sandpit"),
        pytest.param(walk_around(360.0, -30.0, 90.0), UP, id="the same with an upright image"),
        pytest.param(walk_around(60.0, 5.0), [-0.5, -np.sqrt(0.75), 0.0], id="before a wall"),
    ],
)
def test_cameras_and_ground_show_where_up_is(truth, normal):
    fit, error = place(truth, normal=normal)
    assert tilt_deg(error) < 2.0
    assert fit.scale_sigma == np.inf


def test_logged_attitudes_give_a_model_without_positions_its_heading():
    _, error = place(block(-60.0), logged=block(-60.0).rotation)
    assert np.degrees(Rotation.from_matrix(error).magnitude()) < 0.5


@pytest.mark.slow
@pytest.mark.parametrize("noise_m", [0.2, 2.0, 15.0])
def test_the_sigmas_follow_the_noise_that_the_positions_show(noise_m):
    truth, rng, in_sigmas = block(), np.random.default_rng(0), []
    for _ in range(16):
        fit, error = place(truth, rng.normal(truth.centre, noise_m), sigma_m=0.01)
        heading_rad = Rotation.from_matrix(error).as_rotvec()[2]
        scale_error = SCALE / fit.enu_from_model.scale - 1.0
        in_sigmas += [scale_error / fit.scale_sigma, heading_rad / np.sqrt(fit.covariance[2, 2])]
        assert fit.noise_m == pytest.approx([noise_m] * 3, rel=0.6)
    assert 0.6 < np.sqrt(np.mean(np.square(in_sigmas))) < 1.4


def test_four_positions_that_fit_a_rolled_strip_by_chance_do_not_roll_it():
    """The positions zigzag in height where the aircraft has swerved to the side, so a roll of 45 deg fits them."""
    swerves = np.array([1.0, -1.0, -1.0, 1.0])
    truth = poses_at([(0.0, -90.0)] * 4, np.column_stack([4.0 * swerves, 50.0 * np.arange(4), np.full(4, 80.0)]))
    positions = truth.centre + np.outer(swerves, (-1.2, 0.0, 2.8))
    fit, error = place(truth, positions, spread=0.6)
    assert tilt_deg(error) < 3.0 * np.degrees(fit.tilt_sigma_rad)


def test_heights_that_climb_with_time_do_not_tilt_a_level_flight():
    truth = block()
    positions = np.random.default_rng(1).normal(truth.centre, 5.0) + np.outer(np.arange(18) ** 2 / 5.0, UP)
    assert tilt_deg(place(truth, positions)[1]) < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("yaw_deg", [0.0, 90.0])
@pytest.mark.parametrize("first_off_m", [0.0, 40.0])
def test_a_strip_is_levelled_by_how_its_camera_hangs(yaw_deg, first_off_m):
    truth = strip(yaw_deg)
    positions = np.random.default_rng(1).normal(truth.centre, 0.05)
    positions[0] += first_off_m
    fit, error = place(truth, positions)
    assert np.degrees(Rotation.from_matrix(error).magnitude()) < 0.5
    assert fit.enu_from_model.scale == pytest.approx(SCALE, rel=0.002)
    east, north, up = np.degrees(np.sqrt(np.diag(fit.covariance)))
    assert 1.0 < north < 3.0
    assert max(east, up) < 0.5


def test_three_positions_among_missing_ones_place_all_photos():
    truth, positions = block(), np.full((18, 3), np.nan)
    positions[[0, 5, 14]] = truth.centre[[0, 5, 14]]
    fit, error = place(truth, positions)
    assert np.degrees(Rotation.from_matrix(error).magnitude()) < 0.2
    assert fit.enu_from_model.scale == pytest.approx(SCALE, rel=0.001)


@pytest.mark.parametrize("drift_m", [15.0, -15.0])
def test_drifting_heights_of_a_phone_do_not_tilt_a_walk(drift_m):
    truth = walk_around(120.0, -5.0)
    positions = truth.centre + np.outer(np.linspace(0.0, drift_m, 20), UP)
    fit, error = place(truth, positions, stated=Statements(receiver_sigma_m=np.array([3.0, 3.0, 5.0])))
    assert fit.is_tilt_open
    assert tilt_deg(error) < min(5.0, 2.5 * np.degrees(fit.tilt_sigma_rad))


@pytest.mark.parametrize("step_m", [-5.0, 3.0])
def test_a_step_in_the_heights_of_two_sorties_does_not_tilt_their_strips(step_m):
    sorties = [1] * 12 + [2] * 12
    centres = [(east_m, 15.0 * k, 60.0) for east_m in (0.0, 25.0) for k in range(12)]
    truth = poses_at([(0.0, -90.0)] * 24, centres)
    positions = truth.centre + np.outer(np.equal(sorties, 2), step_m * UP)
    stated = Statements(receiver_sigma_m=np.array([2.0, 2.0, 3.0]), sorties=sorties, zero_sigma_m=2.1)
    fit, error = place(truth, positions, stated=stated)
    assert tilt_deg(error) < 1.0 < np.degrees(fit.tilt_sigma_rad) < 3.0


@pytest.mark.parametrize("seed", range(5))
def test_rows_of_crops_that_pass_for_vertical_edges_do_not_lay_a_line_on_its_side(seed):
    truth = poses_at([(yaw, -30.0) for yaw in [0.0] * 6 + [20.0, 40.0]], [(0.0, 12.0 * k, 90.0) for k in range(8)])
    rows = VanishingPoint(HIDDEN @ [0.0, -1.0, 0.0], np.radians(2.0))
    _, error = place(truth, np.random.default_rng(seed).normal(truth.centre, 0.7), stated=Statements(edges=rows))
    assert tilt_deg(error) < 3.0


def line(pitch_deg, roll_deg=0.0, yaw_deg=0.0):
    """Twelve photos, 10 m apart towards north; and their positions with noise."""
    truth = poses_at([(yaw_deg, pitch_deg, roll_deg)] * 12, [(0.0, 10.0 * k, 118.0) for k in range(12)])
    return truth, np.random.default_rng(3).normal(truth.centre, 0.2)


@pytest.mark.parametrize("roll_deg", [0.0, 90.0, 180.0, -90.0])
@pytest.mark.parametrize("pitch_deg", [-63.0, -30.0])
def test_ground_far_below_is_no_wall_and_no_ceiling_however_the_pixels_are_turned(pitch_deg, roll_deg):
    stated = Statements([PhotoTags(above_takeoff_m=118.0)] * 12)
    fit, error = place(*line(pitch_deg, roll_deg), stated=stated, spread=0.06)
    assert tilt_deg(error) < 1.0
    assert fit.rival_up is None


def test_a_false_vanishing_point_does_not_lay_a_hillside_on_its_side():
    false = VanishingPoint(HIDDEN @ Rotation.from_euler("x", 24.0, degrees=True).apply(UP), np.radians(3.0))
    slope = Rotation.from_euler("y", 12.0, degrees=True).apply(UP)
    fit, error = place(*line(-63.0), normal=slope, stated=Statements(edges=false), spread=0.06)
    assert tilt_deg(error) < 3.0 * np.degrees(fit.tilt_sigma_rad) < 15.0


def test_a_wall_and_the_ground_of_a_small_scene_stay_rivals_until_a_mount_decides():
    """A camera passes a wall at 8 m. It may as well fly above the ground, with a sway like that of a kite."""
    steady, positions = line(0.0, yaw_deg=90.0)
    sway = Rotation.from_rotvec(np.random.default_rng(0).normal(0.0, 0.03, (12, 3))).as_matrix()
    truth = CameraPose(sway @ steady.rotation, steady.centre)
    fit, error = place(truth, positions, normal=[-1.0, 0.0, 0.0], spread=1.25)
    assert fit.rival_up is not None
    assert tilt_deg(error) < 2.0 * np.degrees(fit.tilt_sigma_rad)
    stated = Statements([PhotoTags(mount_rad=(0.0, 0.0, 0.0))] * 12)
    fit, error = place(truth, positions, normal=[-1.0, 0.0, 0.0], stated=stated, spread=1.25)
    assert fit.rival_up is None
    assert tilt_deg(error) < 2.0


def test_a_log_that_misses_an_inverted_camera_does_not_put_the_ground_overhead():
    truth, positions = line(-20.0, 180.0)
    _, error = place(truth, positions, logged=line(-20.0)[0].rotation)
    assert tilt_deg(error) < 1.0


@pytest.mark.parametrize("step_m", [0.0, 1.0, -25.0, 350.0])
def test_the_zero_of_a_later_sortie_is_measured(step_m):
    truth = block()
    sorties = np.repeat([1, 2], (12, 6))
    positions = np.random.default_rng(0).normal(truth.centre, 0.1) + np.outer(sorties == 2, step_m * UP)
    fit, error = place(truth, positions, stated=Statements(sorties=sorties.tolist(), zero_sigma_m=2.0))
    assert fit.height_steps_m == (pytest.approx({2: step_m}, abs=0.5) if abs(step_m) > 1.0 else {})
    assert tilt_deg(error) < 0.5
    assert fit.enu_from_model.scale == pytest.approx(SCALE, rel=0.005)


def test_late_positions_are_not_taken_for_noise():
    north_m = np.concatenate([10.0 * np.arange(8), 10.0 * np.arange(8)[::-1]])
    truth = poses_at([(0.0, -90.0)] * 16, np.column_stack([np.repeat([0.0, 20.0], 8), north_m, np.full(16, 60.0)]))
    behind_m = np.outer(np.repeat([-4.0, 4.0], 8), (0.0, 1.0, 0.0))
    time_s = (2.0 * np.arange(16) + np.repeat([0.0, 20.0], 8)).tolist()
    assert place(truth, truth.centre + behind_m)[0].noise_m[0] > 1.5
    fit, error = place(truth, truth.centre + behind_m, stated=Statements(time_s=time_s))
    assert fit.noise_m[0] < 0.2
    assert np.degrees(Rotation.from_matrix(error).magnitude()) < 0.3
