"""One connected survey of a growing size: time per photo, memory of the largest process, and the error of the map.

The photos of 800 x 600 are rendered once, and kept in FOLDER. They look down on a square of hills, with 75 % overlap
along the strips and 65 % across. The compass is wrong, so all photos are oriented. Two processes map them.
With --bare, they have no positions and attitudes, and the cameras are compared with the truth after a similarity.
With --chain, the run adds dense points and the files of `benchmarks.speed.chain`, and the disk is watched.
With --megapixels, the photos are rendered at 2000 x 1500, then enlarged to that size, with new sensor noise.
"""

from __future__ import annotations

import argparse
import json
import resource
import shutil
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq

from benchmarks.flights.without_positions import fit_similarity, write_bare_copy
from benchmarks.speed.chain import CHAIN, list_files
from benchmarks.speed.estimates import estimate_run, folder_megabytes, measure_disk
from epitransfer.pipeline.core.flight import camera_poses_from_table, numpy_columns
from epitransfer.pipeline.core.workers.executors import local_executor
from epitransfer.pipeline.example.example import SyntheticFlight, logged_pose, new_folder
from epitransfer.pipeline.example.flight import ALL_ERRORS, FORWARD, Trajectory, frame_id
from epitransfer.pipeline.example.photos import save_photo
from epitransfer.pipeline.example.renderer import CAMERA, Renderer, Shader, add_sensor_noise, camera_rays
from epitransfer.pipeline.example.site import COMPOUND_CRS, UNDULATION_M, Hill, Site, Terrain, grid_from_enu

ABOVE_M, STEP_M, BESIDE_M, INTERVAL_S = 60.0, 16.0, 30.0, 2.0
HILLS, COMPASS_SIGMA_DEG, SEED = 20, 20.0, 7
SETTINGS = ("ingest.height_datum=navd88", f"ingest.geoid={UNDULATION_M}", f"ingest.crs={COMPOUND_CRS}")
_LARGEST_RENDERED_PX = (2000, 1500)


def make_survey(photos: int) -> tuple[Site, Trajectory]:
    """A square of hills, and strips to the north and back that cover it."""
    rng, side_m = np.random.default_rng(SEED), np.sqrt(photos * STEP_M * BESIDE_M)
    per_strip = round(side_m / STEP_M)
    strip, step = np.divmod(np.arange(photos), per_strip)
    is_back = strip % 2 == 1
    north_m = STEP_M * np.where(is_back, per_strip - 1 - step, step)
    centres_m = np.column_stack([BESIDE_M * strip, north_m, np.full(photos, ABOVE_M)])
    angles_deg = np.column_stack([180.0 * is_back, np.full(photos, -89.0), np.zeros(photos)])
    poses = Trajectory(
        time_s=INTERVAL_S * (np.arange(photos) + 3 * strip),
        leg=(FORWARD,) * photos,
        centre_in_enu_m=centres_m + rng.normal(0.0, 0.3, (photos, 3)),
        angles_rad=np.radians(angles_deg + rng.normal(0.0, (1.0, 0.2, 0.0), (photos, 3))),
        velocity_m_s=np.outer(np.where(is_back, -1.0, 1.0), (0.0, STEP_M / INTERVAL_S, 0.0)),
    )
    hills = (Hill(*rng.uniform(0.0, side_m, 2), rng.uniform(-3.0, 3.0), 0.12 * side_m) for _ in range(HILLS))
    site = Site.from_seed(SEED)
    return replace(site, terrain=Terrain(tuple(hills)), solids=(), control_in_enu_m=np.empty((0, 3))), poses


def write_photos(folder: Path, site: Site, poses: Trajectory, megapixels: float | None = None) -> None:
    """Renders the survey into `folder`/photos."""
    unit_px = round(np.sqrt(1e6 * megapixels / 12.0)) if megapixels else 200
    with new_folder(folder) as beside:
        flight = SyntheticFlight.simulate(beside, site, CAMERA.resize(4 * unit_px, 3 * unit_px), poses, ALL_ERRORS)
        flight = replace(flight, noise=replace(flight.noise, common_yaw_deg=COMPASS_SIGMA_DEG))
        (beside / "photos").mkdir()
        with local_executor(2) as executor:
            list(executor.map(partial(_render, flight), (range(first, len(poses), 2) for first in range(2))))


