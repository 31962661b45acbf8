"""What the comparisons with COLMAP rest on: its camera, and the stopwatch."""

import sys
from pathlib import Path

import numpy as np
import pycolmap
import pytest

from benchmarks.support.colmap_side import MODEL, parameters
from benchmarks.support.measured import measured
from pipeline.geometry.cameras import Camera


def test_colmap_gets_the_same_camera() -> None:
    camera = Camera(
        "brown", 1600, 1200, 1121.0, 1119.0, 803.0, 595.0, (-0.03, 0.01, 4e-4, -3e-4, 0.002, 0.01, -0.02, 0.003)
    )
    peer = pycolmap.Camera(model=MODEL, width=1600, height=1200, params=parameters(camera))
    points = np.random.default_rng(5).uniform((-0.6, -0.45, 1.0), (0.6, 0.45, 1.0), (50, 3))
    np.testing.assert_allclose(np.asarray(peer.img_from_cam(points)), camera.project(points) + 0.5, atol=1e-9)
    with pytest.raises(ValueError, match="fisheye"):
        parameters(Camera("fisheye", 8, 6, 5.0, 5.0, 4.0, 3.0, (0.0, 0.0, 0.0, 0.0)))


_WORK = """
import subprocess, sys, time
if len(sys.argv) == 1:
    subprocess.run([sys.executable, sys.argv[0], "child"], check=True)
else:
    held = b"x" * 100_000_000
    start = time.process_time()
    while time.process_time() - start < 0.6: pass
"""


@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="no /proc")
def test_the_stopwatch_sees_what_children_use(tmp_path: Path) -> None:
    script = tmp_path / "work.py"
    script.write_text(_WORK)
    cost = measured([sys.executable, script], tmp_path / "log")
    assert 100.0 < cost.memory_mib < 200.0
    assert 0.4 < cost.cpu_s < 2.0
    assert cost.wall_s >= cost.cpu_s - 0.2


def test_a_command_that_fails_is_told_with_its_last_words(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match=r"ended with 3:\n(.|\n)*gone"):
        measured([sys.executable, "-c", "print('gone'); raise SystemExit(3)"], tmp_path / "log")
