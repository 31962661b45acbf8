"""Methods that only released programs call. Each gets its instance first."""

# ruff: noqa: SLF001
from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import Floats, Singles
from pipeline.geometry.cameras import READOUT, Camera, _slopes
from pipeline.geometry.matches import SeenLens
from pipeline.simulation.surfaces import NoiseTexture


def distort(camera: Camera, xy: Floats) -> Floats:
    """Distorts coordinates (..., 2) with z = 1; NaN beyond the fold, where rays would return into the image."""
    return camera._unit().project(np.concatenate([xy, np.ones((*np.shape(xy)[:-1], 1))], axis=-1))


def distort_with_slope(camera: Camera, xy: Floats) -> tuple[Floats, Floats]:
    """Distorts (..., 2) without a check for the fold; also returns the Jacobian (..., 2, 2)."""
    return _slopes(camera._unit(), xy)[:2]


def effects(lens: SeenLens, pixels: Floats) -> tuple[Floats, Floats, Floats]:
    """For n pixels: (n, 3) shift of the camera, (n, 2, 6) change of the rays, (n, 3, 6) change of the shift."""
    by_row = lens.camera.row_shares(pixels)[:, None] * lens.velocity_m_s
    change = lens.ray_changes(lens.camera.rays(pixels))
    return lens.camera.readout_s * by_row, change, by_row[:, :, None] * lens.errors[READOUT]


def sample_wave(texture: NoiseTexture, x_m: Floats, y_m: Floats, length_m: float, salt: int) -> Singles:
    """Noise of one wavelength and unit variance at (n,) positions; `salt` selects independent noise."""
    return texture.sample_bands(x_m, y_m, np.zeros(len(x_m), np.float32), (length_m,), salt)
