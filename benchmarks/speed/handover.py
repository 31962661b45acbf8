"""What the main process spends on workers and threads. These are the constants of `workers/timing.py`."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable

import numpy as np

from epitransfer.pipeline.core.workers.executors import ProcessExecutor
from epitransfer.pipeline.core.workers.threads import Step, Threads

_COUNT = 2000
_BYTES = 1_000_000
_WORKERS = 16


def _measure(call: Callable[[], object]) -> float:
    """The median CPU time of this process in five calls, s."""
    seconds = []
    for _ in range(5):
        began = time.process_time()
        call()
        seconds.append(time.process_time() - began)
    return statistics.median(seconds)


def _start_workers() -> None:
    with ProcessExecutor(_WORKERS) as executor:
        executor.prepare("epitransfer.stages.depth")


def main() -> None:
    """Prints them."""
    _start_workers()
    print(f"start of a worker: {_measure(_start_workers) / _WORKERS:.1e} s")
    with ProcessExecutor(2) as executor:
        executor.prepare("epitransfer.stages.depth")
        print(f"shard: {_measure(lambda: list(executor.map(abs, range(_COUNT)))) / _COUNT:.1e} s")
        print(f"byte: {_measure(lambda: list(executor.map(np.ones, [_BYTES // 8] * 100))) / (100 * _BYTES):.1e} s")
    print(f"step of a thread: {_measure(lambda: Threads(2).run([Step([])] * _COUNT)) / _COUNT:.1e} s")


if __name__ == "__main__":
    main()
