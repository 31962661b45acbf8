"""Runs the everyday jobs, and prints what their users get.

Errors are those of the whole map against the reference, horizontal and vertical, and of heights within the map.
Each is followed by the one that the run stated before it saw the reference.
"""

from __future__ import annotations

import argparse
import json
import shlex
import shutil
import sys
from pathlib import Path

from benchmarks.jobs.job_inputs import list_jobs
from benchmarks.support.measured import measured
from epitransfer.pipeline.core.facts import Estimate, require
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import judge_run
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder

_COLUMNS = (
    "job",
    "exit",
    "warnings",
    "scored",
    "AbsRel",
    "horizontal, m",
    "vertical, m",
    "within, m",
    "verdict",
    "seconds",
)


def describe_run(run: Path) -> dict[str, str]:
    """The cells of a finished job."""
    folder = RunFolder(run)
    facts, records = folder.facts, folder.manifest["stages"]
    cells = {
        "verdict": require(judge_run(facts)).verdict,
        "seconds": ", ".join(f"{name} {records[name]['seconds']:.0f}" for name in STAGES if name in records),
    }
    if "score" not in records:
        return cells | {"scored": "no reference"}
    metrics = json.loads((run / "scores" / "metrics.json").read_text("utf-8"))
    found, stated = require(facts.score.registration), require(facts.fuse.accuracy)
    within = assess(facts).measured.get("within")

    def beside(error: Estimate | None, stated_m: float | None) -> str:
        return f"{error.value:.2f} ({stated_m:.2f})" if error else "not measured"

    return cells | {
        "scored": f"{100.0 * metrics['coverage']['scored_share']:.0f} %",
        "AbsRel": f"{metrics['methods']['epitransfer']['all']['abs_rel']:.4f}",
        "horizontal, m": beside(found.horizontal_m, stated.horizontal_m),
        "vertical, m": beside(found.up_m, stated.shared_m),
        "within, m": f"{within.value:.2f} ({stated.within_m:.2f})" if within else "not measured",
    }


def main() -> int:
    """Prints the command and the warnings of each job, then the table. Fails if a job does."""
    jobs = list_jobs()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a folder; tiles that it has already are not made again")
    parser.add_argument("--only", nargs="+", choices=[*jobs], default=[*jobs])
    parser.add_argument("--jobs", default="1", help="processes")
    given, rows = parser.parse_args(), []
    for name in given.only:
        (folder := given.out.resolve() / name).mkdir(parents=True, exist_ok=True)
        try:
            words = ["run", *map(str, jobs[name](folder)), "--out", str(folder / "run"), "--jobs", given.jobs]
        except FileNotFoundError as error:
            print(f"{name}: not run, because {error.filename} is missing")
            continue
        shutil.rmtree(folder / "run", ignore_errors=True)
        code = measured([sys.executable, "-m", "epitransfer", *words], folder / "log.txt", check=False).exit_code
        warnings = [line for line in (folder / "log.txt").read_text("utf-8").splitlines() if line.startswith("warning")]
        print(f"{name}: epitransfer {shlex.join(words)}", *warnings, sep="\n  ", flush=True)
        row = {"job": f"`{name}`", "exit": str(code), "warnings": str(len(warnings))}
        rows.append(row if code else row | describe_run(folder / "run"))
    print(f"\n| {' | '.join(_COLUMNS)} |\n{'|---' * len(_COLUMNS)}|")
    for row in rows:
        print(f"| {' | '.join(row.get(column, '') for column in _COLUMNS)} |")
    return int(any(row["exit"] != "0" for row in rows))


if __name__ == "__main__":
    sys.exit(main())
