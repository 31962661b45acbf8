"""The derivatives of rays against finite differences, and the test of a prior that was widened."""

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.lens_residual import RESIDUAL_TERMS
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration

CAMERAS = {
    "brown": Camera("brown", 1600, 1200, 1121.3, 1119.8, 803.2, 595.1, (-0.1, 0.02, 0.0004, -0.0003, 0.0), 0.027),
    "fisheye": Camera("fisheye", 1600, 1200, 800.0, 801.0, 803.2, 595.1, (0.03, -0.01, 0.0, 0.0), 0.027),
}
FRAMES, SIGMAS = 4, LensSigmas(0.04, 0.002, 5.0, 5.0, 0.01)


def draw_lenses(camera, rng, turn_rad):
    sigma = np.append(SIGMAS.of_parameters(camera), np.full(RESIDUAL_TERMS, 0.3))
    velocity, rate = rng.normal(0.0, 8.0, (FRAMES, 3)), rng.normal(0.0, turn_rad / camera.readout_s, (FRAMES, 3))
    return LensCalibration((camera,), np.zeros(FRAMES, np.int64), sigma, velocity, rate)


@pytest.mark.parametrize("model", CAMERAS)
@pytest.mark.parametrize("turn_rad", [0.0, 0.03])
def test_rays_have_their_numerical_derivatives(model, turn_rad):
    rng = np.random.default_rng(146)
    lenses, turned = draw_lenses(CAMERAS[model], rng, turn_rad), rng.normal(0.0, turn_rad, (FRAMES, 3))
    frames, pixels = rng.integers(FRAMES, size=200), rng.uniform(100.0, (1500.0, 1100.0), (200, 2))
    change = 0.5 * lenses.sigma * rng.normal(size=len(lenses.sigma))
    change[lenses.n_usual :] = 0.0
    seen = lenses.rays(frames, pixels, change, turned)

    for column, place in enumerate(lenses.unknown):
        step = np.eye(len(change))[place] * 1e-2 * lenses.sigma[place]
        ahead, behind = (lenses.rays(frames, pixels, change + sign * step, turned) for sign in (1.0, -1.0))
        for name, found in (("xy", seen.by_lens), ("shift_m", seen.shift_by_lens)):
            expected = (getattr(ahead, name) - getattr(behind, name)) / (2.0 * step[place])
            assert found[:, :, column] == pytest.approx(expected, abs=1e-4 * np.abs(expected).max()), (name, place)
    ahead, behind = (
        [lenses.rays(frames, pixels + step, change, turned).xy for step in sign * np.eye(2)] for sign in (0.5, -0.5)
    )
    identity = seen.pixel_by_xy @ np.stack(np.subtract(ahead, behind), axis=2)
    assert identity == pytest.approx(np.broadcast_to(np.eye(2), identity.shape), abs=1e-4)


def weigh(lenses, focal_change, focal_sigma):
    """After a round in which only the focal length has moved."""
    change, adjusted = np.zeros(len(lenses.sigma)), 0.9 * lenses.sigma
    change[0], adjusted[0] = focal_change, focal_sigma
    return lenses.reweigh(change, np.diag(adjusted[lenses.unknown] ** 2), 4.0)


@pytest.mark.parametrize(
    ("change", "sigma", "stays_wide"),
    [(0.01, 0.15, False), (-0.2, 0.15, False), (0.02, 0.005, False), (-0.37, 0.005, True), (-0.37, 0.02, True)],
)
def test_a_widened_prior_stays_only_while_the_photos_contradict_its_source(change, sigma, stays_wide):
    stated = draw_lenses(CAMERAS["brown"], np.random.default_rng(0), 0.0)
    widened = weigh(stated, -0.37, 0.005)
    assert widened.focal_sigmas == pytest.approx([0.185])
    assert weigh(widened, change, sigma).sigma == pytest.approx((widened if stays_wide else stated).sigma)
