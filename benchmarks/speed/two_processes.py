"""How much faster two processes are than one, by stage and for the whole command. Run it on an idle machine.

The cores in use are CPU time over wall time. Unlike the ratio, they hardly depend on a change of the machine's speed.

usage: python -m benchmarks.speed.two_processes ARGUMENTS OF RUN    for example: workflows/public/weedon.toml --to fuse
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.support.measured import measured
from epitransfer.pipeline.products.exports.records import ExportRecords

_SIDE_BY_SIDE = ("terrain", "classes", "orthophoto", "mesh", "report")


def read_timings(run: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    """Those of the stages and of the exports by their names, each with its `seconds`."""
    records = json.loads((run / "manifest.json").read_text(encoding="utf-8"))["stages"]
    stages = {name: {"seconds": record["seconds"], **record["timing"]} for name, record in records.items()}
    exports = ExportRecords(run).read().items()
    return stages, {os.path.relpath(path, run / "exports"): one.timing for path, one in exports if one.timing}


def seconds(arguments: list[str], jobs: int) -> dict[str, float]:
    """Wall times of a new run."""
    with TemporaryDirectory() as folder:
        run = Path(folder, "run")
        command = [sys.executable, "-m", "epitransfer", "run", *arguments, "--out", run, "--jobs", str(jobs)]
        cost = measured(command, run.with_suffix(".log"))
        print(f"--jobs {jobs}: {cost.cpu_s:.0f} s of CPU time, {cost.cpu_s / cost.wall_s:.2f} cores in use")
        stages = {name: one["seconds"] for name, one in read_timings(run)[0].items() if name not in _SIDE_BY_SIDE}
    return {**stages, "start, products, exports": cost.wall_s - sum(stages.values()), "whole command": cost.wall_s}


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    # The first run must not pay for compiling.
    subprocess.run(
        [sys.executable, "-c", "from epitransfer.stages.commands import workers; workers.compile_all()"], check=True
    )
    one, two = (seconds(sys.argv[1:], jobs) for jobs in (1, 2))
    print("| | one process, s | two, s | ratio |\n|---|---|---|---|")
    for name, one_s in one.items():
        print(f"| {name} | {one_s:.1f} | {two[name]:.1f} | {one_s / two[name]:.2f} |")
