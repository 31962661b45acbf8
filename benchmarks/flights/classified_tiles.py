"""The classes of real LiDAR tiles, beside those of their publishers.

usage: python -m benchmarks.flights.classified_tiles FOLDER

`make data FLIGHTS=tiles` fetches the tiles. The returns take the place of dense points: without their classes, their
order and their intensity. Adjoining tiles are classified together. FOLDER keeps their surface and their terrain.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import laspy
import numpy as np
import pyarrow as pa

from benchmarks.flights.flight_data import CACHE
from epitransfer.pipeline.core.geometry.arrays import Bools, Ints
from epitransfer.pipeline.core.points.class_codes import VEGETATION, PointClass
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import build_classes
from epitransfer.pipeline.products.classes.options import CLASS_OPTIONS, ClassOptions
from epitransfer.pipeline.products.rasters.array_store import ArrayStore
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.rasters.terrain import build_terrain
from tests.support.files.point_files import synthetic_columns, write_points

_SIGMA_M = 0.03
# The tiles of each site, by a part of their names; and whether the limits were set on each.
SITES = {
    "town": {
        "77050_627755": True,
        "77050_627760": True,
        "77055_627755": True,
        "77055_627760": False,
        "77060_627755": False,
        "77060_627760": False,
    },
    "village": {"870000_6618000": False},
    "delft_west": {"ahn3_cropped_1": True},
    "delft_east": {"ahn3_cropped_2": False},
}
_SCORED = {"ground": (PointClass.GROUND,), "building": (PointClass.BUILDING,), "vegetation": VEGETATION}


def _read_returns(tiles: Sequence[str]) -> dict[str, object]:
    """The columns of points. `n_pairs` carries the publisher's class, and `n_frames` the number of the tile."""
    scans = [laspy.read(next((CACHE / "tiles").glob(f"*{tile}*"))) for tile in tiles]
    counts = [len(scan.points) for scan in scans]

    def join(name: str) -> Ints:
        return np.concatenate([getattr(scan, name, np.zeros(len(scan.points))) for scan in scans])

    columns = synthetic_columns(sum(counts)) | {axis: join(axis) for axis in "xyz"}
    for name in ("red", "green", "blue"):
        values = join(name)
        columns[name] = (values // 256 if values.max() > 255 else values).astype(np.uint8)
    columns["sigma_local_m"] = columns["sigma_z_m"] = np.full(sum(counts), _SIGMA_M, np.float32)
    columns["quality"] = np.ones(sum(counts), np.uint8)
    columns["n_pairs"] = join("classification").astype(np.int64)
    columns["n_frames"] = np.repeat(np.arange(len(scans)), counts)
    return columns


def classify_site(site: str, folder: Path, options: ClassOptions = CLASS_OPTIONS) -> tuple[pa.Table, Ints]:
    """The returns of a site, and the classes that they get."""
    work, terrain = Work(), folder / "terrain"
    if not terrain.exists():
        write_points(folder / "points", _read_returns([*SITES[site]]))
        model = build_terrain(PointDataset(folder / "points"), work)
        terrain.mkdir()
        model.save(terrain)
    points = PointDataset(folder / "points")
    surface = Surface.build(points, work, ArrayStore((folder / "surface",)))
    table = pa.concat_tables(points.tables())
    with TemporaryDirectory(dir=folder) as name:
        classes = build_classes(surface, terrain, Path(name), work, options=options)
        return table, classes.classify(table)[0]


def score_classes(true: Ints, found: Ints) -> dict[str, float]:
    """The F1 score of each group of classes; NaN if the truth lacks it."""
    return {name: _score_f1(np.isin(true, codes), np.isin(found, codes)) for name, codes in _SCORED.items()}


def _score_f1(is_true: Bools, is_found: Bools) -> float:
    return 2.0 * np.sum(is_true & is_found) / (is_true.sum() + is_found.sum()) if is_true.any() else np.nan


def main() -> None:
    """Prints two rows for each site and half: of all returns, and of those that the publisher has classified."""
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print("| F1 | limits set on it | returns |", " | ".join(_SCORED), "|\n" + "|---" * 6 + "|")
    for site, tiles in SITES.items():
        table, found = classify_site(site, Path(sys.argv[1], site))
        true = table["n_pairs"].to_numpy()
        is_tuning = np.array([*tiles.values()])[table["n_frames"].to_numpy()]
        for half, in_half in (("yes", is_tuning), ("no", ~is_tuning)):
            for returns, rows in (("all", in_half), ("classified", in_half & (true != PointClass.OTHER))):
                if rows.any():
                    scores = score_classes(true[rows], found[rows]).values()
                    cells = ("" if np.isnan(score) else f"{score:.3f}" for score in scores)
                    print(f"| {site} | {half} | {returns} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
