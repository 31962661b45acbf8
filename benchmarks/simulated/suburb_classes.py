"""The classes of the dense points of rendered suburbs, and their footprints, against the truth.

usage: python -m benchmarks.simulated.suburb_classes FOLDER SEED...

Each suburb is rendered and mapped once, into FOLDER. Seed 0 was used for tuning.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pyogrio
import shapely

from epitransfer.pipeline.core.geometry.arrays import Ints
from epitransfer.pipeline.core.points.class_codes import PointClass
from tests.support.flights import epitransfer
from tests.support.scenes.suburb import build_suburb, label_points, list_plans, write_suburb

SCORED = (PointClass.GROUND, PointClass.BUILDING, PointClass.HIGH_VEGETATION)
HEADER = "| F1 | points | ground | building | high vegetation |\n" + "|---" * 5 + "|"


def describe_scores(name: str, true: Ints, found: Ints) -> str:
    """A row with the F1 score of each class that the truth has."""
    scores = []
    for one in SCORED:
        is_true, is_found = true == one, found == one
        score = 2.0 * np.sum(is_true & is_found) / max(is_true.sum() + is_found.sum(), 1)
        scores.append(f"{score:.3f}" if is_true.any() else "")
    return f"| {name} | {len(true):,} | {' | '.join(scores)} |"


def score_suburb(folder: Path, seed: int) -> tuple[Ints, list[float], int]:
    """The true and the found classes (2, n); the best intersection over union of each house; the other footprints."""
    site, run = build_suburb(seed), folder / "run"
    if not folder.exists():
        epitransfer("run", *write_suburb(site, folder), "--out", run, "--dense", "--to", "dense").check_returncode()
    # The limits of the classes are in no key.
    shutil.rmtree(run / "products" / "classes", ignore_errors=True)
    for product, name in (("dense", "points.parquet"), ("buildings", "buildings.gpkg")):
        epitransfer("export", run, "--product", product, "--to", folder / name, "--overwrite").check_returncode()
    table = pq.read_table(folder / "points.parquet", columns=["x", "y", "z", "frame_id", "classification"])
    found = shapely.from_wkb(pyogrio.raw.read(folder / "buildings.gpkg")[2])
    plans = np.array(list_plans(site))[:, None]
    overlaps = shapely.area(shapely.intersection(plans, found)) / shapely.area(shapely.union(plans, found))
    classes = np.array([label_points(site, table), table["classification"].to_numpy()])
    return classes, overlaps.max(axis=1).tolist(), int(np.sum(overlaps.max(axis=0) == 0.0))


def main() -> None:
    """Prints one row for each suburb, one for all, and a line on the footprints."""
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    seeds = sys.argv[2:]
    scores = [score_suburb(Path(sys.argv[1], f"town{seed}"), int(seed)) for seed in seeds]
    classes, overlaps, others = zip(*scores, strict=True)
    print(HEADER)
    for name, pairs in zip([*seeds, "all"], [*classes, np.hstack(classes)], strict=True):
        print(describe_scores(name, *pairs))
    shares = np.hstack(overlaps)
    print(
        f"{np.sum(shares > 0.5)} of {len(shares)} houses have a footprint with an intersection over union above 0.5; "
        f"its median is {np.median(shares):.2f}. {sum(others)} footprints are on no house"
    )


if __name__ == "__main__":
    main()
