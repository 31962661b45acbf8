"""Compiled loops of the mesh. A `matrix` (4, 4) is that of `views.projection_matrix`."""

from __future__ import annotations

import math

from numpy import float32 as f32

from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.core.geometry.lanes import (
    LANE_NUMBERS,
    LANES,
    Lanes,
    gather,
    least,
    load,
    most,
    store,
    to_float,
    to_int,
    where,
)

BLOCK = 8
"""Voxels along the edge of a block. Blocks are the same in all tiles, so tiles agree where they overlap."""
BAND_VOXELS = 3.0
"""Distances are cut off here, or at two sigmas of a depth, but at most at twice this."""
# A triangle is tested at points that are this far apart in a view, px.
_TEST_PX = 3.0


@inlined
def _project(matrix: Floats, x: float, y: float, z: float) -> tuple[float, float, float]:
    """Column, row and depth."""
    a = matrix[0, 0] * x + matrix[0, 1] * y + matrix[0, 2] * z + matrix[0, 3]
    b = matrix[1, 0] * x + matrix[1, 1] * y + matrix[1, 2] * z + matrix[1, 3]
    c = matrix[2, 0] * x + matrix[2, 1] * y + matrix[2, 2] * z + matrix[2, 3]
    # Far outside the view, a row has no meaning.
    row = min(max(b / c, 0.0), 3.0 * matrix[3, 3]) - matrix[3, 3]
    depth = c - row * matrix[3, 2]
    scale = 1.0 / depth if min(c, depth) > 0.0 else math.nan
    return (a - row * matrix[3, 0]) * scale, (b - row * matrix[3, 1]) * scale, depth


@in_place
def project_points(matrix: Floats, points: Floats, projected: Floats) -> None:
    """Columns, rows and depths (n, 3) of points (n, 3); NaN behind the camera."""
    for i in range(len(points)):
        projected[i, 0], projected[i, 1], projected[i, 2] = _project(matrix, points[i, 0], points[i, 1], points[i, 2])


@in_place
def add_distances(matrix: Floats, depths: Singles, blocks: Ints, shown: Ints, sums: Singles) -> None:
    """Adds weighted distances and their weights to `sums` (blocks, 2, voxels), for the blocks with the numbers `shown`.

    `depths` (height, width, 2) has depths and sigmas in voxels, or NaN. `blocks` (n, 3) are first voxels.
    """
    height, width, _ = depths.shape
    middle_row = f32(matrix[3, 3])
    for block in shown:
        for first in range(0, BLOCK**3, LANES):
            voxels = load(LANE_NUMBERS, 0) + first
            a = _multiply_row(matrix, 0, blocks, block, voxels)
            b = _multiply_row(matrix, 1, blocks, block, voxels)
            c = _multiply_row(matrix, 2, blocks, block, voxels)
            # As `_project`, but counted from the corner of the first pixel.
            row = least(most(b / c, f32(0)), f32(3) * middle_row) - middle_row
            depth = c - row * f32(matrix[3, 2])
            u = (a - row * f32(matrix[3, 0])) / depth + f32(0.5)
            v = (b - row * f32(matrix[3, 1])) / depth + f32(0.5)
            is_inside = (least(least(c, depth), least(u, v)) > 0) & (u < width) & (v < height)
            pixel = to_int(where(is_inside, v, f32(0))) * width + to_int(where(is_inside, u, f32(0)))
            measured = gather(depths, 2 * pixel)
            sigma = gather(depths, 2 * pixel + 1)
            distance = (measured - depth) / least(most(f32(2) * sigma, f32(BAND_VOXELS)), f32(2 * BAND_VOXELS))
            # Behind a surface, the weight fades. A quarter is the variance that the voxels themselves add.
            weight = least(f32(2) + f32(2) * distance, f32(1)) / (f32(0.25) + sigma * sigma)
            weight = where(is_inside & (distance > -1), weight, f32(0))
            store(sums[block, 0], first, load(sums[block, 0], first) + weight * least(distance, f32(1)))
            store(sums[block, 1], first, load(sums[block, 1], first) + weight)


@inlined
def _multiply_row(matrix: Floats, row: int, blocks: Ints, block: int, voxels: Lanes) -> Lanes:
    """A row of the matrix times some voxels of a block, which are counted along z, then y, then x."""
    x, y, z = matrix[row, 0], matrix[row, 1], matrix[row, 2]
    at_first = f32(x * blocks[block, 0] + y * blocks[block, 1] + z * blocks[block, 2] + matrix[row, 3])
    return (
        at_first + f32(x) * to_float(voxels >> 6) + f32(y) * to_float(voxels >> 3 & 7) + f32(z) * to_float(voxels & 7)
    )


