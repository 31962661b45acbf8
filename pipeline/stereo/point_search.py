"""Searches for single pixels of ref along their epipolar lines in src, between the depths of known points around them.

Each pixel has its own piece of line, so nothing is rectified, and the epipole may lie anywhere.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np
from scipy.spatial import cKDTree

from pipeline.geometry.arrays import Bytes, Floats, Singles
from pipeline.geometry.cameras import Camera
from pipeline.geometry.compiled import compiled
from pipeline.geometry.poses import RelativePose

_NEIGHBOURS = 8
# Pixels in one cell of a grid share their known points; cells along the longer side.
_CELLS = 16
# A surface may leave the depths of the known points with this slope, by at most this share.
_STEEPEST, _MOST_SLACK = 1.4, 0.4
# See `_fit_slopes`.
_DOUBT = 8.0
# Side of a patch, most places along a line, and places beyond both ends of the interval.
_SIDE, _LONGEST, _MARGIN = 9, 160, 3


@dataclass(frozen=True, slots=True)
class DepthIntervals:
    """What known points say about the inverse depths of n rays."""

    expected: Floats  # (n,)
    far: Floats  # (n,)
    near: Floats  # (n,)
    slope: Floats  # (n, 2) by x and y of the ray

    @classmethod
    def around(cls, xy: Floats, known: Floats) -> DepthIntervals:
        """The intervals of rays (n, 2) from points (m, 3): x and y of their rays at z = 1, and inverse depth."""
        known = np.nan_to_num(known)
        known_xy, inverse_depths = known[:, :2], known[:, 2]
        size = max(float(np.ptp(xy, axis=0).max()) / _CELLS, 1e-6)
        cell = np.floor(xy / size)
        _, first, of_ray = np.unique(cell @ (1.0, 2.0 * _CELLS), return_index=True, return_inverse=True)
        count = list(range(1, min(_NEIGHBOURS, len(known_xy)) + 1))
        apart, rows = (np.asarray(found) for found in cKDTree(known_xy).query((cell[first] + 0.5) * size, count))
        values = inverse_depths[rows]
        ordered = np.sort(values, axis=1)
        expected = ordered[:, len(count) // 2]
        slack = expected * np.minimum(_STEEPEST * (apart[:, 0] + size), _MOST_SLACK)
        far, near = np.maximum(ordered[:, 0] - 0.5 * slack, 0.0), ordered[:, -1] + slack
        overall = _fit_slopes(known_xy[None], inverse_depths[None], 0.0)[0]
        # A plane through the crown of a tree and the ground beside it is no surface; then that of all points counts.
        slope = overall + _fit_slopes(known_xy[rows], values - known_xy[rows] @ overall, _DOUBT)
        return cls(expected[of_ray], far[of_ray], near[of_ray], slope[of_ray])


def _fit_slopes(xy: Floats, values: Floats, doubt: float) -> Floats:
    """Slopes (n, 2) of planes through values (n, k) at places (n, k, 2), times their explained share to the `doubt`."""
    x, y, z = (part - part.mean(axis=1, keepdims=True) for part in (xy[..., 0], xy[..., 1], values))
    xx, mixed, yy, xz, yz, zz = (
        np.einsum("nk,nk->n", *two) for two in ((x, x), (x, y), (y, y), (x, z), (y, z), (z, z))
    )
    ridge = 0.005 * (xx + yy) + 1e-9
    xx, yy = xx + ridge, yy + ridge
    slope = np.stack([yy * xz - mixed * yz, xx * yz - mixed * xz]) / (xx * yy - mixed**2)
    return (slope * (np.abs(slope[0] * xz + slope[1] * yz) / (zz + 1e-30)) ** doubt).T


@dataclass(frozen=True, slots=True)
class LinePieces:
    """Where src may see n pixels of ref, in pixels of the photos as given. Not finite where it cannot."""

    place: Floats  # (n, 2) at the expected depth
    to_far: Floats  # (n, 2) from there to both ends; distortion hardly bends so short a piece
    to_near: Floats  # (n, 2)
    warp: Floats  # (n, 2, 2) d src / d ref

    @classmethod
    def of(cls, rays: Floats, by_pixel: Floats, depths: DepthIntervals, pose: RelativePose, src: Camera) -> LinePieces:
        """The pieces of ref's rays (n, 3), which have the derivatives `by_pixel` (n, 2, 2)."""
        # Points are in units of their depth, which allows infinity.
        turned, shift = pose.rotation @ rays.T, pose.translation[:, None]
        seen = turned + depths.expected * shift
        z = np.where(seen[2] > 0.0, seen[2], np.nan)
        ray = seen / z
        lens = src.pixel_jacobian(ray.T).transpose(1, 2, 0)

        def move(change: Floats) -> Floats:
            """(2, n) derivative of the src pixel along a change (3, n) of the point."""
            x, y = (change[:2] - ray[:2] * change[2]) / z
            return lens[:, 0] * x + lens[:, 1] * y

        along = move(shift)
        far, near = (
            (along * (end - depths.expected) / np.maximum((turned[2] + end * shift[2]) / z, 0.2)).T
            for end in (depths.far, depths.near)
        )
        by_x, by_y = (move(pose.rotation[:, k, None]) + along * depths.slope[:, k] for k in (0, 1))
        warp = by_x.T[:, :, None] * by_pixel[:, None, 0] + by_y.T[:, :, None] * by_pixel[:, None, 1]
        return cls(src.project(ray.T), far, near, warp)


