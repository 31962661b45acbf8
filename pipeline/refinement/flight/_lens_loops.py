"""Compiled loops for the linearisation of the lenses, which every step of an adjustment repeats."""

from __future__ import annotations

import numpy as np

from pipeline.geometry.arrays import Floats, Ints, Singles, plain
from pipeline.geometry.cameras import READOUT
from pipeline.geometry.compiled import in_place


def predict_pixels(
    src_px: Floats, sqrt_information: Floats, residuals: Floats | Singles, sizes: Floats
) -> tuple[Floats, Floats]:
    """The src pixels (m, 2) that whitened residuals predict, and their distance from the matched ones in sigmas.

    They do not leave their images, whose sizes are (m, 2): the distortion is not valid outside.
    """
    pixels, offset = np.empty((2, len(src_px), 2))
    _fill_predicted(plain(src_px), plain(sqrt_information), plain(residuals), sizes, pixels, offset)
    return pixels, offset


@in_place
def _fill_predicted(
    src_px: Floats, root: Floats, residuals: Floats, sizes: Floats, out: Floats, offset: Floats
) -> None:
    for i in range(len(src_px)):
        u, v = src_px[i, 0], src_px[i, 1]
        across = residuals[i, 0] / root[i, 0, 0]
        down = (residuals[i, 1] - root[i, 1, 0] * across) / root[i, 1, 1]
        across = min(max(across, min(-u, 0.0)), max(sizes[i, 0] - u, 0.0))
        down = min(max(down, min(-v, 0.0)), max(sizes[i, 1] - v, 0.0))
        out[i, 0], out[i, 1] = u + across, v + down
        offset[i, 0] = root[i, 0, 0] * across
        offset[i, 1] = root[i, 1, 0] * across + root[i, 1, 1] * down


def select_derivatives(by_own: Floats, by_readout: Floats, own: Ints, factors: Floats) -> Floats:
    """Derivatives (m, 2, u) of rays by all unknowns, from those by their camera's lens (m, 2, 9) and readout (m, 2).

    `own` (u,) is the place of each unknown among that camera's parameters; any other number gives zeros.
    """
    out = np.zeros((len(by_own), 2, len(own)))
    _fill_selected(
        by_own.reshape(-1, READOUT), by_readout.ravel(), own, factors, out.reshape(2 * len(by_own), len(own))
    )
    return out


@in_place
def _fill_selected(by_own: Floats, by_readout: Floats, own: Ints, factors: Floats, out: Floats) -> None:
    for column in range(len(own)):
        place, factor = own[column], factors[column]
        if 0 <= place <= READOUT:
            for i in range(len(out)):
                out[i, column] = by_readout[i] if place == READOUT else factor * by_own[i, place]


def compile_kernels() -> None:
    """Compiles the loops for this machine, or reads them from disk."""
    two = np.ones((1, 2))
    predict_pixels(two, np.ones((1, 2, 2)), two, two)
    select_derivatives(np.ones((1, 2, READOUT)), two, np.zeros(1, np.int64), np.ones(1))
