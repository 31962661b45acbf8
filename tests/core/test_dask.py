"""A Dask cluster that is not as it should be ends in an error that names the cause, and in time."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import ResourceError
from epitransfer.pipeline.core.workers import executors
from epitransfer.pipeline.core.workers.executors import DaskExecutor

pytestmark = pytest.mark.slow

distributed = pytest.importorskip("distributed")
# The functions below have to be known to the cluster.
PROJECT = str(Path(__file__).parents[2])


@contextmanager
def started(module: str, *arguments: str, cwd: Path, path: str = PROJECT) -> Iterator[subprocess.Popen[str]]:
    """A scheduler or worker in a process of its own."""
    process = subprocess.Popen(
        [sys.executable, "-m", f"distributed.cli.{module}", *arguments, "--no-dashboard"],
        cwd=cwd, env={**os.environ, "PYTHONPATH": f"{path}:{os.environ.get('PYTHONPATH', '')}"},
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.fixture
def scheduler(tmp_path: Path) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    """The address of a scheduler without workers, and its process."""
    with started("dask_scheduler", "--host", "127.0.0.1", "--port", "0", cwd=tmp_path) as process:
        assert process.stderr
        address = next(line.split()[-1] for line in process.stderr if "Scheduler at:" in line)
        yield address, process


def slow(item: int) -> int:
    time.sleep(0.3)
    return item


def refuse(item: int) -> int:
    raise FileNotFoundError(item)


def test_a_cluster_without_workers(
    scheduler: tuple[str, object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executors, "_TIMEOUT_S", 1.0)
    with pytest.raises(ResourceError, match="E-EXEC-06"):
        DaskExecutor(scheduler[0], tmp_path)


def test_workers_that_cannot_do_the_work(scheduler: tuple[str, object], tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "run").mkdir()
    (tmp_path / "old/epitransfer").mkdir(parents=True)
    (tmp_path / "old/epitransfer/__init__.py").touch()
    # A path that means another folder in each process: the worker's own.
    mine = Path("/proc/self/cwd")
    with (
        started("dask_worker", scheduler[0], cwd=tmp_path / "elsewhere"),
        pytest.raises(ResourceError, match="E-EXEC-07"),
    ):
        DaskExecutor(scheduler[0], mine)
    time.sleep(0.5)
    with (
        started("dask_worker", scheduler[0], cwd=tmp_path, path=str(tmp_path / "old")),
        pytest.raises(ResourceError, match="E-EXEC-08"),
    ):
        DaskExecutor(scheduler[0], tmp_path / "run")


def name_worker(_: int) -> int:
    time.sleep(0.3)
    return os.getpid()


def test_workers_that_join_during_a_step_get_shards(scheduler: tuple[str, object], tmp_path: Path) -> None:
    worker = ("dask_worker", scheduler[0], "--no-nanny", "--nthreads")
    taken = []

    def list_items() -> Iterator[int]:
        for item in range(100):
            taken.append(item)
            yield item

    with started(*worker, "1", cwd=tmp_path), DaskExecutor(scheduler[0], tmp_path) as executor:
        results = executor.map(name_worker, list_items())
        first = next(results)
        assert len(taken) < 8
        with started(*worker, "7", cwd=tmp_path), distributed.Client(scheduler[0]) as client:
            client.wait_for_workers(2, timeout=120)
            next(results)
            assert len(taken) >= 16
            assert sum(process != first for process in results) > 50


def test_a_paused_worker_is_named_with_its_memory(
    scheduler: tuple[str, object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("EPITRANSFER_WAIT_S", "1")
    with (
        started("dask_worker", scheduler[0], "--no-nanny", "--memory-limit", "20MiB", cwd=tmp_path),
        distributed.Client(scheduler[0]) as client,
    ):
        while [one["status"] for one in client.scheduler_info()["workers"].values()] != ["paused"]:
            time.sleep(0.1)
        with pytest.raises(ResourceError, match=r"(?s)E-EXEC-09.*tcp://127.*--memory-limit"):
            DaskExecutor(scheduler[0], tmp_path)


def test_losing_workers_and_the_scheduler(
    scheduler: tuple[str, subprocess.Popen[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    address, process = scheduler
    worker = ("dask_worker", address, "--nthreads", "1")
    with started(*worker, cwd=tmp_path) as process_of_worker, DaskExecutor(address, tmp_path) as executor:
        assert list(executor.map(slow, range(3))) == [0, 1, 2]
        # An error of the work is not one of the cluster.
        with pytest.raises(FileNotFoundError):
            list(executor.map(refuse, [1]))
        results = executor.map(slow, range(30))
        assert next(results) == 0
        process_of_worker.kill()
        monkeypatch.setattr(executors, "_TIMEOUT_S", 2.0)
        with pytest.raises(ResourceError, match=r"E-EXEC-0[56]"):
            list(results)
    monkeypatch.undo()
    with started(*worker, cwd=tmp_path), DaskExecutor(address, tmp_path) as executor:
        results = executor.map(slow, range(30))
        assert next(results) == 0
        process.kill()
        with pytest.raises(ResourceError, match="E-EXEC-05"):
            list(results)
    assert not list(tmp_path.glob(".probe-*"))
