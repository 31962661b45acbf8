"""Searches for single pixels of ref along their epipolar lines in src, between the depths of known points around them.

Each pixel has its own piece of line, so nothing is rectified, and the epipole may lie anywhere.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints, Singles, plain
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.groups import number_groups
from epitransfer.pipeline.core.geometry.lanes import (
    LANE_NUMBERS,
    LANES,
    add_up,
    fill,
    load,
    root,
    store,
    to_float,
    where,
)
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.match.sampling import interpolate, locate, make_places, make_room, pair_rows
from epitransfer.pipeline.match.subpixel import PhotoLevel

_NEIGHBOURS = 8
# Pixels in one cell of a grid share their known points; cells along the longer side.
_CELLS = 16
# A surface may leave the depths of the known points with this slope, by at most this share.
_STEEPEST, _MOST_SLACK = 1.4, 0.4
# See `_fit_slopes`.
_DOUBT = 8.0
# Side of a patch, most places along a line, and places beyond both ends of the interval.
_SIDE, _LONGEST, _MARGIN = 9, 160, 3
_HALF = _SIDE // 2
_AREA = _SIDE**2
# Length of a row of the strip about a line, in whole lanes.
_STRIDE = _LONGEST + LANES
# The pixels of a patch, row by row: their steps from its middle, and their weights. Zeros fill the last lanes.
_ACROSS, _ALONG, _IN_PATCH = (
    np.pad(np.float32(values).ravel(), (0, -_AREA % LANES))
    for values in (*(np.indices((_SIDE, _SIDE)) - _HALF), np.ones(_AREA))
)
# A place (u, v), and a step (du, dv) from there.
_Line = tuple[float, float, float, float]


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
        by_axis = pose.rotation @ rays.T + np.outer(pose.translation, depths.expected)
        seen = plain(by_axis.T)
        lens = src.pixel_jacobian((by_axis / np.where(by_axis[2] > 0.0, by_axis[2], np.nan)).T)
        changes = np.column_stack([depths.far - depths.expected, depths.near - depths.expected, depths.slope])
        axes, ends = np.vstack([pose.rotation.T[:2], pose.translation]), np.empty((2, len(rays), 2))
        warp = np.empty((len(rays), 2, 2))
        _fill_pieces(seen, lens, plain(by_pixel), changes, plain(axes), ends, warp)
        return cls(src.project(seen), ends[0], ends[1], warp)

    def search(self, ref: PhotoLevel, src: PhotoLevel, ref_px: Floats) -> tuple[Floats, Floats, Floats]:
        """The results of `search_lines` in two levels, for pixels (n, 2); all pixels are those of the photos."""
        pieces = ref.pixels(ref_px), src.pixels(self.place), src.steps(self.to_far), src.steps(self.to_near)
        warp = self.warp * src.scale_warps(ref)
        places, best, second = search_lines(ref.pairs, src.pairs, *map(plain, (*pieces, warp)))
        return src.full_pixels(places), best, second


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
def _sample_patch(
    pairs: AnyArray, line: _Line, across: tuple[float, float], indices: AnyArray, shares: Singles, patch: Singles
) -> float:
    """Stores the patch about a place, less its mean; returns its sum of squares."""
    x, y, dx, dy = line
    ex, ey = across
    for k in range(0, _AREA, LANES):
        along = load(_ALONG, k)
        aside = load(_ACROSS, k)
        locate(along * dx + aside * ex + x, along * dy + aside * ey + y, pairs.shape[1], k, indices, shares)
    total = fill(0.0)
    for k in range(0, _AREA, LANES):
        grey = interpolate(pairs, k, indices, shares)
        store(patch, k, grey)
        total = total + grey * load(_IN_PATCH, k)
    mean = add_up(total) / _AREA
    squares = fill(0.0)
    for k in range(0, _AREA, LANES):
        grey = (load(patch, k) - mean) * load(_IN_PATCH, k)
        store(patch, k, grey)
        squares = squares + grey * grey
    return add_up(squares)


@inlined
def _sample_strip(
    pairs: AnyArray, line: _Line, columns: int, indices: AnyArray, shares: Singles, strip: Singles
) -> None:
    """Stores the grey values about a line, less 128. Two more rows get the sums of each column, and of its squares."""
    u, v, du, dv = line
    for k in range(0, columns, LANES):
        # Lanes beyond the end repeat the last column, which is inside the image.
        column = load(LANE_NUMBERS, 0) + k
        along = to_float(where(column < columns, column, columns - 1))
        for row in range(_SIDE):
            aside = row - _HALF
            x = along * du + (u - aside * dv)
            y = along * dv + (v + aside * du)
            locate(x, y, pairs.shape[1], row * LANES, indices, shares)
        total = fill(0.0)
        squares = fill(0.0)
        for row in range(_SIDE):
            grey = interpolate(pairs, row * LANES, indices, shares) - 128.0
            store(strip, row * _STRIDE + k, grey)
            total = total + grey
            squares = squares + grey * grey
        store(strip, _SIDE * _STRIDE + k, total)
        store(strip, (_SIDE + 1) * _STRIDE + k, squares)


@inlined
def _correlate(patch: Singles, patch_squares: float, strip: Singles, count: int, scores: Singles) -> None:
    """Stores the correlations of a patch at `count` places along a strip."""
    for k in range(0, count, LANES):
        products = total = squares = fill(0.0)
        for column in range(_SIDE):
            total = total + load(strip, _SIDE * _STRIDE + k + column)
            squares = squares + load(strip, (_SIDE + 1) * _STRIDE + k + column)
            # The columns do not wait for each other.
            of_column = fill(0.0)
            for row in range(_SIDE):
                of_column = of_column + load(strip, row * _STRIDE + k + column) * patch[row * _SIDE + column]
            products = products + of_column
        store(scores, k, products / root(abs(squares - total * total / _AREA) * patch_squares + 1.0))


@inlined
def _clip_line(first: float, last: float, at: float, step: float, border: float, size: int) -> tuple[float, float]:
    """The first and last step along a line that keep a border on one axis of an image."""
    low = (border - at) / step
    high = (size - 1 - border - at) / step
    if step < 0.0:
        low, high = high, low
    return max(first, low), min(last, high)


def search_lines(
    ref: AnyArray, src: AnyArray, ref_px: Floats, place: Floats, to_far: Floats, to_near: Floats, warp: Floats
) -> tuple[Floats, Floats, Floats]:
    """The best place (n, 2) on each of the `LinePieces`, its correlation (n,), and that of the next best peak (n,).

    The images are from `pair_rows`, and all is in their pixels. The correlation is -1 without a peak.
    """
    found = place.copy()
    best, second = np.full((2, len(place)), -1.0)
    if len(place) and min(len(ref), len(src)) >= _SIDE:
        pieces = ref_px, place, to_far, to_near, warp
        room = make_room(3, (_SIDE + 2) * _STRIDE)
        places = make_places(_SIDE * LANES)
        _search_lines(ref, src, *pieces, room, *places, found, best, second)
    return found, best, second


@in_place
def _search_lines(
    ref: AnyArray, src: AnyArray, ref_px: Floats, place: Floats, to_far: Floats, to_near: Floats, warp: Floats,
    room: Singles, indices: AnyArray, shares: Singles, found: Floats, best: Floats, second: Floats,
) -> None:  # fmt: skip
    """`ref` and `src` are from `pair_rows`."""
    patch, strip, scores = room[0], room[1], room[2]
    for i in range(len(place)):
        x, y = ref_px[i, 0], ref_px[i, 1]
        u, v = place[i, 0], place[i, 1]
        a, b, c, d = warp[i, 0, 0], warp[i, 0, 1], warp[i, 1, 0], warp[i, 1, 1]
        area = a * d - b * c
        near = math.sqrt(to_near[i, 0] * to_near[i, 0] + to_near[i, 1] * to_near[i, 1])
        far = math.sqrt(to_far[i, 0] * to_far[i, 0] + to_far[i, 1] * to_far[i, 1])
        if not (area > 0.0 and near > 0.0 and abs(u) + abs(v) + near + area < 1e4):
            continue

        # A step along the line in src; the same step and that across the line in ref.
        du, dv = to_near[i, 0] / near + 1e-12, to_near[i, 1] / near + 1e-12
        dx, dy = (d * du - b * dv) / area, (a * dv - c * du) / area
        ex, ey = (-d * dv - b * du) / area, (a * du + c * dv) / area
        wide = _HALF * (abs(dx) + abs(ex)) + 0.1
        high = _HALF * (abs(dy) + abs(ey)) + 0.1
        border = _HALF * (abs(du) + abs(dv)) + 0.1
        first, last = _clip_line(-min(far + _MARGIN, 0.4 * _LONGEST), near + _MARGIN, u, du, border, src.shape[1])
        first, last = _clip_line(first, last, v, dv, border, len(src) + 1)
        if not (last - first >= 2.0 and wide < x < ref.shape[1] - 1 - wide and high < y < len(ref) - high):
            continue

        count = int(min(last - first + 1.0, float(_LONGEST)))
        start = first - _HALF
        patch_squares = _sample_patch(ref, (x, y, dx, dy), (ex, ey), indices, shares, patch)
        _sample_strip(src, (u + start * du, v + start * dv, du, dv), count + 2 * _HALF, indices, shares, strip)
        _correlate(patch, patch_squares, strip, count, scores)

        for k in range(1, count - 1):
            before, score, after = scores[k - 1], scores[k], scores[k + 1]
            # One branch, which is seldom taken.
            if (score > second[i]) & (score > before) & (score >= after):
                shift = 0.5 * (after - before) / (2.0 * score - before - after)
                peak = min(score + 0.25 * (after - before) * shift, 1.0)
                second[i] = min(peak, best[i])
                if peak > best[i]:
                    best[i] = peak
                    found[i, 0] = u + (first + k + shift) * du
                    found[i, 1] = v + (first + k + shift) * dv


def compile_kernels() -> None:
    """Compiles the search for this machine, or reads it from disk."""
    image = np.zeros((2 * _SIDE, 2 * _SIDE), np.uint8)
    zero = np.zeros((1, 2))
    search_lines(pair_rows(image), pair_rows(image), zero, zero, zero, zero, np.zeros((1, 2, 2)))
