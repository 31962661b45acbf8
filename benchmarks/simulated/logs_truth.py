"""The example flight from bare photos and every kind of log: exposures against the truth, points against DJI's stills.

    python -m benchmarks.simulated.logs_truth EXAMPLE RUN RUNS

EXAMPLE is the folder of `epitransfer example`, RUN a finished run of its workflow.toml (DJI stills), RUNS a folder for
the runs from logs, which are made here where they are not there yet.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, camera_poses_from_table, numpy_columns
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from tests.support.files.flight_logs import BAGS, time_errors, true_times, write_logs

METHOD = "epitransfer"


def main() -> None:
    """Prints a line per kind of log."""
    example, stills, runs = (Path(argument) for argument in sys.argv[1:4])
    truth = true_times(example)
    reference = observed(stills)
    print("log          placed   exposure error   observations   points from those of the stills (median, 95 %)")
    for kind, log in write_logs(example, runs / "logs").items():
        # Bags have the lever arm in their transforms.
        mount = ("--set", "ingest.mount={lever_arm_m=[0.0,0.0,0.0]}") if kind in BAGS else ()
        options = ("--set", f"ingest.logs={log.resolve()}", *mount)
        run = runs / kind
        made(example / "workflow_bin.toml", run, options)
        frames = read_table(run / "frames.parquet", "frames")
        late_s = time_errors(frames, truth)
        apart = distances(reference, observed(run))
        usable = sum(frames.column("usable").to_pylist())
        print(
            f"{kind:<10} {usable:3d} of {frames.num_rows:<3d} {1e3 * late_s.max():9.3f} ms max {len(apart):12d}"
            f"   {100 * np.median(apart):9.2f} cm {100 * np.quantile(apart, 0.95):9.2f} cm"
        )


def made(workflow: Path, run: Path, options: Sequence[str] = ()) -> None:
    """Runs a workflow; what is up to date is skipped."""
    command = [
        sys.executable,
        "-c",
        "from epitransfer.stages.commands.app import main; main()",
        "run",
        str(workflow),
        "--out",
        str(run),
    ]
    subprocess.run([*command, *options, "--to", "fuse"], check=True, capture_output=True)


def observed(run: Path) -> dict[tuple[str, float, float], Floats]:
    """The kept observations of a run as earth-centred points, by pair and pixel."""
    frames = read_table(run / "frames.parquet", "frames")
    record = json.loads((run / "manifest.json").read_text())["stages"]["ingest"]
    origin = EnuFrame(**record["facts"]["origin"])
    poses = camera_poses_from_table(read_table(run / "poses.parquet", "poses"))
    cameras = Flight.from_tables({"frames": frames, "cameras": read_table(run / "cameras.parquet", "cameras")}).cameras
    depths = read_table(run / "depths", "depths")
    kept = np.array(depths.column("kept").to_pylist()) & (np.array(depths.column("method").to_pylist()) == METHOD)
    depths = depths.filter(pa.array(kept))
    pairs, ids = depths.column("pair_id").to_pylist(), np.array(depths.column("frame_id").to_pylist())
    pixels, depth_m = numpy_columns(depths, ("u", "v")), numpy_columns(depths, ("depth_m",))
    points = np.empty((len(ids), 3))
    for frame_id in np.unique(ids):
        rows = ids == frame_id
        in_cam = cameras[frame_id].rays(pixels[rows]) * depth_m[rows]
        points[rows] = origin.ecef_from_enu(poses[frame_id].centre + in_cam @ poses[frame_id].rotation.T)
    return {
        (pair, round(u, 3), round(v, 3)): point
        for pair, (u, v), point in zip(pairs, pixels.tolist(), points, strict=True)
    }


def distances(one: dict[tuple[str, float, float], Floats], other: dict[tuple[str, float, float], Floats]) -> Floats:
    """Between the points of observations that both runs have, m."""
    return np.array([np.linalg.norm(one[key] - other[key]) for key in one.keys() & other.keys()])


if __name__ == "__main__":
    main()
