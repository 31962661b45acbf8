"""Runs the checks of a landing, of a release or of the extras; or advances what CI remembers. `make help` has each."""

# ruff: noqa: T201 - a script
import argparse
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tomllib
from contextlib import suppress

from tests.support.ci import plans
from tests.support.ci.changes import git, list_changes
from tests.support.ci.journal import read_journals
from tests.support.ci.steps import run_steps
from tests.support.real_data import PROJECT

_JOURNALS = PROJECT / "runs/checks"


def _identify_files():
    """A digest of the project's files, committed or not; None outside Git."""
    with suppress(OSError, subprocess.CalledProcessError):
        digest = hashlib.sha256(git(PROJECT, "rev-parse", "HEAD^{tree}").encode())
        for path in sorted(list_changes(PROJECT, "HEAD")):
            file = PROJECT / path
            digest.update(path.encode())
            digest.update(file.read_bytes() if file.is_file() else b"")
        return digest.hexdigest()
    return None


def _check_release(jobs, names):
    """Continues an earlier call if the files are the same."""
    steps = plans.plan_release(jobs)
    known = [step.name for step in steps]
    if not set(names) <= set(known):
        sys.exit(f"the steps are: {' '.join(known)}")
    folder = _JOURNALS / "release"
    identity = _identify_files()
    stamp = folder / f"{identity}.files"
    if identity is None or not stamp.exists():
        _empty(folder)
        stamp.touch()
    return run_steps([step for step in steps if step.name in (names or known)], folder)


def _check_landing(jobs):
    folder = _empty(_JOURNALS / "landing")
    notes = []
    return run_steps(plans.plan_landing(jobs, folder, notes), folder, notes)


def _empty(folder):
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return folder


def _advance_turn():
    text = plans.TURN.read_text("utf-8")
    base = git(PROJECT, "rev-parse", "--short=8", "HEAD").strip()
    part = tomllib.loads(text)["part"] % plans.PARTS + 1
    text = re.sub(r"(?m)^base = .*", f'base = "{base}"', text)
    text = re.sub(r"(?m)^part = .*", f"part = {part}", text)
    plans.TURN.write_text(text, "utf-8")
    print(f"part {part} of {plans.PARTS}, and the changes since {base}; commit {plans.TURN.relative_to(PROJECT)}")


def _store_times():
    """Takes the times of the slow tests from the last checks, and keeps those of the others."""
    seconds = json.loads(plans.TIMES.read_text("utf-8"))
    for folder in sorted(_JOURNALS.iterdir(), key=lambda folder: folder.stat().st_mtime):
        seconds |= {test: round(cpu_s, 1) for test, outcome, cpu_s in read_journals(folder) if outcome != "failed"}
    collect = [sys.executable, "-m", "pytest", "--collect-only", "-m", "slow or real"]
    slow_tests = subprocess.check_output(collect, cwd=PROJECT, text=True).splitlines()
    kept = {test: seconds[test] for test in sorted(seconds.keys() & slow_tests)}
    plans.TIMES.write_text(json.dumps(kept, indent=0) + "\n", "utf-8")
    total_min = sum(kept.values()) / 60.0
    print(f"stored the times of {len(kept)} tests: {total_min:.0f} CPU minutes, in {plans.PARTS} parts")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=("landing", "release", "extras", "next-turn", "times"))
    parser.add_argument("steps", nargs="*", help="some steps of a release, such as lint or part-3")
    parser.add_argument("--jobs", type=int, default=1)
    given = parser.parse_intermixed_args()
    match given.task:
        case "landing":
            return _check_landing(given.jobs)
        case "release":
            return _check_release(given.jobs, given.steps)
        case "extras":
            return run_steps(plans.plan_extras(given.jobs), _empty(_JOURNALS / "extras"))
        case "next-turn":
            return _advance_turn()
        case "times":
            return _store_times()


if __name__ == "__main__":
    sys.exit(main())
