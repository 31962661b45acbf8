"""The CPU time from the photos to all deliverables, by step, beside that of an earlier commit.

One workflow writes dense points, report, orthophoto, surface, terrain, contours, LAZ, mesh and web map, in one process.
Both commits take turns. The unit is the CPU time to decode each photo once in full. Run it on an idle machine:
the CPU time is shared out among the steps by their wall times.
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.flights.flight_data import CACHE, PROJECT
from benchmarks.flights.flights_table import decoding_seconds
from benchmarks.speed.two_processes import read_timings
from benchmarks.support.earlier_commits import call_python, check_out, compile_code
from benchmarks.support.measured import measured

CHAIN = {
    "orthophoto": "orthophoto.tif", "surface": "surface.tif", "terrain": "terrain.tif", "contours": "contours.gpkg",
    "dense": "points.laz", "mesh": "model.glb", "webmap": "site",
}  # fmt: skip
# Each with its stages and its files.
_STEPS = {
    "dense": ("dense",), "surface": ("surface", "surface.tif"), "orthophoto": ("orthophoto", "orthophoto.tif"),
    "terrain": ("terrain", "terrain.tif", "contours.gpkg"), "LAZ": ("classes", "points.laz"),
    "report": ("report",), "mesh": ("mesh", "model.glb"), "web map": ("site",),
}  # fmt: skip
_COLUMNS = ("sparse map", *_STEPS)


@dataclass(frozen=True, slots=True)
class Trial:
    """What one workflow took."""

    cpu_s: float
    decoding_s: float
    memory_mib: float
    shares: dict[str, float]  # of the time, by step


def list_files(files: dict[str, str]) -> str:
    """The setting `export.files` for some files by product."""
    return "[" + ", ".join(f'{{to = "{to}", product = "{product}"}}' for product, to in files.items()) + "]"


def write_workflow(flight: str, files: dict[str, str], path: Path) -> Path:
    """The workflow of a flight, with dense points and some files by product."""
    text = (PROJECT / "workflows" / "public" / f"{flight}.toml").read_text(encoding="utf-8")
    text = text.replace("../../flights", CACHE.as_posix()) + f"\n[dense]\n\n[export]\nfiles = {list_files(files)}\n"
    path.write_text(text, encoding="utf-8")
    return path


def run_chain(source: Path, flight: str, run: Path, files: dict[str, str]) -> Trial:
    """Runs or continues a workflow with the code in `source`."""
    workflow = write_workflow(flight, files, run.with_suffix(".toml"))
    command = [*call_python(source), "-m", "epitransfer", "run", workflow, "--out", run, "--jobs", "1"]
    decoding_s = decoding_seconds(CACHE / flight)
    cost = measured(command, run.with_suffix(".log"))
    decoding_s = (decoding_s + decoding_seconds(CACHE / flight)) / 2
    stages, exports = read_timings(run)
    timings = stages | exports
    seconds = {
        step: sum(timings[name]["seconds"] for name in names if name in timings) for step, names in _STEPS.items()
    }
    seconds["sparse map"] = cost.wall_s - sum(seconds.values())
    return Trial(cost.cpu_s, decoding_s, cost.memory_mib, {name: one / cost.wall_s for name, one in seconds.items()})


def _try(source: Path, flight: str, record: Path, *, keep: bool) -> Trial:
    """A new run; with `keep`, the recorded result of an earlier one if there is one."""
    run = record.with_name(record.stem.rpartition("-")[0])
    if not (keep and record.exists()):
        shutil.rmtree(run, ignore_errors=True)
        compile_code(source)
        record.write_text(json.dumps(asdict(run_chain(source, flight, run, CHAIN))), encoding="utf-8")
    return Trial(**json.loads(record.read_text(encoding="utf-8")))


def _print_row(name: str, trials: list[Trial], decoding_s: float) -> float:
    """Prints the medians; returns that of the CPU seconds."""
    steps = [statistics.median(one.shares[step] * one.cpu_s for one in trials) for step in _COLUMNS]
    cpu_s, mib = statistics.median(one.cpu_s for one in trials), max(one.memory_mib for one in trials)
    print(f"| {name} | {' | '.join(f'{one / decoding_s:.1f}' for one in (*steps, cpu_s))} | {cpu_s:.0f} | {mib:.0f} |")
    return cpu_s


def main() -> None:
    """Prints the rows of each flight as soon as they are known."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flights", nargs="*", default=["chia", "sheffield", "seneca"])
    parser.add_argument("--out", type=Path, default=Path("runs/chain"))
    parser.add_argument("--against", default="cc1d7ba", metavar="COMMIT")
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--keep", action="store_true", help="take the trials that are recorded in --out")
    options = parser.parse_args()
    out = options.out.absolute()
    sources = {options.against: check_out(options.against, out / options.against), "now": PROJECT}
    print(f"| decodings | {' | '.join(_COLUMNS)} | all | CPU s | MiB |\n|{'---|' * (len(_COLUMNS) + 4)}")
    ratios, remarks = [], []
    for flight in options.flights:
        trials: dict[str, list[Trial]] = {name: [] for name in sources}
        for number in range(options.trials):
            for name, source in sources.items():
                trials[name].append(_try(source, flight, out / f"{flight}-{name}-{number}.json", keep=options.keep))
        # One unit for both: a single decoding is too short to be timed well.
        decoding_s = statistics.median(one.decoding_s for some in trials.values() for one in some)
        before, now = (_print_row(f"`{flight}`, {name}", some, decoding_s) for name, some in trials.items())
        ratios.append(now / before)
        remarks.append(f"{flight}: {ratios[-1]:.2f}")
    print("", *remarks, f"geometric mean: {statistics.geometric_mean(ratios):.2f}", sep="\n")


if __name__ == "__main__":
    main()
