"""Compiled loops for the linearisation of the lenses, which every step of an adjustment repeats."""

from __future__ import annotations

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, Singles, plain
from epitransfer.pipeline.core.geometry.cameras import READOUT
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined

_Vector = tuple[float, float, float]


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


def turn_derivatives(
    rays: Floats, shares: Floats, turn: Floats, rate: Floats, height_px: int, pixel_by_xy: Floats, by_own: Floats
) -> Floats:
    """Changes the derivatives of `differentiate_rays` to those of the rays (m, 3) after their `shares` (m,) of a turn.

    Returns the derivatives (m, 2) by the readout time. `turn` and `rate` (m, 3) are as for `fill_turned`.
    """
    by_readout = np.empty((len(rays), 2))
    _fill_turned_derivatives(rays, shares, turn, rate, float(height_px), pixel_by_xy, by_own, by_readout)
    return by_readout


@inlined
def _cross(a: _Vector, b: _Vector) -> _Vector:
    return a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]


@inlined
def _rotate(turn: _Vector, vector: _Vector) -> _Vector:
    """To the second order, as the lenses do."""
    once = _cross(turn, vector)
    twice = _cross(turn, once)
    return vector[0] + once[0] + twice[0] / 2, vector[1] + once[1] + twice[1] / 2, vector[2] + once[2] + twice[2] / 2


@inlined
def _change_by_turn(turn: _Vector, more: _Vector, vector: _Vector) -> _Vector:
    """The derivative of `_rotate` along a change of its turn."""
    once = _cross(more, vector)
    left, right = _cross(more, _cross(turn, vector)), _cross(turn, once)
    return once[0] + (left[0] + right[0]) / 2, once[1] + (left[1] + right[1]) / 2, once[2] + (left[2] + right[2]) / 2


@inlined
def _on_plane(ray: _Vector, change: _Vector) -> tuple[float, float]:
    """The change of a ray as that of its place on the plane z = 1."""
    return (change[0] - ray[0] / ray[2] * change[2]) / ray[2], (change[1] - ray[1] / ray[2] * change[2]) / ray[2]


@in_place
def _fill_turned_derivatives(
    rays: Floats, shares: Floats, turns: Floats, rates: Floats, height_px: float, pixel_by_xy: Floats, by_own: Floats,
    by_readout: Floats,
) -> None:  # fmt: skip
    for i in range(len(rays)):
        share, ray = shares[i], (rays[i, 0], rays[i, 1], 1.0)
        whole = turns[i, 0], turns[i, 1], turns[i, 2]
        turn = share * whole[0], share * whole[1], share * whole[2]
        turned = _rotate(turn, ray)
        by_rate = _on_plane(turned, _change_by_turn(turn, (rates[i, 0], rates[i, 1], rates[i, 2]), ray))
        by_readout[i, 0], by_readout[i, 1] = share * by_rate[0], share * by_rate[1]

        # The lens moves the ray before it is turned.
        by_x, by_y = (
            _on_plane(turned, _rotate(turn, (1.0, 0.0, 0.0))),
            _on_plane(turned, _rotate(turn, (0.0, 1.0, 0.0))),
        )
        for column in range(by_own.shape[2]):
            x, y = by_own[i, 0, column], by_own[i, 1, column]
            by_own[i, 0, column] = by_x[0] * x + by_y[0] * y
            by_own[i, 1, column] = by_x[1] * x + by_y[1] * y

        # A shift of the pixel is the opposite of one of the principal point. A lower row is also read later.
        by_share = _on_plane(turned, _change_by_turn(turn, whole, ray))
        x_by_u, x_by_v = -by_own[i, 0, 2], by_share[0] / height_px - by_own[i, 0, 3]
        y_by_u, y_by_v = -by_own[i, 1, 2], by_share[1] / height_px - by_own[i, 1, 3]
        determinant = x_by_u * y_by_v - x_by_v * y_by_u
        pixel_by_xy[i, 0, 0], pixel_by_xy[i, 0, 1] = y_by_v / determinant, -x_by_v / determinant
        pixel_by_xy[i, 1, 0], pixel_by_xy[i, 1, 1] = -y_by_u / determinant, x_by_u / determinant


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
    three = np.ones((1, 3))
    turn_derivatives(three, np.ones(1), three, three, 1, np.ones((1, 2, 2)), np.eye(2, READOUT, 2)[None].copy())
    select_derivatives(np.ones((1, 2, READOUT)), two, np.zeros(1, np.int64), np.ones(1))
