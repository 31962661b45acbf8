"""CPU time, memory and points of `epitransfer run --jobs 1`, beside those of an earlier commit.

Both commits take turns, with warm caches. The flight `three` is three small rendered photos, and `three-cold` the same
without any compiled loop. `example` and `leipzig` include their scores.
Times are medians. The budget's unit is the CPU time to decode a photo in full.
"""

from __future__ import annotations

import argparse
import json
import shutil
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import geometric_mean, median

import pyarrow.dataset as ds

from benchmarks.flights.flight_data import CACHE, PROJECT
from benchmarks.flights.flights_table import decoding_seconds, measure_colmap
from benchmarks.speed.two_processes import read_timings
from benchmarks.support.earlier_commits import call_python, check_out, compile_code
from benchmarks.support.measured import measured
from epitransfer.pipeline.example.example import write_example

_FLIGHTS = ("weedon", "chia", "river", "campus")
_SMALL = ("three", "three-cold", "example")
_STEPS = {
    "ingest": ("ingest",),
    "match": ("pair", "match"),
    "refine": ("refine",),
    "depth": ("depth",),
    "fuse": ("fuse",),
    "report": ("surface", "report"),
}


@dataclass(frozen=True, slots=True)
class _Trial:
    """What one run took and gave."""

    cpu_s: float
    memory_mib: float
    points: int  # of quality 1 to 3
    shares: dict[str, float]  # of the time, by step
    decoding_s: float  # of all photos; 0 for the small ones


def _name_inputs(flight: str, out: Path) -> list[str | Path]:
    if flight == "example":
        if not (out / flight).exists():
            write_example(out / flight, jobs=2)
        return [out / flight / "workflow.toml"]
    if flight not in _SMALL:
        return [PROJECT / "workflows" / "public" / f"{flight}.toml"]
    if not (out / "photos").exists():
        shutil.unpack_archive(PROJECT / "tests/data/run_folders.tar.gz", out / "archive", filter="data")
        (out / "photos").mkdir()
        for photo in sorted((out / "archive/photos").iterdir())[:3]:
            shutil.copy(photo, out / "photos")
    return ["--photos", out / "photos"]


def _run(source: Path, flight: str, run: Path) -> _Trial:
    shutil.rmtree(run, ignore_errors=True)
    empty = run.with_suffix(".cache")
    variables = (f"NUMBA_CACHE_DIR={empty}", f"XDG_CACHE_HOME={empty}") if flight == "three-cold" else ()
    arguments = ["run", *_name_inputs(flight, run.parent), "--out", run, "--jobs", "1"]
    cost = measured([*call_python(source, *variables), "-m", "epitransfer", *arguments], run.with_suffix(".log"))
    shutil.rmtree(empty, ignore_errors=True)

    stages, _ = read_timings(run)
    shares = {step: sum(stages[name]["seconds"] for name in names) / cost.wall_s for step, names in _STEPS.items()}
    points = ds.dataset(run / "points").count_rows(filter=ds.field("quality") <= 3)
    decoding_s = 0.0 if flight in _SMALL else decoding_seconds(CACHE / flight)
    return _Trial(cost.cpu_s, cost.memory_mib, points, {"start": 1.0 - sum(shares.values())} | shares, decoding_s)


def _try(source: Path, flight: str, run: Path, number: int, *, keep: bool) -> _Trial:
    """A new run; with `keep`, the recorded result of an earlier one if there is one."""
    record = run.with_name(f"{run.name}-{number}.json")
    if not (keep and record.exists()):
        record.write_text(json.dumps(asdict(_run(source, flight, run))), encoding="utf-8")
    return _Trial(**json.loads(record.read_text(encoding="utf-8")))


def _print_comparison(flight: str, before: Sequence[_Trial], now: Sequence[_Trial], *, colmap: bool) -> float:
    """Returns the median ratio of the CPU times within a trial."""
    cpu_s = [median(trial.cpu_s for trial in trials) for trials in (before, now)]
    memory_mib = [median(trial.memory_mib for trial in trials) for trials in (before, now)]
    ratios = [new.cpu_s / old.cpu_s for old, new in zip(before, now, strict=True)]
    single = ", ".join(f"{ratio:.2f}" for ratio in ratios)
    cells = [
        f"{cpu_s[0]:.1f}; {cpu_s[1]:.1f}",
        f"{median(ratios):.2f} ({single})",
        f"{memory_mib[0]:.0f}; {memory_mib[1]:.0f}",
        f"{before[0].points:,}; {now[0].points:,}",
    ]
    if colmap and flight not in _SMALL:
        peer_s = measure_colmap(CACHE / flight, cached_only=False).get("CPU s")
        cells.append(f"{cpu_s[1] / float(peer_s):.2f} of {peer_s} s" if peer_s else "failed")
    print(f"| `{flight}` | {' | '.join(cells)} |", flush=True)
    return median(ratios)


def _print_budget(trials: dict[str, list[_Trial]]) -> None:
    print(f"\n| decodings per photo | start | {' | '.join(_STEPS)} | all |\n|{'---|' * (len(_STEPS) + 3)}")
    for flight, some in trials.items():
        decoding_s = median(trial.decoding_s for trial in some)
        steps_s = [median(trial.shares[step] * trial.cpu_s for trial in some) for step in some[0].shares]
        cells = (f"{seconds / decoding_s:.1f}" for seconds in (*steps_s, median(trial.cpu_s for trial in some)))
        print(f"| `{flight}` | {' | '.join(cells)} |")


def main() -> None:
    """Prints the row of each flight as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flights", nargs="*", default=[*_SMALL, *_FLIGHTS])
    parser.add_argument("--out", type=Path, default=Path("runs/speed"))
    parser.add_argument("--against", default="82ebafd", metavar="COMMIT")
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--colmap", action="store_true", help="also run COLMAP, once for each flight")
    parser.add_argument("--keep", action="store_true", help="take the trials that are recorded in --out")
    options = parser.parse_args()
    out = options.out.absolute()
    sources = {"before": check_out(options.against, out / options.against), "now": PROJECT}
    for source in sources.values():
        compile_code(source)

    columns = ["CPU s", "ratio (of each trial)", "MiB", "points of quality 1 to 3", *["of COLMAP"] * options.colmap]
    print(f"| {options.against}; now | {' | '.join(columns)} |\n|{'---|' * (len(columns) + 1)}")
    ratios = []
    budgets = {}
    for flight in options.flights:
        trials: dict[str, list[_Trial]] = {name: [] for name in sources}
        for number in range(options.trials):
            for name, source in sources.items():
                trials[name].append(_try(source, flight, out / f"{flight}-{name}", number, keep=options.keep))
        ratio = _print_comparison(flight, trials["before"], trials["now"], colmap=options.colmap)
        if flight not in _SMALL:
            ratios.append(ratio)
            budgets[flight] = trials["now"]
    if ratios:
        print(f"\ngeometric mean of the real flights: {geometric_mean(ratios):.2f}")
        _print_budget(budgets)


if __name__ == "__main__":
    main()
