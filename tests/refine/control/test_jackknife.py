"""Sigmas from the residuals of a fit, beside the scatter of many such fits."""

import numpy as np
import pytest

from epitransfer.pipeline.refine.control.jackknife import estimate_covariance, measure_shared_error


def draw_errors(places, patch_m, rng):
    """(n,) noise of 0.05 m, and an error of `patch_m` in each square of 10 m."""
    column, row = (places // 10.0).astype(int).T
    return rng.normal(0.0, 0.05, len(places)) + rng.normal(0.0, patch_m, (8, 8))[column, row]


@pytest.mark.parametrize("patch_m", [0.0, 0.05])
def test_the_sigmas_of_a_plane_fit_its_errors_whatever_its_weights_say(patch_m):
    rng = np.random.default_rng(0)
    places = rng.uniform(0.0, 80.0, (1500, 2))
    pulls, triangle = np.linalg.qr(np.column_stack([np.ones(len(places)), places - 40.0]))
    gain = np.linalg.inv(triangle).T
    sigmas_off = []
    for _ in range(60):
        errors_m = draw_errors(places, patch_m, rng)
        left_m = errors_m - pulls @ (errors_m @ pulls)
        covariance = estimate_covariance(places, pulls, left_m, gain, 15.0)
        sigmas_off.append(errors_m @ pulls @ gain / np.sqrt(np.diag(covariance)))
    assert 0.8 < np.std(sigmas_off) < 1.15


@pytest.mark.parametrize("patch_m", [0.0, 0.03, 0.2])
def test_noise_is_no_shared_error(patch_m):
    rng = np.random.default_rng(0)
    places = rng.uniform(0.0, 80.0, (8000, 2))
    assert measure_shared_error(places, draw_errors(places, patch_m, rng)) == pytest.approx(patch_m, rel=0.3, abs=0.008)
