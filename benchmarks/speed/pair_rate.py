"""Pairs per second at 640 x 480, and what a second process gains.

usage: python -m benchmarks.speed.pair_rate WORK [--program COMMAND]

The photos are those of `sheffield` (`make data`), reduced. The rate is the number of pairs over the wall time of the
stages: once of match and depth, which go from images and poses to depths, and once of all stages up to depth.
"""

from __future__ import annotations

import argparse
import json
import shlex
import sys
from pathlib import Path

import pyarrow.parquet as pq
from PIL import Image

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.flights_table import run_afresh


def main() -> None:
    """Prints one line for each number of processes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work", type=Path)
    parser.add_argument("--program", type=shlex.split, default=[str(Path(sys.executable).with_name("epitransfer"))])
    parser.add_argument("--jobs", type=int, nargs="+", default=[1, 2])
    options = parser.parse_args()
    photos, run = options.work / "photos", options.work / "run"
    photos.mkdir(parents=True, exist_ok=True)
    for file in sorted((CACHE / "sheffield" / "photos").iterdir()):
        with Image.open(file) as image:
            tags = {name: image.info[name] for name in ("exif", "xmp") if name in image.info}
            image.resize((640, 480), Image.Resampling.LANCZOS).save(photos / file.name, quality=95, **tags)
    command = [*options.program, "run", "--photos", photos, "--to", "depth", "--set", "ingest.height_datum=ellipsoid"]
    for jobs in options.jobs:
        run_afresh(command, run, jobs)
        seconds = {
            name: one["seconds"] for name, one in json.loads((run / "manifest.json").read_bytes())["stages"].items()
        }
        pairs = sum(pq.read_table(run / "pairs.parquet")["selected"].to_pylist())
        rates = pairs / (seconds["match"] + seconds["depth"]), pairs / sum(seconds.values())
        print(
            f"--jobs {jobs}: {pairs} pairs, {rates[0]:.0f} per second in match and depth, {rates[1]:.0f} in all stages"
        )


if __name__ == "__main__":
    main()
