"""Finds walls and poles in a depth map, by growing vertical planes from its doubtful places.

From above, a wall has another width in each photo, and is hidden in half of them. Windows that follow the ground then
match badly. A window on the wall's own plane does match, and the plane tells which photos see its front.

The map is changed in blocks of 2 x 2 pixels. A plane is a vector q, ENU, with inverse depth = q . ray. That of a wall
has only an east and a north part.
"""

from __future__ import annotations

from itertools import product
from typing import Any

import cv2
import numpy as np
from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Floats, Singles
from epitransfer.pipeline.core.geometry.compiled import compiled, in_place
from epitransfer.pipeline.core.geometry.lanes import LANES, add_up, load, make_aligned, most, store, where
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.sweep_kernels import (
    MATCH_SIGMA_PX,
    MID_GREY,
    NOISE_VARIANCE,
    map_pixel,
    sample_grey,
)
from epitransfer.pipeline.products.stereo.views import PinholeView

# A window is a disc of this radius around the middle of its block, px.
_RADIUS = 3
_ROWS, _COLUMNS = np.array(
    [(j, i) for j, i in product(range(-_RADIUS, _RADIUS + 1), repeat=2) if np.hypot(j - 0.5, i - 0.5) < _RADIUS]
).T.copy()
_TAPS, _DOWN, _ACROSS = len(_ROWS), (_ROWS - 0.5).astype(f32), (_COLUMNS - 0.5).astype(f32)
# A seed starts where the map is steep, or has less than this share of the support around it.
_WEAK = 0.7
# The search may have missed a whole pole. A seed tries each pixel of parallax up to this one.
_FOOT_PX = 8
# Least score that starts a wall. A block with this score takes no plane from a neighbour.
_SEED = 0.7
# Least score that continues a wall. Moving a plane rarely adds more than the difference to _SEED.
_GROW = 0.5
# A plane with this score is not worth improving.
_SETTLED = 0.9
# A plane is turned by this angle for each pixel of parallax by which it is moved.
_TURN_RAD = 0.3
# Planes that a block is offered by its neighbours.
_OFFERS = 2
# A source is used if a window has at least this share of the area in both views.
_NARROWEST = 0.06
# The second source counts at least this share of the best one: a third photo often does not see the wall.
_SECOND = 0.8
# Sigma of the place in the window that a match belongs to, in blocks.
_BESIDE = 0.3


def add_walls(
    found: Singles,
    view: PinholeView,
    grey: Bytes,
    warps: tuple[AnyArray, Singles],
    step: float,
    options: DenseOptions = DENSE_OPTIONS,
) -> None:
    """Changes a result of `search_depths` where a wall fits better than a level plane.

    `warps` are the sources and mappings of `score_tiles`. `step` is the inverse depth of one pixel of parallax.
    """
    # From the column and row of a block to the ray through its middle.
    rays = view.pose.rotation @ np.linalg.inv(view.pinhole.calibration_matrix) @ [[2, 0, 0.5], [0, 2, 0.5], [0, 0, 1]]
    inverse, support = (np.ascontiguousarray(found[k, ::2, ::2]) for k in (0, 2))
    seeds = _choose_seeds(inverse, support, rays, step)
    walls = _grow(grey, *warps, tuple(map(tuple, rays.astype(f32))), f32(step), inverse, seeds, f32(options.wall_slope))
    rows, columns = np.nonzero(walls[..., 2] > 0.0)
    (across, down, offset), score = (walls[rows, columns, :2] @ rays[:2]).T, walls[rows, columns, 2]
    sigma = np.hypot(MATCH_SIGMA_PX * step, _BESIDE * np.hypot(across, down))
    for j, i in np.ndindex(2, 2):
        value = across * (columns + i / 2 - 0.25) + down * (rows + j / 2 - 0.25) + offset
        found[:, 2 * rows + j, 2 * columns + i] = np.maximum(value, 0.0), sigma, 2.0 * score**2


