"""Time and memory of the classes and their footprints, as the site grows.

usage: python -m benchmarks.speed.classes_scaling VILLAGES...

Each site is a row of so many generated villages of 64 by 64 m, three rows deep. Memory is the peak of what Python and
NumPy allocate; the layers lie in files.
"""

from __future__ import annotations

import sys
import time
import tracemalloc
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import build_classes
from epitransfer.pipeline.products.classes.footprints import save_footprints
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import build_terrain
from tests.support.scenes.village_points import SIZE_M, make_village, write_village

ROWS = 3


def measure(folder: Path, villages: int) -> str:
    """One row of the table."""
    xyz, colours, true = make_village(villages)
    rows = np.concatenate([xyz + np.array([0.0, row * SIZE_M, 0.0]) for row in range(ROWS)])
    points = write_village(folder / "points", rows, np.tile(colours, (ROWS, 1)), np.tile(true, ROWS))
    work = Work()
    surface = Surface.build(points, work)
    surface.prepare(work)
    for name in ("terrain", "classes"):
        (folder / name).mkdir()
    build_terrain(points, work).save(folder / "terrain")
    tracemalloc.start()
    start_s = time.process_time()
    buildings = save_footprints(build_classes(surface, folder / "terrain", folder / "classes", work), work)
    cpu_s = time.process_time() - start_s
    peak_mib = tracemalloc.get_traced_memory()[1] / 2**20
    tracemalloc.stop()
    return f"| {ROWS * villages * SIZE_M**2 / 1e4:.1f} | {points.rows:,} | {buildings} | {cpu_s:.1f} | {peak_mib:.0f} |"


def main() -> None:
    """Prints one row for each size."""
    limit_threads()
    print("| hectares | points | footprints | CPU, s | MiB |\n" + "|---" * 5 + "|")
    for villages in sys.argv[1:]:
        with TemporaryDirectory() as folder:
            print(measure(Path(folder), int(villages)), flush=True)


if __name__ == "__main__":
    main()
