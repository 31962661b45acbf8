"""Runs the public flights of `make data` with no settings and prints one row each, with COLMAP beside it.

OUT gets the run folder NAME, its output NAME.log, its cost NAME.cost.json and its map from above NAME.png. COLMAP runs
once per flight and is cached in flights/NAME/colmap. The residual is the median epipolar residual after refine, at
1600 px for larger photos. Memory is that of all processes together. Checkpoints: RMSE across / up (number).
The last two columns give the CPU time over that of COLMAP, and over that of decoding each photo once in full.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path

import cv2
import numpy as np
import pyarrow.parquet as pq

from benchmarks.flights.flight_data import CACHE, FLIGHTS, PROJECT, flight_name
from benchmarks.support.colmap_flight import LONG_SIDE_PX
from benchmarks.support.map_scores import MapScore, read_views, score_colmap, score_run, stage_facts
from benchmarks.support.measured import Cost, measured

# Heading and width.
_COLUMNS = {
    "flight": 9, "exit": 14, "mapped": 10, "parts": 10, "points": 9, "coverage": 0, "residual px": 0, "converged": 0,
    "by SIFT": 0,
    "CPU s": 0, "MiB": 5, "checkpoints m": 16,
    "COLMAP parts": 0, "COLMAP points": 0, "COLMAP coverage": 0, "COLMAP CPU s": 0,
    "of COLMAP": 0, "decodings": 0,
}  # fmt: skip


def add_run_options(parser: argparse.ArgumentParser, out: str) -> None:
    """Adds the options that say what runs, and where."""
    program = [str(Path(sys.executable).with_name("epitransfer"))]
    parser.add_argument("--program", type=shlex.split, default=program, help="command to measure; default: epitransfer")
    parser.add_argument("--jobs", type=int, default=1, help="processes of each run; default: 1")
    parser.add_argument("--out", type=Path, default=Path(out), help=f"earlier runs in it are replaced; default: {out}")
    parser.add_argument("--score-only", action="store_true", help="run nothing; score the run folders in OUT")


def run_afresh(command: Sequence[str | Path], run: Path, jobs: int) -> None:
    """Runs the program into a new run folder; leaves its output and its cost beside that folder."""
    if (run / "manifest.json").exists():
        shutil.rmtree(run)
    for suffix in (".cost.json", ".png"):
        run.with_suffix(suffix).unlink(missing_ok=True)
    run.parent.mkdir(parents=True, exist_ok=True)
    cost = measured([*command, "--out", run, "--jobs", str(jobs)], run.with_suffix(".log"), check=False)
    run.with_suffix(".cost.json").write_text(json.dumps(asdict(cost)), encoding="utf-8")


def cost_cells(run: Path) -> dict[str, str]:
    """Exit code, error code and cost of a run; empty if it was not measured."""
    if not (file := run.with_suffix(".cost.json")).exists():
        return {}
    cost = Cost(**json.loads(file.read_bytes()))
    errors = re.findall(r"error\[(.+?)\]", run.with_suffix(".log").read_text(encoding="utf-8", errors="replace"))
    return {
        "exit": " ".join([str(cost.exit_code), *errors[-1:]]),
        "CPU s": f"{cost.cpu_s:.1f}",
        "MiB": f"{cost.memory_mib:.0f}",
    }


def print_row(columns: Mapping[str, int], cells: Mapping[str, str]) -> None:
    """Prints one row of a Markdown table."""
    padded = (cells.get(name, "-").ljust(max(width, len(name))) for name, width in columns.items())
    print(f"| {' | '.join(padded)} |", flush=True)


def print_heading(columns: Mapping[str, int]) -> None:
    """Prints the heading of a Markdown table."""
    print_row(columns, {name: name for name in columns})
    print_row(columns, {name: "-" * max(width, len(name)) for name, width in columns.items()})


def _map_cells(score: MapScore | None) -> dict[str, str]:
    if score is None:
        return {"points": "0"}
    return {
        "parts": "+".join(map(str, score.parts)),
        "points": f"{score.points:,}",
        "coverage": f"{score.coverage:.3f}",
    }


def run_cells(run: Path, photos: int) -> dict[str, str]:
    """The cells of a run, as far as it came; also draws its map."""
    cells = cost_cells(run)
    if not cells and not run.exists():
        return {"exit": "not run"}
    score = score_run(run, run.with_suffix(".png"))
    cells |= _map_cells(score) | {"mapped": f"{sum(score.parts) if score else 0} of {photos}"}
    facts = stage_facts(run, "refine")
    if (residual_px := facts.get("median_epipolar_residual_after_px")) is not None:
        long_side_px = np.median([max(view.size_px) for view in read_views(run).values()])
        cells["residual px"] = f"{residual_px * min(1.0, LONG_SIDE_PX / long_side_px):.3f}"
    if (by_sift := stage_facts(run, "match").get("pairs_by_sift")) is not None:
        cells["by SIFT"] = f"{by_sift} of {sum(pq.read_table(run / 'pairs.parquet')['selected'].to_pylist())}"
    if "settled" in facts:
        cells["converged"] = "yes" if facts["settled"] else "no"
    return cells | checkpoints_cell(run)


def checkpoints_cell(run: Path) -> dict[str, str]:
    """The errors at the checkpoints; empty if there are none."""
    if checks := stage_facts(run, "refine").get("checkpoints"):
        return {"checkpoints m": f"{checks['rmse_h_m']:.2f} / {checks['rmse_v_m']:.2f} ({checks['n']})"}
    return {}


def measure_colmap(flight: Path, *, cached_only: bool) -> dict[str, str]:
    """The cells of COLMAP in the row of a flight; it runs only the first time."""
    work = flight / "colmap"
    # Written last, so it marks a complete result.
    cost_file = work / "cost.json"
    if not cost_file.exists():
        if cached_only:
            return {"parts": "not run"}
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir()
        program = [sys.executable, "-m", "benchmarks.support.colmap_flight"]
        command = ["env", "OMP_NUM_THREADS=1", "OPENBLAS_NUM_THREADS=1", *program, flight, work]
        cost = measured(command, work / "log.txt", check=False)
        if cost.exit_code:
            return {"parts": f"exit {cost.exit_code}"}
        cost_file.write_text(json.dumps(asdict(cost)), encoding="utf-8")
    return _map_cells(score_colmap(work / "models")) | {"CPU s": f"{json.loads(cost_file.read_bytes())['cpu_s']:.0f}"}


def decoding_seconds(flight: Path) -> float:
    """CPU time to decode all photos in colour, from every fifth."""
    files = sorted((flight / "photos").iterdir())
    start = time.process_time()
    for file in files[::5]:
        cv2.imread(str(file))
    return (time.process_time() - start) * len(files) / len(files[::5])


def main() -> None:
    """Prints each row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flights", nargs="*", type=flight_name, help="default: all")
    add_run_options(parser, "runs/flights")
    parser.add_argument("--cached-colmap", action="store_true", help="do not run COLMAP; show its cached results")
    options = parser.parse_args()
    names = options.flights or list(FLIGHTS)
    if not options.score_only and (missing := [name for name in names if not (CACHE / name).is_dir()]):
        parser.error(f"{CACHE} has no {', '.join(missing)}; run `make data`")
    print_heading(_COLUMNS)
    for name in names:
        run = options.out / name
        if not options.score_only:
            run_afresh([*options.program, "run", PROJECT / "workflows" / "public" / f"{name}.toml"], run, options.jobs)
        cells = {"flight": name} | run_cells(run, FLIGHTS[name].photos)
        colmap = measure_colmap(CACHE / name, cached_only=options.cached_colmap or options.score_only)
        if "CPU s" in cells:
            cells["decodings"] = f"{float(cells['CPU s']) / decoding_seconds(CACHE / name):.1f}"
            if "CPU s" in colmap:
                cells["of COLMAP"] = f"{float(cells['CPU s']) / float(colmap['CPU s']):.3f}"
        print_row(_COLUMNS, cells | {f"COLMAP {column}": cell for column, cell in colmap.items()})


if __name__ == "__main__":
    main()
