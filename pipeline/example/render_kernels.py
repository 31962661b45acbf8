"""Compiled loops of the renderer: where rays meet the ground and boxes, and the textures that they see there."""

from __future__ import annotations

import math

import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined

# Rays that take their Newton steps together.
BUNDLE = 128
# Below this vertical distance to the ground, one more Newton step has an error below 1e-10 m.
_CLOSE_M = 1e-6
_NEWTON_STEPS = 12
TINY = 1e-300
# The edges of areas swing by this much, over this distance per radian.
_WAVY_M, _WAVE_M = 0.4, 17.0


@inlined
def _decay(x: float) -> float:
    """exp(-x) for x >= 0, within 1e-12. A call of `exp` would keep its loop from using vector instructions."""
    y = (x if x < 40.0 else 40.0) / -256.0  # noqa: FURB136 - as fast
    y = 1.0 + y * (1.0 + y * (1.0 / 2 + y * (1.0 / 6 + y * (1.0 / 24 + y * (1.0 / 120 + y * (1.0 / 720))))))
    for _ in range(8):
        y *= y
    return y


@in_place
def fill_terrain(hills: Floats, east: Floats, north: Floats, up: Floats, slope_x: Floats, slope_y: Floats) -> None:
    """Heights and slopes (n,) of hills (k, 4) with the fields of `Hill`."""
    for i in range(len(east)):
        up[i] = slope_x[i] = slope_y[i] = 0.0
    for k in range(len(hills)):
        middle_x, middle_y, height, narrow = hills[k, 0], hills[k, 1], hills[k, 2], 1.0 / (hills[k, 3] * hills[k, 3])
        for i in range(len(east)):
            x, y = east[i] - middle_x, north[i] - middle_y
            bell = height * _decay(0.5 * narrow * (x * x + y * y))
            up[i] += bell
            slope_x[i] -= narrow * x * bell
            slope_y[i] -= narrow * y * bell


@in_place
def fill_ground_hits(
    hills: Floats, highest_m: float, horizon_m: float, origins: Floats, directions: Floats, room: Floats, out: Floats,
    late: Bools,
) -> None:  # fmt: skip
    """`Terrain.cast` by Newton's method; `late` (n,) marks where it does not converge. `room` is (15, BUNDLE)."""
    ox, oy, oz, dx, dy, dz, low, high = room[0], room[1], room[2], room[3], room[4], room[5], room[6], room[7]
    t, x, y, up, slope_x, slope_y, gap = room[8], room[9], room[10], room[11], room[12], room[13], room[14]
    for first in range(0, len(out), BUNDLE):
        count, end = 0, min(first + BUNDLE, len(out))
        for i in range(first, end):
            k, a, b, c = min(i, len(origins) - 1), directions[i, 0], directions[i, 1], directions[i, 2]
            # Where the ray passes the highest and the lowest level of the terrain.
            enters, leaves = max(origins[k, 2] - highest_m, 0.0) / -c, (origins[k, 2] + highest_m) / -c
            out[i] = math.inf
            if c < 0.0 and enters * enters * (a * a + b * b + c * c) < horizon_m * horizon_m:
                ox[count], oy[count], oz[count] = origins[k, 0], origins[k, 1], origins[k, 2]
                dx[count], dy[count], dz[count], low[count], high[count] = a, b, c, enters, leaves
                t[count], out[i], count = 0.5 * (enters + leaves), 0.0, count + 1
        for _ in range(_NEWTON_STEPS):
            for j in range(count):
                x[j], y[j] = ox[j] + t[j] * dx[j], oy[j] + t[j] * dy[j]
            fill_terrain(hills, x[:count], y, up, slope_x, slope_y)
            far = 0
            for j in range(count):
                gap[j], rate = oz[j] + t[j] * dz[j] - up[j], dz[j] - slope_x[j] * dx[j] - slope_y[j] * dy[j]
                better = t[j] - gap[j] / (rate if rate < 0.0 else dz[j])
                t[j] = low[j] if better < low[j] else (better if better < high[j] else high[j])  # noqa: FURB136
                far += abs(gap[j]) > _CLOSE_M
            if not far:
                break
        count = 0
        for i in range(first, end):
            if out[i] == 0.0:
                out[i], late[i], count = t[count], abs(gap[count]) > _CLOSE_M, count + 1


@in_place
def fill_box_hits(
    centre: Floats, axes: Floats, half: Floats, origins: Floats, directions: Floats, out: Floats, face: Ints
) -> None:
    """`Building.cast`; one origin may stand for all."""
    for i in range(len(out)):
        k, enters, leaves = min(i, len(origins) - 1), -math.inf, math.inf
        for axis in range(3):
            start = step = 0.0
            for j in range(3):
                start += (origins[k, j] - centre[j]) * axes[axis, j]
                step += directions[i, j] * axes[axis, j]
            scale = 1.0 / (step or TINY)
            middle, reach = -start * scale, half[axis] * abs(scale)
            if middle - reach >= enters:
                enters, face[i] = middle - reach, 2 * axis + (axis < 2 and step >= 0.0)
            leaves = min(leaves, middle + reach)
        out[i] = (enters if enters > 0.0 else leaves) if enters <= leaves and leaves > 0.0 else math.inf


@in_place
def keep_nearer_hits(at: Ints, number: int, distance: Floats, face: Ints, hits: tuple[Floats, Ints, Ints]) -> None:
    """`RayHits.keep_nearer`."""
    for k in range(len(at)):
        if distance[k] < hits[0][at[k]]:
            hits[0][at[k]], hits[1][at[k]], hits[2][at[k]] = distance[k], number, face[k]


