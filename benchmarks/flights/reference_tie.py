"""The targets of `swindale` in a map that has no control points, but is tied to a stand-in for public LiDAR.

usage: python -m benchmarks.flights.reference_tie RUN

RUN is the run of `swindale` with its control points. The stand-in is its dense cloud, thinned to 2 points per square
metre, with 5 cm of noise, and with a tenth of the area raised or lowered. So it is no independent survey: it shares the
photos with the map, and half of the targets have placed it. All targets in three or more photos are checkpoints.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd

from benchmarks.flights.flight_data import CACHE
from benchmarks.support.map_scores import stage_facts
from benchmarks.support.photo_sets import epitransfer
from epitransfer.pipeline.core.geometry.arrays import Floats
from tests.support.files.lidar_files import write_tile

_PER_M2, _NOISE_M = 2.0, 0.05
# Squares of this size change, each by up to so much.
_CHANGED_SHARE, _SQUARE_M, _MOST_CHANGE_M = 0.1, 40.0, 2.0
# The draw of a stand-in changes the horizontal error by a factor of two, so a few trials say little.
_TRIALS = 7
_FEWEST_MARKS = 3


def make_stand_in(dense: Floats, rng: np.random.Generator) -> Floats:
    """Returns (n, 3) from dense points."""
    mixed = rng.permutation(dense)
    cell = np.floor(mixed[:, :2] * np.sqrt(_PER_M2)).astype(np.int64) @ (1 << 31, 1)
    returns = mixed[np.unique(cell, return_index=True)[1]]
    squares, square = np.unique(np.floor(returns[:, :2] / _SQUARE_M) @ (1e6, 1.0), return_inverse=True)
    is_changed = rng.permutation(len(squares)) < _CHANGED_SHARE * len(squares)
    change_m = is_changed * rng.uniform(-_MOST_CHANGE_M, _MOST_CHANGE_M, len(squares))
    returns[:, 2] += change_m[square] + rng.normal(0.0, _NOISE_M, len(returns))
    return returns


def main(run: Path) -> None:
    """Prints one row for each stand-in."""
    epitransfer("dense", run)
    dense = pd.read_parquet(run / "dense" / "points", columns=["x", "y", "z"]).to_numpy()
    listed = CACHE / "swindale" / "gcp_list.txt"
    crs, marks = listed.read_text(encoding="utf-8").partition("\n")[0], pd.read_csv(listed, sep=" ", skiprows=1)
    marks["name"] = "CHK-" + marks["name"].str.removeprefix("CHK-")
    marks = marks[marks.groupby("name")["name"].transform("size") >= _FEWEST_MARKS]
    print("| trial | targets | across | up | error / sigma | left out as changed |\n|---|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as scratch:
        copy, file = Path(scratch, "run"), Path(scratch, "gcp_list.txt")
        shutil.copytree(run, copy, ignore=shutil.ignore_patterns("dense"))
        file.write_text(f"{crs}\n{marks.to_csv(sep=' ', index=False)}", encoding="utf-8")
        for trial in range(_TRIALS):
            tile = write_tile(Path(scratch, f"{trial}.laz"), make_stand_in(dense, np.random.default_rng(trial)), crs)
            epitransfer("refine", copy, f"--set=refine.control_points={file}", f"--set=refine.reference={tile}")
            facts = stage_facts(copy, "refine")
            error, sigma = (
                np.array([one[k] for one in facts["checkpoints"]["points"]]) for k in ("error_m", "sigma_m")
            )
            east, north, up = np.sqrt(np.mean(error**2, axis=0))
            ratio, changed = np.sqrt(np.mean((error / sigma) ** 2)), facts["reference"]["changed_share"]
            print(
                f"| {trial} | {len(error)} | {np.hypot(east, north):.3f} m | {up:.3f} m | {ratio:.2f} | {changed:.0%} |"
            )


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]))
