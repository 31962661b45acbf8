"""CPU time and memory of each command and its Python call, on a small input and on ten times that, beside its floor.

All take turns, with `--jobs 1` and warm caches. Times include the start; ratios are medians of those within a trial.
"""

from __future__ import annotations

import argparse
import shlex
import shutil
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from benchmarks.flights.flight_data import PROJECT
from benchmarks.speed.wide_inputs import Inputs
from benchmarks.support.earlier_commits import call_python, compile_code
from benchmarks.support.measured import Cost, measured


@dataclass(frozen=True, slots=True)
class Job:
    """Lines for the shell, and one of Python. `{name}` is an input; `run` is a copy of the one that it `changes`."""

    command: str
    floor: str
    call: str = ""
    changes: str = ""
    scales: tuple[int, ...] = (1, 10)


_STAGED = " && ".join(
    f"epitransfer {stage} run --jobs 1" for stage in ["pair", "match", "refine", "depth", "fuse", "report"]
)
_FIVE = "epitransfer run --photos {five} --out run --jobs 1"


def _product(name: str, file: str, floor: str) -> Job:
    call = f"open_run('run').export('{file}', product='{name}', jobs=1)"
    return Job(f"epitransfer export run --product {name} --to {file} --jobs 1", floor, call, "run")


JOBS = {
    "inspect": Job("epitransfer inspect {card}", "floor tags {card}"),
    "init": Job("cp -al {card}/DCIM . && epitransfer init", "floor tags {card}"),
    "run": Job(
        "epitransfer run {example}/workflow.toml --out run --to fuse --jobs 1", "floor photos {example}/photos",
        "run('{example}/workflow.toml', out='run', last='fuse', jobs=1)",
    ),
    "staged": Job("epitransfer ingest run --photos {five} --jobs 1 && " + _STAGED, _FIVE, scales=(1,)),
    "first": Job("NUMBA_CACHE_DIR=$PWD/loops XDG_CACHE_HOME=$PWD/cache " + _FIVE, _FIVE, scales=(1,)),
    "score": Job(
        "epitransfer score run --jobs 1", "floor nearest run {example}/lidar",
        "run(out='run', last='score', jobs=1)", "run",
    ),
    "tiles": Job(
        "epitransfer score run --set score.lidar={tiles} --jobs 1", "floor nearest run {tiles}", changes="small_run"
    ),
    "raster": Job(
        "epitransfer score run --set score.lidar={terrain}/a.tif --jobs 1", "floor grid run/points", changes="run"
    ),
    "tied": Job(
        "epitransfer refine run --set refine.reference={example}/lidar --jobs 1", "floor nearest run {example}/lidar",
        changes="run",
    ),
    "log": Job(
        "epitransfer run {example}/workflow_bin.toml --out run --to ingest --jobs 1", "floor photos {example}/photos"
    ),
    "video": Job(
        "epitransfer run --videos {video}/a.MP4 --out run --to ingest --jobs 1", "floor frames {video}/a.MP4",
        "run(videos='{video}/a.MP4', out='run', last='ingest', jobs=1)",
    ),
    "clean": Job("epitransfer clean run --intermediate", "floor copy {run}/points", changes="products"),
    "report": Job(
        "epitransfer report run --jobs 1", "floor grid run/points", changes="products",
    ),
    "status": Job("epitransfer status {products}", "floor copy {run}/points", "open_run('{products}').status()"),
    "points": Job(
        "epitransfer export run --to a.parquet --jobs 1", "floor copy run/points",
        "open_run('run').export('a.parquet', jobs=1)", "run",
    ),
    "laz": Job("epitransfer export {dataset} --to a.laz", "floor laz {dataset}/points"),
    "copc": Job("epitransfer export {dataset} --to a.copc.laz", "floor laz {dataset}/points"),
    "crs": Job("epitransfer export {dataset} --to a.laz --crs EPSG:32618", "floor laz {dataset}/points EPSG:32618"),
    "collect": Job("epitransfer collect {flights}/* --to dataset", "floor copy {flights}/*/points"),
    "season": Job(
        "epitransfer season {season} --no-sites --jobs 1", "epitransfer status '{season}/runs/flight 000'",
        "season('{season}', sites=False, jobs=1)",
    ),
    "surface": _product("surface", "a.tif", "floor grid run/points"),
    "terrain": _product("terrain", "a.tif", "floor grid run/points"),
    "orthophoto": _product("orthophoto", "a.tif", "floor photos {example}/photos"),
    "mesh": _product("mesh", "a.glb", "floor photos {example}/photos"),
    "dense": Job("epitransfer dense run --jobs 1", "floor photos {example}/photos", changes="run"),
    "volume": Job(
        "epitransfer volume {products} --area {outline}/a.geojson", "floor grid {run}/points",
        "open_run('{products}').volumes('{outline}/a.geojson')",
    ),
    "compare": Job(
        "epitransfer compare run {products} --out changes", "floor grid run/points",
        "open_run('run').compare('{products}', 'changes')", "products",
    ),
    "marks": Job(
        "epitransfer marks run --points {example}/gcp_list.txt --out marks --jobs 1", "floor photos {example}/photos",
        "open_run('run').marks('{example}/gcp_list.txt', 'marks', jobs=1)", "run",
    ),
}  # fmt: skip


def _measure(line: str, job: Job, inputs: Inputs) -> Cost:
    """In a new folder."""
    work = inputs.root / "work"
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir()
    if job.changes:
        source = Inputs(inputs.root, 1)["run"] if job.changes == "small_run" else inputs[job.changes]
        shutil.copytree(source, work / "run")
    python = shlex.join(call_python(PROJECT))
    programs = (
        f'epitransfer() {{ {python} -m epitransfer "$@"; }}; floor() {{ {python} -m benchmarks.speed.floors "$@"; }}'
    )
    with chdir(work):
        return measured(["bash", "-c", f"{programs}; {line.format_map(inputs)}"], inputs.root / "log")


def _print_row(name: str, inputs: Inputs, trials: int) -> None:
    job = JOBS[name]
    lines = {"command": job.command, "floor": job.floor}
    if job.call:
        lines["call"] = f'{shlex.join(call_python(PROJECT))} -c "import epitransfer; epitransfer.{job.call}"'
    costs = [{kind: _measure(line, job, inputs) for kind, line in lines.items()} for _ in range(trials)]
    cpu_s = {kind: f"{median(trial[kind].cpu_s for trial in costs):.1f}" for kind in lines}
    ratio = median(trial["command"].cpu_s / trial["floor"].cpu_s for trial in costs)
    memory_mib = median(trial["command"].memory_mib for trial in costs)
    cells = (
        name,
        inputs.scale,
        cpu_s["command"],
        cpu_s.get("call", ""),
        f"{memory_mib:.0f}",
        cpu_s["floor"],
        f"{ratio:.1f}",
    )
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def main() -> None:
    """Prints each row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="keeps the inputs; its path must have no spaces")
    parser.add_argument("jobs", nargs="*", default=list(JOBS), help=", ".join(JOBS))
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--scales", type=int, nargs="+", default=[1, 10])
    given = parser.parse_args()
    given.out.mkdir(parents=True, exist_ok=True)
    compile_code(PROJECT)
    print("| job | scale | CPU s | from Python | MiB | floor | ratio |\n|---|---|---|---|---|---|---|")
    for name in given.jobs:
        for scale in sorted({*given.scales} & {*JOBS[name].scales}):
            _print_row(name, Inputs(given.out.absolute(), scale), given.trials)


if __name__ == "__main__":
    main()
