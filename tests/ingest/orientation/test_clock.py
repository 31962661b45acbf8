"""The choice of a time offset, against the textbook values of a Gaussian likelihood."""

import numpy as np
import pytest

from epitransfer.pipeline.ingest.georeferencing.track_offset import choose_offset

OFFSETS_S = np.linspace(-10.0, 10.0, 2001)


def gaussian(mean_s, sigma_s):
    return 0.5 * ((OFFSETS_S - mean_s) / sigma_s) ** 2


def test_the_sigma_is_that_of_the_likelihood_and_of_the_lag_of_the_log():
    best, sigma_s = choose_offset(OFFSETS_S, 40.0 + gaussian(2.0, 0.4), 3.0)
    assert OFFSETS_S[best] == pytest.approx(2.0)
    assert sigma_s == pytest.approx(np.hypot(0.4, 0.1), abs=0.02)


@pytest.mark.parametrize(("odds", "is_clear"), [(100.0, False), (2000.0, True)])
def test_a_distant_rival_must_be_much_less_likely(odds, is_clear):
    costs = np.minimum(gaussian(2.0, 0.4), np.log(odds) + gaussian(-5.0, 0.4))
    assert (choose_offset(OFFSETS_S, costs, 3.0) is not None) == is_clear


def test_a_timing_is_a_rival_if_only_its_end_differs():
    assert choose_offset(np.array([[0.0, 20.0], [0.0, 25.0]]), np.array([0.0, 1.0]), 3.0) is None
