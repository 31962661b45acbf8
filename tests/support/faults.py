"""An error at the 1st, 2nd, ... nth write, sync, rename and unlink of a stage, below all libraries.

Run as a script with faults.c preloaded. It loads the program once and runs each attempt in a fork of its own:

    python -m tests.support.faults FLIGHT WORK STEP

FLIGHT is a small example flight, WORK an empty folder. The calls fail in three ways by turns; every STEP-th is tried.
Prints one JSON object: stage to the number of calls, how many faults were tried, and what went wrong.
"""

from __future__ import annotations

import ctypes
import errno
import importlib
import json
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import epitransfer.stages.commands.app
from tests.support.flights import ALL_STAGES as STAGES
from tests.support.flights import copied, outputs

ERRORS = (errno.ENOSPC, errno.EIO, errno.EACCES)
# What the program says of these errors.
EXIT_CODES = {0, 3, 6}
NOTES = "notes of the user"


def attempt(arguments: list[str], log: Path, below: Path, nth: int, number: int) -> tuple[int, int]:
    """Runs a command in a fork with one fault: its exit code, and how many calls there were."""
    counted, tell = os.pipe()
    child = os.fork()
    if not child:
        code = 99
        try:
            with log.open("w") as stream:
                os.dup2(stream.fileno(), 1)
                os.dup2(stream.fileno(), 2)
            library = ctypes.CDLL(None)
            library.faults_counted.restype = ctypes.c_long
            library.faults_arm(os.fsencode(below), ctypes.c_long(nth), number, number == errno.ENOSPC)
            code = epitransfer.stages.commands.app.run(arguments)
            sys.stdout.flush()
            sys.stderr.flush()
            calls = library.faults_counted()
            library.faults_arm(b"", ctypes.c_long(0), 0, 0)
            os.write(tell, str(calls).encode())
        finally:
            os._exit(code)
    os.close(tell)
    _, status = os.waitpid(child, 0)
    text = os.read(counted, 20)
    os.close(counted)
    return os.waitstatus_to_exitcode(status), int(text or 0)


def problems(
    command: list[str], saved: Path, expected: dict[str, str], work: Path, nth: int, number: int
) -> Iterator[str]:
    """What goes wrong when call number `nth` of a stage fails, and when the stage is then run undisturbed."""
    run = work / "run"
    if saved.exists():
        copied(saved, run)
        (run / "notes.txt").write_text(NOTES)
    code, _ = attempt(command, work / "log", run, nth, number)
    said = (work / "log").read_text()
    if code not in EXIT_CODES or "Traceback" in said:
        yield f"exit code {code}: {said[-1500:]}"
    if saved.exists() and (run / "notes.txt").read_text() != NOTES:
        yield "a file of the user changed"
    code, _ = attempt(command, work / "log", run, 0, 0)
    if code:
        yield f"the next run ends with {code}: {(work / 'log').read_text()[-1500:]}"
    elif (found := outputs(run, products=True)) != expected:
        differ = sorted(name for name in {*found, *expected} - {"notes.txt"} if found.get(name) != expected.get(name))
        if differ:
            yield f"the next run gives other bytes: {differ}"
    shutil.rmtree(run)


def main() -> None:
    """Runs the flight once, and then every stage from the state before it with one fault at a time."""
    flight, work, step = Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3])
    # Otherwise each fork imports the stages again, and loads the compiled loops.
    importlib.import_module("tests.support.preloaded")
    saved, told = work / "saved", {}
    for stage in STAGES:
        run, after = work / "run", work / "after"
        command = [stage, str(run), "--jobs", "1", *(["--workflow", str(flight / "workflow.toml")] if not told else [])]
        if told:
            copied(saved, run)
        code, calls = attempt(command, work / "log", run, 0, 0)
        assert code == 0, (work / "log").read_text()
        run.rename(after)
        expected = outputs(after, products=True)
        tried = [(nth, ERRORS[nth % len(ERRORS)]) for nth in range(1 + len(told) % step, calls + 1, step)]
        found = [
            {"call": nth, "error": errno.errorcode[number], "problem": text}
            for nth, number in tried
            for text in problems(command, saved, expected, work, nth, number)
        ]
        told[stage] = {"calls": calls, "tried": len(tried), "problems": found}
        print(stage, told[stage], file=sys.stderr, flush=True)  # noqa: T201 - progress
        shutil.rmtree(saved, ignore_errors=True)
        after.rename(saved)
    print(json.dumps(told, indent=1))  # noqa: T201 - a script


if __name__ == "__main__":
    main()