@compiled
def _sample(image: Bytes, x: float, y: float, dx: float, dy: float, out: Singles, start: int, count: int) -> None:
    """Grey values along a line that lies inside the image, less 128. Fixed point is twice as fast as floats."""
    at_x, at_y, step_x, step_y = int(x * 65536.0), int(y * 65536.0), int(dx * 65536.0), int(dy * 65536.0)
    one = np.uint64(1)
    for k in range(start, start + count):
        i, j, right, down = np.uint64(at_x >> 16), np.uint64(at_y >> 16), at_x & 65535, at_y & 65535
        a, b = np.int64(image[j, i]), np.int64(image[j, i + one])
        c, d = np.int64(image[j + one, i]), np.int64(image[j + one, i + one])
        upper, lower = (a << 16) + right * (b - a), (c << 16) + right * (d - c)
        out[np.uint64(k)] = np.float32((upper << 16) + down * (lower - upper) - (128 << 32)) * np.float32(2.0**-32)
        at_x, at_y = at_x + step_x, at_y + step_y


@compiled
def _correlate(patch: Singles, strip: Singles, count: int, sums: Singles, squares: Singles, out: Singles) -> None:
    """Correlations of a patch at `count` places along a strip; both are stored row by row."""
    mean, square = np.float32(0.0), np.float32(0.0)
    for k in range(_SIDE**2):
        mean += patch[k] * np.float32(1.0 / _SIDE**2)
    for k in range(_SIDE**2):
        patch[k] -= mean
        square += patch[k] * patch[k]
    # Whole vectors are faster.
    padded = (count + 7) // 8 * 8
    for k in range(padded + _SIDE - 1):
        total, power = np.float32(0.0), np.float32(0.0)
        for row in range(_SIDE):
            value = strip[row * (_LONGEST + _SIDE) + k]
            total, power = total + value, power + value * value
        sums[k], squares[k], out[k] = total, power, 0.0
    for row in range(_SIDE):
        for k in range(padded):
            cross = out[k]
            for j in range(_SIDE):
                cross += patch[row * _SIDE + j] * strip[np.uint64(row * (_LONGEST + _SIDE) + k + j)]
            out[k] = cross
    for k in range(padded):
        total, power = np.float32(0.0), np.float32(0.0)
        for j in range(_SIDE):
            total, power = total + sums[k + j], power + squares[k + j]
        out[k] /= np.sqrt(square * abs(power - total * total * np.float32(1.0 / _SIDE**2)) + np.float32(1.0))


@compiled
def search_lines(
    ref: Bytes, src: Bytes, ref_px: Floats, place: Floats, to_far: Floats, to_near: Floats, warp: Floats
) -> tuple[Floats, Floats, Floats]:
    """The best place (n, 2) on each of the `LinePieces`, its correlation (n,), and that of the next best peak (n,).

    All is in pixels of the two images. The correlation is -1 without a peak.
    """
    found, best, second = place.copy(), np.full(len(place), -1.0), np.full(len(place), -1.0)
    half, stride = _SIDE // 2, _LONGEST + _SIDE
    patch, strip = np.zeros(_SIDE**2, np.float32), np.zeros(_SIDE * stride, np.float32)
    sums, squares, scores = np.zeros(stride, np.float32), np.zeros(stride, np.float32), np.zeros(stride, np.float32)
    for i in range(len(place)):
        x, y, u, v = ref_px[i, 0], ref_px[i, 1], place[i, 0], place[i, 1]
        a, b, c, d = warp[i, 0, 0], warp[i, 0, 1], warp[i, 1, 0], warp[i, 1, 1]
        area, length = a * d - b * c, math.hypot(to_near[i, 0], to_near[i, 1])
        if not (area > 0.0 and length > 0.0 and abs(u) + abs(v) + length + area < 1e4):
            continue
        # A step along the line in src; the same step and that across the line in ref.
        du, dv = to_near[i, 0] / length + 1e-12, to_near[i, 1] / length + 1e-12
        dx, dy = (d * du - b * dv) / area, (a * dv - c * du) / area
        ex, ey = (-d * dv - b * du) / area, (a * du + c * dv) / area
        wide, high = half * (abs(dx) + abs(ex)) + 0.1, half * (abs(dy) + abs(ey)) + 0.1
        first = -min(math.hypot(to_far[i, 0], to_far[i, 1]) + _MARGIN, 0.4 * _LONGEST)
        last, border = length + _MARGIN, half * (abs(du) + abs(dv)) + 0.1
        for at, step, size in ((u, du, src.shape[1]), (v, dv, src.shape[0])):
            low, top = (border - at) / step, (size - 1 - border - at) / step
            first, last = max(first, low if step > 0.0 else top), min(last, top if step > 0.0 else low)
        if not (last - first >= 2.0 and wide < x < ref.shape[1] - 1 - wide and high < y < ref.shape[0] - 1 - high):
            continue
        count = min(int(last - first) + 1, _LONGEST)
        for row in range(_SIDE):
            off, start = row - half, first - half
            _sample(ref, x + off * ex - half * dx, y + off * ey - half * dy, dx, dy, patch, row * _SIDE, _SIDE)
            _sample(
                src, u - off * dv + start * du, v + off * du + start * dv, du, dv, strip, row * stride, count + 2 * half
            )
        _correlate(patch, strip, count, sums, squares, scores)
        for k in range(1, count - 1):
            before, score, after = scores[k - 1], scores[k], scores[k + 1]
            if score > second[i] and score > before and score >= after:
                shift = 0.5 * (after - before) / (2.0 * score - before - after)
                peak = min(score + 0.25 * (after - before) * shift, 1.0)
                second[i] = min(peak, best[i])
                if peak > best[i]:
                    best[i], found[i, 0], found[i, 1] = peak, u + (first + k + shift) * du, v + (first + k + shift) * dv
    return found, best, second
