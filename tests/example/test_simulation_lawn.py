"""The low-texture scene of the benchmarks: a lawn and a wide roof with little to match."""

import cv2
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.example.flight import simulate_trajectory
from epitransfer.pipeline.example.renderer import CAMERA, Renderer, Shader, camera_rays
from tests.support.scenes.lawn import Crown, lawn_site


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(st.floats(0.3, 5.0), st.floats(-1.0, 2.0), st.integers(0, 2**32 - 1))
def test_a_crown_is_met_where_rays_enter_it(radius: float, lift: float, seed: int) -> None:
    crown = Crown.at(1.0, 2.0, 3.0, radius)
    rng = np.random.default_rng(seed)
    bearing = rng.uniform(-np.pi, np.pi, 40)
    origins = crown.centre_in_enu_m + 12.0 * np.column_stack([np.sin(bearing), np.cos(bearing), np.full(40, lift)])
    aims = crown.centre_in_enu_m + rng.uniform(-1.2, 1.2, (40, 3)) * radius
    t, _ = crown.cast(origins, aims - origins)
    steps = np.linspace(0.0, 2.0, 20001)
    for i in range(40):
        away = np.linalg.norm(origins[i] + steps[:, None] * (aims[i] - origins[i]) - crown.centre_in_enu_m, axis=1)
        within = np.flatnonzero(away < radius - 1e-9)
        if len(within):
            assert steps[within[0]] - 2e-4 <= t[i] <= steps[within[0]]
        if np.isfinite(t[i]):
            hit = origins[i] + t[i] * (aims[i] - origins[i])
            assert np.linalg.norm(hit - crown.centre_in_enu_m) == pytest.approx(radius, abs=1e-9)


def test_a_ray_from_inside_a_crown_leaves_it() -> None:
    t, _ = Crown.at(0.0, 0.0, 0.0, 2.0).cast(np.array([0.5, 0.0, 0.0]), np.array([[1.0, 0.0, 0.0], [-1.0, 0.0, 0.0]]))
    np.testing.assert_allclose(t, (1.5, 2.5))


def rough(grey: Floats) -> float:
    """One sigma of the detail finer than 12 px."""
    return float((grey - cv2.GaussianBlur(grey, (0, 0), 12)).std())


@pytest.mark.slow
def test_the_contrast_is_low_but_not_nothing() -> None:
    site = lawn_site(7)
    poses = simulate_trajectory(site.terrain, 8, 7)
    renderer = Renderer(CAMERA, camera_rays(CAMERA), Shader.from_site(site))
    picture, _ = renderer.render(poses.rotation_enu_from_cam[4], poses.centre_in_enu_m[4])
    grey = picture.mean(axis=2)
    for v, u in ((1050, 200), (1050, 400), (800, 300), (600, 500)):
        assert 2.5 < rough(grey[v : v + 60, u : u + 60]) < 4.5, "lawn"
        red, green, blue = picture[v : v + 60, u : u + 60].reshape(-1, 3).mean(axis=0)
        assert green > 1.2 * red > 1.2 * blue
    for v, u in ((1050, 1000), (800, 1400), (600, 1200)):
        assert 2.5 < rough(grey[v : v + 60, u : u + 60]) < 6.0, "roof"
