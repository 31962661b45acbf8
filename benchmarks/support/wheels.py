"""Checks that the packages of the core and of the extras have wheels for each system and each Python.

usage: python -m benchmarks.support.wheels

Resolves the dependencies in pyproject.toml with the newest versions, as `pip install .` does, but installs nothing.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import tomllib
from itertools import product
from pathlib import Path

from epitransfer.pipeline.core.extras import EXTRAS

PROJECT = Path(__file__).resolve().parents[2]
# pip does not derive the tags of older Linux systems from a newer one.
SYSTEMS = {
    "Linux": ("manylinux_2_28_x86_64", "manylinux_2_27_x86_64", "manylinux2014_x86_64"),
    "Windows": ("win_amd64",),
    "macOS (Apple silicon)": ("macosx_14_0_arm64",),
}
PYTHONS = ("3.11", "3.12", "3.13", "3.14")
# The extras that need a compiler, as docs/installation.md says.
COMPILED = {"3.14": ("gis",)}
# pip would download gigabytes to resolve them.
WITH_TORCH = ("baselines", "networks")


def wheels(platforms: tuple[str, ...], python: str) -> list[str]:
    """The wheels that pip would install on a platform."""
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = (name for name in EXTRAS if name not in {*WITH_TORCH, *COMPILED.get(python, ())})
    needed = [*project["dependencies"], *(one for name in extras for one in project["optional-dependencies"][name])]
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "report.json")
        command = [
            sys.executable, "-m", "pip", "install", "--dry-run", "--quiet", "--ignore-installed", "--target", folder,
            "--only-binary=:all:", "--python-version", python, "--report", str(report),
            *(f"--platform={platform}" for platform in platforms), *needed,
        ]  # fmt: skip
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"{platforms[0]}, Python {python}: {done.stderr.strip()}")
        found = json.loads(report.read_text(encoding="utf-8"))["install"]
    return sorted(one["download_info"]["url"].rpartition("/")[2] for one in found)


if __name__ == "__main__":
    for (system, platforms), python in product(SYSTEMS.items(), PYTHONS):
        print(f"{system}, Python {python}: {len(wheels(platforms, python))} wheels", flush=True)
