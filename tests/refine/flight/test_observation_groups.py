"""The table of observation groups, and the steps between take-offs, on networks without pixels."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import RefineFacts, RunFacts
from epitransfer.pipeline.core.flight import FirstPose
from epitransfer.pipeline.core.geometry.poses import PoseSigmas
from epitransfer.pipeline.products.report.tables import group_tables
from epitransfer.pipeline.refine.variance_test import LIMIT, measure_excess
from tests.support.scenes.refinement_scenes import CAMERA, OWN
from tests.support.truth.control_draws import mark_points
from tests.support.truth.networks import GNSS, HEIGHT_M, Network

RTK = {"own": replace(OWN, position_m=np.full(3, 0.01)), "common": replace(GNSS, position_m=np.full(3, 0.015))}


def test_one_in_a_thousand_sound_groups_fails():
    factors = np.random.default_rng(0).chisquare(40, 100_000) / 40
    assert 50 < sum(measure_excess(factor, 40) > LIMIT for factor in factors) < 130


@pytest.mark.costly
@pytest.mark.parametrize("seed", [0, 2])
def test_each_group_shows_its_noise(seed):
    network = Network.draw(seed, photos=8, own=PoseSigmas(np.array([0.4, 0.4, 0.053]), OWN.gimbal_rad))
    log = replace(network.log, logged_poses={k: replace(one, own=OWN) for k, one in network.log.logged_poses.items()})
    first = {name: FirstPose(one.rotation, one.centre, CAMERA, HEIGHT_M) for name, one in network.truth.items()}
    log = replace(log, first_poses=first)
    control = mark_points(network, np.random.default_rng(0), 10, mark_px=3.0)
    found = network.adjust(log, control=control, sources=dict.fromkeys(network.truth, "tags")).groups
    groups = {f"{one.kind} {one.part}".strip(): one for one in found}
    true = {"positions horizontal": 0.4, "marks": 3.0, "attitudes yaw": 0.25, "attitudes pitch and roll": 0.08}
    assert {name: groups[name].estimated_sigma for name in true} == pytest.approx(true, rel=0.3)
    assert {name for name, one in groups.items() if not one.passed} == {"positions horizontal", "marks"}
    assert groups["marks"].used_sigma == pytest.approx(3.0, rel=0.3)
    assert groups["marks"].count == 2 * sum(len(point.frames) for point in control)
    assert groups["matches"].estimated_sigma == pytest.approx(groups["matches"].stated_sigma, rel=0.05)
    assert all(0.0 < one.redundancy < one.count for one in found)
    (table,) = group_tables(RunFacts(refine=RefineFacts(observation_groups=found)))
    assert ("Positions, horizontal (tags)", "32", "noisier than stated") in [(*row[:2], row[-1]) for row in table.rows]


def fly_twice(network, step_m, first=4):
    """The photos after the first ones are taken ten minutes later, and logged with a step."""
    later, log = list(network.truth)[first:], network.log
    poses = {name: replace(log.logged_poses[name], centre=log.logged_poses[name].centre + step_m) for name in later}
    times = {name: log.time_ns[name] + 600 * 10**9 for name in later}
    return replace(log, logged_poses=log.logged_poses | poses, time_ns=log.time_ns | times)


@pytest.mark.costly
@pytest.mark.parametrize(("step_m", "first"), [(-12.0, 4), pytest.param(5.0, 3, marks=pytest.mark.slow)])
def test_heights_count_from_the_first_takeoff(step_m, first):
    network = Network.draw(1)
    logs = (fly_twice(network, np.array([0.0, 0.0, up_m]), first) for up_m in (0.0, step_m))
    level, stepped = (network.adjust(log.with_barometric_heights(0.0)) for log in logs)
    assert not level.flight_shifts
    (shift,) = stepped.flight_shifts
    assert shift.shift_m[2] == pytest.approx(step_m, abs=0.5)
    assert np.abs(network.map_ground(stepped).off_m - network.map_ground(level).off_m).max() < 0.3


@pytest.mark.costly
def test_a_moved_base_does_not_tilt_the_map_and_is_in_its_sigma():
    network, step_m = Network.draw(2, **RTK), np.array([1.0, -0.5, 1.7])
    flight = network.adjust(fly_twice(network, step_m))
    (shift,) = flight.flight_shifts
    assert (shift.photos, shift.has_rtk) == (["f00", "f04"], True)
    assert shift.shift_m == pytest.approx(step_m, abs=0.1)
    off_m = network.map_ground(flight).off_m
    assert off_m.std(axis=0).max() < 0.05
    assert np.sqrt(np.diag(flight.errors.datum.covariance))[:3] == pytest.approx(np.abs(off_m.mean(axis=0)), abs=0.1)
