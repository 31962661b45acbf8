"""The test of all control: planted mistakes get their cause, and noise gets none."""

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import Cause
from epitransfer.pipeline.quality.causes import describe_contradictions
from epitransfer.pipeline.refine.control.agreement import SAME_DATUMS, Comparison, Datums, find_contradictions

UP, HEIGHT_M = np.array([0.0, 0.0, 1.0]), 200.0
OTHER_ZERO = Datums(frozenset({Cause.DATUM}), HEIGHT_M)


def compared(seed, spoil=lambda places: places, count=8, relief_m=4.0, noise=1.0):
    """A map that is off by 1 m as a whole and by 3 cm at each place; `noise` multiplies the latter in truth only."""
    rng = np.random.default_rng(seed)
    true_m = rng.uniform(-1.0, 1.0, (count, 3)) * (60.0, 60.0, relief_m)
    ours_m = true_m + rng.normal(0.0, 1.0, 3) + rng.normal(0.0, 0.03 * noise, true_m.shape)
    covariance = np.kron(np.ones((count, count)), np.eye(3)) + 0.03**2 * np.eye(3 * count)
    return Comparison(ours_m, spoil(true_m), covariance, [f"p{i}" for i in range(count)])


def in_feet(places):
    return places + (places + HEIGHT_M) * UP * (1.0 / 0.3048 - 1.0)


def turned(places):
    level = places[:, :2] @ (1, 1j) * np.exp(0.7j)
    return np.column_stack([level.real, level.imag, places[:, 2]])


@pytest.mark.parametrize(
    ("spoil", "cause", "words"),
    [
        (lambda p: p + np.array([20.0, 0.0, 0.0]), Cause.PLACE, "another CRS"),
        (lambda p: p - 33.0 * UP, Cause.DATUM, "m lower"),
        (in_feet, Cause.UNIT, "3.2"),
        (lambda p: p * (1.0, 1.0, 0.0) + 50.0 * UP, Cause.SAME_HEIGHT, "placeholder"),
        (lambda p: p * (1.0, 1.0, 1.7), Cause.RELIEF, "times as high"),
        (lambda p: p * 1.02, Cause.SCALE, "1.020 times"),
        (turned, Cause.TURN, "turned"),
        (lambda p: p + 0.02 * p[:, :1] * UP, Cause.TILT, "tilted"),
        (lambda p: p + np.outer(np.arange(len(p)) == 2, UP) * 1.8, Cause.ONE_POINT, "p2 alone is 1.8 m"),
    ],
)
def test_each_mistake_gets_its_cause(spoil, cause, words):
    found = find_contradictions(compared(1, spoil), SAME_DATUMS)
    assert [one.cause for one in found] == [cause]
    assert words in describe_contradictions(found)


@pytest.mark.parametrize("count", [1, 2, 3, 12])
def test_stated_errors_contradict_nothing(count):
    assert not any(find_contradictions(compared(seed, count=count), SAME_DATUMS) for seed in range(30))


def test_errors_that_are_all_larger_than_stated_have_no_cause():
    assert sum(bool(find_contradictions(compared(seed, noise=5.0), SAME_DATUMS)) for seed in range(30)) <= 1


def test_the_noise_of_many_places_on_flat_ground_is_no_relief():
    for relief_m in (0.0, 0.02):
        assert not find_contradictions(compared(1, count=60, relief_m=relief_m), SAME_DATUMS)


def test_a_blunder_does_not_hide_a_shift():
    found = find_contradictions(compared(1, lambda p: p + 9.0 + np.outer(np.arange(8) == 0, UP) * 30.0), OTHER_ZERO)
    assert [(one.cause, one.name) for one in found] == [(Cause.ONE_POINT, "p0"), (Cause.PLACE, "")]


def test_on_flat_ground_the_height_above_the_sea_shows_feet_but_no_other_zero():
    (found,) = find_contradictions(compared(1, in_feet, relief_m=0.0), OTHER_ZERO)
    assert (found.cause, found.ratio) == (Cause.UNIT, pytest.approx(3.2808))
    for up_m in (-90.0, 90.0, 1500.0):
        assert not find_contradictions(compared(1, lambda p, up_m=up_m: p + up_m * UP, relief_m=0.0), OTHER_ZERO)
    # The same offset as feet give, but the hills are no higher.
    assert not find_contradictions(compared(1, lambda p: p + 456.0 * UP), OTHER_ZERO)


def test_a_surface_may_be_bent():
    one = compared(1, lambda p: p + 3e-4 * p[:, :1] ** 2 * UP, count=40)
    found = find_contradictions(Comparison(one.ours_m, one.theirs_m, one.covariance), SAME_DATUMS)
    assert [one.cause for one in found] == [Cause.BEND]
