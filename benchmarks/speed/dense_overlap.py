"""How the CPU time of `dense` grows with the overlap, and how good the drawn depths are.

usage: python -m benchmarks.speed.dense_overlap FOLDER [KEY=VALUE ...]

Two surveys with exact poses cover the same rectangle of the rendered town, with photos of 800 x 600. They are rendered
once, into FOLDER, and take turns. The settings go to `dense`. A depth is wrong beyond 1 %. Needs Linux.
"""

from __future__ import annotations

import shutil
import statistics
import sys
from itertools import product
from pathlib import Path

import numpy as np
from scipy.spatial.transform import Rotation

from benchmarks.simulated import dense_town
from benchmarks.support.measured import measured
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.depth.depth_files import (
    depth_map_path,
    local_sigma_path,
    read_depth_map,
    read_local_sigma,
)
from epitransfer.pipeline.example.renderer import camera_rays
from epitransfer.pipeline.example.site import enu_from_flight_axes

CAMERA = dense_town.CAMERA.resize(800, 600)
# Percent along the strips, and across them.
OVERLAPS = (65, 60), (85, 75)
SIDES_M, ABOVE_M, TRIALS = np.array([124.0, 158.0]), 55.0, 3


def plan_survey(overlaps: tuple[int, int]) -> dict[str, CameraPose]:
    """Strips to the north, with a photo in the middle of each cell of the rectangle."""
    footprint_m = ABOVE_M * np.array([CAMERA.height, CAMERA.width]) / CAMERA.fx
    steps_m = footprint_m * (1.0 - np.array(overlaps) / 100.0)
    counts = np.rint(SIDES_M / steps_m).astype(int)
    north_m, east_m = (step * (np.arange(count) - (count - 1) / 2) for step, count in zip(steps_m, counts, strict=True))
    middle = np.array([*enu_from_flight_axes(np.array([67.0, 4.0])), ABOVE_M])
    rng, poses = np.random.default_rng(0), {}
    for number, place in enumerate(product(east_m, north_m, [0.0])):
        turn = Rotation.from_rotvec(rng.normal(0.0, 0.03, 3)).as_matrix()
        poses[str(number)] = CameraPose(turn @ np.diag([1.0, -1.0, -1.0]), middle + place)
    return poses


def print_errors(run: Path, poses: dict[str, CameraPose]) -> None:
    """Of the searched and the drawn depths in every seventh map."""
    maps, columns = run / "dense" / "depth", []
    rays = camera_rays(CAMERA)[::3, ::3].reshape(-1, 3)
    for name in list(poses)[::7]:
        depth_m, sigma_m = read_depth_map(depth_map_path(maps, name))
        is_drawn = np.isnan(read_local_sigma(local_sigma_path(maps, name), depth_m.shape))
        truth_m = dense_town.SITE.cast(poses[name].centre, rays @ poses[name].rotation.T).distance
        columns.append([truth_m, *(one[::3, ::3].ravel() for one in (depth_m, sigma_m, is_drawn))])
    truth_m, depth_m, sigma_m, is_drawn = np.hstack(columns)
    error_m, is_known = np.abs(depth_m - truth_m), np.isfinite(depth_m)
    for kind, pixels in (("all", is_known), ("own", is_known & (is_drawn == 0)), ("drawn", is_known & (is_drawn > 0))):
        if pixels.any():
            share, sigmas = (error_m / truth_m)[pixels], (error_m / sigma_m)[pixels]
            is_wrong = share > dense_town.WRONG_BEYOND
            print(
                f"  {kind}: {pixels.mean():.1%} of the pixels; median error {np.median(share):.4%}; "
                f"wrong {is_wrong.mean():.2%}, of these {np.mean(sigmas[is_wrong] < 2.0):.0%} within two sigma; "
                f"within one sigma {np.mean(sigmas < 1.0):.1%}, within two {np.mean(sigmas < 2.0):.1%}"
            )


def main(folder: Path, *settings: str) -> None:
    """Prints the median time of each survey, and its errors."""
    words = [word for one in (*dense_town.EXACT, *settings) for word in ("--set", one)]
    places = {overlaps: folder / "{}-{}".format(*overlaps) for overlaps in OVERLAPS}
    seconds: dict[tuple[int, int], list[float]] = {overlaps: [] for overlaps in OVERLAPS}
    for _, (overlaps, place) in product(range(TRIALS), places.items()):
        if not place.exists():
            dense_town.render(place, plan_survey(overlaps), CAMERA)
        sources = "--photos", place / "photos", "--logs", place / "poses.csv", "--camera", place / "camera.yaml"
        command = (*dense_town.PROGRAM, "run", *sources, "--out", place / "run", "--dense", "--jobs", "1", *words)
        measured([*command, "--to", "fuse"], place / "log")
        shutil.rmtree(place / "run" / "dense", ignore_errors=True)
        seconds[overlaps].append(measured([*command, "--to", "dense"], place / "log").cpu_s)
    for overlaps, place in places.items():
        poses = plan_survey(overlaps)
        print(f"{place.name}: {len(poses)} photos, {statistics.median(seconds[overlaps]):.1f} CPU s")
        print_errors(place / "run", poses)
        for kind, share in dense_town.score_points(place / "run", poses, CAMERA).items():
            print(f"  {kind}: {share:.2%}")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), *sys.argv[2:])
