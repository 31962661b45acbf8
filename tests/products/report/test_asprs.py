"""The statements of the ASPRS standard claim only what the checkpoints have tested."""

import re

import numpy as np
import pytest

from epitransfer.pipeline.products.report.asprs import state_accuracy
from epitransfer.pipeline.quality.accept_limits import AcceptConfig, check_acceptance
from epitransfer.pipeline.quality.verdict import judge_run
from tests.support.scenes.checked_maps import LAYOUTS, checked_facts, draw_error_field, enlarge_errors, spread_places

CLASS = AcceptConfig(horizontal_m=0.1, vertical_m=0.1)


def state_with_acceptance(facts, accept, surface_errors_m, **more):
    is_accepted = check_acceptance(accept, facts, judge_run(facts)).is_accepted if accept else None
    return state_accuracy(facts, accept, surface_errors_m, is_accepted=is_accepted, **more)


def state(count, accept=CLASS, *, extent=1.0, last_m=None, in_surface=1.0, is_sigma_given=False, **more):
    """Errors of 3 cm east, 4 cm north and 4 cm up, in both directions. The surface has so many times the last."""
    errors_m = np.outer((-1.0) ** np.arange(count), (0.03, 0.04, 0.04))
    errors_m[-1, 2] = last_m or errors_m[-1, 2]
    places = extent * spread_places(count, np.random.default_rng(0))
    facts = checked_facts(places, errors_m, **{"predicted_m": 0.02} | more)
    surface_m = scale_heights(facts, in_surface) if in_surface else {}
    return dict(state_with_acceptance(facts, accept, surface_m, is_sigma_given=is_sigma_given))


def scale_heights(facts, factor):
    return {point.name: factor * point.error_m[2] for point in facts.refine.checkpoints.points}


def read_class(statement):
    """Infinite if none is claimed."""
    found = re.search(r"(?:to meet|is within).*? a ([\d.e+]+) \(cm\)", statement)
    return float(found[1]) if found else np.inf


def test_thirty_checkpoints_are_a_full_test_that_includes_the_survey():
    found = state(30, survey_m=0.03)
    assert "was tested to meet" in found["Horizontal"]
    # The square roots of 9 + 16 + 2 * 9, and of 16 + 9.
    assert "a 10 (cm) RMSE_H Horizontal Positional Accuracy Class" in found["Horizontal"]
    assert "RMSE_H = 6.6 (cm)" in found["Horizontal"]
    assert "(NVA) was found to be RMSE_V = 5.0 (cm)" in found["Vertical (NVA)"]
    assert found["Vertical (VVA)"].startswith("Not tested")


def test_fewer_checkpoints_name_the_class_and_their_number():
    found = state(12)["Horizontal"]
    assert "using ONLY 12 checkpoints. This data set was produced to meet a 10 (cm) RMSE_H" in found
    assert "tested to meet" not in found


def test_vegetated_points_count_apart():
    names = [*(f"CHK-vega{number}" for number in range(30)), "CHK-VVA-1"]
    found = state(31, names=names, last_m=0.5)
    assert "RMSE_V = 4.0 (cm)" in found["Vertical (NVA)"]
    assert "RMSE_V = 50.0 (cm) at 1 checkpoint" in found["Vertical (VVA)"]


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"accept": AcceptConfig(vertical_m=0.03)}, "the RMSE in the surface exceeds it"),
        ({"in_surface": 3.0}, "the RMSE in the surface exceeds it"),
        ({"in_surface": 0.1, "last_m": 0.4}, "in the photos exceeds three times the class at CHK-29"),
        ({"in_surface": None}, "Only the aerial triangulation was tested"),
        ({"accept": AcceptConfig(horizontal_m=0.01, vertical_m=0.1)}, "the map is not accepted"),
        ({"survey_m": 0.06}, "is not twice as accurate"),
        ({"last_m": 0.31}, "three times the class at CHK-29"),
        ({"extent": 0.3}, "no full test"),
    ],
)
def test_no_compliance_is_claimed_without_its_conditions(options, words):
    found = state(30, **options)["Vertical (NVA)"]
    assert words in found
    assert "to meet" not in found


def test_without_a_limit_the_class_is_the_smallest_that_the_errors_allow():
    assert "for a 5 (cm) RMSE_V" in state(30, None)["Vertical (NVA)"]
    assert "for a 10 (cm) RMSE_V" in state(30, None, in_surface=2.0)["Vertical (NVA)"]


def test_an_accepted_map_is_told_why_it_shows_no_class():
    found = state(30, survey_m=0.06)["Vertical (NVA)"]
    assert "The limit of the acceptance asks less" in found
    assert "does not meet" not in found


def test_a_checkpoint_without_a_height_is_named_and_its_marks_still_count():
    places, errors_m = spread_places(31, np.random.default_rng(0)), np.full((31, 3), 0.01)
    errors_m[30, 2] = 0.2
    facts = checked_facts(places, errors_m)
    found = dict(state_with_acceptance(facts, None, {f"CHK-{number}": 0.01 for number in range(30)}))["Vertical (NVA)"]
    assert "no height at CHK-30" in found
    assert read_class(found) == 7.5


@pytest.mark.parametrize(
    ("has_sigmas", "is_given", "is_assumed"), [(False, False, True), (True, False, False), (False, True, False)]
)
def test_an_assumed_sigma_is_called_assumed(has_sigmas, is_given, is_assumed):
    listed = {"xyz": [1.0, 2.0, 3.0], "units": ["m", "m"], "has_sigmas": has_sigmas}
    assert ("assumed" in state(12, listed=listed, is_sigma_given=is_given)["Survey"]) == is_assumed


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_larger_error_never_improves_a_class_and_a_refused_map_has_none(layout):
    rng = np.random.default_rng(144)
    claims = refusals = 0
    for _ in range(60):
        places = LAYOUTS[layout](rng.integers(1, 35), rng)
        errors_m, predicted_m = draw_error_field(rng)(places), 10.0 ** rng.uniform(-2.0, 0.0)
        limits = AcceptConfig(horizontal_m=0.5, vertical_m=0.5) if rng.random() < 0.7 else None
        classes = []
        for some_m in (errors_m, enlarge_errors(errors_m, rng)):
            facts = checked_facts(places, some_m, predicted_m=predicted_m, sigma_m=predicted_m)
            found = dict(state_with_acceptance(facts, limits, scale_heights(facts, 1.2)))
            classes.append([read_class(found[name]) for name in ("Horizontal", "Vertical (NVA)")])
            if limits and not check_acceptance(limits, facts, judge_run(facts)).is_accepted:
                refusals += 1
                assert classes[-1] == [np.inf, np.inf]
        assert np.all(np.less_equal(*classes))
        claims += np.isfinite(classes[0]).any()
    assert min(claims, refusals) >= 10
