"""Where the time of a stage goes: to the main process alone, or to shards and threads that many cores can share.

From these times, a schedule predicts how long the stage takes on other numbers of cores.
"""

from __future__ import annotations

import heapq
import pickle
import sys
import time
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

_CORES = (1, 2, 4, 8, 16, 32, 64)
# A run on one core cannot measure these; `benchmarks.speed.handover` does. The main process spends them on each shard
# and its result, on each byte of these, on each step of a thread, and on starting a worker.
_SHARD_S = 1e-4
_BYTE_S = 8e-10
_STEP_S = 3e-5
_WORKER_S = 0.007
# Elsewhere than on Linux, the workers then import the program, all at the same time.
_IMPORT_S = 0.0 if sys.platform == "linux" else 1.0
# Every so many shards and results are pickled to time their sending.
_SAMPLE_EVERY = 16


def run_timed(function: Callable[[Item], Result], item: Item) -> tuple[Result, float]:
    """The result of a shard, and its seconds."""
    began = time.perf_counter()
    return function(item), time.perf_counter() - began


def schedule_seconds(shards_s: Sequence[float], cores: int) -> float:
    """When the last shard ends, if each starts on the first core that is free."""
    ends_s = [0.0] * cores
    for seconds in shards_s:
        heapq.heapreplace(ends_s, ends_s[0] + seconds)
    return max(ends_s)


@dataclass(slots=True)
class _Sending:
    """The times to send some values of one kind to another process, from a sample."""

    n_values: int = 0
    samples_s: list[float] = field(default_factory=list)

    def add(self, value: object) -> None:
        """Each end takes about as long, whether it pickles or unpickles."""
        if self.n_values % _SAMPLE_EVERY == 0:
            began = time.perf_counter()
            try:
                n_bytes = len(pickle.dumps(value, pickle.HIGHEST_PROTOCOL))
            except (pickle.PicklingError, AttributeError, TypeError):
                n_bytes = 0
            self.samples_s.append(time.perf_counter() - began + _BYTE_S * n_bytes)
        self.n_values += 1

    @property
    def mean_s(self) -> float:
        return sum(self.samples_s) / max(len(self.samples_s), 1)


class _ReusedWork:
    """What the present shard of this process takes over from earlier ones. Another worker would have to repeat it."""

    def __init__(self) -> None:
        self._seconds: dict[int, float] = {}

    def note(self, key: Hashable, seconds: float) -> None:
        """Only the first use of a value in a shard counts."""
        self._seconds.setdefault(hash(key), seconds)

    def end_shard(self) -> float:
        """Returns the seconds that the shard has saved."""
        noted, self._seconds = self._seconds, {}
        return sum(noted.values())


REUSED = _ReusedWork()


class ShardClock:
    """Collects the times of all maps and threads of a stage."""

    def __init__(self) -> None:
        self.starts_workers = False  # Whether this stage is the first of its command
        self._waited_s = 0.0
        self._handover_s = 0.0  # What the main process spends only if it has workers
        self._longest_s = 0.0
        self._shared_s = dict.fromkeys(_CORES, 0.0)

    def map(
        self,
        run: Callable[[Iterable[Item]], Iterable[tuple[Result, float]]],
        shards: Iterable[Item],
        job: object = None,
    ) -> Iterator[Result]:
        """The results of `run`, which times each shard; each worker first gets the `job`.

        To make a shard and to use its result counts as serial. The next map starts after the last shard.
        """
        shards_s = []
        reused_s = []
        jobs = _Sending()
        inputs = _Sending()
        results = _Sending()
        try:
            for result, seconds in self._add_waits(run(self._add_waits(shards, -1.0, inputs)), 1.0, results):
                shards_s.append(seconds)
                reused_s.append(REUSED.end_shard())
                yield result
        finally:
            began = time.perf_counter()
            jobs.add(job)
            self._waited_s += time.perf_counter() - began
            self._add_shards(shards_s, reused_s, inputs.mean_s + results.mean_s, jobs.mean_s)

    def add_threads(
        self, *, waited_s: float, locked_s: float, unlocked_s: float, critical_path_s: float, n_to_hand_over: int
    ) -> None:
        """Counts steps that threads share. No schedule that keeps them busy takes longer (Graham, 1966)."""
        self._waited_s += waited_s - locked_s
        handover_s = _STEP_S * n_to_hand_over
        self._handover_s += handover_s
        self._shared_s[1] += unlocked_s
        for cores in _CORES[1:]:
            self._shared_s[cores] += handover_s + critical_path_s + (unlocked_s - critical_path_s) / cores

    def _add_shards(self, shards_s: Sequence[float], reused_s: Sequence[float], sending_s: float, job_s: float) -> None:
        self._longest_s = max([self._longest_s, *shards_s])
        self._shared_s[1] += sum(shards_s)
        if not shards_s:
            return
        in_main_s = _SHARD_S + sending_s
        self._handover_s += job_s + len(shards_s) * in_main_s
        # The main process sends while the workers work, on the same cores. With many, they wait for it.
        for cores in _CORES[1:]:
            repeated_share = 1.0 - 1.0 / cores
            whole_s = [
                own_s + repeated_share * saved_s + sending_s + in_main_s
                for own_s, saved_s in zip(shards_s, reused_s, strict=True)
            ]
            least_s = len(shards_s) * in_main_s + whole_s[-1]
            self._shared_s[cores] += 2.0 * job_s + max(schedule_seconds(whole_s, cores), least_s)

    def _add_waits(self, items: Iterable[Item], sign: float, sending: _Sending) -> Iterator[Item]:
        began = time.perf_counter()
        for item in items:
            arrived = time.perf_counter()
            sending.add(item)
            # The sample is no part of the work. That of a shard lies within the wait for a result.
            self._waited_s += sign * (arrived - began) + max(sign, 0.0) * (time.perf_counter() - arrived)
            yield item
            began = time.perf_counter()

    def to_json(self, stage_s: float) -> dict[str, Any]:
        """The fields for the record of a stage that took so long."""
        alone_s = max(stage_s - self._waited_s, 0.0)
        by_cores = {1: alone_s + self._shared_s[1]}
        for cores in _CORES[1:]:
            by_cores[cores] = alone_s + self.starts_workers * (_IMPORT_S + cores * _WORKER_S) + self._shared_s[cores]
        return {
            "serial_seconds": round(alone_s + self._handover_s, 3),
            "longest_shard_seconds": round(self._longest_s, 3),
            "seconds_by_cores": {str(cores): round(seconds, 3) for cores, seconds in by_cores.items()},
        }
