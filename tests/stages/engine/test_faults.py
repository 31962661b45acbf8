"""A full disk, an I/O error or a missing permission at any moment: nothing is lost, and the next run is right."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.flights import copied
from tests.support.fuzzing import mutations_wanted

PROJECT = Path(__file__).parents[3]


@pytest.mark.fuzz
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("cc"), reason="needs Linux and a C compiler")
def test_faults_at_counted_calls(small_flight: Path, tmp_path: Path) -> None:
    """Some of the faults by default; `make fuzz` tries every one, which takes half an hour."""
    library = tmp_path / "faults.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, PROJECT / "tests/support/faults.c", "-ldl"], check=True)
    flight = copied(small_flight, tmp_path / "flight")
    for photo in flight.glob("photos/DJI_000[456].JPG"):
        photo.unlink()
    (tmp_path / "work").mkdir()
    step = 1 if mutations_wanted(0) else 141
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.faults", flight, tmp_path / "work", str(step)],
        env={**os.environ, "LD_PRELOAD": str(library), "PYTHONPATH": str(PROJECT)},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    told = json.loads(done.stdout)
    assert sum(stage["calls"] for stage in told.values()) > 500, "the faults are below another library"
    assert sum(stage["tried"] for stage in told.values()) > 5
    assert [stage["problems"] for stage in told.values() if stage["problems"]] == []
