"""How much faster two processes are than one, by stage and for the whole command. Run it on an idle machine.

The cores in use are CPU time over wall time. Unlike the ratio, they hardly depend on a change of the machine's speed.

usage: python -m benchmarks.speed.two_processes ARGUMENTS OF RUN    for example: workflows/public/weedon.toml --to fuse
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
from epitransfer.pipeline.products.exports.records import ExportRecords

# What each file of `benchmarks.speed.chain` waits for; the products and the report wait for the surface.
_NEEDS = {
    ".tif": ("orthophoto", "terrain"), ".gpkg": ("terrain",), ".laz": ("terrain", "classes"), ".glb": ("mesh",),
    "": ("orthophoto", "terrain", "mesh"),
}  # fmt: skip
_SIDE_BY_SIDE = ("terrain", "classes", "orthophoto", "mesh", "report")


def predict_products(stages: Mapping[str, Any], exports: Mapping[str, Any], cores: str) -> float:
    """The seconds of all that follows the surface.

    They are those of the longest chain, which shares the workers with all other tasks. The main process must also do
    the serial parts of all tasks, one after the other.
    """
    tasks = {name: stages[name] for name in _SIDE_BY_SIDE if name in stages} | exports
    chains = [[name] for name in tasks]
    chains += [["orthophoto", "report"]] if tasks.keys() >= {"orthophoto", "report"} else []
    chains += [[need, name] for name in exports for need in _NEEDS.get(Path(name).suffix, ()) if need in tasks]

    def predict(chain: Sequence[str]) -> float:
        others_s = sum(one["seconds"] - one["serial_seconds"] for name, one in tasks.items() if name not in chain)
        return float(sum(tasks[name]["seconds_by_cores"][cores] for name in chain) + others_s / int(cores))

    return max([sum(one["serial_seconds"] for one in tasks.values()), *map(predict, chains)])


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
        stages_s = sum(one["seconds_by_cores"][cores] for name, one in stages.items() if name not in _SIDE_BY_SIDE)
        predicted_s = outside_s + stages_s + predict_products(stages, exports, cores)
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
