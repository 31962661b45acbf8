"""Runs a command and measures it: wall time, processor time, and the most memory its processes held together."""

from __future__ import annotations

import os
import resource
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

_INTERVAL_S = 0.1
_PROC = Path("/proc")


@dataclass(frozen=True, slots=True)
class Cost:
    """What a command took."""

    wall_s: float
    cpu_s: float  # processor time of all its processes
    memory_mib: float  # most memory its processes held together, files they share left out
    exit_code: int = 0


class _Processes:
    """A process and its descendants, seen from outside: the system's own sums leave out workers of a fork server."""

    def __init__(self, root: int) -> None:
        self._root = root
        self._cpu_s: dict[int, float] = {}
        self.peak_mib = 0.0

    @property
    def cpu_s(self) -> float:
        return sum(self._cpu_s.values())

    def look(self) -> None:
        """Notes what each process has used so far, and what they hold together now."""
        held, waiting = 0, [self._root]
        while waiting:
            pid = waiting.pop()
            folder = _PROC / str(pid)
            try:
                # Fields after the name, which may hold spaces: utime and stime are the 14th and 15th of all.
                times = (folder / "stat").read_text().rpartition(")")[2].split()[11:13]
                resident, shared = (folder / "statm").read_text().split()[1:3]
                for task in (folder / "task").iterdir():
                    waiting += [int(child) for child in (task / "children").read_text().split()]
            except OSError:
                # It has ended meanwhile.
                continue
            self._cpu_s[pid] = sum(map(int, times)) / os.sysconf("SC_CLK_TCK")
            held += int(resident) - int(shared)
        self.peak_mib = max(self.peak_mib, held * os.sysconf("SC_PAGE_SIZE") / 2**20)


def measured(command: Sequence[str | Path], log: Path, *, check: bool = True) -> Cost:
    """Runs a command to its end, on a system with /proc. With `check`, a failure raises an error."""
    with log.open("w", encoding="utf-8") as stream:
        start, before_s = time.perf_counter(), _sum_children_s()
        process = subprocess.Popen([str(part) for part in command], stdout=stream, stderr=subprocess.STDOUT)
        processes = _Processes(process.pid)
        while process.poll() is None:
            processes.look()
            time.sleep(_INTERVAL_S)
        wall = time.perf_counter() - start
    code = allow_unusable(process.returncode, log)
    if check and code:
        last = log.read_text(encoding="utf-8", errors="replace")[-2000:]
        raise RuntimeError(f"{command[0]} ended with {code}:\n{last}")
    # The looks miss the last moments of each process.
    return Cost(wall, max(processes.cpu_s, _sum_children_s() - before_s), processes.peak_mib, code)


def _sum_children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def allow_unusable(exit_code: int, log: Path) -> int:
    """0 for a run whose map is finished but unusable. It is measured too, beside versions without `--no-strict`."""
    return 0 if exit_code and b"error[E-VERDICT-01]" in log.read_bytes() else exit_code


def peak_memory_mib() -> float:
    """Peak resident memory of this process and its finished workers."""
    usage_kib = (resource.getrusage(who).ru_maxrss for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return max(usage_kib) / 1024.0
