"""Are the sigmas of datum, shape and local errors true? Each flight counts once.

    python -m benchmarks.simulated.error_parts OUT [--euroc RUN] [--swindale RUN]

OUT has the flights of `autopilot_sigmas`.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pandas as pd
from PIL import Image
from scipy.spatial import KDTree

from benchmarks.flights import euroc_scan
from benchmarks.flights.flight_data import CACHE
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import load_transform
from tests.support.scenes.autopilot_flights import CopterFlight
from tests.support.truth.error_parts import list_moves, measure_parts

# As `autopilot_sigmas` numbers its flights and their sites.
_PER_SEED, _SITES = 1000, 4
_Parts = dict[str, Floats]


def _of_rendered(out: Path) -> Iterator[tuple[str, _Parts]]:
    for row in json.loads((out / "rows.json").read_text(encoding="utf-8")):
        if not row["exit"]:
            run, (seed, number) = out / str(row["seed"]) / "run", divmod(row["seed"], _PER_SEED)
            off_m, _ = CopterFlight.fly(row["layout"], _SITES * seed + number % _SITES).measure_errors(run)
            points = pd.read_parquet(run / "points").sort_values("frame_id", kind="stable")
            parts = measure_parts(points, off_m, PointDataset(run / "points").datum)
            yield from ((name, parts) for name in ("rendered", row["layout"]))


def _of_euroc(run: Path) -> _Parts:
    """The truth has the errors of the motion capture and of the scan."""
    points, folder = pd.read_parquet(run / "points"), CACHE / "euroc"
    (fx, _, cx), (_, fy, cy), _ = euroc_scan.MATRIX.tolist()
    lens = Camera("brown", *euroc_scan.SIZE_PX, fx, fy, cx, cy, euroc_scan.DISTORTION)
    true_m, rows_of = np.full((len(points), 3), np.nan), points.groupby("frame_id").indices
    for name, (centre, rotation) in euroc_scan.true_poses(np.loadtxt(folder / "trajectory.txt"), [*rows_of]).items():
        pixels = points[["u", "v"]].to_numpy(np.float64)[rows_of[name]]
        column, row = pixels.round().astype(int).T
        depth = np.asarray(Image.open(folder / "reference" / "depth" / f"{name}.png"))[row, column]
        depth_m = np.where(depth > 0, depth / euroc_scan.UNITS_PER_M, np.nan)
        true_m[rows_of[name]] = centre + depth_m[:, None] * lens.rays(pixels) @ rotation.T
    return measure_parts(points, points[["x", "y", "z"]].to_numpy() - true_m, PointDataset(run / "points").datum)


def _of_checkpoints(run: Path) -> _Parts:
    """Beside the sigma of the points around each. The few checkpoints take up a part of their errors in the fit."""
    folder, points = RunFolder(run), pd.read_parquet(run / "points")
    checked = require(folder.facts.refine.checkpoints).points
    places_m = np.array([folder.facts.refine.checkpoint_places_m[one.name] for one in checked])
    moves = list_moves(places_m - places_m.mean(axis=0)).reshape(-1, 7)
    kept = np.eye(len(moves)) - moves @ np.linalg.pinv(moves)
    left_m = (kept @ np.ravel([one.error_m for one in checked]) / np.sqrt(np.diag(kept)))[2::3]
    in_crs = load_transform(folder, PointDataset(run / "points")).crs_from_enu(places_m)
    near = KDTree(points[["x", "y", "z"]]).query(in_crs, 16)[1]
    return {"shape": left_m / np.median(points.sigma_shape_m.to_numpy()[near], axis=1)}


def main() -> None:
    """Prints the shares of the errors within one, two and three sigmas."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("--euroc", type=Path)
    parser.add_argument("--swindale", type=Path)
    given = parser.parse_args()
    flights = [*_of_rendered(given.out)]
    flights += [("euroc", _of_euroc(given.euroc))] if given.euroc else []
    flights += [("swindale", _of_checkpoints(given.swindale))] if given.swindale else []
    rows = [
        {"flights": name, "part": part} | {f"{k} sigma %": 100.0 * np.mean(np.abs(sigmas) < k) for k in (1, 2, 3)}
        for name, parts in flights
        for part, sigmas in parts.items()
    ]
    groups = pd.DataFrame(rows).groupby(["flights", "part"], sort=False)
    print(groups.mean().join(groups["1 sigma %"].agg(["min", "max", "size"])).round(1).to_string())


if __name__ == "__main__":
    main()
