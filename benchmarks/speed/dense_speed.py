"""`epitransfer dense` beside a peer that rectifies pairs and runs OpenCV's semi-global matching.

usage: python -m benchmarks.speed.dense_speed PEER.py RUN [RUN ...]

PEER.py is a script that is not part of this repository. Its time is that of its depth maps alone; ours
is that of the whole command. Ground cells are counted on the peer's grid. Each RUN gets new dense results. Needs Linux.
"""

from __future__ import annotations

import runpy
import sys
import tempfile
from pathlib import Path

import numpy as np

from benchmarks.support.measured import measured
from pipeline.engine.run_folder import RunFolder
from pipeline.geodesy.map_datum import with_map_datum
from pipeline.points.geoparquet import PointDataset, coordinates
from pipeline.points.reprojection import run_transform
from pipeline.simulation.flight_truth import configured, facts

PROGRAM = (sys.executable, "-c", "from stages.commands.app import main; main()")


def compare(script: str, run: Path, scratch: Path) -> str:
    """One line of the table."""
    only_dense = ("--dense", "--from", "dense", "--to", "dense")
    cost = measured([*PROGRAM, "run", "--out", run, *only_dense, "--jobs", "1"], scratch / "log")
    sys.argv[1:] = str(run), str(scratch)
    peer, ingest = runpy.run_path(script), configured(run, "ingest")
    recorded = RunFolder(run).facts
    transform = run_transform(
        ingest["crs"], ingest["geoid"], with_map_datum(recorded.ingest, recorded.refine.map_datum)
    )
    points = transform.enu_from_crs(np.vstack([*map(coordinates, PointDataset(run / "dense" / "points").tables())]))
    ours, theirs = peer["raster"](points, points[:, 2], peer["coarse"]), peer["after"]
    return (
        f"{run.name}: {cost.cpu_s:.1f} s CPU / {peer['seconds']:.1f} s = {cost.cpu_s / peer['seconds']:.2f}; "
        f"cells {np.isfinite(ours).sum():,} / {np.isfinite(theirs).sum():,}; "
        f"maps {facts(run, 'dense')['maps']} / {peer['photos']}; {cost.memory_mib:.0f} MiB"
    )


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    script, *runs = sys.argv[1:]
    for run in runs:
        with tempfile.TemporaryDirectory() as scratch:
            print(compare(script, Path(run), Path(scratch)), flush=True)
