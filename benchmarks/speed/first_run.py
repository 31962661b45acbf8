"""CPU time of the first run of five photos, and of `make example`, beside that of an earlier commit.

The first run starts with an empty cache of compiled loops; the example starts with the cache that `make` installs.
Both versions take turns, with the libraries of this environment. It needs Linux and the history of the repository.
"""

from __future__ import annotations

import argparse
import compileall
import shutil
import subprocess
import sys
from collections import defaultdict
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.support.measured import measured

EARLIER = "4443c45"


@dataclass(frozen=True, slots=True)
class Version:
    """A folder with the project, and the arguments of Python for the steps of its Makefile."""

    root: Path
    command: str
    install: str
    truth: tuple[str, ...]

    def seconds(self, photos: Path, jobs: int, work: Path) -> dict[str, float]:
        """CPU times of all steps."""
        variables = (f"PYTHONPATH={self.root}", f"NUMBA_CACHE_DIR={work / 'cache'}", f"XDG_CACHE_HOME={work / 'user'}")

        def python(*arguments: str | Path) -> float:
            with chdir(self.root):
                return measured(["env", *variables, sys.executable, *arguments], work / "log").cpu_s

        def epitransfer(*arguments: str | Path) -> float:
            return python("-c", self.command, *arguments, "--jobs", str(jobs))

        found = {
            f"five photos, {name} run": epitransfer("run", "--photos", photos, "--out", work / name)
            for name in ("first", "second")
        }
        python("-c", self.install)
        example = {
            "of it: write the flight": epitransfer("example", work / "example"),
            "of it: run": epitransfer("run", work / "example" / "workflow.toml", "--out", work / "run"),
            "of it: compare": python(*self.truth, work / "example", work / "run", "--verdict"),
        }
        return found | {"`make example`": sum(example.values())} | example


def main(photos: Path, jobs: int, repeats: int, work: Path) -> None:
    """Prints the medians, and their ratios."""
    root, earlier, five = Path(__file__).parents[2], work / "earlier", work / "five"
    subprocess.run(["git", "archive", "--output", work / "earlier.tar", EARLIER], cwd=root, check=True)  # noqa: S607
    shutil.unpack_archive(work / "earlier.tar", earlier)
    five.mkdir()
    for photo in sorted(photos.iterdir())[:5]:
        shutil.copy(photo, five)
    versions = (
        Version(
            earlier, "from stages import app; app.main()", "import stages.workers", ("benchmarks/example_truth.py",)
        ),
        Version(
            root, "from epitransfer.stages.commands import app; app.main()",
            "from epitransfer.stages.commands import workers; workers.compile_all()",
            ("-m", "benchmarks.simulated.example_truth"),
        ),
    )  # fmt: skip
    # As pip does.
    for version in versions:
        for package in ("pipeline", "schemas", "stages"):
            compileall.compile_dir(version.root / package, quiet=1)
    times: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    for _ in range(repeats):
        for k, version in enumerate(versions):
            with TemporaryDirectory(dir=work) as folder:
                for name, seconds in version.seconds(five, jobs, Path(folder)).items():
                    times[name][k].append(seconds)
    print(f"| CPU seconds, --jobs {jobs} | {EARLIER} | now | ratio | single ratios |\n|---|---|---|---|---|")
    for name, (before, now) in times.items():
        single = ", ".join(f"{b / a:.2f}" for a, b in zip(before, now, strict=True))
        print(f"| {name} | {median(before):.1f} | {median(now):.1f} | {median(now) / median(before):.2f} | {single} |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("photos", type=Path, help="a folder; its first five files count (flights/brighton/photos)")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--repeats", type=int, default=3)
    given = parser.parse_args()
    with TemporaryDirectory() as temporary:
        main(given.photos.resolve(), given.jobs, given.repeats, Path(temporary))
