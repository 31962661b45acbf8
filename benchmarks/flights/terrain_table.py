"""Scores the flights of `tiles_table` against the terrain of their tiles, and prints each figure beside its truth.

The terrain model has cells of 1 m, and is made of the ground returns that the photos do not show. A trial changes the
reference or the points of the map. Only `suburb` and `woodland` served for tuning. Maps that are in OUT are used again.
"""

from __future__ import annotations

import argparse
import shutil
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any
from unittest import mock

import laspy
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import rasterio
from pyproj import CRS, Transformer
from scipy.interpolate import LinearNDInterpolator, NearestNDInterpolator
from threadpoolctl import threadpool_limits

from benchmarks.flights.flight_over_tile import TracedPoints, find_gnss_datum, measure_errors, trace_points
from benchmarks.flights.tiles_table import SITES, map_flight
from benchmarks.rules.suite import run_command
from epitransfer.pipeline.core.facts import Estimate, require
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.quality.findings import Doubt
from epitransfer.pipeline.score.cloud_comparison import FusedPointIndex
from epitransfer.stages.engine.run_folder import RunFolder

_TRIALS = {
    "terrain": "the terrain model",
    "returns": "the ground returns",
    "tilt": "the map is tilted by 3 degrees",
    "dome": "its middle is 0.8 m above its rim",
    "noise": "its heights have 0.3 m of noise",
    "no ground": "it lacks all points that are truly under 2 m",
    "part": "the terrain model under a tenth of the map",
    "tops": "a surface model with the highest return of each cell",
    "part of tops": "that under a tenth of the map",
    "tie": "the map is tied to the terrain model",
}
_TILT_DEG, _DOME_M, _NOISE_M, _LOW_M = 3.0, 0.8, 0.3, 2.0
_PART_SHARE = 0.1
_BARE_M = 0.15  # a true point on the ground lies nearer to the terrain
_BLAMES = {Doubt.UNREGISTERED, Doubt.SIGMAS, Doubt.LARGE_ERROR, Doubt.OTHER_HEIGHTS}


