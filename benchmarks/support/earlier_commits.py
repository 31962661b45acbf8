"""Runs the code of another commit with the libraries of this environment."""

from __future__ import annotations

import compileall
import io
import subprocess
import sys
import tarfile
from pathlib import Path

from benchmarks.flights.flight_data import PROJECT


def check_out(commit: str, folder: Path) -> Path:
    """The files of a commit in a folder, unless that exists."""
    if not folder.exists():
        archive = subprocess.run(["git", "archive", commit], cwd=PROJECT, capture_output=True, check=True)  # noqa: S607
        with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
            files.extractall(folder, filter="data")
        # Releases up to 0.8.0 have the package in this place.
        if (folder / "stages" / "epitransfer").is_dir():
            (folder / "epitransfer").symlink_to("stages/epitransfer")
    return folder


def call_python(source: Path, *variables: str) -> list[str]:
    """The start of a command that imports the project from `source`; `variables` are NAME=VALUE."""
    return ["env", f"PYTHONPATH={source}/src:{source}", *variables, sys.executable, "-P"]


def compile_code(source: Path) -> None:
    """Compiles the modules and the loops of a commit, as its installation and its first run would."""
    for package in ("pipeline", "schemas", "stages"):
        compileall.compile_dir(source / package, quiet=1)
    stages = "epitransfer.stages" if (source / "src").is_dir() else "stages"
    code = f"from {stages}.commands import workers; workers.compile_all()"
    subprocess.run([*call_python(source), "-c", code], check=True)
