"""Two flights side by side, in a map that has tilted to lie between them."""

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from pipeline._released.takeoff_shifts import find_flight_shifts
from pipeline.geometry.poses import MeasuredPose, PoseSigmas


@pytest.mark.parametrize(
    ("sigma_m", "shift_m", "is_found"),
    [(0.015, (1.0, -0.5, 1.7), True), (0.015, (0, 0, 0.03), False), (1.5, (1, 1, 2), False)],
)
def test_a_shift_counts_beyond_the_sigmas(sigma_m, shift_m, is_found):
    true_m = np.array([(15.0 * strip, 10.0 * step, 0.0) for strip in range(4) for step in range(6)])
    is_second = np.arange(24) >= 12
    logged_m = true_m + np.outer(is_second, shift_m) + np.random.default_rng(0).normal(0.0, 0.01, (24, 3))
    own, common = (PoseSigmas(np.full(3, size_m), np.zeros(3)) for size_m in (0.01, sigma_m))
    logged = {
        str(k): MeasuredPose(np.eye(3), logged_m[k], own, common, 3.0 * k + 9e4 * is_second[k]) for k in range(24)
    }
    adjusted_m = Rotation.from_rotvec([0.0, -0.02, 0.005]).apply(true_m) + 0.4
    found = list(find_flight_shifts(logged, dict(zip(logged, adjusted_m, strict=True)), 300.0))
    assert [(one.photos, one.shift_m) for one in found] == [(["0", "12"], pytest.approx(shift_m, abs=0.03))] * is_found
