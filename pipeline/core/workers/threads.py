"""Runs steps that share large arrays in threads of the main process. Workers would have to copy these arrays."""

from __future__ import annotations

import heapq
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from graphlib import TopologicalSorter
from queue import SimpleQueue
from threading import local
from typing import ParamSpec, TypeVar

from epitransfer.pipeline.core.workers.timing import ShardClock

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class _UnlockedTime(local):
    seconds = 0.0


_UNLOCKED = _UnlockedTime()


def call_unlocked(
    function: Callable[Arguments, Result], *arguments: Arguments.args, **keywords: Arguments.kwargs
) -> Result:
    """Calls a function that releases the interpreter's lock. The schedule shares only such time among threads."""
    began = time.thread_time()
    result = function(*arguments, **keywords)
    _UNLOCKED.seconds += time.thread_time() - began
    return result


@dataclass(frozen=True, slots=True)
class Step:
    """Some calls in turn. Its results must not depend on which other steps run at the same time."""

    calls: Sequence[Callable[[], object]]
    needs: Sequence[int] = ()  # The numbers of earlier steps

    def run(self) -> float:
        """Returns the seconds without the interpreter's lock."""
        before_s = _UNLOCKED.seconds
        for call in self.calls:
            call()
        return _UNLOCKED.seconds - before_s


@dataclass(frozen=True, slots=True)
class Threads:
    """The threads that an algorithm may use."""

    count: int = 1
    clock: ShardClock | None = None

    def run(self, steps: Sequence[Step]) -> None:
        """Runs each step after those that it needs; of those that are ready, the first in the list."""
        began = time.perf_counter()
        began_cpu = time.process_time()
        unlocked_s = self._run_in_threads(steps) if self.count > 1 else [step.run() for step in steps]
        if self.clock:
            self.clock.add_threads(
                waited_s=time.perf_counter() - began,
                locked_s=max(time.process_time() - began_cpu - sum(unlocked_s), 0.0),
                unlocked_s=sum(unlocked_s),
                critical_path_s=_measure_critical_path(steps, unlocked_s),
                n_to_hand_over=len(steps) if self.count == 1 else 0,
            )

    def _run_in_threads(self, steps: Sequence[Step]) -> list[float]:
        order = TopologicalSorter({number: step.needs for number, step in enumerate(steps)})
        order.prepare()
        ready: list[int] = []
        running: dict[Future[float], int] = {}
        finished: SimpleQueue[Future[float]] = SimpleQueue()
        unlocked_s = [0.0] * len(steps)
        with ThreadPoolExecutor(self.count, "step") as pool:
            while order.is_active():
                for number in order.get_ready():
                    heapq.heappush(ready, number)
                while ready and len(running) < self.count:
                    number = heapq.heappop(ready)
                    future = pool.submit(steps[number].run)
                    running[future] = number
                    future.add_done_callback(finished.put)
                future = finished.get()
                number = running.pop(future)
                unlocked_s[number] = future.result()
                order.done(number)
        return unlocked_s


ONE_THREAD = Threads()


def _measure_critical_path(steps: Sequence[Step], seconds: Sequence[float]) -> float:
    ends_s: list[float] = []
    for step, own_s in zip(steps, seconds, strict=True):
        ends_s.append(own_s + max((ends_s[number] for number in step.needs), default=0.0))
    return max(ends_s, default=0.0)
