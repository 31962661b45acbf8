"""Runs the code of another commit with the libraries of this environment."""

from __future__ import annotations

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
    return folder


def call_python(source: Path, *variables: str) -> list[str]:
    """The start of a command that imports the project from `source`; `variables` are NAME=VALUE."""
    return ["env", f"PYTHONPATH={source}", *variables, sys.executable, "-P"]
