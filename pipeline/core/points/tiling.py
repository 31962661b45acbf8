"""Square tiles of the map, and the order of the points in each."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import cache

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.groups import number_groups, rows_by_group

USUAL_TILE_M = 100
_BITS = 16
# A photo reaches across at most so many tiles. Beyond that, each has a handful of points, and costs a whole file.
_MOST_TILES_AWAY = 10
# Each tile costs the time of some thousand points in every later stage. But one process fuses a whole tile, and needs
# about 1 kB for each of its depths.
_MOST_DEPTHS = 200_000
_MOST_ENLARGED = 10


def choose_tile_size(distance_m: float | None, farthest_m: float = 0.0) -> int:
    """The edge of the tiles for a scene at this median distance from the photos, with points up to `farthest_m`.

    It is the usual one, unless a photo would then cover hundreds of tiles, or a tile hundreds of photos.
    """
    if not distance_m:
        return USUAL_TILE_M
    least_m, most_m = (10 ** max(math.ceil(math.log10(share * distance_m)), 0) for share in (0.5, 2.0))
    tile_m = int(min(max(USUAL_TILE_M, least_m), most_m))
    factor = next((factor for factor in (1, 2) if farthest_m <= _MOST_TILES_AWAY * factor * tile_m), 5)
    return factor * tile_m


def enlarge_tiles(tile_m: int, centres_m: Floats, depths_per_photo: float) -> int:
    """The largest edge, up to ten times `tile_m`, whose fullest tile has a moderate number of depths.

    `centres_m` (n, 2) are the places of the photos. The result is 1, 2 or 5 times a power of ten, as `tile_m` is.
    """
    power_m = 10 ** (len(str(tile_m)) - 1)
    edges_m = (factor * power_m for factor in (50, 20, 10, 5, 2))
    for edge_m in (edge_m for edge_m in edges_m if tile_m < edge_m <= _MOST_ENLARGED * tile_m):
        if _count_in_fullest_square(centres_m, edge_m) * depths_per_photo <= _MOST_DEPTHS:
            return edge_m
    return tile_m


def _count_in_fullest_square(places_m: Floats, edge_m: int) -> int:
    """Of squares at every half edge, since the grid of the map may lie anywhere."""
    cells = ((places_m - places_m.min(axis=0)) // (0.5 * edge_m)).astype(np.int64)
    squares = np.concatenate([cells + step for step in ((0, 0), (0, 1), (1, 0), (1, 1))])
    return int(np.unique(squares, axis=0, return_counts=True)[1].max())


def tile_corners(points: Floats, tile_m: int) -> Ints:
    """Lower-left corners (n, 2) of the tiles that contain points; m, multiples of `tile_m`."""
    return (np.floor(np.asarray(points, np.float64)[:, :2] / tile_m) * tile_m).astype(np.int64)


def tile_name(corner: Ints | tuple[int, int]) -> str:
    """The name of a tile: t_EASTING_NORTHING of its lower-left corner in metres."""
    return f"t_{int(corner[0])}_{int(corner[1])}"


def parse_tile_name(name: str) -> Ints:
    """Lower-left corner (2,) of a tile, m, from its name."""
    return np.array([int(part) for part in name.split("_")[1:]], np.int64)


def rows_by_tile(low: Floats, high: Floats, tile_m: int) -> Iterator[tuple[str, Ints]]:
    """Yields the name of each tile and the rows of the boxes that touch it, from their corners (n, 2)."""
    if not len(low):
        return
    rows, corners = _tiles_of_boxes(tile_corners(low, tile_m), tile_corners(high, tile_m), tile_m)
    east, north = ((along - along.min()) // tile_m for along in corners.T)
    for some in rows_by_group(number_groups(east * (north.max() + 1) + north)).values():
        yield tile_name(corners[some[0]]), np.sort(rows[some])


def _tiles_of_boxes(first: Ints, last: Ints, tile_m: int) -> tuple[Ints, Ints]:
    """Rows and corners of all tiles between two corners, one row per point and tile."""
    rows, corners = [], []
    steps = (np.max(last - first, axis=0) // tile_m).tolist()
    for i in range(steps[0] + 1):
        for j in range(steps[1] + 1):
            corner = first + np.array([i, j]) * tile_m
            touched = np.flatnonzero((corner[:, 0] <= last[:, 0]) & (corner[:, 1] <= last[:, 1]))
            rows.append(touched)
            corners.append(corner[touched])
    return np.concatenate(rows), np.concatenate(corners)


def hilbert_order(points: Floats, corner: Ints, tile_m: int) -> Ints:
    """Rows of points (n, 3) along the tile's Hilbert curve, so that a row group covers a compact area.

    Points in the same cell are sorted by coordinates, so that the input order does not matter.
    """
    cell = (np.asarray(points, np.float64)[:, :2] - corner) * ((1 << _BITS) / tile_m)
    index = hilbert_index(np.clip(cell, 0, (1 << _BITS) - 1).astype(np.int64))
    order = np.argsort(index)
    same = np.flatnonzero(np.diff(index[order]) == 0)
    shared = np.union1d(same, same + 1)
    rows = order[shared]
    order[shared] = rows[np.lexsort((rows, *points[rows].T[::-1], index[rows]))]
    return order


def hilbert_index(cells: Ints) -> Ints:
    """Distance (n,) along the Hilbert curve of cells (n, 2) in a square of 2^16 by 2^16.

    Source: Hilbert, "Ueber die stetige Abbildung einer Linie auf ein Flaechenstueck", Math. Ann. 38 (1891).
    """
    x, y = (np.array(cells[:, axis], np.int64) for axis in (0, 1))
    # The upper byte of a cell says how the curve is turned within its square; then the lower byte is looked up.
    distances, turns = _tabulate_curve()
    upper = (x >> 8 & 255) << 8 | y >> 8 & 255
    return distances[upper] << 16 | distances[turns[upper] << 16 | (x & 255) << 8 | y & 255]


@cache
def _tabulate_curve() -> tuple[Ints, Ints]:
    """For each turn and each of 256 by 256 cells: the distance along the curve, and the turn within the cell.

    The lower bit of a turn swaps x and y, and the upper one mirrors both.
    """
    turn, x, y = np.indices((4, 256, 256), np.uint8).reshape(3, -1)
    distance: AnyArray = np.zeros(len(x), np.uint16)
    for bit in range(7, -1, -1):
        a, b = ((one >> bit ^ turn >> 1) & 1 for one in (x, y))
        swap = (a ^ b) & turn
        right, upper = a ^ swap, b ^ swap
        distance = distance << 2 | (3 * right) ^ upper
        turn = turn ^ (1 - upper) * (1 + 2 * right)
    return distance.astype(np.int64), turn.astype(np.int64)
