"""The default number of processes under the limits of containers, and the memory of workers."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from epitransfer.pipeline.core.workers import machine

GIB = 1 << 30


@pytest.mark.parametrize(
    ("groups", "files", "available_gib", "jobs"),
    [
        (None, {}, 64, 16),
        (None, {}, 6.5, 5),
        (None, {}, 0.5, 1),
        ("0::/", {"memory.max": "max"}, 64, 16),
        ("0::/", {"memory.max": 4 * GIB}, 64, 3),
        ("0::/job/step", {"job/step/memory.max": "max", "job/memory.max": 8 * GIB}, 64, 7),
        ("0::/job", {"other/memory.max": GIB}, 64, 16),
        ("4:memory:/docker/abc\n0::/", {"memory/memory.limit_in_bytes": 3 * GIB}, 64, 2),
    ],
)
def test_each_process_gets_a_gibibyte(tmp_path: Path, monkeypatch, capsys, groups, files, available_gib, jobs) -> None:
    for name, value in (files | ({"own": groups} if groups else {})).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    monkeypatch.setattr(machine, "_GROUPS", tmp_path)
    monkeypatch.setattr(machine, "_OWN_GROUPS", tmp_path / "own")
    monkeypatch.setattr(machine, "usable_cores", lambda: 16)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(available=int(available_gib * GIB)))
    assert machine.default_jobs() == machine.choose_jobs(None) == machine.choose_jobs(jobs) == jobs
    assert (machine.choose_jobs(1), capsys.readouterr().err) == (1, "")
    assert machine.choose_jobs(jobs + 1) == jobs
    assert capsys.readouterr().err.startswith(f"note: --jobs {jobs + 1} is reduced to {jobs}: this machine has 16")


@pytest.mark.slow
def test_the_peak_memory_includes_workers_and_forgets_earlier_stages() -> None:
    size = psutil.Process().memory_info().rss + (50 << 20)
    code = f"held = b'x' * {size}; print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        worker.stdout.readline()
        with machine.MemoryWatch() as during:
            pass
        worker.communicate(b"\n")
    with machine.MemoryWatch() as after:
        pass
    assert 0.0 < after.peak_mib < during.peak_mib == pytest.approx(size / 2**20, abs=40)
