"""Are the sigmas of `depth_from_pair` honest with the values of the manual? Compares it with adjusted flights.

usage: python -m benchmarks.flights.pair_sigmas RUN [RUN ...]

Ten pairs of each finished run get their logged poses and their lens as given.
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
from scipy.spatial import cKDTree

import epitransfer
from epitransfer.pipeline.core.flight import Flight, FramePair
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.pipeline.inputs.images.reading import read_grey
from epitransfer.stages.engine.run_folder import RunFolder

_PAIRS = 10
# Of the image's width.
_SAME_PIXEL = 0.001


def _compare_pair(run: epitransfer.Run, flight: Flight, pair: FramePair) -> Floats:
    """(2, n) differences and sigmas, as shares of the depth."""
    camera = flight.cameras[pair.ref]
    images = (read_grey(flight.images[name]) for name in (pair.ref, pair.src))
    logged = (flight.logged_poses[name] for name in (pair.ref, pair.src))
    poses = (epitransfer.CameraPose(pose.rotation, pose.centre) for pose in logged)
    lens = {"sigma_focal": 0.03, "sigma_centre_px": 0.01 * camera.width, "sigma_distortion_px": 0.01 * camera.width}
    found = epitransfer.depth_from_pair(*images, camera, *poses, sigma_m=0.15, sigma_deg=1.0, **lens)
    pixels, adjusted_m, _ = run.sparse_depths(pair.ref)
    apart_px, rows = cKDTree(pixels).query(found.pixels)
    shares = np.array([found.depth_m - adjusted_m[rows], found.sigma_m]) / adjusted_m[rows]
    return np.abs(shares[:, apart_px < _SAME_PIXEL * camera.width])


def _compare_run(folder: Path) -> list[Floats]:
    run = epitransfer.open_run(folder)
    tables = {name: run.table(name) for name in ("frames", "cameras", "pairs")}
    stored = RunFolder(folder)
    images = image_files(tables["frames"], stored.facts.ingest.photo_root, stored.output_path("images"), stored.cache)
    flight = Flight.from_tables(tables, images)
    pairs = list(flight.pairs.values())
    compared = []
    for first in (np.arange(_PAIRS) + 0.5) * len(pairs) / _PAIRS:
        for pair in pairs[int(first) :]:
            try:
                compared.append(_compare_pair(run, flight, pair))
                break
            except epitransfer.EmptyResultError as error:
                print(f"{pair.pair_id}: {error.message}; the next pair takes its place")
    return compared


def _print_row(name: str, pairs: list[Floats]) -> None:
    difference, sigma = np.hstack(pairs)
    print(
        f"{name}: {len(pairs)} pairs, {len(sigma)} depths; median difference {np.median(difference):.1%}, median sigma "
        f"{np.median(sigma):.1%}; within one sigma {np.mean(difference < sigma):.0%}, two "
        f"{np.mean(difference < 2.0 * sigma):.1%}"
    )


def main() -> None:
    """Prints a row for each run, and one for all."""
    every = []
    for folder in map(Path, sys.argv[1:]):
        pairs = _compare_run(folder)
        _print_row(folder.name, pairs)
        every += pairs
    _print_row("all", every)


if __name__ == "__main__":
    main()
