"""The depth maps of a run beside the truth of the example flight, or beside measured depth images.

usage: python -m benchmarks.simulated.dense_truth RUN EXAMPLE
       python -m benchmarks.simulated.dense_truth RUN DEPTH_IMAGES UNITS_PER_M

The example counts the pixels within range that a second photo sees, outlines included. Depth images count every
measured pixel, beside the nearest pixel of the map. The errors of the reference are in no sigma.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import cameras_from_table
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.depth.depth_files import depth_map_path, read_depth_map, sample_depth_map
from tests.support.truth.flight_truth import FlightTruth, facts

# Every so many pixels of the example are compared; odd, so that it does not follow a pattern of the maps.
STEP = 7
VISIBLE_SHARE = 0.02


def look_up(run: Path, name: str, pixels: Floats, shape: tuple[int, ...]) -> Floats:
    """Depths and sigmas (2, n) at pixels of a photo with this shape."""
    path = depth_map_path(run / "dense" / "depth", name)
    return sample_depth_map(path, pixels, shape[::-1]) if path.exists() else np.full((2, len(pixels)), np.nan)


def example_rows(run: Path, example: Path) -> Iterator[tuple[str, Floats]]:
    """The leg of each photo, and truth, depth and sigma (3, n)."""
    truth, range_m = FlightTruth.of(example), facts(run, "pair")["distances"]["farthest_m"]
    (camera,) = cameras_from_table(read_table(run / "refined_cameras.parquet", "refined_cameras")).values()
    shape = read_depth_map(next((run / "dense" / "depth").glob("*.tif")))[0].shape
    camera, size = camera.resize(*shape[::-1]), shape[::-1]
    maps = {name: cv2.resize(np.load(truth.folder / "depth" / f"{name}.npz")["depth_m"], size) for name in truth.poses}
    pixels = np.mgrid[STEP // 2 : size[0] : STEP, STEP // 2 : size[1] : STEP].reshape(2, -1).T
    rays = camera.rays(pixels)
    for name, pose in truth.poses.items():
        depth = maps[name][pixels[:, 1], pixels[:, 0]]
        near = np.flatnonzero(depth * np.linalg.norm(rays, axis=1) <= range_m)
        points, seen = (rays[near] * depth[near, None]) @ pose.rotation.T + pose.centre, np.zeros(len(near), bool)
        for other in maps.keys() - {name}:
            rows = np.flatnonzero(~seen)
            in_cam = (points[rows] - truth.poses[other].centre) @ truth.poses[other].rotation
            at = camera.project(in_cam)
            inside = camera.contains(at)
            u, v = np.round(at[inside]).astype(int).T
            seen[rows[inside]] = np.abs(maps[other][v, u] / in_cam[inside, 2] - 1.0) < VISIBLE_SHARE
        yield pose.leg, np.vstack([depth[near[seen]], look_up(run, name, pixels[near[seen]], shape)])


def measured_rows(run: Path, folder: Path, units_per_m: float) -> Iterator[tuple[str, Floats]]:
    """As `example_rows`, for depth images with the names of the photos."""
    for path in sorted(folder.glob("*.png")):
        image = cv2.imread(str(path), cv2.IMREAD_UNCHANGED)
        found = look_up(run, path.stem, np.argwhere(image)[:, ::-1], image.shape)
        yield "all", np.vstack([image[image > 0] / units_per_m, found])


def print_table(rows: list[tuple[str, Floats]]) -> None:
    """One line for all photos, and one per leg."""
    everything = np.hstack([values for _, values in rows])
    scale = np.nanmedian(everything[1] / everything[0])
    print(f"common scale {scale:.4f}; * without it")
    print(f"{'':10}{'maps':>8}{'filled':>8}{'AbsRel':>8}{'median*':>9}{'> 2 %*':>8}{'1 sigma':>9}{'2 sigma':>9}")
    for group in dict.fromkeys(["all", *(leg for leg, _ in rows)]):
        photos = [values for leg, values in rows if group in ("all", leg)]
        maps, values = sum(np.isfinite(one[1]).any() for one in photos), np.hstack(photos)
        truth, depth, sigma = values[:, np.isfinite(values[1])]
        error, shape_error = np.abs(depth - truth), np.abs(depth / scale / truth - 1.0)
        print(
            f"{group:10}{f'{maps}/{len(photos)}':>8}{len(truth) / values.shape[1]:8.1%}{np.mean(error / truth):8.4f}"
            f"{np.median(shape_error):9.3%}{np.mean(shape_error > 0.02):8.2%}"
            f"{np.mean(error <= sigma):9.1%}{np.mean(error <= 2.0 * sigma):9.1%}"
        )


if __name__ == "__main__":
    match sys.argv[1:]:
        case [run, example]:
            print_table(list(example_rows(Path(run), Path(example))))
        case [run, images, units]:
            print_table(list(measured_rows(Path(run), Path(images), float(units))))
        case _:
            sys.exit(__doc__)
