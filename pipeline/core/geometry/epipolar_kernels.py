"""Compiled loops of `epipolar`. A flight calls them thousands of times with a few hundred matches each."""

from __future__ import annotations

import math

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined

Vector = tuple[float, float, float]


@inlined
def _row(values: Floats, i: int) -> Vector:
    """A single row stands for all."""
    i = min(i, len(values) - 1)
    return values[i, 0], values[i, 1], values[i, 2]


@inlined
def _dot(a: Vector, b: Vector) -> float:
    return a[0] * b[0] + a[1] * b[1] + a[2] * b[2]


@inlined
def _cross(a: Vector, b: Vector) -> Vector:
    return a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]


@inlined
def _unit(v: Vector, least: float) -> tuple[Vector, float]:
    """A vector over its length, and that length, which is at least `least`."""
    length = math.sqrt(_dot(v, v))
    length = max(length, least)
    return (v[0] / length, v[1] / length, v[2] / length), length


@inlined
def _limit(value: float, low: float, high: float) -> float:
    """NaN stays."""
    return low if value < low else min(value, high)


@inlined
def _noise_variance(ray: Vector, x: float, y: float, sine: float, noise: Vector) -> float:
    """Variance of the sine between a unit ray and a plane whose normal begins with x and y, on the axes of src."""
    # The ray (x, y, 1) / length turns by (I - r r^T) / length per unit of x and y.
    x, y = (x - sine * ray[0]) * ray[2], (y - sine * ray[1]) * ray[2]
    return x * (x * noise[0] + 2.0 * y * noise[1]) + y * y * noise[2]


@in_place
def fill_linearised(
    ref: Floats, src: Floats, noise: Floats, ref_from_src: Floats, centre: Floats, sine: Floats, sigma: Floats,
    jacobian: Floats,
) -> None:  # fmt: skip
    """`linearise_epipolar` for k poses. The matches are (k, n, 3), or (1, n, 3) if all poses have the same."""
    for k in range(len(sine)):
        r, c, own = ref_from_src[k], _row(centre, k), min(k, len(ref) - 1)
        refs, srcs, noises = ref[own], src[own], noise[own]
        for i in range(sine.shape[1]):
            d, (u, _) = _row(refs, i), _unit(_row(srcs, i), 0.0)
            t = _dot(_row(r, 0), u), _dot(_row(r, 1), u), _dot(_row(r, 2), u)
            m, length = _unit(_cross(c, d), 1e-12)
            sine[k, i] = s = _dot(m, t)
            turn, one, other = _cross(t, m), _cross(d, t), _cross(d, m)
            for j in range(3):
                jacobian[k, i, j], jacobian[k, i, 3 + j] = turn[j], (one[j] - s * other[j]) / length
            x, y = _dot((r[0, 0], r[1, 0], r[2, 0]), m), _dot((r[0, 1], r[1, 1], r[2, 1]), m)
            sigma[k, i] = math.sqrt(_limit(_noise_variance(u, x, y, s, _row(noises, i)), 1e-24, math.inf))


@in_place
def fill_residuals(
    ref: Floats, src: Floats, noise: Floats, centre: Floats, baseline_m: float, src_from_ref: Floats,
    covariance: Floats, angle: Floats, sigma: Floats,
) -> None:  # fmt: skip
    """`epipolar_residuals`; `noise` and `centre` have one row, or one per match."""
    for i in range(len(angle)):
        (d, _), (u, _), c = _unit(_row(ref, i), 0.0), _unit(_row(src, i), 0.0), _row(centre, i)
        m, cosine = _unit(_cross(c, d), 0.0)[0], _dot(d, u)
        # From src to the point nearest to both rays.
        range_m = (cosine * _dot(d, c) - _dot(u, c)) / (1.0 - cosine * cosine)
        range_m = _limit(range_m if range_m > 0.0 else math.inf, 0.1 * baseline_m, 1000.0 * baseline_m)
        sine, turn = _dot(m, u), _cross(u, m)
        slope = turn[0], turn[1], turn[2], m[0] / range_m, m[1] / range_m, m[2] / range_m
        right, down = _row(src_from_ref, 0), _row(src_from_ref, 1)
        ray = _dot(right, u), _dot(down, u), _dot(_row(src_from_ref, 2), u)
        variance = _noise_variance(ray, _dot(right, m), _dot(down, m), sine, _row(noise, i))
        for a in range(6):
            for b in range(6):
                variance += slope[a] * covariance[a, b] * slope[b]
        angle[i], sigma[i] = math.asin(_limit(sine, -1.0, 1.0)), math.sqrt(variance)


@in_place
def fill_intersections(ref: Floats, src: Floats, centre: Floats, inverse_range: Floats, miss: Floats) -> None:
    """`intersect_rays`; `centre` has one row, or one per match."""
    for i in range(len(miss)):
        (d, _), (u, _), c = _unit(_row(ref, i), 1e-12), _unit(_row(src, i), 1e-12), _row(centre, i)
        normal = _cross(c, u)
        inverse = _dot(_cross(d, u), normal) / _limit(_dot(normal, normal), 1e-18, math.inf)
        inverse_range[i] = _limit(inverse, 0.0, math.inf)
        towards, _ = _unit((-c[0], -c[1], -c[2]), 1e-12)
        plane, length = _unit(_cross(d, towards), 1e-9)
        along = math.atan2(_dot(u, _cross(plane, d)), _dot(u, d))
        if 0.0 <= along <= math.atan2(length, _dot(d, towards)):
            miss[i] = abs(math.asin(_limit(_dot(u, plane), -1.0, 1.0)))
        else:
            miss[i] = math.acos(_limit(_limit(_dot(u, d), _dot(u, towards), math.inf), -1.0, 1.0))
