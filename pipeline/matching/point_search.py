"""Searches for single pixels of ref along their epipolar lines in src, between the depths of known points around them.

Each pixel has its own piece of line, so nothing is rectified, and the epipole may lie anywhere.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from pipeline.geometry.arrays import Bytes, Floats, Ints, Singles, plain
from pipeline.geometry.cameras import Camera
from pipeline.geometry.compiled import in_place, inlined
from pipeline.geometry.groups import number_groups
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
        size = max(float(np.ptp(xy.T.copy(), axis=1).max()) / _CELLS, 1e-6)
        column, row = np.floor(xy.T / size).astype(np.int64)
        of_ray = number_groups((row - row.min()) * 2 * _CELLS + column - column.min())
        centres = np.empty((of_ray.max() + 1, 2))
        centres[of_ray, 0], centres[of_ray, 1] = (column + 0.5) * size, (row + 0.5) * size
        found, nearest = np.empty((len(centres), 5)), np.empty((min(_NEIGHBOURS, len(known)), 4))
        _fill_intervals(centres, plain(np.where(np.isfinite(known), known, 0.0)), size, nearest, found)
        found = found.take(of_ray, 0)
        return cls(found[:, 0], found[:, 1], found[:, 2], found[:, 3:])

    def take(self, rows: Ints) -> DepthIntervals:
        """Those of some rays."""
        return DepthIntervals(self.expected[rows], self.far[rows], self.near[rows], self.slope[rows])


@inlined
def _fit_slopes(points: Floats, base: tuple[float, float], doubt: float) -> tuple[float, float]:
    """Slopes of a plane through points (k, 3); what they add to `base` counts by its explained share to `doubt`."""
    mean_x = mean_y = mean_z = xx = mixed = yy = xz = yz = zz = 0.0
    for k in range(len(points)):
        mean_x, mean_y, mean_z = mean_x + points[k, 0], mean_y + points[k, 1], mean_z + points[k, 2]
    for k in range(len(points)):
        x, y = points[k, 0] - mean_x / len(points), points[k, 1] - mean_y / len(points)
        z = points[k, 2] - mean_z / len(points) - base[0] * x - base[1] * y
        xx, mixed, yy, xz, yz, zz = xx + x * x, mixed + x * y, yy + y * y, xz + x * z, yz + y * z, zz + z * z
    ridge = 0.005 * (xx + yy) + 1e-9
    xx, yy = xx + ridge, yy + ridge
    by_x, by_y = (yy * xz - mixed * yz) / (xx * yy - mixed * mixed), (xx * yz - mixed * xz) / (xx * yy - mixed * mixed)
    share = (abs(by_x * xz + by_y * yz) / (zz + 1e-30)) ** doubt
    return base[0] + share * by_x, base[1] + share * by_y


@inlined
def _insert(rows: Floats, count: int, column: int, x: float, y: float, value: float, square: float) -> None:
    """Puts a row among the first `count`, which are sorted by column 2 or 3; the next row is overwritten."""
    while count and rows[count - 1, column] > (value if column == 2 else square):
        for j in range(4):
            rows[count, j] = rows[count - 1, j]
        count -= 1
    rows[count, 0], rows[count, 1], rows[count, 2], rows[count, 3] = x, y, value, square


@in_place
def _fill_intervals(centres: Floats, known: Floats, size: float, nearest: Floats, out: Floats) -> None:
    """The fields (c, 5) of `DepthIntervals` for cells (c, 2); `nearest` (k, 4) is room for their known points."""
    overall, last = _fit_slopes(known, (0.0, 0.0), 0.0), len(nearest) - 1
    for i in range(len(centres)):
        for k in range(len(known)):
            x, y = known[k, 0] - centres[i, 0], known[k, 1] - centres[i, 1]
            if k <= last or x * x + y * y < nearest[last, 3]:
                _insert(nearest, min(k, last), 3, x, y, known[k, 2], x * x + y * y)
        apart = math.sqrt(nearest[0, 3])
        for k in range(len(nearest)):
            _insert(nearest, k, 2, nearest[k, 0], nearest[k, 1], nearest[k, 2], 0.0)
        expected = nearest[len(nearest) // 2, 2]
        slack = expected * min(_STEEPEST * (apart + size), _MOST_SLACK)
        out[i, 0], out[i, 1], out[i, 2] = expected, max(nearest[0, 2] - 0.5 * slack, 0.0), nearest[last, 2] + slack
        # A plane through the crown of a tree and the ground beside it is no surface; then that of all points counts.
        out[i, 3], out[i, 4] = _fit_slopes(nearest, overall, _DOUBT)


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
        seen = rays @ pose.rotation.T + depths.expected[:, None] * pose.translation
        lens = src.pixel_jacobian(seen / np.where(seen[:, 2:] > 0.0, seen[:, 2:], np.nan))
        changes = np.column_stack([depths.far - depths.expected, depths.near - depths.expected, depths.slope])
        axes, ends = np.vstack([pose.rotation.T[:2], pose.translation]), np.empty((2, len(rays), 2))
        warp = np.empty((len(rays), 2, 2))
        _fill_pieces(seen, lens, plain(by_pixel), changes, plain(axes), ends, warp)
        return cls(src.project(seen), ends[0], ends[1], warp)


@inlined
def _move(seen: Floats, lens: Floats, i: int, axis: int, changes: Floats, k: int) -> float:
    """Derivative of a coordinate of the src pixel along a change of its point."""
    z = seen[i, 2]
    x, y = changes[k, 0] - seen[i, 0] / z * changes[k, 2], changes[k, 1] - seen[i, 1] / z * changes[k, 2]
    return float((lens[i, axis, 0] * x + lens[i, axis, 1] * y) / z)


@in_place
def _fill_pieces(
    seen: Floats, lens: Floats, by_pixel: Floats, depths: Floats, axes: Floats, ends: Floats, warp: Floats
) -> None:
    """Both ends (2, n, 2) and the warps of `LinePieces`.

    `depths` (n, 4) are the changes of the inverse depth to both ends and by x and y of the ray; `axes` (3, 3) are those
    of a point by x, y and the inverse depth.
    """
    for i in range(len(seen)):
        for axis in range(2):
            along = _move(seen, lens, i, axis, axes, 2)
            by_x = _move(seen, lens, i, axis, axes, 0) + along * depths[i, 2]
            by_y = _move(seen, lens, i, axis, axes, 1) + along * depths[i, 3]
            for k in range(2):
                ends[k, i, axis] = along * depths[i, k] / max(1.0 + depths[i, k] * axes[2, 2] / seen[i, 2], 0.2)
                warp[i, axis, k] = by_x * by_pixel[i, 0, k] + by_y * by_pixel[i, 1, k]


@inlined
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


@inlined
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


def search_lines(
    ref: Bytes, src: Bytes, ref_px: Floats, place: Floats, to_far: Floats, to_near: Floats, warp: Floats
) -> tuple[Floats, Floats, Floats]:
    """The best place (n, 2) on each of the `LinePieces`, its correlation (n,), and that of the next best peak (n,).

    All is in pixels of the two images. The correlation is -1 without a peak.
    """
    found, best, second = place.copy(), np.full(len(place), -1.0), np.full(len(place), -1.0)
    room = np.zeros((5, _SIDE * (_LONGEST + _SIDE)), np.float32)
    _search_lines(ref, src, ref_px, place, to_far, to_near, warp, room, found, best, second)
    return found, best, second


@in_place
def _search_lines(
    ref: Bytes, src: Bytes, ref_px: Floats, place: Floats, to_far: Floats, to_near: Floats, warp: Floats, room: Singles,
    found: Floats, best: Floats, second: Floats,
) -> None:  # fmt: skip
    half, stride = _SIDE // 2, _LONGEST + _SIDE
    patch, strip, sums, squares, scores = room[0], room[1], room[2], room[3], room[4]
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


def compile_kernels() -> None:
    """Compiles the search for this machine, or reads it from disk."""
    image, none = np.zeros((1, 1), np.uint8), np.zeros((0, 2))
    search_lines(image, image, none, none, none, none, np.zeros((0, 2, 2)))
