"""The registration of a map to a survey, on generated ground with planted errors."""

import numpy as np
import pytest
from scipy.spatial import KDTree

from epitransfer.pipeline.refine.control.reference_surface import ReferenceSurface
from epitransfer.pipeline.refine.control.registration import find_own_covariances, register_map
from epitransfer.pipeline.score.map_errors import measure_map_errors
from tests.support.scenes.registration_scenes import (
    DISTANCE_M,
    NOISE_M,
    draw_map,
    draw_returns,
    flat,
    hills,
    ridges,
    town,
)
from tests.support.truth.planted_similarity import PARAMETERS, measure_similarity, plant_similarity

PLANTED = {
    "east_m": 2.3, "north_m": -1.4, "up_m": 3.0, "turn_deg": 0.6, "tilt_deg": 0.4, "high_side_deg": 60.0,
    "scale_percent": -0.8,
}  # fmt: skip
LARGEST_SIGMAS = dict(zip(PARAMETERS, (0.1, 0.1, 0.03, 0.2, 0.06, 0.3), strict=True))
IN_PLAN = {"east_m", "north_m", "turn_deg", "scale_percent"}
slow = pytest.mark.slow


def register(ground, planted=PLANTED, change=None):
    """What is found, and how far the planted errors move the median point aside."""
    rng = np.random.default_rng(5)
    surface, true = ReferenceSurface(draw_returns(ground, rng), 0.05, DISTANCE_M), draw_map(ground, rng)
    points = plant_similarity(change(true) if change else true, planted)
    fit = register_map(surface, points, np.tile(NOISE_M**2 * np.eye(3), (len(points), 1, 1)))
    return measure_map_errors(fit, DISTANCE_M), np.median(np.hypot(*(points - true).T[:2]))


def list_open(found):
    return {name for name in PARAMETERS if getattr(found, name) is None}


def assert_right(found, planted=PLANTED):
    for name in set(PARAMETERS) - list_open(found):
        assert abs(getattr(found, name).value - planted[name]) < 2.5 * getattr(found, name).sigma, name


@pytest.mark.costly
@pytest.mark.parametrize("ground", [town, pytest.param(hills, marks=slow)])
def test_planted_errors_are_found_by_roof_edges_and_by_slopes(ground):
    found, moved_m = register(ground)
    assert_right(found)
    assert all(getattr(found, name).sigma < largest for name, largest in LARGEST_SIGMAS.items())
    assert found.high_side_deg == pytest.approx(60.0, abs=10.0)
    assert found.horizontal_m.value == pytest.approx(moved_m, rel=0.05)
    # The noise of a point, and that of its patch.
    assert found.remaining.heights.sigma_m == pytest.approx(np.sqrt(2.0) * NOISE_M, rel=0.25)
    assert (found.remaining.walls.n > 50) == (ground is town)


@pytest.mark.costly
def test_the_sigma_of_the_height_is_near_that_of_a_mean():
    """The map has 1200 points in 144 patches. Each point and each patch has an error of its own."""
    found, _ = register(hills)
    of_mean_m = NOISE_M * np.sqrt(1 / 1200 + 1 / 144)
    # The registration cannot know that neighbouring patches share nothing.
    assert of_mean_m < found.up_m.sigma < 2.5 * of_mean_m


@slow
@pytest.mark.parametrize(("ground", "unseen"), [(flat, IN_PLAN), (ridges, {"north_m"})])
def test_what_the_ground_does_not_show_is_not_determined(ground, unseen):
    found, _ = register(ground)
    assert (list_open(found), found.horizontal_m) == (unseen, None)
    assert_right(found)


@slow
def test_rows_that_repeat_give_no_shift():
    planted = PLANTED | {"east_m": 3.0, "turn_deg": 0.1, "scale_percent": 0.1}
    found, _ = register(lambda xy: 0.5 * np.sin(xy[:, 0] * np.pi / 2.0), planted)
    assert {"east_m", "north_m"} <= list_open(found)
    assert_right(found, planted)


@slow
@pytest.mark.parametrize("ground", [town, hills])
@pytest.mark.parametrize("more", [{"east_m": 25.0}, {"north_m": -16.0, "up_m": 2500.0}, {"turn_deg": 5.0}])
def test_a_map_is_found_far_from_its_place(ground, more):
    found, _ = register(ground, PLANTED | more)
    assert not list_open(found)
    assert_right(found, PLANTED | more)


@slow
@pytest.mark.parametrize("other", [lambda xy: hills(1.4 * xy[:, ::-1]), town, ridges])
def test_other_ground_gives_no_figure(other):
    rng = np.random.default_rng(5)
    surface = ReferenceSurface(draw_returns(other, rng), 0.05, DISTANCE_M)
    assert register_map(surface, draw_map(hills, rng), np.tile(NOISE_M**2 * np.eye(3), (1200, 1, 1))) is None