def _render(flight: SyntheticFlight, frames: range) -> None:
    size, poses = (flight.camera.width, flight.camera.height), flight.true_poses
    small = flight.camera.resize(*min(size, _LARGEST_RENDERED_PX))
    renderer = Renderer(small, camera_rays(small), Shader.from_site(flight.site))
    for index in frames:
        motion_m = flight.row_motion_m[index] * size[1] / small.height
        picture, _ = renderer.render(poses.rotation_enu_from_cam[index], poses.centre_in_enu_m[index], motion_m)
        photo = add_sensor_noise(cv2.resize(picture, size), np.random.default_rng([flight.site.seed, 6, index]))
        pose = logged_pose(flight.site, flight.logged, index)
        save_photo(flight.folder / "photos" / f"{frame_id(index)}.JPG", photo, flight.calibration, pose)


def measure_height_errors(run: Path, site: Site) -> tuple[float, float]:
    """The median error of the points' heights, which all share, and their median distance from it, m."""
    xyz = numpy_columns(pq.read_table(sorted((run / "points").rglob("*.parquet")), columns=[*"xyz"]), "xyz")[::50]
    # Newton's method, with the slopes at the origin.
    origin, east, north = grid_from_enu(site.frame, np.eye(3, k=-1))[:, :2]
    enu_m = np.zeros((len(xyz), 3))
    for _ in range(3):
        missed = xyz[:, :2] - grid_from_enu(site.frame, enu_m)[:, :2]
        enu_m[:, :2] += missed @ np.linalg.inv([east - origin, north - origin])
    enu_m[:, 2] = site.terrain.height(enu_m[:, 0], enu_m[:, 1])
    errors_m = xyz[:, 2] - grid_from_enu(site.frame, enu_m)[:, 2]
    common_m = float(np.median(errors_m))
    return common_m, float(np.median(np.abs(errors_m - common_m)))


def measure_shape_error(run: Path, poses: Trajectory) -> float:
    """The RMS distance of the cameras from the true ones after a similarity, m."""
    found = camera_poses_from_table(pq.read_table(run / "poses.parquet"))
    truth = {frame_id(k): centre for k, centre in enumerate(poses.centre_in_enu_m)}
    return fit_similarity({name: pose.centre for name, pose in found.items()}, truth)[1]


def main(
    folder: Path, numbers: list[int], *, is_bare: bool = False, is_chain: bool = False, megapixels: float | None = None
) -> None:
    """Prints a table per number of photos."""
    for photos in numbers:
        (site, poses), place = make_survey(photos), folder / (f"{photos}x{megapixels:g}" if megapixels else str(photos))
        if not place.exists():
            write_photos(place, site, poses, megapixels)
        shutil.rmtree(run := place / "run", ignore_errors=True)
        given = (write_bare_copy(place, place / "bare") if is_bare else place) / "photos"
        command = [sys.executable, "-m", "epitransfer", "run", "--photos", given, "--out", run, "--jobs=2"]
        if is_chain:
            command += ["--dense", f"--set=export.files={list_files(CHAIN)}"]
        cost, megabytes = measure_disk([*command, *(f"--set={setting}" for setting in SETTINGS if not is_bare)], run)
        records = json.loads((run / "manifest.json").read_text(encoding="utf-8"))["stages"]
        print(f"\n{photos} photos, in parts of {records['depth']['facts']['parts']}")
        if is_chain:
            estimate = estimate_run(given)
            print(f"MB at most: {megabytes:.0f}, estimated {estimate['export_megabytes']}")
            print(f"MB at the end: {folder_megabytes(run):.0f}")
        if is_bare:
            print(f"cameras: {measure_shape_error(run, poses):.2f} m off")
        else:
            print("heights: {:+.2f} m in common, {:.2f} m within the map".format(*measure_height_errors(run, site)))
        print("| stage | ms per photo | of these, serial | MiB of the largest process |\n|---|---|---|---|")
        for name, record in records.items():
            whole, serial = (1e3 * one / photos for one in (record["seconds"], record["timing"]["serial_seconds"]))
            print(f"| {name} | {whole:.0f} | {serial:.0f} | {record['peak_memory_mib']:.0f} |")
        largest_mib = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 1024
        print(f"| whole command | {1e3 * cost.wall_s / photos:.0f} | | {largest_mib:.0f} |")
        print(f"| its CPU time | {1e3 * cost.cpu_s / photos:.0f} | | |", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("photos", type=int, nargs="+")
    parser.add_argument("--bare", action="store_true")
    parser.add_argument("--chain", action="store_true")
    parser.add_argument("--megapixels", type=float)
    given = parser.parse_args()
    main(given.folder, given.photos, is_bare=given.bare, is_chain=given.chain, megapixels=given.megapixels)
