"""CPU time per photo and peak memory of `dense` on a finished run that is repeated side by side.

usage: python -m benchmarks.speed.dense_scaling RUN MAX_IMAGE_PX COPIES [COPIES ...]

Only the tables are copied, so no other stage has to run. The first line includes loading the compiled code.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from pipeline.engine.executors import SerialExecutor, keep_freed_memory
from pipeline.engine.progress import ProgressReporter
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.runner import peak_memory_mib
from pipeline.engine.stage import Context
from pipeline.engine.tables import read_table, write_table
from stages.runs.registry import STAGES
from stages.runs.settings import DenseConfig
from stages.runs.workflow import stored_configuration

APART_M, APART_NS = 300.0, 3600 * 10**9
# Few sparse depths are enough, and keep the copies small.
DEPTHS_PER_COPY = 40_000


def moved(table: pa.Table, copy: int) -> pa.Table:
    """The rows with other names, at another place and time."""
    for k, field in enumerate(table.schema):
        column = table.column(k)
        if field.name.endswith(("frame_id", "pair_id")):
            column = pc.replace_substring_regex(column, "^(.+)$", rf"{copy}-\1")
        elif field.name == "east_m":
            column = pc.add(column, copy * APART_M)
        elif field.name == "time":
            column = pc.add(column, pa.scalar(copy * APART_NS, pa.duration("ns")))
        table = table.set_column(k, field, column)
    return table


def repeat_run(run: Path, target: Path, copies: int) -> None:
    """Writes the inputs of dense."""
    for name in ("manifest.json", "refined_cameras.parquet"):
        shutil.copy(run / name, target)
    for name in ("frames", "poses", "pose_covariances", "pairs"):
        table = read_table(run / f"{name}.parquet", name)
        write_table(target / f"{name}.parquet", pa.concat_tables(moved(table, copy) for copy in range(copies)))
    depths = read_table(run / "depths", "depths")
    depths = depths.take(np.arange(0, len(depths), 1 + len(depths) // DEPTHS_PER_COPY))
    (target / "depths").mkdir()
    for copy in range(copies):
        write_table(target / "depths" / f"{copy}.parquet", moved(depths, copy))


def main(run: Path, side_px: int, *sizes: int) -> None:
    """Prints one line per size."""
    keep_freed_memory()
    for copies in sizes:
        with tempfile.TemporaryDirectory(dir=run.parent) as place:
            folder, stage = RunFolder(Path(place)), STAGES["dense"]
            repeat_run(run, folder.root, copies)
            settings, start = stored_configuration(folder), time.process_time()
            context = Context(stage, folder, settings, SerialExecutor(), ProgressReporter(), folder.root)
            summary = stage.run(DenseConfig(max_image_px=side_px), context)
            each_s = (time.process_time() - start) / context.items["total"]
            print(f"{each_s:.3f} s per photo, {peak_memory_mib()} MiB: {summary}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
