"""A new kind of observation is one class, which the solver has never seen."""

from dataclasses import dataclass, replace

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import ObservationKind
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from epitransfer.pipeline.refine.flight.bundle_adjustment import AdjustmentInputs, adjust_flight
from epitransfer.pipeline.refine.flight.observations import ObservationEquations
from tests.support.truth.networks import Network

UP = np.eye(6)[5]


@dataclass
class HeightDifference(ObservationEquations):
    """One camera is so much higher than another."""

    lower: int
    upper: int
    observed_m: float
    sigma_m: float
    kind = ObservationKind.LENGTHS

    def linearise(self, at):
        heights_m = at.state.placed.centre[:, 2]
        residual_m = heights_m[self.upper] - heights_m[self.lower] - self.observed_m
        keys = np.array([[self.lower, self.upper]])
        yield keys, np.hstack([-UP, UP])[None, None] / self.sigma_m, np.array([[residual_m / self.sigma_m]])

    def find_stated_sigma(self, _at):
        return self.sigma_m


def measure_rise(flight):
    """From f00 to f04, which share no match: the difference of their heights, and its sigma."""
    rise_m = flight.frames["f04"].placed.centre[2] - flight.frames["f00"].placed.centre[2]
    pairs = ("f00", "f00"), ("f04", "f04"), ("f00", "f04")
    lower, upper, both = (flight.errors.between(*pair)[5, 5] for pair in pairs)
    return rise_m, np.sqrt(lower + upper - 2.0 * both)


def test_a_known_difference_of_heights_enters_the_poses_their_errors_and_the_tests():
    block = Network.draw(1)
    tracks = [TrackShard.of(tracks_by_ref(block.matches, block.truth))]
    inputs = AdjustmentInputs(block.log, tracks, np.transpose(np.triu_indices(len(block.truth), 1)))
    free_m, free_sigma_m = measure_rise(adjust_flight(inputs))
    levelled = HeightDifference(0, 4, free_m + free_sigma_m, 0.02 * free_sigma_m)
    flight = adjust_flight(replace(inputs, further=[levelled]))
    # Of two measurements, the far more accurate one gives the result and its sigma, and nothing checks it.
    rise_m, sigma_m = measure_rise(flight)
    assert rise_m == pytest.approx(levelled.observed_m, abs=0.2 * levelled.sigma_m)
    assert sigma_m == pytest.approx(levelled.sigma_m, rel=0.1)
    assert [(row.count, row.redundancy) for row in flight.groups if row.kind == levelled.kind] == [(1, 0.0)]
