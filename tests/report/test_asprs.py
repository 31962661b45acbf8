"""The statements of the ASPRS standard claim only what the checkpoints have tested."""

import numpy as np
import pytest

from pipeline.engine._accept_limits import AcceptConfig
from pipeline.report._asprs import state_accuracy
from tests.support.scenes.checked_maps import checked_facts, spread_places

CLASS = AcceptConfig(horizontal_m=0.1, vertical_m=0.1)


def state(count, accept=CLASS, *, extent=1.0, last_m=None, **more):
    """Errors of 3 cm east, 4 cm north and 4 cm up, in both directions."""
    errors_m = np.outer((-1.0) ** np.arange(count), (0.03, 0.04, 0.04))
    errors_m[-1, 2] = last_m or errors_m[-1, 2]
    places = extent * spread_places(count, np.random.default_rng(0))
    return dict(state_accuracy(checked_facts(places, errors_m, **more), accept))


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
        ({"accept": AcceptConfig(vertical_m=0.03)}, "the RMSE exceeds it"),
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
