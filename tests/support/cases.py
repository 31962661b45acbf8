"""Runs the checks in `cases/` of the shared folder: inputs that once went wrong, each with its right result."""

# ruff: noqa: T201 - a script
import argparse
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from tempfile import NamedTemporaryFile

from tests.support.cpu_times import describe_largest
from tests.support.real_data import shared_folder
from tests.support.servers.fork_server import forked_commands

_WAITING = Path(__file__).parents[1] / "data" / "waiting_cases.txt"


def list_checks(folder):
    """The command of each check, by its name."""
    checks = {script.parent.name: [sys.executable, script] for script in folder.glob("files/check.py")}
    checks |= {f"commands/{script.stem}": ["bash", script] for script in sorted(folder.glob("commands/*.sh"))}
    checks |= {
        f"flights/{script.parent.name}": ["bash", script] for script in sorted(folder.glob("flights/*/check.sh"))
    }
    return checks


def _run(idle, command):
    """The result and the CPU time of a check, which has one of the idle servers to itself."""
    server = idle.get()
    path = os.pathsep.join([str(server.folder), str(Path(sys.executable).parent), os.environ["PATH"]])
    variables = os.environ | {"PATH": path, "MAKEFLAGS": "", "SHARED": str(shared_folder().resolve())}
    try:
        before_s = server.measure_forks_s()
        with NamedTemporaryFile("r") as times:
            timed = ["bash", "-c", '"$@"; code=$?; LC_ALL=C; times >"$0"; exit $code', times.name, *command]
            done = subprocess.run(timed, env=variables, capture_output=True, text=True, check=False)
            parts = re.findall(r"(\d+)m([\d.]+)s", times.read())
        own_s = sum(60 * int(minutes) + float(seconds) for minutes, seconds in parts)
        return done, own_s + server.measure_forks_s() - before_s
    finally:
        idle.put(server)


def run_checks(checks, waiting, jobs):
    """Prints a line for each check, and those that took longest. Returns those that fail without waiting."""
    unexpected = []
    times = []
    idle = SimpleQueue()
    with ExitStack() as servers, ThreadPoolExecutor(jobs) as pool:
        for _ in range(jobs):
            idle.put(servers.enter_context(forked_commands()))
        for name, (done, used_s) in zip(checks, pool.map(partial(_run, idle), checks.values()), strict=True):
            times.append((name, used_s))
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
    print(*describe_largest("cases", times), sep="\n")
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
