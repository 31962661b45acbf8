"""Wall time of `epitransfer season` on one and on two cores, beside the Makefile of an earlier release.

First six small flights, mapped afresh; then a second call over many flights that are up to date. Times are medians.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

from benchmarks.flights.flight_data import PROJECT
from benchmarks.support.earlier_commits import call_python, check_out
from benchmarks.support.measured import measured
from epitransfer.pipeline.example.example import write_example
from epitransfer.pipeline.example.renderer import CAMERA

_WORKFLOW = (
    '[ingest]\n[pair]\n[match]\n[refine]\n[depth]\n[fuse]\n[report]\n[export]\nfiles = [{ to = "points.laz" }]\n'
)
_Command = Sequence[str | Path]


def _write_season(folder: Path, photos: Sequence[Path], flights: int) -> Path:
    """A number at the end of each file makes each card a flight of its own."""
    shutil.rmtree(folder, ignore_errors=True)
    for number in range(flights):
        (card := folder / "cards" / f"flight {number:03}").mkdir(parents=True)
        for photo in photos:
            (card / photo.name).write_bytes(photo.read_bytes() + str(number).encode())
    (folder / "season.toml").write_text(_WORKFLOW, encoding="utf-8")
    return folder


def _call_makefile(commit: str, out: Path) -> _Command:
    source = check_out(commit, out / commit)
    program = source / "bin" / "epitransfer"
    program.parent.mkdir(exist_ok=True)
    program.write_text(f'#!/bin/sh\nexec {shlex.join(call_python(source))} -m epitransfer "$@"\n', encoding="utf-8")
    program.chmod(0o755)
    path = f"PATH={program.parent}{os.pathsep}{os.environ['PATH']}"
    return ["env", path, "make", "-f", source / "workflows" / "season.mk", "SITES=no", "OPTIONS=--jobs 2", "-C"]


def _print_medians(title: str, seconds: Mapping[str, Sequence[float]]) -> None:
    ours = median(seconds["--jobs 2"])
    print(title)
    for name, times in seconds.items():
        print(f"  {name:<10}{median(times):7.1f} s; --jobs 2 takes {ours / median(times):.2f} of that", flush=True)


def main() -> None:
    """Prints both comparisons."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a new folder")
    parser.add_argument("--before", default="0cb2269", help="the earlier commit")
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--flights", type=int, default=100, help="of the second call")
    given = parser.parse_args()
    out = given.out.resolve()
    out.mkdir(parents=True)
    write_example(out / "example", 6, 7, 1, CAMERA.resize(480, 360))
    photos = sorted((out / "example" / "photos").iterdir())
    season = [*call_python(PROJECT), "-m", "epitransfer", "season", "--no-sites", "--jobs"]
    commands = {"--jobs 2": [*season, "2"], "Makefile": _call_makefile(given.before, out), "--jobs 1": [*season, "1"]}

    seconds = defaultdict(list)
    for name, command in commands.items():
        # Compiles the loops.
        measured([*command, _write_season(out / name, photos, 1)], out / "log")
    for _ in range(given.trials):
        for name, command in commands.items():
            seconds[name].append(measured([*command, _write_season(out / name, photos, 6)], out / "log").wall_s)
    _print_medians("six flights of six small photos", seconds)

    seconds.clear()
    for name in ("--jobs 2", "Makefile"):
        call = [*commands[name], _write_season(out / f"many {name}", photos[:3], given.flights)]
        measured(call, out / "log")
        seconds[name] = [measured(call, out / "log").wall_s for _ in range(given.trials)]
    _print_medians(f"a second call over {given.flights} flights", seconds)


if __name__ == "__main__":
    main()
