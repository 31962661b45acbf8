"""How much of the woods of a flight has dense points, and whether two halves of its photos agree on the surface.

usage: python -m benchmarks.flights.woods WHOLE EVEN ODD [OTHER ...]

All are runs with `dense`: of the flight, and of every second photo. OTHER runs of the flight only get their share.
The woods are the square metres of high vegetation in WHOLE. Each run is first moved to WHOLE, by its heights.
The halves are compared without their smooth difference, which is that of their poses, and so by their local sigmas.
"""

from __future__ import annotations

import sys
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.points.class_codes import PointClass
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import fill_gaps, locate_points, resample
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_classes, open_surface
from tests.support.flights import epitransfer

_CELL_M, _FARTHEST_CELLS, _SMOOTH_CELLS = 0.25, 60, 20.0


def _open(run: Path) -> Surface:
    return open_surface(RunFolder(run), open_points(run, dense=True), Work())


def _read_relief(surface: Surface, grid: Grid) -> AnyArray:
    height = resample(surface.overview.height_m, surface.overview.grid, grid)
    return np.clip(height - cv2.GaussianBlur(height, (0, 0), _SMOOTH_CELLS), -3.0, 3.0)


def _align(whole: Surface, other: Surface, grid: Grid) -> Grid:
    """The grid at the place in the other map that shows the same."""
    scores = cv2.matchTemplate(
        _read_relief(other, grid.padded(_FARTHEST_CELLS)), _read_relief(whole, grid), cv2.TM_CCORR
    )
    row, column = np.unravel_index(scores.argmax(), scores.shape)
    return grid.window(int(row) - _FARTHEST_CELLS, int(column) - _FARTHEST_CELLS, *grid.shape)


def _measure_share(surface: Surface, grid: Grid, is_wood: AnyArray) -> float:
    metres = Grid(grid.west, grid.north, 1.0, *is_wood.shape)
    has_point = np.zeros(is_wood.size, np.bool_)
    for cells, *_ in locate_points(surface.points, metres):
        has_point[cells] = True
    return float(has_point[is_wood.ravel()].mean())


def _describe(name: str, apart: Floats, sigma: Floats) -> str:
    within = " | ".join(f"{100 * np.mean(np.abs(apart) <= factor * sigma):.0f} %" for factor in (1, 2))
    return f"| {name} | {len(apart):,} | {np.median(np.abs(apart)):.3f} m | {np.median(sigma):.3f} m | {within} |"


def main() -> None:
    """Prints the shares, and the table of the halves."""
    if len(runs := [*map(Path, sys.argv[1:])]) < 3:
        sys.exit(__doc__)
    for stage, run in zip(("classes", "surface", "surface"), runs, strict=False):
        epitransfer(stage, run).check_returncode()
    surfaces, classes = [*map(_open, runs[:3])], open_classes(RunFolder(runs[0]))
    surfaces += [Surface.build(open_points(run, dense=True), Work()) for run in runs[3:]]
    whole = surfaces[0]
    metres = Grid.covering(whole.site.grid.box if whole.site else whole.grid.box, 1.0)
    grid = Grid(metres.west, metres.north, _CELL_M, *(round(count / _CELL_M) for count in metres.shape))
    kinds = classes.read(classes.grid)
    is_wood = resample(kinds == PointClass.HIGH_VEGETATION, classes.grid, metres) > 0.5
    grids = [_align(whole, one, grid) for one in surfaces]
    print(f"{is_wood.sum():,} m² of woods")
    for run, surface, own in zip(runs, surfaces, grids, strict=True):
        print(f"{run}: {100 * _measure_share(surface, own, is_wood):.0f} % have a point")
    even, odd = (surface.read(own) for surface, own in zip(surfaces[1:3], grids[1:3], strict=True))
    is_known, is_measured = even.is_known & odd.is_known, even.is_measured & odd.is_measured
    apart = even.height_m - odd.height_m
    blocks = cv2.medianBlur(fill_gaps(np.where(is_measured, apart, np.nan))[0][::8, ::8].astype(np.float32), 5)
    apart -= cv2.resize(cv2.medianBlur(blocks, 5), apart.shape[::-1])
    sigma, kinds = np.hypot(even.sigma_local_m, odd.sigma_local_m), resample(kinds, classes.grid, grid, nearest=True)
    print("| cells | number | median difference | median sigma | within one sigma | within two |\n" + "|---" * 6 + "|")
    for name, cells in {
        "woods": kinds == PointClass.HIGH_VEGETATION,
        "ground, measured in both": is_measured & (kinds == PointClass.GROUND),
        "roofs": kinds == PointClass.BUILDING,
        "measured in both": is_measured,
        "filled in one": ~is_measured,
    }.items():
        if (cells := cells & is_known).any():
            print(_describe(name, apart[cells], sigma[cells]))


if __name__ == "__main__":
    main()
