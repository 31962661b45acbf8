"""The cores and the memory that this process may use, and the memory that it does use."""

from __future__ import annotations

import math
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path, PurePosixPath
from typing import Self

import psutil

from epitransfer.pipeline.core.progress import pluralize, say

BYTES_PER_JOB = 1 << 30
# More than a run has at once. When an error is reported, its threads may be gone.
_THREADS_PER_CORE = 32
_OWN_GROUPS, _GROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")
_SAMPLE_S = 0.1


def usable_cores() -> int:
    """Number of cores that this process may use; a container may allow fewer than it shows."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quotas = [*_limits("", "cpu.max"), *_limits("cpu", "cpu.cfs_quota_us", "cpu.cfs_period_us")]
    return min([cores, *(math.ceil(quota / period) for quota, period in quotas)])


def usable_memory_bytes() -> int:
    """The memory that is available now, or the limit of the container or batch job if that is less."""
    limits = [*_limits("", "memory.max"), *_limits("", "memory.high"), *_limits("memory", "memory.limit_in_bytes")]
    return min([psutil.virtual_memory().available, *(limit for (limit,) in limits)])


def is_near_process_limit() -> bool:
    """Whether `ulimit -u` or the container leaves room for hardly more threads than there are."""
    limits = [limit for (limit,) in (*_limits("", "pids.max"), *_limits("pids", "pids.max"))]
    own = psutil.Process()
    if sys.platform == "linux":
        limits.append(own.rlimit(psutil.RLIMIT_NPROC)[0])
    processes = (one.info for one in psutil.process_iter(["username", "num_threads"]))
    threads = sum(one["num_threads"] or 0 for one in processes if one["username"] == own.username())
    return any(0 <= limit < threads + _THREADS_PER_CORE * usable_cores() for limit in limits)


def default_jobs() -> int:
    """One process per core, as far as each of them, and the main process, gets 1 GiB."""
    return max(1, min(usable_cores(), usable_memory_bytes() // BYTES_PER_JOB - 1))


def choose_jobs(asked: int | None) -> int:
    """The number of processes for `--jobs`. More than the default would only wait, or fill the memory."""
    most = default_jobs()
    if asked and asked > most:
        cores, memory_gib = pluralize(usable_cores(), "core"), usable_memory_bytes() / 2**30
        say(f"note: --jobs {asked} is reduced to {most}: this machine has {cores} and {memory_gib:.1f} GiB free")
    return min(asked or most, most)


def _limits(controller: str, *files: str) -> Iterator[list[int]]:
    """The numbers in files of Linux's control groups, from ours up to the root. Version 2 has the controller ""."""
    try:
        lines = _OWN_GROUPS.read_text(encoding="utf-8").splitlines()
    except OSError:
        return
    for _, controllers, path in (line.split(":", 2) for line in lines):
        own = PurePosixPath(path.lstrip("/"))
        for group in (own, *own.parents) if controller in controllers.split(",") else ():
            # "max" and -1 mean no limit.
            with suppress(OSError, ValueError):
                folder = _GROUPS / controller / group
                numbers = [int(word) for file in files for word in (folder / file).read_bytes().split()]
                if min(numbers) > 0:
                    yield numbers


class MemoryWatch:
    """Finds the largest resident memory of this process or one of its workers during a `with` block, by sampling."""

    def __init__(self) -> None:
        self.peak_mib = 0.0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def _watch(self) -> None:
        own, workers = psutil.Process(), []
        for sample in count():
            with suppress(psutil.Error, OSError):
                # This reads the list of all processes, so it is done less often.
                if sample % 20 == 0:
                    workers = own.children()
                for process in (own, *workers):
                    self.peak_mib = max(self.peak_mib, round(process.memory_info().rss / 2**20, 1))
            if self._stopped.wait(_SAMPLE_S):
                return

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
