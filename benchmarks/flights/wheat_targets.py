"""The heights of `wheat` at its surveyed targets, as a whole and in three parts, beside what each run states.

The flight keeps one heading, and its tags are up to a second old. The targets are not marked, so the height of the map
at a target is the median of the points around it. That is rough: 0.1 m remain after the best tilt.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import pandas as pd
from pyproj import Transformer
from scipy.spatial import KDTree

from benchmarks.flights.flight_data import CACHE
from benchmarks.rules.suite import Figures, run_command
from benchmarks.support.map_scores import stage_facts
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions

PARTS = {"whole": slice(None), "first": slice(80), "second": slice(80, 160), "third": slice(160, None)}
_RADIUS_M, _FEWEST_POINTS = 2.5, 8
# The other surveyed points are not on the ground, or outside the photos.
_TARGETS = "Arrow|Small|Cross|calib"


def _score(run: Path) -> Figures:
    survey = pd.read_csv(CACHE / "wheat" / "targets.txt", skiprows=1, sep=";")
    east, north, true_m = survey[survey.iloc[:, 0].str.match(_TARGETS)].iloc[:, 2:5].to_numpy().T
    to_map = Transformer.from_crs(2056, PointDataset(run / "points").crs.to_2d(), always_xy=True)
    places = np.column_stack(to_map.transform(east, north))
    points = pd.read_parquet(run / "points", columns=["x", "y", "z", "quality"]).query("quality < 4")
    around = KDTree(points[["x", "y"]]).query_ball_point(places, _RADIUS_M)
    seen = [k for k, rows in enumerate(around) if len(rows) >= _FEWEST_POINTS]
    off_m = np.array([points.z.iloc[around[k]].median() - true_m[k] for k in seen])
    off_m -= np.median(off_m)
    plane = np.column_stack([places[seen] - places[seen].mean(axis=0), np.ones(len(seen))])
    slope = np.hypot(*np.linalg.lstsq(plane, off_m)[0][:2])
    error_m, stated_m = float(np.quantile(np.abs(off_m), 0.68)), stage_facts(run, "fuse")["accuracy"]["within_m"]
    figures = {"targets": len(seen), "tilt deg": np.degrees(slope), "error m": error_m, "stated m": stated_m}
    return figures | {"error / stated": error_m / stated_m}


def measure_part(part: str, options: AdjustmentOptions, folder: Path) -> Figures:
    """Maps some photos into a folder; a second call repeats only `refine` and the later stages."""
    words: list[str | Path] = ["run", "--photos", folder / "photos", "--out", folder / "run", "--to", "fuse"]
    if (folder / "run").exists():
        words += ["--from", "refine"]
    else:
        (folder / "photos").mkdir(parents=True)
        for photo in sorted((CACHE / "wheat" / "photos").iterdir())[PARTS[part]]:
            (folder / "photos" / photo.name).symlink_to(photo.resolve())
    run_command(words, folder / "log", refine=options)
    return _score(folder / "run")


def main() -> None:
    """Prints one row for each part."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a folder for the runs")
    out = parser.parse_args().out
    rows = {part: measure_part(part, DEFAULT_OPTIONS, out / part) for part in PARTS}
    print(pd.DataFrame(rows).T.round(2).to_string())


if __name__ == "__main__":
    main()