def _choose_seeds(inverse: AnyArray, support: AnyArray, rays: Floats, step: float) -> Singles:
    """(n, 6) column and row of a block, east and north of a wall's normal, and two limits of its inverse depth."""
    at, window = np.s_[::_RADIUS, ::_RADIUS], np.ones((5, 5), np.uint8)
    low, high = cv2.erode(inverse, window)[at], cv2.dilate(inverse, window)[at]
    # More than 45 degrees across the window.
    steep, usual = high - low > np.maximum(4.0 * np.linalg.norm(rays[:, 0]) * low, step), cv2.blur(support, (15, 15))
    chosen = (steep | (support[at] < _WEAK * usual[at])) & (low > 0.0)
    blocks = np.vstack([np.array(np.nonzero(chosen)[::-1]) * _RADIUS, np.ones(chosen.sum())])
    steep, low, high, smooth = steep[chosen], low[chosen], high[chosen], cv2.blur(inverse, (5, 5))
    slopes = np.array([cv2.Sobel(smooth, -1, k, 1 - k, scale=1 / 8)[at][chosen] for k in (1, 0)])
    planes = np.linalg.solve(rays.T, np.vstack([slopes, smooth[at][chosen] - np.sum(slopes * blocks[:2], axis=0)]))
    # A pole faces the camera.
    normals = np.where(steep, planes, rays @ blocks)
    return np.column_stack([*blocks[:2], *normals[:2], low, np.where(steep, high, low + _FOOT_PX * step)]).astype(f32)


