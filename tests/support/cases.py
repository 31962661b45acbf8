"""Runs the checks in `cases/` of the shared folder: inputs that once went wrong, each with its right result."""

# ruff: noqa: T201 - a script
import argparse
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.real_data import shared_folder

_WAITING = Path(__file__).parents[1] / "data" / "waiting_cases.txt"


def list_checks(folder):
    """The command of each check, by its name."""
    checks = {script.parent.name: [sys.executable, script] for script in folder.glob("files/check.py")}
    checks |= {f"commands/{script.stem}": ["bash", script] for script in sorted(folder.glob("commands/*.sh"))}
    checks |= {
        f"flights/{script.parent.name}": ["bash", script] for script in sorted(folder.glob("flights/*/check.sh"))
    }
    return checks


def _run(command):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    variables = os.environ | {"PATH": path, "MAKEFLAGS": "", "SHARED": str(shared_folder().resolve())}
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=False)


def run_checks(checks, waiting, jobs):
    """Prints a line for each check. Returns those that fail without waiting."""
    unexpected = []
    with ThreadPoolExecutor(jobs) as pool:
        for name, done in zip(checks, pool.map(_run, checks.values()), strict=True):
            lines = (done.stdout or done.stderr).strip().splitlines() or [""]
            if done.returncode and name in waiting:
                print(f"waits  {name}: {lines[-1]}", flush=True)
            elif done.returncode:
                print(f"FAILS  {name}:\n{done.stdout}{done.stderr}", flush=True)
                unexpected.append(name)
            elif name in waiting:
                print(f"PASSES {name}: remove it from {_WAITING.name}", flush=True)
            else:
                print(f"ok     {name}: {lines[-1]}", flush=True)
    return unexpected


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=[""], help="beginnings of names, such as files or flights/px4")
    parser.add_argument("--jobs", type=int, default=1)
    given = parser.parse_args()
    folder = shared_folder().resolve() / "cases"
    if not folder.is_dir():
        print(f"no cases were run: {folder} does not exist")
        return 0
    checks = {name: command for name, command in list_checks(folder).items() if name.startswith(tuple(given.names))}
    if not checks:
        parser.error("no case has such a name")
    unexpected = run_checks(checks, _WAITING.read_text("utf-8").splitlines(), given.jobs)
    print(f"{len(unexpected)} of {len(checks)} cases fail without waiting")
    return int(bool(unexpected))


if __name__ == "__main__":
    sys.exit(main())
