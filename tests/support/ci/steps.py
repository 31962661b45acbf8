"""Runs steps one after the other, also after a failure, and lists all failures at the end."""

# ruff: noqa: T201 - the output of a script
import os
import shlex
import subprocess
import time
from typing import NamedTuple

from tests.support.ci.journal import forget_failures, read_journal


class Step(NamedTuple):
    """A command that must end with 0."""

    name: str
    command: tuple[str, ...]
    resumes: bool = True  # whether it leaves out the tests that have run
    may_skip: bool = True  # whether a skipped test counts as passed


def run_steps(steps, folder, notes=()):
    """Runs what has not yet passed in this folder of journals, and returns the exit code.

    The `notes` are printed after the last step, so a step may add to them.
    """
    folder.mkdir(parents=True, exist_ok=True)
    minutes = {}
    failures = []
    for step in steps:
        began_s = time.monotonic()
        failures += _run_step(step, folder)
        minutes[step.name] = (time.monotonic() - began_s) / 60.0

    print("\n== summary")
    for name, used in minutes.items():
        print(f"{used:6.1f} min  {name}")
    for line in (*notes, *failures):
        print(line)
    print(f"{len(failures)} failed" if failures else "all passed")
    return int(bool(failures))


def _run_step(step, folder):
    """One line for each failure."""
    passed = folder / f"{step.name}.passed"
    if passed.exists():
        print(f"\n== {step.name}: has passed before")
        return []
    print(f"\n== {step.name}: {shlex.join(step.command)}", flush=True)
    journal = folder / f"{step.name}.jsonl"
    options = [f"--journal={journal.resolve()}", "--continue-on-collection-errors"]
    if step.resumes:
        forget_failures(journal)
        options.append("--resume")
    else:
        journal.unlink(missing_ok=True)
    variables = os.environ | {"PYTEST_ADDOPTS": f"{os.environ.get('PYTEST_ADDOPTS', '')} {shlex.join(options)}"}
    code = subprocess.run(step.command, env=variables, check=False).returncode

    accepted = {"passed", "skipped"} if step.may_skip else {"passed"}
    faults = dict.fromkeys(result[:2] for result in read_journal(journal) if result.outcome not in accepted)
    failures = [f"{outcome.upper()} in {step.name}: {test}" for test, outcome in faults]
    if code and not failures:
        failures.append(f"FAILED in {step.name}: `{shlex.join(step.command)}` ended with {code}")
    if not failures:
        passed.touch()
    return failures
