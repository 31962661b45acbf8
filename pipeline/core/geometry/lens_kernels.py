"""Compiled loops of the camera models. Each fills its last arguments, because loops that allocate compile slowly."""

from __future__ import annotations

import math
from typing import NamedTuple

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined

_NEWTON_STEPS = 40
# Newton's method doubles the digits, so a step from this error is the last one.
_NEWTON_DONE = 1e-8
_ROW_STEPS = 4


class Lens(NamedTuple):
    """The numbers of a `Camera`."""

    fisheye: bool
    width: float
    height: float
    fx: float
    fy: float
    cx: float
    cy: float
    distortion: tuple[float, ...]  # Eight coefficients in OpenCV's order
    fold: float  # Radius up to which the distortion grows: at z = 1, or the angle for a fisheye
    turn_rad: tuple[float, ...]
    has_residual: bool
    residual: tuple[tuple[float, ...], ...]  # (2, 21) from `residual_polynomial`


@inlined
def _polynomial(lens: Lens, x: float, y: float) -> tuple[float, float, float, float, float]:
    """The distorted u and v, and du/dx, du/dy = dv/dx and dv/dy. For a fisheye, the length of (x, y) is the angle.

    The formulas are in OpenCV's documentation: calib3d, "Detailed Description", and fisheye (Kannala-Brandt).
    """
    k1, k2, p1, p2, k3, k4, k5, k6 = lens.distortion
    r2, last = x * x + y * y, 0.0
    if lens.fisheye:
        k3, last, p1, p2 = p1, p2, 0.0, 0.0
    radial = 1.0 + r2 * (k1 + r2 * (k2 + r2 * (k3 + r2 * last)))
    slope = 2.0 * (k1 + r2 * (2.0 * k2 + r2 * (3.0 * k3 + 4.0 * r2 * last)))
    if abs(k4) + abs(k5) + abs(k6) > 0.0:
        bottom = 1.0 + r2 * (k4 + r2 * (k5 + r2 * k6))
        radial = radial / bottom
        slope = (slope - 2.0 * radial * (k4 + r2 * (2.0 * k5 + 3.0 * r2 * k6))) / bottom
    scale = radial + 2.0 * (p1 * y + p2 * x)
    return (
        x * scale + p2 * r2,
        y * scale + p1 * r2,
        scale + slope * x * x + 4.0 * p2 * x,
        slope * x * y + 2.0 * (p1 * x + p2 * y),
        scale + slope * y * y + 4.0 * p1 * y,
    )


@inlined
def _angle_share(lens: Lens, x: float, y: float) -> float:
    """The factor from coordinates at z = 1 to those of `_polynomial`."""
    if not lens.fisheye:
        return 1.0
    radius = math.sqrt(x * x + y * y) + 1e-30
    return math.atan(radius) / radius


@inlined
def _step_back(lens: Lens, u: float, v: float, x: float, y: float) -> tuple[float, float, bool]:
    """One step of Newton's method from (x, y) to what the distortion takes to (u, v), and whether it is the last."""
    at_u, at_v, by_x, mixed, by_y = _polynomial(lens, x, y)
    off_u, off_v = at_u - u, at_v - v
    determinant = by_x * by_y - mixed * mixed
    next_x = x - (by_y * off_u - mixed * off_v) / determinant
    next_y = y - (by_x * off_v - mixed * off_u) / determinant
    return next_x, next_y, abs(off_u) + abs(off_v) < _NEWTON_DONE * determinant


@inlined
def _undistort(lens: Lens, u: float, v: float) -> tuple[float, float]:
    """Inverts any distortion; NaN without a ray on this side of the fold."""
    x, y, next_x, next_y = 0.0, 0.0, u, v
    for _ in range(_NEWTON_STEPS):
        square = next_x * next_x + next_y * next_y
        if square > lens.fold * lens.fold:
            # A step over the fold would find another branch of the polynomial. Go halfway to the fold instead.
            back = lens.fold / math.sqrt(square)
            next_x, next_y = 0.5 * (x + next_x * back), 0.5 * (y + next_y * back)
        x, y = next_x, next_y
        next_x, next_y, is_done = _step_back(lens, u, v, x, y)
        if is_done:
            return next_x, next_y
    return math.nan, math.nan


