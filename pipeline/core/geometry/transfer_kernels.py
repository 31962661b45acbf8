"""Compiled loops of `transfer`: what lens errors add to the covariance of a depth, and linear triangulation."""

from __future__ import annotations

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.compiled import in_place

_MOST_SQUARINGS = 40


@in_place
def add_lens_terms(
    ray: Floats, ahead_m: float, gain: Floats, ref: Floats, src: Floats, shift: Floats, terms: Floats
) -> None:
    """Adds the lens errors to the polynomials (9, n) of the two equations' covariance.

    Each error moves the src ray, at tau, by fixed + tau * growing relative to the ref ray. It also changes the pose by
    `gain` (6, 6), since both were estimated together. `ray` (6, n) holds p, q and their derivatives by src's
    coordinates; `ahead_m` is the z of src's centre; the rest is that of `LensEffects`.
    """
    for i in range(len(ref)):
        p, q = ray[0, i], ray[1, i]
        for e in range(ref.shape[2]):
            along, across = shift[i, 2, e] + gain[5, e], gain[0, e] * q - gain[1, e] * p
            fixed_1 = shift[i, 0, e] + gain[3, e] - p * along - ahead_m * ref[i, 0, e]
            fixed_2 = shift[i, 1, e] + gain[4, e] - q * along - ahead_m * ref[i, 1, e]
            u, v = src[i, 0, e], src[i, 1, e]
            growing_1 = ray[2, i] * u + ray[3, i] * v - ref[i, 0, e] + gain[1, e] - gain[2, e] * q - p * across
            growing_2 = ray[4, i] * u + ray[5, i] * v - ref[i, 1, e] + gain[2, e] * p - gain[0, e] - q * across
            for k in range(3):
                g, f = (growing_1, fixed_1) if k < 2 else (growing_2, fixed_2)
                other_g, other_f = (growing_1, fixed_1) if k < 1 else (growing_2, fixed_2)
                terms[3 * k, i] += g * other_g
                terms[3 * k + 1, i] += g * other_f + f * other_g
                terms[3 * k + 2, i] += f * other_f


@in_place
def fill_dlt_depths(ref_xy: Floats, src_rows: Floats, depth: Floats) -> None:
    """Depths (n,) of the smallest singular vectors of A: the rows of ref's rays (2, n), and `src_rows` (2, 4, n).

    That vector is the largest one of A's adjugate, whose columns each meet three of the equations exactly. Squaring
    adj(A) adj(A)^T a few times leaves only it, twenty times faster than a decomposition.
    """
    for i in range(len(depth)):
        x, y = ref_xy[0, i], ref_xy[1, i]
        g1, h1 = src_rows[0, 0, i] * x + src_rows[0, 1, i] * y + src_rows[0, 2, i], src_rows[0, 3, i]
        g2, h2 = src_rows[1, 0, i] * x + src_rows[1, 1, i] * y + src_rows[1, 2, i], src_rows[1, 3, i]
        xx = xy = xz = xw = yy = yz = yw = zz = zw = ww = 0.0
        for k in range(4):
            one, other = (src_rows[0, k, i], src_rows[1, k, i]) if k < 2 else (k - 2.0, 3.0 - k)
            c, d, off = h1 * other - h2 * one, g2 * one - g1 * other, g1 * h2 - g2 * h1
            a, b = x * c + off * (k == 0), y * c + off * (k == 1)
            xx, xy, xz, xw, yy = xx + a * a, xy + a * b, xz + a * c, xw + a * d, yy + b * b
            yz, yw, zz, zw, ww = yz + b * c, yw + b * d, zz + c * c, zw + c * d, ww + d * d
        for _ in range(_MOST_SQUARINGS):
            scale = 1.0 / (xx + yy + zz + ww)
            scale *= scale
            xx, xy, xz, xw, yy, yz, yw, zz, zw, ww = (
                scale * (xx * xx + xy * xy + xz * xz + xw * xw),
                scale * (xx * xy + xy * yy + xz * yz + xw * yw),
                scale * (xx * xz + xy * yz + xz * zz + xw * zw),
                scale * (xx * xw + xy * yw + xz * zw + xw * ww),
                scale * (xy * xy + yy * yy + yz * yz + yw * yw),
                scale * (xy * xz + yy * yz + yz * zz + yw * zw),
                scale * (xy * xw + yy * yw + yz * zw + yw * ww),
                scale * (xz * xz + yz * yz + zz * zz + zw * zw),
                scale * (xz * xw + yz * yw + zz * zw + zw * ww),
                scale * (xw * xw + yw * yw + zw * zw + ww * ww),
            )
            if not xx + yy + zz + ww < 1.0 - 1e-10:
                break
        depth[i] = zz / zw if zz > ww else zw / ww
