"""The residual distortion: small, smooth shifts of the pixels that the usual lens models cannot describe.

Aspherical lenses and corrections inside the camera leave some tenths of a pixel. An adjustment without terms for them
explains them by whatever the flight determines least, often the focal length.
"""

from __future__ import annotations

from functools import lru_cache

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats

RESIDUAL_TERMS = 16
_GRID = 32


def residual_terms(pixels: Floats, width: int, height: int) -> Floats:
    """Shifts (..., 2, 16) of pixels (..., 2) by each term, px; their root mean square is half the diagonal."""
    powers = _powers(pixels, width, height)
    return (powers @ _weights(width, height).reshape(powers.shape[-1], -1)).reshape(*pixels.shape, RESIDUAL_TERMS)


@lru_cache(maxsize=32)
def residual_polynomial(width: int, height: int, coefficients: tuple[float, ...]) -> tuple[tuple[float, ...], ...]:
    """(2, 21) factors of `_powers` in the shifts. Older runs have only the first nine coefficients."""
    factors = _weights(width, height)[:, :, : len(coefficients)] @ coefficients if coefficients else np.zeros((21, 2))
    return tuple(map(tuple, factors.T.tolist()))


def _centred(pixels: Floats, width: int, height: int) -> Floats:
    """Coordinates (2, ...) in half diagonals. Outside the image they stay at its edge, where polynomials are tame."""
    sides = enumerate((0.5 * width, 0.5 * height))
    found = [np.minimum(np.maximum(pixels[..., axis] + (0.5 - half), -half), half) for axis, half in sides]
    return np.array(found) * (2.0 / np.hypot(width, height))


def _powers(pixels: Floats, width: int, height: int) -> Floats:
    """(..., 21) the polynomials of which all terms consist."""
    x, y = _centred(pixels, width, height)
    out = np.empty((21, *x.shape))
    out[:4] = np.ones_like(x), x * x, x * y, y * y
    square = out[1] + out[3]
    out[4:7], out[7], out[8] = out[1:4] * square, x, y
    for k in range(9, 19, 2):
        out[k : k + 2] = out[k - 2 : k] * square
    out[19:] = out[1] * x, out[3] * y
    return np.moveaxis(out, 0, -1)


@lru_cache(maxsize=32)
def _weights(width: int, height: int) -> Floats:
    """(21, 2, 16) the terms as sums of `_powers`.

    They are orthogonal to each other, to Brown's model and to a rotation of the camera. So the lens model stays the
    best description of the lens for programs that do not know these terms.
    """
    cells = (np.arange(_GRID) + 0.5) / _GRID
    pixels = np.stack(np.meshgrid(cells * width, cells * height), axis=-1).reshape(-1, 2) - 0.5
    x, y = _centred(pixels, width, height)
    r2, zero, one = x * x + y * y, np.zeros_like(x), np.ones_like(x)
    usual = [
        (one, zero),
        (zero, one),
        (x, zero),
        (zero, y),
        (-y, x),
        (x * x, x * y),
        (x * y, y * y),
        (r2, zero),
        (zero, r2),
    ]
    radial = [(x * r2**k, y * r2**k) for k in range(1, 6)]
    shear = [(y, x), (x * x, zero), (zero, y * y)]
    decentring = [(r2 * r2, zero), (zero, r2 * r2), (x * x * r2, x * y * r2), (x * y * r2, y * y * r2)]
    # With these, every cubic shift has its terms. They add up along a strip, and would bend it.
    cubic = [(x * r2, zero), (y * r2, zero), (zero, x * r2), (x**3, zero), (y**3, zero), (zero, x**3), (zero, y**3)]
    fields = np.array([*usual, *radial, *shear, *decentring, *cubic]).T
    basis, upper = np.linalg.qr(fields.reshape(2 * len(x), -1))
    terms = (basis * np.sign(np.diag(upper)))[:, -RESIDUAL_TERMS:] * _GRID * 0.5 * np.hypot(width, height)
    found = np.linalg.lstsq(_powers(pixels, width, height), terms.reshape(len(x), -1), rcond=None)[0]
    return np.asarray(found).reshape(-1, 2, RESIDUAL_TERMS)
