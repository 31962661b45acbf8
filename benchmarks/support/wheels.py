"""Checks that the packages which every installation needs have wheels for Windows and macOS.

usage: python -m benchmarks.support.wheels

Resolves the dependencies in pyproject.toml with the versions in constraints.txt, without installing anything.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
SYSTEMS = {"Windows": "win_amd64", "macOS (Apple silicon)": "macosx_14_0_arm64"}


def wheels(platform: str) -> list[str]:
    """The wheels that pip would install on a platform."""
    needed = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "report.json")
        command = [
            sys.executable, "-m", "pip", "install", "--dry-run", "--quiet", "--ignore-installed", "--target", folder,
            "--only-binary=:all:", "--platform", platform, "--python-version", "3.12", "--report", str(report),
            "--constraint", str(PROJECT / "constraints.txt"), *needed,
        ]  # fmt: skip
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"{platform}: {done.stderr.strip()}")
        found = json.loads(report.read_text(encoding="utf-8"))["install"]
    return sorted(one["download_info"]["url"].rpartition("/")[2] for one in found)


if __name__ == "__main__":
    for system, platform in SYSTEMS.items():
        names = wheels(platform)
        print(f"{system}: {len(names)} wheels", *names, sep="\n  ")
