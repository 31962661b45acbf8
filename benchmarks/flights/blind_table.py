"""Maps stretches of real flights with planted falsehoods and losses. The undamaged whole flight is the truth.

A run is wrong if it ends with 0 and its tilt, or the 68th percentile of its relative heights, is off by over three of
its own sigmas. The true heights are those of the same pixels, intersected under the poses of the whole flight.

If a camera with a false focal length always looks one way, a stretch of the scene along its axis gives the same pixels.
Only the logged pitch of an oblique camera shows that, or a flying height which it changes by more than a hill would.
A run without both is "hidden" if it is right once that stretch is undone.

Tune on the half "tuning" only, and quote the half "unseen".
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from pathlib import Path
from time import process_time

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
from threadpoolctl import threadpool_limits

from benchmarks.flights.blind_stretches import HALVES, LISTS, Stretch, draw_stretches, write_stretch
from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.flights_table import print_heading, print_row
from benchmarks.rules.suite import run_command
from benchmarks.support.map_scores import stage_facts
from epitransfer.pipeline.core.flight import Flight, frame_covariances_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.epipolar import rays_in_ref

_SIGMAS = 3.0
# A camera looks one way if four in five of its axes are this near to their mean.
_ONE_WAY_RAD = np.radians(7.0)
# Hills change the height above the ground by up to this factor.
_HILL_FACTOR = 1.5
_MOST_WRONG_SHARE, _MOST_STOPPED_SHARE = 0.02, 0.05
_COLUMNS = {
    "stretch": 46, "outcome": 0, "focal %": 0, "sigma %": 0, "tilt deg": 0, "tilt sigmas": 0, "error m": 0,
    "stated m": 0, "CPU s": 0, "cause": 0,
}  # fmt: skip
_Row = dict[str, str | float]


def _map_whole_flight(flight: str, truths: Path) -> int:
    """A run that is there is kept, so that two versions can share one truth."""
    if (truths / flight / "points").is_dir():
        return 0
    logs = ["--logs", CACHE / flight / LISTS[flight]] if flight in LISTS else []
    words = ["run", "--photos", CACHE / flight / "photos", *logs, "--out", truths / flight, "--to", "fuse"]
    with threadpool_limits(1):
        return run_command(words, truths / f"{flight}.log")


def _read_flight(run: Path) -> Flight:
    names = ("frames", "refined_cameras", "poses")
    return Flight.from_tables({name: pq.read_table(run / f"{name}.parquet") for name in names})


_read_truth = cache(_read_flight)


def _map_stretch(stretch: Stretch, out: Path, truths: Path) -> _Row:
    folder = out / stretch.name
    shutil.rmtree(folder, ignore_errors=True)
    words = ["run", *write_stretch(stretch, folder), "--out", folder / "run", "--to", "fuse"]
    start_s = process_time()
    with threadpool_limits(1):
        run_command(words, folder / "log")
    row: _Row = {"stretch": stretch.name, "CPU s": process_time() - start_s}
    if errors := re.findall(r"error\[.*", (folder / "log").read_text(encoding="utf-8")):
        return row | {"outcome": "stop", "cause": errors[-1][:70]}
    return row | judge_stretch(stretch, folder / "run", _read_truth(truths / stretch.flight))


def judge_stretch(stretch: Stretch, run: Path, truth: Flight) -> _Row:
    """The cells of a run that has ended with 0."""
    flight = _read_flight(run)
    names = list(pd.read_parquet(run / "poses.parquet").query("refined").frame_id)
    lens = flight.cameras[names[0]]
    true_lens = truth.cameras[names[0]]
    true_px = true_lens.fx * max(lens.width, lens.height) / max(true_lens.width, true_lens.height) / stretch.crop_share
    heights_m, true_m = _list_heights(stretch, run, flight, truth)
    stated_m = stage_facts(run, "fuse")["accuracy"]["within_m"]
    rotations = np.array([flight.refined_poses[name].rotation for name in names])
    true_ups = np.array([truth.refined_poses[name].rotation[2] for name in names]) @ stretch.original_from_turned
    covariances = frame_covariances_from_table(pq.read_table(run / "poses.parquet"))
    covariance = np.mean([covariances[name][:2, :2] for name in names], axis=0)
    tilt_deg, tilt_sigmas = _measure_tilt(rotations, true_ups, covariance)
    error_m = _measure_spread(heights_m - true_m)
    outcome = "right" if max(tilt_sigmas, error_m / stated_m) <= _SIGMAS else "wrong"
    stretched_ups = true_ups * (1.0, 1.0, true_px / lens.fx)
    way = flight.refined_poses[names[-1]].centre - flight.refined_poses[names[0]].centre
    shortened = (way @ rotations[0] / np.linalg.norm(way)) * (1.0, 1.0, true_px / lens.fx)
    relief = float(np.median(np.linalg.norm(stretched_ups, axis=1)) / np.linalg.norm(shortened))
    if outcome == "wrong" and _hides_depths(stretch, run, truth, relief):
        of_heights = _measure_spread(heights_m * relief - true_m) / stated_m
        if max(_measure_tilt(rotations, stretched_ups, covariance)[1], of_heights) <= _SIGMAS:
            outcome = "hidden"
    return {
        "outcome": outcome,
        "focal %": 100.0 * (lens.fx / true_px - 1.0),
        "sigma %": stage_facts(run, "refine")["shared_errors"]["focal length"]["sigma"],
        "tilt deg": tilt_deg,
        "tilt sigmas": tilt_sigmas,
        "error m": error_m,
        "stated m": stated_m,
    }


def _hides_depths(stretch: Stretch, run: Path, truth: Flight, relief: float) -> bool:
    """`relief` is the true height above the ground over that of the run."""
    is_false = stretch.focal_factor not in (0.0, 1.0) or stretch.crop_share < 1.0
    axes = np.array([truth.refined_poses[name].rotation[:, 2] for name in stretch.frames])
    mean_axis = axes.mean(axis=0) / np.linalg.norm(axes.mean(axis=0))
    looks_one_way = np.quantile(axes @ mean_axis, 0.2) > np.cos(_ONE_WAY_RAD)
    has_attitudes = pd.read_parquet(run / "frames.parquet").logged_source.str.contains("gimbal").any()
    shows_pitch = has_attitudes and -mean_axis[2] < np.cos(_ONE_WAY_RAD)
    shows_height = stage_facts(run, "ingest")["height_datum"] == "takeoff" and max(relief, 1.0 / relief) > _HILL_FACTOR
    return bool(is_false and looks_one_way and not shows_pitch and not shows_height)


def _measure_spread(errors_m: Floats) -> float:
    return float(np.nanquantile(np.abs(errors_m - np.nanmedian(errors_m)), 0.68))


def _measure_tilt(rotations: Floats, true_ups: Floats, covariance: Floats) -> tuple[float, float]:
    """The mean error of the cameras' vertical, deg; and in sigmas, about the level axis on which that is worst.

    `true_ups` (n, 3) are on the axes of each camera, and `covariance` (2, 2) is about east and north.
    """
    east, north, up = np.einsum("nij,nj->i", rotations, true_ups)
    tilt_rad = np.arctan2(np.hypot(east, north), up)
    axis = np.array([-north, east]) / np.hypot(east, north)
    variances, main_axes = np.linalg.eigh(covariance)
    return float(np.degrees(tilt_rad)), float(np.max(np.abs(tilt_rad * axis @ main_axes) / np.sqrt(variances)))


def _list_heights(stretch: Stretch, run: Path, flight: Flight, truth: Flight) -> tuple[Floats, Floats]:
    """(n,) the delivered and the true heights of the points."""
    heights_m = []
    true_m = []
    for file in sorted((run / "observations").glob("*.parquet")):
        points = pd.read_parquet(run / "points" / file.name, columns=["z", "quality"])
        normal = np.tile(1e-9 * np.eye(3), (len(points), 1, 1))
        right = np.zeros((len(points), 3))
        for name, seen in pd.read_parquet(file).groupby("frame_id", observed=True):
            lens, true_lens, pose = flight.cameras[name], truth.cameras[name], truth.refined_poses[name]
            sizes = (lens.width, lens.height), (true_lens.width, true_lens.height)
            rays = rays_in_ref(stretch.to_original(np.array(seen[["u", "v"]], float), *sizes), true_lens, pose.rotation)
            rays = np.nan_to_num(rays / np.linalg.norm(rays, axis=1, keepdims=True))
            across = np.eye(3) - rays[:, :, None] * rays[:, None, :]
            np.add.at(normal, seen.point, across)
            np.add.at(right, seen.point, across @ pose.centre)
        is_good = np.array(points.quality < 4) | (points.quality.min() == 4)
        heights_m.append(np.array(points.z)[is_good])
        true_m.append(np.linalg.solve(normal, right[..., None])[is_good, 2, 0])
    return np.concatenate(heights_m), np.concatenate(true_m)


def main() -> int:
    """Also writes the rows to OUT/HALF.json. Exits with 1 if over 2 % are wrong, or over 5 % stop."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--half", choices=HALVES, default="tuning", help="default: tuning")
    parser.add_argument("--only", default="", metavar="REGEX", help="the stretches whose names match")
    parser.add_argument("--jobs", type=int, default=1, help="stretches at a time; default: 1")
    parser.add_argument("--out", type=Path, default=Path("runs/blind"), help="default: runs/blind")
    parser.add_argument("--truths", type=Path, help="folder with the runs of the whole flights; default: OUT")
    options = parser.parse_args()
    truths = options.truths or options.out
    flights = HALVES[options.half]
    options.out.mkdir(parents=True, exist_ok=True)
    rows = []
    with ProcessPoolExecutor(options.jobs) as pool:
        if any(list(pool.map(partial(_map_whole_flight, truths=truths), flights))):
            parser.exit(1, f"a whole flight gave no map; see the logs in {truths}\n")
        drawn = (one for name, counts in flights.items() for one in draw_stretches(name, truths / name, *counts))
        stretches = [stretch for stretch in drawn if re.search(options.only, stretch.name)]
        print_heading(_COLUMNS)
        for row in pool.map(partial(_map_stretch, out=options.out, truths=truths), stretches):
            rows.append(row)
            print_row(_COLUMNS, {key: cell if isinstance(cell, str) else f"{cell:.2f}" for key, cell in row.items()})
    (options.out / f"{options.half}.json").write_text(json.dumps(rows, indent=1), encoding="utf-8")
    counts = Counter(row["outcome"] for row in rows)
    n_strips = sum(stretch.is_oblique_strip for stretch in stretches)
    outcomes = ", ".join(f"{counts[outcome]} {outcome}" for outcome in ("right", "hidden", "wrong", "stop"))
    print(f"\n{len(rows)} stretches, {n_strips} of them straight oblique strips: {outcomes}")
    return int(counts["wrong"] > _MOST_WRONG_SHARE * len(rows) or counts["stop"] > _MOST_STOPPED_SHARE * len(rows))


if __name__ == "__main__":
    sys.exit(main())
