"""What a surface hides from a camera."""

from __future__ import annotations

from collections.abc import Sequence

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Singles, plain
from epitransfer.pipeline.core.geometry.compiled import in_place, inlined
from epitransfer.pipeline.products.rasters.grid import Grid, Relief

# A ray makes steps of up to 2 ** (_LEVELS - 1) cells.
_LEVELS = 7


class Obstacles:
    """Reliefs that block a view. The first counts as far as it reaches, then the next."""

    def __init__(self, reliefs: Sequence[Relief]) -> None:
        self._layers = [(one.grid, *_find_ceilings(one.height)) for one in reliefs]
        self._top = max(float(one.height.max()) for one in reliefs)

    def hide(self, places: Floats, eye: Floats, lift: float = 0.0) -> Bools:
        """Whether something stands between each of some places (n, 3), raised by `lift`, and a higher eye (3,)."""
        places, followed = plain(places), np.zeros(len(places))
        for grid, ceilings, starts in self._layers:
            _follow_rays(ceilings, starts, _numbers(grid), self._top, places, float(lift), plain(eye), followed)
        return np.isinf(followed)


def _numbers(grid: Grid) -> tuple[float, float, float, int, int]:
    return float(grid.west), float(grid.north), float(grid.cell), int(grid.rows), int(grid.columns)


def _find_ceilings(height: AnyArray) -> tuple[Singles, AnyArray]:
    """All levels in one line, and where each starts, with its columns (levels, 2).

    Level 0 has the heights. Level k has squares of 2 ** k cells, with the greatest height in each and around it.
    """
    highest: AnyArray = np.asarray(height, np.float32)
    levels = [highest]
    for _ in range(1, _LEVELS):
        highest = np.ascontiguousarray(cv2.dilate(highest, np.ones((2, 2), np.uint8), anchor=(0, 0))[::2, ::2])
        levels.append(cv2.dilate(highest, np.ones((3, 3), np.uint8)))
    starts = np.cumsum([0, *(one.size for one in levels[:-1])])
    return np.concatenate(levels, axis=None), np.column_stack([starts, [one.shape[1] for one in levels]])


@in_place
def _follow_rays(
    ceilings: Singles,
    starts: AnyArray,
    grid: tuple[float, float, float, int, int],
    top: float,
    places: Floats,
    lift: float,
    eye: Floats,
    followed: Floats,
) -> None:
    """Follows rays to the eye until they leave a relief. `followed` (n,) is the share of the way; infinite if blocked.

    Above the ceiling of a level, a ray jumps by the edge of its squares and tries a coarser one; below, a finer one.
    """
    west, north, cell, rows, columns = grid
    blocked = 0.0
    for i in range(len(places)):
        x, y, z = (places[i, 0] - west) / cell, (north - places[i, 1]) / cell, places[i, 2] + lift
        east, south, up = (eye[0] - west) / cell - x, (north - eye[1]) / cell - y, eye[2] - z
        share, level, step = followed[i], 2, 1.0 / max(abs(east), abs(south), 1.0)
        # What has blocked the last ray often blocks this one too.
        column, row = x + blocked * east, y + blocked * south
        if up > 0.0 and blocked > share and 0.0 <= column < columns and 0.0 <= row < rows:
            share = np.inf if ceilings[int(row) * columns + int(column)] > z + blocked * up else share
        while up > 0.0 and share < 1.0:
            column, row, height = x + share * east, y + share * south, z + share * up
            if not (0.0 <= column < columns and 0.0 <= row < rows and height < top):
                break
            ceiling = ceilings[starts[level, 0] + (int(row) >> level) * starts[level, 1] + (int(column) >> level)]
            if level:
                way = step * (1 << level)
                # A jump must not skip what lies beyond this relief.
                is_free = height >= ceiling and 0.0 <= column + way * east < columns and 0.0 <= row + way * south < rows
                share, level = (share + way, min(level + 1, _LEVELS - 1)) if is_free else (share, level - 1)
            elif height >= ceiling:
                # Just into the next cell.
                share, level = share + min(_to_edge(column, east), _to_edge(row, south)) + 0.01 * step, 1
            else:
                share, blocked = np.inf, min(share + 2.0 * step, 1.0)
        followed[i] = share


@inlined
def _to_edge(at: float, speed: float) -> float:
    return (int(at) + 1 - at if speed > 0.0 else at - int(at)) / abs(speed) if speed else 1.0