@dataclass(frozen=True, slots=True)
class _Survey:
    """The returns of a site, in the unit of its CRS."""

    xyz: np.ndarray
    is_ground: np.ndarray
    crs: CRS
    unit_m: float

    @classmethod
    def read(cls, folder: Path, name: str) -> _Survey:
        tiles = [laspy.read(path) for path in sorted(folder.iterdir())]
        classes = np.concatenate([tile.classification for tile in tiles])
        crs = CRS(SITES[name].crs or tiles[0].header.parse_crs()).to_2d()
        is_used = ~np.isin(classes, (7, 18, 65, 66))
        xyz = np.vstack([tile.xyz for tile in tiles])
        return cls(xyz[is_used], classes[is_used] == 2, crs, SITES[name].unit_m)

    def write_raster(self, path: Path, *, has_tops: bool, middle: np.ndarray | None = None, radius: float = 0) -> None:
        """With a `middle`, only the cells within a radius of it."""
        cell = 1.0 / self.unit_m
        west, north = self.xyz[:, 0].min(), self.xyz[:, 1].max()
        row, column = (((self.xyz[:, 1::-1] - (north, west)) * (-1, 1)) // cell).astype(int).T
        down, across = np.indices((row.max() + 1, column.max() + 1)) + 0.5
        x, y = west + cell * across, north - cell * down
        if has_tops:
            heights = np.full(x.shape, np.nan)
            np.fmax.at(heights, (row, column), self.xyz[:, 2])
        else:
            ground = self.xyz[self.is_ground]
            heights = LinearNDInterpolator(ground[:, :2] - (west, north), ground[:, 2])(x - west, y - north)
        if middle is not None:
            heights[np.hypot(x - middle[0], y - middle[1]) > radius] = np.nan
        place = rasterio.Affine(cell, 0.0, west, 0.0, -cell, north)
        profile = {"dtype": "float32", "crs": self.crs.to_wkt(), "transform": place, "nodata": np.nan}
        with rasterio.open(path, "w", "GTiff", *x.shape[::-1], 1, **profile) as file:
            file.write(heights.astype(np.float32), 1)

    def write_ground(self, path: Path) -> None:
        header = laspy.LasHeader(point_format=6, version="1.4")
        header.add_crs(self.crs)
        header.offsets = self.xyz.min(axis=0).round()
        tile = laspy.LasData(header)
        tile.xyz = self.xyz[self.is_ground]
        tile.classification = np.full(self.is_ground.sum(), 2, np.uint8)
        tile.write(path)

    def locate(self, points: TracedPoints, run: Path) -> tuple[np.ndarray, np.ndarray]:
        """The true places (n, 2) of the points in this CRS, and their true heights (n,) above the ground, m."""
        of_map = PointDataset(run / "points").crs.to_2d()
        true_m = points.xyz_m - points.errors_m
        degrees = Transformer.from_crs(of_map, of_map.geodetic_crs, always_xy=True).transform(*true_m.T[:2])
        xy = np.transpose(Transformer.from_crs(find_gnss_datum(self.crs), self.crs, always_xy=True).transform(*degrees))
        ground = self.xyz[self.is_ground]
        return xy, true_m[:, 2] - self.unit_m * NearestNDInterpolator(ground[:, :2], ground[:, 2])(xy)


def _plant(trial: str, xyz_m: np.ndarray) -> np.ndarray:
    """(n,) what a trial adds to the heights."""
    around_m = xyz_m[:, :2] - xyz_m[:, :2].mean(axis=0)
    squares = np.sum(around_m**2, axis=1)
    planted = {
        "tilt": np.tan(np.radians(_TILT_DEG)) * around_m @ (0.6, 0.8),
        "dome": -_DOME_M * squares / np.quantile(squares, 0.95),
        "noise": np.random.default_rng(0).normal(0.0, _NOISE_M, len(xyz_m)),
    }
    return planted.get(trial, np.zeros(len(xyz_m)))


@contextmanager
def _change_points(run: Path, points: TracedPoints, added_m: np.ndarray, is_kept: np.ndarray) -> Iterator[None]:
    """Lets the score read a changed copy of the points. The engine would refuse them in their own place."""
    changed = run.parent / "changed"
    shutil.rmtree(changed, ignore_errors=True)
    changed.mkdir()
    first = 0
    for path in PointDataset(run / "points").files:
        table = pq.read_table(path)
        rows = points.table.index.get_indexer(np.arange(first, first + len(table)))
        first += len(table)
        heights = pa.array(table["z"].to_numpy() + added_m[rows])
        table = table.set_column(table.schema.get_field_index("z"), table.field("z"), heights)
        pq.write_table(table.filter((rows >= 0) & is_kept[rows]), changed / path.name)
    read = FusedPointIndex.from_folder
    with mock.patch.object(FusedPointIndex, "from_folder", lambda _, survey: read(changed, survey)):
        yield


def _measure_spread(errors_m: np.ndarray) -> float:
    return float(np.quantile(np.abs(errors_m - np.median(errors_m)), 0.683))


def _value(estimate: Estimate | None) -> float:
    return estimate.value if estimate else np.nan


def _tie(folder: Path, run: Path, reference: Path, survey: _Survey) -> dict[str, Any]:
    words = ["run", "--out", run, "--reference", reference, "--to", "score"]
    if code := run_command(words, folder / "trial.log"):
        return {"exit": code}
    points = trace_points(folder, run)
    true = measure_errors(points)
    expected = require(RunFolder(run).facts.fuse.accuracy)
    up_m = float(np.median(points.errors_m[np.abs(survey.locate(points, run)[1]) < _BARE_M, 2]))
    is_right = true["horizontal_m"] < max(0.6, 2.0 * require(expected.horizontal_m))
    is_right &= abs(up_m) < max(0.15, 2.0 * expected.shared_m)
    stated = {"horizontal_sigma": expected.horizontal_m, "sigma": expected.shared_m}
    return {"horizontal": true["horizontal_m"], "off": up_m, **stated, "stated": True, "right": is_right}


def _score(folder: Path, run: Path, reference: Path, errors_m: np.ndarray, zero_m: float) -> dict[str, Any]:
    """`errors_m` are those of the heights that the reference can judge."""
    if code := run_command(["score", run, f"--set=score.lidar={reference}"], folder / "trial.log"):
        return {"exit": code}
    score = RunFolder(run).facts.score
    found = require(score.registration)
    row: dict[str, Any] = {"kind": score.lidar_kind, "stated": bool(score.height_zero)}
    if zero := score.height_zero:
        # A zero without any ground is wrong, whatever its value.
        errors_m = errors_m if len(errors_m) else np.array([np.nan])
        up_m = np.mean(np.clip(errors_m, *np.quantile(errors_m, (0.05, 0.95))))
        off_m = zero.value - (zero_m - up_m)
        row |= {"off": off_m, "sigma": zero.sigma, "right": abs(off_m) < min(0.15, 3.0 * zero.sigma)}
        row |= {"within": found.without_shift_m, "true": _measure_spread(errors_m)}
        row |= {"noise": found.local_m, "tilt": _value(found.tilt_deg), "dome": _value(found.dome_m)}
    return row


def _run_flight(out: Path, trials: list[str], case: tuple[str, str, int]) -> list[dict[str, Any]]:
    name = case[0]
    rows = []
    with threadpool_limits(1):
        folder, _ = map_flight(out, "lidar", case, is_scored=False)
        survey = _Survey.read(out / f"{name}-grid-0" / "tiles", name)
        points = trace_points(folder, folder / "lidar")
        places, above_m = survey.locate(points, folder / "lidar")
        is_bare = (np.abs(above_m) < _BARE_M) & points.is_on_tile
        middle = np.median(places[is_bare] if is_bare.any() else places, axis=0)
        distance = np.linalg.norm(places - middle, axis=1)
        radius = float(np.quantile(distance, _PART_SHARE))
        for trial in trials:
            run = folder / "trial"
            shutil.rmtree(run, ignore_errors=True)
            shutil.copytree(folder / "lidar", run)
            reference = folder / ("ground.laz" if trial == "returns" else "model.tif")
            is_judged = points.is_hard & points.is_on_tile if "tops" in trial else is_bare
            if trial == "returns":
                survey.write_ground(reference)
            elif "part" in trial:
                survey.write_raster(reference, has_tops="tops" in trial, middle=middle, radius=radius)
                is_judged = is_judged & (distance < radius)
            else:
                survey.write_raster(reference, has_tops="tops" in trial)
            added_m = _plant(trial, points.xyz_m)
            is_kept = (above_m >= _LOW_M) | (trial != "no ground")
            errors_m = (points.errors_m[:, 2] + added_m)[is_judged & is_kept]
            if trial == "tie":
                untied = {
                    "untied": measure_errors(points)["horizontal_m"],
                    "untied_sigma": require(RunFolder(run).facts.fuse.accuracy).horizontal_m,
                }
                row = _tie(folder, run, reference, survey) | untied
            else:
                with _change_points(run, points, added_m, is_kept):
                    row = _score(folder, run, reference, errors_m, points.zero_m)
            doubts = [] if "exit" in row else [one.doubt for one in require(RunFolder(run).judgement).reasons]
            row |= {"blamed": bool(_BLAMES & {*doubts}), "reasons": ", ".join(doubts)}
            rows.append({"trial": trial, "site": name, "flight": folder.name, "ground": is_bare.mean(), **row})
    return rows


def main() -> None:
    """Prints a row for each run, then how many state a zero, and how many of these are right."""
    listed = "\n".join(f"  {name}: {meaning}" for name, meaning in _TRIALS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"trials:\n{listed}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("out", type=Path)
    parser.add_argument("--sites", nargs="+", choices=SITES, default=list(SITES))
    parser.add_argument("--patterns", nargs="+", choices=("grid", "line"), default=("grid", "line"))
    parser.add_argument("--trials", nargs="+", choices=_TRIALS, default=list(_TRIALS))
    parser.add_argument("--draws", type=int, default=5)
    parser.add_argument("--jobs", type=int, default=1)
    given = parser.parse_args()
    out = given.out.resolve()
    with ProcessPoolExecutor(given.jobs) as pool:
        # The first flight of each site has its unchanged tiles.
        list(pool.map(partial(map_flight, out, "lidar", is_scored=False), product(given.sites, ["grid"], [0])))
        flights = product(given.sites, given.patterns, range(given.draws))
        rows = [row for some in pool.map(partial(_run_flight, out, given.trials), flights) for row in some]
    table = pd.DataFrame(rows).sort_values("trial", kind="stable")
    print(table.drop(columns="site").round(3).to_string(index=False, na_rep="-"))
    counts = table.reindex(columns=["trial", "site", "stated", "right", "blamed"]).set_index(["trial", "site"])
    print(counts.eq(other=True).assign(runs=1).groupby(["trial", "site"], sort=False).sum().to_string())


if __name__ == "__main__":
    main()