@in_place
def average_distances(
    sums: Singles, numbers: Ints, heights: Singles, limits: tuple[int, float, float], distances: Singles, known: Bools
) -> None:
    """Fills `distances` (x, y, z) from the sums of blocks, whose `numbers` are -1 where there is none.

    `heights` (x, y) close the columns, in voxels; NaN for none. `limits` are the height of the first voxel, the weight
    of the closing heights, and the least weight of a known voxel.
    """
    bottom = limits[0]
    closing = f32(limits[1])
    least_known = f32(limits[2])
    for x in range(distances.shape[0]):
        for y in range(distances.shape[1]):
            is_closed = not math.isnan(heights[x, y])
            height = heights[x, y] if is_closed else f32(0)
            own = closing if is_closed else f32(0)
            first = (x % BLOCK * BLOCK + y % BLOCK) * BLOCK
            for z in range(distances.shape[2]):
                total = own * min(max((f32(bottom + z) - height) * f32(1 / BAND_VOXELS), f32(-1)), f32(1))
                weight = own
                block = numbers[x // BLOCK, y // BLOCK, z // BLOCK]
                if block >= 0:
                    total += sums[block, 0, first + z % BLOCK]
                    weight += sums[block, 1, first + z % BLOCK]
                distances[x, y, z] = total / max(weight, closing)
                known[x, y, z] = is_closed or weight >= least_known


@in_place
def blur_line(values: Singles, step: int, weights: Singles, blurred: Singles) -> None:
    """Blurs a flattened volume along the axis with this step, by the `weights` (3,) of the distances 0, 1 and 2.

    Two layers at each end of the axis get wrong values, or none. All others have the same digits in any tile.
    """
    last = len(values) - 2 * step - LANES
    for start in range(2 * step, last + LANES, LANES):
        at = min(start, last)
        near = load(values, at - step) + load(values, at + step)
        far = load(values, at - 2 * step) + load(values, at + 2 * step)
        store(blurred, at, weights[0] * load(values, at) + weights[1] * near + weights[2] * far)


@in_place
def draw_triangles(
    projected: Floats, triangles: Ints, places: Singles, texture: Bytes, depths: Singles, picture: Bytes
) -> None:
    """Draws the fronts of triangles where they are nearer than `depths`; with a `texture`, also into `picture`."""
    height, width = depths.shape
    for k in range(len(triangles)):
        a, b, c = triangles[k, 0], triangles[k, 1], triangles[k, 2]
        u, v = projected[a, 0], projected[a, 1]
        bu, bv, cu, cv = projected[b, 0] - u, projected[b, 1] - v, projected[c, 0] - u, projected[c, 1] - v
        area = bu * cv - cu * bv
        if not area < 0.0:
            continue
        left, right = max(u + min(0.0, bu, cu), 0.0), min(u + max(0.0, bu, cu), width - 1.0)
        top, bottom = max(v + min(0.0, bv, cv), 0.0), min(v + max(0.0, bv, cv), height - 1.0)
        if left > right or top > bottom:
            continue
        for row in range(math.ceil(top), int(bottom) + 1):
            for column in range(math.ceil(left), int(right) + 1):
                of_b, of_c = ((column - u) * cv - (row - v) * cu) / area, ((row - v) * bu - (column - u) * bv) / area
                if min(of_b, of_c, 1.0 - of_b - of_c) < -1e-9:
                    continue
                of_a, of_b, of_c = (1.0 - of_b - of_c) / projected[a, 2], of_b / projected[b, 2], of_c / projected[c, 2]
                depth = 1.0 / (of_a + of_b + of_c)
                if depth < depths[row, column]:
                    depths[row, column] = depth
                    if len(texture):
                        x = (of_a * places[a, 0] + of_b * places[b, 0] + of_c * places[c, 0]) * depth
                        y = (of_a * places[a, 1] + of_b * places[b, 1] + of_c * places[c, 1]) * depth
                        _copy_texel(texture, x, y, picture, row, column)


@inlined
def _copy_texel(texture: Bytes, x: float, y: float, picture: Bytes, row: int, column: int) -> None:
    height, width, _ = texture.shape
    for band in range(3):
        picture[row, column, band] = texture[min(int(y * height), height - 1), min(int(x * width), width - 1), band]


@in_place
def rate_triangles(projected: Floats, triangles: Ints, slack: Floats, sight: Singles, trust: Singles) -> None:
    """The least trust (n,) of a view on each triangle: 0 if a part is hidden, -1 if a part is not in the photo.

    `sight` (height, width, 2) has the depths up to which the view is free, and its trust. `slack` (n,) adds to them.
    """
    height, width = sight.shape[0] - 0.5, sight.shape[1] - 0.5
    for k in range(len(triangles)):
        a, b, c = triangles[k, 0], triangles[k, 1], triangles[k, 2]
        trust[k] = 1.0
        for corner in (a, b, c):
            if not (-0.49 < projected[corner, 0] < width - 0.01 and -0.49 < projected[corner, 1] < height - 0.01):
                trust[k] = -1.0
        if trust[k] < 0.0:
            continue
        u, v = projected[a, 0], projected[a, 1]
        bu, bv, cu, cv = projected[b, 0] - u, projected[b, 1] - v, projected[c, 0] - u, projected[c, 1] - v
        steps = 1 + int(max(abs(bu), abs(bv), abs(cu), abs(cv)) / _TEST_PX)
        for i in range(steps + 1):
            for j in range(steps + 1 - i):
                of_b, of_c = i / steps, j / steps
                row, column = int(v + of_b * bv + of_c * cv + 0.5), int(u + of_b * bu + of_c * cu + 0.5)
                inverse = (1.0 - of_b - of_c) / projected[a, 2] + of_b / projected[b, 2] + of_c / projected[c, 2]
                is_free = inverse * (sight[row, column, 0] + slack[k]) > 1.0
                trust[k] = min(trust[k], sight[row, column, 1], 1.0 if is_free else 0.0)
