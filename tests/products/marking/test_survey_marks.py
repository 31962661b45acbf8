from dataclasses import replace

import numpy as np
import pytest
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError, InputError, MissingInformationError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.control_points import GcpImagePoint, parse_control_points
from epitransfer.pipeline.products.marking.gcp_file import format_gcp_list
from epitransfer.pipeline.products.marking.ground_views import MappedGround
from epitransfer.pipeline.products.marking.survey_marks import MarkState, mark_survey
from epitransfer.pipeline.products.marking.survey_places import SITE_GRID, place_site_grid
from tests.support.scenes.target_scenes import SHIFT_M, write_target_scene

TARGETS = [("chequered", 14), ("cross", 20), ("disc", 16), ("ArUco", 40), ("cross", 30), (None, 20)]


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    return write_target_scene(tmp_path_factory.mktemp("targets"), TARGETS, seed=3)


def with_points(survey, move):
    return replace(survey, points=tuple(replace(p, xyz=tuple(move(k, *p.xyz))) for k, p in enumerate(survey.points)))


def found_points(scene, marked):
    """The names of the points with certain marks, all of which must be right."""
    errors = scene.errors_px(marked)
    assert max((error for some in errors.values() for error in some), default=0.0) < 1.0
    return [name for name, some in errors.items() if len(some) > 1]


def true_mark(scene, point):
    place = scene.places_m[point]
    photo = min(scene.true_photos, key=lambda one: np.linalg.norm(one.pose.centre - place))
    return GcpImagePoint(point, f"{photo.frame_id}.jpg", *photo.project(place).round(2).tolist(), 2)


def in_site_grid(scene):
    def turn(_, x, y, z):
        place = complex(x - scene.survey.points[0].xyz[0], y - scene.survey.points[0].xyz[1]) * np.exp(2.2j)
        return 1000.0 + place.real, 5000.0 + place.imag, z - 400.0

    return replace(with_points(scene.survey, turn), crs=CRS(SITE_GRID))


@pytest.mark.slow
def test_all_kinds_are_marked_but_not_a_false_target_beside_a_missing_one(scene):
    marked = mark_survey(scene.survey, scene.site, Work())
    assert found_points(scene, marked) == ["p0", "p1", "p2", "p3", "p4"]
    assert [one.note for one in marked.points[:4]] == [f"{kind} target" for kind, _ in TARGETS[:4]]
    assert not scene.errors_px(marked)["p5"]
    assert marked.shift_m == pytest.approx(SHIFT_M[:2], abs=0.25)


@pytest.mark.slow
def test_a_point_with_a_wrong_survey_is_only_proposed(scene):
    survey = with_points(scene.survey, lambda k, x, y, z: (x + 3.0 * (k == 0), y, z + 4.0 * (k == 2)))
    marked = mark_survey(survey, scene.site, Work())
    assert found_points(scene, marked) == ["p1", "p3", "p4"]
    assert "from where the other points put it" in marked.points[0].note
    assert "lower than the other points" in marked.points[2].note
    assert MarkState.PROPOSED in {view.state for view in marked.points[0].views}


@pytest.mark.slow
def test_a_shift_beyond_the_sigmas_is_found_with_north_first_and_no_crs(scene):
    survey = replace(with_points(scene.survey, lambda _, x, y, z: (y + 5.0, x - 7.0, z)), crs=None)
    marked = mark_survey(survey, scene.site, Work())
    assert len(found_points(scene, marked)) >= 4
    assert marked.survey.crs.to_epsg() == 32632
    assert marked.survey.points[0].xyz[0] == pytest.approx(scene.survey.points[0].xyz[0] - 7.0)


@pytest.mark.slow
def test_points_that_are_no_targets_get_no_mark(scene):
    rng = np.random.default_rng(0)
    survey = with_points(scene.survey, lambda _, x, y, z: (x + rng.uniform(-6, 6), y + rng.uniform(-6, 6), z))
    marked = mark_survey(survey, scene.site, Work())
    assert not any(scene.errors_px(marked).values())
    assert marked.shift_m is None
    for one, place in zip(
        marked.points, scene.site.ground.drop(np.array([p.surveyed_m for p in marked.points])), strict=True
    ):
        left, top, width, height = one.views[0].crop.box_px
        u, v = one.views[0].photo.project(place)
        assert left <= u <= left + width
        assert top <= v <= top + height


@pytest.mark.slow
def test_given_marks_stay_and_a_natural_point_is_carried(scene):
    stray = GcpImagePoint(1, "other flight.jpg", 10.5, 20.25, 3)
    marked = mark_survey(replace(scene.survey, marks=(true_mark(scene, 5), stray)), scene.site, Work())
    assert found_points(scene, marked) == [f"p{k}" for k in range(6)]
    text = format_gcp_list(marked, {photo.frame_id: f"{photo.frame_id}.jpg" for photo in scene.true_photos})
    listed = parse_control_points(text.encode())
    assert listed.points == scene.survey.points
    written = {replace(mark, line=0) for mark in listed.image_points}
    assert {replace(mark, line=0) for mark in (true_mark(scene, 5), stray)} < written


@pytest.mark.slow
@pytest.mark.parametrize("marked_points", [(), (0, 4)])
def test_a_site_grid_is_placed_by_its_targets_or_by_two_marks(scene, marked_points):
    survey = replace(in_site_grid(scene), marks=tuple(true_mark(scene, k) for k in marked_points))
    marked = mark_survey(survey, scene.site, Work())
    assert found_points(scene, marked) == ["p0", "p1", "p2", "p3", "p4"]
    assert marked.survey.points == survey.points


@pytest.mark.slow
def test_a_site_grid_is_found_wherever_the_edges_of_a_small_map_lie(scene):
    by_m = np.array([17.0, 17.0, 0.0])
    photos = [replace(one, pose=replace(one.pose, centre=one.pose.centre + by_m)) for one in scene.site.photos]
    _, places_m = place_site_grid(
        in_site_grid(scene), {}, photos, MappedGround(scene.site.ground.points_m + by_m), Work()
    )
    assert places_m[:, :2] == pytest.approx((scene.places_m + by_m)[:, :2], abs=0.3)


@pytest.mark.slow
def test_a_site_grid_of_another_place_is_refused(scene):
    rng = np.random.default_rng(0)
    survey = with_points(in_site_grid(scene), lambda *_: rng.uniform(0.0, 40.0, 3))
    with pytest.raises(EmptyResultError, match="E-MARKS-06"):
        mark_survey(survey, scene.site, Work())


@pytest.mark.costly
def test_points_far_from_the_map_name_the_cause(scene):
    with pytest.raises(MissingInformationError, match="--crs local"):
        mark_survey(replace(in_site_grid(scene), crs=None), scene.site, Work())
    with pytest.raises(InputError, match="E-MARKS-05"):
        mark_survey(replace(scene.survey, crs=CRS.from_epsg(32633)), scene.site, Work())
