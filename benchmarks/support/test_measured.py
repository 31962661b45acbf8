"""The stopwatch of the benchmarks."""

import sys
from pathlib import Path

import pytest

from benchmarks.support.measured import measured

pytestmark = pytest.mark.slow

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
