"""How much faster two processes are than one, by stage and for the whole command. Run it on an idle machine.

The cores in use are CPU time over wall time. Unlike the ratio, they hardly depend on a change of the machine's speed.

usage: python -m benchmarks.speed.two_processes ARGUMENTS OF RUN      for example: workflows/weedon.toml --to fuse
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.support.measured import measured
from pipeline.exports.records import ExportRecords


def predict_exports(timings: Sequence[Mapping[str, Any]], cores: str) -> float:
    """The seconds of all exports. Some run beside the others, but they share the workers and the main process."""
    lanes = [[one for one in timings if one["is_beside"] == is_beside] for is_beside in (False, True)]
    alone_s = [sum(one["seconds_by_cores"][cores] for one in lane) for lane in lanes]
    shared_s = [sum(one["seconds"] - one["serial_seconds"] for one in lane) / int(cores) for lane in lanes]
    work_s = sum(one["seconds"] for one in timings) / int(cores)
    serial_s = sum(one["serial_seconds"] for one in timings)
    return float(max(alone_s[0] + shared_s[1], alone_s[1] + shared_s[0], work_s, serial_s))


def read_timings(run: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    """Those of the stages and of the exports by their names, each with its `seconds`."""
    records = json.loads((run / "manifest.json").read_text(encoding="utf-8"))["stages"]
    stages = {name: {"seconds": record["seconds"], **record["timing"]} for name, record in records.items()}
    exports = ExportRecords(run).read().items()
    return stages, {os.path.relpath(path, run / "exports"): one.timing for path, one in exports if one.timing}


def print_prediction(run: Path, wall_s: float) -> None:
    """For a run that took so long in one process."""
    stages, exports = read_timings(run)
    outside_s = wall_s - sum(one["seconds"] for one in (stages | exports).values())
    for cores in ("2", "16"):
        stages_s = sum(one["seconds_by_cores"][cores] for one in stages.values())
        predicted_s = outside_s + stages_s + predict_exports([*exports.values()], cores)
        print(f"its records predict {wall_s / predicted_s:.2f} times as fast on {cores} cores")
    print("serial s:", *(f"{name} {one['serial_seconds']:.1f}" for name, one in (stages | exports).items()))


def seconds(arguments: list[str], jobs: int) -> dict[str, float]:
    """Wall times of a new run."""
    with TemporaryDirectory() as folder:
        run = Path(folder, "run")
        command = [sys.executable, "-m", "epitransfer", "run", *arguments, "--out", run, "--jobs", str(jobs)]
        cost = measured(command, run.with_suffix(".log"))
        print(f"--jobs {jobs}: {cost.cpu_s:.0f} s of CPU time, {cost.cpu_s / cost.wall_s:.2f} cores in use")
        if jobs == 1:
            print_prediction(run, cost.wall_s)
        stages = {name: one["seconds"] for name, one in read_timings(run)[0].items()}
    return {**stages, "start, hashes, exports": cost.wall_s - sum(stages.values()), "whole command": cost.wall_s}


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    # The first run must not pay for compiling.
    subprocess.run([sys.executable, "-c", "from stages.commands import workers; workers.compile_all()"], check=True)
    one, two = (seconds(sys.argv[1:], jobs) for jobs in (1, 2))
    print("| | one process, s | two, s | ratio |\n|---|---|---|---|")
    for name, one_s in one.items():
        print(f"| {name} | {one_s:.1f} | {two[name]:.1f} | {one_s / two[name]:.2f} |")
