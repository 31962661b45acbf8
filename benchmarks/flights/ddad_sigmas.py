"""Are the sigmas true on a laser that no limit was set on? Scores both cameras of ddad.

"as scored" is the share of the depths within two sigma, as `score` gives it. The truth has errors of its own: the laser
turns while the car moves, and the poses of its scans are estimates. The scene stands still, so two scans differ by
these errors alone. "truth %" is the sigma of one scan by that difference, as a share of the depth, and "with truth"
adds it to the sigmas. "common %" is the median error, which all depths share; "without it" removes that too.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path

import numpy as np
import pandas as pd

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.flights_table import print_heading, print_row
from benchmarks.flights.kitti_scans import UNITS_PER_M
from benchmarks.flights.real_depths import MeasuredSet
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import SIGMA_PER_MAD
from epitransfer.pipeline.inputs.readers.lidar.depth_images import read_depth_image
from epitransfer.pipeline.score.reference import FrameDepthImage

_COLUMNS = {
    "set": 10, "depths": 0, "AbsRel": 0, "sigma %": 0, "as scored": 0, "truth %": 0, "with truth": 0, "common %": 0,
    "without it": 0,
}  # fmt: skip


def _measure_scan_sigma(run: Path, depths: pd.DataFrame, other_scans: Path) -> float:
    """The sigma of the logarithm of one scan's depth, from the other scans at the same pixels."""
    tables = {name: read_table(run / f"{name}.parquet", name) for name in ("frames", "refined_cameras")}
    cameras, differences = Flight.from_tables(tables).cameras, []
    for file in sorted(other_scans.glob("*/*.png")):
        own = depths[depths.frame_id == file.stem]
        image = FrameDepthImage(cameras[file.stem], read_depth_image(str(file), UNITS_PER_M), np.inf)
        other = image.depths_at(own[["u", "v"]].to_numpy(np.float64))
        differences.append(np.log(other.depth_m[other.valid] / own.reference_m.to_numpy()[other.valid]))
    return float(SIGMA_PER_MAD * np.median(np.abs(np.concatenate(differences))) / np.sqrt(2.0))


def _judge(name: str, out: Path) -> dict[str, str]:
    folder = (CACHE / name).resolve()
    reference = folder / "reference"
    inputs = MeasuredSet(name, folder / "photos", folder / "poses.csv", reference / "depth", UNITS_PER_M, slice(None))
    run = inputs.run(out / name, sorted(inputs.photos.iterdir()), None)
    depths = pd.read_parquet(run / "scores" / "pixels.parquet").query("kept and method == 'epitransfer'")
    scored = json.loads((run / "scores" / "metrics.json").read_text(encoding="utf-8"))["calibration"]["within_2_sigma"]
    errors = (depths.depth_m / depths.reference_m - 1.0).to_numpy()
    sigmas = (depths.sigma_depth_m / depths.reference_m).to_numpy()
    of_truth = _measure_scan_sigma(run, depths, reference / "other_scans")
    limits, common = 2.0 * np.hypot(sigmas, of_truth), np.median(errors)
    return {
        "set": name,
        "depths": str(len(depths)),
        "AbsRel": f"{np.abs(errors).mean():.3f}",
        "sigma %": f"{100.0 * np.median(sigmas):.1f}",
        "as scored": f"{scored:.0%}",
        "truth %": f"{100.0 * of_truth:.1f}",
        "with truth": f"{np.mean(np.abs(errors) < limits):.0%}",
        "common %": f"{100.0 * common:+.1f}",
        "without it": f"{np.mean(np.abs(errors - common) < limits):.0%}",
    }


def main() -> None:
    """Maps and scores both cameras, then prints their rows."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path, help="folder for the runs")
    out = parser.parse_args().out.resolve()
    out.mkdir(parents=True, exist_ok=True)
    rows = [_judge(name, out) for name in ("ddad", "ddad_side")]
    print_heading(_COLUMNS)
    for row in rows:
        print_row(_COLUMNS, row)


if __name__ == "__main__":
    main()
