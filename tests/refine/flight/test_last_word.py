"""The final adjustment knows what the orientation knew, and tests again what that has overruled."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import IngestFacts, OverruledPoses, RefineFacts, RunFacts
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.quality.remarks import find_overruled
from epitransfer.pipeline.refine.flight.error_model import _measure_scale_drift
from epitransfer.pipeline.refine.flight.final_checks import find_contested_frames, restore_log
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.refine.flight.refined_flight import RefinedFlight
from epitransfer.pipeline.refine.pair.refined_pair import RefinedFrame
from tests.support.scenes import free_flights
from tests.support.scenes.refinement_scenes import Errors, log_of, logged, straight

TRUTH = straight(8)
LOG = free_flights.with_first_poses(log_of(logged(TRUTH, Errors.none(8)), []), TRUTH, (False,) * 3)
ADJUSTED = RefinedFlight({name: RefinedFrame(at, np.eye(6), True) for name, at in TRUTH.items()}, None, {}, (), 1.0)
BLUNDER = np.array([0.0, 0.0, 0.5, 16.0, 0.0, 0.0])


def test_only_right_logged_values_return():
    misplaced = {name: pose.perturb(BLUNDER * (name == "f02")) for name, pose in TRUTH.items()}
    log = free_flights.with_first_poses(log_of(logged(misplaced, Errors.none(8)), []), misplaced, (True,) * 3)
    missing = CameraPose(np.full((3, 3), np.nan), np.full(3, np.nan))
    restored = restore_log(log, {"f02": TRUTH["f02"], "f04": TRUTH["f04"].perturb(BLUNDER), "f05": missing}, ADJUSTED)
    assert restored.positions == restored.attitudes == ["f02"]
    assert restored.log.priors["f02"].centre == pytest.approx(TRUTH["f02"].centre)
    assert [name for name, pose in restored.log.first_poses.items() if not any(pose.replaced)] == ["f02"]


def test_the_summary_names_only_what_stands_at_the_end():
    ingested = IngestFacts(overruled_poses=OverruledPoses(positions_m={"right": 16.0, "lost": 20.0, "wrong": 90.0}))
    facts = RunFacts(ingest=ingested, refine=RefineFacts(positions_restored=["right"], frames_lost=["lost"]))
    assert (
        find_overruled(facts)
        == "The photos contradict the logged position of wrong (off by about 90 m); the map follows the photos."
    )


def test_a_fold_contradicts_both_the_log_and_a_pair():
    far_off = {name: TRUTH[name].perturb(BLUNDER) for name in ("f06", "f07")}
    torn = replace(ADJUSTED, set_aside=frozenset({("f06", "f04"), ("f04", "f06")}))
    assert find_contested_frames(LOG, far_off, torn) == ["f06"]
    assert not find_contested_frames(LOG, far_off, ADJUSTED)
    assert not find_contested_frames(LOG, {}, torn)


@pytest.mark.costly
def test_a_photo_that_loses_most_of_its_matches_loses_all():
    flight = free_flights.adjust_mismatched_photo()
    assert [name for name, frame in flight.frames.items() if not frame.refined] == [free_flights.MISMATCHED]
    assert len(flight.wrong_pairs) == 6
    assert not flight.frames[free_flights.MISMATCHED].position_overruled


@pytest.mark.costly
def test_level_images_outweigh_sloping_heights():
    tilt_deg, sigma_deg = free_flights.tilt_of_small_circle()
    unaided_deg, _ = free_flights.tilt_of_small_circle(replace(DEFAULT_OPTIONS, level_images=False))
    assert tilt_deg < 0.5 * unaided_deg
    assert 0.5 < tilt_deg / sigma_deg < 2.0


@pytest.mark.slow
def test_a_map_without_positions_does_not_keep_the_scale_drift_of_its_initial_poses():
    assert abs(free_flights.drift_of_free_walk()) < 0.02
    assert free_flights.drift_of_free_walk(replace(DEFAULT_OPTIONS, initial_plan_slack=1.0)) > 0.05


def test_a_scale_that_grows_along_a_path_is_a_drift_and_one_photo_that_moves_is_none():
    rng = np.random.default_rng(0)
    steps = np.tile([10.0, 0.0, 0.0], (20, 1)) + rng.normal(0.0, 0.5, (20, 3))
    before = np.cumsum(steps, axis=0)
    grown = np.cumsum(steps * np.linspace(0.97, 1.03, 20)[:, None], axis=0) + rng.normal(0.0, 0.01, (20, 3))
    assert _measure_scale_drift(before, grown) > 10.0
    assert _measure_scale_drift(before, before + np.outer(np.arange(20) == 19, [4.0, 0.0, 0.0])) < 3.0


@pytest.mark.slow
def test_a_camera_that_sways_shows_no_vertical():
    unaided = free_flights.tilt_of_small_circle(replace(DEFAULT_OPTIONS, level_images=False), sway_deg=3.0)
    assert free_flights.tilt_of_small_circle(sway_deg=3.0) == pytest.approx(unaided)


@pytest.mark.slow
def test_an_unobservable_roll_follows_no_wiggles_and_keeps_its_sigma():
    tilt_deg, sigma_deg = free_flights.tilt_of_one_line()
    free_deg, free_sigma_deg = free_flights.tilt_of_one_line(replace(DEFAULT_OPTIONS, open_boresight_share=np.inf))
    assert tilt_deg < 0.6 * free_deg
    assert sigma_deg == pytest.approx(free_sigma_deg, rel=0.05)
