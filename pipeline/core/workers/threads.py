"""Runs steps that share large arrays in threads of the main process. Workers would have to copy these arrays."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from graphlib import TopologicalSorter
from queue import SimpleQueue


@dataclass(frozen=True, slots=True)
class Step:
    """Some calls in turn. Its results must not depend on which other steps run at the same time."""

    calls: Sequence[Callable[[], object]]
    needs: Sequence[int] = ()  # The numbers of earlier steps

    def run(self) -> None:
        """Makes the calls."""
        for call in self.calls:
            call()


@dataclass(frozen=True, slots=True)
class Threads:
    """The threads that an algorithm may use."""

    count: int = 1

    def run(self, steps: Sequence[Step]) -> None:
        """Runs each step after those that it needs; of those that are ready, the first in the list."""
        if self.count > 1:
            self._run_in_threads(steps)
            return
        for step in steps:
            step.run()

    def _run_in_threads(self, steps: Sequence[Step]) -> None:
        order = TopologicalSorter({number: step.needs for number, step in enumerate(steps)})
        order.prepare()
        ready: list[int] = []
        running: dict[Future[None], int] = {}
        finished: SimpleQueue[Future[None]] = SimpleQueue()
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
                future.result()
                order.done(number)


ONE_THREAD = Threads()
