"""Maps all bands of a multispectral card, and its green band alone: how far the bands lie apart, and the CPU time.

The distances come from OpenCV's template matching on the finished map, which shares no code with the export.
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
from itertools import combinations
from pathlib import Path

import cv2
import numpy as np
import rasterio

from benchmarks.flights.flight_data import CACHE
from epitransfer.pipeline.core.geometry.arrays import Floats, Singles

_BLOCK_PX, _REACH_PX = 96, 8
# Below this correlation, a block shows other edges in the two bands.
_LEAST_CORRELATION = 0.5


def measure_distances(one: Singles, other: Singles) -> Floats:
    """The distances in px between the edges of two bands, in each block where both have the same edges."""
    first, second = (
        np.sqrt(np.hypot(*np.gradient(cv2.GaussianBlur(np.log(np.maximum(band, 1e-9)), (0, 0), 1.0))))
        for band in (one, other)
    )
    size, distances = _BLOCK_PX + 2 * _REACH_PX, []
    for top, left in np.mgrid[: len(one) - size : _BLOCK_PX, : one.shape[1] - size : _BLOCK_PX].reshape(2, -1).T:
        block, around = (edges[top : top + size, left : left + size] for edges in (first, second))
        if np.isfinite(block + around).all():
            scores = cv2.matchTemplate(around, block[_REACH_PX:-_REACH_PX, _REACH_PX:-_REACH_PX], cv2.TM_CCOEFF_NORMED)
            scores = cv2.resize(scores, None, fx=21, fy=21, interpolation=cv2.INTER_LANCZOS4)
            _, best, _, place = cv2.minMaxLoc(scores)
            if best > _LEAST_CORRELATION:
                distances.append(np.hypot(*((np.array(place) - 10) / 21 - _REACH_PX)))
    return np.array(distances)


def _map_bands(photos: str, out: Path) -> float:
    """From the card to OUT.tif; returns the CPU time in s."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    export = ("export", out, "--product", "bands", "--to", out.with_suffix(".tif"))
    for command in (("run", "--photos", photos, "--out", out), export):
        subprocess.run([sys.executable, "-m", "epitransfer", *command, "--jobs", "1"], check=True)
    return float(sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before)


def main() -> None:
    """Prints the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a new folder")
    parser.add_argument("--photos", default=str(CACHE / "garfield" / "photos"))
    parser.add_argument("--green", default="*_GRE.TIF", help="the names of the green photos")
    options = parser.parse_args()
    options.out.mkdir(parents=True)
    one_s = _map_bands(f"{options.photos}/{options.green}", options.out / "green")
    all_s = _map_bands(options.photos, options.out / "all")
    print(f"CPU time: {one_s:.1f} s for green, {all_s:.1f} s for the whole card, {all_s / one_s:.2f} times as much")
    with rasterio.open(options.out / "all.tif") as file:
        for (a, one), (b, other) in combinations(zip(file.descriptions, file.read(), strict=True), 2):
            found = measure_distances(one, other)
            median, most = np.quantile(found, (0.5, 0.9))
            print(f"{a} to {b}: median {median:.2f} px, 90 % {most:.2f} px, {len(found)} blocks")


if __name__ == "__main__":
    main()
