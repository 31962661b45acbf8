"""Maps `aos`, one strip over a field, and compares its heights with Upper Austria's terrain model.

Error: the 68th percentile of the height errors of the points with quality 1 to 3, after their median is taken off.
Stated: `accuracy.within_m` of fuse. Roll and pitch: the tilt of a plane through the errors, across and along the strip.
Shape: the error against that plane.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import pyarrow as pa
import rasterio
from pyproj import Transformer
from scipy.ndimage import map_coordinates

from benchmarks.flights.flight_data import CACHE, PROJECT
from benchmarks.flights.flights_table import add_run_options, cost_cells, print_heading, print_row, run_afresh
from benchmarks.support.map_scores import find_parts, stage_facts
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.core.points.selection import WORST_QUALITY

_COLUMNS = {
    "log": 9, "exit": 0, "mapped": 0, "points": 7, "error m": 0, "stated m": 0, "error / stated": 0, "roll deg": 0,
    "pitch deg": 0, "shape m": 0, "CPU s": 0,
}  # fmt: skip
_FLIGHT = CACHE / "aos"
# The file describes this CRS, but not its transformation from WGS 84.
_TERRAIN_CRS = "EPSG:31255"
_ROUNDS = 10


def height_errors(plan_m: Floats, off_m: Floats, strip_m: Floats) -> tuple[float, float, float, float]:
    """Error, roll, pitch and shape from height errors (n,) at places (n, 2); `strip_m` (2,) points along the strip."""
    east, north = strip_m / np.linalg.norm(strip_m)
    design = np.column_stack([(plan_m - plan_m.mean(axis=0)) @ [[north, east], [-east, north]], np.ones(len(off_m))])
    near = np.ones(len(off_m), bool)
    # Trees and wrong matches must not tilt the plane.
    for _ in range(_ROUNDS):
        plane = np.linalg.lstsq(design[near], off_m[near])[0]
        left_m = np.abs(off_m - design @ plane)
        near = left_m <= 3.0 * np.percentile(left_m, 68)
    roll, pitch = np.degrees(np.arctan(plane[:2])).tolist()
    return float(np.percentile(np.abs(off_m - np.median(off_m)), 68)), roll, pitch, float(np.percentile(left_m, 68))


def score_strip(run: Path) -> dict[str, str]:
    """The cells of a run; none if it has no points."""
    if not (run / "points").exists():
        return {}
    points = PointDataset(run / "points")
    table = pa.concat_tables(points.tables())
    x, y, z = coordinates(table)[table["quality"].to_numpy() < WORST_QUALITY].T
    plan_m = np.array(Transformer.from_crs(points.crs.to_2d(), _TERRAIN_CRS, always_xy=True).transform(x, y))
    with rasterio.open(_FLIGHT / "reference" / "terrain.tif") as terrain:
        column, row = ~terrain.transform * plan_m
        heights_m = terrain.read(1, masked=True).filled(np.nan)
    off_m = z - map_coordinates(heights_m, [row - 0.5, column - 0.5], order=1, cval=np.nan)
    ends = np.loadtxt(_FLIGHT / "positions.csv", delimiter=",", skiprows=1, usecols=(2, 1))[[0, -1]]
    strip_m = np.diff(Transformer.from_crs(4326, _TERRAIN_CRS, always_xy=True).transform(*ends.T)).ravel()
    known = np.isfinite(off_m)
    error_m, roll_deg, pitch_deg, shape_m = height_errors(plan_m.T[known], off_m[known], strip_m)
    stated_m = stage_facts(run, "fuse")["accuracy"]["within_m"]
    return {
        "mapped": "+".join(str(len(part)) for part in find_parts(run)),
        "points": f"{known.sum():,}",
        "error m": f"{error_m:.2f}",
        "stated m": f"{stated_m:.2f}",
        "error / stated": f"{error_m / stated_m:.2f}",
        "roll deg": f"{roll_deg:+.1f}",
        "pitch deg": f"{pitch_deg:+.1f}",
        "shape m": f"{shape_m:.2f}",
    }


def main() -> None:
    """Prints one row for each log."""
    parser = argparse.ArgumentParser(description=__doc__)
    add_run_options(parser, "runs/strip")
    parser.add_argument("--attitudes", action="store_true", help="add a run with the heading and a nadir camera")
    options = parser.parse_args()
    if not _FLIGHT.is_dir():
        parser.error(f"{_FLIGHT} is missing; run `make data FLIGHTS=aos`")
    print_heading(_COLUMNS)
    for log in ("positions", "attitudes")[: 1 + options.attitudes]:
        run = options.out / log
        if not options.score_only:
            command = [*options.program, "run", PROJECT / "workflows" / "public" / "aos.toml"]
            run_afresh([*command, f"--set=ingest.logs={_FLIGHT / log}.csv"], run, options.jobs)
        print_row(_COLUMNS, {"log": log} | cost_cells(run) | score_strip(run))


if __name__ == "__main__":
    main()