@in_place
def add_wave(
    tile: Singles, side: int, x: Floats, y: Floats, turn: tuple[float, float, float, float], blur: float,
    footprint: Singles, corner: AnyArray, shares: Singles, out: Singles,
) -> None:  # fmt: skip
    """Adds a periodic tile (side^2,), times exp(-blur footprint^2); its period, side - 1, is a power of 2.

    `turn` has the scaled cosine and sine and the shift from x and y to the tile. `corner` (n,) and `shares` (2, n) are
    room for the places in it.
    """
    (cosine, sine, shift_x, shift_y), right, down = turn, shares[0], shares[1]
    for i in range(len(out)):
        column, row = cosine * x[i] - sine * y[i] + shift_x, sine * x[i] + cosine * y[i] + shift_y
        left, top = np.floor(column), np.floor(row)
        right[i], down[i] = column - left, row - top
        corner[i] = np.int32(np.int32(top) & (side - 2)) * np.int32(side) + np.int32(np.int32(left) & (side - 2))
    for i in range(len(out)):
        at, below, one = np.uint64(corner[i]), np.uint64(corner[i] + side), np.uint64(1)
        upper = tile[at] + right[i] * (tile[at + one] - tile[at])
        lower = tile[below] + right[i] * (tile[below + one] - tile[below])
        right[i] = upper + down[i] * (lower - upper)
    for i in range(len(out)):
        # As `_decay`, in single precision.
        z = f32(blur / -16.0) * footprint[i] * footprint[i]
        z = z if z > f32(-1.0) else f32(-1.0)  # noqa: FURB136
        z = f32(1.0) + z * (f32(1.0) + z * (f32(1.0 / 2) + z * (f32(1.0 / 6) + z * f32(1.0 / 24))))
        for _ in range(4):
            z *= z
        out[i] += right[i] * z


@in_place
def fill_sights(
    at: Ints, origins: Floats, directions: Floats, distance: Floats, points: Floats, unit: Floats, range_m: Floats
) -> None:
    """The points (3, m), unit directions (3, m) and ranges (m,) of some rays; one origin may stand for all."""
    for k in range(len(at)):
        i = at[k]
        a, b, c = directions[i, 0], directions[i, 1], directions[i, 2]
        size = math.sqrt(a * a + b * b + c * c)
        range_m[k] = distance[i] * size
        for j in range(3):
            points[j, k] = origins[min(i, len(origins) - 1), j] + distance[i] * directions[i, j]
            unit[j, k] = directions[i, j] / size


@in_place
def fill_panel_cells(
    u: Floats, v: Floats, sizes: Floats, share: float, salt: int, chances: Singles, footprint: Singles, at: Ints,
    found: Singles,
) -> int:  # fmt: skip
    """Finds the pixels that show some of the `Panels`; returns their number.

    `sizes` (4, 2) are those of a cell, of the smallest and the largest panel, and of the face. `found` (7, n) gets the
    share of the pixel, both distances to the edge, the height in the cell, and three random numbers of the cell.
    """
    count, wrap, width, height = 0, chances.shape[1] - 1, sizes[0, 0], sizes[0, 1]
    for i in range(len(u)):
        x, y = np.floor(u[i] / width), np.floor(v[i] / height)
        row, column = (np.int64(y) + 7 * salt) & wrap, (np.int64(x) + 23 * salt) & wrap
        if chances[0, row, column] < share:
            cover = 1.0
            for axis in range(2):
                place, middle = (v[i], (y + 0.5) * height) if axis else (u[i], (x + 0.5) * width)
                half = sizes[1, axis] + (sizes[2, axis] - sizes[1, axis]) * chances[1 + axis, row, column]
                found[1 + axis, count], found[3, count] = half - abs(place - middle), place - middle
                part = min(max(found[1 + axis, count] / footprint[i] + 0.5, 0.0), 1.0)
                cover *= part if abs(middle) + half < sizes[3, axis] else 0.0
            if cover > 0.0:
                at[count], found[0, count] = i, cover
                for k in range(3):
                    found[4 + k, count] = chances[1 + k, row, column]
                count += 1
    return count


@in_place
def fill_area_cover(
    forward: Floats, right: Floats, bounds: tuple[float, ...], soft_m: float, footprint: Singles,
    at: Ints, found: Floats,
) -> int:  # fmt: skip
    """Finds the pixels that show some of an `Area`; returns their number. `found` (3, n): share, forward and right."""
    (back, front, left, rim), count = bounds, 0
    for i in range(len(forward)):
        x, y, width = forward[i], right[i], max(footprint[i], soft_m)
        reach = _WAVY_M + 0.5 * width
        if (y > left - reach) & (y < rim + reach) & (x > back - reach) & (x < front + reach):
            # Edges are never quite straight.
            x, y = x + _WAVY_M * math.sin(y / _WAVE_M), y + _WAVY_M * math.sin(x / _WAVE_M)
            cover = min(min(x - back, front - x), min(y - left, rim - y)) / width + 0.5  # noqa: PLW3301
            if cover > 0.0:
                at[count], found[0, count], found[1, count], found[2, count] = i, min(cover, 1.0), x, y
                count += 1
    return count


@in_place
def blend_rows(at: Ints, other: Singles, share: Singles, colour: Singles) -> None:
    """Blends other colours (3, m) into some of the colours (3, n)."""
    for c in range(3):
        for k in range(len(at)):
            colour[c, at[k]] += (other[c, k] - colour[c, at[k]]) * share[k]


@in_place
def put_colours(at: Ints, colour: Singles, out: Singles) -> None:
    """Puts colours (3, m) into some rows of (n, 3)."""
    for k in range(len(at)):
        out[at[k], 0], out[at[k], 1], out[at[k], 2] = colour[0, k], colour[1, k], colour[2, k]
