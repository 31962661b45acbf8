"""Maps with drawn errors against limits: the unfit ones fail in every layout of the evidence, and fit ones can pass."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.quality.accept_limits import AcceptConfig, check_acceptance
from epitransfer.pipeline.quality.verdict import Judgement, judge_run
from tests.support.scenes.checked_maps import (
    LAYOUTS,
    SITE_M,
    checked_facts,
    draw_error_field,
    enlarge_errors,
    spread_places,
)
from tests.support.scenes.noisy_maps import NoisyMap

# The hardest limit to refuse lies just below the true error.
JUST_BELOW = 0.999


def check(facts, name, limit_m, *, measured=True):
    """With a good verdict, so that only the limit decides."""
    found = check_acceptance(AcceptConfig(**{f"{name}_m": limit_m}, measured=measured), facts, Judgement())
    assert "not known" not in found.reason or "the score refutes its prediction" in found.reason
    return found


def measure_true_errors(errors_m):
    east, north, up = np.mean(errors_m**2, axis=0)
    return {"horizontal": np.sqrt(east + north), "vertical": np.sqrt(up), "within": np.std(errors_m[:, 2])}


def share_passing_checkpoints(layout, counts, limit_share):
    """Horizontal and vertical."""
    rng = np.random.default_rng(132)
    passed = []
    for count in counts:
        errors_at = draw_error_field(rng)
        true_m = measure_true_errors(errors_at(rng.uniform(0.0, SITE_M, (2000, 2))))
        places = LAYOUTS[layout](count, rng)
        facts = checked_facts(places, errors_at(places))
        passed.append([check(facts, name, limit_share * true_m[name]).is_accepted for name in list(true_m)[:2]])
    return np.mean(passed, axis=0)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_checkpoints_let_few_unfit_maps_pass(layout):
    assert share_passing_checkpoints(layout, [*range(2, 41)] * 5, JUST_BELOW).max() <= 0.05


def test_twenty_spread_checkpoints_let_fit_maps_pass():
    assert share_passing_checkpoints("all over", [20] * 150, 2.0).min() >= 0.9


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(("name", "axes"), [("horizontal", (1, 1, 0)), ("vertical", (0, 0, 1))])
def test_a_map_at_six_tenths_of_the_limit_passes_with_ten_checkpoints(layout, name, axes):
    rng = np.random.default_rng(144)
    passed = []
    for _ in range(100):
        errors_at = draw_error_field(rng)
        # The worst part counts: the ground of the layout may be worse than the whole site.
        grounds = rng.uniform(0.0, SITE_M, (2000, 2)), np.vstack([LAYOUTS[layout](10, rng) for _ in range(5)])
        true_m = max(measure_true_errors(errors_at(ground))[name] for ground in grounds)
        places = LAYOUTS[layout](10, rng)
        facts = checked_facts(places, errors_at(places) * axes, predicted_m=true_m)
        passed.append(check(facts, name, true_m / 0.6, measured=False).is_accepted)
    assert np.mean(passed) >= 0.95


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_larger_error_at_checkpoints_never_turns_a_refusal_into_a_pass(layout):
    rng = np.random.default_rng(144)
    outcomes = set()
    for _ in range(100):
        places = LAYOUTS[layout](rng.integers(1, 35), rng)
        errors_m, predicted_m = draw_error_field(rng)(places), 10.0 ** rng.uniform(-2.0, 0.0)
        limits = AcceptConfig(horizontal_m=0.5, vertical_m=0.5, measured=bool(rng.random() < 0.3))
        maps = [
            checked_facts(places, some_m, predicted_m=predicted_m, sigma_m=predicted_m)
            for some_m in (errors_m, enlarge_errors(errors_m, rng))
        ]
        outcomes.add(tuple(check_acceptance(limits, facts, judge_run(facts)).is_accepted for facts in maps))
    assert outcomes == {(True, True), (True, False), (False, False)}


@pytest.mark.slow
@pytest.mark.parametrize("covered", [1.0, 0.6, 0.3])
@pytest.mark.parametrize("error", ["gap_m", "dome_m", "noise"])
def test_a_larger_error_against_tiles_never_turns_a_refusal_into_a_pass(tmp_path, covered, error):
    drawn = NoisyMap(covered=covered, gap_m=0.05, dome_m=0.05)
    passed = []
    for factor in (1.0, 3.0, 10.0, 60.0):
        facts = replace(drawn, **{error: factor * getattr(drawn, error)}).score(tmp_path / str(factor), "tiles")
        limits = [AcceptConfig(**{key: limit_m}) for key in ("vertical_m", "within_m") for limit_m in (0.1, 0.4, 2.0)]
        passed.append([check_acceptance(one, facts, judge_run(facts)).is_accepted for one in limits])
    assert np.any(passed[0])
    assert np.diff(np.array(passed, int), axis=0).max() <= 0


@pytest.mark.parametrize(("predicted_m", "figure_m"), [(0.05, 0.08), (0.1, 0.1), (0.3, 0.08 * 1.755)])
def test_the_example_of_the_manual(predicted_m, figure_m):
    facts = checked_facts(spread_places(10, np.random.default_rng(0)), np.full((10, 3), 0.08), predicted_m=predicted_m)
    assert check(facts, "vertical", 1.01 * figure_m, measured=False).is_accepted
    assert not check(facts, "vertical", 0.99 * figure_m, measured=False).is_accepted


def test_a_far_checkpoint_counts_until_it_is_removed_as_the_remedy_says():
    places, errors_m = spread_places(11, np.random.default_rng(0)), np.full((11, 3), 0.02)
    errors_m[10] = 0.0, 3.0, 4.0
    refused = check(checked_facts(places, errors_m, sigma_m=0.05), "vertical", 0.15)
    assert "is 1.21 m, measured at 11 checkpoints, with CHK-10 (5.0 m off)" in refused.reason
    assert "their survey or the map" in refused.remedy
    assert check(checked_facts(places[:10], errors_m[:10], sigma_m=0.05), "vertical", 0.15).is_accepted


def test_vegetated_points_count_neither_in_the_error_nor_in_the_layout():
    rng = np.random.default_rng(0)
    names = [*(f"CHK-{number}" for number in range(20)), *(f"CHK-VVA-{number}" for number in range(8))]
    errors_m = np.vstack([np.full((20, 3), 0.02), np.full((8, 3), 0.6)])
    for extent, is_accepted in ((1.0, True), (0.3, False)):
        places = np.vstack([extent * spread_places(20, rng), spread_places(8, rng)])
        assert check(checked_facts(places, errors_m, names=names), "vertical", 0.1).is_accepted == is_accepted


@pytest.mark.slow
@pytest.mark.parametrize("covered", [1.0, 0.6, 0.3])
def test_tiles_let_few_unfit_maps_pass_and_whole_ones_the_fit(tmp_path, covered):
    rng = np.random.default_rng(132)
    unfit, fit = [], []
    for seed in range(20):
        # These gentle hills show a shift in plan only to 0.1 m, so that no limit below 0.2 m can pass.
        east_m, north_m, gap_m, dome_m = rng.normal(0.0, (1.0, 1.0, 0.2, 0.15)) * rng.uniform(0.2, 1.0, 4)
        drawn = NoisyMap(
            noise=rng.uniform(0.5, 1.5),
            dome_m=dome_m,
            covered=covered,
            gap_m=gap_m,
            shift_m=(east_m, north_m),
            slope=tuple(rng.normal(0.0, 0.005, 2)),
            seed=seed,
        )
        facts = drawn.score(tmp_path / str(seed), "tiles")
        true_m = measure_true_errors(drawn.list_true_errors())
        unfit.append([check(facts, name, JUST_BELOW * one).is_accepted for name, one in true_m.items()])
        fit.append([check(facts, name, 2.0 * one).is_accepted for name, one in true_m.items()])
    assert np.mean(unfit, axis=0).max() <= 0.05
    assert covered < 1.0 or np.mean(fit, axis=0).min() >= 0.9


def test_the_prediction_speaks_for_what_a_corner_leaves_out():
    places = 0.3 * spread_places(20, np.random.default_rng(0))
    facts = checked_facts(places, np.full((20, 3), 0.01), predicted_m=0.4)
    refused = check(facts, "horizontal", 0.1, measured=False)
    assert "is 0.4 m, predicted, and 0.0141 m was measured at 20 checkpoints, spanning only" in refused.reason
    assert "checkpoints all round the site" in refused.remedy
    assert check(facts, "horizontal", 0.41, measured=False).is_accepted


def test_an_error_in_a_corner_refutes_the_prediction():
    places = 0.3 * spread_places(20, np.random.default_rng(0))
    facts = checked_facts(places, np.full((20, 3), 0.5), predicted_m=0.05)
    assert not check(facts, "vertical", 0.4, measured=False).is_accepted


def test_as_many_checkpoints_as_the_remedy_names_pass():
    def check_with(count):
        places = spread_places(count, np.random.default_rng(0))
        return check(checked_facts(places, np.full((count, 3), 0.07)), "vertical", 0.1)

    needed = int(check_with(9).remedy.split()[1])
    assert check_with(needed).is_accepted
    assert not check_with(needed // 2).is_accepted


def test_each_part_needs_its_own_checkpoints():
    rng = np.random.default_rng(0)
    here, there = spread_places(20, rng), spread_places(20, rng) + np.array([5000.0, 0.0])
    errors_m = np.full((20, 3), 0.01)
    origins = ((0.0, 0.0), (5000.0, 0.0))

    def passes(places, errors_m):
        return check(checked_facts(np.vstack(places), np.vstack(errors_m), origins=origins), "vertical", 0.1)

    assert not passes([here], [errors_m]).is_accepted
    assert passes([here, there], [errors_m, errors_m]).is_accepted
    # The RMSE of all, with its bound, is below the limit.
    assert not passes([here, there], [errors_m, 0.08 + 0 * errors_m]).is_accepted


def test_a_run_that_has_not_recorded_its_extent_is_not_measured_as_a_whole():
    earlier = {
        "ingest": {"height_datum": "ellipsoidal"},
        "fuse": {
            "accuracy": {"horizontal_m": 0.25, "shared_m": 0.4, "within_m": 0.3, "local_m": 0.1, "worst_share": 0.0}
        },
        "refine": {"checkpoints": {"n": 9, "rmse_h_m": 0.02, "rmse_v_m": 0.04}},
    }
    assert not check(RunFacts.of(earlier), "horizontal", 0.2).is_accepted
