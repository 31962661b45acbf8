"""Are the stated errors true over rows of equal modules? 30 rendered sites, with RTK, plain or no positions.

usage: python -m benchmarks.simulated.repeated_sites FOLDER [JOBS]

"error" is the RMS error of the heights of the points, from the nearer of ground and rows, after their shift is
removed. Points of quality 4, which the run tells its user to leave out, do not count.
"stated" is the run's accuracy within the map. Maps without a unit have neither.
"""

from __future__ import annotations

import shutil
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq

from benchmarks.rules.suite import run_command
from pipeline.engine.executors import limit_threads
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.verdict import judge_run
from pipeline.geometry.arrays import Floats
from tests.support.scenes.repeated_rows import Positions, Rows

_SITES = 30


def measure_error(heights_m: Floats, rows_m: float) -> float:
    """The RMS distance of heights from two levels `rows_m` apart, at the offset within 4 m that fits best."""
    offsets_m = np.arange(-4.0, 4.0, 0.02)[:, None]
    errors_m = np.minimum(np.abs(heights_m - offsets_m), np.abs(heights_m - offsets_m - rows_m))
    return float(np.sqrt(np.mean(errors_m**2, axis=1)).min())


def map_site(out: Path, seed: int) -> str:
    """The row of one site."""
    limit_threads()
    site, positions, folder = Rows.from_seed(seed), list(Positions)[seed % 3], out / str(seed)
    shutil.rmtree(folder, ignore_errors=True)
    site.write(folder / "photos", positions)
    start = f"| {seed} | {positions.name} | {site.repeating:.2f} |"
    words = ["run", "--photos", folder / "photos", "--out", folder / "run", "--to", "fuse"]
    if code := run_command(words, folder / "log"):
        return f"{start} exit {code} | | | |"
    facts = RunFolder(folder / "run").facts
    start += f" {judge_run(facts).verdict} | {facts.depth.mapped} |"
    if not facts.ingest.has_unit:
        return f"{start} | |"
    heights_m = pq.read_table(folder / "run" / "points", columns=["z"], filters=[("quality", "<", 4)])["z"].to_numpy()
    heights_m = heights_m - np.median(heights_m)
    return f"{start} {measure_error(heights_m, site.height_m):.2f} | {facts.fuse.accuracy.within_m:.2f} |"


def main() -> None:
    """Prints one row for each site."""
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    print("| seed | positions | repeating | verdict | mapped | error, m | stated, m |\n" + "|---" * 7 + "|")
    with ProcessPoolExecutor(int(sys.argv[2]) if sys.argv[2:] else 1) as pool:
        for row in pool.map(partial(map_site, Path(sys.argv[1])), range(_SITES)):
            print(row, flush=True)


if __name__ == "__main__":
    main()