@compiled
def _grow(
    grey: Bytes,
    sources: AnyArray,
    mappings: Singles,
    rays: Any,
    step: Any,
    inverse: Singles,
    seeds: Singles,
    flattest: Any,
) -> Singles:
    """(rows, columns, 3) the wall of each block and its score; 0 where the level plane at `inverse` fits better."""
    walls, level = np.zeros((*inverse.shape, 3), f32), np.zeros(inverse.shape, f32)
    offers, queue = np.zeros(inverse.shape, np.uint8), np.empty((4 * _OFFERS * inverse.size + 5, 4), f32)
    window, factors = make_aligned(_TAPS), make_aligned(18 * LANES)
    # Each source has a lane.
    for n in range(min(len(mappings), LANES)):
        for k in range(18):
            factors[k * LANES + n] = mappings[n, k // 6, k % 6]
    scene = rays, sources, factors, window, make_aligned(6 * LANES)
    for seed in seeds:
        queue[0], head, tail = seed[:4], 0, 1
        while head < tail:
            x, y, plane = queue[head, 0], queue[head, 1], (queue[head, 2], queue[head, 3], f32(0))
            column, row, is_seed, head = int(x), int(y), head == 0, head + 1
            done = walls[row, column, 2] > (0.0 if is_seed else _SEED) or offers[row, column] >= _OFFERS
            east, north, up = _ray(rays, x, y)
            if done or up**2 < flattest**2 * (east**2 + north**2) or not _cut_window(grey, column, row, window):
                continue
            offers[row, column] += not is_seed
            if not level[row, column]:
                level[row, column] = _score(scene, x, y, (f32(0), f32(0), inverse[row, column] / up))
            lowest = max(level[row, column], walls[row, column, 2], f32(_SEED if is_seed else _GROW))
            if is_seed and lowest > _SETTLED:
                continue
            plane, score = _fit(scene, x, y, plane, (seed[4], seed[5]), is_seed, lowest, step)
            if score > lowest:
                walls[row, column] = plane[0], plane[1], score
                for i, j in ((1, 0), (-1, 0), (0, 1), (0, -1)):
                    queue[tail], tail = (x + f32(i), y + f32(j), plane[0], plane[1]), tail + 1
    return walls


@in_place
def _fit(scene: Any, x: Any, y: Any, plane: Any, limits: Any, is_seed: bool, lowest: Any, step: Any) -> Any:
    """Moves and turns a wall while its score rises; returns both. A seed first tries the depths between its limits."""
    (east, north, _), score, first = _ray(scene[0], x, y), f32(-1), _FOOT_PX if is_seed else 1
    for k in range(first + (12 if is_seed else 4)):
        if (k == first and score < lowest - (_SEED - _GROW)) or (k == first + 2 and not is_seed and score > _SETTLED):
            break
        own = other = plane[0] * east + plane[1] * north
        turn, move = f32(0), k - first
        if move >= 0:
            size = f32(1 - 2 * (move % 2)) / f32(1 << (move // 4 if is_seed else 1))
            # Neighbours begin with different moves, as most blocks make only two.
            if (move // 2 + int(x + y)) % 2:
                other += size * step
            else:
                turn = size * f32(_TURN_RAD) * np.sqrt((plane[0] ** 2 + plane[1] ** 2) / (east**2 + north**2))
        elif is_seed:
            other = limits[0] + (limits[1] - limits[0]) * f32(k / (_FOOT_PX - 1))
        moved = plane[0] * other / own + turn * north, plane[1] * other / own - turn * east, f32(0)
        value = _score(scene, x, y, moved)
        if value > score:
            plane, score = moved, value
    return plane, score


@compiled
def _ray(rays: Any, x: Any, y: Any) -> tuple[Any, Any, Any]:
    a, b, c = rays
    return a[0] * x + a[1] * y + a[2], b[0] * x + b[1] * y + b[2], c[0] * x + c[1] * y + c[2]


@compiled
def _on_plane(plane: Any, rays: Any, x: Any, y: Any) -> tuple[Any, Any, Any]:
    """The column, row and inverse depth of the pixel at a place among the blocks."""
    east, north, up = _ray(rays, x, y)
    return x + x + f32(0.5), y + y + f32(0.5), plane[0] * east + plane[1] * north + plane[2] * up


@in_place
def _cut_window(grey: Bytes, column: int, row: int, window: Singles) -> bool:
    """The grey values around a block, scaled for a correlation; returns whether they all lie in the photo."""
    if not (0 < column < grey.shape[1] // 2 - 1 and 0 < row < grey.shape[0] // 2 - 1):
        return False
    mean, square, darkest = f32(0), f32(0), f32(1)
    for i in range(_TAPS):
        value = window[i] = f32(grey[np.uint32(2 * row + _ROWS[i]), np.uint32(2 * column + _COLUMNS[i])])
        mean, square, darkest = mean + value / f32(_TAPS), square + value * value / f32(_TAPS), min(darkest, value)
    scale = f32(1 / _TAPS) / np.sqrt(square - mean * mean + f32(NOISE_VARIANCE))
    for i in range(_TAPS):
        window[i] = (window[i] - mean) * scale
    return bool(darkest > 0)


@in_place
def _load_row(factors: Singles, row: int) -> Any:
    """A row of the mappings into all sources."""
    values = factors[6 * row * LANES :]
    first = load(values, 0), load(values, LANES), load(values, 2 * LANES)
    return (*first, load(values, 3 * LANES), load(values, 4 * LANES), load(values, 5 * LANES))


@in_place
def _score(scene: Any, x: Any, y: Any, plane: Any) -> Any:
    """The mean correlation of a block's window with the two best sources that see the front of a plane."""
    rays, sources, factors, window, warps = scene
    (count, height, width), best, second = sources.shape, f32(0), f32(0)
    own, middle = _on_plane(plane, rays, x, y), f32(height / 2)
    beside, below = _on_plane(plane, rays, x + f32(0.5), y), _on_plane(plane, rays, x, y + f32(0.5))
    mapping = _load_row(factors, 0), _load_row(factors, 1), _load_row(factors, 2)
    u, v, scale = map_pixel(mapping, own[0], own[1], own[2], middle)
    ux, vx, _ = map_pixel(mapping, beside[0], beside[1], beside[2], middle)
    uy, vy, _ = map_pixel(mapping, below[0], below[1], below[2], middle)
    ux, vx, uy, vy = ux - u, vx - v, uy - u, vy - v
    # The back of a plane has a negative area.
    reach, area = f32(_RADIUS) * most(abs(ux) + abs(uy), abs(vx) + abs(vy)) + f32(1), ux * vy - uy * vx
    sees = (reach < u) & (reach < v) & (reach < f32(width) - u) & (reach < f32(height) - v) & (scale > f32(0))
    sees = sees & (area > f32(_NARROWEST)) & (area < f32(1 / _NARROWEST))
    for k, values in enumerate((where(sees, u, f32(0)), v, ux, vx, uy, vy)):
        store(warps, k * LANES, values)
    for n in range(min(count, LANES) if own[2] > 0 else 0):
        if not warps[n]:
            continue
        total = square = mixed = load(window, 0) * f32(0)
        for i in range(0, _TAPS, LANES):
            across, down = load(_ACROSS, i), load(_DOWN, i)
            a = warps[n] + warps[2 * LANES + n] * across + warps[4 * LANES + n] * down
            b = warps[LANES + n] + warps[3 * LANES + n] * across + warps[5 * LANES + n] * down
            grey = sample_grey(sources[n], a, b) - f32(MID_GREY)
            total, square, mixed = total + grey, square + grey * grey, mixed + load(window, i) * grey
        mean = add_up(total) / f32(_TAPS)
        value = add_up(mixed) / np.sqrt(add_up(square) / f32(_TAPS) - mean * mean + f32(NOISE_VARIANCE))
        best, second = max(best, value), max(second, min(best, value))
    return f32(0.5) * (best + max(second, f32(_SECOND) * best))
