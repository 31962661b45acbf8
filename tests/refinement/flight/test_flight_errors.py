"""Sigmas of depths against redraws of everything that real flights get wrong."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.truth.flight_errors import depth_errors, redraw

# The errors of one flight have much in common: shares of four flights scatter by about 15 %.
DRAWS = 4


@pytest.mark.slow
def test_depths_are_off_as_their_sigmas_say_and_refinement_helps() -> None:
    """With errors of lens, shutter, clock, attitude and a drifting receiver."""
    median = {}
    for mode in ("flight", "none"):
        found = [depth_errors(redraw(seed), mode) for seed in range(DRAWS)]
        within = [[np.mean(np.abs(errors) < n * sigmas) for n in (1, 2)] for errors, sigmas in found]
        one, two = np.mean(within, axis=0)
        assert 0.3 < one < 0.95
        assert two > 0.8
        median[mode] = np.mean([np.median(np.abs(errors)) for errors, _ in found])
    assert median["flight"] < 0.25 * median["none"]
