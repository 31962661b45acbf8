"""Finds and runs the checks in the shared folder: inputs that once went wrong, each with its right result."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.real_data import PROJECT, shared_folder

WAITING = PROJECT / "tests/data/waiting_cases.txt"


def list_checks(folder):
    """The command of each check, by its name."""
    checks = {script.parent.name: [sys.executable, script] for script in folder.glob("files/check.py")}
    checks |= {f"commands/{script.stem}": ["bash", script] for script in sorted(folder.glob("commands/*.sh"))}
    checks |= {
        f"flights/{script.parent.name}": ["bash", script] for script in sorted(folder.glob("flights/*/check.sh"))
    }
    return checks


def read_waiting(path=WAITING):
    """The checks that may fail, each with the known limit that it shows, or else an empty text."""
    lines = [line for line in path.read_text("utf-8").splitlines() if not line.startswith("#")]
    return {name: limit for name, _, limit in (line.partition(" ") for line in lines)}


def run_check(command, *programs):
    """The exit code and the output of a check, which finds `epitransfer` in one of these folders or beside Python."""
    path = os.pathsep.join(map(str, [*programs, Path(sys.executable).parent, os.environ["PATH"]]))
    variables = os.environ | {"PATH": path, "MAKEFLAGS": "", "SHARED": str(shared_folder().resolve())}
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(command, cwd=PROJECT, env=variables, text=True, errors="replace", check=False, **streams)
    return done.returncode, done.stdout


def judge_check(name, code, output, waiting):
    """Fails the running test if a check fails without waiting. The summary of pytest lists those that wait."""
    if name not in waiting:
        assert code == 0, output
    elif code:
        last_line = output.strip().rpartition("\n")[2]
        state = f"shows the known limit '{waiting[name]}'" if waiting[name] else "waits"
        pytest.xfail(f"{state}: {last_line}")
    else:
        pytest.xfail(f"PASSES: remove it from {WAITING.name}")
