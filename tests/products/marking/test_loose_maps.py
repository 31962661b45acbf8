from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.text.control_points import GcpImagePoint, parse_control_points
from epitransfer.pipeline.products.marking.gcp_file import format_gcp_list, load_points
from epitransfer.pipeline.products.marking.survey_marks import mark_survey
from tests.support.scenes.target_scenes import loosen, write_target_scene


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    return write_target_scene(tmp_path_factory.mktemp("targets"), [("cross", 20)] * 6, seed=4)


def with_marks(scene, points, photos=2):
    marks = []
    for k in points:
        place = scene.places_m[k]
        near = sorted(scene.true_photos, key=lambda one: np.linalg.norm(one.pose.centre - place))[:photos]
        marks += [GcpImagePoint(k, f"{one.frame_id}.jpg", *one.project(place).round(2).tolist(), 2) for one in near]
    return replace(scene.survey, marks=tuple(marks))


@pytest.mark.costly
@pytest.mark.parametrize("has_place", [False, True])
def test_three_marked_points_find_the_others(scene, has_place):
    survey = with_marks(scene, (0, 2, 4), 3)
    first, *others = survey.marks
    marked = mark_survey(
        replace(survey, marks=(replace(first, u_px=first.u_px + 150.0), *others)),
        loosen(scene.site, has_place=has_place),
        Work(),
    )
    errors = scene.errors_px(marked)
    assert all(len(errors[name]) > 1 for name in ("p1", "p3", "p5"))
    assert max(error for some in errors.values() for error in some) < 1.0


@pytest.mark.costly
def test_a_mirrored_survey_places_nothing(scene, capsys):
    survey = with_marks(scene, (0, 2, 4))
    points = tuple(replace(one, xyz=(1e6 - one.xyz[0], *one.xyz[1:])) for one in survey.points)
    marked = mark_survey(replace(survey, points=points), loosen(scene.site), Work(reporter=ProgressReporter()))
    assert not marked.is_searched
    assert "do not lie as surveyed" in capsys.readouterr().err


@pytest.mark.costly
def test_a_list_keeps_the_points_without_marks(scene, tmp_path):
    survey = with_marks(scene, (0, 1))
    survey = replace(survey, points=tuple(replace(one, sigma_horizontal_m=0.5) for one in survey.points))
    marked = mark_survey(survey, loosen(scene.site), Work())
    text = format_gcp_list(marked, {one.frame_id: f"{one.frame_id}.jpg" for one in scene.site.photos})
    assert not marked.is_searched
    assert len(parse_control_points(text.encode()).points) == 2
    (tmp_path / "list.txt").write_text(f"{text}1.5 2 3 last\nfirst 4 5 6\n")
    again = load_points(str(tmp_path / "list.txt"))
    assert again.points[:6] == survey.points
    assert [(one.name, one.xyz) for one in again.points[6:]] == [("last", (1.5, 2, 3)), ("first", (4, 5, 6))]
    assert len(again.marks) == 4
