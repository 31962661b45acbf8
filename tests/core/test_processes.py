"""What native libraries do to forks."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs fork")]


def run_python(code: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-c", code, *map(str, arguments)]
    return subprocess.run(words, capture_output=True, text=True, check=False, timeout=120)


def test_workers_can_use_arrow_after_a_fork_beside_its_threads(tmp_path: Path) -> None:
    code = """
import sys, psutil, pyarrow as pa, pyarrow.parquet as pq
from epitransfer.pipeline.core.workers.executors import ProcessExecutor
def count(path):
    return pq.read_table(path, use_threads=True).num_rows
pq.write_table(pa.table({"a": range(9000), "b": range(9000)}), sys.argv[1], row_group_size=100)
count(sys.argv[1])
print(psutil.Process().num_threads() > 1)
with ProcessExecutor(2) as executor:
    executor.prepare("pyarrow")
    print(sum(executor.map(count, [sys.argv[1]] * 8)))
"""
    done = run_python(code, tmp_path / "a.parquet")
    assert done.stdout == "True\n72000\n", done.stderr