@slow
def test_a_stretched_and_domed_relief_is_no_scale_but_remains():
    def deform(points):
        dome_m = 0.4 * np.sum(points[:, :2] ** 2, axis=1) / 40.0**2
        return points * (1.0, 1.0, 1.04) + np.outer(dome_m - dome_m.mean(), (0.0, 0.0, 1.0))

    found, _ = register(hills, change=deform)
    assert not list_open(found)
    assert_right(found)
    assert found.remaining.heights.rms_m == pytest.approx(0.19, abs=0.03)


@slow
def test_a_sheared_map_with_slopes_on_one_side_has_its_shift_within_the_sigmas():
    def ground(xy):
        return hills(xy) * np.clip(xy[:, 0] / 15.0, 0.0, 1.0)

    def shear(points):
        return points + 0.01 * (points - points.mean(axis=0))[:, [1, 0, 2]] * (1.0, 1.0, 0.0)

    found, _ = register(ground, change=shear)
    assert not list_open(found)
    assert_right(found)


def measure_beside_laser(returns, points):
    surface = ReferenceSurface(returns, None, DISTANCE_M, is_laser=True)
    fit = register_map(surface, points, np.tile(NOISE_M**2 * np.eye(3), (len(points), 1, 1)))
    found = measure_map_errors(fit, DISTANCE_M)
    return np.array([found.east_m.value, found.north_m.value, found.up_m.value]), found


def list_shape_figures(found):
    return [found.without_shift_m, found.without_datum_m, found.remaining.heights.sigma_m, found.noise_m]


@pytest.mark.costly
@pytest.mark.parametrize("ground", [hills, pytest.param(town, marks=slow)])
def test_a_moved_reference_changes_only_the_shift_and_a_dome_only_the_shape(ground):
    rng = np.random.default_rng(2)
    returns, points = draw_returns(ground, rng), draw_map(ground, rng)
    shift_m, found = measure_beside_laser(returns, points)
    for moved_m in rng.uniform(-5.0, 5.0, (2, 3)):
        other_m, other = measure_beside_laser(returns + moved_m, points)
        assert other_m == pytest.approx(shift_m - moved_m, abs=0.05)
        assert list_shape_figures(other) == pytest.approx(list_shape_figures(found), rel=0.1)
    dome_m = -0.4 * np.sum(points[:, :2] ** 2, axis=1) / 40.0**2
    other_m, other = measure_beside_laser(returns, points + np.outer(dome_m - dome_m.mean(), (0.0, 0.0, 1.0)))
    assert other_m == pytest.approx(shift_m, abs=0.07)
    assert other.without_datum_m == pytest.approx(np.hypot(dome_m.std(), found.without_datum_m), rel=0.25)
    assert other.local_m == pytest.approx(found.local_m, rel=0.25)
    assert NOISE_M < found.local_m < np.hypot(NOISE_M, found.noise_m) * 1.1


@pytest.mark.costly
def test_a_laser_that_sees_through_crowns_gives_the_shift_and_the_noise_of_the_ground():
    rng = np.random.default_rng(3)
    trunks = KDTree(rng.uniform(-50.0, 50.0, (150, 2)))

    def wood(xy):
        away_m = trunks.query(xy)[0]
        return np.where(away_m < 5.0, 12.0 - 0.2 * away_m**2, 0.0)

    returns = draw_returns(wood, rng, count=60_000)
    on_crown = returns[:, 2] > 1.0
    returns[on_crown, 2] *= rng.choice([1.0, 0.6, 0.0], on_crown.sum()) * rng.uniform(0.9, 1.0, on_crown.sum())
    returns[on_crown, 2] += rng.normal(0.0, NOISE_M, on_crown.sum())
    shift_m, found = measure_beside_laser(returns, draw_map(wood, rng, count=2500) + np.array([1.7, -1.2, 2.5]))
    assert shift_m == pytest.approx([1.7, -1.2, 2.5], abs=0.2)
    assert found.noise_m < 2.0 * NOISE_M
    assert found.without_shift_m == pytest.approx(np.sqrt(2.0) * NOISE_M, rel=0.3)


def test_a_survey_elsewhere_registers_nothing():
    rng = np.random.default_rng(0)
    surface = ReferenceSurface(draw_returns(flat, rng, count=2000) + np.array([500.0, 0.0, 0.0]), 0.05, DISTANCE_M)
    assert register_map(surface, draw_map(flat, rng), np.tile(np.eye(3), (1200, 1, 1))) is None


def test_the_own_error_of_a_point_lies_along_its_ray():
    covariance = find_own_covariances(np.array([[40.0, 0.0, -30.0]]), np.array([0.03]))
    assert covariance[0] == pytest.approx(np.outer((0.04, 0.0, -0.03), (0.04, 0.0, -0.03)))


def test_the_oracle_of_the_benchmark_finds_what_is_planted():
    true = draw_map(lambda xy: hills(xy) + 0.1 * xy[:, 0], np.random.default_rng(0))
    points = plant_similarity(true, PLANTED)
    found = measure_similarity(points, true, points.mean(axis=0))
    assert [found[name] for name in PARAMETERS] == pytest.approx([PLANTED[name] for name in PARAMETERS], abs=0.005)
