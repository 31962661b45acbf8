"""The checks and corrections of the adjustment that only released names still offer."""

from dataclasses import replace

import numpy as np
import pytest

from pipeline._released.adjustment import choose_residual_terms, compare_halves, widen_drift
from pipeline._released.consistent_matches import select_matches
from pipeline._released.findings import describe_growth, facts
from pipeline.refinement.feature_tracks import PairInliers, TrackShard, tracks_by_ref
from pipeline.refinement.flight.bundle_problem import BundleProblem
from pipeline.refinement.flight.systematic_errors import model_systematic_errors
from tests.support.truth.flight_errors import redraw


@pytest.fixture(scope="module")
def drawn():
    return redraw(1, frames=8, per_pair=100)


def solved(drawn, second_half_m):
    poses = drawn.log.logged_poses
    poses = {n: replace(p, centre=p.centre + np.array([0, 0, second_half_m * (n >= "f08")])) for n, p in poses.items()}
    tracks = [TrackShard.of(tracks_by_ref(drawn.matches, poses))]
    problem = replace(BundleProblem.from_flight(replace(drawn.log, logged_poses=poses), tracks), inflation=20.0)
    state = problem.start()
    problem.solve(state, 200.0)
    return problem, state


@pytest.mark.costly
def test_halves_show_a_second_half_that_was_logged_too_high(drawn):
    problem, state = solved(drawn, 0.0)
    assert "halves in height" not in describe_growth(facts(compare_halves(problem, state)))
    assert choose_residual_terms(problem, state).shape == (1,)
    assert problem.surplus == 1.0
    covariances = problem.try_step(state)[1]
    assert problem.common_inflation(state, covariances) >= 1.0
    assert problem.noise_factors(state, covariances).shape == (problem.n_frames, 6)
    assert problem.measure_drift(state).knot_correlation == pytest.approx(np.exp(-np.diff(problem.shared.knot_s) / 60))
    assert compare_halves(*solved(drawn, 2.0)).heights.size == pytest.approx(2.0, rel=0.5)


def test_a_drift_is_told_from_noise(drawn):
    rng, n = np.random.default_rng(5), 600
    model = model_systematic_errors([drawn.log.logged_poses["f00"]] * n, 2.0 * np.arange(n))
    noise, drift, held = rng.normal(0.0, 0.2, (n, 3)), np.zeros((n, 3)), np.exp(-2.0 / 60.0)
    for k in range(1, n):
        drift[k] = held * drift[k - 1] + 0.6 * np.sqrt(1.0 - held**2) * rng.normal(size=3)
    assert widen_drift(model, noise, np.ones(n, bool)).drift_sigma_m == pytest.approx(0.3)
    assert widen_drift(model, noise + drift, np.ones(n, bool)).drift_sigma_m == pytest.approx(0.6, rel=0.2)


def test_wrong_matches_and_wrong_pairs_are_left_out(drawn):
    def spoil(one, count):
        src_px = one.src_px.copy()
        src_px[:count] += np.random.default_rng(0).normal(0.0, 50.0, (count, 2))
        return PairInliers.from_pixels(one.pair, len(one), one.ref_px, src_px, one.covariance_px2, drawn.log.cameras)

    partly, wholly = spoil(drawn.matches[0], 30), spoil(drawn.matches[1], 100)
    (kept, none), reasons = select_matches(drawn.log, [partly, wholly])
    is_kept = np.isin(partly.ref_px[:, 0], kept.ref_px[:, 0])
    assert is_kept[:30].sum() <= 2
    assert is_kept[30:].mean() > 0.9
    assert (len(none), list(reasons)) == (0, [wholly.pair.pair_id])
