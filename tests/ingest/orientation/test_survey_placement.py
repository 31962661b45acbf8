"""A model is fitted to control points, whatever single mistakes their list has."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import InputError, MissingInformationError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import rotation_from_vector
from epitransfer.pipeline.ingest.orientation.placement import Similarity
from epitransfer.pipeline.ingest.orientation.survey_placement import ControlPlacement, fit_survey
from epitransfer.pipeline.inputs.control_points import GroundControlPoint
from tests.support.flights import SMALL
from tests.support.scenes.marked_survey import ROW, SPREAD, mark_points, true_poses

LEVELLED = Similarity(1.3, rotation_from_vector(np.array([0.0, 0.0, 2.0])), np.array([5.0, -7.0, 20.0]))
TILTED = replace(LEVELLED, rotation=rotation_from_vector(np.array([1.4, 0.0, 0.0])) @ LEVELLED.rotation)


def fit(points: Sequence[GroundControlPoint], model: Similarity = LEVELLED) -> tuple[ControlPlacement, float]:
    """The fit, and the largest error that it leaves at a camera, m."""
    found = fit_survey(points, true_poses(model), "list")
    centres = np.array([pose.centre for pose in true_poses().values()])
    return found, float(np.abs(found.survey_from_model.points(model.points(centres)) - centres).max())


def moved(points: Sequence[GroundControlPoint], change: Callable[[Floats], Floats]) -> list[GroundControlPoint]:
    return [replace(point, surveyed_m=change(point.surveyed_m)) for point in points]


@pytest.mark.parametrize("count", [3, 4, 9])
@pytest.mark.parametrize("model", [LEVELLED, TILTED], ids=["levelled", "taken for a wall"])
def test_spread_points_give_the_true_poses(count: int, model: Similarity) -> None:
    found, error_m = fit(mark_points(SPREAD[:count]), model)
    assert error_m < 1e-3
    assert (found.points, found.in_row) == (count, False)


@pytest.mark.parametrize("count", [2, 3])
def test_across_a_row_the_model_keeps_its_vertical(count: int) -> None:
    found, error_m = fit(mark_points(ROW[:count]))
    assert found.in_row
    assert error_m < 0.01


def test_a_wrong_mark_and_a_wrong_coordinate_are_left_out() -> None:
    points = mark_points(SPREAD[:6])
    pixels = points[4].pixels.copy()
    pixels[0] += (60.0, -45.0)
    points[4] = replace(points[4], pixels=pixels)
    points[1] = replace(points[1], surveyed_m=points[1].surveyed_m + np.array([0.0, 100.0, 0.0]))
    found, error_m = fit(points)
    assert (found.points, error_m < 1e-3) == (5, True)


@pytest.mark.slow
def test_the_noise_is_that_of_the_points() -> None:
    rng, points = np.random.default_rng(1), mark_points()
    noise = [fit(moved(points, lambda at: at + rng.normal(0.0, 1.0, 3)))[0].noise_m for _ in range(20)]
    assert np.sqrt(np.mean(np.square(noise), axis=0)) == pytest.approx([1.0, 1.0], abs=0.15)


@pytest.mark.parametrize("count", [3, 5, 9])
def test_swapped_axes_are_refused(count: int) -> None:
    with pytest.raises(InputError, match="E-CONTROL-22"):
        fit(moved(mark_points(SPREAD[:count]), lambda at: at[[1, 0, 2]]))


def test_no_three_of_five_points_with_swapped_axes_place_the_model() -> None:
    rng = np.random.default_rng(0)
    points = mark_points(SPREAD[:5])
    for _ in range(20):
        with pytest.raises(InputError, match="E-CONTROL-22"):
            fit(moved(points, lambda at: (at + rng.normal(0.0, 0.03, 3))[[1, 0, 2]]))


def test_other_points_are_refused() -> None:
    rng, points = np.random.default_rng(2), mark_points()
    for _ in range(5):
        with pytest.raises(InputError, match=r"E-CONTROL-(14|22)"):
            fit(moved(points, lambda _: rng.uniform(0.0, 100.0, 3) * (1.0, 1.0, 0.05)))


def test_rows_from_the_bottom_are_named() -> None:
    flip = np.array([1.0, -1.0])
    points = [replace(one, pixels=flip * one.pixels + (0.0, SMALL.height - 1.0)) for one in mark_points()]
    with pytest.raises(InputError, match="E-CONTROL-14") as raised:
        fit(points)
    assert "from the bottom" in raised.value.hint


def test_one_point_and_single_marks_place_nothing() -> None:
    first, *others = mark_points()
    with pytest.raises(MissingInformationError, match="E-CONTROL-21"):
        fit([first, *(replace(one, frames=one.frames[:1], pixels=one.pixels[:1]) for one in others)])
