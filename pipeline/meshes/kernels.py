"""Compiled loops of the mesh. A `matrix` (4, 4) is that of `views.projection_matrix`."""

from __future__ import annotations

import math

from pipeline.geometry.arrays import Bytes, Floats, Ints, Singles
from pipeline.geometry.compiled import in_place, inlined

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
def add_depths(matrix: Floats, depths: Singles, blocks: Ints, first: Ints, sums: Singles) -> None:
    """Adds weighted distances and their weights to `sums` (x, y, z, 2), which starts at the voxel `first`.

    `depths` (height, width, 2) has depths and sigmas in voxels, or NaN. `blocks` (n, 3) are first voxels.
    """
    height, width = depths.shape[0] - 0.5, depths.shape[1] - 0.5
    for block in range(len(blocks)):
        for voxel in range(BLOCK**3):
            x, y = blocks[block, 0] + voxel // BLOCK**2, blocks[block, 1] + voxel // BLOCK % BLOCK
            z = blocks[block, 2] + voxel % BLOCK
            u, v, depth = _project(matrix, float(x), float(y), float(z))
            if not (-0.5 < u < width and -0.5 < v < height):
                continue
            measured, sigma = depths[int(v + 0.5), int(u + 0.5), 0], depths[int(v + 0.5), int(u + 0.5), 1]
            distance = (measured - depth) / min(max(BAND_VOXELS, 2.0 * sigma), 2.0 * BAND_VOXELS)
            if distance > -1.0:
                # Behind a surface, the weight fades. A quarter is the variance that the voxels themselves add.
                weight = min(2.0 + 2.0 * distance, 1.0) / (0.25 + sigma * sigma)
                sums[x - first[0], y - first[1], z - first[2], 0] += weight * min(distance, 1.0)
                sums[x - first[0], y - first[1], z - first[2], 1] += weight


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
