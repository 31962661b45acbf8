"""Sigmas of depths against redraws of everything that real flights get wrong."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.truth.flight_errors import depth_errors, redraw

# The depths of a refined flight share one error of scale. So the RMS of 40 flights scatters by 1 / sqrt(80) = 11 %.
DRAWS = 40


@pytest.mark.slow
def test_depths_are_off_as_their_sigmas_say_and_refinement_helps() -> None:
    """With errors of lens, shutter, clock, attitude and a drifting receiver."""
    flights, median = [redraw(seed) for seed in range(DRAWS)], {}
    for mode in ("flight", "none"):
        found = [depth_errors(flight, mode) for flight in flights]
        in_sigmas = np.concatenate([np.abs(errors) / sigmas for errors, sigmas in found])
        assert 0.8 < np.sqrt(np.mean(in_sigmas**2)) < 1.2, mode
        assert 0.6 < np.mean(in_sigmas < 1.0) < 0.8, mode
        assert np.mean(in_sigmas < 2.0) > 0.9, mode
        median[mode] = np.mean([np.median(np.abs(errors)) for errors, _ in found])
    assert median["flight"] < 0.25 * median["none"]
