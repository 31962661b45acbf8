"""Time and disk space as `inspect` estimates them, beside those of a run. Run it on an idle machine.

usage: python -m benchmarks.speed.estimates FLIGHT [FLIGHT ...] [--dense]      flights of `make data`
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.flights.flight_data import CACHE, PROJECT
from benchmarks.support.measured import Cost, measured

_PROGRAM = (sys.executable, "-m", "epitransfer")


def folder_megabytes(folder: Path) -> float:
    """The size of a folder that is being written."""
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):
                size += Path(parent, name).stat().st_size
    return size / 1e6


def estimate_run(photos: Path) -> dict[str, int]:
    """What `inspect` says."""
    return dict(json.loads(subprocess.check_output([*_PROGRAM, "inspect", photos, "--json"]))["estimate"])


def measure_disk(command: Sequence[str | Path], run: Path) -> tuple[Cost, float]:
    """Runs a command, and also gives the largest size of its run folder, MB."""
    megabytes = 0.0
    with ThreadPoolExecutor() as pool:
        cost = pool.submit(measured, command, run.with_suffix(".log"))
        while not cost.done():
            wait([cost], timeout=1.0)
            megabytes = max(megabytes, folder_megabytes(run))
    return cost.result(), megabytes


def compare(flight: str, options: list[str]) -> str:
    """One row of the table."""
    estimate, kind = estimate_run(CACHE / flight / "photos"), "dense_" if options else ""
    with TemporaryDirectory() as folder:
        run = Path(folder, "run")
        workflow = PROJECT / "workflows" / "public" / f"{flight}.toml"
        cost, megabytes = measure_disk([*_PROGRAM, "run", workflow, "--out", run, *options], run)
    seconds, size = estimate[f"{kind}seconds"], estimate[f"{kind}megabytes"]
    return f"| {flight} | {seconds} / {cost.wall_s:.0f} | {size} / {megabytes:.0f} |"


if __name__ == "__main__":
    if not (flights := [name for name in sys.argv[1:] if name != "--dense"]):
        sys.exit(__doc__)
    print("| flight | seconds: estimated / measured | MB |\n|---|---|---|")
    for name in flights:
        print(compare(name, ["--dense"] if "--dense" in sys.argv else []), flush=True)
