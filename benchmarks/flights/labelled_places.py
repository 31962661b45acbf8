"""The classes of three flights at 300 model-labelled places.

usage: python -m benchmarks.flights.labelled_places RUN...

Each RUN is named as its flight, and has dense points. The places of `labelled_places.csv` were drawn at random where
the orthophoto has a pixel and the surface a height. A language model labelled them from chips of the orthophoto, 14 m
wide. Grass, reeds and crops count as ground, and all shrubs and trees as class 5. The western half of each flight
was used for tuning. The places are in the run's own CRS, so they fit only while its adjustment stays the same.
"""

from __future__ import annotations

import csv
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import rasterio

from epitransfer.pipeline.core.points.class_codes import VEGETATION, PointClass
from tests.support.flights import epitransfer


def compare_places(run: Path) -> list[tuple[str, int, int]]:
    """The half, the label and the class of each place of a flight."""
    with Path(__file__).with_suffix(".csv").open(encoding="utf-8") as file:
        rows = [row for row in csv.DictReader(file) if row["flight"] == run.name]
    with TemporaryDirectory() as folder:
        raster = Path(folder, "classes.tif")
        epitransfer("export", run, "--product", "classes", "--to", raster, "--jobs", 1).check_returncode()
        with rasterio.open(raster) as file:
            found = np.ravel(list(file.sample((float(row["x"]), float(row["y"])) for row in rows)))
    found[np.isin(found, VEGETATION)] = PointClass.HIGH_VEGETATION
    return [(row["half"], int(row["label"]), int(one)) for row, one in zip(rows, found, strict=True)]


def count_right(places: list[tuple[str, int, int]]) -> str:
    """As a cell of the table."""
    return f"{sum(label == found for _, label, found in places)} of {len(places)}"


def main() -> None:
    """Prints one row for each flight, and one for each label."""
    groups = {Path(run).name: compare_places(Path(run)) for run in sys.argv[1:]}
    everywhere = [place for places in groups.values() for place in places]
    groups["all"] = everywhere
    groups |= {one.label: [place for place in everywhere if place[1] == one] for one in PointClass}
    print("| right | whole | eastern half |\n|---|---|---|")
    for name, places in groups.items():
        if places:
            print(f"| {name} | {count_right(places)} | {count_right([one for one in places if one[0] == 'east'])} |")


if __name__ == "__main__":
    main()
