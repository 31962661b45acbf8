"""What the first round of an adjustment may conclude from rough poses."""

from dataclasses import replace
from unittest import mock

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import LensSigmas
from epitransfer.pipeline.core.geometry.poses import PoseSigmas
from epitransfer.pipeline.refine.flight.bundle_problem import BundleProblem
from tests.support.scenes.refinement_scenes import (
    DEG,
    Errors,
    chained,
    log_of,
    logged,
    matches_by_pair,
    placement,
    refined_flight,
)
from tests.support.truth.networks import GNSS

OWN = PoseSigmas(np.full(3, 0.5), np.array([1.0, 1.0, 1.0]) * DEG)


@pytest.mark.costly
@pytest.mark.parametrize("seed", [0, 1])
def test_the_noise_of_a_log_does_not_free_the_focal_length_of_a_nadir_flight(seed):
    rng = np.random.default_rng(seed)
    truth = {f"f{k:02d}": placement((0.0, -90.0, 0.0), (6.0 * (k % 2), 3.0 * k, 31.0)) for k in range(10)}
    pairs = chained(list(truth), 3)
    times_s = {name: 2.0 * k for k, name in enumerate(truth)}
    log = log_of(logged(truth, Errors.drawn(rng, len(truth), OWN, GNSS), OWN, GNSS), pairs, times_s)
    log = replace(log, lens_sigmas=dict.fromkeys(truth, LensSigmas(0.04, 0.0, 8.0, 4.0, 0.0)))
    with mock.patch.object(BundleProblem, "solve", autospec=True, side_effect=BundleProblem.solve) as solve:
        refined_flight(log, matches_by_pair(truth, pairs, rng, 150))
    is_held = [call.args[0].held[0] for call in solve.call_args_list]
    assert len(is_held) > 1
    assert all(is_held)