@inlined
def _residual_shift(lens: Lens, u: float, v: float) -> tuple[float, float]:
    """The residual distortion of a pixel."""
    if not lens.has_residual:
        return 0.0, 0.0
    across, down = 0.5 * lens.width, 0.5 * lens.height
    scale = 1.0 / math.sqrt(across * across + down * down)
    x, y = min(max(u + 0.5 - across, -across), across) * scale, min(max(v + 0.5 - down, -down), down) * scale
    return _sum_terms(lens.residual[0], x, y), _sum_terms(lens.residual[1], x, y)


@inlined
def _sum_terms(w: tuple[float, ...], x: float, y: float) -> float:
    r2 = x * x + y * y
    of_x = w[7] + r2 * (w[9] + r2 * (w[11] + r2 * (w[13] + r2 * (w[15] + r2 * w[17]))))
    of_y = w[8] + r2 * (w[10] + r2 * (w[12] + r2 * (w[14] + r2 * (w[16] + r2 * w[18]))))
    even = x * x * (w[1] + r2 * w[4]) + x * y * (w[2] + r2 * w[5]) + y * y * (w[3] + r2 * w[6])
    return w[0] + even + x * (of_x + x * x * w[19]) + y * (of_y + y * y * w[20])


@inlined
def _turn(x: float, y: float, a: float, b: float, c: float) -> tuple[float, float]:
    """The ray (x, y, 1) after a rotation (a, b, c) of up to a few degrees."""
    p, q, r = b - c * y, c * x - a, a * y - b * x
    z = 1.0 + r + 0.5 * (a * q - b * p)
    scale = 1.0 / z if z > 0.0 else math.nan
    return (x + p + 0.5 * (b * r - c * q)) * scale, (y + q + 0.5 * (c * p - a * r)) * scale


