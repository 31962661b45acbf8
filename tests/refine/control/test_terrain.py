"""The kind of a reference, and the open ground of a map over a terrain model."""

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import HeightModel
from epitransfer.pipeline.refine.control.limits import PLAIN_GNSS
from epitransfer.pipeline.refine.control.reference_kinds import decide_kind
from epitransfer.pipeline.refine.control.terrain_registration import find_ground, register_ground
from epitransfer.pipeline.score.map_errors import measure_map_errors
from tests.support.scenes.wooded_sites import DISTANCE_M, NOISE_M, WoodedSite

SHIFT_M = np.array([1.6, -1.1, -105.0])
costly = pytest.mark.costly


def register(site, points):
    terrain = site.survey(kind=HeightModel.TERRAIN)
    ground = find_ground(terrain, points)
    covariance = np.tile(NOISE_M**2 * np.eye(3), (len(ground.rows), 1, 1))
    fit = register_ground(terrain, points[ground.rows], covariance, ground, np.array(PLAIN_GNSS))
    return ground, measure_map_errors(fit, DISTANCE_M)


@pytest.mark.parametrize("site", [WoodedSite(), WoodedSite(is_village=True), WoodedSite(hills_m=12.0)])
@pytest.mark.parametrize("traits", [{}, {"is_raster": True}, {"has_only_ground": True}])
def test_a_reference_is_terrain_if_it_lacks_what_stands_in_the_map(site, traits):
    points = site.draw_points(4000)[0] + SHIFT_M
    assert decide_kind(site.survey(**traits), points) == "terrain"
    assert decide_kind(site.survey(has_objects=True, **traits), points) == "surface"


def test_on_an_open_site_the_files_decide_and_a_setting_always_does():
    site = WoodedSite(clearing_m=200.0)
    points = site.draw_points(4000)[0]
    assert decide_kind(site.survey(is_raster=True), points) == "terrain"
    assert decide_kind(site.survey(has_only_ground=True), points) == "terrain"
    assert decide_kind(site.survey(has_only_ground=True, kind=HeightModel.SURFACE), points) == "surface"
    # Wrong matches are no trees.
    points[::3, 2] += 3.0
    assert decide_kind(site.survey(), points) == "surface"


@costly
@pytest.mark.parametrize("site", [WoodedSite(), WoodedSite(is_village=True, seed=1), WoodedSite(hills_m=0.0, seed=2)])
def test_the_open_ground_gives_the_zero(site):
    points, above_m = site.draw_points()
    ground, errors = register(site, points + SHIFT_M)
    is_open = ground.open.contains(points + SHIFT_M)
    assert np.mean(is_open[above_m == 0.0]) > 0.8
    assert np.mean(above_m[is_open] > 1.0) < 0.02
    assert errors.up_m.value == pytest.approx(SHIFT_M[2], abs=min(0.1, 3.0 * errors.up_m.sigma))
    assert errors.without_shift_m == pytest.approx(NOISE_M, rel=0.35)
    if site.hills_m:
        assert [errors.east_m.value, errors.north_m.value] == pytest.approx(SHIFT_M[:2], abs=0.3)
    else:
        assert errors.east_m is errors.scale_percent is None


@costly
@pytest.mark.parametrize("planted", ["tilt", "dome", "noise", "noisy half"])
def test_the_choice_of_ground_hides_no_error(planted):
    site = WoodedSite(is_village=True)
    points, above_m = site.draw_points()
    x, y, _ = points.T
    noise_m = np.random.default_rng(1).normal(0.0, 0.3, len(x))
    errors_m = {
        "tilt": np.tan(np.radians(3.0)) * x,
        "dome": -(x**2 + y**2) / 2500.0,
        "noise": noise_m,
        "noisy half": noise_m * (x > 0.0),
    }[planted]
    points[:, 2] += errors_m
    errors = register(site, points + SHIFT_M)[1]
    true_m = (errors_m + NOISE_M * np.random.default_rng(2).normal(size=len(x)))[above_m == 0.0]
    assert errors.without_shift_m == pytest.approx(np.quantile(np.abs(true_m - np.median(true_m)), 0.683), rel=0.2)
    assert errors.tilt_deg.value == pytest.approx(3.0 * (planted == "tilt"), abs=0.15)
    assert errors.dome_m.value == pytest.approx(1.0 * (planted == "dome"), abs=0.15)


@costly
def test_points_under_the_ground_are_counted_and_move_nothing():
    site = WoodedSite()
    points, above_m = site.draw_points()
    points[:180, 2] -= above_m[:180] + np.linspace(1.5, 8.0, 180)
    ground, errors = register(site, points + SHIFT_M)
    assert ground.open.n_under == pytest.approx(180, abs=10)
    assert errors.up_m.value == pytest.approx(SHIFT_M[2], abs=0.1)


@costly
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("hills_m", [0.0, 2.0])
@pytest.mark.parametrize("is_village", [False, True])
def test_roofs_and_crowns_are_no_ground(is_village, hills_m, seed):
    site = WoodedSite(is_village=is_village, hills_m=hills_m, seed=seed)
    points, above_m = site.draw_points()
    assert find_ground(site.survey(kind=HeightModel.TERRAIN), points[above_m > 2.0] + SHIFT_M) is None
