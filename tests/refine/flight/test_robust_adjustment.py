"""The adjustment does not run away: wrong pairs, a far start, a weak lens and a drifting compass."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.cameras import LensSigmas
from epitransfer.pipeline.core.geometry.poses import relative_pose
from epitransfer.pipeline.core.geometry.transfer import VirtualView
from epitransfer.pipeline.depth.estimation import DepthLimits, estimate_depths
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from epitransfer.pipeline.refine.sparse_cholesky import LinearSystem
from tests.support.scenes.refinement_scenes import (
    CAMERA,
    DEG,
    Errors,
    chained,
    flat,
    log_of,
    logged,
    matches_by_pair,
    matches_of,
    off,
    placement,
    refined_flight,
    relative_off,
    seen_points,
    straight,
)


@pytest.mark.costly
def test_a_pair_that_only_agrees_with_itself_gives_no_depth() -> None:
    rng, truth = np.random.default_rng(0), straight(8, "sideways")
    pairs = chained(list(truth), 3)
    log, found = log_of(logged(truth, Errors.drawn(rng, 8)), pairs), matches_by_pair(truth, pairs, rng, 200)
    wrong = pairs[9]
    moved = truth | {wrong.src: truth[wrong.src].perturb(np.array([0.0, 0.0, 0.0, 0.0, 0.0, 0.4]))}
    found[9] = matches_of(moved, wrong, rng, seen_points(truth[wrong.ref], rng, 200))
    flight = refined_flight(log, found)
    assert flight.converged
    assert flight.wrong_pairs == {wrong.pair_id}
    ends = wrong.ref, wrong.src
    left = relative_off(tuple(flight.frames[name].placed for name in ends), tuple(truth[name] for name in ends))
    assert np.abs(left[3:]).max() < 0.05
    assert flight.pair(log, found[9]).after.median_px is None
    pose, limits = relative_pose(*(log.logged_poses[name] for name in ends)), DepthLimits(1.0, 1e3, np.inf, np.nan)
    assert not estimate_depths("epitransfer", VirtualView.ADAPTIVE, 1.0, found[9].rays, pose, limits).kept.any()


@pytest.mark.slow
def test_a_focal_length_that_nothing_determines_stays_also_from_a_far_start() -> None:
    rng = np.random.default_rng(1)
    truth = {f"f{i}": placement((0.0, -90.0, 0.0), (9.0 * (i % 2), 6.0 * (i // 2), 31.0)) for i in range(10)}
    pairs = chained(list(truth), 3)
    points = {name: seen_points(pose, rng, 200, depths=flat) for name, pose in truth.items()}
    errors = Errors(np.hstack([rng.normal(0.0, 2.0 * DEG, (10, 3)), np.zeros((10, 3))]), np.zeros(6))
    log = replace(
        log_of(logged(truth, errors), pairs), lens_sigmas=dict.fromkeys(truth, LensSigmas(0.04, 0.001, 16.0, 48.0, 0.0))
    )
    flight = refined_flight(log, [matches_of(truth, pair, rng, points[pair.ref]) for pair in pairs])
    assert flight.converged
    assert flight.cameras["f0"].fx == pytest.approx(CAMERA.fx, rel=0.02)


@pytest.mark.slow
def test_a_drifting_compass_does_not_turn_the_flight() -> None:
    rng, truth = np.random.default_rng(2), straight(30, "sideways")
    pairs, errors = chained(list(truth)), Errors.drawn(rng, 30)
    errors.own[:, 0] += np.linspace(0.0, 9.0 * DEG, 30)
    first = {name: FirstPose(pose.rotation, pose.centre, CAMERA, 50.0) for name, pose in truth.items()}
    flight = refined_flight(
        replace(log_of(logged(truth, errors), pairs), first_poses=first), matches_by_pair(truth, pairs, rng, 100)
    )
    assert max(abs(off(flight.frames[name].placed, pose)[2]) for name, pose in truth.items()) < 0.1 * DEG
    assert flight.noise_factors["yaw"] < 1.5


@pytest.mark.slow
def test_steps_that_raise_the_cost_are_taken_back(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, truth = np.random.default_rng(3), straight(4)
    pairs, solve = chained(list(truth)), LinearSystem.solve
    log = log_of(logged(truth, Errors.drawn(rng, 4)), pairs)
    monkeypatch.setattr(LinearSystem, "solve", lambda system: {key: -step for key, step in solve(system).items()})
    flight = refined_flight(log, matches_by_pair(truth, pairs, rng, 100))
    assert not flight.converged
    assert all(np.abs(off(flight.frames[name].placed, pose)).max() < 1e-3 for name, pose in log.logged_poses.items())


@pytest.mark.slow
@pytest.mark.parametrize(("gain_per_frame", "is_converged"), [(0.2, True), (3.0, False)])
def test_a_stall_counts_by_the_gain_that_it_misses(monkeypatch, gain_per_frame, is_converged):
    rng, truth = np.random.default_rng(3), straight(4)
    pairs, step = chained(list(truth)), BundleProblem._step
    log = log_of(logged(truth, Errors.drawn(rng, 4)), pairs)

    def promise(*arguments, **options):
        return step(*arguments, **options)[0], 1.0, gain_per_frame * len(truth)

    monkeypatch.setattr(BundleProblem, "_step", promise)
    monkeypatch.setattr(BundleProblem, "_gained", lambda *_: (-1.0, 1.0))
    assert refined_flight(log, matches_by_pair(truth, pairs, rng, 100)).converged == is_converged