@in_place
def fill_rays(lens: Lens, pixels: Floats, rays: Floats) -> None:
    """Rays (3 n,) of pixels (2 n,). In short loops over flat arrays, the processor works on several at once."""
    for i in range(len(pixels) // 2):
        u, v = pixels[2 * i], pixels[2 * i + 1]
        across, down = _residual_shift(lens, u, v)
        u = (u + across - lens.cx) / lens.fx
        v = (v + down - lens.cy) / lens.fy
        # A usual lens needs three steps. Where they fail, z is 0, and the next loop starts again.
        x, y, _ = _step_back(lens, u, v, u, v)
        x, y, _ = _step_back(lens, u, v, x, y)
        x, y, is_done = _step_back(lens, u, v, x, y)
        is_done &= x * x + y * y < lens.fold * lens.fold
        rays[3 * i] = x if is_done else u
        rays[3 * i + 1] = y if is_done else v
        rays[3 * i + 2] = is_done
    for i in range(len(pixels) // 2):
        if not rays[3 * i + 2]:
            rays[3 * i], rays[3 * i + 1] = _undistort(lens, rays[3 * i], rays[3 * i + 1])
            rays[3 * i + 2] = 1.0
        if lens.fisheye:
            angle = math.sqrt(rays[3 * i] ** 2 + rays[3 * i + 1] ** 2) + 1e-30
            share = math.tan(angle) / angle
            rays[3 * i], rays[3 * i + 1] = share * rays[3 * i], share * rays[3 * i + 1]
    a, b, c = lens.turn_rad
    for i in range(len(pixels) // 2 if abs(a) + abs(b) + abs(c) > 0.0 else 0):
        row = (pixels[2 * i + 1] + 0.5) / lens.height - 0.5
        rays[3 * i], rays[3 * i + 1] = _turn(rays[3 * i], rays[3 * i + 1], row * a, row * b, row * c)


@in_place
def fill_pixels(lens: Lens, points: Floats, us: Floats, vs: Floats, xs: Floats, ys: Floats) -> None:
    """Columns and rows (n,) of points (3 n,); NaN behind the camera and beyond the fold. The others (n,) are room."""
    a, b, c = lens.turn_rad
    # The pixel depends on the rotation until its row is read and on its residual distortion, and these on the pixel.
    for step in range(1 + _ROW_STEPS if abs(a) + abs(b) + abs(c) + lens.has_residual > 0.0 else 1):
        for i in range(len(us)):
            scale = 1.0 / points[3 * i + 2] if points[3 * i + 2] > 0.0 else math.nan
            row = 0.5 - (vs[i] + 0.5) / lens.height if step else 0.0
            xs[i], ys[i] = _turn(points[3 * i] * scale, points[3 * i + 1] * scale, row * a, row * b, row * c)
        for i in range(len(us) if lens.fisheye else 0):
            share = _angle_share(lens, xs[i], ys[i])
            xs[i], ys[i] = share * xs[i], share * ys[i]
        for i in range(len(us)):
            across, down = _residual_shift(lens, us[i], vs[i]) if step else (0.0, 0.0)
            u, v, _, _, _ = _polynomial(lens, xs[i], ys[i])
            is_unfolded = xs[i] * xs[i] + ys[i] * ys[i] < lens.fold * lens.fold
            us[i] = lens.fx * u + lens.cx - across if is_unfolded else math.nan
            vs[i] = lens.fy * v + lens.cy - down if is_unfolded else math.nan


@in_place
def fill_slopes(lens: Lens, rays: Floats, distorted: Floats, slope: Floats, by_lens: Floats) -> None:
    """For rays (n, 2 or 3): their distorted coordinates (n, 2), and the derivatives (n, 2, 2) of the pixels by them.

    `by_lens` (n, 2, 9) gets the derivatives of the rays of fixed pixels by the lens parameters, unless it is empty.
    """
    _, _, _, _, _, k4, k5, k6 = lens.distortion
    for i in range(len(rays)):
        share = _angle_share(lens, rays[i, 0], rays[i, 1])
        x, y = share * rays[i, 0], share * rays[i, 1]
        r2 = x * x + y * y
        u, v, by_x, mixed, by_y = _polynomial(lens, x, y)
        if lens.fisheye:
            # Along the radius the angle grows more slowly than across it.
            less = (1.0 / (1.0 + r2 / (share * share)) - share) / (r2 + 1e-30)
            p, q = less * (by_x * x + mixed * y), less * (mixed * x + by_y * y)
            by_x, mixed, by_y = share * by_x + p * x, share * mixed + p * y, share * by_y + q * y
        distorted[i, 0], distorted[i, 1] = u, v
        slope[i, 0, 0], slope[i, 0, 1] = lens.fx * by_x, lens.fx * mixed
        slope[i, 1, 0], slope[i, 1, 1] = lens.fy * mixed, lens.fy * by_y
        if not len(by_lens):
            continue
        # The pixel stays, so the ray moves against the change.
        scale, radial = -1.0 / (by_x * by_y - mixed * mixed), r2 / (1.0 + r2 * (k4 + r2 * (k5 + r2 * k6)))
        tangential = 0.0 if lens.fisheye else 1.0
        for axis in range(2):
            p, q = (-mixed * scale, by_x * scale) if axis else (by_y * scale, -mixed * scale)
            out = p * x + q * y
            by_lens[i, axis, 0], by_lens[i, axis, 1] = p * u + q * v, q * v
            by_lens[i, axis, 2], by_lens[i, axis, 3] = p / lens.fx, q / lens.fy
            by_lens[i, axis, 4], by_lens[i, axis, 5] = out * radial, out * radial * r2
            by_lens[i, axis, 6] = out * radial * r2 * r2
            by_lens[i, axis, 7] = tangential * (2.0 * y * out + q * r2)
            by_lens[i, axis, 8] = tangential * (2.0 * x * out + p * r2)


@in_place
def fill_turned(rays: Floats, row: Floats, turn: Floats, rate: Floats, xy: Floats, by_readout: Floats) -> None:
    """Rays (n, 3) after the shares `row` (n,) of rotations (n, 3), and their change (n, 2) by those of `rate`."""
    for i in range(len(rays)):
        x, y = rays[i, 0], rays[i, 1]
        xy[i, 0], xy[i, 1] = _turn(x, y, row[i] * turn[i, 0], row[i] * turn[i, 1], row[i] * turn[i, 2])
        a, b, c = row[i] * rate[i, 0], row[i] * rate[i, 1], row[i] * rate[i, 2]
        by_readout[i, 0], by_readout[i, 1] = b - c * y - (a * y - b * x) * x, c * x - a - (a * y - b * x) * y
