"""Maps with drawn errors against limits: the unfit ones fail in every layout of the evidence, and fit ones can pass."""

import numpy as np
import pytest

from pipeline.engine._accept_limits import AcceptConfig, check_acceptance
from pipeline.engine.facts import RunFacts
from pipeline.engine.verdict import Judgement
from tests.support.scenes.checked_maps import SITE_M, checked_facts, draw_error_field, spread_places
from tests.support.scenes.noisy_maps import NoisyMap

# The hardest limit to refuse lies just below the true error.
JUST_BELOW = 0.999
LAYOUTS = {
    "all over": spread_places,
    "at random": lambda count, rng: rng.uniform(0.0, SITE_M, (count, 2)),
    "in a corner": lambda count, rng: 0.3 * spread_places(count, rng),
    "in one half": lambda count, rng: (0.5, 1.0) * spread_places(count, rng),
    "in the middle": lambda count, rng: 0.6 * spread_places(count, rng) + 0.2 * SITE_M,
    "along a road": lambda count, rng: np.outer(rng.uniform(0.0, 1.0, count), SITE_M) + rng.normal(0, 3, (count, 2)),
}


def check(facts, name, limit_m, *, measured=True):
    """With a good verdict, so that only the limit decides."""
    found = check_acceptance(AcceptConfig(**{f"{name}_m": limit_m}, measured=measured), facts, Judgement())
    assert "not known" not in found.reason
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
    assert "is 0.4 m, predicted, since it was measured at 20 checkpoints, spanning only" in refused.reason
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
