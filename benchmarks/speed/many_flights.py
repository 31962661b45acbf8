"""Time and memory of `collect` for 200 flights of 100,000 points each.

    python -m benchmarks.speed.many_flights RUN FOLDER

The flights repeat the points of RUN. FOLDER must be new, and takes about 3 GB.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path
from statistics import median

import numpy as np
import pyarrow as pa

from benchmarks.support.measured import measured
from epitransfer.pipeline.core.points.geoparquet import coordinates, tile_table, write_dataset
from epitransfer.stages.engine.results import open_points

_FLIGHTS, _POINTS, _TRIALS = 200, 100_000, 3


def main(run: Path, folder: Path) -> None:
    """Prints the figures."""
    points, rng = open_points(run), np.random.default_rng(0)
    table = pa.concat_tables(points.tables()).take(rng.integers(points.rows, size=_POINTS)).drop_columns("flight_id")
    xyz = coordinates(table) + rng.normal(size=(_POINTS, 3))
    table = tile_table(
        dict(zip(table.column_names, table.columns, strict=True)) | dict(zip("xyz", xyz.T, strict=True)), "tile"
    )
    runs = [folder / f"flight{number}" for number in range(_FLIGHTS + _TRIALS)]
    for one in runs:
        (one / "points").mkdir(parents=True)
        write_dataset(one / "points", [table], points.crs, label=replace(points.label, flight_id=one.name))
    collect = [Path(sys.executable).with_name("epitransfer"), "collect", "--to"]
    whole = measured([*collect, folder / "dataset", *runs[:_FLIGHTS]], folder / "log")
    print(f"{_FLIGHTS} flights: {whole.cpu_s:.0f} CPU seconds, {whole.memory_mib:.0f} MiB")
    ratios = []
    for one in runs[_FLIGHTS:]:
        added, alone = (measured([*collect, to, one], folder / "log") for to in (folder / "dataset", one / "alone"))
        ratios.append(added.cpu_s / alone.cpu_s)
    print(f"one more takes {median(ratios):.2f} times as long as alone")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
